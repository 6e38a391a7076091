//! The frame of every page: header, menu and footer.

use crate::{
    actions::FormResult,
    assets, components, forms,
    menu::{MENU, MenuPage},
    page_context::{ApiResult, Freshness, PageContext},
    security_headers::secured,
    session_path,
};
use axum::{
    http::StatusCode,
    response::{self, IntoResponse, Response},
};
use holdfast_api::Problem;
use maud::{DOCTYPE, Html, html};

/// When an open page is loaded again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refresh {
    Never,
    /// On each event that the user can see.
    OnEvents,
    /// For data that changes without events: also when a verdict changes, and by a timer that slows down at rest.
    OnEventsAndTimer,
}

/// Seconds between two loads of a page on which nothing happens.
const REFRESH_AT_REST_S: u32 = 120;

/// A whole page. With a CSRF token, its links and forms stay in that session.
fn document(title: &str, csrf: Option<&str>, assets: &Html, body: Html) -> Response {
    let body = match csrf {
        Some(token) => Html::from_already_escaped(session_path::links(token, &body.into_string())),
        None => body,
    };
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · Holdfast" }
                (assets::tags(&assets::COMMON).unwrap_or_default())
                (assets)
            }
            (body)
        }
    };
    secured(response::Html(page.into_string()).into_response())
}

/// A page that needs no login.
pub(crate) fn public_page(title: &str, csrf: Option<&str>, content: &Html) -> Response {
    document(
        title,
        csrf,
        &Html::default(),
        html! {
            body .public {
                a .skip href="#main" { "Skip to content" }
                header .top { p .brand { (logo()) "Holdfast" } }
                main #main tabindex="-1" { (content) }
            }
        },
    )
}

fn logo() -> Html {
    html! { svg viewBox="0 0 16 16" aria-hidden="true" { rect width="16" height="16" rx="4" {} path d="M5 4v8M11 4v8M5 8h6" {} } }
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
    pub(crate) fn render(&self, title: &str, refresh: Refresh, content: ApiResult<Html>) -> Response {
        let content = match content {
            Ok(content) => content,
            Err(problem) => {
                let content = html! { h1 { (title) } (self.problem(&problem)) };
                return with_status(self.document(title, Refresh::Never, &content), &problem);
            }
        };

        match &self.form_result {
            None => self.document(title, refresh, &content),
            Some(FormResult::Done(notice)) => self.document(title, refresh, &html! { (notice) (content) }),
            Some(FormResult::Rejected(rejected)) => {
                self.document(title, Refresh::Never, &forms::refused(rejected, &content))
            }
        }
    }

    fn document(&self, title: &str, refresh: Refresh, content: &Html) -> Response {
        document(title, Some(&self.csrf), &self.included(), self.body(refresh, content))
    }

    /// Renders a problem that prevents a page. Without a quorum, it links to the older data of this server.
    pub(crate) fn problem(&self, problem: &Problem) -> Html {
        html! {
            (components::problem(problem))
            @if problem.code == holdfast_api::Code::NoQuorum {
                p { a href=(self.url.with("consistency", "stale")) { "Show the last data of this server" } }
            }
        }
    }

    /// Renders the `body` element: the content between header and footer, with the attributes that the script reads.
    fn body(&self, refresh: Refresh, content: &Html) -> Html {
        let freshness = self.freshness();

        // The script reloads the page on each message from `stream_url`, and also every `timer_s` seconds.
        let shown_event = freshness.event.unwrap_or_default();
        let (stream_url, timer_s) = match refresh {
            Refresh::Never => (None, None),
            Refresh::OnEvents => (Some(format!("/live?after={shown_event}")), None),
            Refresh::OnEventsAndTimer => {
                (Some(format!("/live?after={shown_event}&status=true")), Some(REFRESH_AT_REST_S))
            }
        };

        // After a form is submitted, the browser's location is the form's target. The script then needs the page's URL.
        let page_url = if self.form_result.is_some() { Some(&self.url) } else { None };

        html! {
            body data-live=[stream_url] data-every=[timer_s] data-now=(self.now.as_ms()) data-url=[page_url] {
                a .skip href="#main" { "Skip to content" }
                (self.header())
                div #lost role="alert" {}
                div #announcement role="status" {}

                main #main tabindex="-1" {
                    (self.menu_tabs())
                    (content)
                    (self.freshness_note(&freshness))
                }

                footer { p { "Holdfast " (env!("CARGO_PKG_VERSION")) ", cluster " code { (self.user.cluster) } } }
            }
        }
    }

    /// Says how old the data of the page is.
    fn freshness_note(&self, freshness: &Freshness) -> Html {
        html! {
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
    }

    /// The path of the page in the menu that this page belongs to.
    fn menu_path(&self) -> &str {
        let path = self.url.path.as_str();
        match path.strip_prefix("/do/") {
            Some(action) => (self.console.menu_path_of_action)(action),
            None if path.starts_with("/apps/") => "/",
            None => path.match_indices('/').nth(1).map_or(path, |(end, _)| &path[..end]),
        }
    }

    fn visible(&self, pages: &'static [MenuPage]) -> impl Iterator<Item = &'static MenuPage> {
        pages.iter().filter(|page| holdfast_server_http::browser::may(&self.user.roles, &page.reads))
    }

    /// Path, title and menu entry of each page that the user can see.
    pub(crate) fn menu_pages(&self) -> Vec<(&'static str, &'static str, &'static str)> {
        let mut all = Vec::new();
        for (entry, pages) in &MENU {
            all.extend(self.visible(pages).map(|page| (page.path, page.title, *entry)));
        }
        all
    }

    /// The other pages of this page's entry in the menu.
    fn menu_tabs(&self) -> Html {
        let current = self.menu_path();
        let entry =
            MENU.iter().find(|(_, pages)| pages.len() > 1 && pages.iter().any(|page| page.path == current));
        html! {
            @if let Some((title, pages)) = entry {
                (components::tabs(title, self.visible(pages).map(|page| (page.path, page.title, page.path == current))))
            }
        }
    }

    /// Renders the bar at the top of each page: the menu, the search, the choice of an org, and the user.
    fn header(&self) -> Html {
        let current_path = self.menu_path();
        let search_text = if self.url.path == "/search" { self.url.param("q") } else { String::new() };
        let orgs = self.orgs();

        html! {
            header .top {
                p .brand { a href="/" { (logo()) "Holdfast" } }

                nav #menu aria-label="Menu" {
                    @for (title, pages) in &MENU {
                        @if let Some(first_page) = self.visible(pages).next() {
                            @let is_current = pages.iter().any(|page| page.path == current_path);
                            a href=(first_page.path) aria-current=[is_current.then_some("true")] { (title) }
                        }
                    }
                }

                form .search role="search" aria-label="Everything" action="/search" {
                    input #q name="q" type="search" value=(search_text) autocomplete="off" aria-keyshortcuts="/"
                        aria-label="Search apps, hosts, keys, users and ids" placeholder="Search   /";
                }

                @if orgs.len() > 1 {
                    form .orgs method="post" action="/org" aria-label="Org" {
                        @for org in orgs {
                            button name="org" value=(org) disabled[org.as_str() == self.org()] { (org) }
                        }
                    }
                }

                form .who method="post" action="/logout" data-user=(self.user.principal) data-org=(self.org()) {
                    span title=(self.user.principal) {
                        @if let Some(name) = &self.user.member { strong { (name) } " · " }
                        (self.user.role)
                        @if let Some(org) = &self.user.org { " in " (org) }
                    }
                    button { "Log out" }
                }
            }
        }
    }
}
