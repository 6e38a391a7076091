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
use holdfast_os::Clock as _;
use holdfast_server::Secret;
use holdfast_types::{
    Labels, Name, Timestamp, ZONE_LABEL, limits,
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
    let earlier = std::fs::read_to_string(&path).ok().and_then(|text| toml::from_str::<Pending>(&text).ok());
    let (join_token, pending) = begin_or_resume(join, earlier)?;

    let request = EnrolRequest {
        join_token,
        name: join.args.name.clone().unwrap_or_else(host_name),
        roles: join.machine.roles.clone(),
        capacity: capacity(join)?,
        labels: labels(join),
        host_networks: Some(host_networks(join.args.instances.instance_range)),
        credential: Some(pending.credential.clone()),
    };

    // The credential is on disk before the server sees it, so that a lost answer can be asked for again.
    check_server(&pending.servers, join.global.timeout.unwrap_or(ENROL_WAIT).into()).await?;
    store(&path, &pending)?;
    let enrolled = Identity::enrol_at(&pending.servers, &request, &join.machine.identity()).await;
    let identity = enrolled.map_err(|failure| with_name_hint(failure, &request.name))?;

    // An error does no harm: a machine that has an identity does not read this file again.
    let _ = std::fs::remove_file(path);
    Ok(identity)
}

/// Returns the secret of the join token and the enrolment to send. An `earlier` enrolment is resumed if it is for the
/// same servers, or if the command line lacks a token or a server. In the last case the secret is empty.
fn begin_or_resume(join: &Join<'_>, earlier: Option<Pending>) -> Result<(String, Pending), Failure> {
    if let Some(token) = &join.token
        && let Some(named) = join.named_servers()
    {
        let (secret, servers) = pinned_servers(token, named);
        let credential = Secret::make(&holdfast_os::OsRandom).reveal().to_owned();
        let pending = match earlier {
            Some(earlier) if earlier.servers == servers => earlier,
            _ => Pending { servers, credential },
        };
        return Ok((secret, pending));
    }

    let Some(earlier) = earlier else {
        let what = "this machine is not a node yet, so it needs a server and a join token";
        return Err(Failure::usage(what, "holdfast nodes join-token (at the cluster) prints the command"));
    };
    Ok((String::new(), earlier))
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
    let mut labels: Labels = join.args.labels.iter().cloned().collect();
    if let Some(zone) = &join.args.zone {
        labels.insert(ZONE_LABEL.parse().expect("a valid name"), zone.clone());
    }
    labels
}

fn capacity(join: &Join<'_>) -> Result<Capacity, Failure> {
    if !join.machine.roles.contains(&NodeRole::Agent) {
        return Ok(Capacity::default());
    }
    join.args.memory.capacity("reserve less, or join with --roles edge")
}

/// Waits up to `within` until one of the `servers` answers, and then checks that its clock agrees with this machine's.
pub(super) async fn check_server(servers: &[String], within: std::time::Duration) -> Result<(), Failure> {
    let mut clients = Vec::new();
    for server in servers {
        let no_token = None;
        clients.push(Client::new(server, no_token).map_err(|error| invalid_servers(error.to_string()))?);
    }

    let deadline = Instant::now() + within;
    for (attempt, client) in (1..).zip(clients.iter().cycle()) {
        let sent_at = holdfast_os::SystemClock.now();
        let error = match client.read(routes::VERSION, &[]).await {
            Ok(version) => {
                let Some(server_time) = version.at else { return Ok(()) };
                return check_clock(sent_at, server_time);
            }
            Err(error) => error,
        };

        // Retrying does not help against a wrong fingerprint or a wrong clock.
        if error.is_fingerprint_mismatch() || error.is_clock_skew() {
            return Err(unreachable_failure(&error));
        }

        // Give up at the deadline, but only after each server has been tried once.
        let has_tried_all = attempt >= clients.len();
        if Instant::now() >= deadline && has_tried_all {
            return Err(unreachable_failure(&error));
        }

        if attempt == 1 {
            tracing::info!("waiting for the server: {error}");
        }
        tokio::time::sleep(limits::WAIT_POLL.into()).await;
    }

    // The loop ends only if `servers` is empty.
    Err(invalid_servers("no server given".to_owned()))
}

/// Refuses a clock that differs too much from the server's, which read `server_time` between `sent_at` and now.
fn check_clock(sent_at: Timestamp, server_time: Timestamp) -> Result<(), Failure> {
    let behind = server_time.since(holdfast_os::SystemClock.now());
    let ahead = sent_at.since(server_time);
    let skew = behind.max(ahead);
    if skew <= limits::CLOCK_SKEW_MAX {
        return Ok(());
    }

    let direction = if behind > ahead { "behind" } else { "ahead of" };
    let what = format!("this machine's clock is {} {direction} the server's", span(skew.roughly()));
    Err(Failure::cannot_start(what, Some(SET_CLOCK)))
}

fn invalid_servers(why: String) -> Failure {
    Failure::usage(why, "holdfast join https://HOST:7070 --token …")
}

fn unreachable_failure(error: &ClientError) -> Failure {
    let next = if error.is_clock_skew() {
        SET_CLOCK
    } else if error.is_fingerprint_mismatch() {
        "the token belongs to a different cluster: check the URL, or create a new token there"
    } else {
        "check the URL, and that firewalls allow its port; `holdfast nodes join-token --advertise IP` opens another address"
    };
    Failure::new(Code::Unavailable, format!("{}; the token is not used", error_chain(error)), next)
}
