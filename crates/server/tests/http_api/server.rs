//! The whole server, with its real log, registry client and reconcilers.

use crate::http_api::test_server::{name, place, shop};
use holdfast_api::{Client, ClientError, Code, Outcome, routes};
use holdfast_rt::{Clock, OsRandom, Random, SystemClock};
use holdfast_server::{Config, Server, ServerError};
use holdfast_types::RequestId;
use std::{path::Path, time::Duration};
use tokio_util::sync::CancellationToken;

async fn start(dir: &Path) -> (Client, CancellationToken, tokio::task::JoinHandle<Result<(), ServerError>>) {
    let listen = "127.0.0.1:0".parse().expect("an address");
    let config = Config {
        data_dir: dir.to_owned(),
        listen,
        org: name("main"),
        backups: None,
        providers: None,
        route_ports: Default::default(),
        server_names: Vec::new(),
        ranges: Default::default(),
        console: Some(holdfast_console::router),
        acme: Default::default(),
        master_key: None,
        webhooks: Default::default(),
        egress: Default::default(),
        registries: holdfast_egress::Policy::default().into(),
    };
    let server = unlocked(config).await;
    let secret = server.first_owner().expect("kept until it is taken").reveal().to_owned();
    let client = Client::new(&format!("http://{}", server.address()), Some(secret)).expect("a client");
    let shutdown = CancellationToken::new();
    let running = tokio::spawn(server.run(shutdown.clone()));
    (client, shutdown, running)
}

/// Starts once the log is free: within one process the last task of a server that ended may hold
/// its lock for a moment longer.
pub async fn unlocked(config: Config) -> Server {
    let mut last = None;
    for _ in 0..500 {
        match Server::start(config.clone()).await {
            Ok(server) => return server,
            Err(error @ ServerError::Log { .. }) => last = Some(error),
            Err(error) => panic!("{error:?}"),
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{last:?}");
}

pub fn id() -> RequestId {
    RequestId::from_parts(SystemClock.now(), OsRandom.u128())
}

#[tokio::test(flavor = "multi_thread")]
async fn loopback_port_also_accepts_tls() {
    let dir = tempfile::tempdir().expect("a folder");
    let (client, shutdown, running) = start(dir.path()).await;
    let status = client.read(routes::CLUSTER, &[]).await.expect("answered by its socket");
    let pinned = format!(
        "{}#{}",
        client.server().replace("http://", "https://"),
        status.fingerprint.expect("its authority")
    );
    let tunnel = Client::new(&pinned, None).expect("a client");
    tunnel.read(routes::HEALTH_READY, &[]).await.expect("answered over TLS");
    shutdown.cancel();
    running.await.expect("no panic").expect("ends well");
}

#[tokio::test(flavor = "multi_thread")]
async fn local_clients_reconnect_after_socket_removal() {
    let dir = tempfile::tempdir().expect("a folder");
    let (client, shutdown, running) = start(dir.path()).await;
    client.read(routes::HEALTH_READY, &[]).await.expect("answered");
    let address = client.server().trim_start_matches("http://").parse().expect("an address");
    std::fs::remove_file(holdfast_api::local_socket::path(address)).expect("it was there");
    client.read(routes::HEALTH_READY, &[]).await.expect_err("nothing is sent to the port alone");
    let found = async {
        while client.read(routes::HEALTH_READY, &[]).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), found).await.expect("it is made again");
    shutdown.cancel();
    running.await.expect("no panic").expect("ends well");
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_are_unchanged_after_restart() {
    let dir = tempfile::tempdir().expect("a folder");
    let (client, shutdown, running) = start(dir.path()).await;
    let nowhere = shop(&format!("oci:{}", dir.path().join("nothing").display()));
    let error =
        client.write(routes::APPLY, &[&name("main")], id(), &nowhere).await.expect_err("no such layout");
    let ClientError::Problem(problem) = error else { panic!("{error}") };
    let image = [Code::ImageNotFound, Code::ImageUnavailable].contains(&problem.code);
    assert!(image && problem.outcome == Outcome::NotExecuted, "{problem:?}");
    let request = holdfast_api::JoinTokenRequest { expires_in: holdfast_types::DurationMs::from_secs(60) };
    let join = id();
    let made = client.write(routes::JOIN_TOKENS, &[], join, &request).await.expect("made");
    shutdown.cancel();
    running.await.expect("no panic").expect("ends well");
    let (again, shutdown, running) = start(dir.path()).await;
    let replayed = again.write(routes::JOIN_TOKENS, &[], join, &request).await.expect("the same receipt");
    assert_eq!((replayed.event, replayed.result.token), (made.event, made.result.token));
    assert_eq!((replayed.result.secret, made.result.secret.is_some()), (None, true));
    let (org, app, env) = place();
    assert_eq!(
        again.read(routes::ENV, &[&org, &app, &env]).await.expect_err("none").code(),
        Some(Code::NotFound)
    );
    shutdown.cancel();
    running.await.expect("no panic").expect("ends well");
}
