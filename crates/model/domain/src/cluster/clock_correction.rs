//! Clock corrections: the log's time was ahead of the clocks and is set back.
//!
//! What waits for a time that came from the wrong clock would wait for as long as that was wrong. So what is
//! measured from a moment after the correction is measured from the correction. Times that users chose
//! (when a change is published) stay, and so does history.

use super::SpentRequests;
use crate::{
    decide::{Context, Decision, Rejection, conflict, done},
    event::{Actor, Envelope, Event},
    requests::Verdict,
    state::{Decided, Deploy, Environment, Instance, Rollout, State},
};
use holdfast_types::{RequestId, Timestamp, limits};
use imbl::OrdMap;
use std::sync::Arc;

/// Decides the corrected time and request horizon. Only the platform requests this, and only once: a log that is only
/// slightly ahead waits for the clocks to catch up.
pub(super) fn correct(
    state: &State,
    to: Timestamp,
    spent: &SpentRequests,
    context: &Context,
) -> Result<Decision, Rejection> {
    let from = state.at;
    let requests = &state.requests;
    if context.actor != Actor::System || from <= to.plus(limits::CLOCK_SKEW_MAX) {
        return Ok(Decision::default());
    }
    let (ids, since) = if requests.horizon() == spent.horizon {
        (spent.ids.clone(), spent.since.max(to))
    } else if requests.forgotten() < to {
        (Vec::new(), to)
    } else {
        // Verdicts were forgotten since the ids were collected. The horizon could not be set back past them, and
        // there is only one correction.
        return Err(conflict("the list of forgotten requests", "out of date", "be used"));
    };
    let event = Event::ClockCorrected { from, to, horizon: requests.horizon().min(since), spent: ids };
    Ok(done(vec![event], format!("set the log's time back to {to}")))
}

impl State {
    /// Sets the log's clock back to `to`, and moves the start of every running timeout back with it.
    ///
    /// `horizon` is the new time before which request ids are rejected as too old. `forgotten_requests` lists the
    /// requests after that time which were decided, but whose verdicts are no longer stored.
    pub(crate) fn apply_corrected(
        &mut self,
        envelope: &Envelope,
        to: Timestamp,
        horizon: Timestamp,
        forgotten_requests: &[RequestId],
    ) {
        self.cluster_sequence = envelope.sequence;
        self.at = to;

        // Moving the horizon back would let the forgotten requests run again, so record them as voided.
        let no_body_hash = [0; 32];
        for request in forgotten_requests {
            let decided = Decided {
                principal: Actor::System,
                body: no_body_hash,
                verdict: Verdict::Voided,
                event: envelope.id,
                at: to,
            };
            self.requests.insert(*request, decided);
        }
        self.requests.set_horizon_back(horizon);

        // Move the start of a deploy back, and its deadline by the same amount.
        correct_future_records(
            &mut self.deploys,
            |deploy: &Deploy| deploy.started > to,
            |deploy| {
                deploy.deadline = to.plus(deploy.deadline.since(deploy.started));
                deploy.started = to;
            },
        );
        correct_future_records(
            &mut self.envs,
            |env: &Environment| env.last_failed > to,
            |env| env.last_failed = to,
        );

        // Clamp the timestamps of instances, so that none lies in the future.
        correct_future_records(
            &mut self.instances,
            |instance: &Instance| instance.since > to,
            |instance| {
                instance.since = to;
                instance.allocated = instance.allocated.min(to);
                instance.fell = instance.fell.map(|unready_since| unready_since.min(to));
            },
        );

        self.correct_tokens(to);
        self.correct_previews(to);

        // `staged` lists the namespaces with a rollout in progress. The stages of a rollout are timed too.
        for id in self.config.staged.clone() {
            let Some(namespace) = self.config.namespaces.get_mut(&id) else { continue };
            if let Some(rollout) = &mut Arc::make_mut(namespace).rollout {
                correct_rollout(Arc::make_mut(rollout), to);
            }
        }
        self.backups.correct(to);
        self.incidents.correct(to);
    }

    /// A token keeps its lifetime, counted from now.
    fn correct_tokens(&mut self, to: Timestamp) {
        let late: Vec<_> = self
            .tokens
            .iter()
            .filter(|(_, token)| token.created > to && token.expires.is_some() && !token.dead)
            .map(|(id, _)| *id)
            .collect();
        for id in late {
            if let Some(token) = self.tokens.get_mut(&id) {
                token.expires = token.expires.map(|end| to.plus(end.since(token.created)));
                token.created = to;
            }
        }
    }
}

fn correct_rollout(rollout: &mut Rollout, to: Timestamp) {
    rollout.since = rollout.since.min(to);
    for time in &mut rollout.entered {
        *time = to.min(*time);
    }
}

/// Corrects the late records of a map. The others stay shared with earlier states.
fn correct_future_records<K: Ord + Copy, V: Clone>(
    all: &mut OrdMap<K, Arc<V>>,
    is_late: impl Fn(&V) -> bool,
    correct: impl Fn(&mut V),
) {
    let late: Vec<K> = all.iter().filter(|(_, record)| is_late(record)).map(|(id, _)| *id).collect();
    for id in late {
        if let Some(record) = all.get_mut(&id) {
            correct(Arc::make_mut(record));
        }
    }
}
