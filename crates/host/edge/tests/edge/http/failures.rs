//! Apps and clients that fail or are slow, and edges that stop.

use super::*;
use holdfast_types::{ByteSize, DurationMs};
use std::{
    sync::atomic::{AtomicU32, Ordering::SeqCst},
    time::Duration,
};
use tokio::sync::Semaphore;

const SHORT: DurationMs = DurationMs::from_ms(200);
const OK: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

fn in_env_of(first: &Backend, other: Backend) -> Backend {
    Backend { env: first.env, ..other }
}

/// An app that answers each request when it gets a permit, and counts the requests received.
async fn gated(number: u128) -> (Backend, Arc<Semaphore>, Arc<AtomicU32>) {
    let gate = Arc::new(Semaphore::new(0));
    let count = Arc::new(AtomicU32::new(0));
    let shared = (Arc::clone(&gate), Arc::clone(&count));
    let backend = app(number, move |request| {
        let (gate, count) = shared.clone();
        async move {
            count.fetch_add(1, SeqCst);
            request.into_body().collect().await.ok();
            gate.acquire().await.expect("open").forget();
            Response::new(full("late"))
        }
    });
    (backend.await, gate, count)
}

#[tokio::test]
async fn retries_unaccepted_request_on_another_instance() {
    let good = mirror(1).await;
    let gone = Backend::new(instance(2), good.env, loopback(free_port()));
    // Closes with the request unread, which resets the connection.
    let deaf = in_env_of(&good, listen(3, |stream| async move { stream.peek(&mut [0]).await }).await);
    let site = Site::new(vec![route(HOST, &[&good, &gone]), route("b.shop.test", &[&good, &deaf])]).await;
    for mut client in site.clients().await {
        let mut of_posts = Vec::new();
        for _ in 0..2 {
            let posted = client.fetch(Request::post("https://a.shop.test/"), full("data")).await;
            assert!(posted.text.contains("body Ok(\"data\")"), "{posted:?}");
            of_posts.push(client.fetch(Request::post("https://b.shop.test/"), full("")).await.status);
        }
        of_posts.sort_unstable();
        assert_eq!(of_posts, [200, 502], "a POST that was written is not repeated");
        for _ in 0..2 {
            assert_eq!(client.get("b.shop.test/").await.status, 200);
        }
        // The retry advanced the round robin too.
        client.get("b.shop.test/").await;
    }
}

#[tokio::test]
async fn does_not_retry_request_read_by_instance() {
    let reader = listen(1, |mut stream| async move { read_head(&mut stream).await }).await;
    let other = in_env_of(&reader, mirror(2).await);
    let site = Site::new(vec![route(HOST, &[&reader, &other])]).await;
    let [mut client, _] = site.clients().await;
    let response =
        client.fetch(Request::get("https://a.shop.test/").header("accept", "text/html"), full("")).await;
    let id = response.headers["x-request-id"].to_str().expect("text");
    assert!(response.status == 502 && response.text.contains(&format!("<code>{id}</code>")), "{response:?}");
    assert!(
        !response.text.contains("::1") && !response.text.contains(&reader.instance.to_string()),
        "{response:?}"
    );
    assert_eq!(site.edge.of("backend_opened_total", other.instance), 0);
}

#[tokio::test]
async fn safe_requests_survive_upstream_keepalive_close() {
    let app = listen(1, |mut stream| async move {
        read_head(&mut stream).await?;
        stream.write_all(OK).await?;
        read_head(&mut stream).await
    });
    let site = Site::new(vec![route(HOST, &[&app.await])]).await;
    let [mut client, _] = site.clients().await;
    for _ in 0..5 {
        assert_eq!(client.get("a.shop.test/").await.text, "ok");
    }
}

#[tokio::test]
async fn upstream_connections_are_kept_alive_briefly() {
    let opened = Arc::new(AtomicU32::new(0));
    let closed = Arc::new(AtomicU32::new(0));
    let counts = (Arc::clone(&opened), Arc::clone(&closed));
    let app = listen(1, move |mut stream| {
        let (opened, closed) = counts.clone();
        async move {
            opened.fetch_add(1, SeqCst);
            while read_head(&mut stream).await.is_ok() && stream.write_all(OK).await.is_ok() {}
            closed.fetch_add(1, SeqCst);
        }
    });
    let site = Site::new(vec![route(HOST, &[&app.await])]).await;
    let [mut client, _] = site.clients().await;
    for _ in 0..50 {
        assert_eq!(client.get("a.shop.test/").await.text, "ok");
    }
    assert!(opened.load(SeqCst) < 10, "{opened:?} connections for 50 requests");
    until("the edge closes them", || closed.load(SeqCst) == opened.load(SeqCst)).await;
}

#[tokio::test]
async fn a_response_that_is_cut_off_never_looks_complete() {
    let app = listen(1, |mut stream| async move {
        read_head(&mut stream).await?;
        stream.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n").await
    });
    let site = Site::new(vec![route(HOST, &[&app.await])]).await;
    for mut client in site.clients().await {
        if let Ok(response) = client.send(Request::get("https://a.shop.test/"), full("")).await {
            soon(response.into_body().collect()).await.expect_err("incomplete");
        }
    }
}

#[tokio::test]
async fn each_limit_of_a_route_has_its_status() {
    let (slow, gate, count) = gated(1).await;
    let [mut limited, mut single] = [route(HOST, &[&slow]), route("b.shop.test", &[&slow])];
    limited.http.timeout = SHORT;
    limited.http.max_body = ByteSize::from_bytes(4);
    single.http.max_connections = 1;
    let mut impatient = route("c.shop.test", &[&slow]);
    impatient.http.client_timeout = SHORT;
    let mut streamed = route("e.shop.test", &[&slow]);
    streamed.http.client_timeout = SHORT;
    streamed.http.buffer_requests = false;
    let site = Site::new(vec![limited, single, impatient, route("d.shop.test", &[]), streamed]).await;
    let post = |host: &str| Request::post(format!("https://{host}/"));
    for version in 0..2 {
        let client = async || site.clients().await.into_iter().nth(version).expect("two clients");
        assert_eq!(client().await.get("a.shop.test/").await.status, 504);
        assert_eq!(client().await.fetch(post(HOST), full("1234")).await.status, 504);
        assert_eq!(client().await.fetch(post(HOST), full("12345")).await.status, 413);
        for (host, status) in [(HOST, 413), ("c.shop.test", 408), ("e.shop.test", 408)] {
            let (sender, body) = streams::channel();
            sender.send(hyper::body::Frame::data("12345".into())).await.expect("open");
            assert_eq!(client().await.fetch(post(host), body).await.status, status);
        }
        let unavailable = client().await.get("d.shop.test/").await;
        assert_eq!((unavailable.status, unavailable.headers["retry-after"].as_bytes()), (503, &b"1"[..]));
    }
    let [mut first, mut second] = site.clients().await;
    let before = count.load(SeqCst);
    let waiting = tokio::spawn(async move { first.get("b.shop.test/").await });
    until("the first request has come", || count.load(SeqCst) > before).await;
    assert_eq!(second.get("b.shop.test/").await.status, 503);
    gate.add_permits(100);
    assert_eq!(waiting.await.expect("no panic").status, 200);
    assert_eq!(second.get("b.shop.test/").await.status, 200);
}

#[tokio::test]
async fn slow_and_idle_clients_are_disconnected() {
    let routes = vec![route(HOST, &[&mirror(1).await])];
    let site = Site::with(routes.clone(), |config| config.head_wait = Duration::from_secs(1)).await;
    let request = "GET / HTTP/1.1\r\nHost: a.shop.test\r\n\r\n";
    let trickle = async {
        let mut stream =
            tls_connect(site.edge.tls(), HOST, TlsOptions::default()).await.expect("a handshake");
        stream.write_all(request.as_bytes()).await.expect("written");
        read_head(&mut stream).await.expect("a response");
        stream.write_all(b"GET /").await.expect("written");
        // Each byte arrives in time, but the complete head does not.
        while stream.write_all(b"a").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let (silent, ()) = tokio::join!(site.raw(""), soon(trickle));
    assert_eq!(silent, "");

    let site = Site::with(routes, |config| config.keepalive = SHORT.into()).await;
    assert!(site.raw(request).await.starts_with("HTTP/1.1 200"));
    let [_, mut client] = site.clients().await;
    assert_eq!(client.get("a.shop.test/").await.status, 200);
    until("the idle connections are closed", || site.edge.handle.open_connections() == 0).await;
}

#[tokio::test]
async fn a_client_that_stops_reading_frees_its_instance() {
    let endless = listen(1, |mut stream| async move {
        read_head(&mut stream).await?;
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
        tokio::io::copy(&mut tokio::io::repeat(b'x'), &mut stream).await
    });
    let endless = endless.await;
    let site =
        Site::with(vec![route(HOST, &[&endless])], |config| config.send_wait = Duration::from_secs(1)).await;
    for (nth, mut client) in (1..).zip(site.clients().await) {
        let _unread = client.send(Request::get("https://a.shop.test/"), full("")).await.expect("a response");
        until("the request has ended", || site.edge.of("backend_closed_total", endless.instance) == nth)
            .await;
    }
}

#[tokio::test]
async fn drain_waits_for_requests_and_keeps_client_connections() {
    let (old, gate, count) = gated(1).await;
    let new = in_env_of(&old, mirror(2).await);
    let site = Site::new(vec![route(HOST, &[&old])]).await;
    let [mut first, mut second] = site.clients().await;
    let waiting = tokio::spawn(async move { (first.get("a.shop.test/").await, first) });
    until("the request has come", || count.load(SeqCst) == 1).await;
    site.publish(site.plan(2, vec![route(HOST, &[&new])])).await;
    let lease = site.control.lease().expect("a lease");
    assert_eq!(lease.draining, [old.instance]);
    assert_eq!(lease.draining_requests, [old.instance]);
    assert!(second.get("a.shop.test/").await.text.starts_with("app 2"));
    gate.add_permits(1);
    let (response, mut first) = waiting.await.expect("no panic");
    assert_eq!(response.text, "late");
    until("it has drained", || site.control.lease().is_some_and(|lease| lease.draining.is_empty())).await;
    assert!(first.get("a.shop.test/").await.text.starts_with("app 2"));
}

#[tokio::test]
async fn shutdown_finishes_requests_and_disconnects_clients() {
    let (slow, gate, count) = gated(1).await;
    let site = Site::with(vec![route(HOST, &[&slow])], |config| config.drain_wait = 2 * TIMEOUT).await;
    let [mut idle, Client::Http2(watcher)] = site.clients().await else { panic!("the second is HTTP/2") };
    gate.add_permits(1);
    idle.get("a.shop.test/").await;
    let [first, _] = site.clients().await;
    let busy = [first, Client::Http2(watcher.clone())];
    let busy = busy.map(|mut client| tokio::spawn(async move { client.get("a.shop.test/").await }));
    until("the requests have come", || count.load(SeqCst) == 3).await;
    site.edge.shutdown.cancel();
    // Only the two busy connections stay. The GOAWAY went out during the one-second HTTP/1 grace period.
    until("idle connections are closed", || site.edge.handle.open_connections() == 2).await;
    let request = Request::get("https://a.shop.test/");
    Client::Http2(watcher).send(request, full("")).await.expect_err("the client got a GOAWAY");
    gate.add_permits(2);
    let [first, second] = busy;
    let first = first.await.expect("no panic");
    let second = second.await.expect("no panic");
    assert_eq!((first.text.as_str(), second.text.as_str()), ("late", "late"));
    assert_eq!(first.headers["connection"], "close");
    soon(site.edge.task).await.expect("it ends without the drain's timeout");
}

#[tokio::test]
async fn client_reading_after_upload_receives_rejection() {
    let mut limited = route(HOST, &[&mirror(1).await]);
    limited.http.max_body = ByteSize::from_mib(1);
    let site = Site::new(vec![limited]).await;
    // More than the kernel buffers.
    let length = 32 << 20;
    let head = format!("POST / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: {length}\r\n");
    let response = site.raw(&format!("{head}Connection: close\r\n\r\n{}", "x".repeat(length))).await;
    assert!(response.starts_with("HTTP/1.1 413"), "{response}");
    let response = site.raw(&format!("{head}Expect: 100-continue\r\n\r\n")).await;
    assert!(response.starts_with("HTTP/1.1 413"), "{response}");
}

#[tokio::test]
async fn an_upload_ends_with_its_response() {
    let closed = Arc::new(AtomicU32::new(0));
    let count = Arc::clone(&closed);
    let early = listen(1, move |mut stream| {
        let closed = Arc::clone(&count);
        async move {
            read_head(&mut stream).await?;
            stream.write_all(OK).await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.ok();
            io::Result::Ok(closed.fetch_add(1, SeqCst))
        }
    });
    let mut streamed = route(HOST, &[&early.await]);
    streamed.http.buffer_requests = false;
    let site = Site::new(vec![streamed]).await;
    for (nth, mut client) in (1..).zip(site.clients().await) {
        let (_stalled, body) = streams::channel();
        assert_eq!(client.fetch(Request::post("https://a.shop.test/"), body).await.text, "ok");
        until("the connection to the app is closed", || closed.load(SeqCst) == nth).await;
    }
}

#[tokio::test]
async fn evicts_idle_connections_near_connection_limit() {
    let site = Site::with(vec![route(HOST, &[&mirror(1).await])], |config| config.max_connections = 8).await;
    let mut clients = Vec::new();
    while clients.len() < 8 {
        let mut client = Client::new(&site.edge, HOST, "http/1.1").await;
        assert_eq!(client.get("a.shop.test/").await.status, 200);
        clients.push(client);
    }
    until("there is room again", || site.edge.handle.open_connections() < 8).await;
}

#[tokio::test]
async fn one_address_does_not_get_all_requests_of_a_route() {
    let (slow, gate, count) = gated(1).await;
    let mut limited = route(HOST, &[&slow]);
    limited.http.max_connections = 4;
    let site = Site::with(vec![limited], |config| config.listen_tls = Some(([127, 0, 0, 1], 0).into())).await;
    let request = async |from: u8| {
        let stream = connect_from([127, 0, 0, from], site.edge.tls()).await;
        let mut stream = tls_over(stream, HOST, TlsOptions::default()).await.expect("a handshake");
        stream.write_all(b"GET / HTTP/1.1\r\nHost: a.shop.test\r\n\r\n").await.expect("written");
        stream
    };
    let _waiting = [request(2).await, request(2).await, request(2).await];
    until("the app has them", || count.load(SeqCst) == 3).await;
    let refused = soon(read_head(&mut request(2).await)).await.expect("a response");
    assert!(refused.starts_with("HTTP/1.1 503"), "{refused}");
    let mut other = request(3).await;
    until("the app has that of another address", || count.load(SeqCst) == 4).await;
    gate.add_permits(4);
    assert!(soon(read_head(&mut other)).await.expect("a response").starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn workers_take_clients_in_turns() {
    let start = || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtimes = [start(), start()].map(|runtime| runtime.expect("a runtime"));
    let app = listen(1, |mut stream| async move {
        while read_head(&mut stream).await.is_ok() && stream.write_all(OK).await.is_ok() {}
    });
    let workers = runtimes.iter().map(|runtime| runtime.handle().clone()).collect();
    let site = Site::with(vec![route(HOST, &[&app.await])], |config| config.workers = workers).await;
    let mut clients = site.clients().await;
    for turn in 0..10 {
        assert_eq!(clients[turn % 2].get("a.shop.test/").await.text, "ok");
    }
    for runtime in runtimes {
        let tasks = runtime.metrics().num_alive_tasks();
        runtime.shutdown_background();
        assert!(tasks > 1, "a worker has a client besides its timer");
    }
}
