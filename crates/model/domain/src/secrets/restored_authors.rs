//! Keeps a rollback from giving a namespace of configuration to a value whose author may not read that namespace.
//!
//! A value such as that of `NODE_OPTIONS` makes a program run other code. A deploy that binds a namespace checks the authors
//! of the current values. It does not check earlier versions, so their authors are checked when a value comes back.

use super::SecretRefusal;
use crate::{
    decide::Rejection,
    environments::find_env,
    state::{Bundle, BundleVersion, Environment, SecretValue, State},
};
use holdfast_types::{EnvId, NamespacePath, SecretKey};
use std::collections::BTreeMap;

/// Checks the values that an environment would get from earlier versions.
///
/// # Errors
/// A value that comes back has not served with a namespace that the environment reads, and its author may not read it.
pub(super) fn check(
    state: &State,
    id: EnvId,
    values: &BTreeMap<SecretKey, SecretValue>,
) -> Result<(), Rejection> {
    let env = find_env(state, id)?;
    let Some((org, bundle)) = state.org_of(id).zip(state.secrets.bundles.get(&id)) else { return Ok(()) };
    // The release that serves gets the values too, with a restart after a failed rollback.
    let releases = [env.serving, env.rolling].into_iter().filter_map(|deploy| state.release_of(deploy));
    for path in releases.flat_map(|release| &release.manifest.config.namespaces) {
        let checked = checked_versions(state, env, bundle, path);
        let mut names = Vec::new();
        for (name, value) in values {
            let mut known = checked.iter().filter_map(|version| version.values.get(name));
            if !known.any(|it| it.since == value.since) && !state.may_read_namespace(value.by, org, path) {
                names.push(name.clone());
            }
        }
        if !names.is_empty() {
            return Err(SecretRefusal::ForeignAuthor { names, namespace: path.clone() }.into());
        }
    }
    Ok(())
}

/// The versions that need no check for a namespace: the current one, and those that have served with the namespace. So a
/// rollback still works after an author has lost the role.
fn checked_versions<'a>(
    state: &State,
    env: &Environment,
    bundle: &'a Bundle,
    path: &NamespacePath,
) -> Vec<&'a BundleVersion> {
    let serving = env.serving.and_then(|id| state.deploys.get(&id));
    let serving = serving.and_then(|deploy| Some((&deploy.release, deploy.secrets.as_ref()?)));
    let mut numbers = vec![bundle.newest()];
    for (release, number) in bundle.served.iter().chain(serving) {
        if state.releases.get(release).is_some_and(|it| it.manifest.config.namespaces.contains(path)) {
            numbers.push(*number);
        }
    }
    numbers.iter().filter_map(|number| bundle.versions.get(number)).map(AsRef::as_ref).collect()
}
