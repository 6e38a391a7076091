//! Several hosts in network namespaces, with real containers, WireGuard, and partitions made with nftables.
//!
//! Needs root and the packages of `make setup`.

mod confinement;
mod drain;
mod edges;
mod host_loss;
mod instances;
mod joining;
mod leader_loss;
mod multi_host_cluster;
mod overlay;
mod partitions;
mod replace_server;
mod servers;
