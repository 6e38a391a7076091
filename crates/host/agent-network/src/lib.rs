//! The network of a host's instances: interfaces and addresses, the firewall, names, and the tunnels to other hosts.
//!
//! [`Network`] gives each instance an interface and keeps the firewall in line with the plan. [`dns`] resolves the names
//! of services, and [`overlay`] connects hosts; it has a plan of its own.

mod config;
mod conntrack;
pub mod dns;
pub mod edge_address;
pub mod firewall;
pub mod host_firewall_check;
pub mod ipam;
mod nat64;
mod network;
pub mod overlay;
mod rtnetlink;
mod tcp_prompt;
pub mod veth;

pub use config::NetworkConfig;
pub use network::Network;
