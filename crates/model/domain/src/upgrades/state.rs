//! The events of upgrades, and the state that they fold into.

use crate::{confirmation::Confirmed, event::Envelope};
use holdfast_types::{
    EventId, NodeId, Timestamp,
    plan::NodeRole,
    upgrade::{InstallOrder, InstallerPlan, ProgramVersion},
};
use imbl::OrdSet;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A process of Holdfast that reports its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Process {
    Server(NodeId),
    Node(NodeId, NodeRole),
}

/// A machine, whose processes are upgraded together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The name of its node, or of its server if it has no node.
    pub name: String,
    /// The oldest version among its processes; none if all are silent.
    pub version: Option<ProgramVersion>,
    pub processes: Vec<Process>,
}

/// An upgrade as a person has confirmed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The identity of the log. A log that is restored from a backup has another, and does not go on with the upgrade.
    pub cluster: String,
    pub to: ProgramVersion,
    pub release_url: String,
    /// The hosts in their order, each with the version that it falls back to.
    pub hosts: Vec<Host>,
}

/// The progress of an upgrade. A `host` is an index into [`Plan::hosts`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    BackedUp { location: String },
    HostStarted { host: usize },
    HostUpgraded { host: usize },
    Ended(End),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
    Finished,
    Stopped { why: String },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeEvent {
    Started { plan: Arc<Plan>, confirmed: Confirmed },
    Progressed(Step),
    Finalised { version: ProgramVersion, confirmed: Confirmed },
}

impl UpgradeEvent {
    /// The stable name that users and scripts see.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Started { .. } => "upgrade.started",
            Self::Progressed(Step::BackedUp { .. }) => "upgrade.backed_up",
            Self::Progressed(Step::HostStarted { .. }) => "upgrade.host_started",
            Self::Progressed(Step::HostUpgraded { .. }) => "upgrade.host_upgraded",
            Self::Progressed(Step::Ended(End::Finished)) => "upgrade.finished",
            Self::Progressed(Step::Ended(End::Stopped { .. })) => "upgrade.stopped",
            Self::Finalised { .. } => "upgrade.finalised",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    pub plan: Arc<Plan>,
    /// Where the backup of the log is, once it is made.
    pub backup: Option<String>,
    /// The host whose turn it is, or was when the upgrade stopped.
    pub turn: Option<usize>,
    pub upgraded: OrdSet<usize>,
    pub end: Option<End>,
    /// The newest event of this upgrade.
    pub changed: EventId,
    /// The time of that event.
    pub changed_at: Timestamp,
}

impl Upgrade {
    /// The id of the order for the present turn. It has the time too, because a restored log uses event numbers again.
    pub fn order_id(&self) -> String {
        format!("{}-{}", self.changed, self.changed_at.as_ms())
    }

    fn apply(&mut self, step: &Step, envelope: &Envelope) {
        self.changed = envelope.id;
        self.changed_at = envelope.at;
        match step {
            Step::BackedUp { location } => self.backup = Some(location.clone()),
            Step::HostStarted { host } => self.turn = Some(*host),
            Step::HostUpgraded { host } => {
                self.turn = None;
                self.upgraded.insert(*host);
            }
            Step::Ended(end) => self.end = Some(end.clone()),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrades {
    /// The version that a person has finalised last.
    pub finalised: Option<ProgramVersion>,
    /// The newest upgrade since then.
    pub last: Option<Upgrade>,
    /// Where the packages of the newest upgrade came from.
    pub release_url: Option<String>,
}

impl Upgrades {
    /// The upgrade that has not ended.
    pub fn running(&self) -> Option<&Upgrade> {
        self.last.as_ref().filter(|upgrade| upgrade.end.is_none())
    }

    /// Whether the host of a process has its turn in a running upgrade.
    pub(crate) fn has_turn(&self, process: Process) -> bool {
        let host = self.running().and_then(|upgrade| upgrade.plan.hosts.get(upgrade.turn?));
        host.is_some_and(|host| host.processes.contains(&process))
    }

    /// What a process passes on to the installer of its host. `cluster` is the identity of this log.
    pub fn installer_plan(&self, process: Process, cluster: &str) -> InstallerPlan {
        let upgrade =
            self.running().filter(|upgrade| upgrade.plan.cluster == cluster && self.has_turn(process));
        let order = upgrade.map(|upgrade| InstallOrder {
            id: upgrade.order_id(),
            version: upgrade.plan.to,
            release_url: upgrade.plan.release_url.clone(),
        });
        InstallerPlan { finalised: self.finalised, order }
    }

    pub(crate) fn apply(&mut self, event: &UpgradeEvent, envelope: &Envelope) {
        match event {
            UpgradeEvent::Started { plan, .. } => {
                self.release_url = Some(plan.release_url.clone());
                self.last = Some(Upgrade {
                    plan: Arc::clone(plan),
                    backup: None,
                    turn: None,
                    upgraded: OrdSet::new(),
                    end: None,
                    changed: envelope.id,
                    changed_at: envelope.at,
                });
            }
            UpgradeEvent::Progressed(step) => {
                self.last.iter_mut().for_each(|last| last.apply(step, envelope))
            }
            UpgradeEvent::Finalised { version, .. } => {
                self.finalised = Some(*version);
                self.last = None;
            }
        }
    }
}
