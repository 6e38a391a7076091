//! Registry logins.

use crate::{
    SecretText,
    pagination::{Cell, Column, Listed},
};
use holdfast_types::{EnvId, Timestamp, registry::Credential};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An org's login for all images from a registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RegistryLoginRequest {
    /// Host, and port if it has one: `registry.example:5000`; `docker.io` for Docker Hub.
    pub registry: String,
    /// The user; `<token>` if the password is an identity token.
    pub username: String,
    /// The password, or a token.
    pub password: SecretText,
}

/// A registry at which an org is logged in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RegistryRow {
    /// The host of the registry, with its port if it has one.
    pub registry: String,
    /// The user name at the registry.
    pub username: String,
    /// The user or token that stored the login.
    pub by: String,
    /// The time at which the login was stored.
    pub at: Timestamp,
}

/// A node's request for the login to pull an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRegistryQuery {
    /// An environment that has an instance there.
    pub env: EnvId,
    /// The registry that the agent pulls the environment's image from.
    pub registry: String,
}

/// The login of an org, for a node that pulls an image for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeRegistry {
    /// User and password; none if the org has none there.
    pub login: Option<Credential>,
}

impl Listed for RegistryRow {
    const EMPTY: &'static str =
        "no registry logins; log in with: holdfast registries login REGISTRY --username NAME";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Registry", |login, _| Cell::text(&login.registry)),
        ("User", |login, _| Cell::text(&login.username)),
        ("By", |login, _| Cell::text(&login.by)),
        ("Since", |login, _| Cell::Time(login.at)),
    ];
}
