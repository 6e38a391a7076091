//! The record of what the current run of an instance was started with.

use crate::paths::InstancePaths;
use holdfast_types::plan::InstanceSpec;
use serde::{Deserialize, Serialize};

/// What a run was started with. The runtime stores it in the directory of the instance, for later agents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Started {
    pub spec: InstanceSpec,
    pub stop_signal: Option<String>,
    /// The entry point of the image, if the manifest's command replaced it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<String>,
}

impl Started {
    /// Reads the record of an instance; `None` if there is none.
    pub fn read(paths: &InstancePaths) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(&paths.spec).ok()?).ok()
    }
}
