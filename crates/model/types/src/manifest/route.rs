//! Routes as a manifest declares them.

use super::{
    BasicAuth, ClientRange, Manifest, Process, RedirectTarget, RouteRules, SleepAnswer, is_default, is_yes,
    yes,
};
use crate::{
    ByteSize, DurationMs, HostName, HostPattern, Name, PathPrefix,
    manifest::route_default_limits::{
        HTTP_BODY, HTTP_CLIENT_WAIT, HTTP_RESPONSE_WAIT, HTTP_ROUTE_CONNECTIONS, HTTP_STREAM_IDLE,
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};
use std::collections::BTreeSet;

/// A route to a process, or a redirect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Route {
    /// The name that clients ask for; `tls` needs one. For `http` it may be a wildcard, and absent means a generated name
    /// below the operator's domain. It may be an international name.
    #[serde(default)]
    pub host: Option<HostPattern>,
    /// For `http`: the paths that it serves. The longest prefix of a host wins.
    #[serde(default, skip_serializing_if = "PathPrefix::is_root")]
    pub path: PathPrefix,
    /// The process that answers. A redirect has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<Name>,
    /// For `http`, instead of `process`: the host or URL that clients are sent to. The path below `path`, and the query,
    /// are appended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirect_to: Option<RedirectTarget>,
    /// The addresses and networks of the clients that it serves; absent means all. A range admits no instances of other
    /// environments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_from: Option<BTreeSet<ClientRange>>,
    /// For `http`: the user name and the secret with the password that clients must give; absent means none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basic_auth: Option<BasicAuth>,
    /// For `http`: whether visitors must log in as users who have a role for this environment.
    #[serde(default, skip_serializing_if = "is_default")]
    pub login: bool,
    /// With `login`: the paths that need no login, each with all paths below it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub public_paths: BTreeSet<PathPrefix>,
    /// For `http`: the paths that neither wake a sleeping app nor keep it awake.
    #[serde(default, skip_serializing_if = "is_default")]
    pub while_asleep: Vec<SleepAnswer>,
    /// The name or number of its port; absent means the process's only port, else the only TCP port that its image
    /// exposes.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "name_or_number")]
    #[schemars(extend("type" = ["string", "integer"]))]
    pub port: Option<Name>,
    /// How connections find the route. Absent means `tcp` with `listen`, `tls` with `proxy_protocol` or if it is
    /// deployed so, else `http`.
    #[serde(default)]
    pub mode: Option<RouteMode>,
    /// For `tcp` and `udp`: the port that edges listen on.
    #[serde(default)]
    pub listen: Option<u16>,
    /// For `tls` and `tcp`: whether backends get the client's address in a PROXY protocol header.
    #[serde(default)]
    pub proxy_protocol: ProxyProtocol,
    /// The limits and options of an `http` route.
    #[serde(default, skip_serializing_if = "is_default")]
    pub http: HttpOptions,
}

/// Reads `"http"`, or `8080` as the name `"8080"`.
fn name_or_number<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Name>, D::Error> {
    match serde_json::Value::deserialize(from)? {
        serde_json::Value::Null => Ok(None),
        serde_json::Value::String(name) => name.parse().map(Some).map_err(de::Error::custom),
        other => match other.to_string().parse::<std::num::NonZeroU16>() {
            Ok(number) => number.to_string().parse().map(Some).map_err(de::Error::custom),
            Err(_) => Err(de::Error::custom("expected the name of a port, or a number from 1 to 65535")),
        },
    }
}

impl Route {
    /// A route with nothing else declared.
    pub fn new(mode: RouteMode, process: Name, port: Name) -> Self {
        Self {
            host: None,
            path: PathPrefix::default(),
            process: Some(process),
            redirect_to: None,
            allow_from: None,
            basic_auth: None,
            login: false,
            public_paths: BTreeSet::new(),
            while_asleep: Vec::new(),
            port: Some(port),
            mode: Some(mode),
            listen: None,
            proxy_protocol: ProxyProtocol::Off,
            http: HttpOptions::default(),
        }
    }

    /// The route's mode, or the default. Releases store the mode of every route.
    pub fn mode(&self) -> RouteMode {
        self.mode.unwrap_or(match (&self.host, self.listen) {
            (None, Some(_)) => RouteMode::Tcp,
            _ if self.proxy_protocol != ProxyProtocol::Off => RouteMode::Tls,
            _ => RouteMode::Http,
        })
    }

    /// Whether this process answers.
    pub fn leads_to(&self, process: &Name) -> bool {
        self.process.as_ref() == Some(process)
    }

    /// What edges do before they look for a backend.
    pub fn rules(&self) -> RouteRules {
        RouteRules {
            allow_from: self.allow_from.clone(),
            basic_auth: self.basic_auth.clone(),
            redirect_to: self.redirect_to.clone(),
            login: self.login,
            public_paths: self.public_paths.clone(),
            while_asleep: self.while_asleep.clone(),
        }
    }

    /// Gives it the ranges, the password and the login of `rules`.
    pub fn set_restrictions(&mut self, rules: RouteRules) {
        self.allow_from = rules.allow_from;
        self.basic_auth = rules.basic_auth;
        self.login = rules.login;
        self.public_paths = rules.public_paths;
    }

    /// Whether it has a key that version 1.0 does not know.
    pub fn is_new_in_1_1(&self) -> bool {
        self.rules().is_new_in_1_1() || !self.http.compress
    }

    /// Whether it is an HTTP route that has no name yet. A release has none of these.
    pub fn needs_host(&self) -> bool {
        self.host.is_none() && self.mode() == RouteMode::Http
    }

    /// What edges listen for; `None` if the route lacks what its mode needs.
    pub fn key(&self) -> Option<RouteMatch> {
        Some(match self.mode() {
            RouteMode::Tls => RouteMatch::Tls { host: self.host.as_ref()?.exact()? },
            RouteMode::Tcp => RouteMatch::Tcp { listen: self.listen? },
            RouteMode::Udp => RouteMatch::Udp { listen: self.listen? },
            RouteMode::Http => RouteMatch::Http { host: self.host.clone()?, path: self.path.clone() },
        })
    }
}

impl Manifest {
    /// The process that a route leads to.
    pub fn process_of(&self, route: &Route) -> Option<&Process> {
        self.processes.get(route.process.as_ref()?)
    }
}

/// The way in which connections find a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RouteMode {
    /// Connections are routed by server name, and TLS is passed through.
    Tls,
    /// The route has a TCP port of its own.
    Tcp,
    /// Each request by its host and path; TLS ends at the edge.
    Http,
    /// Datagrams, by a port of its own.
    Udp,
}

/// Whether a PROXY protocol header goes before a connection's own bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ProxyProtocol {
    /// Connections begin without a PROXY header.
    #[default]
    Off,
    /// A header of version 2.
    V2,
    /// A header of version 1, for servers that do not read the second.
    V1,
}

/// Limits and options of an HTTP route. Each edge applies them on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct HttpOptions {
    /// The largest request body; a larger one gets 413.
    pub max_body: ByteSize,
    /// Requests and WebSockets in progress; further ones get 503.
    pub max_connections: u32,
    /// How long the app may take to begin its response after the last byte of the request; then 504. A draining instance
    /// gets as long to finish its requests.
    pub timeout: DurationMs,
    /// How long a client may pause while it sends a request body; then 408.
    pub client_timeout: DurationMs,
    /// How long a response, WebSocket or gRPC call may be without data in both directions.
    pub idle_timeout: DurationMs,
    /// Whether a client stays with one instance: by a cookie, or without one by its address.
    #[serde(skip_serializing_if = "is_default")]
    pub sticky: bool,
    /// Whether the app gets paths without the route's `path`, and that in `X-Forwarded-Prefix`.
    #[serde(skip_serializing_if = "is_default")]
    pub strip_path: bool,
    /// Whether the edge receives a request's whole body before an HTTP/1 app gets it, with a length. If not, it is streamed.
    #[serde(skip_serializing_if = "is_yes", default = "yes")]
    #[schemars(!skip_serializing_if)]
    pub buffer_requests: bool,
    /// Whether plain HTTP is redirected to HTTPS. If not, the app serves both.
    #[serde(skip_serializing_if = "is_yes", default = "yes")]
    #[schemars(!skip_serializing_if)]
    pub redirect: bool,
    /// The `max-age` of `Strict-Transport-Security`; absent means that the edge sets no such header.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hsts: Option<DurationMs>,
    /// Whether each request adds a line to the app's logs.
    #[serde(skip_serializing_if = "is_default")]
    pub access_log: bool,
    /// Whether the edge compresses responses with zstd or gzip, unless the app has done so.
    #[serde(skip_serializing_if = "is_yes", default = "yes")]
    #[schemars(!skip_serializing_if)]
    pub compress: bool,
}

impl Default for HttpOptions {
    fn default() -> Self {
        Self {
            max_body: HTTP_BODY,
            max_connections: HTTP_ROUTE_CONNECTIONS,
            timeout: HTTP_RESPONSE_WAIT,
            client_timeout: HTTP_CLIENT_WAIT,
            idle_timeout: HTTP_STREAM_IDLE,
            sticky: false,
            strip_path: false,
            buffer_requests: true,
            redirect: true,
            hsts: None,
            access_log: false,
            compress: true,
        }
    }
}

/// The host name, path or port by which a connection finds its route.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RouteMatch {
    /// By the server name in the ClientHello, on the edge's TLS listener; passed through untouched.
    Tls {
        /// The name, lower case.
        host: HostName,
    },
    /// The route has a TCP port of its own.
    Tcp {
        /// The port the edge listens on.
        listen: u16,
    },
    /// Each request by its host and path, on the edge's TLS and HTTP listeners.
    Http {
        /// The host, or a wildcard.
        host: HostPattern,
        /// The prefix that the path of a request must have.
        path: PathPrefix,
    },
    /// The route has a UDP port of its own.
    Udp {
        /// The port the edge listens on.
        listen: u16,
    },
}

impl RouteMatch {
    /// The mode that a manifest declares for such a route.
    pub const fn mode(&self) -> RouteMode {
        match self {
            Self::Tls { .. } => RouteMode::Tls,
            Self::Tcp { .. } => RouteMode::Tcp,
            Self::Http { .. } => RouteMode::Http,
            Self::Udp { .. } => RouteMode::Udp,
        }
    }

    /// Whether this HTTP route matches every request that another one does.
    pub fn covers(&self, other: &Self) -> bool {
        let (Self::Http { host: wide, path: prefix }, Self::Http { host, path }) = (self, other) else {
            return false;
        };
        wide.covers(host.as_str()) && prefix.matches(path.as_str())
    }

    /// The port of a TCP or UDP route.
    pub const fn listen(&self) -> Option<u16> {
        match self {
            Self::Tcp { listen } | Self::Udp { listen } => Some(*listen),
            Self::Tls { .. } | Self::Http { .. } => None,
        }
    }

    /// The host of the route; `None` for a TCP or UDP route.
    pub fn host(&self) -> Option<HostPattern> {
        match self {
            Self::Tls { host } => Some(host.clone().into()),
            Self::Tcp { .. } | Self::Udp { .. } => None,
            Self::Http { host, .. } => Some(host.clone()),
        }
    }
}

impl std::fmt::Display for RouteMatch {
    /// What it is called outside: the host, or the port.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tls { host } => write!(f, "{host}"),
            Self::Tcp { listen } => write!(f, "port {listen}"),
            Self::Udp { listen } => write!(f, "port {listen}/udp"),
            Self::Http { host, path } if path.is_root() => write!(f, "{host}"),
            Self::Http { host, path } => write!(f, "{host}{path}"),
        }
    }
}
