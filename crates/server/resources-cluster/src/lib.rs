//! The handlers of the cluster itself: its servers and nodes, their backups, health and metrics.

mod backups;
pub mod cluster;
pub mod incidents;
mod join_tokens;
mod metrics;
pub mod nodes;
pub mod problems;
mod recovery;
pub mod system;
mod upgrades;

pub use holdfast_server_http::handlers;
use holdfast_server_http::{guarded_action::guarded, openapi, read::read, router::custom, write::write};

handlers! {
    BACKUPS: read(recovery::show),
    NODES: read(nodes::list),
    NODE_DRAIN: write(nodes::drain),
    NODE_SETTINGS: write(nodes::configure),
    NODE_ACTIVATE: write(nodes::activate),
    NODE_ROTATE_KEY: write(nodes::overlay::rotate_key),
    NODE_DISABLE: guarded(nodes::remove::disable),
    NODE_REVOKE: guarded(nodes::revoke::revoke),
    NODE_CONFIRM_LOST: guarded(nodes::confirm_lost::confirm),
    NODE_REMOVE: guarded(nodes::remove::remove),
    JOIN_TOKENS: write(join_tokens::create),
    MACHINE_TOKENS: write(join_tokens::create_for_machine),
    ENROL: custom(nodes::enrol),
    NODE_STATUS: read(nodes::own),
    AGENT_STREAM: custom(nodes::plans::agent),
    EDGE_STREAM: custom(nodes::plans::edge),
    MASTER_KEY_ROTATE: custom(cluster::rotate_key),
    NODE_OVERLAY: custom(nodes::overlay::poll),
    NODE_OVERLAY_REPORT: custom(nodes::overlay::report),
    LEASE: custom(nodes::leases::renew),
    REPORT: custom(nodes::reports::report),
    VIEWS: read(system::views),
    VIEW_REBUILD: custom(system::rebuild),
    VIEWS_VERIFY: custom(system::verify_views),
    CLUSTER: read(cluster::status),
    CLUSTER_PROBLEMS: read(problems::of_cluster),
    PROBLEMS: read(problems::of_org),
    CLUSTER_JOIN_TOKENS: custom(cluster::join_token),
    CLUSTER_PROMOTE: custom(cluster::promote),
    CLUSTER_HANDOVER: custom(cluster::handover),
    CLUSTER_FENCE: custom(cluster::fence),
    CLUSTER_RESTORE_TAIL: custom(cluster::restore_tail),
    CLUSTER_ADOPT: custom(cluster::adopt),
    CLUSTER_REMOVE: custom(cluster::remove),
    CLUSTER_SNAPSHOT: custom(cluster::snapshot),
    CLUSTER_BACKUP: custom(backups::ask),
    UPGRADE: read(upgrades::status),
    UPGRADE_START: guarded(upgrades::start),
    UPGRADE_STOP: write(upgrades::stop),
    UPGRADE_FINALISE: guarded(upgrades::finalise),
    HEALTH_LIVE: custom(system::live),
    HEALTH_READY: custom(system::ready),
    METRICS: custom(metrics::show),
    OPENAPI: custom(openapi::show),
    VERSION: custom(system::version),
}
