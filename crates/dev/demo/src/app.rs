//! The demo app: a small web server that can fail on request.
//!
//! It uses HTTP on port 8080 and TLS on port 8443. The image contains only this file, its libraries and
//! `/etc/demo` (version, certificate, key). It stops without failed requests:
//!
//! - after SIGTERM it accepts no more connections, but answers all requests on open ones;
//! - the next answer on a keep-alive connection has `Connection: close`, so that its client opens another
//!   one;
//! - it exits with 0 when the last connection is closed, at the latest after `LINGER`.
//!
//! | page | answer |
//! |---|---|
//! | `/` | version, host name and process id; 500 if `DEMO_FAILING_PAGE` is set |
//! | `/ready` | 200 when ready, 503 while stopping or in the `unready` image |
//! | `/version` | the version alone |
//! | `/echo` | the request's body |
//! | `/given` | host name, the value of `greeting` in the configuration, and a fingerprint of the secret |
//! | `/asks` | as `/`, after calling another app's database by name and an external server over IPv4 |
//! | `/crash` | none: the process aborts |
//! | `/hang` | none, also to all later requests |
//! | `/eat` | 200, then memory is allocated until the kernel kills the process |

use std::{
    fs, io,
    net::{Ipv6Addr, SocketAddr},
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    signal::unix::{SignalKind, signal},
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    },
};

const PLAIN_PORT: u16 = 8080;
const TLS_PORT: u16 = 8443;
/// The largest request head that is read.
const HEAD_BYTES: usize = 8 << 10;
/// The largest body that `/echo` returns.
const BODY_BYTES: usize = 64 << 10;
/// How long idle connections may stay after SIGTERM; below the platform's grace of 10 s.
const LINGER: Duration = Duration::from_secs(4);
/// How long a TLS client may take for its handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// The timeout of both requests of `/asks` together.
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of one allocation of `/eat`.
const ALLOCATION: usize = 1 << 20;

/// The state of the app, with the settings in `/etc/demo`.
struct App {
    version: String,
    host: String,
    broken: Option<String>,
    has_failing_page: bool,
    hanging: AtomicBool,
    stopping: watch::Receiver<Option<Instant>>,
}

fn main() -> ExitCode {
    let (stop, stopping) = watch::channel(None);
    let app = Arc::new(App {
        version: setting("version")
            .or_else(|| std::env::var("DEMO_VERSION").ok())
            .unwrap_or("unversioned".into()),
        host: fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned(),
        broken: setting("broken").or_else(|| std::env::var("DEMO_BROKEN").ok()),
        has_failing_page: std::env::var_os("DEMO_FAILING_PAGE").is_some(),
        hanging: AtomicBool::new(false),
        stopping,
    });
    if app.broken.as_deref() == Some("exit") {
        eprintln!("demo-app {}: this version is broken on purpose and exits at start", app.version);
        return ExitCode::FAILURE;
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail("cannot start its threads", &error),
    };
    match runtime.block_on(serve(app, stop)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail("cannot serve", &error),
    }
}

fn fail(what: &str, error: &io::Error) -> ExitCode {
    eprintln!("demo-app: {what}: {error}");
    ExitCode::FAILURE
}

/// A file of `/etc/demo`, trimmed.
fn setting(name: &str) -> Option<String> {
    fs::read_to_string(format!("/etc/demo/{name}")).ok().map(|text| text.trim().to_owned())
}

/// Serves the plain port and the TLS port until SIGTERM. Then waits up to `LINGER` for open connections to close.
async fn serve(app: Arc<App>, stop: watch::Sender<Option<Instant>>) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let plain = TcpListener::bind(SocketAddr::from((Ipv6Addr::UNSPECIFIED, PLAIN_PORT))).await?;
    let secure = match acceptor()? {
        Some(acceptor) => {
            Some((TcpListener::bind(SocketAddr::from((Ipv6Addr::UNSPECIFIED, TLS_PORT))).await?, acceptor))
        }
        None => None,
    };
    println!("demo-app {} serves on {PLAIN_PORT}, pid {}", app.version, std::process::id());

    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            _ = terminate.recv() => break,
            accepted = plain.accept() => {
                let no_tls = None;
                spawn_connection(&mut connections, &app, no_tls, accepted);
            }
            accepted = accept_secure(secure.as_ref()) => {
                let tls = secure.as_ref().map(|(_, acceptor)| acceptor.clone());
                spawn_connection(&mut connections, &app, tls, accepted);
            }
            Some(_) = connections.join_next() => {}
        }
    }

    let linger_end = Instant::now() + LINGER;
    stop.send_replace(Some(linger_end));
    accept_backlog(&mut connections, &app, &plain, secure.as_ref()).await;
    drop((plain, secure));

    // Wait for the connections to close. One second beyond `linger_end` lets answers that are being sent finish.
    let all_closed = async { while connections.join_next().await.is_some() {} };
    if timeout_at(linger_end + Duration::from_secs(1), all_closed).await.is_err() {
        eprintln!("demo-app: {} connections were still open at the end of the wait", connections.len());
    }
    Ok(())
}

/// The TLS acceptor, if the image contains a certificate.
fn acceptor() -> io::Result<Option<TlsAcceptor>> {
    let certificate = "/etc/demo/cert.pem";
    let key = "/etc/demo/key.pem";
    if !fs::exists(certificate)? {
        return Ok(None);
    }
    let chain: Vec<CertificateDer> =
        CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect).map_err(io::Error::other)?;
    let key = PrivateKeyDer::from_pem_file(key).map_err(io::Error::other)?;
    let provider = Arc::new(holdfast_tls::provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map_err(io::Error::other)?;
    Ok(Some(TlsAcceptor::from(Arc::new(config))))
}

async fn accept_secure(secure: Option<&(TcpListener, TlsAcceptor)>) -> io::Result<(TcpStream, SocketAddr)> {
    match secure {
        Some((listener, _)) => listener.accept().await,
        None => std::future::pending().await,
    }
}

/// Accepts the connections in the listen backlog, which their clients already see as open.
async fn accept_backlog(
    connections: &mut JoinSet<()>,
    app: &Arc<App>,
    plain: &TcpListener,
    secure: Option<&(TcpListener, TlsAcceptor)>,
) {
    let now = Duration::from_millis(1);
    while let Ok(accepted) = timeout(now, plain.accept()).await {
        spawn_connection(connections, app, None, accepted);
    }
    while let Ok(accepted) = timeout(now, accept_secure(secure)).await {
        spawn_connection(connections, app, secure.map(|(_, acceptor)| acceptor.clone()), accepted);
    }
}

fn spawn_connection(
    connections: &mut JoinSet<()>,
    app: &Arc<App>,
    acceptor: Option<TlsAcceptor>,
    accepted: io::Result<(TcpStream, SocketAddr)>,
) {
    let Ok((stream, _)) = accepted else { return };
    let app = Arc::clone(app);
    connections.spawn(async move {
        // Errors mean that the client has gone.
        let _ = stream.set_nodelay(true);
        let _ = match acceptor {
            None => serve_connection(&app, stream).await,
            Some(acceptor) => match timeout(HANDSHAKE, acceptor.accept(stream)).await {
                Ok(Ok(stream)) => serve_connection(&app, stream).await,
                Ok(Err(_)) | Err(_) => Ok(()),
            },
        };
    });
}

/// A request.
struct Request {
    path: String,
    body: Vec<u8>,
    keep: Keep,
}

/// Whether the connection stays open after the answer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keep {
    Alive,
    Close,
}

/// Answers requests on one connection until the client, an error or SIGTERM ends it.
async fn serve_connection(app: &App, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = Vec::new();
    while let Some(request) = next_request(app, &mut stream, &mut buffer).await? {
        let (status, body) = answer(app, &request).await;
        // Read after the answer was created, because SIGTERM may have come in between.
        let stopping = app.stopping.borrow().is_some();
        let keep = if stopping { Keep::Close } else { request.keep };
        let connection = if keep == Keep::Alive { "keep-alive" } else { "close" };
        let head = format!(
            "HTTP/1.1 {status}\r\ncontent-type: text/plain\r\ncontent-length: {}\r\nconnection: {connection}\r\n\r\n",
            body.len()
        );
        stream.write_all(&[head.as_bytes(), &body].concat()).await?;
        stream.flush().await?;
        if keep == Keep::Close {
            break;
        }
    }
    stream.shutdown().await
}

/// Reads a request; `None` if the client has closed the connection, or after `LINGER`.
async fn next_request(
    app: &App,
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut Vec<u8>,
) -> io::Result<Option<Request>> {
    let mut stopping = app.stopping.clone();
    loop {
        if let Some(request) = parse(buffer)? {
            return Ok(Some(request));
        }
        let deadline = *stopping.borrow_and_update();
        let mut chunk = [0; 4096];
        let read = async {
            match deadline {
                None => tokio::select! {
                    read = stream.read(&mut chunk) => Some(read),
                    _ = stopping.changed() => None,
                },
                Some(deadline) => Some(timeout_at(deadline, stream.read(&mut chunk)).await.unwrap_or(Ok(0))),
            }
        };
        match read.await {
            None => continue,
            Some(Ok(0)) => return Ok(None),
            Some(Ok(length)) => buffer.extend_from_slice(&chunk[..length]),
            Some(Err(error)) => return Err(error),
        }
    }
}

/// Removes the first request from `buffer`; `None` if it is incomplete.
fn parse(buffer: &mut Vec<u8>) -> io::Result<Option<Request>> {
    let Some(end) = buffer.windows(4).position(|window| window == b"\r\n\r\n") else {
        return if buffer.len() > HEAD_BYTES { Err(io::Error::other("head too long")) } else { Ok(None) };
    };
    let head = String::from_utf8_lossy(&buffer[..end]).into_owned();
    let mut lines = head.split("\r\n");
    let path = lines.next().unwrap_or_default().split(' ').nth(1).unwrap_or("/").to_owned();

    let length: usize = header(&head, "content-length").and_then(|text| text.parse().ok()).unwrap_or(0);
    if length > BODY_BYTES {
        return Err(io::Error::other("body too long"));
    }
    let body_start = end + 4;
    let body_end = body_start + length;
    if buffer.len() < body_end {
        return Ok(None);
    }

    let keep =
        if header(&head, "connection").as_deref() == Some("close") { Keep::Close } else { Keep::Alive };
    let body = buffer[body_start..body_end].to_vec();
    buffer.drain(..body_end);
    Ok(Some(Request { path, body, keep }))
}

/// The value of the first header with this name, in lower case.
fn header(head: &str, wanted: &str) -> Option<String> {
    let mut headers = head.split("\r\n").skip(1).filter_map(|line| line.split_once(':'));
    let (_, value) = headers.find(|(name, _)| name.eq_ignore_ascii_case(wanted))?;
    Some(value.trim().to_ascii_lowercase())
}

/// Returns the status and the body of a page. The table at the top of this file lists the pages.
async fn answer(app: &App, request: &Request) -> (&'static str, Vec<u8>) {
    if app.hanging.load(Ordering::Relaxed) {
        std::future::pending::<()>().await;
    }

    let path = request.path.split('?').next().unwrap_or("/");
    match path {
        "/" if app.has_failing_page => {
            eprintln!("demo-app {}: this version answers its page with 500 on purpose", app.version);
            ("500 Internal Server Error", b"broken on purpose\n".to_vec())
        }
        "/" => ("200 OK", identity_page(app)),
        "/asks" => match timeout(UPSTREAM_TIMEOUT, call_upstreams()).await {
            Ok(Ok(())) => ("200 OK", identity_page(app)),
            Ok(Err(error)) => ("502 Bad Gateway", format!("{error}\n").into_bytes()),
            Err(_) => {
                ("504 Gateway Timeout", format!("no answer within {UPSTREAM_TIMEOUT:?}\n").into_bytes())
            }
        },
        "/version" => ("200 OK", format!("{}\n", app.version).into_bytes()),
        "/ready" if app.stopping.borrow().is_some() => ("503 Service Unavailable", b"stopping\n".to_vec()),
        "/ready" if app.broken.is_some() => ("503 Service Unavailable", b"broken on purpose\n".to_vec()),
        "/ready" => ("200 OK", b"ready\n".to_vec()),
        "/echo" => ("200 OK", request.body.clone()),
        "/given" => ("200 OK", config_page(&app.host).into_bytes()),
        "/crash" => std::process::abort(),
        "/hang" => {
            app.hanging.store(true, Ordering::Relaxed);
            std::future::pending().await
        }
        "/eat" => {
            std::thread::spawn(eat);
            ("200 OK", format!("host={} eats\n", app.host).into_bytes())
        }
        _ => ("404 Not Found", b"no such page\n".to_vec()),
    }
}

fn identity_page(app: &App) -> Vec<u8> {
    format!("version={} host={} pid={}\n", app.version, app.host, std::process::id()).into_bytes()
}

/// Sends a request to the database in `DEMO_DATABASE`, and one to the HTTP server in `DEMO_OUTSIDE`.
async fn call_upstreams() -> io::Result<()> {
    call("DEMO_DATABASE", b"PING\r\n", "+PONG").await?;
    call("DEMO_OUTSIDE", b"GET /version HTTP/1.1\r\nConnection: close\r\n\r\n", "HTTP/1.1 200").await
}

/// Sends a request to the address in an environment variable, and checks how the answer begins.
async fn call(variable: &str, request: &[u8], expected_start: &str) -> io::Result<()> {
    let address = std::env::var(variable).map_err(|_| io::Error::other(format!("{variable} is not set")))?;
    let answer =
        exchange(&address, request).await.map_err(|error| io::Error::other(format!("{address}: {error}")))?;
    if !answer.starts_with(expected_start.as_bytes()) {
        return Err(io::Error::other(format!("{address} answers something else")));
    }
    Ok(())
}

/// Sends a request, and returns the first bytes of the answer.
async fn exchange(address: &str, request: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(request).await?;
    let mut answer = [0; 64];
    let length = stream.read(&mut answer).await?;
    Ok(answer[..length].to_vec())
}

/// The current configuration and the fingerprint of the secret.
fn config_page(host: &str) -> String {
    let greeting = fs::read_to_string("/run/config/demo/values/greeting").ok();
    let secrets = fs::read_to_string("/run/secrets/platform.env").unwrap_or_default();
    let key = secrets.lines().find_map(|line| line.strip_prefix("API_KEY='")?.strip_suffix('\''));
    let greeting = greeting.as_deref().unwrap_or("none");
    let key = key.map(holdfast_testkit::fingerprint);
    format!("host={host} greeting={greeting} secret={}\n", key.as_deref().unwrap_or("none"))
}

/// Uses more and more memory until the kernel kills the process.
fn eat() {
    // The answer to the request is sent first.
    std::thread::sleep(Duration::from_millis(100));
    let mut eaten: Vec<Vec<u8>> = Vec::new();
    loop {
        eaten.push(vec![eaten.len() as u8 | 1; ALLOCATION]);
        std::hint::black_box(&eaten);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_complete_request_is_read_at_a_time() {
        let mut buffer = b"POST /echo HTTP/1.1\r\nContent-Length: 5\r\n\r\nhel".to_vec();
        assert!(parse(&mut buffer).expect("a valid prefix").is_none());
        buffer.extend_from_slice(b"loGET / HTTP/1.1\r\nConnection: Close\r\n\r\n");
        let first = parse(&mut buffer).expect("valid").expect("complete");
        assert_eq!((first.path.as_str(), first.body.as_slice()), ("/echo", b"hello".as_slice()));
        assert!(first.keep == Keep::Alive);
        let second = parse(&mut buffer).expect("valid").expect("complete");
        assert!(second.path == "/" && second.keep == Keep::Close && buffer.is_empty());
    }

    #[test]
    fn rejects_unterminated_request_head() {
        assert!(parse(&mut vec![b'a'; HEAD_BYTES + 1]).is_err());
    }
}
