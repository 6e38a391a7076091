//! One file per resource, named as in `api` and in the crates `resources-*`. Each page reads rows from the API and renders
//! them with a pure function; `ACTIONS` are its forms.

#[cfg(test)]
pub(crate) mod action_tests;
pub(crate) mod activity;
pub(crate) mod app;
pub(crate) mod apps;
mod attention;
pub(crate) mod audit;
pub(crate) mod certificates;
pub(crate) mod channels;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod events;
pub(crate) mod graphs;
pub(crate) mod incidents;
mod live_verdicts;
pub(crate) mod new_app;
mod node_diagram;
pub(crate) mod nodes;
pub(crate) mod overview;
mod period;
pub(crate) mod requests;
pub(crate) mod routes;
pub(crate) mod search;
mod second_factor;
pub(crate) mod tokens;
pub(crate) mod users;
pub(crate) mod views;
pub(crate) mod volumes;

use super::{Console, actions::Action, page_context::PageContext};
use axum::{Router, routing::get};
use holdfast_api::routes::NODES;
use maud::{Html, html};

/// All actions, with the path of their page in the menu.
pub(crate) static ACTIONS: &[(&str, &[Action])] = &[
    ("/apps", apps::ACTIONS),
    ("/", app::ACTIONS),
    ("/", app::deploys::ACTIONS),
    ("/", app::maintenance::ACTIONS),
    ("/", app::settings::ACTIONS),
    ("/", app::tasks::ACTIONS),
    ("/", app::variables::ACTIONS),
    ("/", app::git::ACTIONS),
    ("/", new_app::ACTIONS),
    ("/config", config::namespaces::LIST_ACTIONS),
    ("/config", config::namespaces::ACTIONS),
    ("/config", config::rollouts::ACTIONS),
    ("/config", config::rules::ACTIONS),
    ("/config", config::values::ACTIONS),
    ("/changes", config::changes::ACTIONS),
    ("/incidents", incidents::ACTIONS),
    ("/volumes", volumes::ACTIONS),
    ("/nodes", nodes::ACTIONS),
    ("/cluster", cluster::ACTIONS),
    ("/requests", requests::ACTIONS),
    ("/views", views::ACTIONS),
    ("/members", users::ACTIONS),
    ("/members", second_factor::ACTIONS),
    ("/tokens", tokens::ACTIONS),
    ("/certificates", certificates::ACTIONS),
    ("/channels", channels::ACTIONS),
];

/// Builds the router of the pages that a logged-in user can open.
pub(crate) fn router() -> Router<Console> {
    Router::new()
        .route("/", get(overview::show))
        .route("/apps", get(apps::show))
        .route("/new", get(new_app::show).post(new_app::plan))
        .route("/search", get(search::show))
        .route("/activity", get(activity::show))
        .route("/incidents", get(incidents::all))
        .route("/incidents/{incident}", get(incidents::show))
        // The pages of one environment.
        .route("/apps/{app}/{env}", get(app::summary::show))
        .route("/apps/{app}/{env}/activity", get(activity::of_app))
        .route("/apps/{app}/{env}/incidents", get(incidents::of_app))
        .route("/apps/{app}/{env}/deploys", get(app::deploys::list))
        .route("/apps/{app}/{env}/deploys/{deploy}", get(app::deploys::show))
        .route("/apps/{app}/{env}/rollback", get(app::deploys::rollback))
        .route("/apps/{app}/{env}/git", get(app::git::show))
        .route("/apps/{app}/{env}/graphs", get(graphs::of_app))
        .route("/apps/{app}/{env}/routes", get(app::route_forms::show).post(app::route_forms::plan))
        .route("/apps/{app}/{env}/settings", get(app::settings::show))
        .route("/apps/{app}/{env}/tasks", get(app::tasks::list))
        .route("/apps/{app}/{env}/runs/{run}", get(app::tasks::run))
        .route("/apps/{app}/{env}/logs", get(app::logs::merged))
        .route("/apps/{app}/{env}/instances/{id}", get(app::logs::instance))
        .route("/apps/{app}/{env}/shell", get(app::shell::show).post(app::shell::open))
        .route("/apps/{app}/{env}/volumes/{volume}", get(volumes::show))
        .route("/volumes", get(volumes::all))
        // Configuration and its changes.
        .route("/config", get(config::namespaces::list))
        .route("/config/{namespace}", get(config::namespaces::show))
        .route("/config/{namespace}/compare", get(config::values::compare))
        .route("/config/{namespace}/rollout", get(config::rollouts::show))
        .route("/config/{namespace}/rules", get(config::rules::show))
        .route("/config/{namespace}/values/{key}", get(config::values::show))
        .route("/changes", get(config::changes::list))
        .route("/changes/{change}", get(config::changes::show))
        // Routes, hosts, servers and their records.
        .route("/routes", get(routes::show))
        .route("/nodes", get(nodes::show))
        .route("/nodes/{node}", get(nodes::one))
        .route("/cluster", get(cluster::show))
        .route("/events", get(events::show))
        .route("/audit", get(audit::show))
        .route("/requests", get(requests::show))
        .route("/views", get(views::show))
        // The settings of an org.
        .route("/members", get(users::show))
        .route("/tokens", get(tokens::show))
        .route("/certificates", get(certificates::show))
        .route("/channels", get(channels::show))
}

/// A link to the next page of a list, if there is one.
fn next_page(page: &PageContext, next: Option<&str>) -> Html {
    html! { @if let Some(next) = next { p { a href=(page.url.with("cursor", next)) { "Next page" } } } }
}

/// The name of a host, as a link if the user can see hosts.
fn host_link(page: &PageContext, host: &str) -> Html {
    html! { @if page.may(&NODES) { a href={ "/nodes/" (host) } { (host) } } @else { (host) } }
}

/// The action with this key.
pub(crate) fn find(key: &str) -> Option<&'static Action> {
    ACTIONS.iter().flat_map(|(_, actions)| *actions).find(|action| action.key == key)
}

/// The path in the menu of the page with the action of this key.
pub(crate) fn menu_path(key: &str) -> &'static str {
    for (path, actions) in ACTIONS {
        if actions.iter().any(|action| action.key == key) {
            return path;
        }
    }
    "/"
}
