//! What all parts of the agent need of their host: its programs, processes and control groups, its capacity and disk,
//! its user ids and user namespaces, the paths of the agent's files, and the shares of tenants.

pub mod blocking;
pub mod boot;
pub mod capacity;
pub mod cgroup;
pub mod cleanup;
pub mod command;
pub mod detached;
pub mod disk_pressure;
pub mod disk_reserve;
pub mod helper;
pub mod id_ranges;
pub mod kernel_file;
pub mod paths;
pub mod pidfd;
pub mod preflight;
pub mod start_and_reconcile_limits;
pub mod started;
pub mod tenant;
pub mod usage;
pub mod user_namespace;
