//! The event log, newest first, and the stream that updates open pages.

use crate::{
    components::{self, Column, event_link, or_dash, table},
    layout::{self, Refresh},
    page_context::{ApiResult, PageContext, query},
    security_headers,
};
use axum::{
    body::Body,
    http::Request,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::StreamExt;
use holdfast_api::{EventPage, EventRow, SseParser, routes};
use holdfast_server_http::browser::stream_events;
use holdfast_types::{EventId, Timestamp};
use maud::{Html, html};
use std::convert::Infallible;

/// Events on a page.
const EVENTS: u64 = 50;
/// The path of [`live`].
pub(crate) const LIVE: &str = "/live";

/// `GET /events`: the newest, or those after the event `from`. Links to an event have `after`, which puts it first.
pub(crate) async fn show(page: PageContext) -> Response {
    let [linked, from] = ["after", "from"].map(|name| page.url.param(name).parse::<u64>().ok());
    let requested_start = linked.or(from);
    let linked_event = linked.map(|event_before| EventId::new(event_before.saturating_add(1)));
    let content = collect(&page, requested_start).await;
    let content = content.map(|(after, events)| render(&events, after, linked_event, page.now));
    let refresh = if requested_start.is_none() { Refresh::OnEvents } else { Refresh::Never };
    page.render("Events", refresh, content)
}

async fn collect(page: &PageContext, after: Option<u64>) -> ApiResult<(u64, EventPage)> {
    let after = match after {
        Some(after) => after,
        None => page.get(&routes::EVENTS, &[], "after=0&limit=1").await?.head.get().saturating_sub(EVENTS),
    };
    let events = page.get(&routes::EVENTS, &[], &query(&[("after", &after), ("limit", &EVENTS)])).await?;
    Ok((after, events))
}

/// Renders a page of events, which begins after the event number `after`. The newest event normally comes first.
///
/// If the user followed a link to `linked_event`, the page is sorted oldest first, so that this event is at the top.
/// Its details are then shown.
fn render(events: &EventPage, after: u64, linked_event: Option<EventId>, now: Timestamp) -> Html {
    let last = events.events.last().map_or(after, |event| event.id.get());

    let mut rows: Vec<&EventRow> = events.events.iter().collect();
    if linked_event.is_none() {
        rows.reverse();
    }
    let caption = if linked_event.is_some() { "Events, oldest first" } else { "Events, newest first" };

    let columns: [Column<'_, EventRow>; 7] = [
        ("Event", &|event| html! { (event.id) }),
        ("Time", &|event| components::exact_time(event.at, now)),
        ("Type", &|event| type_cell(event, linked_event)),
        ("Subject", &subject_cell),
        ("Actor", &|event| actor(&event.actor, event.actor_name.as_deref())),
        ("Request", &|event| link_or_dash(event.request_id.map(super::requests::link))),
        ("Cause", &|event| link_or_dash(event.cause.map(event_link))),
    ];

    html! {
        h1 { "Events" }
        (table("events", caption, "none that you can see", rows, &columns))
        nav .toolbar aria-label="Pages of events" {
            @if after > 0 { a .button href={ "/events?from=" (after.saturating_sub(EVENTS)) } { "Older" } }
            @if EventId::new(last) < events.head { a .button href={ "/events?from=" (last) } { "Newer" } }
            a .button href="/events" { "Newest" }
        }
    }
}

fn type_cell(event: &EventRow, unfolded_event: Option<EventId>) -> Html {
    html! {
        code { (event.kind) }
        details open[unfolded_event == Some(event.id)] { summary { "Details" } (details(event)) }
    }
}

fn subject_cell(event: &EventRow) -> Html {
    html! {
        (event.subject.kind)
        @if let Some(app) = &event.app { " in " (app) }
        @if let Some(env) = &event.env { "/" (env) }
    }
}

fn link_or_dash(link: Option<Html>) -> Html {
    link.unwrap_or_else(|| or_dash(None::<u8>))
}

fn details(event: &EventRow) -> Html {
    html! {
        dl {
            dt { "Subject" } dd { span .id { (event.subject.id) } }
            dt { "Actor" } dd { span .id { (event.actor) } }
        }
        (components::json_value("Data", &event.data))
    }
}

/// An actor by its name, or by its id if the name is not known.
pub(super) fn actor(id: &str, name: Option<&str>) -> Html {
    html! {
        @match name {
            Some(name) => span title=(id) { (name) },
            None if id == "system" => span .quiet { "Holdfast" },
            None => span .id { (id) },
        }
    }
}

/// `GET /live`: a line for each event that the user can see, and a heartbeat. The script of an open page then loads the
/// page again. With `?status=true` there is also a line when a verdict changes without an event.
pub(crate) async fn live(page: PageContext) -> Response {
    let after = page.url.param("after").parse::<EventId>().unwrap_or_default();
    let request = Request::get(format!("{}?after={after}", routes::EVENTS.path()));
    match page.send(request.header("accept", "text/event-stream").body(Body::empty())).await {
        Ok(events) if events.status().is_success() => security_headers::secured(heartbeats(events, page)),
        Ok(refused) => security_headers::secured(refused.status().into_response()),
        Err(problem) => layout::problem_page(&problem),
    }
}

fn heartbeats(events: Response, page: PageContext) -> Response {
    let mut parser = SseParser::default();
    let stream = events.into_body().into_data_stream().filter_map(move |piece| {
        let line = piece.ok().and_then(|piece| parser.push(&piece).ok()).map(|messages| {
            Bytes::from(match messages.last().and_then(|last| last.id.clone()) {
                Some(id) => format!("data: {id}\n\n"),
                None => "event: pulse\ndata: alive\n\n".to_owned(),
            })
        });
        std::future::ready(line)
    });
    stream_events(super::live_verdicts::add_to(stream, page).map(Ok::<_, Infallible>))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn event_shows_actor_and_cause_escaped() {
        let page: EventPage = serde_json::from_value(json!({ "head": 60, "events": [{
            "id": 51, "at": 1000, "kind": "deploy.started",
            "subject": { "type": "deploy", "id": "dep_1", "sequence": 1 }, "actor": "tok_<i>", "epoch": 1,
            "cause": 50, "data": { "<b>": { "reason": "<script>" } } }] }))
        .expect("a page");
        let text = render(&page, 50, None, Timestamp::from_ms(2000)).into_string();
        for part in ["tok_&lt;i&gt;", "&lt;b&gt;", "reason &lt;script&gt;", "after=49", "Older", "Newer"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("<script>"), "{text}");
    }
}
