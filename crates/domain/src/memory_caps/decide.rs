//! Decisions about memory caps.

use super::{Cap, CapCommand, room, summary};
use crate::{
    decide::{Context, Decision, Rejection, applied, check_quotas, conflict, done},
    deploys::decide::check_process,
    environments::find_env,
    event::Event,
    placement::spare_host,
    state::{Environment, State},
};
use holdfast_types::{
    ByteSize, EnvId, Name, limits,
    manifest::{Process, ValidationError},
    memory_caps::CapState,
};

/// Decides a command about memory caps.
pub(crate) fn decide(state: &State, command: &CapCommand, context: &Context) -> Result<Decision, Rejection> {
    match command {
        CapCommand::Set { env, caps } => {
            set(state, *env, caps.iter().map(|(name, size)| (name, *size)), CapState::Manual, context)
        }
        CapCommand::Fit { env, caps } => {
            set(state, *env, caps.iter().map(|(name, size)| (name, Some(*size))), CapState::Fitted, context)
        }
        CapCommand::Restore { env, process } => restore(state, *env, process, context),
        CapCommand::Acknowledge { instance, generation } => {
            // The host may have applied a higher cap since, so an older plan proves nothing, even with the same cap.
            let found =
                state.instances.get(instance).filter(|it| it.awaits_cap() && it.cap_planned <= *generation);
            let event = found.map(|_| Event::CapAcknowledged { instance: *instance });
            Ok(done(event.into_iter().collect(), "acknowledged"))
        }
    }
}

/// Sets all of these caps, or none.
fn set<'a>(
    state: &State,
    id: EnvId,
    sizes: impl Iterator<Item = (&'a Name, Option<ByteSize>)>,
    to: CapState,
    context: &Context,
) -> Result<Decision, Rejection> {
    let env = find_env(state, id)?;
    let manifest = state.release_of(env.target()).map(|release| release.manifest.as_ref());
    let mut events = Vec::new();
    let mut summaries = Vec::new();
    let mut raised = Vec::new();
    for (name, size) in sizes {
        check_process(manifest, name)?;
        let process = &manifest.expect("the manifest has the process").processes[name];
        let cap = size.map(|size| Cap {
            size,
            state: to,
            since: context.now,
            replaces: process.cap(),
            replaces_declared: process.memory.is_some(),
        });
        cap.iter().try_for_each(|cap| check_cap(env, name, process, cap))?;
        let size = size.unwrap_or_else(|| process.cap());
        if env.own_cap(name, process).map(|it| (it.size, it.state)) == cap.map(|it| (it.size, it.state)) {
            summaries.push(format!("{name} already has a memory cap of {size}"));
            continue;
        }
        if size > env.cap_of(name, process) {
            raised.push((name, size));
        }
        summaries.push(summary(name, cap.as_ref()));
        events.push(Event::CapSet { env: id, process: name.clone(), cap });
    }
    for (name, size) in raised {
        check_raise(state, &applied(state, &events, context), id, name, size)?;
    }
    Ok(done(events, summaries.join("; ")).with_env(env.app, id))
}

fn check_cap(env: &Environment, name: &Name, process: &Process, cap: &Cap) -> Result<(), Rejection> {
    if !(limits::MEMORY_MIN..=limits::MEMORY_MAX).contains(&cap.size) {
        let problem = format!("is {}; expected {} to {}", cap.size, limits::MEMORY_MIN, limits::MEMORY_MAX);
        return Err(ValidationError { path: format!("processes.{name}.memory"), problem }.into());
    }
    let is = match env.own_cap(name, process).map(|it| it.state) {
        _ if cap.state == CapState::Manual => return Ok(()),
        Some(CapState::Manual) => "set by hand".to_owned(),
        _ if process.memory.is_some() => "declared in the manifest".to_owned(),
        _ if cap.size > env.cap_of(name, process) => format!("below {} already", cap.size),
        _ => return Ok(()),
    };
    Err(conflict(format!("the memory cap of {name}"), is, "be fitted"))
}

/// Rejects a higher cap that the instances of a process cannot get, or that takes the room kept for the loss of a host.
fn check_raise(
    before: &State,
    after: &State,
    env: EnvId,
    name: &Name,
    size: ByteSize,
) -> Result<(), Rejection> {
    if !room::can_replace_outdated(after, env, name) {
        return Err(Rejection::NoRoomForCap { process: name.clone(), wanted: size });
    }
    spare_host::check_change(before, after, env)
}

fn restore(state: &State, env: EnvId, name: &Name, context: &Context) -> Result<Decision, Rejection> {
    let cap = find_env(state, env)?.caps.get(name);
    let Some(old) = cap.filter(|it| matches!(it.state, CapState::Fitted | CapState::Reached)) else {
        return Ok(Decision::default());
    };
    let decision = |size, state| {
        let cap = Some(Cap { size, state, since: context.now, ..*old });
        done(vec![Event::CapSet { env, process: name.clone(), cap }], summary(name, cap.as_ref()))
    };
    let restored = decision(old.replaces, CapState::Restored);
    let after = applied(state, &restored.events, context);
    let has_room = check_raise(state, &after, env, name, old.replaces).is_ok()
        && check_quotas(state, &restored.events, context).is_ok();
    Ok(match old.state {
        _ if has_room => restored,
        CapState::Fitted => decision(old.size, CapState::Reached),
        _ => Decision::default(),
    })
}
