//! The enrolment of `holdfast join`.
//!
//! The machine makes its own credential and stores it before it asks. If the answer is lost, or the command is killed,
//! the next run presents that credential and gets the same answer: no token is spent for nothing, and no name stays
//! taken by a node that does not exist.

use super::Join;
use crate::{
    failure::Failure,
    files,
    node_names::host_name,
    output::span,
    roles::{
        identity::{ENROL_WAIT, Identity, host_networks, pinned_servers},
        process::error_chain,
    },
};
use holdfast_api::{Client, ClientError, Code, EnrolRequest, routes};
use holdfast_rt::Clock as _;
use holdfast_server::Secret;
use holdfast_types::{
    Labels, Name, ZONE_LABEL, limits,
    plan::{Capacity, NodeRole},
};
use serde::{Deserialize, Serialize};
use std::path::Path;
use tokio::time::Instant;

/// The file with an enrolment that has begun.
const PENDING_FILE: &str = "joining.toml";
const SET_CLOCK: &str = "set the clock (timedatectl set-ntp true), then the same command";

/// An enrolment that has begun. The credential is shown to these servers only.
#[derive(Serialize, Deserialize)]
struct Pending {
    servers: Vec<String>,
    credential: String,
}

/// Checks the server and the clock, enrols this machine, and stores its identity.
pub(super) async fn run(join: &Join<'_>) -> Result<Identity, Failure> {
    let path = join.machine.data_dir.join(PENDING_FILE);
    let before = std::fs::read_to_string(&path).ok().and_then(|text| toml::from_str::<Pending>(&text).ok());
    let (join_token, pending) = match (join.token.as_deref().zip(join.named_servers()), before) {
        (Some((token, named)), before) => {
            let (secret, servers) = pinned_servers(token, named);
            let before = before.filter(|before| before.servers == servers);
            let credential = Secret::make(&holdfast_rt::OsRandom).reveal().to_owned();
            (secret, before.unwrap_or(Pending { servers, credential }))
        }
        (None, Some(before)) => (String::new(), before),
        (None, None) => {
            let what = "this machine is not a node yet, so it needs a server and a join token";
            return Err(Failure::usage(
                what,
                "holdfast nodes join-token (at the cluster) prints the command",
            ));
        }
    };
    let request = EnrolRequest {
        join_token,
        name: join.args.name.clone().unwrap_or_else(host_name),
        roles: join.machine.roles.clone(),
        capacity: capacity(join)?,
        labels: labels(join),
        host_networks: Some(host_networks(join.args.instances.instance_range)),
        credential: Some(pending.credential.clone()),
    };
    check_server(&pending.servers, join.global.timeout.unwrap_or(ENROL_WAIT).into()).await?;
    store(&path, &pending)?;
    let enrolled = Identity::enrol_at(&pending.servers, &request, &join.machine.identity()).await;
    let identity = enrolled.map_err(|failure| with_name_hint(failure, &request.name))?;
    // If it stays, it is not read again.
    let _ = std::fs::remove_file(path);
    Ok(identity)
}

fn store(path: &Path, pending: &Pending) -> Result<(), Failure> {
    files::replace_private(path, &toml::to_string(pending).expect("plain data")).map_err(|error| {
        let what = format!("{} cannot be written: {error}", path.display());
        Failure::cannot_start(what, Some("make room, or name another directory with --data-dir"))
    })
}

fn with_name_hint(failure: Failure, name: &Name) -> Failure {
    match failure.problem.code {
        Code::NameTaken => failure.with_hint(format!(
            "the same command with --name OTHER; if this machine replaces {name}, disable and remove that node first"
        )),
        _ => failure,
    }
}

fn labels(join: &Join<'_>) -> Labels {
    let zone = join.args.zone.clone().map(|zone| (ZONE_LABEL.parse().expect("a valid name"), zone));
    join.args.labels.iter().cloned().chain(zone).collect()
}

fn capacity(join: &Join<'_>) -> Result<Capacity, Failure> {
    if !join.machine.roles.contains(&NodeRole::Agent) {
        return Ok(Capacity::default());
    }
    join.args.memory.capacity("reserve less, or join with --roles edge")
}

/// Waits until one of the servers answers, and compares its clock with this machine's.
pub(super) async fn check_server(servers: &[String], within: std::time::Duration) -> Result<(), Failure> {
    let usage = |why: String| Failure::usage(why, "holdfast join https://HOST:7070 --token …");
    let clients =
        servers.iter().map(|server| Client::new(server, None).map_err(|error| usage(error.to_string())));
    let clients = clients.collect::<Result<Vec<_>, _>>()?;
    let deadline = Instant::now() + within;
    for (nth, client) in clients.iter().cycle().enumerate() {
        let began = holdfast_rt::SystemClock.now();
        match client.read(routes::VERSION, &[]).await {
            Ok(version) => {
                let Some(at) = version.at else { return Ok(()) };
                let behind = at.since(holdfast_rt::SystemClock.now());
                let ahead = began.since(at);
                let (by, how) = if behind > ahead { (behind, "behind") } else { (ahead, "ahead of") };
                if by <= limits::CLOCK_SKEW_MAX {
                    return Ok(());
                }
                let what = format!("this machine's clock is {} {how} the server's", span(by.roughly()));
                return Err(Failure::cannot_start(what, Some(SET_CLOCK)));
            }
            Err(error) if error.is_fingerprint_mismatch() || error.is_clock_skew() => {
                return Err(unreachable(&error));
            }
            Err(error) if Instant::now() >= deadline && nth + 1 >= clients.len() => {
                return Err(unreachable(&error));
            }
            Err(error) if nth == 0 => tracing::info!("waiting for the server: {error}"),
            Err(_) => {}
        }
        tokio::time::sleep(limits::WAIT_POLL.into()).await;
    }
    Err(usage("no server given".to_owned()))
}

fn unreachable(error: &ClientError) -> Failure {
    let next = match (error.is_clock_skew(), error.is_fingerprint_mismatch()) {
        (true, _) => SET_CLOCK,
        (_, true) => "the token belongs to a different cluster: check the URL, or create a new token there",
        _ => {
            "check the URL, and that firewalls allow its port; `holdfast nodes join-token --advertise IP` opens another address"
        }
    };
    Failure::new(Code::Unavailable, format!("{}; the token is not used", error_chain(error)), next)
}
