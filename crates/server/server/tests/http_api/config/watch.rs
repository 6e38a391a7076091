//! Watches: every change once and in order, wherever a reader resumes, and no reader blocks another.

use crate::http_api::test_server::*;
use futures_util::{StreamExt, stream::BoxStream};
use holdfast_api::{
    Code, ConfigNews, ConfigNewsPage, RolloutAct, RolloutRequest, SseMessage, SseParser, TokenRole, ValueRow,
    WatchQuery, operation::PathParams, routes,
};
use holdfast_domain::{
    Actor, Command, Content,
    config::{ConfigCommand, Edit, Inherits, NamespaceChange, Put, Value},
};
use holdfast_server::{CommandResult, Options};
use holdfast_types::{
    EventId, Generation, NamespaceId, NamespacePath, Timestamp, TokenId, ValueKind, limits,
    plan::{Change, NodeRole, Transition},
};
use std::{sync::Arc, time::Duration};

const WATCH: &str = "/v1/orgs/main/config/shop/watch";

async fn submit(api: &TestServer, command: ConfigCommand) {
    let by = Actor::Token(TokenId::from_u128(21));
    let answer = api.core.submit(Command::Config(command), by, None).await;
    assert!(matches!(answer, CommandResult::Executed { .. }), "{answer:?}");
}

async fn namespace(api: &TestServer, path: &str, inherits: Inherits) -> NamespaceId {
    let path: NamespacePath = path.parse().expect("a path");
    let at = path.clone();
    let description = "".into();
    let settings = Arc::default();
    let command =
        ConfigCommand::CreateNamespace { org: ORG, path: at, inherits, description, settings, writers: None };
    submit(api, command).await;
    api.core.state().config.at(ORG, &path).expect("made").0
}

fn text(text: &str) -> Put {
    Put::Set(Arc::new(Value::new(ValueKind::String, text.as_bytes(), "", &[]).expect("a value")))
}

/// Writes values and returns the event id.
async fn write(api: &TestServer, namespace: NamespaceId, edits: &[(&str, Put)]) -> EventId {
    let edit =
        |(key, put): &(&str, Put)| Edit { key: key.parse().expect("a key"), put: put.clone(), expect: None };
    let edits = edits.iter().map(edit).collect();
    submit(api, ConfigCommand::Write { namespace, edits, note: "".into() }).await;
    api.core.state().config.namespaces[&namespace].released
}

/// A manually read event stream.
struct Reader {
    bytes: BoxStream<'static, reqwest::Result<bytes::Bytes>>,
    parser: SseParser,
    ready: Vec<SseMessage>,
    /// The id of the last message that had one, from which a new stream resumes.
    last_id: Option<String>,
}

impl Reader {
    async fn open(api: &TestServer, path: &str, last: Option<&str>) -> Self {
        Self::open_as(api, OWNER, path, last).await
    }

    async fn open_as(api: &TestServer, token: &str, path: &str, last: Option<&str>) -> Self {
        let mut request = api.bare("GET", path).bearer_auth(token).header("accept", "text/event-stream");
        if let Some(last) = last {
            request = request.header("last-event-id", last);
        }
        let response = request.fetch().await;
        assert_eq!(response.status(), 200, "{:?}", response.text().await);
        let bytes = response.bytes_stream().boxed();
        Self { bytes, parser: SseParser::default(), ready: Vec::new(), last_id: None }
    }

    /// Waits until a message is ready, or the stream ends.
    async fn has_ended(&mut self) -> bool {
        while self.ready.is_empty() {
            let Some(Ok(piece)) = soon("bytes", self.bytes.next()).await else { return true };
            self.ready = self.parser.push(&piece).expect("a stream of events");
        }
        false
    }

    /// The next message; none at the end.
    async fn message(&mut self) -> Option<SseMessage> {
        if self.has_ended().await {
            return None;
        }

        let message = self.ready.remove(0);
        if message.id.is_some() {
            self.last_id.clone_from(&message.id);
        }
        Some(message)
    }

    async fn news(&mut self) -> (Option<String>, ConfigNews) {
        let message = self.message().await.expect("an open stream");
        (message.id, serde_json::from_str(&message.data).expect("news"))
    }

    /// A summary of the next update: `key=value of namespace`, or `-key` for a removed key.
    async fn summary(&mut self) -> Vec<String> {
        short(&self.news().await.1)
    }
}

fn short(news: &ConfigNews) -> Vec<String> {
    let whole = news.whole.then(|| "whole".to_owned());
    let value = |row: &ValueRow| {
        let value = row.value.as_str().map_or_else(|| row.value.to_string(), str::to_owned);
        format!("{}={value} of {}", row.key, row.from)
    };
    let gone = news.gone.iter().map(|key| format!("-{key}"));
    whole.into_iter().chain(news.values.iter().map(value)).chain(gone).collect()
}

#[tokio::test]
async fn watch_sends_snapshot_then_own_and_inherited_changes() {
    let api = TestServer::start().await;
    let base = namespace(&api, "base", Inherits::Front).await;
    let shop = namespace(&api, "shop", Inherits::From(base)).await;
    let other = namespace(&api, "other", Inherits::From(base)).await;
    write(&api, base, &[("a", text("1")), ("b", text("1"))]).await;
    write(&api, shop, &[("b", text("2"))]).await;
    let mut reader = Reader::open(&api, WATCH, None).await;
    assert_eq!(reader.summary().await, ["whole", "a=1 of base", "b=2 of shop"]);

    write(&api, other, &[("a", text("not here"))]).await;
    // Shadowed by the nearer namespace.
    write(&api, base, &[("b", text("3"))]).await;
    let event = write(&api, base, &[("a", text("4")), ("b", text("4"))]).await;
    let (id, news) = reader.news().await;
    assert_eq!(short(&news), ["a=4 of base"]);
    assert_eq!((news.event, id), (event, Some(format!("{event}.1@test-cluster"))));
    write(&api, shop, &[("a", Put::Delete), ("b", Put::Inherit), ("c", text("5"))]).await;
    assert_eq!(reader.summary().await, ["b=4 of base", "c=5 of shop", "-a"]);
}

#[tokio::test]
async fn changing_parent_resends_snapshot() {
    let api = TestServer::start().await;
    let base = namespace(&api, "base", Inherits::Front).await;
    let other = namespace(&api, "other", Inherits::Front).await;
    let shop = namespace(&api, "shop", Inherits::From(base)).await;
    write(&api, base, &[("a", text("1"))]).await;
    write(&api, other, &[("b", text("1"))]).await;
    let mut reader = Reader::open(&api, WATCH, None).await;
    assert_eq!(reader.summary().await, ["whole", "a=1 of base"]);
    let change = NamespaceChange { inherits: Some(Inherits::From(other)), ..NamespaceChange::default() };
    let moved = ConfigCommand::SetNamespace { namespace: shop, change };
    submit(&api, moved).await;
    assert_eq!(reader.summary().await, ["whole", "b=1 of other"]);
    // From now on only writes to the new parent are visible.
    write(&api, base, &[("a", text("2"))]).await;
    write(&api, other, &[("b", text("2"))]).await;
    assert_eq!(reader.summary().await, ["b=2 of other"]);
}

/// Reconnects after every few messages until it has seen the event `until`.
async fn hop(api: &TestServer, last: &str, until: EventId) -> Vec<String> {
    let mut last = last.to_owned();
    let mut seen = Vec::new();
    for round in 0.. {
        let mut reader = Reader::open(api, WATCH, Some(&last)).await;
        for _ in 0..=(round * 7 % 40) {
            let (id, news) = reader.news().await;
            last = id.expect("an id");
            seen.extend(short(&news));
            if news.event == until {
                return seen;
            }
        }
    }
    unreachable!("it goes on until everything was seen")
}

#[tokio::test]
async fn reconnecting_watcher_gets_each_change_once() {
    let api = TestServer::start().await;
    let shop = namespace(&api, "shop", Inherits::Front).await;
    let mut steady = Reader::open(&api, WATCH, None).await;
    let (first, _) = steady.news().await;
    let first = first.expect("an id");
    let mut wanted = Vec::new();
    let mut event = EventId::ZERO;
    // More events than the buffer for lagging watchers holds.
    for nth in 0..400 {
        event = write(&api, shop, &[(if nth % 3 == 0 { "a" } else { "b" }, text(&nth.to_string()))]).await;
        wanted.push(format!("{}={nth} of shop", if nth % 3 == 0 { "a" } else { "b" }));
    }
    assert_eq!(hop(&api, &first, event).await, wanted);
    let mut seen = Vec::new();
    while seen.len() < wanted.len() {
        seen.extend(steady.summary().await);
    }
    assert_eq!(seen, wanted);
    let figures = api.figures().await;
    let caught_up = figures.lines().find_map(|line| line.strip_prefix("holdfast_config_catch_ups_total "));
    assert!(caught_up.expect("a figure").parse::<u64>().expect("a number") > 0);
}

#[tokio::test]
async fn large_update_is_chunked_and_applied_atomically() {
    let api = TestServer::start().await;
    let shop = namespace(&api, "shop", Inherits::Front).await;
    for key in ["a", "b", "c"] {
        write(&api, shop, &[(key, text(&key.repeat(1 << 20)))]).await;
    }
    let keys = |news: &ConfigNews| news.values.iter().map(|row| row.key.to_string()).collect::<Vec<_>>();
    let mut reader = Reader::open(&api, WATCH, None).await;
    let (id, news) = reader.news().await;
    assert_eq!((id, news.whole, news.more, keys(&news)), (None, true, true, vec!["a".to_owned()]));
    let mut all = keys(&news);
    let mut last = None;
    while last.is_none() {
        let (id, news) = reader.news().await;
        assert_eq!((news.whole, news.more), (false, id.is_none()));
        all.extend(keys(&news));
        last = id;
    }
    assert_eq!(all, ["a", "b", "c"]);
    let page: ConfigNewsPage = page(&api, "").await;
    assert_eq!(page.news.iter().flat_map(keys).collect::<Vec<_>>(), ["a", "b", "c"]);
    // Restoring inheritance exposes all the large values in one event.
    let small = namespace(&api, "small", Inherits::From(shop)).await;
    write(&api, small, &["a", "b", "c"].map(|key| (key, text("x")))).await;
    let mut reader = Reader::open(&api, &WATCH.replace("shop", "small"), None).await;
    assert_eq!(keys(&reader.news().await.1), ["a", "b", "c"]);
    write(&api, small, &["a", "b", "c"].map(|key| (key, Put::Inherit))).await;
    let mut all = Vec::new();
    loop {
        let (id, news) = reader.news().await;
        all.extend(keys(&news));
        if id.is_some() {
            break;
        }
    }
    assert_eq!(all, ["a", "b", "c"]);
}

async fn page(api: &TestServer, query: &str) -> ConfigNewsPage {
    let response = api.bare("GET", &format!("{WATCH}{query}")).bearer_auth(OWNER).fetch().await;
    assert_eq!(response.status(), 200);
    response.json().await.expect("a page")
}

#[tokio::test]
async fn watch_pages_return_cursor_and_long_poll() {
    let api = TestServer::start().await;
    let shop = namespace(&api, "shop", Inherits::Front).await;
    write(&api, shop, &[("a", text("1")), ("b/c", text("1"))]).await;
    let first = page(&api, "?prefix=b").await;
    assert_eq!(first.news.iter().flat_map(short).collect::<Vec<_>>(), ["whole", "b/c=1 of shop"]);
    let query = WatchQuery {
        after: Some(first.after),
        epoch: Some(first.epoch),
        log: Some(first.log.clone()),
        wait: true,
        ..WatchQuery::default()
    };
    let client = api.owner();
    let path = "shop".parse::<NamespacePath>().expect("a path");
    let org = name("main");
    let waiting = tokio::spawn(async move { client.config_news(&[&org, &path], &query).await });
    api.until_watches(1).await;
    assert!(!waiting.is_finished());
    write(&api, shop, &[("a", text("2"))]).await;
    let next = soon("the page", waiting).await.expect("no panic").expect("a page");
    assert_eq!(next.news.iter().flat_map(short).collect::<Vec<_>>(), ["a=2 of shop"]);
    assert!(next.after > first.after);
    let nothing = page(&api, &format!("?after={}", next.after)).await;
    assert_eq!((nothing.news.len(), nothing.log), (0, first.log));
}

#[tokio::test]
async fn watch_resyncs_after_foreign_or_truncated_log() {
    let api = TestServer::start().await;
    let shop = namespace(&api, "shop", Inherits::Front).await;
    let event = write(&api, shop, &[("a", text("1"))]).await;
    let all = ["whole", "a=1 of shop"];
    for last in
        [format!("{event}.1@another"), format!("{event}.7@test-cluster"), "99999.1@test-cluster".to_owned()]
    {
        assert_eq!(Reader::open(&api, WATCH, Some(&last)).await.summary().await, all, "{last}");
    }
    let ahead = api.bare("GET", &format!("{WATCH}?after=99999")).bearer_auth(OWNER);
    assert_eq!(problem(ahead).await.1.code, Code::EventAhead);
    let nonsense = api.bare("GET", WATCH).bearer_auth(OWNER).header("last-event-id", "x");
    assert_eq!(problem(nonsense).await.1.code, Code::InvalidRequest);
    let foreign = api.bare("GET", WATCH).bearer_auth(FOREIGN);
    assert_eq!(problem(foreign).await.0, 404);
}

#[tokio::test]
async fn namespace_delete_ends_watches_and_recreate_is_distinct() {
    let api = TestServer::start().await;
    let shop = namespace(&api, "shop", Inherits::Front).await;
    write(&api, shop, &[("a", text("1"))]).await;
    let mut reader = Reader::open(&api, WATCH, None).await;
    let (id, _) = reader.news().await;
    write(&api, shop, &[("a", Put::Delete)]).await;
    assert_eq!(reader.summary().await, ["-a"]);
    let shown = Content::of_namespace(&api.core.state(), shop);
    submit(&api, ConfigCommand::DeleteNamespace { namespace: shop, shown, confirmed: None }).await;
    let last = reader.message().await.expect("a last message");
    assert_eq!(last.event, "deleted");
    assert!(serde_json::from_str::<ConfigNews>(&last.data).expect("news").deleted);
    assert_eq!(reader.message().await, None);
    assert_eq!(problem(api.bare("GET", WATCH).bearer_auth(OWNER)).await.0, 404);

    let shop = namespace(&api, "shop", Inherits::Front).await;
    write(&api, shop, &[("b", text("2"))]).await;
    let mut reader = Reader::open(&api, WATCH, id.as_deref()).await;
    assert_eq!(reader.summary().await, ["whole", "b=2 of shop"]);
}

#[tokio::test]
async fn revoked_token_receives_no_updates() {
    let api = TestServer::start().await;
    let shop = namespace(&api, "shop", Inherits::Front).await;
    let token = api.create_token(TokenRole::Viewer).await;
    let mut reader = Reader::open_as(&api, &token.secret, WATCH, None).await;
    assert_eq!(reader.summary().await, ["whole"]);
    write(&api, shop, &[("a", text("1"))]).await;
    assert_eq!(reader.summary().await, ["a=1 of shop"]);
    api.revoke(token.id).await;
    write(&api, shop, &[("a", text("2"))]).await;
    assert_eq!(reader.message().await, None);
}

#[tokio::test]
async fn stalled_watcher_blocks_no_others_and_misses_nothing() {
    let api = TestServer::start().await;
    let shop = namespace(&api, "shop", Inherits::Front).await;
    let mut slow = Reader::open(&api, WATCH, None).await;
    let mut quick = Reader::open(&api, WATCH, None).await;
    assert_eq!((slow.summary().await, quick.summary().await), (vec!["whole".into()], vec!["whole".into()]));
    let stalled_since = std::time::Instant::now();

    // Far more than the socket and the server buffer.
    let value = |nth: usize| format!("{nth:03}{}", "x".repeat(200 << 10));
    for nth in 0..150 {
        write(&api, shop, &[("a", text(&value(nth)))]).await;
        assert_eq!(quick.summary().await, [format!("a={} of shop", value(nth))]);
    }

    // The server disconnects a reader that stalls for 30 seconds, and on a busy machine the writes take that long.
    let may_be_disconnected = stalled_since.elapsed() >= Duration::from_secs(25);
    for nth in 0..150 {
        if may_be_disconnected && slow.has_ended().await {
            slow = Reader::open(&api, WATCH, slow.last_id.as_deref()).await;
        }
        assert_eq!(slow.summary().await, [format!("a={} of shop", value(nth))]);
    }
}

#[tokio::test]
async fn concurrent_watches_agree_during_writes() {
    let api = TestServer::start().await;
    let shop = namespace(&api, "shop", Inherits::Front).await;
    let mut readers = Vec::new();
    for _ in 0..200 {
        readers.push(Reader::open(&api, WATCH, None).await);
        // Watches open while others are being notified.
        write(&api, shop, &[("a", text(&readers.len().to_string()))]).await;
    }
    api.until_watches(200).await;
    let seen = readers.into_iter().enumerate().map(|(nth, mut reader)| async move {
        let mut last: Option<usize> = None;
        while last != Some(200) {
            let (_, update) = reader.news().await;
            let value = update.values.first().map(|row| row.value.as_str().expect("text"));
            let value = value.map_or(0, |text| text.parse().expect("a number"));
            // The initial snapshot, then every change.
            assert!(
                last.map_or(value >= nth, |last| value == last + 1),
                "watch {nth}: {value} after {last:?}"
            );
            last = Some(value);
        }
    });
    soon("all to see the last", futures_util::future::join_all(seen)).await;
}

#[tokio::test]
async fn watches_have_own_limit_and_end_on_shutdown() {
    let mut api = TestServer::with(Options { streams: 0, watches: 1, ..Options::default() }).await;
    namespace(&api, "shop", Inherits::Front).await;
    let mut reader = Reader::open(&api, WATCH, None).await;
    assert_eq!(reader.summary().await, ["whole"]);
    let second = api.bare("GET", WATCH).bearer_auth(OWNER);
    assert_eq!(problem(second).await.1.code, Code::StreamLimit);
    let started = std::time::Instant::now();
    api.shutdown.cancel();
    assert_eq!(reader.message().await, None);
    soon("the server", api.served.take().expect("served")).await.expect("no panic");
    assert!(started.elapsed() < Duration::from_secs(3), "{:?}", started.elapsed());
}

/// Each reader receives this next, which shows that none received anything else before.
async fn assert_next(readers: [&mut Reader; 3], what: &[&str]) {
    for reader in readers {
        assert_eq!(reader.summary().await, what);
    }
}

#[tokio::test]
async fn stream_follows_its_clients_release() {
    let api = TestServer::start().await;
    let shop = namespace(&api, "shop", Inherits::Front).await;
    let heir = namespace(&api, "shop/eu", Inherits::Front).await;
    write(&api, shop, &[("a", text("old"))]).await;
    let below = WATCH.replace("shop", "shop%2Feu");
    let mut canary = Reader::open(&api, &format!("{below}?client=canary"), None).await;
    let mut web = Reader::open(&api, &format!("{below}?client=web"), None).await;
    let mut anonymous = Reader::open(&api, &below, None).await;
    assert_next([&mut canary, &mut web, &mut anonymous], &["whole", "a=old of shop"]).await;
    let staged = async |value: &str| {
        let request = super::staged(vec![super::set("a", value)], "canary;100%");
        api.write(routes::CONFIG_ROLLOUT_WRITE, super::SHOP, &request).await.expect("begun");
    };
    let step = async |act, release, stage| {
        let request = RolloutRequest { act, release, stage, why: String::new() };
        api.write(routes::CONFIG_ROLLOUT_STEP, super::SHOP, &request).await.expect("done");
    };
    staged("new").await;
    assert_eq!(canary.summary().await, ["a=new of shop"]);
    // An unstaged write reaches all readers immediately.
    write(&api, heir, &[("b", text("1"))]).await;
    assert_next([&mut canary, &mut web, &mut anonymous], &["b=1 of shop/eu"]).await;
    step(RolloutAct::Promote, 2, Some(1)).await;
    assert_eq!(web.summary().await, ["a=new of shop"]);
    step(RolloutAct::Finish, 2, None).await;
    assert_eq!(anonymous.summary().await, ["a=new of shop"]);
    write(&api, shop, &[("c", text("2"))]).await;
    assert_next([&mut canary, &mut web, &mut anonymous], &["c=2 of shop"]).await;
    staged("bad").await;
    assert_eq!(canary.summary().await, ["a=bad of shop"]);
    step(RolloutAct::Abort, 4, None).await;
    assert_next([&mut canary, &mut web, &mut anonymous], &["a=new of shop"]).await;
    write(&api, shop, &[("c", text("3"))]).await;
    assert_next([&mut canary, &mut web, &mut anonymous], &["c=3 of shop"]).await;
}

#[tokio::test]
async fn initial_sync_delivers_namespace_of_any_size() {
    let api = TestServer::start().await;
    let shop = namespace(&api, "shop", Inherits::Front).await;
    // Each of these characters takes six bytes in JSON, so the total exceeds the usual response limit.
    let text = "\u{1}".repeat(limits::CONFIG_VALUE_BYTES);
    let value = Arc::new(Value::new(ValueKind::Text, text.as_bytes(), "", &[]).expect("a value"));
    let keys = ["a", "b", "c", "d", "e", "f"];
    assert!(keys.len() * text.len() * 6 > limits::CLIENT_RESPONSE_BYTES);
    for key in keys {
        write(&api, shop, &[(key, Put::Set(value.clone()))]).await;
    }
    let of: PathParams<'_> = &[&"main", &"shop"];
    let page = api.owner().config_news(of, &WatchQuery::default()).await.expect("all of it");
    let changed_keys = page.news.iter().flat_map(|news| &news.values).map(|row| row.key.as_str());
    assert_eq!(changed_keys.collect::<Vec<_>>(), keys);
}

#[tokio::test]
async fn node_watches_namespaces_while_instances_use_them() {
    let api = TestServer::start().await;
    let shop = namespace(&api, "shop", Inherits::Front).await;
    namespace(&api, "other", Inherits::Front).await;
    write(&api, shop, &[("a", text("1"))]).await;
    let mut request = crate::http_api::test_server::shop(IMAGE);
    request.manifest.config.namespaces = vec!["shop".parse().expect("a path")];
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    let page = async |secret: &str, path: &str| {
        api.node(secret).config_news(&[&name("main"), &path], &WatchQuery::default()).await
    };
    let refused = async |secret, path| page(secret, path).await.expect_err("refused").code();
    assert_eq!(refused(NODE_ONE, "shop").await, Some(Code::NotFound), "nothing runs there");
    let instance = api.place(ONE).await;
    let response = page(NODE_ONE, "shop").await.expect("a page");
    assert_eq!(short(&response.news[0]), ["whole", "a=1 of shop"]);
    assert_eq!(refused(NODE_ONE, "other").await, Some(Code::NotFound), "no manifest names it");
    assert_eq!(refused(NODE_TWO, "shop").await, Some(Code::NotFound), "not on that node");
    assert_eq!(refused(OWNER, "shop").await, Some(Code::Forbidden), "a person has another way");

    let mut reader = Reader::open_as(&api, NODE_ONE, "/v1/node/config/main/shop", None).await;
    assert_eq!(reader.summary().await, ["whole", "a=1 of shop"]);
    write(&api, shop, &[("a", text("2"))]).await;
    assert_eq!(reader.summary().await, ["a=2 of shop"]);
    let poll = format!("/v1/node/config/main/shop?wait=true&after={}", api.core.state().head);
    let waiting = tokio::spawn(problem(api.bare("GET", &poll).bearer_auth(NODE_ONE)));
    api.until_watches(2).await;
    let at = |sequence, change| Transition { instance, sequence, at: Timestamp::from_ms(1), change };
    api.renew(NODE_ONE, NodeRole::Agent, Generation::ZERO).await;
    let gone = vec![at(1, Change::Stopped), at(2, Change::Collected)];
    api.node(NODE_ONE).report(gone).await.expect("taken");
    write(&api, shop, &[("a", text("3"))]).await;
    assert_eq!(reader.message().await, None, "the stream ends");
    assert_eq!(soon("an answer", waiting).await.expect("no panic").0, 404, "the long poll ends too");
}
