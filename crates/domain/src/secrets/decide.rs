//! Secrets: set, unset, rollback, and the deploys that roll them out.
//!
//! `secrets_stay_home`: a bundle is changed with what was sealed for the very next version of that very
//! environment, or it is not changed.

use super::{Preparation, SecretRefusal, SecretsCommand, Undo, restored_authors};
use crate::{
    DeployCommand,
    decide::{Context, Decision, Rejection, applied, at_most, done, missing},
    deploys::decide::{self as deploys, start},
    environments::{Target, find_env, resolve_target},
    event::{Actor, DeployKind, Event},
    quotas::shares::Tenant,
    requests::Done,
    sealed::{KeyName, SECRET_SEAL_OVERHEAD_BYTES, Sealed, Wrapped},
    secret_versions::{SecretEvent, VersionDetails},
    state::{Bundle, Release, State},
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
            Ok(carried(state, *env, base + 1, &names, events, context))
        }
        SecretsCommand::RollBackRelease { env, release, ports, values } => {
            let undo = Undo::of(state, *env, *release, *values)?;
            let rollback =
                DeployCommand::Rollback { env: *env, release: Some(*release), ports: ports.clone() };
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

/// The names in the next version, and the events that make it.
fn next_version(
    state: &State,
    env: EnvId,
    update: SecretsUpdate<'_>,
) -> Result<(BTreeSet<SecretKey>, Vec<Event>), Rejection> {
    let SecretsUpdate { base, key, set, unset, details } = update;
    find_env(state, env)?;
    let bundle = state.secrets.bundles.get(&env);
    let newest = bundle.map_or(0, |bundle| bundle.newest());
    if newest != base || bundle.is_some() == key.is_some() {
        return Err(SecretRefusal::Moved { env: state.env_label(env), base, newest }.into());
    }
    let confirms = matches!(details, VersionDetails::Apply { confirmed, .. } if !confirmed.is_empty());
    if set.is_empty() && unset.is_empty() && !confirms {
        return Err(Rejection::Invalid { what: "the request".into(), why: "contains no secrets" });
    }
    let current = bundle.and_then(|bundle| bundle.current());
    let exists = |name: &&SecretKey| current.is_some_and(|version| version.values.contains_key(*name));
    if let Some(unknown) = unset.iter().find(|name| !exists(name)) {
        return Err(missing(format!("secret {unknown} of {}", state.env_label(env))));
    }
    let kept = current.iter().flat_map(|version| &version.values);
    let kept = kept.filter(|(name, _)| !unset.contains(*name) && !set.contains_key(*name));
    let mut sizes: BTreeMap<&SecretKey, usize> =
        kept.map(|(name, value)| (name, value.sealed.as_bytes().len())).collect();
    sizes.extend(set.iter().map(|(name, sealed)| (name, sealed.as_bytes().len())));
    bounded(&sizes)?;
    let names: BTreeSet<SecretKey> = sizes.into_keys().cloned().collect();
    check_required(state, env, &names)?;
    if let (Some(bundle), VersionDetails::Apply { reused, .. }) = (bundle, details) {
        let earlier =
            reused.iter().filter_map(|name| Some((name.clone(), bundle.rolled_back(name)?.clone())));
        restored_authors::check(state, env, &earlier.collect())?;
    }
    let version = newest + 1;
    let mut events: Vec<Event> = key
        .map(|key| secrets_event(SecretEvent::KeyMade { env: Some(env), key: key.clone() }))
        .into_iter()
        .collect();
    let set = set.clone();
    let unset = unset.clone();
    let details = details.clone();
    events.push(secrets_event(SecretEvent::VersionMade { env, version, set, unset, back_to: None, details }));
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
    let (names, made) = next_version(&applied(state, &events, context), env, update)?;
    events.extend(made);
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
    Ok(carried(state, env, base + 1, &names, events, context))
}

/// Makes the version without the undone values, and then decides the rollback of the release, which carries it.
fn roll_back_release(
    state: &State,
    env: EnvId,
    undo: Undo,
    rollback: &DeployCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    let Some(bundle) = state.secrets.bundles.get(&env).filter(|_| !undo.is_empty()) else {
        return deploys::decide(state, rollback, context);
    };
    let version = bundle.newest() + 1;
    let details = VersionDetails::Rollback { restored: undo.restored };
    let made = SecretEvent::VersionMade {
        env,
        version,
        set: BTreeMap::new(),
        unset: undo.removed,
        back_to: None,
        details,
    };
    let mut events = vec![secrets_event(made)];
    let before = state;
    let state = &applied(state, &events, context);
    let current = state.secrets.bundles.get(&env).and_then(|bundle| bundle.current());
    if let Some(current) = current {
        restored_authors::check(before, env, &current.values)?;
    }
    let values = current.into_iter().flat_map(|current| &current.values);
    let sizes: BTreeMap<&SecretKey, usize> =
        values.map(|(name, value)| (name, value.sealed.as_bytes().len())).collect();
    bounded(&sizes)?;
    let decision = deploys::decide(state, rollback, context)?;
    if decision.events.is_empty() {
        // The release stays, so only the values change.
        let names: BTreeSet<SecretKey> = sizes.into_keys().cloned().collect();
        return Ok(carried(state, env, version, &names, events, context));
    }
    events.extend(decision.events);
    Ok(Decision { events, done: decision.done })
}

/// Rolls the newest version out to instances that lack it. Usually there are none.
fn carry(state: &State, env: EnvId, base: u32, context: &Context) -> Result<Decision, Rejection> {
    let found = find_env(state, env)?;
    let label = state.env_label(env);
    let bundle = state.secrets.bundles.get(&env);
    let newest = bundle.map_or(0, |bundle| bundle.newest());
    let current = bundle.and_then(|bundle| bundle.current()).filter(|_| newest == base);
    let Some(current) = current else { return Err(SecretRefusal::Moved { env: label, base, newest }.into()) };
    let placed = state.placed_for(found).and_then(|id| state.deploys.get(&id)?.secrets);
    if placed == Some(base) {
        let mut decision = done(
            Vec::new(),
            format!("version {base} of the secrets of {label} is already used by all instances"),
        );
        decision.done.env = Some(env);
        return Ok(decision);
    }
    let names: BTreeSet<SecretKey> = current.values.keys().cloned().collect();
    check_required(state, env, &names)?;
    Ok(carried(state, env, base, &names, Vec::new(), context))
}

/// Checks the limits of a bundle.
fn bounded(sizes: &BTreeMap<&SecretKey, usize>) -> Result<(), Rejection> {
    let plain = |size: &usize| size.saturating_sub(SECRET_SEAL_OVERHEAD_BYTES);
    at_most("secrets of one environment", sizes.len(), limits::SECRETS)?;
    for (name, size) in sizes {
        at_most(format!("bytes of the secret {name}"), plain(size), limits::SECRET_VALUE_BYTES)?;
    }
    let bytes = sizes.values().map(plain).sum();
    at_most("bytes of the secrets of one environment", bytes, limits::SECRETS_BYTES)
}

/// Rejects a version that lacks a secret which the running release needs to start instances.
fn check_required(state: &State, env: EnvId, names: &BTreeSet<SecretKey>) -> Result<(), Rejection> {
    let found = find_env(state, env)?;
    let release = state.placed_for(found).and_then(|id| release_of(state, id));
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

/// Rolls a new version out, with the deploy that waited for it or with a new one.
fn carried(
    state: &State,
    env: EnvId,
    version: u32,
    names: &BTreeSet<SecretKey>,
    mut events: Vec<Event>,
    context: &Context,
) -> Decision {
    let found = state.envs.get(&env);
    let scheduled = |deploy| secrets_event(SecretEvent::RolloutScheduled { env, version, deploy });
    let waits = |id: &DeployId| state.deploys.get(id).is_some_and(|deploy| state.awaits_secrets(deploy));
    let waiting = found.and_then(|found| found.rolling).filter(waits);
    let runs = found.and_then(|found| state.placed_for(found)).and_then(|id| release_of(state, id));
    let (deploy, outcome) = match (waiting, runs) {
        (Some(waiting), _) => {
            let lacks =
                release_of(state, waiting).map(|(_, release)| &release.manifest.needed_secrets() - names);
            match lacks.filter(|lacks| !lacks.is_empty()) {
                Some(lacks) => (None, format!("a deploy still waits for {}", SecretKey::list(&lacks))),
                None => {
                    events.push(scheduled(waiting));
                    (Some(waiting), "the waiting deploy continues".to_owned())
                }
            }
        }
        (None, Some((id, release))) => {
            let kind = DeployKind::Secrets;
            let started = start(state, env, id, &release.manifest, kind, &mut events, context);
            events.push(scheduled(started));
            (Some(started), format!("rolling it out to the instances of release {}", release.number))
        }
        (None, None) => (None, "the next deploy will use it".to_owned()),
    };
    let summary = format!("version {version} of the secrets of {}: {outcome}", state.env_label(env));
    let app = found.map(|found| found.app);
    Decision { events, done: Done { summary, app, env: Some(env), deploy, ..Done::default() } }
}

fn roll_back(state: &State, env: EnvId, to: Option<u32>, context: &Context) -> Result<Decision, Rejection> {
    find_env(state, env)?;
    let none = || Rejection::from(SecretRefusal::NoEarlier { env: state.env_label(env) });
    let bundle = state.secrets.bundles.get(&env).ok_or_else(none)?;
    let to = to.or_else(|| before(state, env, bundle)).ok_or_else(none)?;
    let nothing = BTreeMap::new();
    let earlier = match bundle.versions.get(&to) {
        Some(version) => &version.values,
        None if to == 0 => &nothing,
        None => return Err(missing(format!("version {to} of the secrets of {}", state.env_label(env)))),
    };
    if bundle.current().is_some_and(|current| current.values == *earlier || current.back_to == Some(to)) {
        let mut decision = done(Vec::new(), format!("the secrets are already those of version {to}"));
        decision.done.env = Some(env);
        return Ok(decision);
    }
    let names: BTreeSet<SecretKey> = earlier.keys().cloned().collect();
    check_required(state, env, &names)?;
    restored_authors::check(state, env, earlier)?;
    let version = bundle.newest() + 1;
    let set = BTreeMap::new();
    let unset = BTreeSet::new();
    let made = SecretEvent::VersionMade {
        env,
        version,
        set,
        unset,
        back_to: Some(to),
        details: VersionDetails::default(),
    };
    Ok(carried(state, env, version, &names, vec![secrets_event(made)], context))
}

/// The default target of a rollback: the serving version if the newest is being rolled out or has failed; otherwise the
/// previous one, or further back after a rollback. Instances placed before there were secrets have the empty version 0.
fn before(state: &State, env: EnvId, bundle: &Bundle) -> Option<u32> {
    let newest = bundle.newest();
    let serving = state.envs.get(&env)?.serving.and_then(|id| state.deploys.get(&id));
    let serving = serving.map(|deploy| deploy.secrets.unwrap_or(0)).filter(|serving| *serving != newest);
    let from = bundle.current()?.back_to.unwrap_or(newest);
    serving.or_else(|| from.checked_sub(1).filter(|to| *to > 0))
}

/// The version is the one that was decrypted: there may be a newer one.
fn reveal(state: &State, env: EnvId, version: u32, name: &SecretKey) -> Result<Decision, Rejection> {
    let found = find_env(state, env)?;
    let opened = state.secrets.bundles.get(&env).and_then(|bundle| bundle.versions.get(&version));
    if !opened.is_some_and(|opened| opened.values.contains_key(name)) {
        return Err(missing(format!("secret {name} of {}", state.env_label(env))));
    }
    let shown = secrets_event(SecretEvent::Revealed { env, version, name: name.clone() });
    let mut decision = done(vec![shown], format!("revealed {name} of {}", state.env_label(env)));
    decision.done.app = Some(found.app);
    decision.done.env = Some(env);
    Ok(decision)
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
