//! One module per resource of the API, with its handlers, and the table that says which handler answers which operation.

mod apply;
mod apps;
pub(crate) mod audit;
mod backups;
pub(crate) mod certificates;
mod channels;
pub(crate) mod cluster;
pub(crate) mod config;
mod deploys;
mod environments;
pub(crate) mod events;
pub(crate) mod images;
mod instances;
pub(crate) mod logs;
pub(crate) mod metrics;
mod nodes;
mod registries;
mod releases;
pub(crate) mod requests;
mod routes;
mod secrets;
pub(crate) mod sessions;
pub(crate) mod system;
mod tokens;
pub(crate) mod users;
pub(crate) mod webhooks;

use crate::http::{
    Http,
    guarded_action::guarded,
    openapi,
    read::read,
    router::{custom, handlers},
    write::write,
};
use axum::routing::{MethodFilter, MethodRouter};

handlers! {
    APPLY: custom(apply::apply),
    APPS: read(apps::list),
    APP: read(apps::show),
    APP_DELETE: guarded(apps::delete::app),
    ENVS: read(environments::list),
    ENV: read(environments::show),
    ENV_DELETE: guarded(apps::delete::environment),
    SCALE: write(environments::scale),
    RESTART: write(environments::restart),
    ROLLBACK: write(environments::rollback),
    DEPLOY: write(environments::deploy),
    RELEASES: read(releases::list),
    DEPLOYS: read(deploys::list),
    DEPLOY_ONE: read(deploys::show),
    INSTANCES: read(instances::list),
    EXPLAIN: read(environments::explain),
    SECRETS: read(secrets::list),
    SECRETS_SET: write(secrets::set),
    SECRETS_VERSIONS: read(secrets::versions),
    SECRETS_ROLLBACK: write(secrets::rollback),
    SECRETS_REVEAL: write(secrets::reveal),
    ROUTES: read(routes::list),
    CERTIFICATES: read(certificates::list),
    CERTIFICATE_UPLOAD: write(certificates::upload),
    CERTIFICATE_RENEW: write(certificates::renew),
    CERTIFICATE_DELETE: guarded(certificates::delete),
    ENV_LOGS: custom(logs::list),
    LOGS: custom(logs::logs),
    NODES: read(nodes::list),
    IMAGES: read(images::list),
    NODE_DRAIN: write(nodes::drain),
    NODE_ACTIVATE: write(nodes::activate),
    NODE_DISABLE: guarded(nodes::remove::disable),
    NODE_REMOVE: guarded(nodes::remove::remove),
    TOKENS: read(tokens::list),
    TOKEN_CREATE: write(tokens::create),
    TOKEN_REVOKE: write(tokens::revoke),
    JOIN_TOKENS: write(nodes::create_join_token),
    ENROL: custom(nodes::enrol),
    AGENT_STREAM: custom(nodes::plans::agent),
    EDGE_STREAM: custom(nodes::plans::edge),
    MASTER_KEY_ROTATE: custom(secrets::rotate_key),
    NODE_REGISTRY: custom(registries::of_node),
    NODE_CERTIFICATES: custom(certificates::of_node),
    NODE_SECRETS: custom(secrets::of_node),
    NODE_CONFIG: custom(config::watch::of_node),
    NODE_CONFIG_HEARD: custom(config::rollouts::report_of_node),
    LEASE: custom(nodes::reports::lease),
    REPORT: custom(nodes::reports::report),
    ASK: custom(logs::answer),
    EVENTS: custom(events::events),
    AUDIT: custom(audit::show),
    AUDIT_VERIFY: custom(audit::verify),
    CONFIG_WATCH: custom(config::watch::watch),
    REQUEST: read(requests::show),
    REQUEST_VOID: custom(requests::void),
    VIEWS: read(system::views),
    VIEW_REBUILD: custom(system::rebuild),
    CLUSTER: read(cluster::status),
    CLUSTER_JOIN_TOKENS: custom(cluster::join_token),
    CLUSTER_PROMOTE: custom(cluster::promote),
    CLUSTER_HANDOVER: custom(cluster::handover),
    CLUSTER_FENCE: custom(cluster::fence),
    CLUSTER_ADOPT: custom(cluster::adopt),
    CLUSTER_REMOVE: custom(cluster::remove),
    CLUSTER_SNAPSHOT: custom(cluster::snapshot),
    CLUSTER_BACKUP: custom(backups::ask),
    HEALTH_LIVE: custom(system::live),
    HEALTH_READY: custom(system::ready),
    METRICS: custom(metrics::show),
    OPENAPI: custom(openapi::show),
    VERSION: custom(system::version),
    WHOAMI: read(system::whoami),
    OWN_PASSWORD: write(users::own_password),
    OWN_TOKENS: read(users::own_tokens),
    OWN_TOKEN_CREATE: write(users::own_token),
    OWN_TOKEN_REVOKE: write(users::revoke_own),
    LOGIN: custom(sessions::login),
    LOGOUT: custom(sessions::logout),
    MEMBERS: read(users::list),
    MEMBER_ADD: write(users::create),
    MEMBER_SET: write(users::set),
    MEMBER_REMOVE: write(users::remove),
    MEMBER_LINK: write(users::link),
    MEMBER_UNLINK: write(users::unlink),
    NAMESPACES: read(config::namespaces::list),
    NAMESPACE_CREATE: write(config::namespaces::create),
    NAMESPACE: read(config::namespaces::show),
    NAMESPACE_SET: write(config::namespaces::set),
    NAMESPACE_DELETE: guarded(config::namespaces::delete),
    NAMESPACE_SCHEMA: read(config::schema::show),
    NAMESPACE_SCHEMA_SET: guarded(config::schema::set),
    VALUES: custom(config::values::list),
    VALUES_WRITE: write(config::values::write),
    ALL_VALUES: read(config::search::find),
    VALUE: custom(config::values::show),
    VALUE_PUT: custom(config::values::put),
    VALUE_DELETE: custom(config::values::delete),
    VALUE_EXPLAIN: read(config::values::explain),
    VALUE_HISTORY: read(config::releases::versions),
    VALUE_REVEAL: write(secrets::reveal_value),
    PUBLICATIONS: read(config::releases::list),
    COMPARE: read(config::releases::compare),
    CONFIG_ROLLBACK: write(config::releases::rollback),
    CONFIG_ROLLOUT: read(config::rollouts::show),
    CONFIG_ROLLOUT_STEP: write(config::rollouts::step),
    CONFIG_ROLLOUT_WRITE: write(config::rollouts::write),
    CONFIG_STAGES: write(config::rollouts::stages),
    CHANGE_ROLLOUT: write(config::changes::publish_in_stages),
    CONFIG_CLIENTS: read(config::rollouts::clients),
    CONFIG_CLIENT_HEARD: custom(config::rollouts::report),
    REGISTRIES: read(registries::list),
    REGISTRY_LOGIN: write(registries::log_in),
    REGISTRY_LOGOUT: write(registries::log_out),
    WEBHOOKS: read(webhooks::list),
    WEBHOOK_CREATE: custom(webhooks::create),
    WEBHOOK_DELETE: write(webhooks::delete),
    WEBHOOK_KEY: custom(webhooks::change_key),
    WEBHOOK_TEST: write(webhooks::test),
    WEBHOOK_RETRY: write(webhooks::retry),
    WEBHOOK_DELIVERIES: read(webhooks::deliveries),
    CHANNELS: read(channels::list),
    CHANNEL_CREATE: write(channels::create),
    CHANNEL_TEST: write(channels::test),
    CHANNEL_DELETE: guarded(channels::delete),
    DRAFT: write(config::changes::draft),
    CHANGES: read(config::changes::list),
    CHANGE: custom(config::changes::show),
    CHANGE_EDIT: write(config::changes::edit),
    CHANGE_SUBMIT: write(config::changes::submit),
    CHANGE_COMMENT: write(config::changes::comment),
    CHANGE_APPROVE: write(config::changes::approve),
    CHANGE_REJECT: write(config::changes::reject),
    CHANGE_WITHDRAW: write(config::changes::withdraw),
    CHANGE_SCHEDULE: write(config::changes::schedule),
    CHANGE_PUBLISH: write(config::changes::publish),
    CHANGE_BREAK_GLASS: guarded(config::changes::break_glass),
}
