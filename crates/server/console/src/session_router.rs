//! Serves the pages below `/s/TOKEN`; see [`crate::session_path`].

use crate::layout;
use axum::{
    Router,
    extract::{Request, State},
    http::{HeaderValue, Uri},
    response::Response,
    routing::any,
};
use holdfast_api::{Code, Problem, routes};
use holdfast_server_http::browser::connection_of;
use tower::ServiceExt;

/// Serves the routes of the console below the prefix.
pub(crate) fn router(console: Router) -> Router {
    Router::new().route("/s/{*path}", any(enter)).with_state(console.fallback(async || not_found()))
}

/// Moves the token from the path to its header, so that no handler and no audit record sees it in a URL.
async fn enter(State(console): State<Router>, mut request: Request) -> Response {
    let Some((token, uri)) = split(request.uri()) else { return not_found() };
    request.headers_mut().insert(routes::CSRF, token);
    *request.uri_mut() = uri;
    *request.extensions_mut() = connection_of(request.extensions());
    console.oneshot(request).await.unwrap_or_else(|never| match never {})
}

fn split(uri: &Uri) -> Option<(HeaderValue, Uri)> {
    let rest = uri.path_and_query()?.as_str().strip_prefix("/s/")?;
    let (token, page) = rest.split_at(rest.find('/')?);
    Some((token.parse().ok()?, page.parse().ok()?))
}

fn not_found() -> Response {
    layout::problem_page(&Problem::new(Code::NotFound, "there is no such page"))
}
