//! Goes over the HTTP routes before each lease: starts the probes that are due, and makes the report of their answers.
//!
//! It has no timer of its own, and passes over routes without recent requests.

use crate::{
    http,
    instance_counters::Awaited,
    route_counters::RouteCounters,
    routing_table::{Route, Table},
    state::EdgeState,
};
use holdfast_types::{
    EnvId, Generation, InstanceId, RouteId,
    answers::{AnswerReport, InstanceAnswers, REPORTED_ANSWERS_MAX},
    manifest::RouteMode,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The series of probes that run at once for one environment.
const ENV_PROBES_MAX: usize = 32;

/// What the surveys of an edge remember.
#[derive(Debug, Default)]
pub struct Survey {
    /// Whether the leader asks for answers. Until it does, no app gets a probe.
    pub is_wanted: bool,
    /// Whether a deploy may be waiting for the next report.
    pub is_urgent: bool,
    /// The plan of the last survey, and the backends of its HTTP routes.
    generation: Generation,
    backends: BTreeSet<(RouteId, InstanceId)>,
    probe_slots: BTreeMap<EnvId, Arc<Semaphore>>,
}

/// The report of one route.
struct RouteReport {
    route: RouteId,
    is_on_trial: bool,
    entries: Vec<InstanceAnswers>,
}

impl Survey {
    /// Makes one survey. Returns the report for the lease if the leader asks for one.
    pub fn run(&mut self, shared: &Arc<EdgeState>) -> Option<AnswerReport> {
        let table = shared.active.table();
        let now_ms = shared.active.now_ms();
        if table.generation != self.generation {
            self.find_new_backends(&table, now_ms);
        }
        self.probe_slots.retain(|_, slots| slots.available_permits() < ENV_PROBES_MAX);
        self.is_urgent = false;

        let mut reports = BTreeMap::<EnvId, Vec<RouteReport>>::new();
        for route in http_routes(&table) {
            let mut answers = route.counters.answers.lock();
            let in_progress = route.counters.in_progress.load(Relaxed);
            if answers.is_at_rest() && in_progress == 0 {
                continue;
            }
            answers.review(&open_requests(route, in_progress), now_ms);
            if !self.is_wanted {
                continue;
            }

            for instance in answers.due_probes(now_ms) {
                let slots = self.probe_slots.entry(route.env);
                let slots = slots.or_insert_with(|| Arc::new(Semaphore::new(ENV_PROBES_MAX)));
                let Ok(slot) = Arc::clone(slots).try_acquire_owned() else { break };
                answers.begin_probes(instance);
                let series =
                    probe_series(Arc::clone(shared), route.id, Arc::clone(&route.counters), instance, slot);
                tokio::spawn(shared.stopping.token.clone().run_until_cancelled_owned(series));
            }

            let report = RouteReport {
                route: route.id,
                is_on_trial: answers.is_on_trial(now_ms),
                entries: answers.report(now_ms),
            };
            self.is_urgent |= report.is_on_trial && report.entries.iter().any(|entry| entry.minute.total > 0);
            if !report.entries.is_empty() {
                reports.entry(route.env).or_default().push(report);
            }
        }

        if self.is_wanted { Some(merge(reports)) } else { None }
    }

    /// Tells the routes which instances a new plan has added. Those of the first plan are not new, only the edge is.
    fn find_new_backends(&mut self, table: &Table, now_ms: u64) {
        let is_first_plan = self.generation == Generation::ZERO;
        self.generation = table.generation;

        let known = std::mem::take(&mut self.backends);
        for route in http_routes(table) {
            for backend in &route.backends {
                let instance = backend.target.counters.instance;
                self.backends.insert((route.id, instance));
                if !is_first_plan && !known.contains(&(route.id, instance)) {
                    route.counters.answers.lock().record_joined(instance, now_ms);
                }
            }
        }
    }
}

fn http_routes(table: &Table) -> impl Iterator<Item = &Route> {
    table.routes().into_iter().filter(|route| route.matches.mode() == RouteMode::Http)
}

/// The open requests of each instance of a route. Instances count those of all their routes, so the route's own number
/// is the limit.
fn open_requests(route: &Route, in_progress: u32) -> BTreeMap<InstanceId, u32> {
    let mut open = BTreeMap::new();
    for backend in &route.backends {
        let counters = &backend.target.counters;
        open.insert(counters.instance, counters.open_of(Awaited::Request).min(u64::from(in_progress)) as u32);
    }
    open
}

/// Makes one report of bounded size. If there is too much to report, each environment gets an equal part.
fn merge(reports: BTreeMap<EnvId, Vec<RouteReport>>) -> AnswerReport {
    let env_entries_max = (REPORTED_ANSWERS_MAX / reports.len().max(1)).max(1);

    let mut merged = AnswerReport::new();
    for mut routes in reports.into_values().take(REPORTED_ANSWERS_MAX) {
        routes.sort_by_key(|report| Reverse(report.is_on_trial));
        let mut room = env_entries_max;
        for RouteReport { route, mut entries, .. } in routes {
            entries.truncate(room);
            room -= entries.len();
            if !entries.is_empty() {
                merged.insert(route, entries);
            }
        }
    }
    merged
}

/// Probes an instance until its route has seen enough.
async fn probe_series(
    shared: Arc<EdgeState>,
    route: RouteId,
    counters: Arc<RouteCounters>,
    instance: InstanceId,
    _slot: OwnedSemaphorePermit,
) {
    loop {
        let outcome = http::probe(&shared, route, instance).await;

        let now_ms = shared.active.now_ms();
        let pause = counters.answers.lock().record_probe(instance, outcome, now_ms);
        if counters.answers.lock().is_on_trial(now_ms) {
            shared.active.renew_early();
        }

        let Some(pause) = pause else { return };
        tokio::time::sleep(pause).await;
    }
}
