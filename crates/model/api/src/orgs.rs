//! Orgs, and roles on scopes.

use crate::{
    TokenRole,
    pagination::{Cell, Column, Listed},
};
use holdfast_types::{Name, OrgId, RoleScope, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Create an org. The caller gets the role on it that it has on the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OrgRequest {
    /// The name of the new org.
    pub name: Name,
}

/// An org: a tenant, which owns apps and configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OrgRow {
    /// The id of the org, as in `org_…`.
    pub id: OrgId,
    /// The name by which users and commands refer to the org.
    pub name: Name,
    /// The time at which the org was created.
    pub created: Timestamp,
    /// Whether its users need a second factor to log in by password.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub requires_second_factor: bool,
}

/// Give a user or a token a role on scopes, or take its roles there away.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GrantRequest {
    /// The role, which replaces one that is held on the same scope; omit it to revoke.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<TokenRole>,
    /// The scopes, as in `env:main/shop/staging`.
    #[serde(default)]
    pub on: Vec<RoleScope>,
}

impl Listed for OrgRow {
    const EMPTY: &'static str = "no orgs";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Name", |org, _| Cell::text(&org.name)),
        ("Second factor", |org, _| {
            Cell::text(if org.requires_second_factor { "required" } else { "optional" })
        }),
        ("Created", |org, _| Cell::Time(org.created)),
        ("Id", |org, _| Cell::id(org.id)),
    ];

    fn wide_columns(_: &[Self]) -> &'static [&'static str] {
        &["Id"]
    }
}
