//! Edges behind HAProxy and other proxies. The trusted one is `127.0.0.2`, and its visitor `127.0.0.77`.

use super::*;
use holdfast_types::{manifest::ProxyProtocol, plan::Challenge};
use std::net::SocketAddr;
use tokio::process::{Child, Command};

const PROXY: [u8; 4] = [127, 0, 0, 2];
const VISITOR: [u8; 4] = [127, 0, 0, 77];
const HEALTH: &str = "/.well-known/holdfast/health";

fn local(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

fn trust(config: &mut Config, network: &str) {
    config.listen_tls = Some(local(0));
    config.listen_http = Some(local(0));
    config.listen_tcp_address = local(0).ip();
    config.trusted_proxies = vec![network.parse().expect("a network")];
}

async fn http_address(site: &Site) -> SocketAddr {
    until("port 80 is bound", || site.edge.handle.http_address().is_some()).await;
    site.edge.handle.http_address().expect("bound")
}

fn get(host: &str, path: &str, headers: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}Connection: close\r\n\r\n")
}

async fn ask(mut stream: impl AsyncRead + tokio::io::AsyncWrite + Unpin, request: &str) -> String {
    stream.write_all(request.as_bytes()).await.expect("written");
    read_all(&mut stream).await
}

async fn ask_by_tls(from: [u8; 4], to: SocketAddr, name: &str, request: &str) -> String {
    let stream = tls_over(connect_from(from, to).await, name, TlsOptions::default()).await;
    ask(stream.expect("a handshake"), request).await
}

/// Runs HAProxy with one proxy for each of `sections`, which continue its `bind` line. Returns their addresses.
async fn haproxy<const N: usize>(site: &Site, sections: [String; N]) -> (Child, [SocketAddr; N]) {
    let dir = site.dir.path();
    let CertifiedKey { chain, key, .. } = &site.certificate;
    std::fs::write(dir.join("site.pem"), format!("{chain}{key}")).expect("written");
    let free = [(); N].map(|()| std::net::TcpListener::bind(local(0)).expect("a free port"));
    let addresses = free.map(|listener| listener.local_addr().expect("bound"));
    let mut text = "global\n maxconn 100\ndefaults\n source 127.0.0.2\n".to_owned();
    text += " timeout connect 1m\n timeout client 1m\n timeout server 1m\n";
    for (address, section) in addresses.iter().zip(sections) {
        text += &format!("listen port{}\n bind {address} {section}\n", address.port());
    }
    std::fs::write(dir.join("haproxy.cfg"), text).expect("written");
    let mut command = Command::new("/usr/sbin/haproxy");
    command.args(["-db", "-f", "haproxy.cfg"]).current_dir(dir).kill_on_drop(true);
    let child = command.spawn().expect("HAProxy is installed");
    until("HAProxy listens", || addresses.iter().all(|to| std::net::TcpStream::connect(to).is_ok())).await;
    (child, addresses)
}

#[tokio::test]
async fn apps_see_the_visitor_behind_haproxy() {
    let app = mirror(1).await;
    let port = free_port();
    let echo = Server::plain(2, env(2)).await;
    let raw = EdgeRoute { proxy_protocol: ProxyProtocol::V1, ..echo.tcp_route(port) };
    let site = Site::with(vec![route(HOST, &[&app]), route("shop.localhost", &[&app]), raw], |config| {
        trust(config, "127.0.0.2/32");
        config.proxy_protocol_ports = vec![port];
    })
    .await;
    let plain = http_address(&site).await;
    let tls = site.edge.tls();
    let http =
        "ssl crt site.pem\n mode http\n option forwardfor\n http-request add-header X-Forwarded-Proto https";
    let sections = [
        format!("{http}\n server edge {plain}"),
        format!("{http}\n server edge {tls} ssl verify none"),
        format!("{http}\n server edge {tls} ssl verify none sni str(origin.test) alpn h2"),
        format!("ssl crt site.pem\n server edge {plain} send-proxy-v2-ssl"),
        format!("\n server edge {tls} send-proxy"),
        format!("\n server edge {plain} send-proxy-v2"),
        format!("\n server edge {} send-proxy-v2", local(port)),
    ];
    let (_haproxy, [secure @ .., to_plain, to_tcp]) = haproxy(&site, sections).await;
    let claims = "X-Forwarded-For: 198.51.100.1\r\nX-Forwarded-Proto: http\r\n";
    for to in secure {
        let text = ask_by_tls(VISITOR, to, HOST, &get(HOST, "/", claims)).await;
        let has_both =
            text.contains("x-forwarded-for: 127.0.0.77\n") && text.contains("x-forwarded-proto: https\n");
        assert!(has_both && !text.contains("198.51.100.1"), "{to}: {text}");
    }
    let text =
        ask(connect_from(VISITOR, to_plain).await, &get(HOST, "/", "X-Forwarded-Proto: https\r\n")).await;
    assert!(text.starts_with("HTTP/1.1 308"), "{text}");

    until("the port is open", || std::net::TcpStream::connect(local(port)).is_ok()).await;
    let mut stream = connect_from(VISITOR, to_tcp).await;
    assert_eq!(
        soon(read_greeting(&mut stream)).await.expect("the app speaks first"),
        greeting(&echo.backend)
    );
    let header = soon(read_greeting(&mut stream)).await.expect("an echo");
    assert!(header.starts_with("PROXY TCP4 127.0.0.77 127.0.0.1 "), "{header}");
    assert_eq!(ask(connect_from(PROXY, local(port)).await, "no header\n").await, "");

    let request = get("shop.localhost", "/", "X-Forwarded-For: 127.0.0.1, 192.0.2.7\r\n");
    assert!(ask(connect_from(PROXY, plain).await, &request).await.starts_with("HTTP/1.1 404"));
}

#[tokio::test]
async fn only_trusted_proxies_are_believed_and_anyone_checks_health() {
    let site =
        Site::with(vec![route(HOST, &[&mirror(1).await])], |config| trust(config, "127.0.0.2/32")).await;
    let plain = http_address(&site).await;
    let tls = site.edge.tls();
    let header = "PROXY TCP4 192.0.2.7 192.0.2.1 4711 443\r\n";
    let forwarded = get(HOST, "/", "X-Forwarded-For: 192.0.2.7\r\n");
    for request in [forwarded, format!("{header}{}", get(HOST, "/", ""))] {
        let text = ask(connect_from(PROXY, plain).await, &request).await;
        assert!(text.contains("x-forwarded-for: 192.0.2.7\n"), "{text}");
        assert!(!ask(connect_from(VISITOR, plain).await, &request).await.contains("app 1"));
    }
    let nameless = TlsOptions { nameless: true, ..TlsOptions::default() };
    assert!(tls_over(connect_from(VISITOR, tls).await, HOST, nameless).await.is_err());

    let check = format!("OPTIONS {HEALTH} HTTP/1.0\r\n\r\n");
    assert!(ask(connect_from(VISITOR, plain).await, &check).await.starts_with("HTTP/1.0 200"));
    let text = ask(connect_from(PROXY, plain).await, &format!("PROXY UNKNOWN\r\n{check}")).await;
    assert!(text.starts_with("HTTP/1.0 200"), "{text}");
    site.publish(plan(2, Vec::new())).await;
    assert!(ask_by_tls(PROXY, tls, "edge.test", &check).await.starts_with("HTTP/1.0 503"));
}

#[tokio::test]
async fn first_challenge_is_answered_through_a_cdn_that_forces_https() {
    let site = Site::with(Vec::new(), |config| config.listen_tls = Some(local(0))).await;
    let routes = vec![route(HOST, &[&mirror(1).await])];
    let challenge =
        Challenge { host: HOST.parse().expect("a name"), key_authorization: "token.print".into() };
    site.publish(EdgePlan { challenges: vec![challenge], ..plan(2, routes.clone()) }).await;
    let tls = site.edge.tls();
    let section =
        format!("ssl crt site.pem\n mode http\n server edge {tls} ssl verify none sni req.hdr(host)");
    let (_haproxy, [cdn]) = haproxy(&site, [section]).await;
    let text = ask_by_tls(VISITOR, cdn, HOST, &get(HOST, "/.well-known/acme-challenge/token", "")).await;
    assert!(text.ends_with("\r\n\r\ntoken.print"), "{text}");
    site.publish(plan(3, routes)).await;
    assert!(tls_connect(tls, HOST, TlsOptions::default()).await.is_err(), "only during a challenge");
}
