//! One file per resource, named as in `api` and in `holdfast_server::resources`. Each page reads rows from the API and renders
//! them with a pure function; `ACTIONS` are its forms.

pub(crate) mod apps;
pub(crate) mod audit;
pub(crate) mod certificates;
pub(crate) mod channels;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod environments;
pub(crate) mod events;
pub(crate) mod logs;
mod node_diagram;
pub(crate) mod nodes;
pub(crate) mod overview;
pub(crate) mod requests;
pub(crate) mod routes;
pub(crate) mod system;
pub(crate) mod tokens;
pub(crate) mod users;
pub(crate) mod volumes;

use super::{Console, actions::Action, page_context::PageContext};
use axum::{Router, routing::get};
use holdfast_api::routes::fill;
use maud::{Markup, html};

/// All actions, with the path of their page in the menu.
pub(crate) static ACTIONS: &[(&str, &[Action])] = &[
    ("/apps", apps::ACTIONS),
    ("/apps", environments::ACTIONS),
    ("/config", config::namespaces::LIST_ACTIONS),
    ("/config", config::namespaces::ACTIONS),
    ("/config", config::rollouts::ACTIONS),
    ("/config", config::rules::ACTIONS),
    ("/config", config::values::ACTIONS),
    ("/changes", config::changes::ACTIONS),
    ("/volumes", volumes::ACTIONS),
    ("/nodes", nodes::ACTIONS),
    ("/cluster", cluster::ACTIONS),
    ("/requests", requests::ACTIONS),
    ("/views", system::ACTIONS),
    ("/members", users::ACTIONS),
    ("/tokens", tokens::ACTIONS),
    ("/certificates", certificates::ACTIONS),
    ("/channels", channels::ACTIONS),
];

/// The pages with forms.
pub(crate) fn router() -> Router<Console> {
    Router::new()
        .route("/", get(overview::show))
        .route("/apps", get(apps::show))
        .route("/apps/{app}/{env}", get(environments::show))
        .route("/apps/{app}/{env}/deploys/{deploy}", get(environments::deploy))
        .route("/apps/{app}/{env}/instances/{id}", get(logs::instance))
        .route("/apps/{app}/{env}/volumes/{volume}", get(volumes::show))
        .route("/volumes", get(volumes::all))
        .route("/config", get(config::namespaces::list))
        .route("/config/{namespace}", get(config::namespaces::show))
        .route("/config/{namespace}/compare", get(config::values::compare))
        .route("/config/{namespace}/rollout", get(config::rollouts::show))
        .route("/config/{namespace}/rules", get(config::rules::show))
        .route("/config/{namespace}/values/{key}", get(config::values::show))
        .route("/changes", get(config::changes::list))
        .route("/changes/{change}", get(config::changes::show))
        .route("/routes", get(routes::show))
        .route("/nodes", get(nodes::show))
        .route("/cluster", get(cluster::show))
        .route("/events", get(events::show))
        .route("/audit", get(audit::show))
        .route("/requests", get(requests::show))
        .route("/views", get(system::views))
        .route("/members", get(users::show))
        .route("/tokens", get(tokens::show))
        .route("/certificates", get(certificates::show))
        .route("/channels", get(channels::show))
}

/// A link to the next page of a list, if there is one.
fn next_page(page: &PageContext, next: Option<&str>) -> Markup {
    html! { @if let Some(next) = next { p { a href=(page.url.with("cursor", next)) { "Next page" } } } }
}

/// A link to the page of an environment.
pub(crate) fn env_link(app: &str, env: &str) -> Markup {
    html! { a href=(fill("/apps/{app}/{env}", &[app, env])) { (app) "/" (env) } }
}
