//! The event log, newest first, and the stream that updates open pages.

use crate::{
    components::{self, Column, event_link, or_dash, table},
    layout::{self, Refresh},
    page_context::{ApiResult, PageContext, query},
};
use axum::{
    body::Body,
    http::Request,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::StreamExt;
use holdfast_api::{EventPage, EventRow, SseParser, routes};
use holdfast_server::browser::stream_events;
use holdfast_types::{EventId, Timestamp};
use maud::{Markup, html};
use std::convert::Infallible;

/// Events on a page.
const EVENTS: u64 = 50;
/// The path of [`live`].
pub(crate) const LIVE: &str = "/live";

/// `GET /events`, after an event or the newest.
pub(crate) async fn show(page: PageContext) -> Response {
    let after = page.url.param("after").parse::<u64>().ok();
    let content = collect(&page, after).await.map(|(after, events)| render(&events, after, page.now));
    let refresh = if after.is_none() { Refresh::OnEvents } else { Refresh::Never };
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

fn render(events: &EventPage, after: u64, now: Timestamp) -> Markup {
    let last = events.events.last().map_or(after, |event| event.id.get());
    html! {
        h1 { "Events" }
        (events_table("events", "Events, newest first", &events.events, now))
        nav aria-label="Pages of events" {
            ul {
                @if after > 0 { li { a href={ "/events?after=" (after.saturating_sub(EVENTS)) } { "Older" } } }
                @if EventId::new(last) < events.head { li { a href={ "/events?after=" (last) } { "Newer" } } }
                li { a href="/events" { "Newest" } }
            }
        }
    }
}

/// Events, which are given from the oldest on.
pub(crate) fn events_table(id: &str, caption: &str, events: &[EventRow], now: Timestamp) -> Markup {
    let columns: [Column<'_, EventRow>; 7] = [
        ("Event", &|event| html! { (event.id) }),
        ("Time", &|event| components::time(event.at, now)),
        ("Type", &|event| {
            html! {
                (event.kind)
                details { summary { "Details" } (components::json_value("Data", &event.data)) }
            }
        }),
        ("Subject", &|event| html! { (event.subject.kind) " " span .id { (event.subject.id) } }),
        ("Actor", &|event| html! { span .id { (event.actor) } }),
        ("Request", &|event| match &event.request_id {
            Some(id) => html! { a .id href={ "/requests?id=" (id) } { (id) } },
            None => or_dash(None::<u8>),
        }),
        ("Cause", &|event| event.cause.map_or_else(|| or_dash(None::<u8>), event_link)),
    ];
    table(id, caption, "none that you can see", events.iter().rev(), &columns)
}

/// `GET /live`: a line for each event that the user can see, and a heartbeat. The script of an open page then loads the
/// page again. With `?status=true` there is also a line when a verdict changes without an event.
pub(crate) async fn live(page: PageContext) -> Response {
    let after = page.url.param("after").parse::<EventId>().unwrap_or_default();
    let request = Request::get(format!("{}?after={after}", routes::EVENTS.path()));
    match page.send(request.header("accept", "text/event-stream").body(Body::empty())).await {
        Ok(events) if events.status().is_success() => layout::secured(heartbeats(events, page)),
        Ok(refused) => layout::secured(refused.status().into_response()),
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
    stream_events(super::status_changes::add_to(stream, page).map(Ok::<_, Infallible>))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn event_shows_actor_and_cause_escaped() {
        let page: EventPage = serde_json::from_value(json!({ "head": 60, "events": [{
            "id": 51, "at": 1000, "kind": "deploy.started", "version": 1,
            "subject": { "type": "deploy", "id": "dep_1", "sequence": 1 }, "actor": "tok_<i>", "epoch": 1,
            "cause": 50, "data": { "<b>": { "reason": "<script>" } } }] }))
        .expect("a page");
        let text = render(&page, 50, Timestamp::from_ms(2000)).into_string();
        for part in ["tok_&lt;i&gt;", "&lt;b&gt;", "reason &lt;script&gt;", "after=49", "Older", "Newer"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("<script>"), "{text}");
    }
}
