//! Puts together the HTTP layer, the handlers of the resources and the console.

use crate::{
    core::Core,
    http::{self, Options},
    resources::HANDLERS,
};
use axum::Router;

/// The API, and the console if there is one.
pub fn router(core: Core, options: Options) -> Router {
    let console = options.console;
    let http = http::shared(core, options);
    let api = http::router::api(http.clone(), HANDLERS);
    match console {
        Some(pages) => pages(http, api.clone()).merge(api),
        None => api,
    }
}
