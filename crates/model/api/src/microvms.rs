//! Where operators require microVMs.

use crate::pagination::{Cell, Column, Listed};
use holdfast_types::{Name, manifest::EnvLabel};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Require microVMs of an org or an environment, or clear that requirement. Instances that exist stay as they are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MicrovmsRequest {
    /// The org that the requirement applies to.
    pub org: Name,
    /// The environment, as `app/env`; absent means the whole org.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub env: Option<EnvLabel>,
    /// Whether every new instance runs in a microVM.
    pub required: bool,
    /// Whether software emulation meets the requirement. It promises no isolation.
    #[serde(default)]
    pub allow_emulation: bool,
}

/// A requirement of microVMs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MicrovmsRow {
    /// The environment, as `app/env`; none for the whole org.
    pub env: Option<EnvLabel>,
    /// Whether software emulation meets it. An environment is bound by its own requirement and by its org's.
    pub allow_emulation: bool,
    /// The instances that were placed before it and do not meet it.
    pub placed_before: Option<String>,
}

impl Listed for MicrovmsRow {
    const EMPTY: &'static str = "no microVMs are required";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Scope", |row, _| row.env.as_ref().map_or_else(|| Cell::text("(whole org)"), Cell::text)),
        ("Emulation", |row, _| Cell::text(if row.allow_emulation { "allowed" } else { "refused" })),
        ("Placed before", |row, _| Cell::maybe(row.placed_before.as_ref())),
    ];
}
