//! The page to which edges send the visitors of a route with a login ([`holdfast_types::visit`]).
//!
//! Like every page it needs a session, so the visitor has logged in with all that the console asks for. The API decides
//! whether there is a ticket, and where it goes.

use crate::{
    components, layout,
    page_context::{PageContext, query},
};
use axum::{
    http::{HeaderValue, header},
    response::Response,
};
use holdfast_api::{Problem, routes};
use maud::html;

/// `GET /visit`
pub(crate) async fn show(page: PageContext) -> Response {
    let host = page.url.param("host");
    let mut parameters = Vec::new();
    for name in ["route", "host", "port", "state"] {
        let value = page.url.param(name);
        if !value.is_empty() {
            parameters.push(query(&[(name, &value)]));
        }
    }

    match page.get(&routes::VISIT, &[], &parameters.join("&")).await {
        Ok(visit) => {
            continue_to(&host, &format!("{}&{}", visit.url, query(&[("to", &page.url.param("to"))])))
        }
        Err(problem) => refusal(&page, &problem),
    }
}

/// A page that opens the site. A redirect would belong to the login form, and our pages let forms lead to this server only.
fn continue_to(host: &str, url: &str) -> Response {
    let title = format!("Opening {host}");
    let content = html! { h1 { (title) } p { a #site href=(url) { "Continue" } } };
    let mut response = layout::public_page(&title, None, &content);
    if let Ok(refresh) = HeaderValue::try_from(format!("0;url={url}")) {
        response.headers_mut().insert(header::REFRESH, refresh);
    }
    response
}

fn refusal(page: &PageContext, problem: &Problem) -> Response {
    let title = "You cannot open this site";
    let name = page.user.member.as_ref().map_or(page.user.principal.as_str(), |name| name.as_str());
    let content = html! {
        h1 { (title) }
        p { "You are logged in as " strong { (name) } "." }
        (components::problem(problem))
        p { a href={ "/login?" (query(&[("to", &page.url)])) } { "Log in as another user" } }
    };
    layout::with_status(layout::public_page(title, Some(&page.csrf), &content), problem)
}
