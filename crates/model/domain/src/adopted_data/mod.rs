//! Data that apps write outside of volumes, and the volumes that adopt it (docs/internals/layers.md).
//!
//! ```text
//!   an agent reports it ──▶ found ──▶ adopted ──▶ filled ◀──▶ left behind (uploads on a lost host)
//!                                        └──────────┴──▶ undone: the path is disposable from then on
//! ```
//! An adoption belongs to the environment, and not to a manifest. It adds its volume to every release that has the process,
//! so that a rollback and a failed deploy find the data too. An instance that lacks the volume is outdated, and is replaced
//! by a hand-over. Its agent then fills the volume from the layer of the instance that has stopped.

mod choice;
pub(crate) mod decide;
mod renames;
mod state;

pub use decide::describe_adoptions;
pub use state::{EnvData, FoundData};

use crate::{decide::Command, event::Subject, routes::ports::Ports, volumes::Rooms};
use holdfast_types::{EnvId, InstanceId, Name, VolumeId, layer::DataPath, manifest, shell::quoted};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A volume that holds what a process has written at some paths.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptedVolume {
    pub process: Name,
    /// The names that the process has in earlier releases, latest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_names: Vec<Name>,
    /// What releases get as if they declared it. For single files its path is a hidden one, to which links lead.
    pub volume: manifest::Volume,
    pub data: DataPath,
    /// The instances whose layers have the data so far.
    pub sources: Vec<InstanceId>,
    /// The volume that those layers fill, until that is done. Without sources there is none.
    pub unfilled: Option<VolumeId>,
    /// Present if the release with this number declares the volume. Only earlier releases get it then.
    pub declared_by: Option<u32>,
    /// Its host was lost, and the process runs without it.
    pub is_left_behind: bool,
}

impl AdoptedVolume {
    fn process_names(&self) -> impl Iterator<Item = &Name> {
        std::iter::once(&self.process).chain(&self.earlier_names)
    }

    /// Whether it belongs to the process that has this name in some release.
    pub(crate) fn is_of(&self, process: &Name) -> bool {
        self.process_names().any(|name| name == process)
    }

    /// The name of its process in a manifest.
    fn process_in(&self, manifest: &manifest::Manifest) -> Option<&Name> {
        self.process_names().find(|name| manifest.processes.contains_key(*name))
    }

    /// Where the volume is mounted.
    pub fn mount_path(&self) -> &str {
        self.volume.users().next().map_or("", |(_, path)| path)
    }
}

/// Events about the data of an environment. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataEvent {
    pub env: EnvId,
    #[serde(with = "crate::codec::as_text")]
    pub change: DataChange,
}

/// Stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataChange {
    Adopted(Box<AdoptedVolume>),
    /// The process goes on without the volume of this name, which keeps its data.
    Undone(Name),
    /// A user has accepted that the files at these paths are lost.
    Disposable(BTreeSet<String>),
    /// The process goes on without the uploads in this volume, because their host is lost.
    LeftBehind(Name),
    /// The process gets that volume again.
    Returned(Name),
    /// The adopted volumes of a process follow it to its new name.
    ProcessRenamed {
        from: Name,
        to: Name,
    },
}

impl DataEvent {
    /// The stable name of the event, and its aggregate.
    pub(crate) const fn describe(&self) -> (&'static str, Subject) {
        let kind = match self.change {
            DataChange::Adopted(_) => "data.adopted",
            DataChange::Undone(_) => "data.adoption_undone",
            DataChange::Disposable(_) => "data.declared_disposable",
            DataChange::LeftBehind(_) => "data.left_behind",
            DataChange::Returned(_) => "data.returned",
            DataChange::ProcessRenamed { .. } => "data.process_renamed",
        };
        (kind, Subject::Environment(self.env))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataCommand {
    /// Decides an apply, and adopts the data of the instances that it replaces and each `VOLUME` of its images. The files at
    /// the paths `disposable` may be lost, from now on.
    Apply { apply: Box<Command>, disposable: BTreeSet<String>, rooms: Rooms },
    /// Adopts the data of one process, or of all, and restarts what has got a volume.
    Adopt { env: EnvId, process: Option<Name>, rooms: Rooms, ports: Ports },
    /// Restarts a process without an adopted volume.
    Undo { env: EnvId, volume: Name, ports: Ports },
    /// Restarts a process with the volume of an adoption that was undone.
    Redo { env: EnvId, volume: Name, ports: Ports },

    // From the rollout planner.
    /// Adopts the data of a process whose instance is about to be replaced, or has ended.
    Keep { env: EnvId, process: Name, rooms: Rooms },
    /// Lets a process start elsewhere without its adopted uploads.
    LeaveBehind { env: EnvId, process: Name },
    /// Gives a process the uploads back that it has left behind.
    Return { env: EnvId, volume: Name },
}

/// The rule that forbids a command about such data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DataRefusal {
    #[error(
        "{process} has data outside a volume, in {data}, and Holdfast cannot adopt it: {obstacle}. If these files may be \
         lost, list their path in `disposable` of {process}, or run: holdfast apply --allow-ephemeral {path}"
    )]
    CannotAdopt { process: Name, data: String, path: String, obstacle: Obstacle },
    #[error("{process} has a database in {data}, and more instances would each get an empty one")]
    WouldSplit { process: Name, data: String },
    #[error(
        "{process} has data outside a volume, in {data}, which a move would leave behind; first run: holdfast volumes adopt \
         {process}"
    )]
    WouldStayBehind { process: Name, data: String },
}

/// Why data cannot be adopted, with the way on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error(
        "only one instance could have it. Scale the process to 1: that instance keeps its data, and holdfast layers has \
         that of the others for 48 hours"
    )]
    SeveralInstances,
    #[error("the process runs on several hosts, and a volume is on one. Scale it to 1")]
    SeveralHosts,
    #[error(
        "it cannot pass between a container and a microVM. Before you change the runtime, run: holdfast volumes adopt"
    )]
    OtherRuntime,
    #[error("the process has a new name. Before you rename it, run: holdfast volumes adopt")]
    Renamed,
    #[error("it is unclear which of the new processes takes its place. Rename it in a deploy of its own")]
    SeveralSuccessors,
    #[error("the manifest mounts {0} inside it. Mount a volume at the whole directory")]
    MountInside(String),
    #[error("the process would have too many volumes. Mount one at a directory above them")]
    TooManyVolumes,
    #[error("the upgrade of Holdfast is not finalised. Run holdfast upgrade finalise")]
    NotFinalised,
    /// The volume cannot be created.
    #[error("{0}")]
    NoVolume(String),
}

impl DataRefusal {
    /// The refusal of a deploy that would lose this data, of which there is some.
    pub fn cannot_adopt(process: &Name, data: &[DataPath], obstacle: Obstacle) -> Self {
        let paths: Vec<String> = data.iter().flat_map(DataPath::paths).map(|path| quoted(&path)).collect();
        Self::CannotAdopt {
            process: process.clone(),
            data: holdfast_types::layer::listed(data),
            path: paths.join(" --allow-ephemeral "),
            obstacle,
        }
    }
}
