//! Webhooks with real receivers: delivery, ordering, signatures and failures.

use crate::http_api::{
    config::{SHOP, namespace_request, path, set, staged},
    server::{RealServer, id, server_config},
    test_server::*,
};
use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, StatusCode},
    response::Redirect,
    routing::post,
};
use holdfast_api::{
    ActDone, ChannelKind, ChannelRequest, Client, ClientError, Code, ConfirmedBy, DeliveryState, SecretText,
    StagedWriteRequest, WebhookMessage, WebhookRequest, WebhookRow, routes,
};
use holdfast_domain::{Actor, Alert, Command, SchedulerCommand};
use holdfast_egress::Policy;
use holdfast_golden::assert_wording;
use holdfast_server::{Config, Core, webhooks::Settings};
use holdfast_types::{DurationMs, EventId};
use std::{
    net::SocketAddr,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU16, Ordering},
    },
    time::Duration,
};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// An external webhook receiver.
#[derive(Clone)]
struct Receiver {
    address: SocketAddr,
    /// The status code that it responds with.
    answers: Arc<AtomicU16>,
    got: Arc<Mutex<Vec<(HeaderMap, Bytes)>>>,
}

impl Receiver {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let receiver = Self { address, answers: Arc::new(AtomicU16::new(204)), got: Arc::default() };
        let app = Router::new()
            .route("/hook", post(Self::take))
            .route("/moved", post(|| async { Redirect::temporary("/hook") }))
            .route("/silent", post(std::future::pending::<StatusCode>))
            .with_state(receiver.clone());
        tokio::spawn(async move { axum::serve(listener, app).await });
        receiver
    }

    async fn take(State(receiver): State<Self>, headers: HeaderMap, body: Bytes) -> StatusCode {
        let mut got = receiver.got.lock().expect("no panic");
        got.push((headers, body));
        StatusCode::from_u16(receiver.answers.load(Ordering::SeqCst)).expect("a status")
    }

    fn url(&self) -> String {
        self.at("hook")
    }

    fn at(&self, path: &str) -> String {
        format!("http://{}/{path}", self.address)
    }

    fn messages(&self) -> Vec<WebhookMessage> {
        let got = self.got.lock().expect("no panic");
        got.iter().map(|(_, body)| serde_json::from_slice(body).expect("a message")).collect()
    }

    /// Clears the received requests and accepts all further ones.
    fn is_back(&self) {
        let mut got = self.got.lock().expect("no panic");
        got.clear();
        self.answers.store(200, Ordering::SeqCst);
    }

    /// The releases that it received, deduplicated: a delivery attempted during the outage may arrive twice.
    fn releases(&self) -> Vec<u32> {
        let mut releases: Vec<u32> = self.messages().iter().filter_map(|message| message.release).collect();
        releases.dedup();
        releases
    }

    /// Whether the last request is signed with this key, computed as documented.
    fn is_signed(&self, key: &str) -> bool {
        let got = self.got.lock().expect("no panic");
        let (headers, body) = got.last().expect("something came");
        let header = headers["holdfast-signature"].to_str().expect("text");
        let parts: Vec<(&str, &str)> = header.split(',').filter_map(|part| part.split_once('=')).collect();
        let seconds = parts.iter().find(|(name, _)| *name == "t").expect("a time").1;
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, key.as_bytes());
        let tag = ring::hmac::sign(&key, &[seconds.as_bytes(), b".", body].concat());
        let expected: String = tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        parts.contains(&("v1", &expected))
    }
}

/// A server that allows egress to this machine, with a namespace.
struct Sender {
    client: Client,
    core: Core,
    shutdown: CancellationToken,
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

impl Sender {
    async fn start(dir: &Path, allow: &[&str]) -> Self {
        let allow = allow.iter().map(|network| network.parse().expect("a network")).collect();
        let webhooks = Settings { again: DurationMs::from_ms(1), ..Settings::default() };
        let config = Config { webhooks, egress: Policy::new(allow), ..server_config(dir) };
        let server = RealServer::start(config).await;
        server.ensure_namespace("shop").await;
        Self { client: server.client, core: server.core, shutdown: server.shutdown }
    }

    async fn create(&self, called: &str, url: &str, events: &[&str]) -> Result<String, ClientError> {
        let events = events.iter().map(ToString::to_string).collect();
        let request = WebhookRequest { name: name(called), url: url.to_owned(), events, below: None };
        let receipt = self.client.write(routes::WEBHOOK_CREATE, MAIN_ORG, id(), &request).await?;
        Ok(receipt.result.secret.expect("its key is shown once"))
    }

    async fn write(&self, value: &str) {
        let request =
            StagedWriteRequest { note: value.to_owned(), ..staged(vec![set("password", value)], "") };
        self.client.write(routes::CONFIG_ROLLOUT_WRITE, SHOP, id(), &request).await.expect("written");
    }

    /// Waits until a webhook satisfies the predicate.
    async fn until(&self, called: &str, is: impl Fn(&WebhookRow) -> bool) -> WebhookRow {
        let mut last = None;
        for _ in 0..3000 {
            let rows = self.client.rows(routes::WEBHOOKS, MAIN_ORG).await.expect("rows");
            last = rows.into_iter().find(|row| row.name.as_str() == called);
            if let Some(row) = last.as_ref().filter(|row| is(row)) {
                return row.clone();
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("{last:?}");
    }
}

fn delivered(count: u64) -> impl Fn(&WebhookRow) -> bool {
    move |row| row.delivered == count && row.waiting == 0
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_delivered_in_order_signed_without_values() {
    let dir = tempfile::tempdir().expect("a folder");
    let receiver = Receiver::start().await;
    let sender = Sender::start(dir.path(), &["127.0.0.1"]).await;
    let key = sender.create("chat", &receiver.url(), &["config"]).await.expect("made");
    for nth in 0..20 {
        sender.write(&format!("plaintext-{nth}")).await;
    }
    sender.until("chat", delivered(20)).await;
    let messages = receiver.messages();
    assert_eq!(messages.len(), 20, "nothing is sent twice while all is well");
    assert!(messages.is_sorted_by_key(|message| message.event));
    assert!(messages.iter().all(|message| message.kind == "config.written"));
    let log = sender.core.cluster_id();
    let epoch = sender.core.head().epoch;
    assert!(messages.iter().all(|message| (&message.log, message.epoch) == (&log, epoch)));
    assert_eq!(messages[19].release, Some(20));
    assert_eq!(messages[0].namespace.as_ref(), Some(&path("shop")));
    let all =
        receiver.got.lock().expect("no panic").iter().map(|(_, body)| body.to_vec()).collect::<Vec<_>>();
    assert!(!String::from_utf8(all.concat()).expect("text").contains("plaintext"));
    assert!(receiver.is_signed(&key) && !receiver.is_signed("hfw_00"));
    let other = sender.client.order(routes::WEBHOOK_KEY, &[&"main", &"chat"], id()).await.expect("changed");
    let other = other.result.secret.expect("shown once");
    sender.write("21").await;
    sender.until("chat", delivered(21)).await;
    assert!(
        other != key && receiver.is_signed(&other) && receiver.is_signed(&key),
        "both, until the next one"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn namespace_create_and_webhook_test_name_the_actor() {
    let dir = tempfile::tempdir().expect("a folder");
    let receiver = Receiver::start().await;
    let sender = Sender::start(dir.path(), &["127.0.0.1"]).await;
    sender.create("chat", &receiver.url(), &[]).await.expect("made");
    let request = namespace_request("shop/prod");
    sender.client.write(routes::NAMESPACE_CREATE, MAIN_ORG, id(), &request).await.expect("created");
    sender.client.order(routes::WEBHOOK_TEST, &[&"main", &"chat"], id()).await.expect("tried");
    sender.until("chat", delivered(2)).await;
    for message in receiver.messages() {
        assert_eq!(message.by.expect("an actor").name, "first-owner", "{}", message.kind);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_delivery_is_retried_abandoned_and_redelivered() {
    let dir = tempfile::tempdir().expect("a folder");
    let receiver = Receiver::start().await;
    let sender = Sender::start(dir.path(), &["127.0.0.0/8"]).await;
    sender.create("chat", &receiver.url(), &["config"]).await.expect("made");
    receiver.answers.store(500, Ordering::SeqCst);
    for value in ["1", "2", "3", "4"] {
        sender.write(value).await;
    }
    let row = sender.until("chat", |row| row.suspended.is_some()).await;
    assert_eq!((row.given_up, row.waiting, row.delivered), (3, 1, 0));
    let why = row.suspended.expect("why");
    assert!(why.contains("500"), "{why}");
    assert_wording!("failing receiver", why);
    let rows = sender.client.rows(routes::WEBHOOK_DELIVERIES, &[&"main", &"chat"]).await.expect("rows");
    let count = |state| rows.iter().filter(|row| row.state == state).count();
    assert_eq!((count(DeliveryState::GivenUp), count(DeliveryState::Waiting)), (3, 1));
    let mut given_up = rows.iter().filter(|row| row.state == DeliveryState::GivenUp);
    assert!(given_up.all(|row| row.tries == holdfast_server::WEBHOOK_ATTEMPTS_MAX), "{rows:?}");
    receiver.is_back();
    sender.client.order(routes::WEBHOOK_RETRY, &[&"main", &"chat"], id()).await.expect("retried");
    sender.until("chat", delivered(4)).await;
    assert_eq!(receiver.releases(), [1, 2, 3, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn suspended_webhook_resumes_when_receiver_recovers() {
    let dir = tempfile::tempdir().expect("a folder");
    let receiver = Receiver::start().await;
    let sender = Sender::start(dir.path(), &["127.0.0.0/8"]).await;
    sender.create("chat", &receiver.url(), &["config"]).await.expect("made");
    receiver.answers.store(500, Ordering::SeqCst);
    for value in ["1", "2", "3", "4"] {
        sender.write(value).await;
    }
    sender.until("chat", |row| row.suspended.is_some()).await;
    receiver.is_back();
    let row = sender.until("chat", delivered(4)).await;
    assert_eq!((row.given_up, row.suspended), (0, None));
    assert_eq!(receiver.releases(), [1, 2, 3, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn deliveries_wait_for_signing_key_and_are_not_dropped() {
    let dir = tempfile::tempdir().expect("a folder");
    let receiver = Receiver::start().await;
    let sender = Sender::start(dir.path(), &["127.0.0.1"]).await;
    sender.create("chat", &receiver.url(), &["config"]).await.expect("made");
    drop(sender);
    let [key, away] = ["master.key", "away"].map(|file| dir.path().join(file));
    std::fs::rename(&key, &away).expect("it is there");
    let sender = Sender::start(dir.path(), &["127.0.0.1"]).await;
    sender.write("1").await;
    let failed = eventually("more failures than the attempt limit", async || {
        let mut rows =
            sender.client.rows(routes::WEBHOOK_DELIVERIES, &[&"main", &"chat"]).await.expect("rows");
        rows.retain(|row| row.state == DeliveryState::Failed);
        (rows.len() > holdfast_server::WEBHOOK_ATTEMPTS_MAX as usize).then_some(rows)
    })
    .await;
    let why = failed.last().and_then(|row| row.why.as_deref()).expect("it was tried");
    assert!(failed.iter().all(|row| row.tries == 0), "{failed:?}");
    assert_wording!("no master key", why);
    let row = sender.until("chat", |row| row.waiting == 1).await;
    assert_eq!((row.given_up, row.suspended), (0, None));
    std::fs::rename(&away, &key).expect("put back");
    sender.until("chat", delivered(1)).await;
    assert_eq!(receiver.messages().len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_receiver_blocks_no_others_and_redirects_are_ignored() {
    let dir = tempfile::tempdir().expect("a folder");
    let receiver = Receiver::start().await;
    let sender = Sender::start(dir.path(), &["127.0.0.1"]).await;
    for (called, path) in [("silent", "silent"), ("moved", "moved"), ("chat", "hook")] {
        sender.create(called, &receiver.at(path), &["config"]).await.expect("made");
    }
    for value in ["1", "2", "3"] {
        sender.write(value).await;
    }
    sender.until("chat", delivered(3)).await;
    let moved = sender.until("moved", |row| row.suspended.is_some()).await;
    assert_wording!("redirecting receiver", moved.suspended.expect("why"));
    assert_eq!(receiver.messages().len(), 3, "those of the one that takes them itself");
    let silent = sender.until("silent", |row| row.waiting == 3).await;
    assert_eq!((silent.delivered, silent.given_up), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_webhook_for_missing_namespace() {
    let dir = tempfile::tempdir().expect("a folder");
    let receiver = Receiver::start().await;
    let sender = Sender::start(dir.path(), &["127.0.0.0/8"]).await;
    let below = |at: &str| {
        let name = name("chat");
        let url = receiver.url();
        let below = Some(path(at));
        WebhookRequest { name, url, events: vec![], below }
    };
    let refused = sender
        .client
        .write(routes::WEBHOOK_CREATE, MAIN_ORG, id(), &below("shpo"))
        .await
        .expect_err("a typo");
    assert_eq!(refused.code(), Some(Code::NotFound));
    sender.client.write(routes::WEBHOOK_CREATE, MAIN_ORG, id(), &below("shop")).await.expect("made");
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_private_webhook_address_on_create_and_send() {
    let dir = tempfile::tempdir().expect("a folder");
    let receiver = Receiver::start().await;
    let sender = Sender::start(dir.path(), &[]).await;
    for url in [receiver.url(), "http://169.254.169.254/latest".into(), "http://localhost:1/".into()] {
        let refused = sender.create("chat", &url, &[]).await.expect_err("inside");
        assert_eq!(refused.code(), Some(Code::InvalidRequest));
        assert!(refused.to_string().contains("--egress-allow"), "{refused}");
    }
    // A webhook created while its URL was still allowed.
    let state = sender.core.state();
    let org = *state.org_names.get(&name("main")).expect("the first org");
    let made = holdfast_domain::webhooks::WebhookCommand::Create {
        org,
        name: name("old"),
        url: receiver.url().into(),
        kinds: vec![],
        below: None,
    };
    sender.core.submit(Command::Webhook(made), Actor::System, None).await;
    sender.write("1").await;
    let row = sender.until("old", |row| row.given_up == 1).await;
    assert_eq!(row.delivered, 0);
    assert!(receiver.messages().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn channels_receive_alerts_and_their_url_is_not_leaked() {
    let dir = tempfile::tempdir().expect("a folder");
    let receiver = Receiver::start().await;
    let sender = Sender::start(dir.path(), &["127.0.0.0/8"]).await;
    let client = &sender.client;
    let alert = "scheduler.restarted".to_owned();
    for (called, kind) in [("ops", ChannelKind::Slack), ("pager", ChannelKind::Webhook)] {
        let secret_url = SecretText::new(receiver.at("hook?token=xyzzy"));
        let request = ChannelRequest {
            alerts: vec![alert.clone()],
            ..ChannelRequest::new(name(called), kind, secret_url)
        };
        client.write(routes::CHANNEL_CREATE, MAIN_ORG, id(), &request).await.expect("created");
    }
    let raise = SchedulerCommand::Raise { alert: Alert::Restarted, text: "the scheduler was stuck".into() };
    sender.core.submit(Command::Scheduler(raise), Actor::System, None).await;
    client.order(routes::CHANNEL_TEST, &[&"main", &"ops"], id()).await.expect("sent");

    let rows = eventually("three deliveries", async || {
        let rows = client.rows(routes::CHANNELS, MAIN_ORG).await.expect("rows");
        (rows.iter().map(|row| row.delivered).sum::<u64>() == 3).then_some(rows)
    })
    .await;
    assert!(rows.iter().all(|row| row.url == format!("http://{}/…", receiver.address)), "{rows:?}");
    let got: Vec<serde_json::Value> = {
        let got = receiver.got.lock().expect("no panic");
        got.iter().map(|(_, body)| serde_json::from_slice(body).expect("JSON")).collect()
    };
    let texts: Vec<&str> = got.iter().filter_map(|message| message["text"].as_str()).collect();
    assert_eq!(texts.iter().filter(|text| text.contains("the scheduler was stuck")).count(), 2, "{texts:?}");
    assert_eq!(texts.iter().filter(|text| text.starts_with("Test notification")).count(), 1, "{texts:?}");
    assert_eq!(got.iter().filter(|message| message["alert"] == "scheduler.restarted").count(), 1);
    // Webhooks and channels do not see each other.
    assert!(client.rows(routes::WEBHOOKS, MAIN_ORG).await.expect("rows").is_empty());

    let events = sender.core.events(EventId::ZERO, 1000).expect("the log");
    assert!(
        !format!("{events:?}").contains("xyzzy") && !format!("{:?}", sender.core.state()).contains("xyzzy")
    );

    let path = routes::CHANNEL_DELETE.filled(&["main", "ops"]);
    let request = id();
    let nothing = serde_json::json!({});
    let explanation = client.explain_act(&path, request, &nothing).await.expect("explained");
    assert_eq!(
        explanation.will,
        ["This deletes the channel ops. It gets no more notifications about scheduler.restarted."]
    );
    let confirmed = Some((explanation.token.as_str(), ConfirmedBy::Script));
    client.run_act::<ActDone>(&path, request, confirmed, &nothing).await.expect("deleted");
    assert_eq!(client.rows(routes::CHANNELS, MAIN_ORG).await.expect("rows").len(), 1);
}
