//! Secrets: set, unset, rollback, and the deploys that roll them out.
//!
//! `secrets_stay_home`: a bundle is changed with what was sealed for the very next version of that very
//! environment, or it is not changed.

use super::{Preparation, SecretRefusal, SecretsCommand, Undo, restored_authors};
use crate::{
    DeployCommand,
    decide::{Context, Decision, Rejection, applied, at_most, done, missing},
    deploys::decide::{self as deploys, start},
    environments::{Target, check_env_exists, find_env, resolve_target},
    event::{Actor, DeployKind, Event},
    quotas::shares::Tenant,
    requests::Done,
    sealed::{KeyName, SECRET_SEAL_OVERHEAD_BYTES, Sealed, Wrapped},
    secret_versions::{SecretEvent, VersionDetails, failed_applies::Reversal},
    state::{Bundle, Release, SecretValue, State},
};
use holdfast_types::{DeployId, EnvId, ReleaseId, SecretKey, limits};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Decides a command about secrets.
pub(crate) fn decide(
    state: &State,
    command: &SecretsCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    match command {
        SecretsCommand::Change { env, base, key, set, unset, details } => {
            let update = SecretsUpdate { base: *base, key: key.as_ref(), set, unset, details };
            let (names, events) = next_version(state, *env, update)?;
            Ok(roll_out_change(state, *env, base + 1, &names, events, context))
        }
        SecretsCommand::ApplyDerived { env, apply } => apply_derived(state, *env, apply, context),
        SecretsCommand::RollBackRelease { env, release, restrictions, ports, values } => {
            let undo = Undo::of(state, *env, *release, *values)?;
            let rollback = DeployCommand::Rollback {
                env: *env,
                release: Some(*release),
                restrictions: *restrictions,
                ports: ports.clone(),
            };
            roll_back_release(state, *env, undo, &rollback, context)
        }
        SecretsCommand::Prepare(preparation) => prepare(state, preparation, context),
        SecretsCommand::Carry { env, base } => carry(state, *env, *base, context),
        SecretsCommand::RollBack { env, to } => roll_back(state, *env, *to, context),
        SecretsCommand::Reveal { env, version, name } => reveal(state, *env, *version, name),
        SecretsCommand::MakeKey { key } => Ok(make_key(state, key, context)),
        SecretsCommand::Wrap { env, was, key } => Ok(wrap(state, *env, *was, key)),
    }
}

fn secrets_event(event: SecretEvent) -> Event {
    Event::Secrets(event)
}

/// Secrets to set and unset on top of version `base`.
struct SecretsUpdate<'a> {
    base: u32,
    key: Option<&'a Wrapped>,
    set: &'a BTreeMap<SecretKey, Sealed>,
    unset: &'a BTreeSet<SecretKey>,
    details: &'a VersionDetails,
}

/// Validates an update of an environment's secrets.
///
/// Returns the names of all secrets in the new version, and the events that create that version.
fn next_version(
    state: &State,
    env: EnvId,
    update: SecretsUpdate<'_>,
) -> Result<(BTreeSet<SecretKey>, Vec<Event>), Rejection> {
    let SecretsUpdate { base, key, set, unset, details } = update;
    check_env_exists(state, env)?;

    // The caller encrypted the values for the version after `base`, and sent a key only if the environment had none.
    // A different newest version, or a key that exists by now, means that another update has come first.
    let bundle = state.secrets.bundles.get(&env);
    let newest = bundle.map_or(0, |bundle| bundle.newest());
    let needs_new_key = bundle.is_none();
    let brings_new_key = key.is_some();
    if newest != base || brings_new_key != needs_new_key {
        return Err(SecretRefusal::Moved { env: state.env_label(env), base, newest }.into());
    }

    let confirms_values = matches!(details, VersionDetails::Apply { confirmed, .. } if !confirmed.is_empty());
    if set.is_empty() && unset.is_empty() && !confirms_values {
        return Err(Rejection::Invalid { what: "the request".into(), why: "contains no secrets" });
    }

    let current = bundle.and_then(|bundle| bundle.current());
    let mut sizes = current.map(|version| sealed_sizes(&version.values)).unwrap_or_default();
    for name in unset {
        let was_set = sizes.remove(name).is_some();
        if !was_set {
            return Err(missing(format!("secret {name} of {}", state.env_label(env))));
        }
    }
    for (name, sealed) in set {
        sizes.insert(name, sealed.as_bytes().len());
    }
    check_sizes(&sizes)?;

    let names: BTreeSet<SecretKey> = sizes.into_keys().cloned().collect();
    check_required(state, env, &names)?;

    // An apply may reuse values that were rolled back. Their authors must be able to read the config namespaces.
    if let Some(bundle) = bundle
        && let VersionDetails::Apply { reused, .. } = details
    {
        let mut reused_values = BTreeMap::new();
        for name in reused {
            if let Some(value) = bundle.rolled_back(name) {
                reused_values.insert(name.clone(), value.clone());
            }
        }
        restored_authors::check(state, env, &reused_values)?;
    }

    let mut events = Vec::new();
    if let Some(key) = key {
        events.push(secrets_event(SecretEvent::KeyMade { env: Some(env), key: key.clone() }));
    }
    events.push(secrets_event(SecretEvent::VersionMade {
        env,
        version: newest + 1,
        set: set.clone(),
        unset: unset.clone(),
        back_to: None,
        details: details.clone(),
    }));
    Ok((names, events))
}

fn prepare(state: &State, preparation: &Preparation, context: &Context) -> Result<Decision, Rejection> {
    let Preparation { org, app, name, env, base, key, set, details, apply } = preparation;
    let target = resolve_target(state, *org, (app, name), *env, context)?;
    if target.env != *env || (state.envs.contains_key(env) && state.is_deleted(*env)) {
        return Err(SecretRefusal::Replaced { env: format!("{app}/{name}") }.into());
    }
    let Target { app, env, mut events } = target;
    Tenant { org: *org, app, env }.check_environments(state, &events)?;

    let update = SecretsUpdate { base: *base, key: key.as_ref(), set, unset: &BTreeSet::new(), details };
    let (names, version_events) = next_version(&applied(state, &events, context), env, update)?;
    events.extend(version_events);

    let state = &applied(state, &events, context);
    if let Some(apply) = apply {
        let decision = deploys::decide(state, apply, context)?;
        let starts_deploy = decision.events.iter().any(|event| matches!(event, Event::DeployStarted { .. }));
        events.extend(decision.events);
        // Otherwise a deploy of this release already waits for them.
        if starts_deploy {
            return Ok(Decision { events, done: decision.done });
        }
    }
    Ok(roll_out(state, env, base + 1, &names, events, context))
}

/// Decides an apply that is derived from the current release, with the secrets that belong to that release.
fn apply_derived(
    state: &State,
    env: EnvId,
    apply: &DeployCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    let Some(Reversal { event, .. }) = Reversal::of(state, env) else {
        return deploys::decide(state, apply, context);
    };

    let mut decision =
        deploys::decide(&applied(state, std::slice::from_ref(&event), context), apply, context)?;
    if decision.events.iter().any(|event| matches!(event, Event::DeployStarted { .. })) {
        decision.events.insert(0, event);
    }
    Ok(decision)
}

/// Rolls back a release together with the changes to its secrets.
///
/// The new version of the secrets is created first, so that the rollback's instances start with it.
fn roll_back_release(
    state: &State,
    env: EnvId,
    undo: Undo,
    rollback: &DeployCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    let bundle = match state.secrets.bundles.get(&env) {
        Some(bundle) if !undo.is_empty() => bundle,
        _ => return deploys::decide(state, rollback, context),
    };

    let version = bundle.newest() + 1;
    let mut events = vec![secrets_event(SecretEvent::VersionMade {
        env,
        version,
        set: BTreeMap::new(),
        unset: undo.removed,
        back_to: None,
        details: VersionDetails::Rollback { restored: undo.restored },
    })];
    let after = applied(state, &events, context);

    let mut sizes = BTreeMap::new();
    if let Some(new_version) = after.secrets.bundles.get(&env).and_then(|bundle| bundle.current()) {
        restored_authors::check(state, env, &new_version.values)?;
        sizes = sealed_sizes(&new_version.values);
    }
    check_sizes(&sizes)?;

    let decision = deploys::decide(&after, rollback, context)?;
    if decision.events.is_empty() {
        // The release is already deployed, so only the secrets have to be rolled out.
        let names: BTreeSet<SecretKey> = sizes.into_keys().cloned().collect();
        return Ok(roll_out(&after, env, version, &names, events, context));
    }
    events.extend(decision.events);
    Ok(Decision { events, done: decision.done })
}

/// Rolls the newest version out to instances that lack it. Usually there are none.
fn carry(state: &State, env: EnvId, base: u32, context: &Context) -> Result<Decision, Rejection> {
    let record = find_env(state, env)?;
    let label = state.env_label(env);
    let bundle = state.secrets.bundles.get(&env);
    let newest = bundle.map_or(0, |bundle| bundle.newest());
    let current = match bundle.and_then(|bundle| bundle.current()) {
        Some(current) if newest == base => current,
        _ => return Err(SecretRefusal::Moved { env: label, base, newest }.into()),
    };

    let deployed_version = state.placed_for(record).and_then(|id| state.deploys.get(&id)?.secrets);
    if deployed_version == Some(base) {
        let mut decision = done(
            Vec::new(),
            format!("version {base} of the secrets of {label} is already used by all instances"),
        );
        decision.done.env = Some(env);
        return Ok(decision);
    }

    let names: BTreeSet<SecretKey> = current.values.keys().cloned().collect();
    check_required(state, env, &names)?;
    Ok(roll_out_change(state, env, base, &names, Vec::new(), context))
}

fn sealed_sizes(values: &BTreeMap<SecretKey, SecretValue>) -> BTreeMap<&SecretKey, usize> {
    values.iter().map(|(name, value)| (name, value.sealed.as_bytes().len())).collect()
}

/// Checks the limits of a bundle, given the sealed size of each value.
fn check_sizes(sizes: &BTreeMap<&SecretKey, usize>) -> Result<(), Rejection> {
    at_most("secrets of one environment", sizes.len(), limits::SECRETS)?;

    let mut total_bytes = 0;
    for (name, sealed_bytes) in sizes {
        let bytes = sealed_bytes.saturating_sub(SECRET_SEAL_OVERHEAD_BYTES);
        at_most(format!("bytes of the secret {name}"), bytes, limits::SECRET_VALUE_BYTES)?;
        total_bytes += bytes;
    }
    at_most("bytes of the secrets of one environment", total_bytes, limits::SECRETS_BYTES)
}

/// Rejects a version that lacks a secret which the running release needs to start instances.
fn check_required(state: &State, env: EnvId, names: &BTreeSet<SecretKey>) -> Result<(), Rejection> {
    let record = find_env(state, env)?;
    let release = state.placed_for(record).and_then(|id| release_of(state, id));
    let Some((_, release)) = release else { return Ok(()) };
    let lost: Vec<SecretKey> = release.manifest.needed_secrets().difference(names).cloned().collect();
    if lost.is_empty() {
        return Ok(());
    }
    Err(SecretRefusal::Required { env: state.env_label(env), release: release.number, names: lost }.into())
}

fn release_of(state: &State, deploy: DeployId) -> Option<(ReleaseId, &Arc<Release>)> {
    let id = state.deploys.get(&deploy)?.release;
    Some((id, state.releases.get(&id)?))
}

/// Rolls out a version that a user has asked for by changing single secrets, without the values of a failed apply.
fn roll_out_change(
    state: &State,
    env: EnvId,
    version: u32,
    names: &BTreeSet<SecretKey>,
    mut events: Vec<Event>,
    context: &Context,
) -> Decision {
    let Some(reversal) = Reversal::of(&applied(state, &events, context), env) else {
        return roll_out(state, env, version, names, events, context);
    };

    events.push(reversal.event);
    roll_out(state, env, reversal.version, names, events, context)
}

/// Appends the events that roll out a new version of an environment's secrets. `names` lists its secrets.
///
/// A deploy that was waiting for these secrets continues. If there is none, the running release is deployed again.
fn roll_out(
    state: &State,
    env: EnvId,
    version: u32,
    names: &BTreeSet<SecretKey>,
    mut events: Vec<Event>,
    context: &Context,
) -> Decision {
    let record = state.envs.get(&env);
    let waiting = record.and_then(|record| state.deploy_awaiting_secrets(record));
    let running = record.and_then(|record| state.placed_for(record)).and_then(|id| release_of(state, id));

    let mut deploy = None;
    let outcome = if let Some(waiting) = waiting {
        let needed = match release_of(state, waiting) {
            Some((_, release)) => release.manifest.needed_secrets(),
            None => BTreeSet::new(),
        };
        let still_missing: BTreeSet<SecretKey> = needed.difference(names).cloned().collect();
        if still_missing.is_empty() {
            deploy = Some(waiting);
            "the waiting deploy continues".to_owned()
        } else {
            format!("a deploy still waits for {}", SecretKey::list(&still_missing))
        }
    } else if let Some((release_id, release)) = running {
        deploy =
            Some(start(state, env, release_id, &release.manifest, DeployKind::Secrets, &mut events, context));
        format!("rolling it out to the instances of release {}", release.number)
    } else {
        "the next deploy will use it".to_owned()
    };
    if let Some(deploy) = deploy {
        events.push(secrets_event(SecretEvent::RolloutScheduled { env, version, deploy }));
    }

    let summary = format!("version {version} of the secrets of {}: {outcome}", state.env_label(env));
    let app = record.map(|record| record.app);
    Decision { events, done: Done { summary, app, env: Some(env), deploy, ..Done::default() } }
}

/// Rolls an environment's secrets back, by creating and rolling out a new version with the values of version `to`.
fn roll_back(state: &State, env: EnvId, to: Option<u32>, context: &Context) -> Result<Decision, Rejection> {
    check_env_exists(state, env)?;
    let Some(bundle) = state.secrets.bundles.get(&env) else {
        return Err(SecretRefusal::NoEarlier { env: state.env_label(env) }.into());
    };
    let Some(to) = to.or_else(|| default_rollback_target(state, env, bundle)) else {
        return Err(SecretRefusal::NoEarlier { env: state.env_label(env) }.into());
    };

    // Version 0 is not stored. It stands for the time before there were secrets.
    let no_values = BTreeMap::new();
    let values = match bundle.versions.get(&to) {
        Some(version) => &version.values,
        None if to == 0 => &no_values,
        None => return Err(missing(format!("version {to} of the secrets of {}", state.env_label(env)))),
    };

    let is_already_restored =
        bundle.current().is_some_and(|current| current.values == *values || current.back_to == Some(to));
    if is_already_restored {
        let mut decision = done(Vec::new(), format!("the secrets are already those of version {to}"));
        decision.done.env = Some(env);
        return Ok(decision);
    }

    let names: BTreeSet<SecretKey> = values.keys().cloned().collect();
    check_required(state, env, &names)?;
    restored_authors::check(state, env, values)?;

    let version = bundle.newest() + 1;
    let event = SecretEvent::VersionMade {
        env,
        version,
        set: BTreeMap::new(),
        unset: BTreeSet::new(),
        back_to: Some(to),
        details: VersionDetails::default(),
    };
    Ok(roll_out(state, env, version, &names, vec![secrets_event(event)], context))
}

/// The default target of a rollback: the serving version if the newest is being rolled out or has failed; otherwise the
/// previous one, or further back after a rollback. Instances placed before there were secrets have the empty version 0.
fn default_rollback_target(state: &State, env: EnvId, bundle: &Bundle) -> Option<u32> {
    let newest = bundle.newest();
    let serving = state.envs.get(&env)?.serving.and_then(|id| state.deploys.get(&id));
    let current_source = bundle.current()?.back_to.unwrap_or(newest);

    match serving.map(|deploy| deploy.secrets.unwrap_or(0)) {
        Some(serving_version) if serving_version != newest => Some(serving_version),
        Some(_) if is_reversal(bundle, newest) => bundle.served.get(&serving?.release).copied(),
        _ if current_source > 1 => Some(current_source - 1),
        _ => None,
    }
}

/// Whether a version was made right after the one before, to take the values of a failed apply out of it.
fn is_reversal(bundle: &Bundle, number: u32) -> bool {
    let Some(version) = bundle.versions.get(&number) else { return false };
    bundle.versions.get(&(number - 1)).is_some_and(|previous| previous.event.next() == version.event)
}

/// The version is the one that was decrypted: there may be a newer one.
fn reveal(state: &State, env: EnvId, version: u32, name: &SecretKey) -> Result<Decision, Rejection> {
    let app = find_env(state, env)?.app;
    let opened = state.secrets.bundles.get(&env).and_then(|bundle| bundle.versions.get(&version));
    if !opened.is_some_and(|opened| opened.values.contains_key(name)) {
        return Err(missing(format!("secret {name} of {}", state.env_label(env))));
    }

    let event = secrets_event(SecretEvent::Revealed { env, version, name: name.clone() });
    Ok(done(vec![event], format!("revealed {name} of {}", state.env_label(env))).with_env(app, env))
}

fn make_key(state: &State, key: &Wrapped, context: &Context) -> Decision {
    if context.actor != Actor::System || state.secrets.own.is_some() {
        return Decision::default();
    }
    done(vec![secrets_event(SecretEvent::KeyMade { env: None, key: key.clone() })], "created the cluster key")
}

/// A key that was rewrapped meanwhile is left unchanged.
fn wrap(state: &State, env: Option<EnvId>, was: KeyName, key: &Wrapped) -> Decision {
    let current_key = match env {
        Some(env) => state.secrets.bundles.get(&env).map(|bundle| &bundle.key),
        None => state.secrets.own.as_ref(),
    };
    if current_key.is_none_or(|current_key| current_key.by != was) {
        return Decision::default();
    }
    done(vec![secrets_event(SecretEvent::KeyWrapped { env, key: key.clone() })], "rewrapped the key")
}
