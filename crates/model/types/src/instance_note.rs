//! What an agent has noticed about an instance, as its lease reports it.

use crate::{Name, layer::DataPath, manifest::RouteMode, web_port::WrongPort};
use serde::{Deserialize, Serialize};
use std::fmt;

/// One observation about an instance. Programs read its `kind`, and users its `text`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceNote {
    pub kind: NoteKind,
    pub text: String,
    /// Present if the app listens in the wrong place. This is no [`NoteKind`], because hosts are upgraded before servers,
    /// and a server of version 1.0 would refuse a lease with a kind that it does not know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wrong_port: Option<WrongPort>,
    /// For [`NoteKind::LostAtRestart`]: the data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub data: Vec<DataPath>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NoteKind {
    /// No program acts on the note.
    Info,
    /// The node is downloading the instance's image.
    Pulling { done_mb: u64, total_mb: u64 },
    /// Processes in the instance were lately killed for memory, and the instance went on.
    WorkersKilled,
    /// The instance cannot write outside of its volumes.
    ScratchFull,
    /// The port behind the route of this host does not speak the protocol that the route needs.
    WrongProtocol { host: String },
    /// The port behind a TCP or UDP route is not open.
    PortClosed { mode: RouteMode, port: Name },
    /// The instance has written data outside of a volume, and the log cannot record that before an upgrade is finalised.
    LostAtRestart,
    /// The instance has tried to connect to a host or to cloud metadata.
    ConnectionsRefused,
    /// The instance has tried to connect to an environment that does not admit it.
    ConnectionsNotAllowed,
    /// Connections were refused because the host's conntrack table was short.
    ConnectionsLimited,
}

impl InstanceNote {
    pub fn new(kind: NoteKind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into(), wrong_port: None, data: Vec::new() }
    }

    /// The note about an app that listens in the wrong place.
    pub fn of_wrong_port(wrong_port: WrongPort) -> Self {
        Self { wrong_port: Some(wrong_port), ..Self::info(format!("the app {wrong_port}")) }
    }

    pub fn info(text: impl Into<String>) -> Self {
        Self::new(NoteKind::Info, text)
    }
}

impl fmt::Display for InstanceNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
