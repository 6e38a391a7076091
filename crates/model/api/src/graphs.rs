//! Graphs of usage and traffic, and the measurements that nodes send for them.

use holdfast_types::{InstanceId, RouteId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How far back a graph goes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GraphRange {
    /// The graphs cover the last hour.
    #[default]
    Hour,
    /// The last 24 hours.
    Day,
    /// The last 7 days.
    Week,
}

impl GraphRange {
    /// All of them, the shortest first.
    pub const ALL: [Self; 3] = [Self::Hour, Self::Day, Self::Week];

    /// The time that one point covers: a multiple of that of the shorter ranges.
    pub const fn step_ms(self) -> u64 {
        match self {
            Self::Hour => 10_000,
            Self::Day => 300_000,
            Self::Week => 3_600_000,
        }
    }

    /// The shortest range that still has the point of `time`, or else the longest.
    pub fn reaching(time: Timestamp, now: Timestamp) -> Self {
        let age_ms = now.since(time).as_ms();
        let reaching = Self::ALL.into_iter().find(|range| age_ms <= (range.points() - 1) * range.step_ms());
        reaching.unwrap_or(Self::Week)
    }

    /// The points of a line.
    pub const fn points(self) -> u64 {
        match self {
            Self::Hour => 360,
            Self::Day => 288,
            Self::Week => 168,
        }
    }
}

/// The query of graphs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GraphQuery {
    /// The span of time that the graphs cover, up to now.
    pub range: GraphRange,
    /// The start of a period that the graphs cover instead of `range`, in milliseconds since 1970. Its points are those
    /// of the shortest range that reaches back so far.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// The end of that period; absent means now. Without `since`, the period is as long as `range`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// Limits the graphs to this instance of the environment.
    pub instance: Option<InstanceId>,
    /// Limits the graphs to this route of the environment, by its name in [`GraphSet::routes`].
    pub route: Option<String>,
}

/// A set of graphs that share one time axis.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GraphSet {
    /// The time at which the first point of each graph begins.
    pub start: Timestamp,
    /// The time that one point covers. Sizes are the peak in it, all else is the average.
    pub step_ms: u64,
    /// The graphs; those of one route follow each other.
    pub graphs: Vec<Graph>,
    /// The newest deploys in the range, oldest first.
    pub deploys: Vec<DeployMark>,
    /// The names of all routes. Only the first few have graphs, unless `?route` names one.
    pub routes: Vec<String>,
    /// Why new samples are not stored.
    pub warning: Option<String>,
}

/// One graph, whose lines share a unit.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Graph {
    /// What it shows, such as `Memory` or `Latency`.
    pub title: String,
    /// The name of the route, if the graph shows the traffic of one.
    pub route: Option<String>,
    /// The unit of the graph's values.
    pub unit: GraphUnit,
    /// The graph's lines. Those without any sample are left out.
    pub lines: Vec<GraphLine>,
}

/// The unit of a graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum GraphUnit {
    /// The values are amounts in bytes.
    Bytes,
    /// The values are numbers of processor cores.
    Cores,
    /// The values are events per second.
    PerSecond,
    /// The values are durations in seconds.
    Seconds,
}

/// One line of a graph.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GraphLine {
    /// A process, a percentile, or what else it shows.
    pub name: String,
    /// One value per step; null where nothing was measured.
    pub values: Vec<Option<f64>>,
    /// The cap or size at the same times; empty if there is none.
    pub limits: Vec<Option<f64>>,
}

/// The start of a deploy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeployMark {
    /// The time at which graphs mark the deploy.
    pub at: Timestamp,
    /// The number of the deploy's release; 0 if that is no longer kept.
    pub release: u64,
    /// Whether the deploy failed.
    pub is_failed: bool,
}

/// What a node sends with its lease, in the same object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Measurements {
    /// The usage of the whole host; only agents send it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<HostUsage>,
    /// The traffic of routes; only edges send it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traffic: Option<Traffic>,
}

impl Measurements {
    /// Whether nothing was measured.
    pub const fn is_empty(&self) -> bool {
        self.host.is_none() && self.traffic.is_none()
    }
}

/// What all programs of a host use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostUsage {
    /// All memory but `MemAvailable`, as `free` counts.
    pub memory_bytes: u64,
    /// The total memory of the host in bytes.
    pub memory_size_bytes: u64,
    /// Thousandths of a core, between the last two measurements.
    pub cpu_millicores: u64,
    /// The number of processor cores of the host.
    pub cores: u64,
}

/// What an edge has served since its previous lease. Differences, so that a restart or a lost lease changes no rate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    /// The span of time that the counts cover, in milliseconds.
    pub interval_ms: u64,
    /// The routes that were used.
    pub routes: BTreeMap<RouteId, RouteTraffic>,
}

/// The traffic of one route during the interval.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteTraffic {
    /// Requests of an HTTP route, connections of others.
    pub requests: u64,
    /// Those with a status of 5xx, also from the edge itself, or whose client has left while the app hung; connections
    /// that no backend accepted.
    pub errors: u64,
    /// Responses in each bucket of `holdfast_edge_http_response_seconds`, not cumulative.
    pub latency: Vec<u64>,
}
