//! How many connections an edge holds, and how it and the firewall recognise each other's sockets and routes.

/// The default limit of concurrent connections of an edge.
pub const EDGE_CONNECTIONS: usize = 8192;
/// A ClientHello: more than this before the server name is known closes the connection.
pub const CLIENT_HELLO_BYTES: usize = 8 << 10;
/// What an edge marks its listening sockets with (`SO_MARK`): the firewall of instances lets connections to
/// them pass like all others. It has none of the bits that kube-proxy, Cilium and Tailscale use.
pub const EDGE_MARK: u32 = 0x4800_0000;
/// The metric of the *unreachable* routes to an agent's instances, with which connections fail immediately while one is
/// down. Edges on its machine know the instances' IPv4 range by it.
pub const INSTANCE_ROUTE_METRIC: u32 = 8192;
