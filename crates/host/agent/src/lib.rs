//! The host agent: it runs the instances of its plan, also without the control plane.
//!
//! A plan is stored on disk before it is applied. The reconciler compares it with the instances on the machine. Each
//! instance has a supervisor, which starts, probes, restarts and stops it. Changes are reported to the control plane
//! through a durable journal.
//!
//! Instances are containers of `runc`, or microVMs in such containers, each with a monitor (`conmon`).
//! They keep running when the agent ends, and the next
//! agent with the same data directory adopts them. After a reboot the agent starts them again from the stored plan.
//!
//! Stored data has five layers, and each imports only those before it: `volumes`, `volume_jobs`, `volume_moves`,
//! `databases` and `volume_workers`.
//!
//! Images, the network, logs and the host have crates of their own: `holdfast_agent_images` and its neighbours.

mod agent;
mod builds;
mod config;
mod config_files;
mod control_link;
mod databases;
mod exec_sessions;
#[cfg(test)]
mod fixtures;
mod instance;
mod kept_layers;
#[cfg(test)]
mod live;
mod metrics;
mod probe;
mod runtime;
mod secrets;
mod sleep;
mod state;
mod volume_jobs;
mod volume_moves;
mod volume_workers;
mod volumes;

pub use agent::{Agent, StartError};
pub use builds::BuildConfig;
pub use config::Config;
pub use control_link::ControlLink;
pub use holdfast_agent_host::{
    capacity::capacity,
    preflight::{PreflightError, preflight},
};
pub use holdfast_agent_logs::{Receiver, UnknownReceiver};
pub use holdfast_agent_network::{
    dns::resolve,
    firewall::is_firewalled,
    host_firewall_check::{OutboundStatus, check_outbound},
    ipam::{RangeError, address_overlap, host_networks},
    overlay::{OVERLAY_RETRY, Overlay, OverlayConfig, SilentHosts},
};
pub use holdfast_guest::shared::archive;
pub use runtime::{MicroVmConfig, UserNamespaceError, WithoutUserNamespaces, check_user_namespaces};
pub use state::{journal::JournalError, plan_store::OpenError};
