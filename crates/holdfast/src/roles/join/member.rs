//! The role `server` of `holdfast join`: its admission, its options and its readiness.
//!
//! The server has the data directory of the machine, as under `up`. The options that the cluster has passed on are in
//! [`OPTIONS_FILE`]; a directory with that file and a log runs a server.

use super::{Join, enrol};
use crate::{
    failure::Failure,
    files,
    node_names::host_name,
    output,
    roles::{
        config_file,
        identity::{ENROL_WAIT, pinned_servers},
        server::{join_failure, warn_without_master_key},
        supervised_child::Spec,
    },
};
use clap::ArgMatches;
use holdfast_api::{Client, Code, Ready, routes};
use holdfast_server::{
    cluster::{self, JoinError, JoinRefusal, Joiner, ServerToken, Settings, peer_port},
    encryption::Source,
};
use holdfast_types::{DurationMs, MemberRole, limits};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket},
    path::Path,
    time::Duration,
};
use tokio::time::Instant;

/// The options of the server, below those of `join`.
const OPTIONS_FILE: &str = "server.toml";
/// Options that must be the same on every server, and need no file or program of its machine.
const PASSED_ON: [&str; 14] = [
    "release-url",
    "no-release-check",
    "server-name",
    "console-host",
    "route-ports",
    "node-lease",
    "ipv4-range",
    "ipv6-range",
    "acme-directory",
    "acme-email",
    "acme-resolver",
    "webhook-allow",
    "webhook-again",
    "egress-allow",
];
/// Options that each server has for itself.
const OWN: [&str; 8] = [
    "config",
    "data-dir",
    "listen",
    "name",
    "leave-owner-token",
    "public-address",
    "master-key-file",
    "master-key-command",
];
/// Begins the line for any other option of the leader. Its value may be a secret, and is not sent.
const NOT_PASSED_ON: &str = "# not passed on: --";
/// How long a server that is ready may take to get its vote.
const VOTE_WAIT: Duration = Duration::from_secs(2);

/// The content of [`OPTIONS_FILE`] for servers that join the one with this command line.
pub fn shared_options(command_line: &ArgMatches) -> String {
    let given = command_line.subcommand_matches("server").expect("it is this command");
    let mut table = config_file::table("server", given);

    let mut others = String::new();
    for flag in table.keys().map(String::as_str) {
        if !PASSED_ON.contains(&flag) && !OWN.contains(&flag) {
            others.extend([NOT_PASSED_ON, flag, "\n"]);
        }
    }

    table.retain(|flag, _| PASSED_ON.contains(&flag));
    format!(
        "# The options of the leader when this server joined. Flags of `holdfast join` come first.\n{others}{table}"
    )
}

/// Whether this directory has joined with the role `server`.
pub(super) fn has_joined(data_dir: &Path) -> bool {
    data_dir.join(OPTIONS_FILE).exists() && data_dir.join("log/format").exists()
}

/// Where the server listens for other servers.
pub(super) fn peer_listen(listen: SocketAddr) -> SocketAddr {
    SocketAddr::new(listen.ip(), peer_port(listen))
}

/// Adds this machine to the cluster as a server, and prepares its data directory. The new server starts as a standby.
/// It becomes a voter later, when it is running and has caught up with the log.
pub(super) async fn admit(join: &Join<'_>, token: &ServerToken) -> Result<(), Failure> {
    let args = &join.args;
    let dir = &join.machine.data_dir;

    // Before the first join, check that the existing servers can be reached and that the clocks agree.
    if let Some(named) = join.named_servers()
        && !has_joined(dir)
    {
        let (_secret, servers) = pinned_servers(&token.node_token(), named);
        let timeout = join.global.timeout.unwrap_or(ENROL_WAIT);
        enrol::check_server(&servers, timeout.into()).await?;
    }

    let ip = own_address(join, &token.peer)?;
    let peer_address = peer_listen(args.listen);
    let stored_database = None;
    let settings = Settings {
        name: args.name.clone().unwrap_or_else(host_name).to_string(),
        standby: true,
        listen: Some(peer_address),
        peer: SocketAddr::new(ip, peer_address.port()).to_string(),
        api: format!("https://{}", SocketAddr::new(ip, args.listen.port())),
        postgres: args.database.target(stored_database)?,
        ..Settings::default()
    };
    let configured_key = args.control.master_key.source();
    let master_key = configured_key.clone().unwrap_or_else(|| Source::of(dir));
    let options_file = dir.join(OPTIONS_FILE);
    let joiner = Joiner { settings, votes: true, master_key, options_file: Some(options_file.clone()) };

    cluster::join(dir, joiner, &token.peer, &token.invitation).await.map_err(|error| failure(&error))?;
    if configured_key.is_none() {
        warn_without_master_key(dir);
    }

    match std::fs::read_to_string(&options_file) {
        Ok(options) => {
            warn_of_missing_options(join, &options, &options_file);
            Ok(())
        }
        // The file is missing if this server originally joined with `holdfast cluster join`. `holdfast join` needs the
        // file to run the server, so create an empty one.
        Err(_) => files::replace_private(&options_file, "").map_err(|error| {
            Failure::local(format!("{} cannot be written: {error}", options_file.display()))
        }),
    }
}

/// Warns of each option that the leader has, has not passed on, and that this command line lacks.
fn warn_of_missing_options(join: &Join<'_>, options: &str, options_file: &Path) {
    let given_here = config_file::table("join", &join.machine.given);
    for flag in options.lines().filter_map(|line| line.strip_prefix(NOT_PASSED_ON)) {
        if !given_here.contains_key(flag) {
            output::note(&format!(
                "warning: the leader has --{flag}, which is not passed on: add it to {}, and restart Holdfast here",
                options_file.display()
            ));
        }
    }
}

fn failure(error: &JoinError) -> Failure {
    let hint = match error {
        JoinError::Refused(JoinRefusal::MasterKey { .. } | JoinRefusal::ClockSkew { .. }) => None,
        JoinError::Refused(JoinRefusal::Taken { .. }) => Some(
            "the same command with --name OTHER; if this machine replaces a server: holdfast cluster remove NAME --reason TEXT, \
             then a new token",
        ),
        JoinError::Refused(JoinRefusal::NoLeader | JoinRefusal::Unavailable { .. }) => {
            Some("the same command")
        }
        JoinError::Refused(_) => {
            Some("an owner creates a new token: holdfast nodes join-token --roles server,agent,edge")
        }
        JoinError::NoAnswer(_) => Some("allow that port between the servers, then the same command"),
        _ => None,
    };

    let failure = join_failure(error);
    match hint {
        Some(hint) => failure.with_hint(hint),
        None => failure,
    }
}

/// The address at which the others reach this machine: by default the one from which it reaches `peer`.
fn own_address(join: &Join<'_>, peer: &str) -> Result<IpAddr, Failure> {
    let listen = join.args.listen;
    let address = if let Some((advertised, _port)) = join.args.overlay.advertise {
        Some(advertised)
    } else if !listen.ip().is_unspecified() {
        Some(listen.ip())
    } else {
        peer.to_socket_addrs().ok().and_then(|mut addresses| addresses.find_map(source_address))
    };

    match address {
        Some(ip) if ip.is_ipv6() && listen.is_ipv4() => {
            let what = format!("other servers reach this one at {ip}, but it listens on {listen}");
            Err(Failure::usage(what, format!("the same command with --listen [::]:{}", listen.port())))
        }
        Some(ip) => Ok(ip),
        None => Err(Failure::cannot_start(
            format!("this machine has no route to the server at {peer}"),
            Some("create a token for another address: holdfast nodes join-token --advertise IP"),
        )),
    }
}

/// The address from which this machine would send to `destination`. Connecting a UDP socket sends nothing.
fn source_address(destination: SocketAddr) -> Option<IpAddr> {
    let any = if destination.is_ipv4() {
        IpAddr::from(Ipv4Addr::UNSPECIFIED)
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(destination).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// The command line of the server.
pub(super) fn spec(join: &Join<'_>) -> Spec {
    let dir = &join.machine.data_dir;
    let listen = join.args.listen.to_string();
    let own = ["--listen".into(), listen.into(), "--config".into(), dir.join(OPTIONS_FILE).into()];
    join.machine.role("server", dir.clone(), own)
}

/// The URL of the server on this machine.
pub(super) fn url(join: &Join<'_>) -> String {
    holdfast_server::address_of(&join.machine.data_dir, join.args.listen)
}

/// Waits until the server follows a leader, and then for up to [`VOTE_WAIT`] until it votes.
pub(super) async fn wait(join: &Join<'_>, within: DurationMs) -> Result<Ready, Failure> {
    let client = Client::new(&url(join), None).map_err(Failure::of_read)?;
    let deadline = Instant::now() + Duration::from(within);
    let mut vote_deadline = None;
    loop {
        match client.read(routes::HEALTH_READY, &[]).await {
            Ok(ready) => {
                let vote_deadline = *vote_deadline.get_or_insert(Instant::now() + VOTE_WAIT);
                if ready.role != MemberRole::Learner || Instant::now() >= vote_deadline {
                    return Ok(ready);
                }
            }
            Err(error) if Instant::now() >= deadline => {
                let what =
                    format!("this machine has joined, but its server is not ready after {within}: {error}");
                let port = peer_port(join.args.listen);
                let next = format!(
                    "allow the other servers to reach port {port} here; journalctl -u holdfast-node -n 20"
                );
                return Err(Failure::new(Code::Unavailable, what, next));
            }
            Err(_) => {}
        }
        tokio::time::sleep(limits::WAIT_POLL.into()).await;
    }
}

/// The result for people.
pub(super) fn text(server: &Ready) -> String {
    let role = if server.role == MemberRole::Learner {
        "a standby, which votes when another server has joined"
    } else {
        "a voter"
    };
    let warning = server.reason.as_ref().map(|why| format!("; warning: {why}")).unwrap_or_default();
    format!("the server is ready: {role}{warning}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::CommandFactory as _;

    #[test]
    fn passes_on_shared_options_and_only_the_names_of_others() {
        let line = "holdfast server --listen 0.0.0.0:1 --acme-directory off --server-name a.test --server-name b.test \
                    --master-key-command secret --providers secret.toml";
        let text = shared_options(&Cli::command().try_get_matches_from(line.split(' ')).expect("valid"));
        let expected = "acme-directory = 'off'\nserver-name = 'a.test,b.test'";
        assert_eq!(text.parse::<toml::Table>().ok(), expected.parse().ok());
        assert!(text.contains("# not passed on: --providers\n") && !text.contains("secret"), "{text}");
    }
}
