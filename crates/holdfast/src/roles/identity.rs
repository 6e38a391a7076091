//! The identity of a node: enrolled once with a single-use join token, then stored in `node.toml`.
//!
//! After the first start no server is needed: agent and edge read their identity from this file, and everything else
//! from their stored plans. Servers announce the other members of the cluster with each lease; a node stores them in
//! `servers`, so that it can start while its own server is down.

use super::{options::CommonArgs, process::error_chain};
use crate::{
    args::Global,
    context::{DEFAULT_SERVER, fresh_request_id, servers, with_known_fingerprints},
    failure::Failure,
    files,
    node_names::host_name,
};
use clap::Args;
use holdfast_api::{ClientError, EnrolRequest, Enrolled, Fingerprint, NodeClient, ServerAddress};
use holdfast_types::{
    DurationMs, Labels, Name, NodeId, limits,
    network::IpPrefix,
    plan::{Capacity, NodeRole},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    io::ErrorKind,
    net::Ipv6Addr,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::{sync::watch, time::Instant};

/// How long an enrolling node waits for a server.
pub(super) const ENROL_WAIT: DurationMs = DurationMs::from_secs(30);
/// The file with the announced servers, one per line below the node's id: after the machine has joined another cluster
/// they must not get its credential.
const SERVERS_FILE: &str = "servers";
/// How often an edge without a server reads the servers that the agent of its node knows.
const AGENT_SERVERS_INTERVAL: DurationMs = DurationMs::from_secs(5);

/// How a node joins a cluster, and where it stores its identity.
#[derive(Clone, Debug, Args)]
pub struct NodeArgs {
    #[command(flatten)]
    pub common: CommonArgs,
    /// The secret that `holdfast nodes join-token` printed. It is needed at the first start
    #[arg(long, env = "HOLDFAST_JOIN_TOKEN", value_name = "SECRET", hide_env_values = true)]
    pub join_token: Option<String>,
    /// The file with the identity of the node [default: node.toml in the data directory]
    #[arg(long, value_name = "FILE")]
    pub credential_file: Option<PathBuf>,
    /// The name of the node [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<Name>,
}

/// The version of the content of `node.toml`.
pub const IDENTITY_FORMAT: u32 = 1;

/// The content of `node.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// Always [`IDENTITY_FORMAT`]. It is the first line of the file, which earlier, unreleased builds lack.
    pub format: u32,
    /// The servers of the cluster, separated by commas.
    pub server: String,
    /// The node.
    pub node: NodeId,
    /// The cluster.
    pub cluster: String,
    /// The IPv6 prefix of its instances.
    pub prefix: Ipv6Addr,
    /// The node's bearer token.
    pub credential: String,
    /// The roles that it has enrolled with.
    pub roles: Vec<NodeRole>,
}

/// What a node offers when it enrols.
#[derive(Clone, Debug)]
pub struct NewNode {
    pub roles: Vec<NodeRole>,
    /// The node's capacity for instances.
    pub capacity: Capacity,
    /// The configured host-local range of its instances.
    pub instance_range: Option<ipnet::Ipv4Net>,
}

/// The networks of this machine, which the ranges of the cluster must not overlap with.
pub fn host_networks(instance_range: Option<ipnet::Ipv4Net>) -> BTreeMap<IpPrefix, String> {
    let mut networks: BTreeMap<IpPrefix, String> = holdfast_agent::host_networks().into_iter().collect();
    if let Some(range) = instance_range {
        networks.insert(IpPrefix::v4(range.network(), range.prefix_len()), "--instance-range".into());
    }
    networks
}

impl NodeArgs {
    /// The stored identity or, with a join token, a new one, and the client for its servers.
    pub async fn connect(
        &self,
        global: &Global,
        data_dir: &Path,
        new: NewNode,
    ) -> Result<(Identity, Arc<NodeClient>), Failure> {
        let path = self.credential_file.clone().unwrap_or_else(|| data_dir.join("node.toml"));
        let identity = match (Identity::load(&path)?, &self.join_token) {
            (Some(mut identity), _) => {
                if let Some(server) = &global.server {
                    identity.server = with_known_fingerprints(server, &servers(&identity.server)).join(",");
                }
                identity
            }
            (None, Some(join_token)) => {
                let server = global.server.as_deref().unwrap_or(DEFAULT_SERVER);
                Identity::enrol(server, join_token, self.name.clone(), new, &path).await?
            }
            (None, None) => {
                let what = format!("this machine is not a node yet: {} does not exist", path.display());
                let next = "an owner runs `holdfast nodes join-token`; start this again with --join-token SECRET --server URL";
                return Err(Failure::usage(what, next));
            }
        };

        let client = Arc::new(identity.client(data_dir)?);
        Ok((identity, client))
    }
}

impl Identity {
    /// The stored identity, if there is one.
    pub fn load(path: &Path) -> Result<Option<Self>, Failure> {
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => {
                let what = format!("{} cannot be read: {error}", path.display());
                return Err(Failure::cannot_start(what, None));
            }
        };

        let identity: Self = toml::from_str(&text).map_err(|error| {
            let next = "restore it, or move it away and enrol again: holdfast nodes join-token";
            Failure::cannot_start(format!("{} is damaged: {}", path.display(), error.message()), Some(next))
        })?;
        if identity.format != IDENTITY_FORMAT {
            let what = format!(
                "{} has format {}, and this version reads {IDENTITY_FORMAT}",
                path.display(),
                identity.format
            );
            return Err(Failure::cannot_start(what, Some("start the version that wrote it")));
        }
        Ok(Some(identity))
    }

    /// Makes this machine a node and stores its identity.
    pub async fn enrol(
        server: &str,
        join_token: &str,
        name: Option<Name>,
        NewNode { roles, capacity, instance_range }: NewNode,
        path: &Path,
    ) -> Result<Self, Failure> {
        let (join_token, servers) = pinned_servers(join_token, server);
        let host_networks = Some(host_networks(instance_range));
        let request = EnrolRequest {
            host_networks,
            join_token,
            name: name.unwrap_or_else(host_name),
            roles,
            capacity,
            labels: Labels::new(),
            credential: None,
        };
        Self::enrol_at(&servers, &request, path).await
    }

    /// Like [`Self::enrol`], with a complete request.
    pub async fn enrol_at(servers: &[String], request: &EnrolRequest, path: &Path) -> Result<Self, Failure> {
        let Enrolled { node, credential, cluster, prefix } = send_enrolment(servers, request).await?;
        let roles = request.roles.clone();
        let identity = Self {
            format: IDENTITY_FORMAT,
            server: servers.join(","),
            node,
            cluster,
            prefix,
            credential,
            roles,
        };

        let text = toml::to_string(&identity).expect("an identity is plain data");
        files::replace_private(path, &text).map_err(|error| {
            let next = "make room or choose another --data-dir, then enrol again: holdfast nodes join-token";
            let what = format!("node {node} is enrolled, but {} cannot be written: {error}", path.display());
            Failure::cannot_start(what, Some(next))
        })?;
        tracing::info!(%node, name = %request.name, "enrolled");
        Ok(identity)
    }

    /// The client for its servers, for the role with this data directory.
    fn client(&self, data_dir: &Path) -> Result<NodeClient, Failure> {
        let client = NodeClient::new(&self.server, &self.credential).map_err(|error| {
            Failure::usage(error_chain(&error), "name the server with --server https://HOST:PORT#sha256=…")
        })?;
        let path = data_dir.join(SERVERS_FILE);
        let node = self.node.to_string();
        // Without this file a node starts with the servers that it was configured with.
        let client = client.with_learned(&stored_servers(&path, &node));
        holdfast_os::spawn(store_servers(client.clone(), client.learned(), path, node));
        Ok(client)
    }
}

/// The servers in a [`SERVERS_FILE`]; none if it cannot be read, or is another node's.
fn stored_servers(path: &Path, node: &str) -> Vec<String> {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    match text.split_once('\n') {
        Some((owner, servers)) if owner == node => servers.lines().map(str::to_owned).collect(),
        _ => Vec::new(),
    }
}

/// Gives an edge that has lost its server the servers that the agent in `agent_dir` knows. Only the agent has the tunnel,
/// which finds a server that has moved.
pub(super) async fn follow_agent(client: Arc<NodeClient>, agent_dir: PathBuf, node: NodeId) {
    loop {
        tokio::time::sleep(AGENT_SERVERS_INTERVAL.into()).await;
        if client.is_failing() {
            let path = agent_dir.join(SERVERS_FILE);
            let stored = holdfast_os::blocking(move || stored_servers(&path, &node.to_string())).await;
            client.learn(&stored.unwrap_or_default());
        }
    }
}

/// Stores the announced servers, and logs when the client switches to another one.
async fn store_servers(
    client: NodeClient,
    mut announced: watch::Receiver<Vec<String>>,
    path: PathBuf,
    node: String,
) {
    loop {
        tokio::select! {
            server = client.server_switched() => tracing::warn!(server, "switched to another server"),
            changed = announced.changed() => {
                changed.expect("the client lives here");
                let text = format!("{node}\n{}\n", announced.borrow_and_update().join("\n"));
                let to = path.clone();
                let written = holdfast_os::blocking(move || files::replace_private(&to, &text)).await;
                if let Ok(Err(error)) = written {
                    tracing::warn!(%error, "the addresses of the other servers are not stored");
                }
            }
        }
    }
}

/// The secret of a join token, and the servers with the fingerprint that the token carries: a machine trusts only the
/// cluster that issued its token.
pub fn pinned_servers(join_token: &str, named: &str) -> (String, Vec<String>) {
    let Some((secret, suffix)) = join_token.rsplit_once('.') else {
        return (join_token.to_owned(), servers(named));
    };
    let Ok(pin) = suffix.parse::<Fingerprint>() else { return (join_token.to_owned(), servers(named)) };

    let pinned = servers(named).into_iter().map(|server| with_pin(server, pin)).collect();
    (secret.to_owned(), pinned)
}

/// Adds a fingerprint to an https:// URL that has none.
fn with_pin(server: String, pin: Fingerprint) -> String {
    match server.parse::<ServerAddress>() {
        Ok(address) if address.url.starts_with("https://") => {
            ServerAddress { pin: address.pin.or(Some(pin)), ..address }.to_string()
        }
        _ => server,
    }
}

/// Sends an enrolment request to the `servers` in turn until one of them answers.
///
/// A server may still be starting, so a request that could not be sent is retried for up to [`ENROL_WAIT`]. A request
/// that may have reached a server is not retried.
async fn send_enrolment(servers: &[String], request: &EnrolRequest) -> Result<Enrolled, Failure> {
    let deadline = Instant::now() + ENROL_WAIT.into();
    let mut is_logged = false;
    for server in servers.iter().cycle() {
        match NodeClient::enrol(server, fresh_request_id(), request).await {
            Ok(enrolled) => return Ok(enrolled),
            Err(error @ ClientError::NotSent { .. }) if Instant::now() < deadline => {
                if !is_logged {
                    tracing::info!(server, "waiting for the server: {error}");
                    is_logged = true;
                }
                tokio::time::sleep(limits::WAIT_POLL.into()).await;
            }
            Err(error @ ClientError::NotSent { .. }) => {
                let next = "start the server first; only the first start of a node needs it";
                return Err(Failure::cannot_start(error_chain(&error), Some(next)));
            }
            Err(ClientError::Problem(problem)) => return Err((*problem).into()),
            // The outcome is unknown. If the request brings its own credential, the user can safely repeat the command.
            Err(error) if request.credential.is_some() => {
                return Err(Failure::cannot_start(error_chain(&error), Some("the same command")));
            }
            Err(error) => {
                let what = format!("{error}; the join token may be used up");
                let next = "create a new one: holdfast nodes join-token";
                return Err(Failure::cannot_start(what, Some(next)));
            }
        }
    }

    // The loop ends only if `servers` is empty.
    Err(Failure::usage("--server names no server", "--server https://HOST:PORT"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    fn identity() -> Identity {
        Identity {
            format: IDENTITY_FORMAT,
            server: "http://127.0.0.1:7070".into(),
            node: NodeId::from_u128(5),
            cluster: "c".into(),
            prefix: "fd00::".parse().expect("valid"),
            credential: "hf_secret".into(),
            roles: vec![NodeRole::Edge],
        }
    }

    #[test]
    fn identity_round_trips_and_corruption_suggests_fix() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("node.toml");
        assert_eq!(Identity::load(&path).expect("none"), None);
        files::replace_private(&path, &toml::to_string(&identity()).expect("text")).expect("written");
        assert_eq!(Identity::load(&path).expect("read"), Some(identity()));
        std::fs::write(&path, "node = 1").expect("written");
        let failure = Identity::load(&path).expect_err("damaged");
        assert_eq!(failure.exit, 1);
        let message = failure.text();
        assert_wording!("damaged identity", message);
        assert!(message.contains("node.toml"), "{message}");
    }

    #[test]
    fn pins_listed_servers_to_join_token_fingerprint() {
        let own = format!("sha256={}", "ab".repeat(32));
        let other = format!("sha256={}", "cd".repeat(32));
        let named = format!("https://10.0.0.1:7070, https://10.0.0.2:7070#{other},http://127.0.0.1:7070");
        let (secret, servers) = pinned_servers(&format!("hf_secret.{own}"), &named);
        assert_eq!(secret, "hf_secret");
        let known = [
            format!("https://10.0.0.1:7070#{own}"),
            format!("https://10.0.0.2:7070#{other}"),
            "http://127.0.0.1:7070".to_owned(),
        ];
        assert_eq!(servers, known);
    }

    #[tokio::test]
    async fn server_addresses_persist_across_restart() {
        let dir = tempfile::tempdir().expect("a directory");
        let first = identity().client(dir.path()).expect("a client");
        let other = "http://127.0.0.1:7170";
        assert!(first.learned().borrow().is_empty());
        let _same_client = first.with_learned(&[other.to_owned(), "http://127.0.0.1:7270".to_owned()]);
        let stored = async {
            while !dir.path().join(SERVERS_FILE).exists() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(20), stored).await.expect("it is stored");
        let next = identity().client(dir.path()).expect("a client").learned().borrow().clone();
        assert_eq!(next, [other, "http://127.0.0.1:7270"]);
        let moved = Identity { node: NodeId::from_u128(6), ..identity() };
        let none = moved.client(dir.path()).expect("a client").learned().borrow().clone();
        assert_eq!(none, [""; 0], "those of another cluster");
    }

    #[test]
    fn this_machine_has_a_name() {
        assert!(!host_name().as_str().is_empty());
    }
}
