//! The web console in a real Chromium, against real servers: what a user sees, and that nothing runs without
//! confirmation.
//!
//! Needs root, `chromium`, `chromium-driver`, `target/tools/axe.min.js` and `target/tools/provider`, all of
//! which `make setup` brings; without them it fails and says so. `UPDATE_IMAGES=1` keeps pictures in `docs/images`.

pub mod driver;
mod fixture;

mod change_workflow;
mod config;
mod deletions;
mod deploys;
mod navigation;
mod oidc_login;
mod promotion;
mod same_host;
mod tls;
