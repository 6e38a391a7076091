//! Configuration: namespaces with their values, rules and rollouts, and changes that are reviewed.

pub(crate) mod changes;
pub(crate) mod namespaces;
pub(crate) mod rollouts;
pub(crate) mod rules;
pub(crate) mod values;

use crate::{
    components::{self, Tone, table},
    page_context::{ApiResult, PageContext},
};
use holdfast_api::{ByWhom, ChangeRow, Code, Problem, routes::fill};
use holdfast_os::SharedPool;
use holdfast_types::{NamespacePath, Timestamp};
use maud::{Html, html};
use std::{sync::Arc, time::Duration};

/// How many pages with values are rendered at a time.
const VALUE_RENDERERS: usize = 4;
/// How long such a page waits for its turn.
const RENDERER_WAIT: Duration = Duration::from_secs(10);

/// The pool that bounds the processor time and the memory for pages with values.
pub(crate) fn value_renderers() -> SharedPool<String> {
    SharedPool::new("pages of values that are being rendered", VALUE_RENDERERS)
}

/// Renders whole values and their differences on another thread, because long ones would hold up other requests.
async fn render_values<T: Send + 'static>(
    page: &Arc<PageContext>,
    data: ApiResult<T>,
    render: fn(&PageContext, &T) -> Html,
) -> ApiResult<Html> {
    let data = data?;
    let holders = [format!("org {}", page.org()), page.actor.to_string()];
    let turn = tokio::time::timeout(RENDERER_WAIT, page.console.value_renderers.take(&holders));
    let Ok(permit) = turn.await else {
        let problem = Problem::new(Code::Unavailable, "too many pages with long values are waiting");
        return Err(problem.with_hint("try again").into());
    };

    let page = Arc::clone(page);
    let content = holdfast_os::blocking(move || {
        let _permit = permit;
        render(&page, &data)
    });
    content.await.map_err(|_| Problem::new(Code::Internal, "the values could not be shown").into())
}

/// The page of a namespace.
fn namespace_url(path: &NamespacePath) -> String {
    fill("/config/{namespace}", &[path.as_str()])
}

fn namespace_link(path: &NamespacePath) -> Html {
    html! { a href=(namespace_url(path)) { (path) } }
}

/// A link to a key of a namespace.
fn key_link(path: &NamespacePath, key: &str) -> Html {
    html! { a href=(fill("/config/{namespace}/values/{key}", &[path.as_str(), key])) { (key) } }
}

fn author(who: &ByWhom) -> Html {
    html! { span title=(who.id) { (who.name) } }
}

/// The state of a change and what it needs.
fn stage(row: &ChangeRow, now: Timestamp) -> Html {
    html! {
        (components::state(row.stage))
        @if row.awaits_approvals() { " " (row.approvals) " of " (row.needed) " approvals" }
        @if let Some(release) = row.release { " as release " (release) }
        @if let Some(at) = row.scheduled { " due " (components::exact_time(at, now)) }
        @if row.suspended.is_some() { " " (components::badge(Tone::Warn, "suspended")) }
    }
}

/// Changes that are listed only if there are any.
fn changes_if_any(id: &str, caption: &str, rows: &[ChangeRow], now: Timestamp) -> Html {
    html! { div id=(id) data-renewed { @if !rows.is_empty() { (changes_table("", caption, rows, now)) } } }
}

fn changes_table(id: &str, caption: &str, rows: &[ChangeRow], now: Timestamp) -> Html {
    table(
        id,
        caption,
        "none. Draft one on the page of a namespace.",
        rows,
        &[
            ("Change", &|row: &ChangeRow| html! { a href={ "/changes/" (row.id) } { (row.title) } }),
            ("Namespace", &|row| namespace_link(&row.namespace)),
            ("State", &|row| stage(row, now)),
            ("Keys", &|row| html! { (row.keys) }),
            ("Author", &|row| author(&row.author)),
            ("Updated", &|row| components::time(row.changed, now)),
        ],
    )
}
