//! The CSRF token of a session in the path: `/s/TOKEN/apps` is the page `/apps`.
//!
//! Browsers send cookies to every port of a host, so a session has a second secret. The path is the one place where it
//! stays within the console's origin and works without scripts. Pages write plain paths, and get the prefix here. The
//! script moves the token from the address bar and from links to `localStorage`, so that users can share both.

use axum::http::HeaderMap;
use holdfast_api::routes;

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
