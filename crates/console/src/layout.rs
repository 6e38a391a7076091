//! The frame of every page: menu, footer and security headers.

use super::{
    actions, assets, components,
    page_context::{ApiResult, PageContext},
    session_path, submit_results,
};
use axum::{
    http::{HeaderName, HeaderValue, StatusCode, header},
    response::{Html, IntoResponse, Response},
};
use holdfast_api::{Problem, operation::Declared, routes};
use maud::{DOCTYPE, Markup, PreEscaped, html};

/// The menu: path, title, and the operation that the page reads. Users without access to it do not see the entry.
pub(crate) static MENU: [(&str, &str, Declared); 16] = [
    ("/", "Overview", routes::EVENTS.declared()),
    ("/apps", "Apps", routes::APPS.declared()),
    ("/config", "Configuration", routes::NAMESPACES.declared()),
    ("/changes", "Changes", routes::CHANGES.declared()),
    ("/routes", "Routes", routes::ROUTES.declared()),
    ("/certificates", "Certificates", routes::CERTIFICATES.declared()),
    ("/volumes", "Volumes", routes::VOLUMES.declared()),
    ("/nodes", "Nodes", routes::NODES.declared()),
    ("/cluster", "Cluster", routes::CLUSTER.declared()),
    ("/events", "Events", routes::EVENTS.declared()),
    ("/audit", "Audit log", routes::AUDIT.declared()),
    ("/requests", "Requests", routes::REQUEST.declared()),
    ("/views", "Views", routes::VIEWS.declared()),
    ("/members", "Users", routes::OWN_TOKENS.declared()),
    ("/tokens", "Tokens", routes::TOKENS.declared()),
    ("/channels", "Notifications", routes::CHANNELS.declared()),
];

/// When an open page is loaded again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refresh {
    Never,
    /// On each event that the user can see.
    OnEvents,
    /// On events and every few seconds, for data that changes without events.
    OnEventsAndTimer,
}

/// Only scripts and styles of this server are loaded, inline ones do not run, and no page can be framed.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// Adds the security headers of every response.
pub(crate) fn secured(mut response: Response) -> Response {
    let fixed = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    ];
    let headers = response.headers_mut();
    for (name, value) in fixed {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// A whole page. With a CSRF token, its links and forms stay in that session.
fn document(title: &str, csrf: Option<&str>, body: Markup) -> Response {
    let body = csrf.map(|token| PreEscaped(session_path::links(token, &body.0))).unwrap_or(body);
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · Holdfast" }
                link rel="icon" type="image/svg+xml" href=(assets::ICON.path);
                link rel="stylesheet" href=(assets::STYLE.path) integrity=(assets::STYLE.integrity);
                script defer src=(assets::SCRIPT.path) integrity=(assets::SCRIPT.integrity) {}
            }
            (body)
        }
    };
    secured(Html(page.into_string()).into_response())
}

/// A page that needs no login.
pub(crate) fn public_page(title: &str, csrf: Option<&str>, content: &Markup) -> Response {
    document(
        title,
        csrf,
        html! {
            body {
                a .skip href="#main" { "Skip to content" }
                header { p .brand { "Holdfast" } }
                main #main tabindex="-1" { (content) }
            }
        },
    )
}

/// A page that shows only a problem, with its status.
pub(crate) fn problem_page(problem: &Problem) -> Response {
    let content = html! { h1 { (problem.title) } (components::problem(problem)) };
    with_status(public_page(&problem.title, None, &content), problem)
}

pub(crate) fn with_status(mut response: Response, problem: &Problem) -> Response {
    *response.status_mut() =
        StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response
}

impl PageContext {
    /// Renders a page, or the problem that prevents it.
    pub(crate) fn render(&self, title: &str, refresh: Refresh, content: ApiResult<Markup>) -> Response {
        match (content, &self.rejected) {
            (Ok(content), None) => document(title, Some(&self.csrf), self.body(refresh, &content)),
            (Ok(content), Some(rejected)) => document(
                title,
                Some(&self.csrf),
                self.body(Refresh::Never, &submit_results::refused(rejected, &content)),
            ),
            (Err(problem), _) => {
                let content = html! {
                    h1 { (title) }
                    (components::problem(&problem))
                    @if problem.code == holdfast_api::Code::NoQuorum {
                        p { a href={ (self.url.path) "?consistency=stale" } { "Show the last data of this server" } }
                    }
                };
                with_status(document(title, Some(&self.csrf), self.body(Refresh::Never, &content)), &problem)
            }
        }
    }

    fn body(&self, refresh: Refresh, content: &Markup) -> Markup {
        let freshness = self.freshness();
        let live = (refresh != Refresh::Never).then(|| match freshness.event {
            Some(event) => format!("/live?after={event}"),
            None => "/live".to_owned(),
        });
        let every = (refresh == Refresh::OnEventsAndTimer).then_some(5);
        html! {
            body data-live=[live] data-every=[every] data-now=(self.now.as_ms()) {
                a .skip href="#main" { "Skip to content" }
                (self.header())
                div #lost role="alert" {}
                div #said role="status" {}
                main #main tabindex="-1" {
                    (content)
                    p .asof #asof data-renewed {
                        @if let Some(event) = freshness.event { "As of event " (event) ", loaded " } @else { "Loaded " }
                        (components::time(self.now, self.now)) ". "
                        @if let Some(age) = &freshness.age {
                            @match age.parse::<u64>() {
                                Ok(ms) => { "The data can be " (components::span(ms)) " older. " }
                                Err(_) => "The age of the data is unknown. "
                            }
                        }
                        a href=(self.url) { "Reload" }
                    }
                }
                footer { p { "Holdfast " (env!("CARGO_PKG_VERSION")) ", cluster " code { (self.user.cluster) } } }
            }
        }
    }

    /// The path of the menu entry that this page belongs to.
    fn menu_path(&self) -> &'static str {
        if let Some(action) = self.url.path.strip_prefix("/do/").and_then(actions::find) {
            return action.menu_path();
        }
        let first = self.url.path.split('/').nth(1).unwrap_or_default();
        MENU.iter().find(|(path, ..)| path[1..] == *first).map_or("/", |(path, ..)| path)
    }

    fn header(&self) -> Markup {
        let current = self.menu_path();
        html! {
            header {
                p .brand { a href="/" { "Holdfast" } }
                nav aria-label="Pages" {
                    ul {
                        @for (path, title, read) in &MENU {
                            @if holdfast_server::browser::may(&self.user.roles, read) {
                                li { a href=(path) aria-current=[(*path == current).then_some("page")] { (title) } }
                            }
                        }
                    }
                }
                @if self.orgs().len() > 1 {
                    form .who method="post" action="/org" aria-label="Org" {
                        @for org in self.orgs() { button name="org" value=(org) disabled[org.as_str() == self.org()] { (org) } }
                    }
                }
                form .who method="post" action="/logout" {
                    span {
                        (self.user.role)
                        @if let Some(org) = &self.user.org { " in " (org) }
                        ", " span .id { (self.user.principal) }
                    }
                    button { "Log out" }
                }
            }
        }
    }
}
