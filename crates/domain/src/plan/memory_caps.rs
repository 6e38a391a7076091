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
    let acknowledged =
        state.instances.iter().filter(|(_, it)| it.awaits_cap()).filter_map(|(id, instance)| {
            let agent = observed.agent(instance.node)?;
            observed.applies_cap(*id, instance)?.then(|| Step {
                command: Command::Cap(CapCommand::Acknowledge {
                    instance: *id,
                    generation: agent.generation,
                }),
                cause: instance.changed,
                why: format!("its host applies the cap of {}", instance.cap),
            })
        });
    let caps =
        state.envs.iter().flat_map(|(id, env)| env.caps.iter().map(move |(name, cap)| (*id, name, cap)));
    let outgrown = caps.filter(|(env, name, cap)| match cap.state {
        CapState::Fitted => {
            state.replicas_of(*env).any(|(id, it)| it.process == **name && has_reached(observed, id, it, cap))
        }
        CapState::Reached => true,
        CapState::Manual | CapState::Restored => false,
    });
    let restored = outgrown.filter_map(|(env, name, _)| restore(state, env, name, now));
    restored.chain(acknowledged).take(PLAN_STEPS).collect()
}

/// Whether an instance is near a cap, or the kernel has killed it or one of its workers there.
fn has_reached(observed: &Observed, id: InstanceId, instance: &Instance, cap: &Cap) -> bool {
    let was_killed =
        instance.crash.as_ref().is_some_and(|it| it.reason == Reason::OomKilled && it.at >= cap.since);
    let is_short = observed.agent(instance.node).is_some_and(|agent| {
        let mut notes = agent.notes.get(&id).into_iter().flatten();
        agent.near_cap.contains(&id) || notes.any(|note| note.kind == NoteKind::WorkersKilled)
    });
    instance.cap == cap.size && (was_killed || is_short)
}

/// There is no step for a process that is known to wait for room, and still has none.
fn restore(state: &State, env: EnvId, process: &Name, now: Timestamp) -> Option<Step> {
    let command = Command::Cap(CapCommand::Restore { env, process: process.clone() });
    let context = Context { now, actor: Actor::System, judged: None, request: None, cause: None, random: 0 };
    let decision = dispatch(state, &command, &context).ok().filter(|it| !it.events.is_empty())?;
    Some(Step { command, cause: state.envs[&env].changed, why: decision.done.summary })
}
