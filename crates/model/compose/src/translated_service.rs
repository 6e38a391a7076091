//! A service as far as it is translated: its keys, mounts and ports.

use crate::{
    toml_tree::{Key, Table, Toml},
    yaml::At,
};
use holdfast_types::Name;
use std::collections::BTreeMap;

/// A process or a task.
pub(crate) struct Service {
    pub name: Name,
    pub at: At,
    pub is_task: bool,
    pub keys: Vec<Key>,
    pub env: Vec<Key>,
    pub mounts: Vec<Mount>,
    /// The writable paths in its `volumes`, whatever they become.
    pub writable_targets: BTreeMap<String, At>,
    pub ports: Vec<ServicePort>,
    /// Apart from `ports`, because one that stays private changes nothing of its process.
    pub udp_ports: Vec<ServicePort>,
    /// The routes that `x-holdfast` declares for it.
    pub routes: Vec<DeclaredRoute>,
    /// The default size of its volumes.
    pub volume_size: &'static str,
}

impl Service {
    pub fn new(name: Name, at: &At) -> Self {
        Self {
            name,
            at: at.clone(),
            is_task: false,
            keys: Vec::new(),
            env: Vec::new(),
            mounts: Vec::new(),
            writable_targets: BTreeMap::new(),
            ports: Vec::new(),
            udp_ports: Vec::new(),
            routes: Vec::new(),
            volume_size: "1Gi",
        }
    }

    pub fn set(&mut self, name: &str, value: Toml, at: &At) {
        self.keys.push(Key::new(name, value, at));
    }

    pub fn has(&self, name: &str) -> bool {
        self.keys.iter().any(|key| key.name == name)
    }
}

/// A route under `x-holdfast`. Its port gets no other route, which would lack its password or its allowed ranges.
pub(crate) struct DeclaredRoute {
    /// The port of the service that it leads to, if that is known.
    pub port: Option<u16>,
    pub is_udp: bool,
    pub table: Table,
}

/// A mount of a volume.
#[derive(Clone)]
pub(crate) struct Mount {
    pub at: At,
    pub source: Source,
    pub subdir: Option<String>,
    pub target: String,
    pub is_read_only: bool,
}

/// What is kept in a volume.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Source {
    Named(String),
    /// A path relative to the folder.
    Folder(String),
    /// The service and the target.
    Anonymous(String),
}

impl Source {
    /// What the volume is named after.
    pub fn text(&self) -> &str {
        let (Self::Named(text) | Self::Folder(text) | Self::Anonymous(text)) = self;
        text
    }
}

/// A port that a service listens on.
pub(crate) struct ServicePort {
    pub at: At,
    /// None for the port that the image exposes.
    pub target: Option<u16>,
    /// The number that the user agrees to; none if it stays private.
    pub public: Option<u16>,
    pub is_http: bool,
    pub is_udp: bool,
    /// Coolify's name for its route, and the path.
    pub coolify_route: Option<(String, String)>,
}

impl ServicePort {
    pub fn private(at: &At, target: u16) -> Self {
        Self {
            at: at.clone(),
            target: Some(target),
            public: None,
            is_http: false,
            is_udp: false,
            coolify_route: None,
        }
    }
}
