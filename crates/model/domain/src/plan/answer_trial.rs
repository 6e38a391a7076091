//! Judges a deploy by the answers of its new instances, while the old ones still serve (docs/internals/answers.md).
//!
//! Invariants:
//! - A rollback is neither delayed nor stopped.
//! - Every wait for answers has an end, and an edge that reports none is not waited for.
//! - Holdfast's own requests alone fail no deploy, and neither do the requests of one client.

use super::{
    answer_statistics::{is_clearly_worse, looks_worse},
    answers::Sample,
    environment_inventory::{Group, Inventory, Mode, Replica},
};
use crate::{event::DeployKind, feature_gates::Feature, state::Deploy};
use holdfast_types::{
    DurationMs, Name, Timestamp,
    answers::{AnswerRegression, HttpOutcome, ProbeState},
    manifest::Strategy,
};

/// How long after the first new instance is ready a deploy waits for its first answers.
const FIRST_ANSWERS_WAIT: DurationMs = DurationMs::from_secs(3);
/// How long it waits if those look bad and prove nothing yet. An edge needs 17 s to find that a page hangs.
const DOUBT_WAIT: DurationMs = DurationMs::from_secs(25);
/// How long the page of new instances must fail before one failed visit is enough. A slow start takes less.
const LOST_PAGE_TIME: DurationMs = DurationMs::from_secs(20);
/// The requests that the new instances should have answered before an old one stops.
const TRIAL_REQUESTS: u32 = 20;
/// The requests in a minute from which a route has enough traffic to settle a doubt.
const LIGHT_TRAFFIC: u32 = 10;
/// The requests in a minute from which a deploy waits for [`TRIAL_REQUESTS`].
const STEADY_TRAFFIC: u32 = 100;

/// The answers of the new and the old instances of a process on one route.
struct Comparison<'a> {
    new: Sample<'a>,
    old: Sample<'a>,
    /// How long the first new instance has been ready.
    age: DurationMs,
}

impl Comparison<'_> {
    /// Returns the figures if the new instances fail clearly more requests, and that is not one stranger's doing.
    fn regression(&self, process: &Name) -> Option<AnswerRegression> {
        let Self { new, old, .. } = self;
        if !looks_worse(new.trial, old.trial) {
            return None;
        }

        let has_lost_page = new.probe_state() >= Some(ProbeState::Failing)
            && old.last_probe().is_some_and(|outcome| !outcome.is_failure());
        let is_widespread = is_clearly_worse(new.trial.only_widespread(), old.trial.only_widespread());
        // Light traffic is too little for statistics. Holdfast's own requests then show that it is no chance.
        let has_lost_page_for_good = has_lost_page
            && self.age >= LOST_PAGE_TIME
            && new.last_probe().is_some_and(HttpOutcome::is_failure);

        let is_proven = (has_lost_page || is_widespread) && is_clearly_worse(new.trial, old.trial);
        let baseline = if is_proven || has_lost_page_for_good {
            old.trial
        } else if has_lost_page && is_clearly_worse(new.trial, old.minute) {
            // The page of the old instances works now, so their earlier answers still stand for them.
            old.minute
        } else {
            return None;
        };

        Some(AnswerRegression {
            process: process.clone(),
            instance: new.entries.iter().max_by_key(|entry| entry.trial.failed)?.instance,
            failed: new.trial.failed,
            total: new.trial.total,
            old_failed: baseline.failed,
            old_total: baseline.total,
            common_failure: new.common_failure(),
        })
    }

    /// How long after the first new instance is ready more answers are worth waiting for; `None` if they are not.
    fn wait(&self) -> Option<DurationMs> {
        let Self { new, old, .. } = self;
        let has_few_answers = new.trial.total < TRIAL_REQUESTS;

        let is_page_in_doubt = match new.last_probe() {
            Some(outcome) => outcome.is_failure() && old.probe_state() < Some(ProbeState::Failing),
            // The page may hang.
            None => new.trial.succeeded() == 0,
        };
        let may_fail_visitors = has_few_answers || looks_worse(new.trial, old.trial);
        let may_be_widespread = looks_worse(new.trial.only_widespread(), old.trial.only_widespread());
        let is_in_doubt = may_be_widespread || (is_page_in_doubt && may_fail_visitors);
        if is_in_doubt && old.minute.total >= LIGHT_TRAFFIC {
            return Some(DOUBT_WAIT);
        }

        if new.last_probe().is_none() || (has_few_answers && old.minute.total >= STEADY_TRAFFIC) {
            return Some(FIRST_ANSWERS_WAIT);
        }
        None
    }
}

impl<'a> Inventory<'a> {
    /// The first process whose new instances fail clearly more requests than its old ones.
    pub(super) fn answer_regression(&self) -> Option<AnswerRegression> {
        self.deploy_on_trial()?;
        for (process, group) in &self.groups {
            for comparison in self.comparisons(process, group) {
                if let Some(regression) = comparison.regression(process) {
                    return Some(regression);
                }
            }
        }
        None
    }

    /// Keeps new instances from counting as stable while their answers are still awaited.
    pub(super) fn await_answers(&mut self) {
        let Some(deploy) = self.deploy_on_trial() else { return };

        let mut waits = Vec::new();
        for (process, group) in &self.groups {
            if let Some(until) = self.answers_awaited_until(deploy, process, group) {
                waits.push((process.clone(), until));
            }
        }

        for (process, until) in waits {
            let group = self.groups.get_mut(&process).expect("the wait was found for this group");
            for replica in &mut group.staying {
                replica.stable_at = replica.stable_at.map(|at| at.max(until));
            }
        }
    }

    fn answers_awaited_until(&self, deploy: &Deploy, process: &Name, group: &Group<'a>) -> Option<Timestamp> {
        let first_ready = self.new_replicas(group).iter().map(|replica| replica.instance.since).min()?;
        let wait = self.comparisons(process, group).iter().filter_map(Comparison::wait).max()?;

        // The wait must not use up the time that the rest of the deploy needs.
        let spare_time = DurationMs::from_ms(deploy.deadline.since(first_ready).as_ms() / 4);
        Some(first_ready.plus(wait.min(spare_time)))
    }

    /// The deploy that is under way, if it is judged by its answers.
    fn deploy_on_trial(&self) -> Option<&'a Deploy> {
        let Mode::Rolling(_, deploy) = self.mode else { return None };
        let is_judged = self.edges.report_answers()
            && self.state.supports(Feature::V1_1)
            && self.release?.manifest.deploy.check_answers
            && !self.is_rollback(deploy)
            && !self.is_cut_over();
        if is_judged { Some(deploy) } else { None }
    }

    /// Whether a deploy goes back to an earlier release, or to earlier secrets.
    fn is_rollback(&self, deploy: &Deploy) -> bool {
        match deploy.kind {
            DeployKind::Rollback => true,
            DeployKind::Secrets => {
                let bundle = self.state.secrets.bundles.get(&self.env_id);
                let version = bundle.and_then(|bundle| bundle.versions.get(&deploy.secrets?));
                version.is_some_and(|version| version.back_to.is_some())
            }
            DeployKind::Apply | DeployKind::Restart => false,
        }
    }

    /// The ready instances that the deploy under way has placed.
    fn new_replicas<'g>(&self, group: &'g Group<'a>) -> Vec<&'g Replica<'a>> {
        let ready = group.staying.iter().filter(|replica| replica.is_ready());
        ready.filter(|replica| Some(replica.instance.deploy) == self.env.rolling).collect()
    }

    /// One comparison for each HTTP route of a process. Its old side is empty if the old release could not simply go on.
    fn comparisons(&self, process: &Name, group: &Group<'a>) -> Vec<Comparison<'a>> {
        let new = self.new_replicas(group);
        let overlaps = self.strategy == Strategy::Rolling && !group.unique && !group.has_volumes;
        let mut old = Vec::new();
        if overlaps && self.env.serving.is_some() {
            old.extend(group.old.iter().filter(|replica| replica.is_ready()));
        }

        let first_ready = new.iter().map(|replica| replica.instance.since).min();
        let age = self.now.since(first_ready.unwrap_or(self.now));

        let mut comparisons = Vec::new();
        for route in self.http_routes(process) {
            if new.iter().any(|replica| replica.routes.contains(&route.id)) {
                comparisons.push(Comparison {
                    new: self.sample(route, &new),
                    old: self.sample(route, &old),
                    age,
                });
            }
        }
        comparisons
    }
}
