//! Turns the leases of one step into a frame.
//!
//! Invariant: a node writes only the series of what the log has placed on it, and an edge those of routes that exist.

use super::frame::{self, Frame, Key, Row, Series};
use holdfast_api::graphs::{GraphRange, Measurements, Traffic};
use holdfast_domain::State;
use holdfast_os::metrics::BUCKETS;
use holdfast_types::{
    NodeId, Timestamp,
    plan::{Change, Lease, NodeRole, Reason, Transition},
};
use std::collections::BTreeMap;

/// Samples that have waited this long for a hanging disk are dropped: they would be shown at a wrong time.
const WAIT_MAX_MS: u64 = 3 * GraphRange::Hour.step_ms();

/// The samples since the last frame.
#[derive(Debug, Default)]
pub(super) struct Recorder {
    since: Option<Timestamp>,
    nodes: BTreeMap<NodeId, Samples>,
}

/// What one node has reported.
#[derive(Debug, Default)]
pub(super) struct Samples {
    rows: Frame,
    /// The time in which the rows of routes were counted.
    traffic_ms: u64,
}

impl Samples {
    /// Those of one lease.
    pub(super) fn of(state: &State, node: NodeId, lease: &Lease, measurements: &Measurements) -> Self {
        match (lease.role, &measurements.traffic) {
            _ if state.is_disabled(node) => Self::default(),
            (NodeRole::Agent, _) => Self { rows: usage(state, node, lease, measurements), traffic_ms: 0 },
            (NodeRole::Edge, Some(traffic)) if traffic.interval_ms > 0 => {
                Self { rows: routes(state, traffic), traffic_ms: traffic.interval_ms }
            }
            (NodeRole::Edge, _) => Self::default(),
        }
    }

    /// The peaks that a report shows and leases miss: an instance that was killed for memory has needed its whole cap.
    /// `state` must be from before the report, so that a report which is sent again adds nothing.
    pub(super) fn of_kills(state: &State, node: NodeId, transitions: &[Transition]) -> Self {
        let mut rows = Frame::new();
        for transition in transitions {
            let Change::Crashed { reason: Reason::OomKilled, .. } = transition.change else { continue };
            let Some(instance) = state.instances.get(&transition.instance) else { continue };
            if instance.node != node || instance.is_run || transition.sequence <= instance.report {
                continue;
            }

            // The row counts as no sample, so that it leaves the averages of its step alone.
            let cap = instance.cap.bytes();
            let kill = Row { samples: 0, peaks: [cap, cap], sums: Vec::new() };
            let process = &instance.process;
            for series in [
                Series::Need(process.clone()),
                Series::Process(process.clone()),
                Series::Instance(transition.instance),
            ] {
                rows.entry(Key { owner: instance.env.as_u128(), series }).or_default().merge(&kill);
            }
        }
        Self { rows, traffic_ms: 0 }
    }
}

impl Recorder {
    pub(super) fn record(&mut self, node: NodeId, samples: Samples, now: Timestamp) {
        let since = *self.since.get_or_insert(now);
        if now.since(since).as_ms() > WAIT_MAX_MS {
            *self = Self { since: Some(now), nodes: BTreeMap::new() };
        }

        let totals = self.nodes.entry(node).or_default();
        totals.traffic_ms = totals.traffic_ms.saturating_add(samples.traffic_ms);
        for (key, row) in samples.rows {
            totals.rows.entry(key).or_default().merge(&row);
        }
    }

    /// Adds up the peaks and averages of all nodes.
    pub(super) fn into_frame(self, state: &State) -> Frame {
        let mut frame = Frame::new();
        // Edges name only the routes that were used. While no edge reports, all have a gap.
        if self.nodes.values().any(|node| node.traffic_ms > 0) {
            for (id, route) in &state.routes {
                let key = Key { owner: route.env.as_u128(), series: Series::Route(*id) };
                frame.insert(key, Row::new([0; 2], Vec::new()));
            }
        }
        for Samples { rows, traffic_ms } in self.nodes.into_values() {
            for (key, row) in rows {
                let weight = if matches!(key.series, Series::Route(_)) { traffic_ms } else { row.samples };
                frame::add(&mut frame, key, &row, weight);
            }
        }
        frame
    }
}

/// Processes are added up lease by lease, so that an instance and its successor count together only while both run.
fn usage(state: &State, node: NodeId, lease: &Lease, measurements: &Measurements) -> Frame {
    let mut rows = Frame::new();
    if let Some(host) = measurements.host {
        let cpu = vec![host.cpu_millicores, host.cores.saturating_mul(1000)];
        let row = Row::new([host.memory_bytes, host.memory_size_bytes], cpu);
        add_row(&mut rows, node.as_u128(), Series::Host, &row);
    }

    for (id, instance) in state.instances_on(node) {
        let Some(usage) = lease.usage.get(&id) else { continue };
        let row = Row::new([usage.memory_bytes, usage.memory_limit_bytes], vec![usage.cpu_millicores]);
        let env = instance.env.as_u128();
        add_row(&mut rows, env, Series::Instance(id), &row);
        add_row(&mut rows, env, Series::Process(instance.process.clone()), &row);
        if !instance.is_run && usage.memory_needed_bytes > 0 {
            let need = Row::new([usage.memory_needed_bytes.max(usage.memory_peak_bytes), 0], Vec::new());
            add_row(&mut rows, env, Series::Need(instance.process.clone()), &need);
        }
    }

    for (id, volume) in state.volumes.on_node(node) {
        let Some(usage) = lease.volumes.as_ref().and_then(|volumes| volumes.usage.get(&id)) else { continue };
        let row = Row::new([usage.used.bytes(), usage.capacity().bytes()], Vec::new());
        add_row(&mut rows, volume.env.as_u128(), Series::Volume(id), &row);
    }
    rows
}

fn add_row(rows: &mut Frame, owner: u128, series: Series, row: &Row) {
    frame::add(rows, Key { owner, series }, row, 1);
}

/// Counts are scaled so that dividing them by milliseconds gives thousandths per second.
fn routes(state: &State, traffic: &Traffic) -> Frame {
    let mut rows = Frame::new();
    for (id, counted) in &traffic.routes {
        let Some(route) = state.routes.get(id) else { continue };
        let key = Key { owner: route.env.as_u128(), series: Series::Route(*id) };

        let mut counts = vec![counted.requests, counted.errors];
        counts.extend(counted.latency.iter().take(BUCKETS.len() + 1));
        let scaled = counts.into_iter().map(|count| count.saturating_mul(1_000_000)).collect();
        rows.insert(key, Row::new([0; 2], scaled));
    }
    rows
}
