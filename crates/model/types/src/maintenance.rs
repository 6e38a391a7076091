//! Maintenance: edges answer the visitors of an environment with 503, except those who have opened the team's link.

use crate::DurationMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, sync::Arc};

/// The path of every host at which an edge takes the key of the team's link.
pub const LINK_PATH: &str = "/.well-known/holdfast/maintenance";

/// The bytes of a team's own page.
pub const PAGE_BYTES_MAX: usize = 64 << 10;
/// The characters of the message on the built-in page.
pub const MESSAGE_CHARS_MAX: usize = 500;
/// The default of [`Notice::retry_after`].
pub const RETRY_AFTER: DurationMs = DurationMs::from_secs(300);
/// The longest [`Notice::retry_after`].
pub const RETRY_AFTER_MAX: DurationMs = DurationMs::from_secs(7 * 86_400);

/// What the visitors of an environment in maintenance get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "MaintenanceNotice")]
pub struct Notice {
    /// Plain text for the built-in page, and for clients that are no browsers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The team's own page, as HTML. It replaces the built-in one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page: Option<Arc<str>>,
    /// What `Retry-After` says. The maintenance does not end by itself.
    pub retry_after: DurationMs,
}

impl Default for Notice {
    fn default() -> Self {
        Self { message: None, page: None, retry_after: RETRY_AFTER }
    }
}

/// An environment in maintenance, as edges get it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenancePlan {
    /// What its visitors get.
    pub notice: Notice,
    /// SHA-256 of the key in the team's link. A server adds it when it sends the plan. Without it no link works.
    pub key_hash: Option<[u8; 32]>,
}

impl fmt::Debug for MaintenancePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MaintenancePlan").finish_non_exhaustive()
    }
}
