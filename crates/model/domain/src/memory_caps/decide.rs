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
            let is_awaited = state
                .instances
                .get(instance)
                .is_some_and(|instance| instance.awaits_cap() && instance.cap_planned <= *generation);
            let events =
                if is_awaited { vec![Event::CapAcknowledged { instance: *instance }] } else { Vec::new() };
            Ok(done(events, "acknowledged"))
        }
    }
}

/// Sets the memory caps of several processes at once. If any cap is rejected, none is changed.
///
/// A size of `None` resets a process to the cap in its manifest.
fn set<'a>(
    state: &State,
    id: EnvId,
    sizes: impl Iterator<Item = (&'a Name, Option<ByteSize>)>,
    cap_state: CapState,
    context: &Context,
) -> Result<Decision, Rejection> {
    let env = find_env(state, id)?;
    let manifest = state.release_of(env.target()).map(|release| release.manifest.as_ref());

    let mut events = Vec::new();
    let mut summaries = Vec::new();
    let mut raised = Vec::new();
    for (name, requested_size) in sizes {
        check_process(manifest, name)?;
        let process = &manifest.expect("the manifest has the process").processes[name];
        let cap = requested_size.map(|size| Cap {
            size,
            state: cap_state,
            since: context.now,
            replaces: process.cap(),
            replaces_declared: process.memory.is_some(),
        });
        if let Some(cap) = &cap {
            check_cap(env, name, process, cap)?;
        }

        let size = requested_size.unwrap_or_else(|| process.cap());
        let is_unchanged = match (env.own_cap(name, process), &cap) {
            (Some(old), Some(new)) => old.size == new.size && old.state == new.state,
            (None, None) => true,
            _ => false,
        };
        if is_unchanged {
            summaries.push(format!("{name} already has a memory cap of {size}"));
            continue;
        }

        if size > env.cap_of(name, process) {
            raised.push((name, size));
        }
        summaries.push(summary(name, cap.as_ref()));
        events.push(Event::CapSet { env: id, process: name.clone(), cap });
    }

    // Check raised caps with all changes applied, because lowering another cap may make room for them.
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
    if cap.state == CapState::Manual {
        return Ok(());
    }

    let is = if env.own_cap(name, process).is_some_and(|old| old.state == CapState::Manual) {
        "set by hand".to_owned()
    } else if process.memory.is_some() {
        "declared in the manifest".to_owned()
    } else if cap.size > env.cap_of(name, process) {
        format!("below {} already", cap.size)
    } else {
        return Ok(());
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
    let Some(old) = cap.filter(|cap| matches!(cap.state, CapState::Fitted | CapState::Reached)) else {
        return Ok(Decision::default());
    };

    let restored =
        set_cap(env, name, Cap { size: old.replaces, state: CapState::Restored, since: context.now, ..*old });
    let after = applied(state, &restored.events, context);
    let has_room = check_raise(state, &after, env, name, old.replaces).is_ok()
        && check_quotas(state, &restored.events, context).is_ok();

    if has_room {
        Ok(restored)
    } else if old.state == CapState::Fitted {
        Ok(set_cap(env, name, Cap { state: CapState::Reached, since: context.now, ..*old }))
    } else {
        Ok(Decision::default())
    }
}

fn set_cap(env: EnvId, name: &Name, cap: Cap) -> Decision {
    done(vec![Event::CapSet { env, process: name.clone(), cap: Some(cap) }], summary(name, Some(&cap)))
}
