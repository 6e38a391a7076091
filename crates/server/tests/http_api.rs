//! The HTTP API from outside: a real listener on loopback, the real client or bare requests, a core
//! over a log in memory whose disk the test holds in its hand.

#[path = "http_api/world.rs"]
mod world;

#[path = "http_api/access.rs"]
mod access;
#[path = "http_api/acts.rs"]
mod acts;
#[path = "http_api/adoption.rs"]
mod adoption;
#[path = "http_api/audit.rs"]
mod audit;
#[path = "http_api/certificates.rs"]
mod certificates;
#[path = "http_api/config/mod.rs"]
mod config;
#[path = "http_api/events.rs"]
mod events;
#[path = "http_api/issuer.rs"]
mod issuer;
#[path = "http_api/logs.rs"]
mod logs;
#[path = "http_api/many_nodes.rs"]
mod many_nodes;
#[path = "http_api/nodes.rs"]
mod nodes;
#[path = "http_api/oidc.rs"]
mod oidc;
#[path = "http_api/operate.rs"]
mod operate;
#[path = "http_api/people.rs"]
mod people;
#[path = "http_api/placement.rs"]
mod placement;
#[path = "http_api/ports.rs"]
mod ports;
#[path = "http_api/proxies.rs"]
mod proxies;
#[path = "http_api/reads.rs"]
mod reads;
#[path = "http_api/roles.rs"]
mod roles;
#[path = "http_api/secrets.rs"]
mod secrets;
#[path = "http_api/server.rs"]
mod server;
#[path = "http_api/sessions.rs"]
mod sessions;
#[path = "http_api/staged.rs"]
mod staged;
#[path = "http_api/tls.rs"]
mod tls;
#[path = "http_api/volumes.rs"]
mod volumes;
#[path = "http_api/web.rs"]
mod web;
#[path = "http_api/webhooks.rs"]
mod webhooks;
#[path = "http_api/writes.rs"]
mod writes;
