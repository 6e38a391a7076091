//! `holdfast cluster init` and `join`: make a data directory a server of a cluster. Both can be repeated.

use crate::{
    context::{DEFAULT_ORG, DEFAULT_SERVER},
    failure::Failure,
    node_names::host_name,
    output::{self, Form},
    roles::{
        database::{DatabaseArgs, StandbyArgs},
        options::MasterKeyArgs,
        owner_token, process,
        server::{join_failure, start_failure, warn_without_master_key},
    },
};
use clap::Args;
use holdfast_api::{Failover, Fingerprint, ServerAddress};
use holdfast_server::{
    cluster::{self, Invitation, Joined, Joiner, Settings},
    encryption::Source,
};
use holdfast_types::{Name, NodeId};
use serde::Serialize;
use std::{
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

/// The addresses of a server.
#[derive(Clone, Debug, Args)]
pub struct PlaceArgs {
    /// The data directory
    #[arg(long, env = "HOLDFAST_DATA_DIR", default_value = ".holdfast", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// The name of this server [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<Name>,
    /// The address at which other servers reach this one, as in 10.0.0.1:7071
    #[arg(long, value_name = "HOST:PORT")]
    pub peer: Option<String>,
    /// The address to listen on for other servers [default: the address of --peer, or all addresses if it is a name]
    #[arg(long, value_name = "ADDRESS")]
    pub peer_listen: Option<SocketAddr>,
    /// The URL at which clients reach the API of this server, as behind a proxy [default: where it listens]
    #[arg(long, value_name = "URL")]
    pub api: Option<String>,
}

#[derive(Clone, Debug, Args)]
pub struct InitArgs {
    #[command(flatten)]
    pub place: PlaceArgs,
    #[command(flatten)]
    pub master_key: MasterKeyArgs,
    /// How a new leader is chosen: automatic (by election) or operator (by `holdfast cluster promote`)
    #[arg(long, value_name = "MODE", value_parser = mode)]
    pub failover: Option<Failover>,
    /// The election timeout in milliseconds, as in 150-300
    #[arg(long, value_name = "MIN-MAX", value_parser = election)]
    pub election_ms: Option<[u64; 2]>,
    #[command(flatten)]
    pub database: DatabaseArgs,
    #[command(flatten)]
    pub standby: StandbyArgs,
}

#[derive(Clone, Debug, Args)]
pub struct JoinArgs {
    /// The --peer address of a server of the cluster
    #[arg(value_name = "HOST:PORT")]
    pub address: String,
    /// The token that `holdfast cluster join-token` printed
    #[arg(long, env = "HOLDFAST_CLUSTER_SECRET", value_name = "SECRET", hide_env_values = true)]
    pub secret: String,
    /// Join as a learner, which replicates everything and never votes
    #[arg(long)]
    pub read_only: bool,
    #[command(flatten)]
    pub place: PlaceArgs,
    #[command(flatten)]
    pub master_key: MasterKeyArgs,
    #[command(flatten)]
    pub database: DatabaseArgs,
}

fn mode(text: &str) -> Result<Failover, String> {
    match text {
        "automatic" => Ok(Failover::Automatic),
        "operator" => Ok(Failover::Operator),
        _ => Err("must be automatic or operator".to_owned()),
    }
}

fn election(text: &str) -> Result<[u64; 2], String> {
    let range = text.split_once('-').and_then(|(min, max)| Some([min.parse().ok()?, max.parse().ok()?]));
    range.ok_or_else(|| "must be MIN-MAX, as in 150-300".to_owned())
}

/// The result of `init` and `join`.
#[derive(Serialize)]
struct Member<'a> {
    cluster: &'a str,
    node: NodeId,
    /// Whether it was a member before.
    before: bool,
    /// The TLS fingerprint of the API of every server.
    fingerprint: Option<String>,
}

/// `holdfast cluster init`
pub async fn init(args: InitArgs, form: Form) -> Result<(), Failure> {
    let data_dir = process::data_dir(&args.place.data_dir)?;
    let mut settings = settings(&args.place, &data_dir)?;
    settings.failover = args.failover.unwrap_or(settings.failover);
    settings.election_ms = args.election_ms.unwrap_or(settings.election_ms);
    settings.postgres = args.standby.apply(args.database.target(settings.postgres.take())?)?;
    settings.check().map_err(|error| Failure::usage(error.to_string(), "holdfast cluster init --help"))?;

    let org = DEFAULT_ORG.parse().expect("a valid name");
    let server = holdfast_server::init(&data_dir, org, &settings, args.master_key.source())
        .await
        .map_err(|error| start_failure(&error, &data_dir))?;
    if let Some(secret) = &server.owner {
        owner_token::hand_over(DEFAULT_SERVER, secret.reveal(), &data_dir);
    }

    let fingerprint = server.pin.map(|pin| pin.to_string());
    let member = Member { cluster: &server.cluster, node: server.node, before: server.before, fingerprint };
    print(form, &data_dir, &member);
    output::note("add another:  holdfast cluster join-token");
    if let Some(fingerprint) = &member.fingerprint {
        output::note(&format!("TLS address:  https://HOST:PORT#{fingerprint}"));
    }
    Ok(())
}

/// `holdfast cluster join`
pub async fn join(args: JoinArgs, form: Form) -> Result<(), Failure> {
    let invitation: Invitation = args.secret.parse().map_err(|why: String| {
        Failure::usage(why, "holdfast cluster join-token, on a server of the cluster")
    })?;
    let data_dir = process::data_dir(&args.place.data_dir)?;
    let settings = Settings { postgres: args.database.target(None)?, ..settings(&args.place, &data_dir)? };
    if settings.peer.is_empty() {
        return Err(Failure::usage("the other servers must be able to reach this one", "--peer HOST:PORT"));
    }

    let master_key = args.master_key.source().unwrap_or_else(|| Source::of(&data_dir));
    let joiner = Joiner { settings, votes: !args.read_only, master_key, options_file: None };
    let joined = cluster::join(&data_dir, joiner, &args.address, &invitation).await;
    let Joined { cluster, node, before } = joined.map_err(|error| join_failure(&error))?;

    let fingerprint = Some(Fingerprint(invitation.authority).to_string());
    if args.master_key.source().is_none() {
        warn_without_master_key(&data_dir);
    }
    print(form, &data_dir, &Member { cluster: &cluster, node, before, fingerprint });
    Ok(())
}

fn print(form: Form, data_dir: &Path, member: &Member<'_>) {
    let dir = data_dir.display();
    let before = if member.before { ", as before" } else { "" };
    output::note(&format!("{dir} is member {} of cluster {}{before}", member.node, member.cluster));
    output::note(&format!("start it:     holdfast server --data-dir {dir}"));
    form.print(member, || output::line(&member.node.to_string()));
}

/// The stored settings with the given changes.
fn settings(args: &PlaceArgs, data_dir: &Path) -> Result<Settings, Failure> {
    let stored = Settings::load(data_dir);
    let stored = stored.map_err(|error| Failure::cannot_start(process::error_chain(&error), None))?;
    let mut settings = stored.unwrap_or_default();

    if let Some(name) = &args.name {
        settings.name = name.to_string();
    }
    if settings.name.is_empty() {
        settings.name = host_name().to_string();
    }

    if let Some(peer) = &args.peer {
        settings.listen = Some(listen(peer)?);
        settings.peer.clone_from(peer);
    }
    settings.listen = args.peer_listen.or(settings.listen);
    if let Some(api) = &args.api {
        let next = "--api https://HOST:PORT: addresses other than loopback need TLS";
        let address = api.parse::<ServerAddress>();
        settings.api = address.map_err(|why| Failure::usage(format!("--api {api}: {why}"), next))?.url;
    }

    settings.check().map_err(|error| Failure::usage(error.to_string(), "holdfast cluster --help"))?;
    Ok(settings)
}

/// The listen address for a peer address: the same or, for a host name, all addresses.
fn listen(peer: &str) -> Result<SocketAddr, Failure> {
    if let Ok(address) = peer.parse::<SocketAddr>() {
        return Ok(address);
    }
    let port = peer.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let port =
        port.ok_or_else(|| Failure::usage(format!("{peer:?} is not HOST:PORT"), "--peer one.example:7071"))?;
    Ok(SocketAddr::new(IpAddr::from([0, 0, 0, 0]), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derives_listen_address_from_peer_address() {
        let at = |peer| listen(peer).map(|address| address.to_string()).map_err(|failure| failure.exit);
        assert_eq!(at("10.0.0.1:7071"), Ok("10.0.0.1:7071".into()));
        assert_eq!(at("[::1]:7071"), Ok("[::1]:7071".into()));
        assert_eq!(at("one.example:7071"), Ok("0.0.0.0:7071".into()));
        assert_eq!(at("one.example"), Err(2));
    }
}
