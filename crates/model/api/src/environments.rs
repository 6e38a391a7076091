//! Environments: what is declared, what runs, and why they differ.

use crate::{
    DeployRow, DeployState, ReleaseRow, RouteRow,
    pagination::{Cell, Column, Listed},
};
use holdfast_types::{
    ByteSize, EnvHealth, EnvId, EventId, Name, Timestamp, env_fault::EnvFault, wait::ProcessWait,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// An environment in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EnvRow {
    /// The id of the environment, as in `env_…`.
    pub id: EnvId,
    /// The name of the app that the environment belongs to.
    pub app: Name,
    /// The name of the environment, which is unique in its app.
    pub name: Name,
    /// The number of the release that it runs or is deploying.
    pub release: Option<u64>,
    /// The state of the last deploy.
    pub deploy: Option<DeployState>,
    /// Desired instances of all processes.
    pub desired: u32,
    /// The number of the environment's instances that are ready.
    pub ready: u32,
    /// Whether the environment is asleep. Its instances count as ready meanwhile.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_asleep: bool,
    /// The time at which the environment is deleted, if it is a preview.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
}

/// What is declared for an environment, what runs, what is routed, and why they differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EnvStatus {
    /// The id of the environment, as in `env_…`.
    pub id: EnvId,
    /// The name of the org that the environment belongs to.
    pub org: Name,
    /// The name of the app that the environment belongs to.
    pub app: Name,
    /// The name of the environment.
    pub env: Name,
    /// The time at which the environment is deleted, if it is a preview.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// Present while the environment is in maintenance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<crate::MaintenanceStatus>,
    /// What has woken the environment last, if it may sleep. Its host forgets that when its agent restarts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_wake: Option<holdfast_types::sleep::Wake>,
    /// The release that it runs or is deploying.
    pub release: Option<ReleaseRow>,
    /// The newest deploy of the environment, whether or not it has ended.
    pub deploy: Option<DeployRow>,
    /// The release that serves, and who deployed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serving: Option<crate::Deployed>,
    /// The port of the process `web` in that release. The preview of a pull request begins with that of its parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub web_port: Option<holdfast_types::web_port::WebPort>,
    /// The `depends_on` of each process and task that has any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub depends_on: BTreeMap<Name, Vec<Name>>,
    /// The status of each process of the environment.
    pub processes: Vec<ProcessStatus>,
    /// The routes that lead to the environment.
    pub routes: Vec<RouteRow>,
    /// Each volume that is not deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<crate::VolumeRow>,
    /// How it is doing, and why.
    #[serde(default)]
    pub verdict: Explanation,
    /// Whether nothing is left to wait for. It can be degraded all the same.
    pub converged: bool,
    /// Each line of the verdict as a sentence.
    pub why: Vec<String>,
    /// Notes on running instances, such as out-of-memory kills or an ignored signal, unless the verdict has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The event this reflects.
    pub event: EventId,
}

/// One process of an environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProcessStatus {
    /// The name of the process in the manifest.
    pub process: Name,
    /// The number of instances that the process should have.
    pub desired: u32,
    /// Whether a user has stopped the process, alone or with its environment.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// Instances that exist, in any state but stopped, without those that were given up on offline nodes.
    pub placed: u32,
    /// The number of its instances that are ready.
    pub ready: u32,
    /// The number of the ready instances that are asleep.
    #[serde(default)]
    pub asleep: u32,
    /// Ready instances that match the declared release.
    pub current: u32,
    /// Instances that are starting.
    pub starting: u32,
    /// Instances that are draining.
    pub draining: u32,
    /// Instances that crashed or failed.
    pub failing: u32,
    /// Instances that edges route to.
    pub routed: u32,
    /// What a new instance takes of its node besides its `memory`. Absent if that is a container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub microvm_overhead: Option<ByteSize>,
    /// The reason why the process is not as declared.
    pub why: Option<String>,
    /// What it waits for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<ProcessWait>,
}

/// The verdict on an environment, with its reasons.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    /// `healthy`, `asleep`, `stopped`, `deploying`, `degraded`, `down` or `unknown`.
    #[serde(default)]
    pub health: EnvHealth,
    /// One sentence that sums up the explanation.
    pub summary: String,
    /// The reasons, the worst first.
    pub lines: Vec<ExplanationLine>,
    /// For each process, node by node: what runs there, and whether the node can take another instance. Empty for
    /// a caller who may not list nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub placement: Vec<PlacementRow>,
}

impl Explanation {
    /// The lines that a user should read. Left out are passing waits of a healthy process, and the waits of a process that
    /// the line of its deploy has too.
    pub fn reasons(&self) -> impl Iterator<Item = &ExplanationLine> {
        let deploy = self.lines.iter().find(|line| matches!(line.fault, Some(EnvFault::Deploy { .. })));
        self.lines.iter().filter(move |line| match (&line.fault, line.health) {
            (Some(EnvFault::Process { .. }), Some(EnvHealth::Healthy)) => false,
            (Some(EnvFault::Process { .. }), Some(EnvHealth::Deploying)) => {
                deploy.is_none_or(|deploy| !deploy.why.contains(&line.why))
            }
            _ => true,
        })
    }
}

impl Default for Explanation {
    /// The verdict of a status that has none.
    fn default() -> Self {
        let summary = "the health is unknown".to_owned();
        Self { health: EnvHealth::Unknown, summary, lines: Vec::new(), placement: Vec::new() }
    }
}

/// One node as a place for one process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlacementRow {
    /// The process whose placement is explained.
    pub process: Name,
    /// The node that is considered for the process.
    pub node: Name,
    /// The instances of the process on the node.
    pub instances: Vec<holdfast_types::InstanceId>,
    /// How the node matches the rules of the process, and why it can or cannot take another instance.
    pub why: String,
}

/// The desired and actual state of one subject, and why they differ.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExplanationLine {
    /// The verdict that this line alone would lead to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<EnvHealth>,
    /// Whether it keeps the environment from converging.
    #[serde(default)]
    pub awaited: bool,
    /// The fault as data, with its `kind`. The texts below are made from it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<EnvFault>,
    /// The process, instance or route that the line is about.
    pub subject: String,
    /// The state that the subject should have.
    pub desired: String,
    /// The state that the subject has.
    pub actual: String,
    /// Why they differ; empty if they do not.
    pub why: String,
    /// The event that caused the actual state.
    pub since_event: Option<EventId>,
    /// The next step for the user, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The line as a sentence.
impl fmt::Display for ExplanationLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(fault) = &self.fault {
            return write!(f, "{fault}");
        }
        write!(f, "{}: {}", holdfast_types::short_id(&self.subject), self.actual)?;
        if self.why.is_empty() { Ok(()) } else { write!(f, "; {}", self.why) }
    }
}

impl Listed for EnvRow {
    const EMPTY: &'static str = "no environments";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Environment", |env, _| Cell::Environments(vec![(env.app.clone(), env.name.clone())])),
        ("Release", |env, _| Cell::maybe(env.release)),
        ("Deploy", |env, _| Cell::maybe(env.deploy)),
        ("Ready", |env, _| {
            if env.is_asleep {
                Cell::text("asleep")
            } else {
                Cell::text(format!("{}/{}", env.ready, env.desired))
            }
        }),
        ("Expires", |env, _| env.expires.map_or(Cell::None, Cell::Time)),
    ];

    fn wide_columns(_: &[Self]) -> &'static [&'static str] {
        &["Deploy"]
    }
}

impl Listed for ProcessStatus {
    const EMPTY: &'static str = "no processes";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Process", |process, _| Cell::text(&process.process)),
        (
            "Desired",
            |process, _| if process.stopped { Cell::text("stopped") } else { Cell::text(process.desired) },
        ),
        (
            "Ready",
            |process, _| if process.asleep > 0 { Cell::text("asleep") } else { Cell::text(process.ready) },
        ),
        ("Current", |process, _| Cell::text(process.current)),
        ("Starting", |process, _| Cell::text(process.starting)),
        ("Draining", |process, _| Cell::text(process.draining)),
        ("Failing", |process, _| Cell::text(process.failing)),
        ("Routed", |process, _| Cell::text(process.routed)),
        ("Runtime", |process, _| match process.microvm_overhead {
            Some(overhead) => Cell::text(format!("microvm +{overhead}")),
            None => Cell::text("container"),
        }),
        ("Why", |process, _| Cell::maybe(process.why.as_ref())),
    ];
}
