//! Black-box tests of the HTTP API: a real listener on loopback, the real client or raw requests, and a core
//! over an in-memory log whose durability the test controls.

mod test_server;

mod access;
mod adoption;
mod audit;
mod certificates;
mod config;
mod config_rollouts;
mod console;
mod console_activity;
mod events;
mod exec;
mod fake_oidc_provider;
mod generated_hosts;
mod guarded_actions;
mod logs;
mod many_nodes;
mod microvms;
mod node_access;
mod nodes;
mod oidc;
mod placement;
mod ports;
mod previews;
mod proxies;
mod pushed_images;
mod quotas;
mod reads;
mod roles;
mod scopes;
mod secrets;
mod server;
mod sessions;
mod system;
mod tls;
mod users;
mod volumes;
mod webhooks;
mod writes;
