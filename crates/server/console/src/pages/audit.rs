//! The audit log: who attempted which change, and its outcome.

use super::events::actor;
use crate::{
    components::{self, Column, Tone, badge, maybe_time, or_dash, table, time},
    layout::Refresh,
    page_context::{ApiResult, PageContext, PageUrl, query},
};
use axum::response::Response;
use holdfast_api::{
    AuditJournal, AuditPage, AuditRow, AuditType, Code, Outcome, Problem, routes, shell::quoted,
};
use holdfast_types::{DurationMs, EventId, RequestId, Timestamp, limits};
use maud::{Html, html};

/// Rows on a page: each can have a whole request body.
const ROWS: usize = 30;
/// The value of `from` for the first page. Without `from` the page shows the newest rows, else those after a cursor.
const BEGINNING: &str = "beginning";
/// Query parameters that filter rows. The first four are also options of `holdfast audit`.
const FILTERS: [&str; 6] = ["type", "outcome", "actor", "since", "request", "event"];

/// The page with the records of a request or an event.
pub(super) fn url(request: Option<RequestId>, event: Option<EventId>) -> String {
    let request = request.map(|id| id.to_string()).unwrap_or_default();
    let event = event.map(|id| id.to_string()).unwrap_or_default();
    format!("/audit?{}", query(&[("request", &request), ("event", &event)]))
}

/// `GET /audit`
pub(crate) async fn show(page: PageContext) -> Response {
    let content = match api_query(&page.url, page.now) {
        Ok(query) => page.get(&routes::AUDIT, &[], &query).await,
        Err(problem) => Err(problem),
    };
    let is_live = ["from", "request", "event"].iter().all(|name| page.url.param(name).is_empty());
    let refresh = if is_live { Refresh::OnEventsAndTimer } else { Refresh::Never };
    page.render("Audit log", refresh, content.map(|rows| render(&rows, &page.url, page.now)))
}

fn filters(url: &PageUrl) -> impl Iterator<Item = (&'static str, String)> {
    let filters = FILTERS.map(|name| (name, url.param(name).trim().to_owned()));
    filters.into_iter().filter(|(_, value)| !value.is_empty())
}

fn api_query(url: &PageUrl, now: Timestamp) -> ApiResult<String> {
    let from = url.param("from");
    let position = match from.as_str() {
        "" => query(&[("limit", &ROWS), ("last", &ROWS)]),
        BEGINNING => query(&[("limit", &ROWS)]),
        cursor => query(&[("limit", &ROWS), ("cursor", &cursor)]),
    };
    let mut pairs = vec![position];
    for (name, mut value) in filters(url) {
        if name == "since" {
            let age = value.parse::<DurationMs>().map_err(|_| {
                Problem::new(Code::InvalidRequest, "not a duration such as 30m, 2h or 7d").with_path("since")
            })?;
            value = now.minus(age).as_ms().to_string();
        }
        pairs.push(query(&[(name, &value)]));
    }
    Ok(pairs.join("&"))
}

fn command(url: &PageUrl) -> String {
    if let Some((_, id)) = filters(url).find(|(name, _)| *name == "request") {
        return format!("holdfast requests show {}", quoted(&id));
    }
    let rows = if url.param("from").is_empty() { format!("--limit {ROWS}") } else { "--all".to_owned() };
    let filters = filters(url).filter(|(name, _)| *name != "event");
    let filters = filters.map(|(name, value)| format!(" --{name} {}", quoted(&value)));
    format!("holdfast audit {rows}{}", filters.collect::<String>())
}

/// Renders a page of the audit log, with its filters, the links to other pages, and the state of each journal.
fn render(page: &AuditPage, url: &PageUrl, now: Timestamp) -> Html {
    let has_unsearched_entries = page.earlier;
    html! {
        h1 { "Audit log" }
        (filter_form(url))
        (unreadable(&page.journals, now))

        (requests_table(page, url, now))
        @if has_unsearched_entries {
            p .note {
                "Only the last " (limits::AUDIT_SCAN) " entries of each journal were searched. "
                a href=(url.with("from", BEGINNING)) { "Search all" }
            }
        }
        nav .toolbar aria-label="Pages of the audit log" {
            a .button href=(url.with("from", BEGINNING)) { "Oldest" }
            @if page.more { a .button href=(url.with("from", &page.cursor)) { "Next page" } }
            a .button href=(url.with("from", "")) { "Newest" }
        }
        (components::command(&command(url)))

        (table("journals", "Journals", "none", &page.journals, &[
            ("Server", &|journal| html! { (journal.name) }),
            ("State", &|journal| html! { (journal.unread.as_deref().unwrap_or("ok")) }),
            ("Read", &|journal| maybe_time(journal.as_of, now, "never")),
            ("Last line", &|journal| or_dash(journal.last_line)),
        ]))
        p .note { "To check that no journal was changed: " code { "holdfast audit verify" } }
    }
}

fn requests_table(page: &AuditPage, url: &PageUrl, now: Timestamp) -> Html {
    let is_newest = url.param("from").is_empty();
    let mut rows: Vec<_> = page.rows.iter().collect();
    if is_newest {
        rows.reverse();
    }
    let order = if is_newest { "newest first" } else { "oldest first" };

    let columns: [Column<'_, AuditRow>; 7] = [
        ("Time", &|row| components::exact_time(row.at, now)),
        ("Type", &|row| badge(tone(row.kind), row.kind.as_str())),
        ("Outcome", &|row| html! { (components::outcome(row.outcome)) }),
        ("Actor", &|row| actor(&row.actor, page.names.get(&row.actor).map(String::as_str))),
        ("Action", &action_cell),
        ("Reason", &reason_cell),
        ("Recorded in", &|row| recorded_in(row, &page.journals)),
    ];
    table("attempts", &format!("Requests, {order}"), "no match", rows, &columns)
}

fn action_cell(row: &AuditRow) -> Html {
    html! {
        @match &row.act {
            Some(act) => (act),
            None => { (row.request.method) " " (row.request.path) }
        }
        details { summary { "Details" } (details(row)) }
    }
}

fn reason_cell(row: &AuditRow) -> Html {
    html! { @if let Some(code) = &row.code { code { (code) } ": " } (row.reason) }
}

const fn tone(kind: AuditType) -> Tone {
    match kind {
        AuditType::Executed => Tone::Ok,
        AuditType::Confirmed => Tone::Busy,
        AuditType::Abandoned | AuditType::More => Tone::Idle,
        AuditType::Refused => Tone::Warn,
        AuditType::Denied | AuditType::Failed | AuditType::Lost => Tone::Bad,
    }
}

/// Renders the form that filters the audit log, filled in with the filters of the current URL.
fn filter_form(url: &PageUrl) -> Html {
    let type_options: Vec<_> =
        AuditType::ALL.iter().map(|kind| (kind.as_str().to_owned(), kind.as_str())).collect();
    let outcomes = [Outcome::Executed, Outcome::NotExecuted, Outcome::Unknown];
    let outcome_options: Vec<_> =
        outcomes.iter().map(|outcome| (outcome.to_string(), components::outcome(*outcome))).collect();
    let choices = [("type", "Type", type_options), ("outcome", "Outcome", outcome_options)];

    html! {
        form .choose.card method="get" action="/audit" role="search" aria-label="Audit log" {
            @for (name, label, options) in choices {
                p {
                    label for=(name) { (label) }
                    select id=(name) name=(name) {
                        option value="" { "all" }
                        @for (value, text) in options {
                            option value=(value) selected[url.param(name) == value] { (text) }
                        }
                    }
                }
            }

            @for (name, label) in [("actor", "Actor ID"), ("request", "Request ID"), ("since", "Maximum age, such as 2h")] {
                p {
                    label for=(name) { (label) }
                    input id=(name) name=(name) value=(url.param(name)) spellcheck="false" autocomplete="off";
                }
            }
            p { button { "Filter" } }
        }
    }
}

/// The journals that could not be read, and how much of them is known.
fn unreadable(journals: &[AuditJournal], now: Timestamp) -> Html {
    let unread = journals.iter().filter_map(|journal| Some((journal, journal.unread.as_deref()?)));
    html! {
        div #unread data-renewed {
            @for (journal, why) in unread {
                section .notice.warn.problem {
                    p { strong { "The journal of " (journal.name) " could not be read: " } (why) }
                    p {
                        @match (journal.as_of, journal.last_line) {
                            (Some(at), Some(line)) => { "Its entries are from " (time(at, now)) ", up to line " (line) "." }
                            _ => "Its entries are missing here.",
                        }
                    }
                }
            }
        }
    }
}

fn recorded_in(row: &AuditRow, journals: &[AuditJournal]) -> Html {
    let Some(node) = row.node else {
        return html! { a href={ "/events?after=" (row.seq.saturating_sub(1)) } { "event " (row.seq) } };
    };
    let journal = journals.iter().find(|journal| journal.node == Some(node));
    html! {
        @match journal { Some(journal) => (journal.name), None => span .id { (node) } }
        ", line " (row.seq)
    }
}

/// Renders all facts of an audit record: who made which request, and how it was confirmed.
fn details(row: &AuditRow) -> Html {
    let request = &row.request;

    // The id of the actor is the first word of its description.
    let actor_id = row.actor.split(' ').next().unwrap_or_default();

    html! {
        dl {
            dt { "Actor" } dd { a .id href={ "/audit?" (query(&[("actor", &actor_id)])) } { (row.actor) } }
            dt { "Source" } dd { (or_dash(row.source.as_ref())) }
            @if let Some(id) = request.id {
                dt { "Request" } dd { a .id href={ "/requests?id=" (id) } { (id) } }
            }

            @if !request.path.is_empty() { dt { "Call" } dd { code { (request.method) " " (request.path) } } }
            @if let Some(body) = &request.body { dt { "Body" } dd { pre { (pretty(body)) } } }
            @if let Some(omitted_part) = &request.cut { dt { "Not recorded" } dd { (omitted_part) } }

            @if let Some(confirmation) = &row.confirmation {
                @let acknowledged = &confirmation.acknowledged;
                dt { "Confirmed by" } dd { (confirmation.kind) }
                dt { "Acknowledged" }
                dd { @if acknowledged.is_empty() { "nothing" } @else { (acknowledged.join(", ")) } }
            }
            @if let Some(summarized) = row.more {
                dt { "Summarizes" }
                dd { (summarized.count) " requests, from " (summarized.from) " to " (summarized.until) }
            }

            dt { "Epoch" } dd { (row.epoch) }
            dt { "Last event" } dd { (row.last_event) }
        }
        @if let Some(id) = request.id { (components::command(&format!("holdfast requests show {id}"))) }
    }
}

fn pretty(body: &serde_json::Value) -> String {
    match body {
        serde_json::Value::String(text) => text.clone(),
        other => serde_json::to_string_pretty(other).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::{assert_wording, element_text};
    use serde_json::json;

    #[test]
    fn filters_map_to_api_query_and_cli_options() {
        let now = Timestamp::from_ms(10_000_000);
        let url = PageUrl::new("/audit?type=denied&outcome=&actor=a%20b%26c&since=2h");
        assert_eq!(
            api_query(&url, now).expect("a query"),
            "limit=30&last=30&type=denied&actor=a%20b%26c&since=2800000"
        );
        assert_eq!(url.with("from", "7.-3"), "/audit?from=7.-3&type=denied&actor=a%20b%26c&since=2h");
        assert_eq!(command(&url), "holdfast audit --limit 30 --type denied --actor 'a b&c' --since 2h");
        let wrong = api_query(&PageUrl::new("/audit?since=yesterday"), now).expect_err("no duration");
        assert_eq!((wrong.code, wrong.path.as_deref()), (Code::InvalidRequest, Some("since")));
        let from = PageUrl::new("/audit?from=7.-3");
        assert_eq!(api_query(&from, now).expect("a query"), "limit=30&cursor=7.-3");
        assert_eq!(api_query(&PageUrl::new("/audit?from=beginning"), now).expect("a query"), "limit=30");
        assert_eq!(command(&from), "holdfast audit --all");
    }

    #[test]
    fn renders_escaped_rows_and_age_of_unreadable_journals() {
        let one = holdfast_types::NodeId::from_u128(1);
        let two = holdfast_types::NodeId::from_u128(2);
        let page: AuditPage = serde_json::from_value(json!({ "cursor": "9", "more": true, "rows": [
            { "at": 1000, "type": "refused", "actor": "tok_<i>", "source": "10.0.0.1", "node": two, "seq": 4, "epoch": 1,
              "last_event": 9, "act": "cluster.promote <two>", "code": "stale_confirmation", "outcome": "not_executed",
              "request": { "id": holdfast_types::RequestId::from_u128(5), "method": "POST", "path": "/v1/<x>",
                           "body": { "password": "[redacted]", "<k>": 1 }, "cut": "100 bytes" },
              "confirmation": { "kind": "person", "acknowledged": ["one_authority"] }, "reason": "<b>moved" },
            { "at": 2000, "type": "more", "actor": "several", "node": one, "seq": 1, "epoch": 1, "last_event": 9,
              "request": {}, "outcome": "not_executed", "reason": "and 7 more", "more": { "count": 7, "from": 1, "until": 2 } },
            { "at": 3000, "type": "executed", "actor": "tok_1", "seq": 9, "epoch": 1, "last_event": 9, "request": {},
              "outcome": "executed", "reason": "" }],
            "journals": [{ "node": one, "name": "one", "as_of": 61000, "last_line": 1 },
                         { "node": two, "name": "two", "unread": "no answer <u>", "as_of": 1000, "last_line": 4 },
                         { "node": holdfast_types::NodeId::from_u128(3), "name": "three", "unread": "gone" }] }))
        .expect("a page");
        let url = PageUrl::new("/audit");
        let now = Timestamp::from_ms(61_000);
        let text = render(&page, &url, now).into_string();
        for part in [
            "tok_&lt;i&gt;",
            "cluster.promote &lt;two&gt;",
            "&lt;b&gt;moved",
            "[redacted]",
            "&lt;k&gt;",
            "100 bytes",
            "one_authority",
            "stale_confirmation",
            "href=\"/events?after=8\"",
            "no answer &lt;u&gt;",
            "from=9\">",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert_wording!("unread journals", element_text(&text, &["id=\"unread\""]));
        let unread = element_text(&text, &["id=\"unread\""]);
        assert!(unread.contains("60 s") && unread.contains(" 4"), "{unread}");
        let summary = element_text(&text, &["<dd>7 "]);
        assert_wording!("counted requests", summary);
        assert!(
            text.find("event 9").expect("there") < text.find("two, line 4").expect("there"),
            "newest first"
        );
        assert!(!text.contains(&limits::AUDIT_SCAN.to_string()), "all entries were searched: {text}");
        assert!(!text.contains("<u>") && !text.contains("<k>") && !text.contains("<b>"), "{text}");
        let none = AuditPage { rows: Vec::new(), earlier: true, ..page };
        let none = render(&none, &url, now).into_string();
        assert_wording!("no rows", element_text(&none, &["id=\"attempts\"", "class=\"none\""]));
        let note = element_text(&none, &["id=\"attempts\"", "class=\"note\""]);
        assert!(note.contains("20000"), "{note}");
        assert_wording!("partial search", note);
    }
}
