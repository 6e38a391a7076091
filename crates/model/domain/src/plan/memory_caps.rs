//! Frees the memory of caps that hosts have lowered, and gives defaults back to processes that outgrow a fitted cap.

use super::{Observed, PLAN_STEPS, Step};
use crate::{
    decide::{Command, Context, dispatch},
    event::Actor,
    memory_caps::{Cap, CapCommand},
    state::{Instance, State},
};
use holdfast_types::{EnvId, InstanceId, Name, NoteKind, Timestamp, memory_caps::CapState, plan::Reason};

impl Observed {
    /// Whether the host of an instance applies its present cap; none if the host has not reported.
    pub fn applies_cap(&self, id: InstanceId, instance: &Instance) -> Option<bool> {
        let agent = self.agent(instance.node)?;
        Some(agent.generation >= instance.cap_planned && !agent.unapplied_caps.contains(&id))
    }
}

/// The caps to acknowledge and to restore.
pub fn memory_caps(state: &State, observed: &Observed, now: Timestamp) -> Vec<Step> {
    let caps =
        state.envs.iter().flat_map(|(id, env)| env.caps.iter().map(move |(name, cap)| (*id, name, cap)));
    let restorations = caps
        .filter(|(env, name, cap)| is_outgrown(state, observed, *env, name, cap))
        .filter_map(|(env, name, _)| restore(state, env, name, now));
    let acknowledgements =
        state.instances.iter().filter_map(|(id, instance)| acknowledge(observed, *id, instance));
    restorations.chain(acknowledgements).take(PLAN_STEPS).collect()
}

/// Records that the host of an instance applies its new cap; none until it does.
fn acknowledge(observed: &Observed, id: InstanceId, instance: &Instance) -> Option<Step> {
    if !instance.awaits_cap() || observed.applies_cap(id, instance) != Some(true) {
        return None;
    }

    let generation = observed.agent(instance.node)?.generation;
    Some(Step {
        command: Command::Cap(CapCommand::Acknowledge { instance: id, generation }),
        cause: instance.changed,
        why: format!("its host applies the cap of {}", instance.cap),
    })
}

/// Whether a process needs more memory than its fitted cap.
fn is_outgrown(state: &State, observed: &Observed, env: EnvId, process: &Name, cap: &Cap) -> bool {
    match cap.state {
        CapState::Fitted => state
            .replicas_of(env)
            .any(|(id, instance)| instance.process == *process && has_reached(observed, id, instance, cap)),
        CapState::Reached => true,
        CapState::Manual | CapState::Restored => false,
    }
}

/// Whether an instance is near a cap, or the kernel has killed it or one of its workers there.
fn has_reached(observed: &Observed, id: InstanceId, instance: &Instance, cap: &Cap) -> bool {
    let was_killed = instance
        .crash
        .as_ref()
        .is_some_and(|crash| crash.reason == Reason::OomKilled && crash.at >= cap.since);
    let is_short = observed.agent(instance.node).is_some_and(|agent| {
        let mut notes = agent.notes.get(&id).into_iter().flatten();
        agent.near_cap.contains(&id) || notes.any(|note| note.kind == NoteKind::WorkersKilled)
    });
    instance.cap == cap.size && (was_killed || is_short)
}

/// Gives a process its default cap back. There is no step if it is known to wait for room, and still has none.
fn restore(state: &State, env: EnvId, process: &Name, now: Timestamp) -> Option<Step> {
    let command = Command::Cap(CapCommand::Restore { env, process: process.clone() });
    let context = Context { now, actor: Actor::System, judged: None, request: None, cause: None, random: 0 };
    let decision = dispatch(state, &command, &context).ok().filter(|decision| !decision.events.is_empty())?;
    Some(Step { command, cause: state.envs[&env].changed, why: decision.done.summary })
}
