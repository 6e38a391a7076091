//! Puts together the HTTP layer, the handlers of the resources and the console.

use axum::Router;
use holdfast_server_core::Core;
use holdfast_server_http::{Options, router::api, shared};

/// The API, and the console if there is one.
pub fn router(core: Core, options: Options) -> Router {
    let handlers = [
        holdfast_resources_apps::handlers(),
        holdfast_resources_cluster::handlers(),
        holdfast_resources_config::handlers(),
        holdfast_resources_org::handlers(),
    ];
    let console = options.console;
    let http = shared(core, options);
    let api = api(http.clone(), handlers.into_iter().flatten().collect());
    match console {
        Some(pages) => pages(http, api.clone()).merge(api),
        None => api,
    }
}
