//! Black-box tests of the HTTP API: a real listener on loopback, the real client or raw requests, and a core
//! over an in-memory log whose durability the test controls.

#![expect(clippy::result_large_err, reason = "tests take the problem of a refusal apart")]

pub mod test_server;

mod access;
mod adoption;
mod audit;
mod certificates;
mod channels;
mod config;
mod config_rollouts;
mod console;
mod console_activity;
mod console_deploys;
mod console_graphs;
mod console_hosts;
mod console_logs;
mod console_overview;
mod console_settings;
mod console_terminal;
mod events;
mod exec;
mod fake_oidc_provider;
mod front_door;
mod generated_hosts;
mod guarded_actions;
mod incidents;
mod indirect_access;
mod logs;
mod many_nodes;
mod memory_caps;
mod microvms;
mod node_access;
mod nodes;
mod oidc;
mod pings_and_deltas;
mod placement;
mod ports;
mod previews;
mod proportional_work;
mod proxies;
mod pushed_images;
mod quotas;
mod reads;
mod reference_page;
mod roles;
mod route_passwords;
mod scopes;
mod second_factor;
mod secrets;
mod server;
mod sessions;
mod system;
mod tls;
mod undone_changes;
mod users;
mod volumes;
mod webhooks;
mod writes;
