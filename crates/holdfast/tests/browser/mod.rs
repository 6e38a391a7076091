//! The web console in a real Chromium, against real servers: what a user sees, and that nothing runs without
//! confirmation.
//!
//! Needs root, `chromium`, `chromium-driver`, `target/tools/axe.min.js` and `target/tools/provider`; `make
//! setup` installs the tools. `make pictures` saves screenshots to `docs/images`.

pub mod driver;
mod fixture;

mod change_workflow;
mod clicks;
mod config;
mod deletions;
mod front_door;
mod git;
mod navigation;
mod oidc_login;
mod pictures;
mod promotion;
mod readme;
mod same_host;
mod tls;
mod wrapping;
