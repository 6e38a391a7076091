//! Buffered request bodies, early and interim responses, large heads, and streams during a drain.

use super::*;
use holdfast_types::DurationMs;
use hyper::body::Frame;
use std::{process::Stdio, time::Duration};
use tokio::process::Command;

const VERSIONS: [&str; 2] = ["--http1.1", "--http2"];
const BUFFERED: &str = "holdfast_edge_http_buffered_bytes";
/// Reads as many bytes as `Content-Length` names, as PEP 3333 asks and Django does.
const WSGI: &str = r#"
def application(request, respond):
    body = request["wsgi.input"].read(int(request.get("CONTENT_LENGTH") or 0))
    respond("200 OK", [])
    return [b"got %d bytes" % len(body)]
"#;

/// What curl receives from the site: all heads, and the body.
async fn curl(site: &Site, arguments: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args(["-sSik", "--noproxy", "*", "--connect-to", &format!("::{}", site.edge.tls())]);
    curl.args(arguments).arg("https://a.shop.test/").current_dir(site.dir.path()).kill_on_drop(true);
    let output = soon(curl.output()).await.expect("curl is installed");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).to_lowercase()
}

/// An app that sends these bytes after the head of a request, and closes without reading more.
async fn canned(response: String) -> Backend {
    listen(1, move |mut stream| {
        let response = response.clone();
        async move {
            read_head(&mut stream).await?;
            stream.write_all(response.as_bytes()).await
        }
    })
    .await
}

/// A body without a length.
async fn chunked(text: &str) -> Body {
    let (sender, body) = streams::channel();
    sender.send(Frame::data(text.to_owned().into())).await.expect("open");
    body
}

/// Begins an upload of `2 * half` bytes, and stops when the edge has the first half in a file.
async fn stalled_upload(site: &Site, half: &str) -> tokio_rustls::client::TlsStream<TcpStream> {
    let mut stream = tls_connect(site.edge.tls(), HOST, TlsOptions::default()).await.expect("a handshake");
    let head = format!(
        "PUT / HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\nContent-Length: {}\r\n",
        2 * half.len()
    );
    stream.write_all(format!("{head}\r\n{half}").as_bytes()).await.expect("written");
    stream.flush().await.expect("written");
    until("the upload is in a file", || site.edge.metric(BUFFERED) > 0).await;
    stream
}

async fn finish_upload(mut stream: tokio_rustls::client::TlsStream<TcpStream>, half: &str) -> String {
    stream.write_all(half.as_bytes()).await.expect("written");
    stream.flush().await.expect("written");
    read_all(&mut stream).await
}

#[tokio::test]
async fn gunicorn_gets_whole_bodies_and_waits_for_no_client() {
    let port = free_port();
    let site = Site::new(vec![route(HOST, &[&Backend::new(instance(1), env(1), loopback(port))])]).await;
    let half = "x".repeat(500_000);
    for (name, text) in [("shop.py", WSGI), ("small", "order"), ("large", half.as_str())] {
        std::fs::write(site.dir.path().join(name), text).expect("written");
    }
    let mut gunicorn = Command::new("gunicorn");
    gunicorn.args(["--bind", &loopback(port).to_string(), "shop:application"]).current_dir(site.dir.path());
    let mut gunicorn =
        gunicorn.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn().expect("installed");
    until("gunicorn listens", || is_open(port)).await;

    let stalled = stalled_upload(&site, &half).await;
    for version in VERSIONS {
        for (file, end) in [("@small", "got 5 bytes"), ("@large", "got 500000 bytes")] {
            let text =
                curl(&site, &[version, "--data-binary", file, "-H", "Transfer-Encoding: chunked"]).await;
            assert!(text.ends_with(end), "{version}: {text}");
        }
        let waits = [version, "-T", "large", "-H", "Expect: 100-continue", "--expect100-timeout", "600"];
        let text = curl(&site, &waits).await;
        assert!(
            text.matches(" 100 ").count() == 1 && text.ends_with("got 500000 bytes"),
            "{version}: {text}"
        );
    }
    assert!(finish_upload(stalled, &half).await.contains("got 1000000 bytes"));

    let id = gunicorn.id().expect("it runs").to_string();
    Command::new("sh").args(["-c", "kill $0", &id]).status().await.expect("a shell");
    soon(gunicorn.wait()).await.expect("it ends");
}

#[tokio::test]
async fn body_beyond_the_room_is_streamed_only_with_a_length() {
    let routes = vec![route(HOST, &[&mirror(1).await])];
    let site = Site::with(routes, |config| config.buffer_bytes = 1 << 20).await;
    let numbers = |count: u32| (0..count).map(|number| format!("{number} ")).collect::<String>();
    let small = numbers(50_000);
    let large = numbers(200_000);
    let put = || Request::put("https://a.shop.test/");
    for mut client in site.clients().await {
        for (body, text) in [
            (chunked("").await, ""),
            (chunked(&small).await, small.as_str()),
            (full(large.clone()), large.as_str()),
        ] {
            let seen = client.fetch(put(), body).await.text;
            assert!(
                seen.contains(&format!("\ncontent-length: {}\n", text.len())) && !seen.contains("chunked")
            );
            assert!(seen.ends_with(&format!("body Ok(\"{text}\")\n")), "{} bytes", text.len());
            until("the room is free", || site.edge.metric(BUFFERED) == 0).await;
        }
        assert_eq!(client.fetch(put(), chunked(&large).await).await.status, 503);
        until("the room is free", || site.edge.metric(BUFFERED) == 0).await;
    }
    assert_eq!(site.edge.of("backend_opened_total", instance(1)), 6);
}

#[tokio::test]
async fn upload_holds_no_instance_and_leaves_no_file() {
    let old = mirror(1).await;
    let half = "x".repeat(200_000);
    let new = Backend { env: old.env, ..mirror(2).await };
    let site = Site::new(vec![route(HOST, &[&old])]).await;
    let entries = || std::fs::read_dir(site.dir.path()).expect("a directory").flatten();
    let files = || entries().filter(|entry| entry.path().is_file()).count();
    let before = files();
    let abandoned = stalled_upload(&site, &half).await;
    assert_eq!(files(), before);
    drop(abandoned);
    until("the room is free", || site.edge.metric(BUFFERED) == 0).await;
    let stalled = stalled_upload(&site, &half).await;
    site.publish(site.plan(2, vec![route(HOST, &[&new])])).await;
    assert!(finish_upload(stalled, &half).await.contains("app 2\n"));
    assert_eq!(site.edge.of("backend_opened_total", old.instance), 0);
}

#[tokio::test]
async fn trickling_upload_times_out() {
    let mut impatient = route(HOST, &[&mirror(1).await]);
    impatient.http.client_timeout = DurationMs::from_ms(300);
    let site = Site::new(vec![impatient]).await;
    for mut client in site.clients().await {
        let (sender, body) = streams::channel();
        let trickle = tokio::spawn(async move {
            while sender.send(Frame::data("x".into())).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        assert_eq!(client.fetch(Request::post("https://a.shop.test/"), body).await.status, 408);
        trickle.abort();
    }
}

#[tokio::test]
async fn early_response_reaches_the_client() {
    let mut routes = Vec::new();
    for (path, framing) in [("length", "Content-Length: 2"), ("close", "Connection: close")] {
        let app = canned(format!("HTTP/1.1 403 Forbidden\r\n{framing}\r\n\r\nno")).await;
        let mut streamed = route(&format!("b.shop.test/{path}"), &[&app]);
        streamed.http.buffer_requests = false;
        routes.extend([route(&format!("{HOST}/{path}"), &[&app]), streamed]);
    }
    let site = Site::new(routes).await;
    let file = Bytes::from(vec![0; 1 << 20]);
    for url in
        ["a.shop.test/length", "a.shop.test/close", "b.shop.test/length", "b.shop.test/close"].repeat(4)
    {
        for mut client in site.clients().await {
            let reply = client.fetch(Request::put(format!("https://{url}")), full(file.clone())).await;
            assert_eq!((reply.status, reply.text.as_str()), (403, "no"), "{url}");
        }
    }
}

#[tokio::test]
async fn early_hints_reach_clients_of_both_versions() {
    let hint = "HTTP/1.1 103 Early Hints\r\nLink: </app.css>; rel=preload\r\nSet-Cookie: holdfast=x\r\n\r\n";
    let page = "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 4\r\n\r\npage";
    let site = Site::new(vec![route(HOST, &[&canned(hint.repeat(2) + page).await])]).await;
    for version in VERSIONS {
        let text = curl(&site, &[version]).await;
        let (hints, page) = text.split_once(" 200 ").expect("a final response");
        assert_eq!(
            (hints.matches(" 103 ").count(), hints.matches("link: </app.css>").count()),
            (2, 2),
            "{text}"
        );
        assert!(
            page.ends_with("\r\n\r\npage") && page.contains("\r\ndate: ") && !text.contains("cookie"),
            "{text}"
        );
    }
    assert!(site.raw("GET / HTTP/1.0\r\nHost: a.shop.test\r\n\r\n").await.starts_with("HTTP/1.0 200"));
}

#[tokio::test]
async fn heads_are_bounded_by_bytes_in_both_versions() {
    let links = "Link: </a.js>\r\n".repeat(1900);
    let policy = format!("Content-Security-Policy: {}\r\n", "x".repeat(40_000));
    let untidy = "Spaced : a\r\nFolded: a\r\n b\r\nno field\r\n";
    let end = "Connection: close\r\nContent-Length: 4\r\n\r\npage";
    let app = canned(format!("HTTP/1.1 200 OK\r\n{links}{policy}{untidy}{end}")).await;
    let site = Site::new(vec![route(HOST, &[&app])]).await;
    std::fs::write(site.dir.path().join("fields"), "Tag: a\n".repeat(1900)).expect("written");
    for version in VERSIONS {
        let text = curl(&site, &[version, "-H", "@fields"]).await;
        assert_eq!(text.matches("link: </a.js>\r\n").count(), 1900, "{version}: {text:.200}");
        assert!(text.contains("\nspaced: a\r") && text.contains("\nfolded: a b\r") && text.ends_with("page"));
    }
    let [_, mut client] = site.clients().await;
    let request = Request::get("https://a.shop.test/").header("cookie", "x".repeat(70_000));
    assert_eq!(client.fetch(request, full("")).await.status, 431);
}

#[tokio::test]
async fn streams_hold_up_no_drain_and_stay_open() {
    for head in [
        "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
        "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream; charset=utf-8\r\n\r\n",
    ] {
        let (listener, old) = raw_backend(1).await;
        let site = Site::new(vec![route(HOST, &[&old])]).await;
        let mut client =
            tls_connect(site.edge.tls(), HOST, TlsOptions::default()).await.expect("a handshake");
        let request =
            "GET / HTTP/1.1\r\nHost: a.shop.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
        client.write_all(request.as_bytes()).await.expect("written");
        let (mut app, _) = soon(listener.accept()).await.expect("the edge connects");
        soon(read_head(&mut app)).await.expect("a request");
        site.publish(site.plan(2, vec![route(HOST, &[])])).await;
        assert_eq!(site.control.lease().expect("a lease").draining, [old.instance], "it is a request so far");
        app.write_all(head.as_bytes()).await.expect("written");
        soon(read_head(&mut client)).await.expect("a response");
        until("it has drained", || site.control.lease().is_some_and(|lease| lease.draining.is_empty())).await;
        app.write_all(b"goodbye\r\n\r\n").await.expect("written");
        assert!(soon(read_head(&mut client)).await.expect("still open").contains("goodbye"));
    }
}

#[tokio::test]
async fn slow_client_does_not_hold_up_the_app() {
    assert_is_read_ahead(true).await;
    assert_is_read_ahead(false).await;
}

async fn assert_is_read_ahead(has_length: bool) {
    let text: Arc<String> = Arc::new((0..24_000).map(|line| format!("{line:0999}\n")).collect());
    let (sent, mut is_sent) = tokio::sync::mpsc::channel(1);
    let file = Arc::clone(&text);
    let app = listen(1, move |mut stream| {
        let file = Arc::clone(&file);
        let sent = sent.clone();
        async move {
            read_head(&mut stream).await?;
            let length =
                if has_length { format!("Content-Length: {}\r\n", file.len()) } else { String::new() };
            let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\n{length}\r\n");
            stream.write_all(head.as_bytes()).await?;
            stream.write_all(file.as_bytes()).await?;
            sent.send(()).await.map_err(io::Error::other)
        }
    });
    let site = Site::new(vec![route(HOST, &[&app.await])]).await;
    for mut client in site.clients().await {
        for is_read in [true, false] {
            let response = client.send(Request::get("https://a.shop.test/"), full("")).await.expect("a head");
            soon(is_sent.recv()).await.expect("the app has sent all");
            if is_read {
                let body = soon(response.into_body().collect()).await.expect("a body").to_bytes();
                assert!(body == text.as_bytes(), "{} bytes", body.len());
            }
        }
        until("the room is free", || site.edge.metric(BUFFERED) == 0).await;
    }
}

#[tokio::test]
async fn untidy_lengths_break_no_response() {
    let twice = "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 4\r\nContent-Length: 4\r\n\r\npage";
    let site = Site::new(vec![route(HOST, &[&canned(twice.to_owned()).await])]).await;
    for version in VERSIONS {
        let text = curl(&site, &[version]).await;
        assert!(text.ends_with("\r\n\r\npage"), "{version}: {text}");
    }
    // The body of this 204 is late: it comes when the next request has been sent.
    let late = listen(1, |mut stream| async move {
        read_head(&mut stream).await?;
        stream.write_all(b"HTTP/1.1 204 No Content\r\nContent-Length: 4\r\n\r\n").await?;
        read_head(&mut stream).await?;
        stream.write_all(b"null").await
    });
    let site = Site::new(vec![route(HOST, &[&late.await])]).await;
    for mut client in site.clients().await {
        let reply = client.fetch(Request::delete("https://a.shop.test/"), full("")).await;
        assert!(reply.status == 204 && !reply.headers.contains_key("content-length"), "{reply:?}");
    }
}

#[tokio::test]
async fn client_that_cancels_its_requests_keeps_its_connection() {
    const HEADERS: u8 = 1;
    const RESET: u8 = 3;
    const SETTINGS: u8 = 4;
    const GOAWAY: u8 = 7;
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream][..], payload].concat()
    };
    // `GET`, `https`, `/` and the authority in HPACK, with the flags that end head and stream.
    let head = [&[0x82, 0x87, 0x84, 1, HOST.len() as u8][..], HOST.as_bytes()].concat();
    let get = |stream: u8| frame(HEADERS, 5, stream, &head);
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(frame(SETTINGS, 0, 0, &[]));
    for stream in (1_u8..120).step_by(2) {
        bytes.extend([get(stream), frame(RESET, 0, stream, &[0, 0, 0, 8])].concat());
    }
    bytes.extend(get(121));
    let site = Site::new(vec![route(HOST, &[&mirror(1).await])]).await;
    let options = TlsOptions { protocol: Some("h2"), ..TlsOptions::default() };
    let mut client = tls_connect(site.edge.tls(), HOST, options).await.expect("a handshake");
    client.write_all(&bytes).await.expect("written");
    client.flush().await.expect("written");
    let mut seen = [0_u8; 9];
    while (seen[3], seen[8]) != (HEADERS, 121) {
        soon(client.read_exact(&mut seen)).await.expect("a frame");
        assert_ne!(seen[3], GOAWAY);
        let mut payload = vec![0; usize::from(u16::from_be_bytes([seen[1], seen[2]]))];
        soon(client.read_exact(&mut payload)).await.expect("its payload");
    }
}
