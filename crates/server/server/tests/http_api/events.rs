//! Events: pages, long polls and streams, without gaps, duplicates or other orgs' events.

use crate::http_api::test_server::*;
use futures_util::StreamExt;
use holdfast_api::{Code, EventRow, EventsQuery, SseParser, TokenRole, routes};
use holdfast_types::{EventId, Generation};
use std::time::Duration;

#[tokio::test]
async fn reconnecting_stream_has_no_gaps_or_duplicates() {
    let api = TestServer::with_shop().await;
    let mut seen: Vec<EventRow> = Vec::new();
    for round in 0..8 {
        let after = seen.last().map(|event| event.id).unwrap_or_default();
        let mut stream = Box::pin(api.owner().event_stream(after).await.expect("a stream"));
        scale(&api.owner(), api.id(), 10 + round).await.expect("scaled");
        for _ in 0..5 {
            if seen.last().map(|event| event.id) == Some(api.head()) {
                break;
            }
            seen.push(soon("an event", stream.next()).await.expect("an open stream").expect("an event"));
        }
    }
    let after = seen.last().expect("some").id;
    let query = EventsQuery { after, ..EventsQuery::default() };
    seen.extend(api.owner().read_with(routes::EVENTS, &[], &query).await.expect("a page").events);
    let whole = all_events(&api.owner()).await;
    assert_eq!(seen, whole);
    let others = whole.iter().map(|event| event.id.get()).collect::<Vec<_>>();
    assert!(others.windows(2).all(|pair| pair[0] < pair[1]));
}

#[tokio::test]
async fn page_begins_at_a_time() {
    let api = TestServer::with_shop().await;
    for env in ["one", "two", "three", "four"] {
        api.clock.advance(holdfast_types::DurationMs::from_secs(1));
        api.apply_to(env, IMAGE, None).await;
    }

    let whole = all_events(&api.owner()).await;
    let last_time = whole.last().expect("an event").at;
    let after_all = last_time.plus(holdfast_types::DurationMs::from_secs(3600));
    for since in whole.iter().map(|event| event.at).chain([after_all]) {
        let query = EventsQuery { since: Some(since), ..EventsQuery::default() };
        let page = api.owner().read_with(routes::EVENTS, &[], &query).await.expect("a page");
        assert_eq!(page.events.first(), whole.iter().find(|event| event.at >= since));
    }
}

#[tokio::test]
async fn stream_resumes_from_last_event_id() {
    let api = TestServer::with_shop().await;
    let head = api.head();
    let last = EventId::new(head.get() - 2);
    let request = api.bare("GET", "/v1/events?after=1").bearer_auth(OWNER);
    let request = request.header("accept", "text/event-stream").header("last-event-id", last.to_string());
    let response = request.fetch().await;
    assert_eq!(response.headers()["content-type"], "text/event-stream");
    let mut parser = SseParser::default();
    let mut bytes = response.bytes_stream();
    let mut ids = Vec::new();
    while ids.len() < 2 {
        let piece = soon("bytes", bytes.next()).await.expect("an open stream").expect("bytes");
        let messages = parser.push(&piece).expect("a stream of events");
        ids.extend(messages.into_iter().map(|message| message.id.expect("an id")));
    }
    assert_eq!(ids, [(last.get() + 1).to_string(), head.to_string()]);
}

#[tokio::test]
async fn a_long_poll_waits_for_the_next_event() {
    let api = TestServer::with_shop().await;
    let after = api.head();
    let client = api.owner();
    let waiting = tokio::spawn(async move {
        client
            .read_with(routes::EVENTS, &[], &EventsQuery { after, wait: true, ..EventsQuery::default() })
            .await
            .expect("a page")
    });
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!waiting.is_finished());
    scale(&api.owner(), api.id(), 4).await.expect("scaled");
    let page = soon("the page", waiting).await.expect("no panic");
    assert_eq!(page.events[0].id, after.next());
    assert_eq!(page.events[0].kind, "scale.set");
}

#[tokio::test]
async fn events_are_org_scoped_and_server_events_owner_only() {
    let api = TestServer::with_shop().await;
    let kinds = |events: &[EventRow]| events.iter().map(|event| event.kind.clone()).collect::<Vec<_>>();
    let owner = kinds(&all_events(&api.owner()).await);
    assert!(
        ["deploy.started", "node.enrolled", "cluster.created", "token.created"]
            .iter()
            .all(|kind| owner.contains(&(*kind).to_owned()))
    );
    let viewer = kinds(&all_events(&api.client(VIEWER)).await);
    assert!(viewer.contains(&"deploy.started".to_owned()));
    assert!(
        !viewer.iter().any(|kind| ["node.", "cluster.", "token."].iter().any(|of| kind.starts_with(of))),
        "{viewer:?}"
    );
    let foreign = all_events(&api.client(FOREIGN)).await;
    let text = serde_json::to_string(&foreign).expect("JSON");
    assert!(!text.contains("shop") && !text.contains(&ORG.to_string()), "{text}");
}

#[tokio::test]
async fn events_of_a_token_are_stored_with_its_org() {
    let api = TestServer::start().await;
    let before = api.head();
    let on = vec!["org:main".parse().expect("a scope")];
    let request = holdfast_api::TokenRequest { on, ..token_request(TokenRole::Viewer) };
    api.write(routes::TOKEN_CREATE, &[], &request).await.expect("created");
    let events = api.core.events(before, 10).expect("readable");
    let created = events.iter().find(|envelope| envelope.event.kind() == "token.created").expect("an event");
    assert_eq!(created.scope, Some(holdfast_types::RoleScope::Org(name("main"))));
}

#[tokio::test]
async fn rejects_cursor_past_log_head() {
    let api = TestServer::start().await;
    let error = api
        .owner()
        .read_with(routes::EVENTS, &[], &EventsQuery { after: EventId::new(9999), ..EventsQuery::default() })
        .await;
    assert_eq!(error.expect_err("past the head").code(), Some(Code::InvalidRequest));
}

#[tokio::test]
async fn a_stream_ends_with_its_token_and_with_the_server() {
    let mut api = TestServer::start().await;
    let token = api.create_token(TokenRole::Viewer).await;
    let reader = api.client(&token.secret);
    let mut theirs = Box::pin(reader.event_stream(api.head()).await.expect("a stream"));
    api.revoke(token.id).await;
    let mut ended = false;
    while let Some(next) = soon("the end", theirs.next()).await {
        ended = next.is_err();
    }
    assert!(ended, "a lost stream is an error to its reader");
    let mut mine = Box::pin(api.owner().event_stream(api.head()).await.expect("a stream"));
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
    let token = api.create_token(TokenRole::Viewer).await;
    let after = api.head();
    let reader = api.client(&token.secret);
    let waiting = tokio::spawn(async move {
        reader
            .read_with(routes::EVENTS, &[], &EventsQuery { after, wait: true, ..EventsQuery::default() })
            .await
            .map(drop)
    });
    api.until_streams(1).await;
    api.revoke(token.id).await;
    // The owner's next event is one that this viewer could have seen.
    api.apply(IMAGE).await;
    let error = soon("an answer", waiting).await.expect("no panic").expect_err("revoked");
    assert_eq!(error.code(), Some(Code::Unauthenticated));
}

#[tokio::test]
async fn stream_count_is_limited_apart_from_node_streams() {
    let api = TestServer::with_streams(2, 1).await;
    let one = api.owner().event_stream(EventId::ZERO).await.expect("a stream");
    let second = refusal(api.owner().event_stream(EventId::ZERO).await.map(drop));
    assert!(second.code == Code::StreamLimit && second.detail.ends_with("has 1 of 2"), "{second:?}");
    api.apply(IMAGE).await;
    let logs = refusal(api.owner().read(routes::ENV_LOGS, SHOP_PROD).await.map(drop));
    assert_eq!(logs.code, Code::StreamLimit, "a list of logs asks every agent");
    let other = api.client(FOREIGN).event_stream(EventId::ZERO).await.expect("another org has room");
    let third = api.client(VIEWER).event_stream(EventId::ZERO).await.map(drop).expect_err("one too many");
    assert_eq!(third.code(), Some(Code::StreamLimit));
    let mut plans = Box::pin(api.node(NODE_ONE).agent_stream(Generation::ZERO).await.expect("a stream"));
    next_plan(&mut plans).await;
    drop((one, other));
    eventually("a free slot", async || api.owner().event_stream(EventId::ZERO).await.map(drop).ok()).await;
}

#[tokio::test]
async fn a_request_id_is_found_in_the_events_it_caused() {
    let api = TestServer::start().await;
    let receipt = api.apply(IMAGE).await;
    let events = all_events(&api.owner()).await;
    let of_request: Vec<_> =
        events.iter().filter(|event| event.request_id == Some(receipt.request_id)).collect();
    assert_eq!(of_request.len(), receipt.events.len());
    let shown: Vec<_> = of_request.iter().map(|event| (event.id, event.kind.clone())).collect();
    let actual: Vec<_> = receipt.events.iter().map(|event| (event.id, event.kind.clone())).collect();
    assert_eq!(shown, actual);
    assert!(of_request.iter().all(|event| event.actor.starts_with("tok_")));
}
