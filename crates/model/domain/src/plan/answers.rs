//! What the visitors of a process get, by the reports of edges, and what that means for its health
//! (docs/internals/answers.md).
//!
//! Invariants:
//! - `one_stranger_confirms_nothing`: failures count only if Holdfast's own request fails too, or if they are widespread.
//! - No step of a planner follows from the health that is found here.

use super::{
    Difference, Observed,
    answer_statistics::{is_broken, is_ordinary, share},
    environment_inventory::{Group, Inventory, Replica},
};
use crate::state::State;
use holdfast_types::{
    DeployId, DurationMs, EnvHealth, HostPattern, InstanceId, Name, PathPrefix, RouteId, Timestamp,
    answers::{ANSWER_WINDOW, DeployAnswers, HttpOutcome, InstanceAnswers, ProbeState, RequestCounts},
    env_fault::EnvFault,
    plan::RouteMatch,
};
use std::collections::BTreeMap;

/// The failures in a minute from which the verdict shows them, although nothing confirms them.
const SHOWN_FAILURES_MIN: u32 = 5;
/// The share of widespread failures from which a process counts as down.
const DOWN_SHARE: f64 = 0.9;
/// The share of failures from which a process counts as down if its page fails on all instances.
const DOWN_SHARE_WITHOUT_PAGE: f64 = 0.5;
/// How long after its success a deploy is blamed for what its instances answer.
const DEPLOY_BLAME_TIME: DurationMs = DurationMs::from_secs(600);
/// Instances have failed from their start if their whole share of failures is at least this part of their present one.
const FROM_THE_START: f64 = 0.75;

/// An HTTP route of an environment.
#[derive(Clone, Copy)]
pub(super) struct HttpRoute<'a> {
    pub(super) id: RouteId,
    host: &'a HostPattern,
    path: &'a PathPrefix,
}

/// What all edges have seen of some instances on one route.
pub(super) struct Sample<'a> {
    route: HttpRoute<'a>,
    /// There is one entry for each edge and instance.
    pub(super) entries: Vec<InstanceAnswers>,
    pub(super) minute: RequestCounts,
    recent: RequestCounts,
    pub(super) trial: RequestCounts,
}

impl Sample<'_> {
    /// How most of the failures ended.
    pub(super) fn common_failure(&self) -> Option<HttpOutcome> {
        let mut failures = BTreeMap::<HttpOutcome, u64>::new();
        for entry in self.entries.iter().filter(|entry| entry.minute.failed > 0) {
            if let Some(outcome) = entry.common_failure {
                *failures.entry(outcome).or_default() += u64::from(entry.minute.failed);
            }
        }
        failures.into_iter().max_by_key(|(_, count)| *count).map(|(outcome, _)| outcome)
    }

    /// The worst state of Holdfast's own requests; `None` if there has been none.
    pub(super) fn probe_state(&self) -> Option<ProbeState> {
        self.entries.iter().filter_map(|entry| Some(entry.probe?.state)).max()
    }

    /// What Holdfast's last own request got from the worst instance. An edge repeats that request only while its visitors
    /// meet failures, so such edges come first.
    pub(super) fn last_probe(&self) -> Option<HttpOutcome> {
        let probes = self.entries.iter().filter_map(|entry| Some((entry.minute.failed > 0, entry.probe?)));
        let worst = probes.max_by_key(|(is_fresh, probe)| (*is_fresh, probe.last.is_failure(), probe.state));
        worst.map(|(_, probe)| probe.last)
    }

    /// Whether several clients get failures where it has worked lately.
    ///
    /// The short window makes that quick to begin and to end. The long one bridges the gaps in light traffic.
    fn has_widespread_failures(&self) -> bool {
        let recent = self.recent.only_widespread();
        is_broken(recent) || (is_broken(self.minute.only_widespread()) && !is_ordinary(recent))
    }

    fn is_confirmed(&self) -> bool {
        self.probe_state() == Some(ProbeState::Confirming) || self.has_widespread_failures()
    }

    /// Whether the page of an instance fails at every edge that has requested it.
    fn has_failing_page(&self, instance: InstanceId) -> bool {
        let entries = self.entries.iter().filter(|entry| entry.instance == instance);
        entries.filter_map(|entry| Some(entry.probe?.state)).min() >= Some(ProbeState::Failing)
    }
}

impl<'a> Inventory<'a> {
    /// The HTTP routes that lead to a process.
    pub(super) fn http_routes(&self, process: &Name) -> Vec<HttpRoute<'a>> {
        let mut routes = Vec::new();
        for (id, route) in self.state.routes_of(self.env_id) {
            if let RouteMatch::Http { host, path } = &route.matches
                && route.leads_to(process)
            {
                routes.push(HttpRoute { id, host, path });
            }
        }
        routes
    }

    /// Adds up what the edges report of these instances on a route.
    pub(super) fn sample(&self, route: HttpRoute<'a>, replicas: &[&Replica<'_>]) -> Sample<'a> {
        let none = RequestCounts::default();
        let mut sample = Sample { route, entries: Vec::new(), minute: none, recent: none, trial: none };
        for entry in self.edges.answers(route.id) {
            if replicas.iter().any(|replica| replica.id == entry.instance) {
                sample.minute = sample.minute.plus(entry.minute);
                sample.recent = sample.recent.plus(entry.recent);
                sample.trial = sample.trial.plus(entry.trial);
                sample.entries.push(*entry);
            }
        }
        sample
    }

    /// One sample for each HTTP route of a process, of its instances that are ready and awake.
    fn samples(&self, process: &Name, group: &Group<'_>) -> Vec<Sample<'a>> {
        let awake: Vec<&Replica<'_>> =
            group.ready().filter(|replica| self.observed.sleep_state(replica.instance).is_none()).collect();
        self.http_routes(process).into_iter().map(|route| self.sample(route, &awake)).collect()
    }
}

/// One reason for each process that fails requests.
pub(super) fn answer_lines(inventory: &Inventory<'_>) -> Vec<Difference> {
    if !inventory.edges.have_answers() {
        return Vec::new();
    }
    inventory.groups.iter().filter_map(|(name, group)| answer_line(inventory, name, group)).collect()
}

/// Describes the worst route of a process, if its failures are worth showing.
fn answer_line(inventory: &Inventory<'_>, process: &Name, group: &Group<'_>) -> Option<Difference> {
    let samples = inventory.samples(process, group);
    let worst = samples.iter().max_by_key(|sample| (sample.is_confirmed(), sample.minute.failed))?;

    let health = if worst.is_confirmed() {
        confirmed_health(group, worst, &samples)
    } else if worst.minute.failed >= SHOWN_FAILURES_MIN {
        EnvHealth::Healthy
    } else {
        return None;
    };

    let fault = EnvFault::Answers {
        process: process.clone(),
        failed: worst.minute.failed,
        total: worst.minute.total,
        window: ANSWER_WINDOW,
        common_failure: worst.common_failure(),
        path: worst.route.path.clone(),
        probe: worst.last_probe(),
    };
    Some(inventory.info_line(health, fault))
}

/// Whether a process with confirmed failures is down, or still serves some of its visitors.
fn confirmed_health(group: &Group<'_>, worst: &Sample<'_>, samples: &[Sample<'_>]) -> EnvHealth {
    let recent = samples.iter().fold(RequestCounts::default(), |sum, sample| sum.plus(sample.recent));

    // A scanner that gets 404 must not hide that no visitor is served.
    let recent = recent.without_rejected();
    let is_down = if group.ready().all(|replica| worst.has_failing_page(replica.id)) {
        recent.total == 0 || share(recent) >= DOWN_SHARE_WITHOUT_PAGE
    } else {
        let serves_page = matches!(worst.last_probe(), Some(HttpOutcome::Status(..400)));
        !serves_page && worst.has_widespread_failures() && share(recent) >= DOWN_SHARE
    };
    if is_down { EnvHealth::Down } else { EnvHealth::Degraded }
}

/// What is wrong with the answers of a deploy that has just succeeded. Returns `None` for any other deploy.
pub fn deploy_answers(
    state: &State,
    id: DeployId,
    observed: &Observed,
    now: Timestamp,
) -> Option<DeployAnswers> {
    let deploy = state.deploys.get(&id)?;
    let env = state.envs.get(&deploy.env)?;
    if env.serving != Some(id) || env.is_unsettled() || now >= deploy.ended?.plus(DEPLOY_BLAME_TIME) {
        return None;
    }

    let inventory = Inventory::new(state, deploy.env, observed, now)?;
    for (process, group) in &inventory.groups {
        for sample in inventory.samples(process, group) {
            if let Some(finding) = finding_of(process, &sample) {
                return Some(finding);
            }
        }
    }
    None
}

fn finding_of(process: &Name, sample: &Sample<'_>) -> Option<DeployAnswers> {
    // Failures that have begun after the instances had worked are not the deploy's.
    if share(sample.trial) < share(sample.recent) * FROM_THE_START {
        return None;
    }

    let RequestCounts { failed, total, .. } = sample.minute;
    let probe = sample.last_probe();
    let has_failed_probe = probe.is_some_and(HttpOutcome::is_failure);
    if sample.has_widespread_failures() || (has_failed_probe && is_broken(sample.minute)) {
        let common_failure = sample.common_failure();
        return Some(DeployAnswers::Failures { process: process.clone(), failed, total, common_failure });
    }

    match probe? {
        // For a wildcard the edge has made up a host name, which the app is right to refuse.
        HttpOutcome::Status(400) => Some(DeployAnswers::HostRefused { host: sample.route.host.exact()? }),
        HttpOutcome::Status(status) if has_failed_probe => {
            Some(DeployAnswers::PageFails { path: sample.route.path.clone(), status })
        }
        // A server of gRPC or WebSockets may have no page at all.
        HttpOutcome::Status(_) | HttpOutcome::Broken | HttpOutcome::TimedOut => None,
    }
}
