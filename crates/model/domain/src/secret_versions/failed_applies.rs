//! The values that an apply has brought, and that do not serve because its deploy failed.
//!
//! They stay in the newest version for the next apply. A restart keeps the version that is in use. Anything else that
//! deploys the newest version takes them out first, so that the release that serves does not get them. A value that a user
//! has set by name stays: it may be one half of a change, such as a user name whose password follows.

use super::{Origin, SecretEvent, VersionDetails};
use crate::{event::Event, feature_gates::Feature, state::State};
use holdfast_types::{DeployId, EnvId, SecretKey};
use std::collections::{BTreeMap, BTreeSet};

impl State {
    /// The secrets that a failed apply has changed, each with the number of the version that has its value in use.
    ///
    /// New names are not among them, because a database may have been initialized with such a value. Nor are the logins
    /// of databases and the passwords of routes, which take effect without a deploy.
    pub fn secrets_of_failed_apply(&self, env: EnvId) -> BTreeMap<SecretKey, u32> {
        let mut changed = BTreeMap::new();
        if self.supports(Feature::V1_2)
            && let Some(target) = self.envs.get(&env).and_then(|env| self.deploys.get(&env.target()?))
            && let Some(number) = target.secrets
            && let Some(bundle) = self.secrets.bundles.get(&env)
            && let Some(in_use) = bundle.versions.get(&number)
            && let Some(newest) = bundle.current()
        {
            for (name, value) in &newest.values {
                let is_changed = in_use.values.get(name).is_some_and(|old| old.since != value.since);
                let is_in_effect = self.is_database_login(env, name) || self.is_route_password(env, name);
                if is_changed && value.origin == Origin::Apply && !is_in_effect {
                    changed.insert(name.clone(), number);
                }
            }
        }
        changed
    }

    /// The version of the secrets that a restart keeps, if there is a newer one. It is 0 for the time before secrets.
    pub fn secrets_kept_by_restart(&self, env: EnvId) -> Option<u32> {
        let target = self.deploys.get(&self.envs.get(&env)?.target()?)?;
        let version = target.secrets.unwrap_or(0);
        let has_newer = version < self.secrets.bundles.get(&env)?.newest();
        if has_newer && self.supports(Feature::V1_2) && !self.awaits_secrets(target) {
            Some(version)
        } else {
            None
        }
    }

    /// Whether the newest secrets differ from those of this version only by what applies have brought.
    pub(crate) fn has_only_applied_values_since(&self, env: EnvId, version: u32) -> bool {
        let Some(bundle) = self.secrets.bundles.get(&env) else { return false };
        let Some(newest) = bundle.current() else { return false };
        let no_values = BTreeMap::new();
        let earlier = bundle.versions.get(&version).map_or(&no_values, |earlier| &earlier.values);

        let has_all_names = earlier.keys().all(|name| newest.values.contains_key(name));
        has_all_names
            && newest.values.iter().all(|(name, value)| {
                value.origin == Origin::Apply || earlier.get(name).is_some_and(|old| old.since == value.since)
            })
    }
}

/// A version in which the secrets of a failed apply have the values that are in use.
pub(crate) struct Reversal {
    pub(crate) version: u32,
    pub(crate) event: Event,
}

impl Reversal {
    /// None if no secret has a value of a failed apply.
    pub(crate) fn of(state: &State, env: EnvId) -> Option<Self> {
        let restored = state.secrets_of_failed_apply(env);
        if restored.is_empty() {
            return None;
        }

        let version = state.secrets.bundles.get(&env)?.newest() + 1;
        let event = Event::Secrets(SecretEvent::VersionMade {
            env,
            version,
            set: BTreeMap::new(),
            unset: BTreeSet::new(),
            back_to: None,
            details: VersionDetails::Rollback { restored },
        });
        Some(Self { version, event })
    }
}

/// The events that give a restart the secrets which are in use. None if those are the newest anyway.
pub(crate) fn schedule_secrets_in_use(state: &State, env: EnvId, deploy: DeployId) -> Option<Vec<Event>> {
    let version = state.secrets_kept_by_restart(env)?;
    let bundle = state.secrets.bundles.get(&env)?;

    // A database that has been given a new login no longer accepts the one in use.
    let mut values = bundle.current()?.values.iter();
    let in_use = bundle.versions.get(&version);
    let has_new_login = values.any(|(name, value)| {
        let old = in_use.and_then(|in_use| in_use.values.get(name));
        state.is_database_login(env, name) && old.is_some_and(|old| old.since != value.since)
    });
    if has_new_login {
        let Reversal { version, event } = Reversal::of(state, env)?;
        return Some(vec![event, Event::Secrets(SecretEvent::RolloutScheduled { env, version, deploy })]);
    }

    if version == 0 {
        return Some(Vec::new());
    }
    Some(vec![Event::Secrets(SecretEvent::RolloutScheduled { env, version, deploy })])
}
