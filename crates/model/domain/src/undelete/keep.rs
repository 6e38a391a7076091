//! Decides what a deletion keeps, and when that is purged.

use super::{KEPT_FOR, KEPT_HOURS, KeptId, UndeleteEvent, check_limits};
use crate::{
    confirmation::Confirmed,
    decide::{Command, Context, Decision, Rejection, dispatch, done, missing},
    event::{Actor, Event},
    feature_gates::Feature,
    state::State,
    volumes::{Rooms, VolumeEvent},
};
use holdfast_types::{DurationMs, EventId};

impl State {
    /// Whether the deletion of an environment or a volume keeps it, unless the user purges it.
    pub fn would_keep(&self, id: KeptId) -> bool {
        if !self.supports(Feature::V1_1) {
            return false;
        }

        match id {
            // The deletion of a volume that never became ready gives up its creation or its restore.
            KeptId::Volume(id) => {
                self.volumes.get(id).is_some_and(|volume| volume.is_worth_keeping() && volume.ready.is_some())
            }
            KeptId::Env(id) => {
                // Otherwise the deletion of an empty environment would purge the volumes that were deleted from it.
                let has_kept_volume = self.volumes.of_env(id).any(|(_, volume)| volume.is_kept());
                !self.is_preview(id) && (has_kept_volume || !self.is_idle(id))
            }
        }
    }
}

/// Decides a delete command, and keeps the deleted environments and volumes for a while so that they can be undeleted.
pub(super) fn keep(
    state: &State,
    delete: &Command,
    rooms: &Rooms,
    context: &Context,
) -> Result<Decision, Rejection> {
    let mut decision = dispatch(state, delete, context)?;

    let mut ids = Vec::new();
    let mut with_app = false;
    for event in &decision.events {
        match event {
            Event::EnvironmentDeleted { env, .. } => ids.push(KeptId::Env(*env)),
            Event::Volume(VolumeEvent::Deleted { volume, .. }) => ids.push(KeptId::Volume(*volume)),
            Event::AppDeleted { .. } => with_app = true,
            _ => {}
        }
    }
    ids.retain(|id| state.would_keep(*id));
    let Some(first) = ids.first().copied() else { return Ok(decision) };
    check_limits(state, &ids, rooms)?;

    // The events that keep the resources must come before the events that delete them.
    let mut events = Vec::new();
    for id in ids {
        events.push(Event::Undelete(match id {
            KeptId::Env(env) => UndeleteEvent::EnvKept { env, left: KEPT_FOR, with_app },
            KeptId::Volume(volume) => UndeleteEvent::VolumeKept { volume, left: KEPT_FOR },
        }));
    }
    events.append(&mut decision.events);
    decision.events = events;

    let label = state.kept_label(first);
    let app_name = decision.done.app.and_then(|app| state.apps.get(&app)).map(|app| &app.name);
    // Choose the argument for the suggested command. Use the id if another deleted resource has the same label.
    let is_label_ambiguous = state.kept.keys().any(|other| state.kept_label(*other) == label);
    let target = match app_name {
        Some(name) if with_app => name.to_string(),
        _ if is_label_ambiguous => first.to_string(),
        _ => label,
    };
    let deletion_summary = match first {
        KeptId::Volume(_) => format!("deleted volume {}", state.kept_label(first)),
        KeptId::Env(_) => decision.done.summary,
    };
    decision.done.summary = format!(
        "{deletion_summary}; it is kept for {KEPT_HOURS} hours, and comes back with: holdfast undelete {target}"
    );
    Ok(decision)
}

pub(super) fn purge(state: &State, ids: &[KeptId], confirmed: &Confirmed) -> Result<Decision, Rejection> {
    confirmed.check()?;

    let mut events = Vec::new();
    let mut labels = Vec::new();
    for id in ids {
        if !state.kept.contains_key(id) {
            return Err(missing(format!("the deleted {id}")));
        }
        events.push(Event::Undelete(UndeleteEvent::Purged { id: *id, confirmed: Some(confirmed.clone()) }));
        labels.push(state.kept_label(*id));
    }

    let mut decision = done(events, format!("purged {}", labels.join(", ")));
    decision.done.env = ids.first().and_then(|id| state.env_of_kept(*id));
    Ok(decision)
}

/// Counts time against what is kept, and purges it when none is left.
pub(super) fn age(
    state: &State,
    id: KeptId,
    since: EventId,
    passed: DurationMs,
    context: &Context,
) -> Decision {
    let Some(kept) = state.kept.get(&id) else { return Decision::default() };
    if context.actor != Actor::System || kept.lifetime.event != since {
        return Decision::default();
    }

    let event = match kept.lifetime.left_after(passed, context.now) {
        Some(left) => UndeleteEvent::Aged { id, left },
        None => UndeleteEvent::Purged { id, confirmed: None },
    };
    done(vec![Event::Undelete(event)], "noted")
}
