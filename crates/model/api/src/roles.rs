//! Roles on scopes, which users and tokens hold.

use crate::pagination::Cell;
use holdfast_types::RoleScope;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// A role on a scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RoleRow {
    /// The role that is held on the scope.
    pub role: TokenRole,
    /// `cluster`, `org:ORG`, `app:ORG/APP`, `env:ORG/APP/ENV` or `namespace:ORG/PATH`.
    pub on: RoleScope,
}

impl RoleRow {
    /// The scopes of these roles as a cell. Roles other than `main` are named.
    pub(crate) fn scopes(roles: &[Self], main: TokenRole) -> Cell {
        let mut scopes = Vec::new();
        for Self { role, on } in roles {
            scopes.push(if *role == main { on.to_string() } else { format!("{on} ({role})") });
        }
        Cell::text(scopes.join(", "))
    }
}

/// A role, which determines permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TokenRole {
    /// An owner has every permission.
    Owner,
    /// Everything except managing owners and their tokens, and adding cluster members.
    Admin,
    /// Deploys, operates nodes and runs guarded acts.
    Operator,
    /// Deploys, scales and rolls back.
    Developer,
    /// Reads apps and their instances.
    Viewer,
    /// Reads events, requests, the audit log, users and tokens.
    Auditor,
    /// Visits the routes that have a login, and reads nothing.
    Visitor,
}

impl TokenRole {
    /// All roles, the most privileged first.
    pub const ALL: [Self; 7] = [
        Self::Owner,
        Self::Admin,
        Self::Operator,
        Self::Developer,
        Self::Viewer,
        Self::Auditor,
        Self::Visitor,
    ];

    /// The name of the role in the API and on the command line.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Owner => "owner",
            Self::Admin => "admin",
            Self::Operator => "operator",
            Self::Developer => "developer",
            Self::Viewer => "viewer",
            Self::Auditor => "auditor",
            Self::Visitor => "visitor",
        }
    }
}

impl fmt::Display for TokenRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for TokenRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names = Self::ALL.map(Self::as_str).join(", ");
        Self::ALL.into_iter().find(|role| role.as_str() == text).ok_or(format!("expected one of {names}"))
    }
}
