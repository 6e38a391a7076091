//! The HTTP API from outside: a real listener on loopback, the real client or bare requests, a core
//! over a log in memory whose disk the test holds in its hand.

mod world;

mod access;
mod acts;
mod adoption;
mod audit;
mod certificates;
mod config;
mod events;
mod issuer;
mod logs;
mod many_nodes;
mod nodes;
mod oidc;
mod operate;
mod people;
mod placement;
mod ports;
mod proxies;
mod reads;
mod roles;
mod secrets;
mod server;
mod sessions;
mod staged;
mod tls;
mod volumes;
mod web;
mod webhooks;
mod writes;
