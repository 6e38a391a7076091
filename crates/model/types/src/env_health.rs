//! The words for how an environment is doing.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How an environment is doing, from best to worst. Only the server's verdict chooses one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum EnvHealth {
    /// What is declared runs, and no fault is known.
    Healthy,
    /// The environment has had no request lately. The next request wakes it.
    Asleep,
    /// A user has stopped the environment, and it needs no attention.
    Stopped,
    /// A user has closed the environment to visitors for a while, and no fault is known.
    Maintenance,
    /// A change is under way, and nothing has gone wrong.
    Deploying,
    /// The environment serves, but something is broken.
    Degraded,
    /// The server lacks the reports that would tell.
    #[default]
    Unknown,
    /// The environment serves no requests.
    Down,
}

impl EnvHealth {
    /// Whether the app answers the requests that reach it, and no fault is known.
    pub const fn is_well(self) -> bool {
        matches!(self, Self::Healthy | Self::Asleep | Self::Maintenance)
    }
}

impl std::fmt::Display for EnvHealth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Healthy => "healthy",
            Self::Asleep => "asleep",
            Self::Stopped => "stopped",
            Self::Maintenance => "maintenance",
            Self::Deploying => "deploying",
            Self::Degraded => "degraded",
            Self::Unknown => "unknown",
            Self::Down => "down",
        })
    }
}
