//! The kinds of notification channels with real receivers: e-mail, ntfy, signed JSON and heartbeats.

use crate::http_api::{scopes::secret_on, test_server::*};
use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, Method, StatusCode, Uri},
};
use holdfast_api::{
    ChannelKind, ChannelMessage, ChannelRequest, ChannelRow, Client, ClientError, Code, Fault, Receipt,
    SecretText, TokenRole, routes,
};
use holdfast_domain::{Alert, Command, SchedulerCommand, volumes::VolumeCommand};
use holdfast_egress::Policy;
use holdfast_log::AppendError;
use holdfast_server::{
    Options,
    webhooks::{Settings, Webhooks},
};
use holdfast_types::{DurationMs, EventId, hex};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{self, Child, Stdio},
    sync::{Arc, Mutex},
};
use tempfile::TempDir;
use tokio::net::TcpListener;

/// The login that the SMTP server accepts, as a URL has it.
const LOGIN: &str = "holdfast@shop.example:p%2Fw@ß";
/// A first retry after which no other is made while a test runs.
const NO_RETRY: DurationMs = DurationMs::from_secs(3600);

/// A server that delivers messages, also to this machine.
async fn sending_server(settings: Settings) -> TestServer {
    let loopback = "127.0.0.0/8".parse().expect("a network");
    let webhooks = Webhooks::new(settings, Policy::new(vec![loopback]));
    let api =
        TestServer::with_master_key_and(Options { webhooks: webhooks.clone(), ..Options::default() }).await;
    tokio::spawn(webhooks.run(api.core.clone(), api.shutdown.clone()));
    api
}

fn request(channel: &str, kind: ChannelKind, url: &str) -> ChannelRequest {
    let mut request = ChannelRequest::new(name(channel), kind, SecretText::new(url.to_owned()));
    if kind != ChannelKind::Heartbeat {
        request.alerts = vec!["scheduler.restarted".to_owned()];
    }
    request
}

fn mail_request(channel: &str, url: &str, to: &[&str]) -> ChannelRequest {
    ChannelRequest {
        to: to.iter().map(|user| format!("{user}@shop.example")).collect(),
        from: Some("alerts@shop.example".to_owned()),
        ..request(channel, ChannelKind::Email, url)
    }
}

async fn create(api: &TestServer, request: &ChannelRequest) -> Result<Receipt, ClientError> {
    api.write(routes::CHANNEL_CREATE, MAIN_ORG, request).await
}

async fn row(api: &TestServer, channel: &str) -> ChannelRow {
    let rows = api.owner().rows(routes::CHANNELS, MAIN_ORG).await.expect("rows");
    rows.into_iter().find(|row| row.name.as_str() == channel).expect("the channel")
}

/// Sends a test to a channel, and returns the error of the first attempt.
async fn send_test(api: &TestServer, channel: &str) -> Result<(), String> {
    let receipt = api.order(routes::CHANNEL_TEST, &[&"main", &channel]).await.expect("accepted");
    let event = receipt.events[0].id;
    let attempt = eventually("an attempt", async || {
        row(api, channel).await.last_attempt.filter(|attempt| attempt.event >= event)
    })
    .await;
    attempt.why.map_or(Ok(()), Err)
}

/// Raises an alert that is sent at once, because it is about a single event.
async fn raise_alert(api: &TestServer, text: &str) {
    api.submit(Command::Scheduler(SchedulerCommand::Raise { alert: Alert::Restarted, text: text.into() }))
        .await;
}

/// aiosmtpd, with a certificate for 127.0.0.1 from a new authority.
struct SmtpServer {
    process: Child,
    dir: TempDir,
    authority: Vec<u8>,
    starttls_port: u16,
    tls_port: u16,
    plain_port: u16,
}

impl SmtpServer {
    fn start() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "Authority of the tests");
        let authority =
            CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("signed");
        let key = KeyPair::generate().expect("a key");
        let params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("an address");
        let certificate = params.signed_by(&key, &authority).expect("signed");

        let dir = tempfile::tempdir().expect("a folder");
        fs::write(dir.path().join("certificate.pem"), certificate.pem()).expect("written");
        fs::write(dir.path().join("key.pem"), key.serialize_pem()).expect("written");

        let mut command = process::Command::new("/usr/bin/python3");
        command.args(["-W", "ignore", "-c", include_str!("smtp_server.py")]).arg(dir.path());
        let mut process =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("Python starts");
        let mut line = String::new();
        BufReader::new(process.stdout.take().expect("piped")).read_line(&mut line).expect("read");
        let ports: Vec<u16> = line.split_whitespace().map(|port| port.parse().expect("a port")).collect();
        let [starttls_port, tls_port, plain_port] = ports[..] else { panic!("install python3-aiosmtpd") };
        Self { process, dir, authority: authority.der().to_vec(), starttls_port, tls_port, plain_port }
    }

    /// Settings that trust this server.
    fn settings(&self) -> Settings {
        Settings { again: NO_RETRY, mail_authorities: vec![self.authority.clone()], ..Settings::default() }
    }

    fn mails(&self) -> Vec<Value> {
        let text = fs::read_to_string(self.dir.path().join("mails")).unwrap_or_default();
        text.lines().flat_map(serde_json::from_str).collect()
    }
}

impl Drop for SmtpServer {
    fn drop(&mut self) {
        // Waiting closes its standard input, which ends it.
        let _ended = self.process.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_arrives_at_real_smtp_server() {
    let smtp = SmtpServer::start();
    let api = sending_server(smtp.settings()).await;

    // An alert reaches the other recipients of a channel whose first one no longer exists.
    let starttls = format!("smtp://{LOGIN}@127.0.0.1:{}", smtp.starttls_port);
    create(&api, &mail_request("starttls", &starttls, &["gone", "ann", "bob"])).await.expect("created");
    key_file(api.key_dir(), &[KEYS[1], KEYS[0]]);
    api.core.rewrap_keys().await.expect("rotated");
    raise_alert(&api, "größe").await;

    let mail = eventually("a mail", async || smtp.mails().pop()).await;
    assert_eq!(mail["to"], json!(["ann@shop.example", "bob@shop.example"]));
    assert_eq!(mail["from"], "alerts@shop.example");
    assert!(mail["subject"].as_str().expect("text").contains("größe"), "{mail}");
    assert!(mail["is_logged_in"] == true && mail["has_date_and_id"] == true, "{mail}");

    let tls = format!("smtps://{LOGIN}@127.0.0.1:{}", smtp.tls_port);
    let plain = format!("smtp://127.0.0.1:{}?tls=off", smtp.plain_port);
    for (channel, url) in [("tls", tls), ("plain", plain)] {
        create(&api, &mail_request(channel, &url, &[channel])).await.expect("created");
        assert_eq!(send_test(&api, channel).await, Ok(()));
        assert_eq!(smtp.mails().pop().expect("a mail")["to"][0], format!("{channel}@shop.example"));
    }

    assert_eq!(row(&api, "tls").await.url, "mailto:tls@shop.example");
    let events = format!("{:?}", api.core.events(EventId::ZERO, 1000).expect("the log"));
    assert!(!events.contains("p%2Fw") && !events.contains("p/w"));
}

#[tokio::test(flavor = "multi_thread")]
async fn test_names_what_real_smtp_server_lacks_or_refuses() {
    let smtp = SmtpServer::start();
    let api = sending_server(smtp.settings()).await;
    let SmtpServer { starttls_port, tls_port, plain_port, .. } = &smtp;

    for (channel, url, to, expected) in [
        ("no-tls", format!("smtp://{LOGIN}@127.0.0.1:{plain_port}"), "bob", "does not offer STARTTLS"),
        ("other-name", format!("smtp://{LOGIN}@localhost:{starttls_port}"), "bob", "certificate"),
        (
            "password",
            format!("smtp://ann:wrong@127.0.0.1:{starttls_port}"),
            "bob",
            "the login with the code 535",
        ),
        (
            "recipient",
            format!("smtps://{LOGIN}@127.0.0.1:{tls_port}"),
            "gone",
            "gone@shop.example with the code 550",
        ),
    ] {
        create(&api, &mail_request(channel, &url, &["ann", to])).await.expect("created");
        let why = send_test(&api, channel).await.expect_err(channel);
        assert!(why.contains(expected) && !why.contains("words of the server"), "{channel}: {why}");
    }
    assert_eq!(smtp.mails(), [Value::Null; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_kinds_obey_the_egress_policy() {
    let api = TestServer::with_master_key().await;
    for request in [
        mail_request("ops", "smtp://10.0.0.1:25", &["ann"]),
        mail_request("ops", "smtps://localhost", &["ann"]),
        request("ops", ChannelKind::Ntfy, "http://10.0.0.1/topic"),
        request("ops", ChannelKind::Heartbeat, "http://10.0.0.1/ping"),
    ] {
        let refused = create(&api, &request).await.expect_err("not on the internet");
        assert!(refused.to_string().contains("--egress-allow"), "{refused}");
    }

    let refused =
        create(&api, &mail_request("ops", "smtp://1.1.1.1:5432", &["ann"])).await.expect_err("the port");
    assert!(refused.to_string().contains("not a port for mail"), "{refused}");
}

#[derive(Clone)]
struct Received {
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
}

/// An HTTP server that accepts every request, except those for `/broken`.
#[derive(Clone)]
struct Receiver {
    host: String,
    requests: Arc<Mutex<Vec<Received>>>,
}

impl Receiver {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let receiver =
            Self { host: listener.local_addr().expect("bound").to_string(), requests: Arc::default() };
        let router = Router::new().fallback(Self::receive).with_state(receiver.clone());
        tokio::spawn(async move { axum::serve(listener, router).await });
        receiver
    }

    async fn receive(
        State(receiver): State<Self>,
        method: Method,
        uri: Uri,
        headers: HeaderMap,
        body: Bytes,
    ) -> StatusCode {
        let status = if uri.path() == "/broken" { StatusCode::NOT_FOUND } else { StatusCode::OK };
        receiver.requests.lock().expect("no panic").push(Received { method, uri, headers, body });
        status
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.host)
    }

    fn count(&self) -> usize {
        self.requests.lock().expect("no panic").len()
    }

    fn last(&self) -> Received {
        self.requests.lock().expect("no panic").last().expect("a request").clone()
    }
}

impl Received {
    fn is_signed_with(&self, key: &str) -> bool {
        let header = self.headers["holdfast-signature"].to_str().expect("text");
        let (time, _) = header.split_once(',').expect("a time and a signature");
        let signed = [time.trim_start_matches("t=").as_bytes(), b".", &self.body].concat();
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, key.as_bytes());
        header.contains(&format!("v1={}", hex::encode(ring::hmac::sign(&key, &signed))))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn json_is_signed_with_the_key_that_was_shown() {
    let receiver = Receiver::start().await;
    let api = sending_server(Settings::default()).await;
    let chat = create(&api, &request("chat", ChannelKind::Slack, &receiver.url("/"))).await.expect("created");
    assert_eq!(chat.result.secret, None);

    let created =
        create(&api, &request("ops", ChannelKind::Webhook, &receiver.url("/"))).await.expect("created");
    assert_eq!(send_test(&api, "ops").await, Ok(()));
    let first = receiver.last();
    assert!(first.is_signed_with(&created.result.secret.expect("a key")));
    assert_eq!(serde_json::from_slice::<ChannelMessage>(&first.body).expect("a message").alert, "test");

    let changed = api.order(routes::CHANNEL_KEY, &[&"main", &"ops"]).await.expect("changed");
    let new_key = changed.result.secret.expect("a key");
    assert_eq!(send_test(&api, "ops").await, Ok(()));
    assert!(receiver.last().is_signed_with(&new_key) && !first.is_signed_with(&new_key));
}

#[tokio::test(flavor = "multi_thread")]
async fn ntfy_gets_topic_in_body_and_token_in_header() {
    let receiver = Receiver::start().await;
    let api = sending_server(Settings::default()).await;
    let url = format!("http://tk_1@{}/pager", receiver.host);
    create(&api, &request("ops", ChannelKind::Ntfy, &url)).await.expect("created");
    assert_eq!(send_test(&api, "ops").await, Ok(()));

    let Received { uri, headers, body, .. } = receiver.last();
    assert_eq!(uri, "/");
    assert_eq!(headers["authorization"], "Bearer tk_1");
    assert_eq!(serde_json::from_slice::<Value>(&body).expect("JSON")["topic"], "pager");
    assert_eq!(row(&api, "ops").await.url, receiver.url("/…"));
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeat_is_pinged_only_after_a_commit() {
    let receiver = Receiver::start().await;
    let api =
        sending_server(Settings { heartbeat_interval: DurationMs::from_ms(50), ..Settings::default() }).await;
    let url = receiver.url("/api/push/1?status=up");
    create(&api, &request("alive", ChannelKind::Heartbeat, &url)).await.expect("created");
    eventually("three pings", async || (receiver.count() >= 3).then_some(())).await;
    let Received { method, uri, .. } = receiver.last();
    assert_eq!((method, uri.to_string().as_str()), (Method::GET, "/api/push/1?status=up"));

    let why = eventually("a round without a commit", async || {
        api.log.fail_held(AppendError::NoSpace);
        api.log.hold();
        row(&api, "alive").await.last_attempt?.why
    })
    .await;
    assert!(why.contains("cannot write"), "{why}");

    // The first ping may follow the creation itself. Each other one needs its own event.
    let ping_count = receiver.count();
    let events = api.core.events(EventId::ZERO, 1000).expect("the log");
    let proofs = events.iter().filter(|envelope| envelope.event.kind() == "heartbeat.commit_proven");
    assert!(ping_count <= proofs.count() + 1);

    api.log.release();
    eventually("the pings to resume", async || (receiver.count() > ping_count).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn test_of_heartbeat_pings_at_once_except_in_a_rehearsal() {
    let receiver = Receiver::start().await;
    let api = sending_server(Settings::default()).await;
    create(&api, &request("alive", ChannelKind::Heartbeat, &receiver.url("/broken"))).await.expect("created");
    assert_eq!(send_test(&api, "alive").await, Err("it answered 404 Not Found".to_owned()));

    api.submit(Command::Volume(VolumeCommand::Rehearse { of: "original".to_owned() })).await;
    let refused = api.order(routes::CHANNEL_TEST, &[&"main", &"alive"]).await.expect_err("a rehearsal");
    assert_eq!(refused.code(), Some(Code::Conflict));
}

async fn channel_faults(client: &Client) -> Vec<Fault> {
    let list = client.read(routes::PROBLEMS, MAIN_ORG).await.expect("a list");
    let faults = list.problems.into_iter().map(|row| row.fault);
    faults.filter(|fault| matches!(fault, Fault::NoChannel | Fault::ChannelSuspended { .. })).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn problems_name_missing_and_suspended_channels() {
    let receiver = Receiver::start().await;
    let api = sending_server(Settings { again: DurationMs::from_ms(1), ..Settings::default() }).await;
    let owner = api.owner();
    create(&api, &request("alive", ChannelKind::Heartbeat, &receiver.url("/"))).await.expect("created");
    assert_eq!(channel_faults(&owner).await, [Fault::NoChannel], "a heartbeat gets no alerts");

    create(&api, &request("ops", ChannelKind::Slack, &receiver.url("/broken"))).await.expect("created");
    assert_eq!(channel_faults(&owner).await, []);
    for _ in 0..holdfast_domain::WEBHOOK_SUSPEND_AFTER {
        api.order(routes::CHANNEL_TEST, &[&"main", &"ops"]).await.expect("accepted");
    }
    let fault = eventually("the suspension", async || channel_faults(&owner).await.pop()).await;
    assert!(matches!(fault, Fault::ChannelSuspended { name, .. } if name.as_str() == "ops"));

    let viewer = api.client(&secret_on(&api, TokenRole::Viewer, &["org:main"]).await);
    assert_eq!(channel_faults(&viewer).await, [], "a viewer may not list channels");
}
