//! Events: pages, long polls and streams, without loss, without repeats, without other orgs' things.

use crate::http_api::test_server::*;
use futures_util::StreamExt;
use holdfast_api::{EventRow, EventsQuery, SseParser, routes};
use holdfast_types::{EventId, RequestId};
use std::time::Duration;

async fn scale(api: &TestServer, replicas: u32) {
    let (org, app, env) = place();
    let request = holdfast_api::ScaleRequest { process: name("web"), replicas };
    api.owner().write(routes::SCALE, &[&org, &app, &env], api.id(), &request).await.expect("scaled");
}

async fn page(client: &holdfast_api::Client, after: EventId) -> Vec<EventRow> {
    client
        .read_with(routes::EVENTS, &[], &EventsQuery { after, ..EventsQuery::default() })
        .await
        .expect("a page")
        .events
}

#[tokio::test]
async fn reconnecting_stream_has_no_gaps_or_duplicates() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let mut seen: Vec<EventRow> = Vec::new();
    for round in 0..8 {
        let after = seen.last().map(|event| event.id).unwrap_or_default();
        let mut stream = Box::pin(api.owner().event_stream(after).await.expect("a stream"));
        scale(&api, 10 + round).await;
        for _ in 0..5 {
            if seen.last().map(|event| event.id) == Some(api.core.head().event) {
                break;
            }
            seen.push(soon("an event", stream.next()).await.expect("goes on").expect("an event"));
        }
    }
    let after = seen.last().expect("some").id;
    seen.extend(page(&api.owner(), after).await);
    let whole = page(&api.owner(), EventId::ZERO).await;
    assert_eq!(seen, whole);
    let others = whole.iter().map(|event| event.id.get()).collect::<Vec<_>>();
    assert!(others.windows(2).all(|pair| pair[0] < pair[1]));
}

#[tokio::test]
async fn stream_resumes_from_last_event_id() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let head = api.core.head().event;
    let last = EventId::new(head.get() - 2);
    let request = api.bare("GET", "/v1/events?after=1").bearer_auth(OWNER);
    let request = request.header("accept", "text/event-stream").header("last-event-id", last.to_string());
    let response = request.send().await.expect("a stream");
    assert_eq!(response.headers()["content-type"], "text/event-stream");
    let (mut parser, mut bytes, mut ids) = (SseParser::default(), response.bytes_stream(), Vec::new());
    while ids.len() < 2 {
        let piece = soon("bytes", bytes.next()).await.expect("goes on").expect("bytes");
        let messages = parser.push(&piece).expect("a stream of events");
        ids.extend(messages.into_iter().map(|message| message.id.expect("an id")));
    }
    assert_eq!(ids, [(last.get() + 1).to_string(), head.to_string()]);
}

#[tokio::test]
async fn a_long_poll_waits_for_the_next_event() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let after = api.core.head().event;
    let client = api.owner();
    let waiting = tokio::spawn(async move {
        client
            .read_with(routes::EVENTS, &[], &EventsQuery { after, limit: None, wait: true })
            .await
            .expect("a page")
    });
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!waiting.is_finished());
    scale(&api, 4).await;
    let page = soon("the page", waiting).await.expect("no panic");
    assert_eq!(page.events[0].id, after.next());
    assert_eq!(page.events[0].kind, "scale.set");
}

#[tokio::test]
async fn events_are_org_scoped_and_server_events_owner_only() {
    let api = TestServer::start().await;
    api.apply("registry.test/shop:1").await;
    let kinds = |events: &[EventRow]| events.iter().map(|event| event.kind.clone()).collect::<Vec<_>>();
    let owner = kinds(&page(&api.owner(), EventId::ZERO).await);
    assert!(
        ["deploy.started", "node.enrolled", "cluster.created", "token.created"]
            .iter()
            .all(|kind| owner.contains(&(*kind).to_owned()))
    );
    let viewer = kinds(&page(&api.client(VIEWER), EventId::ZERO).await);
    assert!(viewer.contains(&"deploy.started".to_owned()));
    assert!(
        !viewer.iter().any(|kind| ["node.", "cluster.", "token."].iter().any(|of| kind.starts_with(of))),
        "{viewer:?}"
    );
    let foreign = page(&api.client(FOREIGN), EventId::ZERO).await;
    let text = serde_json::to_string(&foreign).expect("JSON");
    assert!(
        !text.contains("shop") && !text.contains(&holdfast_types::OrgId::from_u128(1).to_string()),
        "{text}"
    );
}

#[tokio::test]
async fn rejects_cursor_past_log_head() {
    let api = TestServer::start().await;
    let error = api
        .owner()
        .read_with(routes::EVENTS, &[], &EventsQuery { after: EventId::new(9999), ..EventsQuery::default() })
        .await;
    assert_eq!(error.expect_err("no such place").code(), Some(holdfast_api::Code::InvalidRequest));
}

#[tokio::test]
async fn a_stream_ends_with_its_token_and_with_the_server() {
    let mut api = TestServer::start().await;
    let request = holdfast_api::TokenRequest {
        name: name("reader"),
        role: holdfast_api::TokenRole::Viewer,
        org: None,
        expires_in: holdfast_types::DurationMs::from_secs(3600),
        scopes: None,
    };
    let made = api.owner().write(routes::TOKEN_CREATE, &[], api.id(), &request).await.expect("made");
    let reader = api.client(&made.result.secret.expect("a secret"));
    let mut theirs = Box::pin(reader.event_stream(api.core.head().event).await.expect("a stream"));
    api.owner()
        .order(routes::TOKEN_REVOKE, &[&made.result.token.expect("a token")], api.id())
        .await
        .expect("revoked");
    let mut ended = false;
    while let Some(next) = soon("the end", theirs.next()).await {
        ended = next.is_err();
    }
    assert!(ended, "a lost stream is an error to its reader");
    let mut mine = Box::pin(api.owner().event_stream(api.core.head().event).await.expect("a stream"));
    let started = std::time::Instant::now();
    api.shutdown.cancel();
    while soon("the end", mine.next()).await.is_some() {}
    soon("the server", api.served.take().expect("served")).await.expect("no panic");
    assert!(
        started.elapsed() < Duration::from_secs(3),
        "streams end with the server: {:?}",
        started.elapsed()
    );
}

#[tokio::test]
async fn a_long_poll_ends_with_its_token() {
    let api = TestServer::start().await;
    let request = holdfast_api::TokenRequest {
        name: name("reader"),
        role: holdfast_api::TokenRole::Viewer,
        org: None,
        expires_in: holdfast_types::DurationMs::from_secs(3600),
        scopes: None,
    };
    let made = api.owner().write(routes::TOKEN_CREATE, &[], api.id(), &request).await.expect("made");
    let after = api.core.head().event;
    let reader = api.client(&made.result.secret.expect("a secret"));
    let waiting = tokio::spawn(async move {
        reader.read_with(routes::EVENTS, &[], &EventsQuery { after, limit: None, wait: true }).await.map(drop)
    });
    api.until_streams(1).await;
    api.owner()
        .order(routes::TOKEN_REVOKE, &[&made.result.token.expect("a token")], api.id())
        .await
        .expect("revoked");
    // The owner's next event is one that this viewer could have seen.
    api.apply("registry.test/shop:1").await;
    let error = soon("an answer", waiting).await.expect("no panic").expect_err("revoked");
    assert_eq!(error.code(), Some(holdfast_api::Code::Unauthenticated));
}

#[tokio::test]
async fn event_readers_do_not_use_node_stream_slots() {
    let api = TestServer::with_streams(1, 1).await;
    let _theirs = api.owner().event_stream(EventId::ZERO).await.expect("a stream");
    let second = api.owner().event_stream(EventId::ZERO).await.map(drop).expect_err("one too many");
    assert_eq!(second.code(), Some(holdfast_api::Code::StreamLimit));
    let mut plans =
        Box::pin(api.node(NODE_ONE).agent_stream(holdfast_types::Generation::ZERO).await.expect("a stream"));
    soon("a plan", plans.next()).await.expect("goes on").expect("a plan");
}

#[tokio::test]
async fn stream_count_is_limited() {
    let api = TestServer::with_streams(2, 2).await;
    let (one, _two) =
        (api.owner().event_stream(EventId::ZERO).await, api.owner().event_stream(EventId::ZERO).await);
    let third = api.owner().event_stream(EventId::ZERO).await.map(drop).expect_err("one too many");
    assert_eq!(third.code(), Some(holdfast_api::Code::StreamLimit));
    drop(one);
    for _ in 0..500 {
        if api.owner().event_stream(EventId::ZERO).await.is_ok() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("what a closed stream held was never given back");
}

#[tokio::test]
async fn a_request_id_is_found_in_the_events_it_caused() {
    let api = TestServer::start().await;
    let receipt = api.apply("registry.test/shop:1").await;
    let events = page(&api.owner(), EventId::ZERO).await;
    let of_request: Vec<_> =
        events.iter().filter(|event| event.request_id == Some(receipt.request_id)).collect();
    assert_eq!(of_request.len(), receipt.events.len());
    let shown: Vec<_> = of_request.iter().map(|event| (event.id, event.kind.clone())).collect();
    let actual: Vec<_> = receipt.events.iter().map(|event| (event.id, event.kind.clone())).collect();
    assert_eq!(shown, actual);
    assert!(of_request.iter().all(|event| event.actor.starts_with("tok_")));
    let _: RequestId = receipt.request_id;
}
