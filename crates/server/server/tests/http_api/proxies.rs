//! Streams through an untuned reverse proxy: Debian's nginx, with `proxy_pass` and nothing else.

use crate::http_api::{
    config::{create_namespace, set, write},
    console::Visitor,
    logs::{agent_messages, log_request},
    test_server::*,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream::BoxStream};
use std::{
    net::TcpListener,
    process::{Child, Command, Stdio},
    time::Duration,
};

/// nginx in front of a server. Dropping it stops nginx.
struct Proxy {
    url: String,
    process: Child,
    _dir: tempfile::TempDir,
}

impl Proxy {
    async fn start(api: &TestServer) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let at = dir.path().display();
        let to = api.address;
        let free =
            TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a port");
        let conf = format!(
            "pid {at}/pid; error_log {at}/errors; daemon off; master_process off; events {{}}\n\
             http {{ access_log off; client_body_temp_path {at}/a; proxy_temp_path {at}/b; fastcgi_temp_path {at}/c;\n\
             uwsgi_temp_path {at}/d; scgi_temp_path {at}/e; gzip on;\n\
             server {{ listen {free}; location / {{ proxy_pass http://{to}; }} }} }}"
        );
        let file = dir.path().join("nginx.conf");
        std::fs::write(&file, conf).expect("written");
        let mut command = Command::new("/usr/sbin/nginx");
        let command = command.arg("-e").arg(dir.path().join("errors")).arg("-c").arg(&file);
        let process = command.stderr(Stdio::null()).spawn().expect("nginx runs: make setup brings it");
        let up = async {
            while tokio::net::TcpStream::connect(free).await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        soon("nginx", up).await;
        Self { url: format!("http://{free}"), process, _dir: dir }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // The proxy may have exited already.
        let _ended = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// A stream that is read through the proxy.
struct Reader {
    name: &'static str,
    bytes: BoxStream<'static, reqwest::Result<Bytes>>,
}

impl Reader {
    async fn open(proxy: &Proxy, name: &'static str, path: &str, header: (&str, &str)) -> Self {
        let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().expect("a client");
        let request = client.get(format!("{}{path}", proxy.url)).header(header.0, header.1);
        let request = request.header("accept", "text/event-stream").header("accept-encoding", "gzip");
        let answer = soon(name, request.send()).await.expect("an answer");
        assert_eq!(answer.status(), 200, "{name}: {:?}", answer.text().await);
        assert_eq!(answer.headers()["content-type"], "text/event-stream", "{name}");
        Self { name, bytes: answer.bytes_stream().boxed() }
    }

    /// Reads until `text` arrives.
    async fn reads(&mut self, text: &str) {
        let mut read = Vec::new();
        let found = async {
            while !String::from_utf8_lossy(&read).contains(text) {
                read.extend(self.bytes.next().await.expect("an open stream").expect("bytes"));
            }
        };
        let found = tokio::time::timeout(Duration::from_secs(15), found).await;
        assert!(found.is_ok(), "{} has no {text:?}: {}", self.name, String::from_utf8_lossy(&read));
    }
}

#[tokio::test]
async fn fm_cfg12_streams_pass_nginx_unbuffered_and_stay_open() {
    let api = TestServer::with_shop().await;
    let instance = api.place(ONE).await;
    create_namespace(&api, "shop").await;
    let proxy = Proxy::start(&api).await;
    let visitor = Visitor::new(&api, OWNER).await;
    let bearer = |secret: &str| format!("Bearer {secret}");
    let cookie = ("cookie", visitor.cookie.as_str());
    let owner = bearer(OWNER);
    let node = bearer(NODE_ONE);
    let foreign = bearer(FOREIGN);
    let owner = ("authorization", owner.as_str());
    let node = ("authorization", node.as_str());
    let head = api.head();
    let mut events = Reader::open(&proxy, "events", &format!("/v1/events?after={head}"), owner).await;
    let mut audit = Reader::open(&proxy, "audit", "/v1/audit", owner).await;
    let mut page =
        Reader::open(&proxy, "the page", &visitor.path(&format!("/live?after={head}")), cookie).await;
    let mut watch = Reader::open(&proxy, "watch", "/v1/orgs/main/config/shop/watch", owner).await;
    let mut plans = Reader::open(&proxy, "plans", "/v1/node/edge-stream?generation=0", node).await;
    plans.reads("event: plan").await;
    for nth in 3..6 {
        let next = api.head().next();
        let request = scale(&api.owner(), api.id(), nth).await.expect("scaled").request_id.to_string();
        events.reads(&request).await;
        audit.reads(&request).await;
        page.reads(&format!("data: {next}\n")).await;
        write(&api, "shop", vec![set("a", format!("value-{nth}"))]).await.expect("written");
        watch.reads(&format!("value-{nth}")).await;
    }

    let mut messages = agent_messages(&api).await;
    let path = format!("/v1/orgs/main/instances/{instance}/logs?follow=true");
    let quiet = futures_util::stream::iter([Bytes::from("line\n")]).chain(futures_util::stream::pending());
    let answering = async {
        let request = log_request(&mut messages).await;
        let agent = api.node(NODE_ONE);
        tokio::spawn(async move { agent.answer_logs(request.ask, quiet).await });
    };
    let (mut log, ()) = tokio::join!(Reader::open(&proxy, "a log", &path, owner), answering);
    log.reads(&STANDARD.encode("line\n")).await;

    // nginx closes streams that are idle for a minute. Unrelated events must not delay the keepalive pings.
    let mut other = Reader::open(&proxy, "another org", "/v1/events", ("authorization", &foreign)).await;
    let busy = async {
        for count in [10, 11].into_iter().cycle() {
            scale(&api.owner(), api.id(), count).await.expect("scaled");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        _never = busy => {}
        ((), ()) = futures_util::future::join(log.reads(": ping"), other.reads(": ping")) => {}
    }
}
