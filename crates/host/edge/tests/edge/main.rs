//! The edge on real sockets: real TLS clients and servers, plans from a simulated control plane,
//! and failures of each of them.

mod fixture;

mod connection_failures;
mod http;
mod plans;
mod ports;
mod routing;
mod start_stop;
mod udp;
