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
    state::{Decided, Deploy, Environment, Instance, Rollout, State, Token},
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
    pub(crate) fn apply_corrected(
        &mut self,
        envelope: &Envelope,
        to: Timestamp,
        horizon: Timestamp,
        spent: &[RequestId],
    ) {
        self.cluster_sequence = envelope.sequence;
        self.at = to;
        let principal = Actor::System;
        let verdict = Verdict::Voided;
        let event = envelope.id;
        for request in spent {
            let decided = Decided { principal, body: [0; 32], verdict: verdict.clone(), event, at: to };
            self.requests.insert(*request, decided);
        }
        self.requests.set_horizon_back(horizon);
        each(
            &mut self.deploys,
            |deploy: &Deploy| deploy.started > to,
            |deploy| {
                deploy.deadline = to.plus(deploy.deadline.since(deploy.started));
                deploy.started = to;
            },
        );
        each(&mut self.envs, |env: &Environment| env.last_failed > to, |env| env.last_failed = to);
        // An instance has been in its current state since the corrected time at the latest.
        each(
            &mut self.instances,
            |instance: &Instance| instance.since > to,
            |instance| {
                instance.since = to;
                instance.allocated = instance.allocated.min(to);
                instance.fell = instance.fell.min(Some(to));
            },
        );
        self.correct_tokens(to);
        self.correct_previews(to);
        for id in self.config.staged.clone() {
            let found = self.config.namespaces.get_mut(&id).map(Arc::make_mut);
            if let Some(rollout) = found.and_then(|found| found.rollout.as_mut()).map(Arc::make_mut) {
                correct_rollout(rollout, to);
            }
        }
        self.backups.correct(to);
    }

    /// A token keeps its lifetime, counted from now.
    fn correct_tokens(&mut self, to: Timestamp) {
        let is_late = |token: &Token| token.created > to && token.expires.is_some() && !token.dead;
        let late: Vec<_> =
            self.tokens.iter().filter(|(_, token)| is_late(token)).map(|(id, _)| *id).collect();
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
    rollout.entered.iter_mut().for_each(|at| *at = to.min(*at));
}

fn each<K: Ord + Copy, V: Clone>(
    all: &mut OrdMap<K, Arc<V>>,
    is_late: impl Fn(&V) -> bool,
    correct: impl Fn(&mut V),
) {
    let late: Vec<K> = all.iter().filter(|(_, one)| is_late(one)).map(|(id, _)| *id).collect();
    for id in late {
        if let Some(one) = all.get_mut(&id) {
            correct(Arc::make_mut(one));
        }
    }
}
