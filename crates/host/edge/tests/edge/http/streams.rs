//! Responses, WebSockets and streamed requests pass without buffering.

use super::*;
use holdfast_types::{DurationMs, manifest::HttpVersion};
use http_body_util::StreamBody;
use hyper::body::Frame;
use tokio::sync::mpsc;

/// A body that is sent piece by piece.
pub fn channel() -> (mpsc::Sender<Frame<Bytes>>, Body) {
    let (sender, mut frames) = mpsc::channel(4);
    let stream =
        futures_util::stream::poll_fn(move |context| frames.poll_recv(context).map(|frame| frame.map(Ok)));
    (sender, BodyExt::boxed(StreamBody::new(stream)))
}

async fn echo(number: u128) -> Backend {
    app(number, |request| async { Response::new(request.into_body().map_err(io::Error::other).boxed()) })
        .await
}

#[tokio::test]
async fn streams_chunks_unbuffered_in_both_directions() {
    let second = Backend { version: HttpVersion::Http2, ..echo(2).await };
    let mut first = route(HOST, &[&echo(1).await]);
    first.http.buffer_requests = false;
    let site = Site::new(vec![first, route("b.shop.test", &[&second])]).await;
    for host in [HOST, "b.shop.test"] {
        for mut client in site.clients().await {
            let (sender, body) = channel();
            let request = Request::post(format!("https://{host}/"));
            let mut response = client.send(request, body).await.expect("a response").into_body();
            for piece in ["one", "two", "three"] {
                sender.send(Frame::data(piece.into())).await.expect("open");
                let frame = soon(response.frame()).await.expect("more").expect("no error");
                assert_eq!(frame.into_data().expect("data"), piece);
            }
            let has_trailers = host != HOST && matches!(client, Client::Http2(_));
            let trailers = HeaderMap::from_iter([("grpc-status".parse().expect("a name"), 5.into())]);
            if has_trailers {
                sender.send(Frame::trailers(trailers.clone())).await.expect("open");
            }
            drop(sender);
            let rest = soon(response.collect()).await.expect("a clean end");
            assert_eq!(rest.trailers(), has_trailers.then_some(&trailers));
        }
    }
}

#[tokio::test]
async fn large_bodies_arrive_whole() {
    let site = Site::new(vec![route(HOST, &[&echo(1).await])]).await;
    let text: String = (0..1_000_000).map(|number| format!("{number} ")).collect();
    for mut client in site.clients().await {
        let response = client.fetch(Request::put("https://a.shop.test/"), full(text.clone())).await;
        assert!(response.text == text, "{} of {} bytes", response.text.len(), text.len());
    }
}

#[tokio::test]
async fn a_silent_response_is_cut_off_after_the_idle_timeout() {
    let mut silent = route(HOST, &[&echo(1).await]);
    silent.http.idle_timeout = DurationMs::from_ms(200);
    silent.http.buffer_requests = false;
    let site = Site::new(vec![silent]).await;
    for mut client in site.clients().await {
        let (_sender, body) = channel();
        let response = client.send(Request::post("https://a.shop.test/"), body).await;
        soon(response.expect("a head").into_body().collect()).await.expect_err("cut off");
    }
}

#[tokio::test]
async fn a_connection_switches_protocols_if_client_and_app_agree() {
    let app = listen(1, |mut stream| async move {
        let head = read_head(&mut stream).await?;
        let switch = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
        let is_upgrade = head.contains("Upgrade: websocket\r\n") && head.contains("Connection: Upgrade\r\n");
        stream.write_all(format!("{switch}{is_upgrade}\n").as_bytes()).await?;
        let (mut reading, mut writing) = stream.split();
        tokio::io::copy(&mut reading, &mut writing).await
    });
    let app = app.await;
    let mut brief = route("b.shop.test", &[&app]);
    brief.http.idle_timeout = DurationMs::from_ms(200);
    let site = Site::new(vec![route(HOST, &[&app]), brief]).await;
    let upgrade = |host: &str, protocol: &str| {
        format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close, Upgrade\r\nUpgrade: {protocol}\r\n\r\n")
    };
    let mut stream = tls_connect(site.edge.tls(), HOST, TlsOptions::default()).await.expect("a handshake");
    stream
        .write_all(upgrade(HOST, "websocket").replace("close", "keep-alive").as_bytes())
        .await
        .expect("written");
    let head = soon(read_head(&mut stream)).await.expect("a response");
    assert!(head.starts_with("HTTP/1.1 101") && head.contains("Upgrade: websocket\r\n"), "{head}");
    assert_eq!(soon(read_greeting(&mut stream)).await.expect("what came with the head"), "true\n");
    soon(check_echo(&mut stream, b"a message")).await.expect("an echo");
    assert_eq!(site.edge.of("backend_open", app.instance), 1, "it keeps its instance from being stopped");
    drop(stream);
    until("the tunnel has ended", || site.edge.of("backend_open", app.instance) == 0).await;

    let idle = upgrade("b.shop.test", "websocket").replace("close", "keep-alive");
    assert!(site.raw(&idle).await.ends_with("true\n"), "closed when idle");
    assert!(site.raw(&upgrade(HOST, "h2c")).await.starts_with("HTTP/1.1 502"), "h2c is not forwarded");
}
