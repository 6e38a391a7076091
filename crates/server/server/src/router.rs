//! Puts together the HTTP layer, the handlers of the resources and the console.

use axum::Router;
use holdfast_server_core::Core;
use holdfast_server_http::{Http, Options, router::api, shared};

/// The API, and the console if there is one.
pub fn router(core: Core, options: Options) -> Router {
    with_state(core, options).0
}

/// The same with the state of its handlers, which the leader's work on pushes shares.
pub fn with_state(core: Core, options: Options) -> (Router, Http) {
    let handlers = [
        holdfast_resources_apps::handlers(),
        holdfast_resources_cluster::handlers(),
        holdfast_resources_config::handlers(),
        holdfast_resources_org::handlers(),
    ];
    let console = options.console;
    let http = shared(core, options);
    let api = api(http.clone(), handlers.into_iter().flatten().collect());
    let router = match console {
        Some(pages) => pages(http.clone(), api.clone()).merge(api),
        None => api,
    };
    (router, http)
}
