//! Staged rollouts: start, advance, pause, finish, abort.

use super::{
    author_of, check_length, check_text, event, find_namespace, one_event,
    release::reopen_changes,
    review::{caller_is_operator, caller_is_writer, require_reviewer},
};
use crate::{
    config::{Author, ConfigEvent, ConfigRefusal, RolloutStep},
    decide::{Context, Decision, Rejection, conflict, done},
    event::{Actor, Event},
    state::{Namespace, Rollout, State},
};
use holdfast_types::{ConfigKey, NamespaceId, Stages, Timestamp, limits};
use std::sync::Arc;

/// The event that precedes a staged release.
pub(super) fn rollout_event(
    record: &Namespace,
    namespace: NamespaceId,
    by: Author,
    stages: &Stages,
) -> Option<Event> {
    if stages.is_empty() {
        return None;
    }
    let release = record.release + 1;
    Some(event(ConfigEvent::RolloutStarted { namespace, by, release, stages: stages.clone() }))
}

/// Says how the releases of a namespace go out.
pub(super) fn set(
    state: &State,
    namespace: NamespaceId,
    stages: Option<&Stages>,
) -> Result<Decision, Rejection> {
    let record = find_namespace(state, namespace)?;
    if record.stages.as_ref() == stages {
        return Ok(done(Vec::new(), "nothing to change"));
    }
    let how = match stages {
        None => "as inherited".to_owned(),
        Some(stages) if stages.is_empty() => "to all clients at once".to_owned(),
        Some(stages) => format!("in stages: {stages}"),
    };
    let summary = format!("releases of {} roll out {how}", record.path);
    Ok(one_event(ConfigEvent::StagesSet { namespace, stages: stages.cloned() }, summary))
}

/// Promotes, pauses, resumes, finishes or aborts the rollout of a release.
pub(super) fn step(
    state: &State,
    namespace: NamespaceId,
    release: u32,
    step: &RolloutStep,
    context: &Context,
) -> Result<Decision, Rejection> {
    let record = find_namespace(state, namespace)?;
    let Some(rollout) = record.rollout.as_deref() else {
        return Err(ConfigRefusal::NothingGoesOut { path: record.path.clone() }.into());
    };
    if rollout.release != release {
        return Err(stage_mismatch(record, rollout, format!("release {release}")));
    }

    // Controlling a rollout takes a reviewer, unless the caller is the system or may write directly. An operator may
    // also stop a rollout: it blocks every other publication, and stopping it gives no client new values.
    let policy = state.config.policy(namespace);
    let is_stop = matches!(step, RolloutStep::Pause { .. } | RolloutStep::Abort { .. });
    let is_stop_by_operator = is_stop && caller_is_operator(state, &policy, context.actor);
    let may_write_directly = policy.direct && caller_is_writer(state, &policy, context);
    let is_exempt = context.actor == Actor::System || may_write_directly || is_stop_by_operator;
    if !is_exempt {
        require_reviewer(state, &policy, namespace, "control rollouts", context)?;
    }

    let by = author_of(state, context.actor);
    let path = &record.path;
    let active = ActiveRollout { namespace, record, rollout };
    match step {
        RolloutStep::Promote { stage } => promote(active, *stage, by),
        RolloutStep::Finish => {
            let finished = ConfigEvent::RolloutFinished { namespace, by, release };
            Ok(one_event(finished, format!("all clients have release {release} of {path}")))
        }
        RolloutStep::Pause { why } => {
            check_text("the reason", why)?;
            if rollout.paused.is_some() {
                return Ok(done(Vec::new(), "already paused"));
            }
            let paused = ConfigEvent::RolloutPaused { namespace, by, release, why: Some(why.clone()) };
            Ok(one_event(paused, format!("paused release {release} of {path}")))
        }
        RolloutStep::Resume if rollout.paused.is_none() => Ok(done(Vec::new(), "not paused")),
        RolloutStep::Resume => {
            // A resume is recorded as a pause without a reason.
            let resumed = ConfigEvent::RolloutPaused { namespace, by, release, why: None };
            Ok(one_event(resumed, format!("resumed release {release} of {path}")))
        }
        RolloutStep::Abort { why } => {
            check_length("the reason", why, limits::CONFIG_COMMENT_BYTES)?;
            Ok(abort(state, active, why, by, context.now))
        }
    }
}

fn stage_mismatch(record: &Namespace, rollout: &Rollout, seen: String) -> Rejection {
    let now = format!("stage {} of release {}", rollout.stage + 1, rollout.release);
    ConfigRefusal::OtherStage { path: record.path.clone(), seen, now }.into()
}

/// A rollout in progress, with its namespace.
struct ActiveRollout<'a> {
    namespace: NamespaceId,
    record: &'a Namespace,
    rollout: &'a Rollout,
}

fn promote(active: ActiveRollout<'_>, seen: u8, by: Author) -> Result<Decision, Rejection> {
    let ActiveRollout { namespace, record, rollout } = active;
    let release = rollout.release;
    let path = &record.path;
    if rollout.stage != seen {
        let seen = format!("stage {} of release {release}", u32::from(seen) + 1);
        return Err(stage_mismatch(record, rollout, seen));
    }

    // The platform never overrides a pause.
    if by == Author::Platform && rollout.paused.is_some() {
        let what = format!("release {release} of {path}");
        return Err(conflict(what, "paused", "be promoted by the platform"));
    }

    let stage = rollout.stage + 1;
    if usize::from(stage) >= rollout.stages.as_slice().len() {
        let finished = ConfigEvent::RolloutFinished { namespace, by, release };
        return Ok(one_event(finished, format!("all clients have release {release} of {path}")));
    }
    let advanced = ConfigEvent::RolloutAdvanced { namespace, by, release, stage };
    Ok(one_event(advanced, format!("release {release} of {path} is in stage {}", stage + 1)))
}

/// Ends a rollout with a new release that restores the previous values. The restored values are not checked again,
/// because they satisfied the limits and schemas before.
fn abort(state: &State, active: ActiveRollout<'_>, why: &Arc<str>, by: Author, now: Timestamp) -> Decision {
    let ActiveRollout { namespace, record, rollout } = active;
    let release = record.release + 1;
    let previous_entries = &rollout.before;
    let keys = previous_entries.keys().cloned().collect();
    let mut events =
        vec![event(ConfigEvent::RolloutAborted { namespace, by, release, keys, why: why.clone() })];

    // Changes under review that touch the restored keys become drafts again.
    let restored_keys: Vec<&ConfigKey> = previous_entries.keys().collect();
    let proposing_change = None;
    events.extend(reopen_changes(state, namespace, release, &restored_keys, proposing_change));

    // Suspend the changes that were waiting for the end of this rollout, unless they were reopened above.
    let aborted = rollout.release;
    let reason: Arc<str> = format!(
        "release {aborted}, which it waited for, was aborted: publish the change or schedule it again"
    )
    .into();
    for (id, change) in state.config.open_changes_of(namespace) {
        let touches_restored_keys = change.edits.keys().any(|key| previous_entries.contains_key(key));
        let waits_for_rollout = state.config.blocking_rollout(change, now).is_some();
        if waits_for_rollout && !touches_restored_keys {
            events.push(event(ConfigEvent::Suspended { change: id, namespace, why: reason.clone() }));
        }
    }

    let summary = format!(
        "aborted release {aborted} of {}: release {release} restores the previous values",
        record.path
    );
    done(events, summary)
}
