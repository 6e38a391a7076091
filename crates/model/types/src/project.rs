//! The project that an environment is deployed from. It guards against mistakes, and grants or denies no access.

use crate::Digest;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A folder on a user's machine. Servers get only hashes of its names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProjectId {
    /// The hash of its Git remote and of its path in that repository, if it has a remote.
    pub repository: Option<Digest>,
    /// The hash of its absolute path.
    pub folder: Digest,
}

impl ProjectId {
    /// Whether both are one project. Clones of a repository are; without two remotes to compare, the path decides.
    pub fn is_same(&self, other: &Self) -> bool {
        match (&self.repository, &other.repository) {
            (Some(own), Some(theirs)) => own == theirs,
            _ => self.folder == other.folder,
        }
    }
}
