//! HTTP routes, with hyper or raw sockets as clients and apps.

mod answers;
mod bodies;
mod certificates;
mod compression;
mod failures;
mod hosts;
mod login;
mod maintenance;
mod proxies;
mod requests;
mod route_rules;
mod streams;

use crate::fixture::*;
use bytes::Bytes;
use holdfast_edge::Config;
use holdfast_types::{
    Digest,
    plan::{Backend, CertifiedKey, EdgePlan, EdgeRoute, RouteMatch},
};
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper::{
    HeaderMap, Request, Response,
    body::Incoming,
    client::conn::{http1, http2},
    http::request::Builder,
    service::service_fn,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use std::{convert::Infallible, io, sync::Arc};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::client::TlsStream;

type Body = BoxBody<Bytes, io::Error>;

const HOST: &str = "a.shop.test";

fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed()
}

/// A self-signed certificate for `*.shop.test`.
fn certificate() -> CertifiedKey {
    let made = rcgen::generate_simple_self_signed(vec!["*.shop.test".into()]).expect("a certificate");
    CertifiedKey {
        fingerprint: fingerprint(made.cert.der()),
        chain: made.cert.pem(),
        key: made.signing_key.serialize_pem(),
    }
}

fn fingerprint(der: &[u8]) -> Digest {
    let hash = ring::digest::digest(&ring::digest::SHA256, der);
    Digest::from_sha256(hash.as_ref().try_into().expect("32 bytes"))
}

/// A route of the first backend's environment. `shop.test/api` is a host and a path.
fn route(name: &str, backends: &[&Backend]) -> EdgeRoute {
    let (host, path) = name.split_at(name.find('/').unwrap_or(name.len()));
    let matches =
        RouteMatch::Http { host: host.parse().expect("a host"), path: path.parse().unwrap_or_default() };
    let owner = backends.first().map_or(env(1), |backend| backend.env);
    EdgeRoute::new(owner, matches, backends.iter().copied().cloned().collect())
}

/// An edge whose HTTP routes all have one certificate.
struct Site {
    edge: TestEdge,
    control: Arc<Control>,
    certificate: CertifiedKey,
    dir: tempfile::TempDir,
}

impl Site {
    async fn new(routes: Vec<EdgeRoute>) -> Self {
        Self::with(routes, |_| ()).await
    }

    /// Publishes the next plan: these routes, with a change to the rest of the plan.
    async fn replan(&self, routes: Vec<EdgeRoute>, change: impl FnOnce(&mut EdgePlan)) {
        let mut plan = self.plan(self.control.acknowledged() + 1, routes);
        change(&mut plan);
        self.publish(plan).await;
    }

    /// Opens a WebSocket with further header lines. Returns the head of the response, and the connection.
    async fn upgrade(&self, headers: &str) -> (String, TlsStream<TcpStream>) {
        let mut stream =
            tls_connect(self.edge.tls(), HOST, TlsOptions::default()).await.expect("a handshake");
        let request = format!(
            "GET /socket HTTP/1.1\r\nHost: {HOST}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n{headers}\r\n"
        );
        stream.write_all(request.as_bytes()).await.expect("written");
        (soon(read_head(&mut stream)).await.expect("a response"), stream)
    }

    async fn with(routes: Vec<EdgeRoute>, change: impl FnOnce(&mut Config)) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let control = Control::new();
        let certificate = certificate();
        control.certificates.lock().expect("not poisoned").push(certificate.clone());
        let mut config = Config { listen_http: Some(loopback(0)), ..config(dir.path()) };
        change(&mut config);
        let site = Self { edge: start(config, Some(&control)), control, certificate, dir };
        let plan = site.plan(1, routes);
        let hosts = plan.certificates.len() as u64;
        site.publish(plan).await;
        until("certificates are served", || site.edge.metric("holdfast_edge_certificates") == hosts).await;
        site
    }

    fn plan(&self, generation: u64, routes: Vec<EdgeRoute>) -> EdgePlan {
        let hosts = routes.iter().filter(|route| matches!(route.matches, RouteMatch::Http { .. }));
        let hosts = hosts.filter_map(|route| route.matches.host());
        let certificates = hosts.map(|host| (host, self.certificate.fingerprint.clone())).collect();
        EdgePlan { certificates, ..plan(generation, routes) }
    }

    async fn publish(&self, plan: EdgePlan) {
        let generation = plan.generation.get();
        self.control.publish(plan);
        until("the plan is acknowledged", || self.control.acknowledged() == generation).await;
    }

    /// A client for each version of HTTP.
    async fn clients(&self) -> [Client; 2] {
        [Client::new(&self.edge, HOST, "http/1.1").await, Client::new(&self.edge, HOST, "h2").await]
    }

    /// Sends bytes over TLS, and returns everything received until the edge closes the connection.
    async fn raw(&self, request: &str) -> String {
        let mut stream =
            tls_connect(self.edge.tls(), HOST, TlsOptions::default()).await.expect("a handshake");
        stream.write_all(request.as_bytes()).await.expect("written");
        read_all(&mut stream).await
    }

    /// Sends a request without TLS.
    async fn plain(&self, request: &str) -> String {
        until("port 80 is bound", || self.edge.handle.http_address().is_some()).await;
        let address = self.edge.handle.http_address().expect("bound");
        String::from_utf8_lossy(&send_raw(address, request.as_bytes()).await).into_owned()
    }
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("it ends in time")
}

async fn read_all(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut bytes = Vec::new();
    // The connection may be reset, or end without a TLS `close_notify`.
    soon(stream.read_to_end(&mut bytes)).await.ok();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Reads up to the end of an HTTP/1 head.
async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }
    Ok(String::from_utf8_lossy(&head).into_owned())
}

enum Client {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

/// A complete response.
#[derive(Debug)]
struct Reply {
    status: u16,
    headers: HeaderMap,
    text: String,
}

impl Reply {
    /// The value of a header, or an empty text.
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().expect("text"))
    }

    /// The name and value of the cookie that it sets.
    fn cookie(&self) -> String {
        self.header("set-cookie").split(';').next().expect("a first part").to_owned()
    }
}

/// A `GET` for a path of [`HOST`], with these headers.
fn request(path: &str, headers: &[(&str, &str)]) -> Builder {
    let mut request = Request::get(format!("https://{HOST}{path}"));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request
}

impl Client {
    async fn get_with(&mut self, path: &str, headers: &[(&str, &str)]) -> Reply {
        self.fetch(request(path, headers), full("")).await
    }

    async fn new(edge: &TestEdge, name: &str, protocol: &'static str) -> Self {
        let options = TlsOptions { protocol: Some(protocol), ..TlsOptions::default() };
        let io = TokioIo::new(tls_connect(edge.tls(), name, options).await.expect("a handshake"));
        if protocol == "h2" {
            let (sender, connection) = http2::handshake(TokioExecutor::new(), io).await.expect("HTTP/2");
            tokio::spawn(connection);
            return Self::Http2(sender);
        }
        let (sender, connection) = http1::handshake(io).await.expect("HTTP/1");
        tokio::spawn(connection);
        Self::Http1(sender)
    }

    /// Sends a request with an absolute URI.
    async fn send(&mut self, request: Builder, body: Body) -> hyper::Result<Response<Incoming>> {
        let mut request = request.body(body).expect("a request");
        match self {
            Self::Http2(sender) => soon(sender.send_request(request)).await,
            Self::Http1(sender) => {
                let uri = request.uri().clone();
                let host = uri.authority().expect("absolute").as_str().parse().expect("valid");
                request.headers_mut().append("host", host);
                *request.uri_mut() = uri.path_and_query().cloned().expect("a path").into();
                sender.ready().await?;
                soon(sender.send_request(request)).await
            }
        }
    }

    async fn fetch(&mut self, request: Builder, body: Body) -> Reply {
        let response = self.send(request, body).await.expect("a response");
        let (head, body) = response.into_parts();
        let text =
            String::from_utf8_lossy(&soon(body.collect()).await.expect("a body").to_bytes()).into_owned();
        Reply { status: head.status.as_u16(), headers: head.headers, text }
    }

    async fn get(&mut self, url: &str) -> Reply {
        self.fetch(Request::get(format!("https://{url}")), full("")).await
    }
}

/// Runs `serve` for each connection to a new backend, which is the only instance of its environment.
async fn listen<F: Future<Output: Send> + Send + 'static>(
    number: u128,
    serve: impl Fn(TcpStream) -> F + Send + 'static,
) -> Backend {
    let listener = TcpListener::bind(loopback(0)).await.expect("a free port");
    let backend = Backend::new(instance(number), env(number), listener.local_addr().expect("bound"));
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.expect("it listens");
            tokio::spawn(serve(stream));
        }
    });
    backend
}

/// An app that speaks both versions of HTTP.
async fn app<F: Future<Output = Response<Body>> + Send + 'static>(
    number: u128,
    respond: impl Fn(Request<Incoming>) -> F + Clone + Send + Sync + 'static,
) -> Backend {
    listen(number, move |stream| {
        let respond = respond.clone();
        let service =
            service_fn(move |request| futures_util::FutureExt::map(respond(request), Ok::<_, Infallible>));
        auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).into_owned()
    })
    .await
}

/// An app that answers with its number and the request: one line each for target, headers and body.
async fn mirror(number: u128) -> Backend {
    app(number, move |request| async move {
        let (head, body) = request.into_parts();
        let headers =
            head.headers.iter().map(|(name, value)| format!("{name}: {}\n", value.as_bytes().escape_ascii()));
        let headers: String = headers.collect();
        let body = body.collect().await.map(|body| body.to_bytes().escape_ascii().to_string());
        let text = format!(
            "app {number}\n{} {} {:?}\n{headers}body {body:?}\n",
            head.method, head.uri, head.version
        );
        Response::new(full(text))
    })
    .await
}

/// An app that accepts a WebSocket and echoes its bytes. Other requests get an event stream that never ends.
async fn endless(number: u128) -> Backend {
    listen(number, |mut stream| async move {
        let head = if read_head(&mut stream).await?.contains("Upgrade: websocket") {
            "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
        } else {
            "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: first\n\n"
        };
        stream.write_all(head.as_bytes()).await?;
        let (mut reading, mut writing) = stream.split();
        tokio::io::copy(&mut reading, &mut writing).await
    })
    .await
}
