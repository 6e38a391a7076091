//! The handlers of configuration: namespaces, values, schemas, history, and reviewed changes.
//!
//! Decisions are made in the domain; `from_api` and `holdfast_server_services::config_to_api` convert between it and
//! the API.

mod change_to_api;
mod changes;
pub mod documents;
mod edits;
pub mod from_api;
pub mod namespace_requests;
mod namespaces;
mod next_steps;
mod releases;
mod reveal;
mod rollouts;
mod schema;
mod search;
mod value_filter;
pub mod values;
mod watch;

pub use holdfast_server_http::handlers;
use holdfast_server_http::{guarded_action::guarded, read::read, router::custom, write::write};

handlers! {
    NODE_CONFIG: custom(watch::of_node),
    NODE_CONFIG_HEARD: custom(rollouts::report_of_node),
    CONFIG_WATCH: custom(watch::watch),
    NAMESPACES: read(namespaces::list),
    NAMESPACE_CREATE: write(namespaces::create),
    NAMESPACE: read(namespaces::show),
    NAMESPACE_SET: write(namespaces::set),
    NAMESPACE_DELETE: guarded(namespaces::delete),
    NAMESPACE_SCHEMA: read(schema::show),
    NAMESPACE_SCHEMA_SET: guarded(schema::set),
    VALUES: custom(values::list),
    VALUES_WRITE: write(values::write),
    ALL_VALUES: read(search::find),
    VALUE: custom(values::show),
    VALUE_PUT: custom(values::put),
    VALUE_DELETE: custom(values::delete),
    VALUE_EXPLAIN: read(values::explain),
    VALUE_HISTORY: read(releases::versions),
    VALUE_REVEAL: write(reveal::reveal_value),
    PUBLICATIONS: read(releases::list),
    COMPARE: read(releases::compare),
    CONFIG_ROLLBACK: write(releases::rollback),
    CONFIG_ROLLOUT: read(rollouts::show),
    CONFIG_ROLLOUT_STEP: write(rollouts::step),
    CONFIG_ROLLOUT_WRITE: write(rollouts::write),
    CONFIG_STAGES: write(rollouts::stages),
    CHANGE_ROLLOUT: write(changes::publish_in_stages),
    CONFIG_CLIENTS: read(rollouts::clients),
    CONFIG_CLIENT_HEARD: custom(rollouts::report),
    DRAFT: write(changes::draft),
    CHANGES: read(changes::list),
    CHANGE: custom(changes::show),
    CHANGE_EDIT: write(changes::edit),
    CHANGE_SUBMIT: write(changes::submit),
    CHANGE_COMMENT: write(changes::comment),
    CHANGE_APPROVE: write(changes::approve),
    CHANGE_REJECT: write(changes::reject),
    CHANGE_WITHDRAW: write(changes::withdraw),
    CHANGE_SCHEDULE: write(changes::schedule),
    CHANGE_PUBLISH: write(changes::publish),
    CHANGE_BREAK_GLASS: guarded(changes::break_glass),
}
