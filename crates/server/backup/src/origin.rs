//! Whose a backup is, as far as a key can tell.

use crate::key::KeyId;
use std::fmt;

/// The cluster or key that a backup belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// This cluster's: proven by the key.
    Cluster(String),
    /// The backup is sealed with a different key.
    Key(KeyId),
    /// Damaged, so it cannot be said.
    Damaged,
}

impl Origin {
    pub(crate) fn is(&self, cluster: &str) -> bool {
        matches!(self, Self::Cluster(of) if of == cluster)
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster(cluster) => write!(f, "of cluster {cluster}"),
            Self::Key(key) => write!(f, "sealed with the key {key}"),
            Self::Damaged => f.write_str("damaged"),
        }
    }
}
