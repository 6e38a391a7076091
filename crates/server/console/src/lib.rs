//! The web console: pages that the server renders, at the address of the API. They work without scripts.
//!
//! ```text
//!   browser ─▶ PageContext (session) ─▶ page ─▶ the API of this server, in the same process ─▶ rows ─▶ HTML
//! ```
//! To add a page: a file in `pages`, its lines in `pages/mod.rs` and, for the menu, in `menu.rs`. To add a form to a page: an entry in its `ACTIONS`.
//!
//! Invariants:
//! - a page shows what the API answers to the same user and nothing else. There is no second access policy, and guarded
//!   actions are explained and confirmed by the calls that the command line makes.
//! - nothing is sent twice. The request id is made when the form is rendered, so a double click or a reload is the
//!   same request.
//! - `maud` escapes all text.
//! - the cookie alone opens no page and is never answered with the CSRF token: see [`session_path`].

mod actions;
mod assets;
mod authentication;
mod components;
mod form_fields;
mod forms;
mod layout;
mod login;
mod login_steps;
mod menu;
mod page_context;
mod pages;
mod security_headers;
mod session_path;
mod session_router;
mod submit;
mod submit_results;
mod visit;

use axum::{
    Router,
    extract::DefaultBodyLimit,
    middleware,
    routing::{get, post},
};
use holdfast_server_http::{Http, browser::audit_forms};

// Limits that tests and benchmarks go by.
pub use form_fields::FORM_BODY;

/// What all handlers share.
#[derive(Clone)]
struct Console {
    http: Http,
    /// The API of this server.
    api: Router,
    /// The pages, to render one again with a form that was refused.
    pages: Router,
    /// Finds the page of an action in the menu, for the layout, which does not know the pages.
    menu_path_of_action: fn(&str) -> &'static str,
    /// The threads that parse pasted text, by org and user.
    parsers: holdfast_os::SharedPool<String>,
    /// The threads that render pages with values of configuration, by org and user.
    value_renderers: holdfast_os::SharedPool<String>,
}

/// Builds the router of the web console. Its pages get their data by calling the router `api`.
pub fn router(http: Http, api: Router) -> Router {
    let base_state = Console {
        http: http.clone(),
        api,
        pages: Router::new(),
        menu_path_of_action: pages::menu_path,
        parsers: pages::new_app::parsers(),
        value_renderers: pages::config::value_renderers(),
    };

    // A refused form is answered by rendering its page again. For that, the state holds a second router of the pages.
    let pages = pages::router().with_state(base_state.clone());
    let state = Console { pages, ..base_state };

    let routes = Router::new()
        .route("/login", get(login::show).post(login::submit))
        .route("/login/{provider}", get(login::begin))
        .route("/login/{provider}/callback", get(login::finish))
        .route("/logout", post(login::logout))
        .route("/org", post(login::select_org))
        .route(holdfast_types::visit::CONSOLE_PATH, get(visit::show))
        .route("/instances/{id}/log", get(pages::app::logs::show))
        .route(
            "/apps/{app}/{env}/shell/socket",
            get(pages::app::shell::connect).post(pages::app::shell::refusal),
        )
        .route("/do/{action}", get(submit::reloaded).post(submit::submit))
        .route(pages::events::LIVE, get(pages::events::live))
        .merge(pages::router())
        .layer(DefaultBodyLimit::max(FORM_BODY))
        .layer(middleware::from_fn_with_state(http, audit_forms))
        .with_state(state);

    session_router::router(routes.clone()).merge(routes).route("/assets/{name}", get(assets::show))
}
