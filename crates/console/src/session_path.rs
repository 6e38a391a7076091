//! The CSRF token of a session in the path: `/s/TOKEN/apps` is the page `/apps`.
//!
//! Browsers send cookies to every port of a host, so a session has a second secret. The path is the one place where it
//! stays within the console's origin and works without scripts. Pages write plain paths, and get the prefix here. The
//! script moves the token from the address bar and from links to `localStorage`, so that users can share both.

use super::layout;
use axum::{
    Router,
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, Uri},
    response::Response,
    routing::any,
};
use holdfast_api::{Code, Problem, routes};
use holdfast_server::browser::connection_of;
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

/// The token of a request, valid or not, if it has the form of one.
pub(crate) fn token(headers: &HeaderMap) -> Option<&str> {
    let token = headers.get(routes::CSRF)?.to_str().ok()?;
    (token.len() == 32 && token.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(token)
}

/// A path of the console in the session of this token.
pub(crate) fn path(token: &str, path: &str) -> String {
    format!("/s/{token}{path}")
}

/// Adds the prefix to the links and forms that lead to this server. `maud` escapes quotes, so only attributes match.
pub(crate) fn links(token: &str, html: &str) -> String {
    let root = path(token, "/");
    html.replace(" href=\"/", &format!(" href=\"{root}")).replace(" action=\"/", &format!(" action=\"{root}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use maud::html;

    #[test]
    fn only_links_and_forms_of_this_server_get_the_token() {
        let text = r#" href="/x" action="/y""#;
        let page = html! {
            a href="/apps" title=(text) { (text) } a href="#main" {} a href="https://shop.example/" {}
            form action="/logout" {}
        };
        let page = links("T", &page.into_string());
        assert!(page.contains(r#"href="/s/T/apps""#) && page.contains(r#"action="/s/T/logout""#), "{page}");
        assert_eq!(page.matches("/s/T").count(), 2, "{page}");
    }
}
