//! What the rollback of a release does to secrets and variables.
//!
//! The values that came with a deploy which did not succeed are undone. All others are kept unless the user asks: an old
//! key may have been replaced because it had leaked.

use crate::{
    decide::{Rejection, missing},
    environments::find_env,
    event::DeployKind,
    secret_versions::Origin,
    state::{Bundle, DeployState, Environment, SecretValue, State},
};
use holdfast_types::{EnvId, ReleaseId, SecretKey};
use std::collections::{BTreeMap, BTreeSet};

/// Whether a rollback goes back to the values that its release had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlierValues {
    /// Only the values of a deploy that did not succeed are undone.
    Leave,
    /// The release gets the values with which it last served.
    Restore,
}

/// The values that a rollback changes, and those that it keeps although its release had others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Undo {
    /// The values that come back, each with the number of a version that has it.
    pub restored: BTreeMap<SecretKey, u32>,
    /// The variables that are removed. A new secret that is no variable stays: a database may have been initialized with it.
    pub removed: BTreeSet<SecretKey>,
    /// The values that have changed since the release served, and stay as they are.
    pub kept: BTreeSet<SecretKey>,
}

impl Undo {
    /// Determines which secrets are restored, removed or kept when an environment is rolled back to `release`.
    ///
    /// # Errors
    /// The environment does not exist, or the values to restore are no longer stored.
    pub fn of(
        state: &State,
        env: EnvId,
        release: ReleaseId,
        values: EarlierValues,
    ) -> Result<Self, Rejection> {
        let record = find_env(state, env)?;
        let mut undo = Self::default();
        let Some(bundle) = state.secrets.bundles.get(&env) else { return Ok(undo) };

        let served_version = last_served_version(state, record, bundle, release);
        let restored_version = match (values, served_version) {
            (EarlierValues::Leave, _) => None,
            (EarlierValues::Restore, Some(number)) if is_stored(bundle, number) => Some(number),
            (EarlierValues::Restore, _) => {
                return Err(missing("the version of the secrets with which that release served".to_owned()));
            }
        };

        // Collect the secrets that the target release or the serving release needs. They are never removed.
        let mut needed = BTreeSet::new();
        if let Some(target) = state.releases.get(&release) {
            needed.extend(target.manifest.needed_secrets());
        }
        if let Some(serving) = state.release_of(record.serving) {
            needed.extend(serving.manifest.needed_secrets());
        }

        let unfinished_deploys = UnfinishedDeploys::of(state, record, bundle);
        let newest = bundle.newest();
        let names: BTreeSet<&SecretKey> =
            bundle.versions.values().flat_map(|version| version.values.keys()).collect();

        // Database logins are never rolled back, because the database no longer accepts the earlier login.
        for name in names.into_iter().filter(|name| !state.is_database_login(env, name)) {
            // Take the value from the restored version, if there is one. Otherwise undo only the changes that came
            // with deploys that have not succeeded.
            let source_version = match (restored_version, &unfinished_deploys) {
                (Some(number), _) => number,
                (None, Some(deploys)) => deploys.version_before(bundle, name),
                (None, None) => newest,
            };

            // Two values are the same if they were set in the same version, which `since` records.
            let current = value_in(bundle, newest, name);
            let current_since = since(current);
            let after_rollback = match value_in(bundle, source_version, name) {
                // Restore an earlier value that differs from the current one.
                Some(earlier) if current_since != Some(earlier.since) => {
                    undo.restored.insert(name.clone(), source_version);
                    Some(earlier)
                }
                // Remove a variable that was added after the source version.
                None if is_variable(current) && !needed.contains(name) => {
                    undo.removed.insert(name.clone());
                    None
                }
                _ => current,
            };

            // Report the values that will still differ from those that the release last ran with.
            if served_version.is_some_and(|number| has_changed_since(bundle, number, name, after_rollback)) {
                undo.kept.insert(name.clone());
            }
        }
        Ok(undo)
    }

    /// Whether the rollback changes no value.
    pub fn is_empty(&self) -> bool {
        self.restored.is_empty() && self.removed.is_empty()
    }
}

/// The version of the secrets with which a release last served. It is zero if the release served without secrets.
fn last_served_version(state: &State, env: &Environment, bundle: &Bundle, release: ReleaseId) -> Option<u32> {
    if let Some(serving) = env.serving.and_then(|id| state.deploys.get(&id))
        && serving.release == release
    {
        return Some(serving.secrets.unwrap_or(0));
    }
    match bundle.served.get(&release) {
        Some(number) => Some(*number),
        None if env.promoted.contains(&release) => Some(0),
        None => None,
    }
}

/// Whether the values of a version are still known. Version 0 has none.
fn is_stored(bundle: &Bundle, version: u32) -> bool {
    version == 0 || bundle.versions.contains_key(&version)
}

/// Whether `value` differs from what a name had in a version. If that version is stored, a secret that was only added
/// since does not count, unless it is a variable.
fn has_changed_since(bundle: &Bundle, version: u32, name: &SecretKey, value: Option<&SecretValue>) -> bool {
    if !is_stored(bundle, version) {
        return value.is_some_and(|value| value.since > version);
    }
    match value_in(bundle, version, name) {
        Some(earlier) => since(value) != Some(earlier.since),
        None => is_variable(value),
    }
}

fn is_variable(value: Option<&SecretValue>) -> bool {
    value.is_some_and(|value| value.variable.is_some())
}

/// The deploys since the one that serves, of which none has succeeded.
struct UnfinishedDeploys {
    /// The version of the deploy that serves; zero if it has none.
    serving: u32,
    /// The version of the last deploy, if it failed and had nothing to roll out but new values.
    failed: Option<u32>,
}

impl UnfinishedDeploys {
    fn of(state: &State, env: &Environment, bundle: &Bundle) -> Option<Self> {
        let serving = state.deploys.get(&env.serving?)?;
        if !env.is_unsettled() {
            // A restart after a failed deploy has left the newest version out.
            let version = serving.secrets.unwrap_or(0);
            let has_left_out = serving.kind == DeployKind::Restart && version < bundle.newest();
            return has_left_out.then(|| Self { serving: version, failed: Some(bundle.newest()) });
        }

        let latest = env.latest.and_then(|id| state.deploys.get(&id));
        let failed =
            latest.filter(|deploy| deploy.kind == DeployKind::Secrets && deploy.state == DeployState::Failed);
        Some(Self { serving: serving.secrets.unwrap_or(0), failed: failed.and_then(|deploy| deploy.secrets) })
    }

    /// The newest version whose value of this name did not come with these deploys. A secret that a user set meanwhile
    /// came with them only if its own rollout was the last, and failed.
    fn version_before(&self, bundle: &Bundle, name: &SecretKey) -> u32 {
        let was_plain = value_in(bundle, self.serving, name).is_some_and(SecretValue::is_plain);

        for number in bundle.versions.keys().rev().copied().take_while(|number| *number > self.serving) {
            let came_with_attempt = match value_in(bundle, number, name) {
                Some(value) => self.has_brought(value),
                None => was_plain || Some(number) == self.failed,
            };
            if !came_with_attempt {
                return number;
            }
        }
        self.serving
    }

    fn has_brought(&self, value: &SecretValue) -> bool {
        value.since > self.serving
            && (value.origin == Origin::Apply || value.is_plain() || Some(value.since) == self.failed)
    }
}

fn value_in<'a>(bundle: &'a Bundle, version: u32, name: &SecretKey) -> Option<&'a SecretValue> {
    bundle.versions.get(&version)?.values.get(name)
}

fn since(value: Option<&SecretValue>) -> Option<u32> {
    value.map(|value| value.since)
}
