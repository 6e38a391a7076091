//! Where a connection came in and how it ended, as the metrics label it.

/// The listener that accepted a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The listener for TLS, shared by all routes with a server name.
    Tls,
    /// The port of one TCP route.
    Tcp(u16),
    /// The listener for plain HTTP.
    Http,
}

/// How a connection ended: the `result` label of the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Relayed, and ended by the client first.
    ClientClosed,
    /// Relayed, and ended by the backend first.
    BackendClosed,
    /// Refused: all slots are taken, and its address or environment has the most.
    OverBound,
    /// The first bytes were not a valid ClientHello or PROXY header.
    NotTls,
    /// The ClientHello had no usable name.
    NoName,
    /// The ClientHello was too long.
    HelloTooLong,
    /// The ClientHello or PROXY header did not come in time.
    HelloTooSlow,
    /// The client left before the server name was known.
    ClientLeft,
    /// No route has the name or port.
    NoRoute,
    /// The client is outside of the route's `allow_from`, or its proxy is no longer trusted.
    NotAllowed,
    /// The route has no backend.
    NoBackend,
    /// All backends of the route refused.
    BackendsFailed,
    /// Closed because the edge stopped.
    Stopped,
    /// The TLS handshake of an HTTP route failed, as it does while the host has no certificate.
    HandshakeFailed,
    /// The edge has served HTTP on it.
    HttpClosed,
    /// Relayed, and reset because the host of its backend did not answer.
    HostSilent,
    /// Closed to make room for another client or environment.
    Evicted,
}

impl Outcome {
    /// All outcomes, in the order of the metrics.
    pub const ALL: [Self; 17] = [
        Self::ClientClosed,
        Self::BackendClosed,
        Self::OverBound,
        Self::NotTls,
        Self::NoName,
        Self::HelloTooLong,
        Self::HelloTooSlow,
        Self::ClientLeft,
        Self::NoRoute,
        Self::NotAllowed,
        Self::NoBackend,
        Self::BackendsFailed,
        Self::Stopped,
        Self::HandshakeFailed,
        Self::HttpClosed,
        Self::HostSilent,
        Self::Evicted,
    ];

    /// The value in the metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ClientClosed => "client_closed",
            Self::BackendClosed => "backend_closed",
            Self::OverBound => "over_bound",
            Self::NotTls => "not_tls",
            Self::NoName => "no_name",
            Self::HelloTooLong => "hello_too_long",
            Self::HelloTooSlow => "hello_too_slow",
            Self::ClientLeft => "client_left",
            Self::NoRoute => "no_route",
            Self::NotAllowed => "not_allowed",
            Self::NoBackend => "no_backend",
            Self::BackendsFailed => "backends_failed",
            Self::Stopped => "stopped",
            Self::HandshakeFailed => "handshake_failed",
            Self::HttpClosed => "http_closed",
            Self::HostSilent => "host_silent",
            Self::Evicted => "evicted",
        }
    }
}
