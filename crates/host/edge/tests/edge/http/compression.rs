//! Compression, with the cases that other proxies get wrong.

use super::{streams::channel, *};
use hyper::body::Frame;
use std::{io::Write as _, sync::Mutex};

/// What Chromium and Firefox send.
const BROWSER: (&str, &str) = ("accept-encoding", "gzip, deflate, br, zstd");

fn page() -> String {
    (0..5000).map(|number| format!("<li>row {number}</li>\n")).collect()
}

/// An app that answers with [`page`]. A request's `give-status` is the status, and each other `give-NAME` is a header.
async fn pages() -> Backend {
    app(1, |request| async move {
        let mut response = Response::builder();
        if !request.headers().contains_key("give-content-type") {
            response = response.header("content-type", "text/html; charset=utf-8");
        }
        for (name, value) in request.headers() {
            response = match name.as_str().strip_prefix("give-") {
                Some("status") => response.status(value.as_bytes()),
                Some(name) => response.header(name, value),
                None => response,
            };
        }

        let text = if request.uri().path() == "/short" { page()[..1000].to_owned() } else { page() };
        response.header("content-length", text.len()).body(full(text)).expect("a response")
    })
    .await
}

async fn site_with(routes: Vec<EdgeRoute>) -> Site {
    let site = Site::new(routes.clone()).await;
    site.replan(routes, |plan| plan.has_1_1_defaults = true).await;
    site
}

/// Decodes a body as it arrives.
enum Decoder {
    Gzip(Box<flate2::write::GzDecoder<Vec<u8>>>),
    Zstd(zstd::stream::write::Decoder<'static, Vec<u8>>),
}

impl Decoder {
    fn of(headers: &HeaderMap) -> Self {
        match headers["content-encoding"].as_bytes() {
            b"gzip" => Self::Gzip(Box::new(flate2::write::GzDecoder::new(Vec::new()))),
            b"zstd" => Self::Zstd(zstd::stream::write::Decoder::new(Vec::new()).expect("a decoder")),
            other => panic!("the coding {other:?}"),
        }
    }

    /// Takes more bytes, and returns all text so far.
    fn push(&mut self, bytes: &[u8]) -> &[u8] {
        match self {
            Self::Gzip(decoder) => {
                decoder.write_all(bytes).and_then(|()| decoder.flush()).expect("valid gzip");
                decoder.get_ref()
            }
            Self::Zstd(decoder) => {
                decoder.write_all(bytes).and_then(|()| decoder.flush()).expect("valid zstd");
                decoder.get_ref()
            }
        }
    }
}

#[tokio::test]
async fn page_is_compressed_as_the_client_prefers_and_keeps_its_etag() {
    let site = site_with(vec![route(HOST, &[&pages().await])]).await;
    let given = [("give-etag", "\"v1\""), ("give-accept-ranges", "bytes"), ("give-vary", "Cookie")];

    for mut client in site.clients().await {
        for (accepted, coding) in
            [(BROWSER.1, "zstd"), ("gzip, deflate, br", "gzip"), ("zstd;q=0.5, gzip", "gzip")]
        {
            let request = request("/", &given).header("accept-encoding", accepted);
            let (head, body) = client.send(request, full("")).await.expect("a response").into_parts();
            let body = soon(body.collect()).await.expect("a body").to_bytes();

            assert_eq!(head.headers["content-encoding"], coding);
            assert_eq!(head.headers["etag"], "\"v1\"");
            assert_eq!(Vec::from_iter(head.headers.get_all("vary")), ["Cookie", "Accept-Encoding"]);
            assert!(
                !head.headers.contains_key("accept-ranges") && !head.headers.contains_key("content-length")
            );
            assert!(body.len() < page().len() / 4, "{coding}: {} bytes", body.len());
            assert!(Decoder::of(&head.headers).push(&body) == page().as_bytes());
        }
    }
    assert_eq!(site.edge.metric("holdfast_edge_http_compressed_total"), 6);
}

#[tokio::test]
async fn responses_that_compression_would_break_stay_as_they_are() {
    let site = site_with(vec![route(HOST, &[&pages().await])]).await;
    let length = page().len().to_string();

    for mut client in site.clients().await {
        for header in [
            ("give-status", "206"),
            ("give-content-range", "bytes 0-9/10"),
            ("give-cache-control", "public, No-Transform"),
            ("cache-control", "no-transform"),
            ("give-content-digest", "sha-256=:AAAA:"),
            ("give-repr-digest", "sha-256=:AAAA:"),
            ("give-content-md5", "AAAA"),
            ("give-content-type", "text/event-stream"),
            ("give-content-type", "image/png"),
            ("give-content-disposition", "attachment; filename=rows.html"),
        ] {
            let reply = client.get_with("/", &[BROWSER, header]).await;
            assert_eq!(
                (reply.header("content-encoding"), reply.header("content-length")),
                ("", &*length),
                "{header:?}"
            );
            assert!(reply.text == page(), "{header:?}");
        }

        let own = client.get_with("/", &[BROWSER, ("give-content-encoding", "br")]).await;
        assert!(own.header("content-encoding") == "br" && own.text == page());
        assert_eq!(client.get_with("/short", &[BROWSER]).await.header("content-length"), "1000");
        assert!(client.get_with("/", &[]).await.text == page());

        let head = client.fetch(request("/", &[BROWSER]).method("HEAD"), full("")).await;
        assert_eq!((head.header("content-encoding"), head.header("content-length")), ("", &*length));
    }
}

#[tokio::test]
async fn nothing_is_compressed_before_the_upgrade_or_where_a_route_says_so() {
    let mut routes = vec![route(HOST, &[&pages().await])];
    let site = Site::new(routes.clone()).await;
    let [mut client, _] = site.clients().await;
    assert_eq!(client.get_with("/", &[BROWSER]).await.header("content-encoding"), "");

    site.replan(routes.clone(), |plan| plan.has_1_1_defaults = true).await;
    assert_eq!(client.get_with("/", &[BROWSER]).await.header("content-encoding"), "zstd");

    routes[0].http.compress = false;
    site.replan(routes, |plan| plan.has_1_1_defaults = true).await;
    assert_eq!(client.get_with("/", &[BROWSER]).await.header("content-encoding"), "");
}

#[tokio::test]
async fn credentials_from_another_origin_get_plain_bytes() {
    let site = site_with(vec![route(HOST, &[&pages().await])]).await;
    let [_, mut client] = site.clients().await;

    for (cause, credential, coding) in [
        ("cross-site", "cookie", ""),
        ("same-site", "cookie", ""),
        ("cross-site", "authorization", ""),
        ("cross-site", "accept-language", "zstd"),
        ("same-origin", "cookie", "zstd"),
        ("none", "cookie", "zstd"),
    ] {
        let reply = client.get_with("/", &[BROWSER, ("sec-fetch-site", cause), (credential, "a=b")]).await;
        assert_eq!(reply.header("content-encoding"), coding, "{cause} with {credential}");
    }
}

#[tokio::test]
async fn head_and_each_piece_of_a_stream_arrive_before_the_next_is_sent() {
    let next_body = Arc::new(Mutex::new(None::<Body>));
    let bodies = Arc::clone(&next_body);
    let streaming = app(1, move |_| {
        let body = bodies.lock().expect("not poisoned").take().expect("the test has left a body");
        async { Response::builder().header("content-type", "text/html").body(body).expect("a response") }
    });
    let site = site_with(vec![route(HOST, &[&streaming.await])]).await;

    for mut client in site.clients().await {
        for coding in ["zstd", "gzip"] {
            let (sender, body) = channel();
            *next_body.lock().expect("not poisoned") = Some(body);
            let response = client.send(request("/", &[("accept-encoding", coding)]), full("")).await;
            let (head, mut body) = response.expect("the head, before any byte of the body").into_parts();

            let mut decoder = Decoder::of(&head.headers);
            let mut sent = String::new();
            for piece in ["<p>", &page(), "one", "two"] {
                sender.send(Frame::data(Bytes::from(piece.to_owned()))).await.expect("open");
                sent.push_str(piece);
                while decoder.push(&[]).len() < sent.len() {
                    let frame = soon(body.frame()).await.expect("more").expect("no error");
                    decoder.push(&frame.into_data().expect("data"));
                }
            }

            drop(sender);
            let rest = soon(body.collect()).await.expect("a clean end").to_bytes();
            assert!(decoder.push(&rest) == sent.as_bytes());
        }
    }
}

#[tokio::test]
async fn response_that_the_app_cuts_off_does_not_look_complete() {
    let dying = listen(1, |mut stream| async move {
        read_head(&mut stream).await?;
        let head = "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: 999999\r\n\r\n";
        stream.write_all(format!("{head}{}", page()).as_bytes()).await
    });
    let site = site_with(vec![route(HOST, &[&dying.await])]).await;

    for mut client in site.clients().await {
        // The connection may end before the client has read the head.
        let Ok(response) = client.send(request("/", &[BROWSER]), full("")).await else { continue };
        soon(response.into_body().collect()).await.expect_err("cut off");
    }
    assert_eq!(site.edge.metric("holdfast_edge_http_compressed_total"), 2);
}

#[tokio::test]
async fn each_answer_for_a_compressible_page_varies() {
    let site = site_with(vec![route(HOST, &[&pages().await])]).await;
    let [mut client, _] = site.clients().await;

    for (method, path, headers, varies) in [
        ("GET", "/", &[][..], true),
        ("HEAD", "/", &[BROWSER], true),
        ("GET", "/", &[BROWSER, ("give-status", "304")], true),
        ("GET", "/", &[BROWSER, ("give-status", "206")], true),
        ("GET", "/", &[BROWSER, ("cookie", "a=b"), ("sec-fetch-site", "cross-site")], true),
        ("GET", "/short", &[], false),
        ("GET", "/", &[("give-content-type", "image/png")], false),
    ] {
        let reply = client.fetch(request(path, headers).method(method), full("")).await;
        let expected = if varies { "Accept-Encoding" } else { "" };
        assert_eq!(
            (reply.header("vary"), reply.header("content-encoding")),
            (expected, ""),
            "{method} {headers:?}"
        );
    }
}
