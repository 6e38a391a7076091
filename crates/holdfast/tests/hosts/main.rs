//! Several hosts in network namespaces, with real containers, WireGuard between them, and cuts by nftables.
//!
//! Needs root and the packages of `make setup`, and the image's program of `make app`.

#[allow(dead_code, reason = "the tests of the runbooks use more of it")]
#[path = "../runbooks/page.rs"]
mod page;
#[allow(dead_code, reason = "the tests of apps use more of it")]
#[path = "../apps/recipes.rs"]
mod recipes;

mod drain;
mod edges;
mod host_loss;
mod instances;
mod joining;
mod overlay;
mod partitions;
mod scene;
