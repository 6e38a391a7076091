//! Tokens, and the roles that they have.

use crate::state_label::{StateClass, StateLabel};
use crate::{
    RoleRow,
    pagination::{Cell, Column, Listed},
    roles::TokenRole,
};
use holdfast_types::{DurationMs, Name, RoleScope, Timestamp, TokenId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Create a token. Its secret is returned only once, in `result.secret`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// The name by which users and commands refer to the token.
    pub name: Name,
    /// The role that the token gets.
    pub role: TokenRole,
    /// The scopes of the role, as in `env:main/shop/staging`. By default the caller's org and, in the first org, the
    /// cluster if the caller may grant that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub on: Vec<RoleScope>,
    /// An org, as one more scope.
    #[serde(default)]
    pub org: Option<Name>,
    /// The time for which the token stays valid.
    pub expires_in: DurationMs,
    /// Makes it a service principal that may confirm only the listed guarded acts, as in `confirm:cluster.promote`.
    /// Omit it for an ordinary token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Vec<String>>,
}

/// An API token; its secret is never listed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenRow {
    /// The id of the token, as in `tok_…`.
    pub id: TokenId,
    /// The name by which users and commands refer to the token.
    pub name: Name,
    /// The token's highest role.
    pub role: TokenRole,
    /// The token's roles on the scopes where the caller may read them.
    #[serde(default)]
    pub roles: Vec<RoleRow>,
    /// The org that the token belongs to.
    pub org: Option<Name>,
    /// The time at which the token was created.
    pub created: Timestamp,
    /// The time at which the token expires; absent means never.
    pub expires: Option<Timestamp>,
    /// Whether the token was revoked.
    pub revoked: bool,
    /// The user who owns the token, if it is not a program's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<Name>,
    /// The user whose deletion revokes the token of a program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maker: Option<Name>,
    /// The token's scopes, if it is a service principal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scopes: Option<Vec<String>>,
}

/// Create a personal token. Its secret is returned only once, in `result.secret`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OwnTokenRequest {
    /// The name by which users and commands refer to the token.
    pub name: Name,
    /// The token's role, at most the caller's. Defaults to the caller's.
    #[serde(default)]
    pub role: Option<TokenRole>,
    /// The time for which the token stays valid.
    pub expires_in: DurationMs,
}

impl Listed for TokenRow {
    const EMPTY: &'static str = "no tokens";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Name", |token, _| Cell::text(&token.name)),
        ("Role", |token, _| Cell::text(token.role)),
        ("On", |token, _| RoleRow::scopes(&token.roles, token.role)),
        ("Owner", |token, _| match (&token.member, &token.scopes) {
            (Some(member), _) => Cell::text(member),
            (None, Some(scopes)) if scopes.is_empty() => Cell::text("service"),
            (None, Some(scopes)) => Cell::text(format!("service: {}", scopes.join(", "))),
            (None, None) => Cell::None,
        }),
        ("Made by", |token, _| token.maker.as_ref().map_or(Cell::None, Cell::text)),
        ("Created", |token, _| Cell::Time(token.created)),
        ("Expires", |token, _| token.expires.map_or(Cell::text("never"), Cell::Time)),
        ("State", |token, now| Cell::State(token.state(now))),
        ("Id", |token, _| Cell::id(token.id)),
    ];

    fn wide_columns(_: &[Self]) -> &'static [&'static str] {
        &["Made by", "Created"]
    }
}

impl TokenRow {
    /// Whether it is valid, and the deletion of this user would revoke it.
    pub fn ends_with(&self, user: &Name, now: Timestamp) -> bool {
        self.maker.as_ref() == Some(user) && self.state(now).class == StateClass::Good
    }

    /// Whether the token is accepted at this time.
    pub fn state(&self, now: Timestamp) -> StateLabel {
        match self.expires {
            _ if self.revoked => StateLabel { word: "revoked", class: StateClass::Bad },
            Some(end) if end <= now => StateLabel { word: "expired", class: StateClass::Bad },
            _ => StateLabel { word: "valid", class: StateClass::Good },
        }
    }
}
