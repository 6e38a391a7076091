//! The client against a misbehaving server: its errors must claim only what it can know.

use futures_util::StreamExt;
use holdfast_api::{
    Client, ClientError, Code, NodeClient, NodeMessage, Outcome, Problem, ScaleRequest, local_socket, routes,
};
use holdfast_types::{Generation, Name, RequestId};
use std::{
    io::{Read, Write},
    net::{Shutdown, TcpListener},
    os::unix::net::{UnixListener, UnixStream},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

/// A server that does `act` to each connection, and counts them.
struct Fake {
    url: String,
    connections: Arc<AtomicUsize>,
}

impl Fake {
    fn start(act: impl Fn(UnixStream) + Send + 'static) -> Self {
        let port = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = port.local_addr().expect("bound");
        let url = format!("http://{address}");
        let listener = local_socket::listen(address).expect("root");
        let connections = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&connections);
        thread::spawn(move || {
            let _held = port;
            for stream in listener.incoming().flatten() {
                count.fetch_add(1, Ordering::SeqCst);
                act(stream);
            }
        });
        Self { url, connections }
    }

    fn answering(answer: impl Into<Vec<u8>>) -> Self {
        let answer = answer.into();
        Self::start(move |mut stream| {
            read_request(&mut stream);
            stream.write_all(&answer).expect("the client listens");
            let _ = stream.shutdown(Shutdown::Both);
        })
    }
}

/// Reads a request head and the body of the announced length.
fn read_request(stream: &mut UnixStream) -> String {
    let mut bytes = Vec::new();
    let mut piece = [0; 1024];
    loop {
        let text = String::from_utf8_lossy(&bytes).into_owned();
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let head = head.to_ascii_lowercase();
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            let length: usize = length.map_or(0, |length| length.parse().expect("a number"));
            if body.len() >= length {
                return text;
            }
        }
        match stream.read(&mut piece).expect("a request") {
            0 => return text,
            count => bytes.extend_from_slice(&piece[..count]),
        }
    }
}

fn name(text: &str) -> Name {
    text.parse().expect("valid")
}

async fn scale(url: &str) -> Result<holdfast_api::Receipt, ClientError> {
    let client = Client::new(url, Some("secret".into())).expect("a client");
    let request = ScaleRequest { process: name("web"), replicas: 3, others: Default::default() };
    let [org, app, env] = ["main", "shop", "prod"].map(name);
    client.write(routes::SCALE, &[&org, &app, &env], RequestId::from_u128(7), &request).await
}

#[tokio::test]
async fn sends_nothing_to_impostor_on_server_port() {
    let port = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = port.local_addr().expect("bound");
    let url = format!("http://{address}");
    let taken = thread::spawn(move || {
        let (mut stream, _) = port.accept().expect("the client connects");
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).expect("it hangs up");
        bytes
    });
    let client = Client::new(&url, Some("secret".into())).expect("a client");
    let error = client.read(routes::WHOAMI, &[]).await.expect_err("no server of this machine");
    let ClientError::NotSent { why, .. } = error else { panic!("{error:?}") };
    assert!(why.contains("#sha256="), "{why}");
    assert_eq!(taken.join().expect("no panic"), b"");
    // A stale socket, as left by a killed server.
    drop(local_socket::listen(address).expect("root"));
    drop(UnixListener::bind(local_socket::path(address)).expect("root"));
    let error = client.read(routes::WHOAMI, &[]).await.expect_err("no listener");
    assert!(matches!(error, ClientError::NotSent { .. }), "{error:?}");
}

#[tokio::test]
async fn only_unsent_request_goes_to_the_next_server() {
    let dead = "http://127.0.0.1:1";
    let next = Fake::start(move |mut stream| {
        let request = read_request(&mut stream);
        let asks = request.contains("holdfast-servers: ?") && request.contains("Bearer secret");
        let servers = if asks { "holdfast-servers: https://three,nonsense\r\n" } else { "" };
        let _ = write!(stream, "HTTP/1.1 204 No Content\r\n{servers}\r\n");
        // The end of an upload may still come.
        let _ = stream.read_to_end(&mut Vec::new());
    });
    let client = |first: &str| {
        Client::new(first, Some("secret".into()))
            .expect("a client")
            .with_failover(&[], Some(vec![next.url.clone()]))
    };
    let cutting = Fake::start(|mut stream| drop(read_request(&mut stream)));
    let error = client(&cutting.url).read(routes::WHOAMI, &[]).await.expect_err("it was cut");
    assert!(matches!(error, ClientError::Unknown { .. }), "{error:?}");
    assert_eq!(next.connections.load(Ordering::SeqCst), 0);

    // Also a body that cannot be read twice.
    let digest: holdfast_types::Digest = format!("sha256:{}", "0".repeat(64)).parse().expect("a digest");
    let uploading = client(dead);
    let body = futures_util::stream::empty();
    uploading.finish_upload("/upload", &digest, 0..1, body).await.expect("it is sent");
    assert_eq!(uploading.server(), next.url);
    assert_eq!(uploading.learned(), Some(vec!["https://three".to_owned()]));
}

#[tokio::test]
async fn image_comes_from_the_server_that_has_it() {
    let problem = serde_json::to_string(&Problem::new(Code::ImageNotFound, "not here")).expect("plain data");
    let lacking = Fake::answering(format!(
        "HTTP/1.1 404 Not Found\r\ncontent-length: {}\r\n\r\n{problem}",
        problem.len()
    ));
    let having = Fake::answering("HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nlayer");
    let repository = holdfast_types::registry::Repository { org: name("main"), app: name("shop") };
    let digest: holdfast_types::Digest = format!("sha256:{}", "0".repeat(64)).parse().expect("a digest");
    let dead = "http://127.0.0.1:1";
    for (servers, expected) in [
        (format!("{},{dead},{}", lacking.url, having.url), Ok(())),
        (format!("{},{dead}", lacking.url), Err(false)),
        (lacking.url.clone(), Err(true)),
    ] {
        let client = NodeClient::new(&servers, "secret").expect("a client");
        let answer = client.blob(&repository, &digest, 0).await.map(drop);
        assert_eq!(answer.map_err(|error| error.code() == Some(Code::ImageNotFound)), expected, "{servers}");
    }
}

#[tokio::test]
async fn connection_refused_means_not_executed() {
    let port = TcpListener::bind("127.0.0.1:0").expect("a port").local_addr().expect("bound").port();
    let error = scale(&format!("http://127.0.0.1:{port}")).await.expect_err("the port is closed");
    assert!(matches!(error, ClientError::NotSent { .. }), "{error:?}");
    assert!(error.to_string().contains("refused"), "{error}");
    let error = scale("https://no-such-host.invalid:1").await.expect_err("no such name");
    assert!(matches!(error, ClientError::NotSent { .. }), "{error:?}");
    let error = Client::new("127.0.0.1:7070", None).expect_err("not a URL");
    assert!(matches!(error, ClientError::NotSent { .. }), "{error:?}");
}

#[tokio::test]
async fn dropped_connection_is_unknown_outcome_and_not_retried() {
    let receipt = concat!(
        r#"{"request_id":"00000000000000000000000007","outcome":"executed","#,
        r#""event":4,"events":[],"result":{}}"#
    );
    let whole = format!(
        "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{receipt}",
        receipt.len()
    );
    // The connection is closed before the request is read.
    let fake = Fake::start(drop);
    let error = scale(&fake.url).await.expect_err("cut");
    assert!(matches!(error, ClientError::Unknown { .. }), "{error:?}");
    assert_eq!(fake.connections.load(Ordering::SeqCst), 1);
    // The response is truncated at every possible length.
    for length in 0..whole.len() {
        let fake = Fake::answering(&whole.as_bytes()[..length]);
        let error = scale(&fake.url).await.expect_err("cut");
        assert!(matches!(error, ClientError::Unknown { .. }), "{length}: {error:?}");
        assert_eq!(fake.connections.load(Ordering::SeqCst), 1, "{length}");
    }
    let fake = Fake::answering(whole.as_bytes());
    assert_eq!(scale(&fake.url).await.expect("whole").event.get(), 4);
}

#[tokio::test]
async fn distinguishes_problems_from_unexpected_responses() {
    let problem = Problem::new(Code::NoSuchProcess, "there is web");
    let body = serde_json::to_string(&problem).expect("json");
    let answer = format!("HTTP/1.1 404 Not Found\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    match scale(&Fake::answering(answer).url).await.expect_err("a problem") {
        ClientError::Problem(got) => {
            assert_eq!(*got, problem);
            assert_eq!(got.outcome, Outcome::NotExecuted);
        }
        other => panic!("{other:?}"),
    }
    for strange in [
        "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello",
        "HTTP/1.1 502 Bad Gateway\r\ncontent-length: 5\r\n\r\nhello",
        "HTTP/1.1 307 Temporary Redirect\r\nlocation: http://127.0.0.1:1/\r\ncontent-length: 0\r\n\r\n",
    ] {
        let error = scale(&Fake::answering(strange).url).await.expect_err("strange");
        assert!(matches!(error, ClientError::BadAnswer { .. }), "{error:?}");
    }
}

#[tokio::test]
async fn a_write_carries_its_request_id_and_the_token() {
    let (send, received) = std::sync::mpsc::sync_channel(1);
    let fake = Fake::start(move |mut stream| {
        send.send(read_request(&mut stream)).expect("the test waits");
    });
    let _ = scale(&fake.url).await;
    let request = received.recv().expect("a request").to_ascii_lowercase();
    assert!(request.starts_with("post /v1/orgs/main/apps/shop/envs/prod/scale http/1.1\r\n"), "{request}");
    assert!(request.contains("\r\nidempotency-key: 00000000000000000000000007\r\n"), "{request}");
    assert!(request.contains("\r\nauthorization: bearer secret\r\n"), "{request}");
    assert!(request.ends_with(r#"{"process":"web","replicas":3}"#), "{request}");
}

#[tokio::test]
async fn stream_delivers_plans_and_requests_and_errors_on_eof() {
    let node = holdfast_types::NodeId::from_u128(5);
    let plan = format!(r#"{{"node":"{node}","cluster":"c","epoch":1,"generation":9,"instances":{{}}}}"#);
    let ask = format!(
        r#"{{"ask":3,"instance":"{}","tail_lines":10,"follow":false}}"#,
        holdfast_types::InstanceId::from_u128(6)
    );
    let fake = Fake::answering(format!(
        "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\n: ping\n\nevent: plan\ndata: {plan}\n\n\
         event: later\ndata: 1\n\nevent: logs\ndata: {ask}\n\n"
    ));
    let client = NodeClient::new(&fake.url, "credential").expect("a client");
    let stream = client.agent_stream(Generation::ZERO).await.expect("open");
    let messages: Vec<_> = stream.collect().await;
    assert_eq!(messages.len(), 3, "{messages:?}");
    assert!(
        matches!(&messages[0], Ok(NodeMessage::Plan(plan)) if plan.generation.get() == 9 && plan.node == node)
    );
    assert!(matches!(&messages[1], Ok(NodeMessage::Logs(ask)) if ask.ask == 3));
    assert!(matches!(&messages[2], Err(ClientError::Unknown { .. })), "{messages:?}");
}

/// Every response carries the server's time.
#[tokio::test]
async fn rejected_request_id_reports_clock_skew() {
    let refused = |code| serde_json::to_string(&Problem::new(code, "refused")).expect("plain data");
    for (code, expected) in
        [(Code::RequestAhead, true), (Code::RequestExpired, true), (Code::NotFound, false)]
    {
        let body = refused(code);
        let date = "date: Thu, 20 Nov 2025 21:20:00 GMT";
        let server = Fake::answering(format!(
            "HTTP/1.1 400 Bad Request\r\n{date}\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        ));
        let client = Client::new(&server.url, None).expect("a client");
        let error = client.read(routes::VERSION, &[]).await.expect_err("a problem").to_string();
        assert_eq!(error.contains("; this machine's clock is "), expected, "{error}");
        let there = client.time().to_string();
        assert!(there.starts_with("2025-11-20T21:20:"), "{there}");
    }
}
