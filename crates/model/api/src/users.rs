//! Users of an org and their sessions.

use crate::{
    RoleRow, TokenRole,
    pagination::{Cell, Column, Listed},
};
use holdfast_types::{DurationMs, Name, PersonId, RoleScope, Timestamp, TokenId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A password. It is redacted in debug output.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Password(String);

impl Password {
    /// Wraps the text of a password.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The text itself, to be hashed.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(…)")
    }
}

/// The request to log in with a name and a password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginRequest {
    /// The name of the user who logs in.
    pub name: String,
    /// The password of that user.
    pub password: Password,
    /// A code of the user's authenticator app, or a recovery code. A user with a second factor needs one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<Password>,
    /// The id of a new second factor, which `code` confirms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enrolment: Option<String>,
}

impl LoginRequest {
    /// A login without a code.
    pub fn new(name: impl Into<String>, password: Password) -> Self {
        Self { name: name.into(), password, code: None, enrolment: None }
    }
}

/// A session. Its secret is in the cookie of this response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LoginAnswer {
    /// The id of the user who logged in.
    pub person: PersonId,
    /// The name of the user who logged in.
    pub name: Name,
    /// The user's highest role.
    pub role: TokenRole,
    /// The org that the user belongs to.
    #[serde(default)]
    pub org: Option<Name>,
    /// To be sent with every request, in the header `Holdfast-Csrf`: the cookie is not valid without it.
    pub csrf: String,
    /// The time without requests after which the session ends.
    pub idle: DurationMs,
    /// When the session expires, regardless of use.
    pub ends: Timestamp,
    /// The recovery codes, if this login has confirmed a new second factor. They are in this answer only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recovery_codes: Vec<Password>,
}

/// The request to add a user to an org.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PersonRequest {
    /// The login name, unique on the server.
    pub name: Name,
    /// The role that the new user gets.
    pub role: TokenRole,
    /// The scopes of the role, as in `env:main/shop/staging`. By default the caller's org and, in the first org, the
    /// cluster if the caller may grant that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub on: Vec<RoleScope>,
    /// The password. Omit it for a user who logs in only through a provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<Password>,
}

/// An identity at an OpenID provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PersonIdentity {
    /// The provider's issuer URL, exactly as the provider reports it.
    pub issuer: String,
    /// The `sub` claim. Not a name or an email address, which can be reassigned.
    pub subject: String,
}

/// Change a user's role, password or both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PersonChange {
    /// The new role, on all scopes of a user who has one role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<TokenRole>,
    /// The new password. Sessions opened with the old one end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<Password>,
}

/// Delete a user, and keep some of the tokens that this user has made.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PersonRemoval {
    /// The tokens that go on working. The deleted user may still know their secrets.
    #[serde(default)]
    pub hand_over: Vec<TokenId>,
    /// The user with whom they end from now on. Absent means the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<Name>,
}

/// A user of an org.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PersonRow {
    /// The user's id, as events name it.
    pub id: PersonId,
    /// The name with which the user logs in.
    pub name: Name,
    /// The user's highest role.
    pub role: TokenRole,
    /// The user's roles on the scopes where the caller may read them.
    #[serde(default)]
    pub roles: Vec<RoleRow>,
    /// The org that the user belongs to.
    pub org: Name,
    /// The time at which the user was added.
    pub added: Timestamp,
    /// The number of valid tokens.
    pub tokens: u64,
    /// Whether the user has a password.
    #[serde(default)]
    pub password: bool,
    /// Whether a login by password needs a code too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub second_factor: bool,
    /// The linked OpenID identity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<PersonIdentity>,
}

/// Change the caller's own password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PasswordChange {
    /// The user's present password, which authorises the change.
    pub current: Password,
    /// The password that replaces it.
    pub password: Password,
}

impl Listed for PersonRow {
    const EMPTY: &'static str = "no users; create one with: holdfast users create NAME --role ROLE";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Name", |user, _| Cell::text(&user.name)),
        ("Role", |user, _| Cell::text(user.role)),
        ("On", |user, _| RoleRow::scopes(&user.roles, user.role)),
        ("Logs in with", |user, _| {
            let identity =
                user.identity.as_ref().map(|linked| format!("{} at {}", linked.subject, linked.issuer));
            let password = if user.second_factor { "password and second factor" } else { "password" };
            let ways = user.password.then(|| password.to_owned()).into_iter().chain(identity);
            Cell::text(ways.collect::<Vec<_>>().join(", "))
        }),
        ("Tokens", |user, _| Cell::text(user.tokens)),
        ("Created", |user, _| Cell::Time(user.added)),
        ("Id", |user, _| Cell::id(user.id)),
    ];

    fn wide_columns(_: &[Self]) -> &'static [&'static str] {
        &["Created", "Id"]
    }
}
