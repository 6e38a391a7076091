//! Certificates on the edge's disk, and ACME challenges.

use super::*;
use holdfast_types::plan::Challenge;

/// The certificate of a handshake, in DER.
async fn peer_certificate(edge: &TestEdge, name: &str, protocol: Option<&'static str>) -> Option<Vec<u8>> {
    let stream =
        tls_connect(edge.tls(), name, TlsOptions { protocol, ..TlsOptions::default() }).await.ok()?;
    Some(stream.get_ref().1.peer_certificates()?[0].to_vec())
}

async fn served(edge: &TestEdge, name: &str) -> Option<Digest> {
    peer_certificate(edge, name, None).await.map(|der| fingerprint(&der))
}

pub async fn until_served(edge: &TestEdge, name: &str, wanted: &CertifiedKey) {
    soon(async { while served(edge, name).await.expect("no gap") != wanted.fingerprint {} }).await;
}

#[tokio::test]
async fn keeps_old_certificate_until_replaced_across_restarts() {
    let routes = vec![route(HOST, &[&mirror(1).await])];
    let site = Site::new(routes.clone()).await;
    let new = certificate();
    let mut plan = site.plan(2, routes);
    plan.certificates.insert(HOST.parse().expect("a host"), new.fingerprint.clone());
    site.publish(plan).await;
    let error = || site.control.lease().and_then(|lease| lease.ports.http?.certificate_error);
    until("the lease has the error", || error().is_some_and(|error| error.to_string().contains(HOST))).await;
    let Site { edge, control, certificate: old, dir } = site;
    edge.stop().await;

    let alone = start(config(dir.path()), None);
    assert_eq!(served(&alone, HOST).await, Some(old.fingerprint));
    assert_eq!(Client::new(&alone, HOST, "h2").await.get("a.shop.test/").await.status, 200);
    alone.stop().await;

    control.certificates.lock().expect("not poisoned").push(new.clone());
    let linked = start(config(dir.path()), Some(&control));
    until_served(&linked, HOST, &new).await;
    linked.stop().await;
    assert_eq!(served(&start(config(dir.path()), None), HOST).await, Some(new.fingerprint));
}

#[tokio::test]
async fn keys_are_encrypted_refetched_and_removed_with_host() {
    let site = Site::new(vec![route(HOST, &[&mirror(1).await])]).await;
    let folder = site.dir.path().join("certificates");
    let files = || {
        let all = std::fs::read_dir(&folder).expect("a folder").map(|entry| entry.expect("an entry").path());
        all.filter(|path| !path.ends_with("key")).collect::<Vec<_>>()
    };
    let [file] = &files()[..] else { panic!("one file") };
    let mut bytes = std::fs::read(file).expect("readable");
    let line = site.certificate.key.lines().nth(1).expect("a line of the key");
    assert!(!String::from_utf8_lossy(&bytes).contains(line));
    site.edge.stop().await;
    bytes[20] ^= 1;
    std::fs::write(file, bytes).expect("written");

    let edge = start(config(site.dir.path()), Some(&site.control));
    until("it is fetched again", || edge.metric("holdfast_edge_certificates") == 1).await;
    assert_eq!(served(&edge, HOST).await, Some(site.certificate.fingerprint));
    site.control.publish(plan(2, vec![route(HOST, &[])]));
    until("it is removed", || files().is_empty()).await;
    assert_eq!(served(&edge, HOST).await, None, "there is no default certificate");
}

#[tokio::test]
async fn serves_both_acme_challenge_types_and_proxies_others() {
    let app = mirror(1).await;
    let old = Server::tls(2, env(1)).await;
    let routes = vec![route(HOST, &[&app]), tls_route(env(1), "old.shop.test", vec![old.backend.clone()])];
    let site = Site::new(routes.clone()).await;
    let challenge = |host: &str| Challenge {
        host: host.parse().expect("a name"),
        key_authorization: "token.print".into(),
    };
    site.publish(EdgePlan {
        challenges: vec![challenge(HOST), challenge("old.shop.test")],
        ..site.plan(2, routes)
    })
    .await;
    let digest = ring::digest::digest(&ring::digest::SHA256, b"token.print");
    let path = "/.well-known/acme-challenge";
    let get = |host: &str| format!("GET {path}/token HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    for host in [HOST, "old.shop.test"] {
        assert!(site.plain(&get(host)).await.ends_with("\r\n\r\ntoken.print"));
        let der = peer_certificate(&site.edge, host, Some("acme-tls/1")).await.expect("a certificate");
        assert!(der.windows(32).any(|bytes| bytes == digest.as_ref()));
    }
    assert!(site.plain(&get("b.shop.test")).await.starts_with("HTTP/1.1 404"));
    assert_eq!(visit(site.edge.tls(), "old.shop.test").await.expect("relayed"), greeting(&old.backend));
    let [mut client, _] = site.clients().await;
    assert!(client.get(&format!("{HOST}{path}/other")).await.text.starts_with("app 1"));
}
