//! What users and Holdfast did, in words, newest first.

use super::{app::AppPage, audit, search::url};
use crate::{
    components::{Tone, badge, time},
    layout::Refresh,
    page_context::{ApiResult, PageContext, query},
};
use axum::response::Response;
use holdfast_api::{ActivityRow, ResourceRef, routes};
use holdfast_types::ResourceKind;
use maud::{Html, html};

/// Entries on a page.
const ROWS: usize = 30;

/// `GET /activity`
pub(crate) async fn show(page: PageContext) -> Response {
    let content = feed(&page, ["", ""]).await.map(|feed| html! { h1 { "Activity" } (feed) });
    let refresh = if page.url.param("cursor").is_empty() { Refresh::OnEvents } else { Refresh::Never };
    page.render("Activity", refresh, content)
}

/// `GET /apps/{app}/{env}/activity`
pub(crate) async fn of_app(app: AppPage) -> Response {
    let content = feed(&app.page, app.names()).await;
    app.render("Activity", content)
}

/// One page of entries, of one environment if it is named.
async fn feed(page: &PageContext, [app, env]: [&str; 2]) -> ApiResult<Html> {
    let cursor = page.url.param("cursor");
    let query = query(&[("limit", &ROWS), ("cursor", &cursor), ("app", &app), ("env", &env)]);
    let entries = page.get(&routes::ACTIVITY, &[], &query).await?;
    Ok(html! {
        div #activity data-renewed {
            @if entries.rows.is_empty() {
                p .card.none { "No activity yet. Deploys, changes and failures appear here as they happen." }
            } @else {
                ol .card.feed aria-label="Activity, newest first" {
                    @for row in &entries.rows { (entry(page, row, !app.is_empty())) }
                }
            }
            @if entries.next.is_none() && !entries.rows.is_empty() {
                p .note {
                    "Activity has only the recent entries of each environment and namespace. "
                    a href="/events" { "Events" } " and the audit log have the complete history."
                }
            }
            p .toolbar {
                @if !cursor.is_empty() { a .button #newest href=(page.url.path) { "Newest" } }
                @if let Some(next) = &entries.next { a .button #older href=(page.url.with("cursor", next)) { "Older" } }
            }
        }
    })
}

/// An entry for a page that is not about one environment.
pub(super) fn entry_with_location(page: &PageContext, row: &ActivityRow) -> Html {
    let is_on_app_page = false;
    entry(page, row, is_on_app_page)
}

fn entry(page: &PageContext, row: &ActivityRow, is_on_app_page: bool) -> Html {
    let subject = &row.subject;
    let is_certificate = row.kind.starts_with("certificate.");
    let target = if is_certificate { Some("/certificates".to_owned()) } else { url(page, subject) };
    let audit = audit::url(row.request_id, Some(row.event));
    html! {
        li {
            div {
                p {
                    @match &row.actor { Some(actor) => strong { (actor) }, None => span .quiet { "Holdfast" } }
                    " "
                    @match target { Some(target) => a href=(target) { (row.text) }, None => (row.text) }
                    @if !is_on_app_page || subject.namespace.is_some() { (location(page, row)) }
                    @if let Some(problem) = &row.problem { " " (badge(Tone::Bad, problem)) }
                }
                @if let Some(detail) = &row.detail { p .note { (detail) } }
            }
            p .note {
                (time(row.at, page.now))
                a href={ "/events?after=" (row.event.get().saturating_sub(1)) } { "Event " (row.event) }
                @if row.actor.is_some() && page.may(&routes::AUDIT) { a href=(audit) { "Audit record" } }
            }
        }
    }
}

/// The environment or namespace of an entry, unless the event is about that and its text therefore names it.
fn location(page: &PageContext, row: &ActivityRow) -> Html {
    let (kind, name) = match (&row.subject.app, &row.subject.env, &row.subject.namespace) {
        (Some(app), Some(env), _) => (ResourceKind::Environment, format!("{app}/{env}")),
        (_, _, Some(path)) => (ResourceKind::Namespace, path.to_string()),
        _ => return html! {},
    };
    let target = url(page, &ResourceRef { kind, ..row.subject.clone() });
    let is_named = row.kind.split_once('.').is_some_and(|(family, _)| family == kind.as_str());
    html! {
        @if !is_named {
            span .quiet { " in " @match target { Some(target) => a href=(target) { (name) }, None => (name) } }
        }
    }
}
