//! The HTTP API from outside: a real listener on loopback, the real client or bare requests, a core
//! over a log in memory whose disk the test holds in its hand.

mod test_server;

mod access;
mod adoption;
mod audit;
mod certificates;
mod config;
mod config_rollouts;
mod console;
mod events;
mod fake_oidc_provider;
mod guarded_actions;
mod logs;
mod many_nodes;
mod nodes;
mod oidc;
mod placement;
mod ports;
mod proxies;
mod reads;
mod roles;
mod secrets;
mod server;
mod sessions;
mod system;
mod tls;
mod users;
mod volumes;
mod webhooks;
mod writes;
