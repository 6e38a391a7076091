//! What the instances of one HTTP route have answered lately, and which of them Holdfast should ask itself
//! (docs/internals/answers.md).
//!
//! Nothing here does I/O or changes where requests go. Times are those of [`crate::active_table::ActiveTable::now_ms`].

mod probes;
#[cfg(test)]
mod tests;
mod window;
mod working_paths;

pub use working_paths::PathHash;

use holdfast_types::{
    InstanceId,
    answers::{HttpOutcome, InstanceAnswers, ProbeResult, ProbeState, RequestCounts},
};
use probes::Probes;
use std::{collections::BTreeMap, net::IpAddr, time::Duration};
use window::{Bucket, Visit, Window};
use working_paths::WorkingPaths;

/// How long an instance counts as new. That covers the longest wait of a deploy for its answers.
const NEW_INSTANCE_MS: u64 = 30_000;
/// How long a new instance is reported at short intervals although none of its requests fails.
const FIRST_ANSWERS_MS: u64 = 3000;
/// How long an instance may have open requests and answer none before it is probed.
const STALL_MS: u64 = 1500;
/// The same after that probe. Long polls and downloads are no reason to probe all the time.
const LONG_STALL_MS: u64 = 30_000;
/// How long the page of an instance is reported after it has failed, so that its deploy can show that.
const FAILED_PAGE_MS: u64 = 600_000;

/// A visitor's request that an instance has answered or failed.
#[derive(Clone, Copy, Debug)]
pub struct Answer {
    pub instance: InstanceId,
    pub client: IpAddr,
    pub path: PathHash,
    pub outcome: HttpOutcome,
}

/// The answers on one route.
#[derive(Debug, Default)]
pub struct RouteAnswers {
    instances: BTreeMap<InstanceId, History>,
    paths: WorkingPaths,
    /// Whether a visitor has ever got a status below 400.
    has_served: bool,
    /// Whether the page has ever been probed.
    has_been_probed: bool,
    /// Whether a probe has ever passed.
    has_page_worked: bool,
    /// Whether a visitor has met a failure or a stall that the probes have not ruled out yet.
    is_alarmed: bool,
    /// Whether a request has found no instance that accepts connections since the last review.
    was_unavailable: bool,
}

/// What is known of one instance on the route.
#[derive(Debug, Default)]
struct History {
    window: Window,
    /// The requests since the route has last got a new instance.
    trial: Bucket,
    probes: Probes,
    /// When the instance joined the route, if this edge has seen that.
    joined_ms: Option<u64>,
    /// The requests that were open at the last review.
    open_requests: u32,
    /// When its open requests count as stalled, unless it answers one before.
    stalls_at_ms: Option<u64>,
}

impl History {
    fn is_younger_than(&self, age_ms: u64, now_ms: u64) -> bool {
        self.joined_ms.is_some_and(|joined_ms| now_ms < joined_ms + age_ms)
    }

    fn hangs(&self) -> bool {
        self.probes.last == Some(HttpOutcome::TimedOut)
    }

    fn add(&mut self, visit: Visit, now_ms: u64) {
        self.window.add(visit, now_ms);
        self.trial.add(visit);
    }

    /// Counts requests. Those that are abandoned or still open have failed only if the page hangs too, because they may be
    /// long polls.
    fn counts(&self, bucket: &Bucket) -> RequestCounts {
        if !self.hangs() {
            return bucket.counts();
        }
        let stalled = if self.stalls_at_ms.is_some() { self.open_requests } else { 0 };
        let unanswered = bucket.abandoned.saturating_add(stalled);
        bucket.counts().plus(RequestCounts {
            total: unanswered,
            failed: unanswered,
            ..RequestCounts::default()
        })
    }

    fn is_noteworthy(&self, now_ms: u64) -> bool {
        let has_bad_page =
            self.probes.last.is_some_and(|last| last.is_failure() || last == HttpOutcome::Status(400));
        self.is_younger_than(NEW_INSTANCE_MS, now_ms)
            || self.probes.is_failing
            || has_bad_page
            || self.window.has_failures(now_ms)
    }
}

impl RouteAnswers {
    /// Counts a visitor's request. This runs for every request.
    pub fn record(&mut self, answer: Answer, now_ms: u64) {
        let history = self.instances.entry(answer.instance).or_default();
        if matches!(answer.outcome, HttpOutcome::Status(_)) {
            history.stalls_at_ms = None;
        }

        if matches!(answer.outcome, HttpOutcome::Status(..400)) {
            history.add(Visit::Answered, now_ms);
            self.has_served = true;
            self.paths.record_success(answer.path, now_ms);
            return;
        }
        if !answer.outcome.is_failure() {
            history.add(Visit::Rejected, now_ms);
            return;
        }

        let has_worked = self.paths.record_failure(answer.path, now_ms);
        history.add(if has_worked { Visit::Regressed(answer.client) } else { Visit::Failed }, now_ms);
        history.window.vote(answer.outcome);
        history.probes.is_due = true;
        self.is_alarmed = true;
    }

    /// Counts a request whose visitor has left after waiting for the response in vain.
    pub fn record_abandoned(&mut self, instance: InstanceId, now_ms: u64) {
        let history = self.instances.entry(instance).or_default();
        history.add(Visit::Abandoned, now_ms);
        history.probes.is_due = true;
        self.is_alarmed = true;
    }

    /// Whether the last probe of an instance has timed out.
    pub fn hangs(&self, instance: InstanceId) -> bool {
        self.instances.get(&instance).is_some_and(History::hangs)
    }

    /// Notes that no instance has accepted a request.
    pub const fn record_unavailable(&mut self) {
        self.was_unavailable = true;
    }

    /// Notes that an instance has joined the route, which begins a new comparison of all its instances.
    pub fn record_joined(&mut self, instance: InstanceId, now_ms: u64) {
        for history in self.instances.values_mut() {
            history.trial = Bucket::default();
        }
        let history = self.instances.entry(instance).or_default();
        history.joined_ms = Some(now_ms);
        history.probes.is_due = true;
    }

    /// Whether nothing has happened lately, so that a route without open requests needs no review.
    pub fn is_at_rest(&self) -> bool {
        self.instances.is_empty() && !self.was_unavailable
    }

    /// Finds the instances that need a probe, and forgets what is out of date.
    ///
    /// `open_requests` has each instance of the route, with the number of its open requests.
    pub fn review(&mut self, open_requests: &BTreeMap<InstanceId, u32>, now_ms: u64) {
        self.instances.retain(|instance, _| open_requests.contains_key(instance));

        // If one page fails, the others are probed too. That tells a broken instance from a broken app.
        let was_unavailable = std::mem::take(&mut self.was_unavailable);
        let probes_all =
            was_unavailable || self.instances.values().any(|history| history.probes.finds_failures());
        // The page is probed once while the app works, to learn whether it can confirm a failure later.
        let needs_baseline = self.has_served && !self.has_been_probed;
        self.is_alarmed |= was_unavailable;

        for (instance, open) in open_requests {
            let history = self.instances.entry(*instance).or_default();
            history.open_requests = *open;
            history.probes.is_due |= (probes_all || needs_baseline) && !history.probes.is_running;
            history.probes.forget_before(now_ms.saturating_sub(FAILED_PAGE_MS));

            if *open == 0 {
                history.stalls_at_ms = None;
            } else if now_ms >= *history.stalls_at_ms.get_or_insert(now_ms + STALL_MS) {
                history.stalls_at_ms = Some(now_ms + LONG_STALL_MS);
                history.probes.is_due = true;
                self.is_alarmed = true;
            }
        }

        self.is_alarmed &= self.instances.values().any(|history| history.probes.is_active());
        self.instances.retain(|_, history| {
            let has_requests = history.open_requests > 0 || !history.window.is_empty(now_ms);
            has_requests
                || history.probes.is_active()
                || history.is_noteworthy(now_ms)
                || history.probes.is_fresh(now_ms)
        });
    }

    /// The instances whose series of probes should begin now.
    pub fn due_probes(&self, now_ms: u64) -> Vec<InstanceId> {
        let due = self.instances.iter().filter(|(_, history)| history.probes.may_begin(now_ms));
        due.map(|(instance, _)| *instance).collect()
    }

    /// Notes that a series of probes begins. It runs until [`Self::record_probe`] returns `None`.
    pub fn begin_probes(&mut self, instance: InstanceId) {
        self.instances.entry(instance).or_default().probes.begin();
    }

    /// Records the outcome of a probe, and returns the pause before the next one of the series.
    ///
    /// The outcome is `None` if the probe says nothing about the app, as when that sleeps.
    pub fn record_probe(
        &mut self,
        instance: InstanceId,
        outcome: Option<HttpOutcome>,
        now_ms: u64,
    ) -> Option<Duration> {
        self.has_been_probed |= outcome.is_some();
        self.has_page_worked |= outcome.is_some_and(|outcome| !outcome.is_failure());
        let page_confirms = self.page_confirms();

        let history = self.instances.get_mut(&instance)?;
        history.probes.record(outcome, now_ms);
        let is_watched = page_confirms || history.is_younger_than(NEW_INSTANCE_MS, now_ms);
        if history.probes.is_undecided() || (history.probes.is_failing && is_watched) {
            return Some(history.probes.pause());
        }
        history.probes.is_running = false;
        None
    }

    /// Whether a failing page would confirm the trouble of visitors. The page of some APIs has always failed.
    const fn page_confirms(&self) -> bool {
        self.is_alarmed && (self.has_page_worked || !self.has_served)
    }

    /// Whether a deploy may be waiting for the next report.
    pub fn is_on_trial(&self, now_ms: u64) -> bool {
        self.instances.values().any(|history| {
            let is_failing = history.trial.counts().failed > 0;
            history.is_younger_than(if is_failing { NEW_INSTANCE_MS } else { FIRST_ANSWERS_MS }, now_ms)
        })
    }

    /// What the leader needs to know of the route, the newest instances first. It is empty while all is well.
    pub fn report(&self, now_ms: u64) -> Vec<InstanceAnswers> {
        if !self.instances.values().any(|history| history.is_noteworthy(now_ms)) {
            return Vec::new();
        }

        let mut entries = Vec::new();
        for (instance, history) in self.instances.iter().rev() {
            let state = if !history.probes.is_failing {
                ProbeState::Passing
            } else if history.probes.is_running && self.page_confirms() {
                ProbeState::Confirming
            } else {
                ProbeState::Failing
            };
            let minute = history.window.minute(now_ms);
            let counts = history.counts(&minute);
            let is_mostly_unanswered =
                counts.failed / 2 >= minute.counts().failed && counts.failed > minute.counts().failed;
            entries.push(InstanceAnswers {
                instance: *instance,
                minute: counts,
                recent: history.counts(&history.window.recent(now_ms)),
                trial: history.counts(&history.trial),
                common_failure: if is_mostly_unanswered {
                    Some(HttpOutcome::TimedOut)
                } else {
                    history.window.common_failure
                },
                probe: history.probes.last.map(|last| ProbeResult { last, state }),
            });
        }
        entries
    }
}
