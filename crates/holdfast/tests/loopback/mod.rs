//! Real servers on loopback ports, with fake agents, an app that never runs, and a proxy that cuts connections.

mod cluster;
pub mod fake_agent;
pub mod proxy;
pub mod shop;

pub use cluster::LoopbackCluster;

use holdfast_types::Name;

pub fn name(text: &str) -> Name {
    text.parse().expect("a name")
}
