//! Logins at routes ([`holdfast_types::visit`]).

use holdfast_types::{HostName, RouteId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a visitor wants to log in to. An edge writes this query, and anyone can change it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VisitQuery {
    /// The route that has asked for a login.
    pub route: RouteId,
    /// The host name in the browser.
    pub host: HostName,
    /// The port in the browser, unless it is the usual one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// SHA-256 of the browser's nonce, in hexadecimal.
    pub state: String,
}

/// A login at a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Visit {
    /// The URL at which the browser hands its ticket to an edge. It has a query already.
    pub url: String,
}

/// The signed statement that a visitor has logged in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VisitTicket {
    /// The ticket, as a server has made it.
    pub ticket: String,
}
