//! The maintenance of an environment.

use holdfast_types::{DurationMs, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An environment is in maintenance: its HTTP routes answer visitors with 503.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MaintenanceStatus {
    /// When it began.
    pub since: Timestamp,
    /// The user or token that began it.
    pub by: String,
    /// The text that visitors get, if the team has written one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Whether browsers get the team's own page.
    pub has_own_page: bool,
    /// What `Retry-After` says.
    pub retry_after: DurationMs,
}

/// The links with which a team sees its app during maintenance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MaintenanceLinks {
    /// One link for each host name. They work until the maintenance ends. The list is empty without maintenance.
    pub links: Vec<String>,
}
