//! Keeps the secrets that are for builds only apart from the releases that would give them to instances.
//!
//! The check looks at the state after a decision. So it holds for applies, rollbacks and changes of secrets alike.

use super::SecretRefusal;
use crate::{
    decide::{Context, applied},
    event::Event,
    secret_versions::SecretEvent,
    state::{SecretValue, State},
};

/// Rejects a deploy or a change of secrets if the environment's release would then use a build-only secret at runtime.
pub(crate) fn check(before: &State, events: &[Event], context: &Context) -> Result<(), SecretRefusal> {
    let changed = events.iter().find_map(|event| match event {
        Event::DeployStarted { env, .. } | Event::Secrets(SecretEvent::VersionMade { env, .. }) => Some(*env),
        _ => None,
    });
    let Some(env) = changed else { return Ok(()) };

    // Applying the events is expensive, so skip the check if no build-only secrets are involved.
    let versions = before.secrets.bundles.get(&env).into_iter().flat_map(|bundle| bundle.versions.values());
    let had_build_secrets =
        versions.flat_map(|version| version.values.values()).any(SecretValue::is_for_builds);
    let adds_build_secrets =
        events.iter().any(|event| matches!(event, Event::Secrets(event) if event.marks_for_builds()));
    if !had_build_secrets && !adds_build_secrets {
        return Ok(());
    }

    let after = applied(before, events, context);
    let release = after.envs.get(&env).and_then(|env| after.release_of(env.target()));
    let current = after.secrets.bundles.get(&env).and_then(|bundle| bundle.current());
    let (Some(release), Some(current)) = (release, current) else { return Ok(()) };

    let needed = release.manifest.needed_secrets();
    for (name, value) in &current.values {
        let is_used_at_runtime =
            value.is_for_builds() && (needed.contains(name) || release.workloads().places(name));
        if is_used_at_runtime {
            let env = after.env_label(env);
            return Err(SecretRefusal::ForBuildsOnly { env, release: release.number, name: name.clone() });
        }
    }
    Ok(())
}
