//! The whole server, with its real log, registry client and reconcilers.

use crate::http_api::{
    config::{namespace_command, path},
    test_server::*,
};
use holdfast_api::{Client, Code, JoinTokenRequest, Outcome, routes};
use holdfast_os::{Clock, OsRandom, Random, SystemClock};
use holdfast_server::{Config, Core, Server, ServerError};
use holdfast_types::{DurationMs, RequestId};
use std::{path::Path, time::Duration};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub fn server_config(dir: &Path) -> Config {
    Config {
        data_dir: dir.to_owned(),
        listen: "127.0.0.1:0".parse().expect("an address"),
        org: name("main"),
        backups: None,
        providers: None,
        route_ports: Default::default(),
        server_names: Vec::new(),
        console_host: None,
        ranges: Default::default(),
        console: Some(holdfast_console::router),
        acme: Default::default(),
        master_key: None,
        webhooks: Default::default(),
        egress: Default::default(),
        registries: holdfast_egress::Policy::default().into(),
    }
}

/// A running server and a client of its first owner.
pub struct RealServer {
    pub client: Client,
    pub core: Core,
    pub shutdown: CancellationToken,
    running: JoinHandle<Result<(), ServerError>>,
}

impl RealServer {
    pub async fn start(config: Config) -> Self {
        let server = unlocked(config).await;
        let secret = server.first_owner().expect("kept until it is taken").reveal().to_owned();
        let client = Client::new(&server.url(), Some(secret)).expect("a client");
        let core = server.core().clone();
        let shutdown = CancellationToken::new();
        let running = tokio::spawn(server.run(shutdown.clone()));
        Self { client, core, shutdown, running }
    }

    /// Creates a namespace, unless it exists from before a restart.
    pub async fn ensure_namespace(&self, at: &str) {
        let state = self.core.state();
        let org = *state.org_names.get(&name("main")).expect("the first org");
        if state.config.at(org, &path(at)).is_none() {
            submit(&self.core, namespace_command(org, at, Default::default())).await;
        }
    }

    pub async fn stop(self) {
        self.shutdown.cancel();
        self.running.await.expect("no panic").expect("a clean shutdown");
    }
}

/// Starts once the log is unlocked: a task of a stopped server in this process may briefly hold the lock.
async fn unlocked(config: Config) -> Server {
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
    let server = RealServer::start(server_config(dir.path())).await;
    let client = &server.client;
    let status = client.read(routes::CLUSTER, &[]).await.expect("answered by its socket");
    let pinned = format!(
        "{}#{}",
        client.server().replace("http://", "https://"),
        status.fingerprint.expect("its authority")
    );
    let tunnel = Client::new(&pinned, None).expect("a client");
    tunnel.read(routes::HEALTH_READY, &[]).await.expect("answered over TLS");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn local_clients_reconnect_after_socket_removal() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = RealServer::start(server_config(dir.path())).await;
    let client = &server.client;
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
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_are_unchanged_after_restart() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = RealServer::start(server_config(dir.path())).await;
    let client = &server.client;
    let nowhere = shop(&format!("oci:{}", dir.path().join("nothing").display()));
    let problem = refusal(client.write(routes::APPLY, MAIN_ORG, id(), &nowhere).await);
    let image = [Code::ImageNotFound, Code::ImageUnavailable].contains(&problem.code);
    assert!(image && problem.outcome == Outcome::NotExecuted, "{problem:?}");
    let request = JoinTokenRequest::new(DurationMs::from_secs(60));
    let join = id();
    let made = client.write(routes::JOIN_TOKENS, &[], join, &request).await.expect("made");
    server.stop().await;
    let server = RealServer::start(server_config(dir.path())).await;
    let again = &server.client;
    let replayed = again.write(routes::JOIN_TOKENS, &[], join, &request).await.expect("the same receipt");
    assert_eq!((replayed.event, replayed.result.token), (made.event, made.result.token));
    assert_eq!((replayed.result.secret, made.result.secret.is_some()), (None, true));
    assert_eq!(again.read(routes::ENV, SHOP_PROD).await.expect_err("none").code(), Some(Code::NotFound));
    server.stop().await;
}
