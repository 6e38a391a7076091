//! Options that several roles take. `up` passes them on to the roles that it starts.

use super::acme::AcmeArgs;
use crate::{failure::Failure, roles::log_backup_options::BackupsArgs};
use clap::Args;
use holdfast_egress::{Network, Policy};
use holdfast_oci::{DockerConfig, Registries, Settings};
use holdfast_server::{WEBHOOK_BACKOFF_MIN, encryption::Source};
use holdfast_types::{
    DurationMs, HostName, PortRange, limits,
    network::{IpPrefix, Ranges},
};
use ipnet::Ipv4Net;
use std::{
    net::{IpAddr, Ipv6Addr, SocketAddr},
    path::PathBuf,
};

/// The shortest lease that can be set: one renewal may fail.
const NODE_LEASE_MIN: DurationMs = DurationMs::from_secs(5);
/// The longest lease that can be set.
const NODE_LEASE_MAX: DurationMs = DurationMs::from_secs(3600);

/// Options of every role.
#[derive(Clone, Debug, Args)]
pub struct CommonArgs {
    /// A TOML file with options, one key per flag; flags and environment variables take precedence
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The data directory
    #[arg(long, env = "HOLDFAST_DATA_DIR", default_value = ".holdfast", value_name = "DIR")]
    pub data_dir: PathBuf,
}

/// Options of the control plane.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Server options")]
pub struct ControlPlaneArgs {
    /// A TOML file with the OpenID providers that users can log in with
    #[arg(long, env = "HOLDFAST_PROVIDERS", value_name = "FILE")]
    pub providers: Option<PathBuf>,
    /// A host name by which users reach the API and the web console. No route gets it, and the certificate names it. Can
    /// be repeated, and must be the same on every server
    #[arg(long = "server-name", env = "HOLDFAST_SERVER_NAME", value_name = "HOST", value_delimiter = ',')]
    #[arg(value_parser = HostName::from_input)]
    pub server_names: Vec<HostName>,
    /// A host name that points at the edges, for the web console and the API with a certificate from ACME. Everyone who
    /// reaches an edge then reaches the login. No route gets it. It must be the same on every server
    #[arg(long, env = "HOLDFAST_CONSOLE_HOST", value_name = "HOST", value_parser = HostName::from_input)]
    pub console_host: Option<HostName>,
    /// The ports that routes with a port of their own can use. It must be the same on every server
    #[arg(long, value_name = "FIRST-LAST", default_value_t = limits::ROUTE_PORTS)]
    pub route_ports: PortRange,
    /// How long a node may be silent before its instances are replaced. It should be the same on every server
    #[arg(long, env = "HOLDFAST_NODE_LEASE", value_name = "DURATION", default_value_t = limits::NODE_LEASE)]
    #[arg(value_parser = node_lease)]
    pub node_lease: DurationMs,
    /// The address below which releases of Holdfast are published [default: where this release came from]
    #[arg(long, value_name = "URL", value_parser = holdfast_api::upgrades::parse_release_url)]
    pub release_url: Option<String>,
    /// Do not look for a newer release once a day
    #[arg(long)]
    pub no_release_check: bool,
    /// The network from which each new node gets a /22 for IPv4 between hosts [default: the one that the cluster has
    /// used so far; at first 10.64.0.0/12]
    #[arg(long, env = "HOLDFAST_IPV4_RANGE", value_name = "NETWORK", value_parser = Ranges::parse_ipv4)]
    #[arg(help_heading = "Network options")]
    pub ipv4_range: Option<IpPrefix>,
    /// The network from which each new node gets a /64 for its instances [default: the one that the cluster has used
    /// so far; at first fd00::/8]
    #[arg(long, env = "HOLDFAST_IPV6_RANGE", value_name = "NETWORK", value_parser = Ranges::parse_ipv6)]
    #[arg(help_heading = "Network options")]
    pub ipv6_range: Option<IpPrefix>,
    #[command(flatten)]
    pub master_key: MasterKeyArgs,
    #[command(flatten)]
    pub backups: BackupsArgs,
    #[command(flatten)]
    pub acme: AcmeArgs,
    /// A network outside of the internet that webhooks can be in; --egress-allow allows it for registries too
    #[arg(long, env = "HOLDFAST_WEBHOOK_ALLOW", value_name = "NETWORK", value_delimiter = ',')]
    #[arg(help_heading = "Egress options")]
    pub webhook_allow: Vec<Network>,
    /// The delay before a failed webhook delivery is retried; it doubles each time, up to 300 times as long
    #[arg(long, value_name = "DURATION", default_value_t = WEBHOOK_BACKOFF_MIN)]
    #[arg(help_heading = "Egress options")]
    pub webhook_again: DurationMs,
    #[command(flatten)]
    pub egress: EgressArgs,
}

fn node_lease(text: &str) -> Result<DurationMs, String> {
    let lease = text.parse::<DurationMs>().map_err(|error| error.to_string())?;
    if !(NODE_LEASE_MIN..=NODE_LEASE_MAX).contains(&lease) {
        return Err(format!("must be {NODE_LEASE_MIN} to {NODE_LEASE_MAX}"));
    }
    Ok(lease)
}

/// Where a server gets its master key.
#[derive(Clone, Debug, Default, Args)]
pub struct MasterKeyArgs {
    /// The file with the master key that encrypts secrets. It must be the same on every server. Default: master.key in
    /// the data directory, created at the first start
    #[arg(long, env = "HOLDFAST_MASTER_KEY_FILE", value_name = "FILE")]
    #[arg(conflicts_with = "master_key_command")]
    pub master_key_file: Option<PathBuf>,
    /// A shell command that prints the master key
    #[arg(long, env = "HOLDFAST_MASTER_KEY_COMMAND", value_name = "COMMAND")]
    pub master_key_command: Option<String>,
}

impl MasterKeyArgs {
    /// The configured source, if there is one.
    pub fn source(&self) -> Option<Source> {
        let file = self.master_key_file.clone().map(Source::File);
        file.or_else(|| self.master_key_command.clone().map(Source::Command))
    }
}

/// What a machine may connect to on behalf of users.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Egress options")]
pub struct EgressArgs {
    /// A network outside of the internet that webhooks, registries and login providers can be in, and that previews may
    /// connect to, as in 10.1.0.0/16. Can be repeated
    #[arg(long, env = "HOLDFAST_EGRESS_ALLOW", value_name = "NETWORK", value_delimiter = ',')]
    pub egress_allow: Vec<Network>,
    /// A TOML file with settings of registries: certificate authorities, mirrors, plain HTTP
    #[arg(long, env = "HOLDFAST_REGISTRY_CONFIG", value_name = "FILE")]
    pub registry_config: Option<PathBuf>,
    /// Registry credentials in the format of Docker's config.json, for images that operators deploy [default: the file
    /// of Docker or Podman of the current user]
    #[arg(long, env = "HOLDFAST_REGISTRY_AUTH", value_name = "FILE")]
    pub registry_auth: Option<PathBuf>,
}

impl EgressArgs {
    /// The egress policy.
    pub fn policy(&self) -> Policy {
        Policy::new(self.egress_allow.clone())
    }

    /// The registries with their settings and credentials.
    ///
    /// # Errors
    /// The configuration file is invalid.
    pub fn registries(&self) -> Result<Registries, Failure> {
        let settings = self.registry_config.as_deref().map(Settings::read).transpose();
        let settings = settings.map_err(|error| {
            let hint = "correct the file that --registry-config names, then the same command";
            Failure::usage(error.to_string(), hint)
        })?;
        let logins = self.registry_auth.clone().map_or_else(DockerConfig::of_user, DockerConfig::at);
        Ok(Registries::from(self.policy()).with(settings.unwrap_or_default(), logins))
    }
}

/// Options of an agent.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Instance options")]
pub struct InstancesArgs {
    /// The IPv4 network of the instances on this machine, as in 10.200.0.0/20 [default: a private network that this
    /// machine does not use]
    #[arg(long, env = "HOLDFAST_INSTANCE_RANGE", value_name = "NETWORK")]
    pub instance_range: Option<Ipv4Net>,
    /// The IPv6 address of an edge on another machine that may connect to the instances, unencrypted. Can be repeated
    #[arg(long = "edge", env = "HOLDFAST_EDGES", value_name = "ADDRESS", value_delimiter = ',')]
    pub edges: Vec<Ipv6Addr>,
    /// A service of a node, a server or the cloud's metadata that instances may connect to, by TCP and UDP. Can be
    /// repeated. All others are blocked
    #[arg(long = "allow-service", env = "HOLDFAST_ALLOW_SERVICE")]
    #[arg(value_name = "ADDRESS:PORT", value_delimiter = ',')]
    pub services: Vec<SocketAddr>,
    /// Send the logs of instances to syslog+tcp://HOST:PORT, syslog+tls://HOST:PORT, otlp+http://HOST:PORT or
    /// otlp+https://HOST:PORT. Can be repeated
    #[arg(long, env = "HOLDFAST_LOGS_TO", value_name = "URL", value_delimiter = ',')]
    pub logs_to: Vec<holdfast_agent::Receiver>,
    /// The guest kernel and the other files of the package holdfast-microvm
    #[arg(
        long,
        env = "HOLDFAST_MICROVM_DIR",
        value_name = "DIR",
        default_value = "/usr/lib/holdfast/microvm"
    )]
    pub microvm_dir: PathBuf,
    /// Run microVMs by software emulation instead of KVM. For trying them: it is slow, and QEMU promises no isolation
    #[arg(long)]
    pub emulate_microvms: bool,
    /// Run containers even if this machine cannot give them user namespaces. Root in a container is then root on the
    /// host. It changes nothing on a machine that can
    #[arg(long)]
    pub allow_without_user_namespaces: bool,
    /// The memory that proofs of backups, restores, imports and copies share on this machine. One app gets at most half of it
    /// [default: a quarter of the memory for instances, and at least 1Gi]
    #[arg(long, value_name = "SIZE")]
    pub job_memory: Option<holdfast_types::ByteSize>,
    /// Build no images on this machine
    #[arg(long)]
    pub no_builds: bool,
    /// The image in which images are built, with Buildah 1.43 or later and Git, or the absolute path of its files
    #[arg(
        long,
        env = "HOLDFAST_BUILDER_IMAGE",
        value_name = "REF",
        default_value = "/usr/lib/holdfast/builder"
    )]
    pub builder_image: String,
    /// The memory cap of a build. It gets less if less is left
    #[arg(long, value_name = "SIZE", default_value = "2Gi")]
    pub build_memory: holdfast_types::ByteSize,
    /// The disk space for the cache and the working files of one environment's builds
    #[arg(long, value_name = "SIZE", default_value = "16Gi")]
    pub build_cache: holdfast_types::ByteSize,
    /// The time after which a build is stopped
    #[arg(long, value_name = "DURATION", default_value = "30m")]
    pub build_timeout: holdfast_types::DurationMs,
}

/// The addresses of an edge in DNS. `up` has this flag among those of its server, and passes it to both.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Edge options")]
pub struct PublicArgs {
    /// An address at which clients reach this edge, as behind NAT or a load balancer. Can be repeated [default: the
    /// addresses of this machine's default routes]
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    pub public_address: Vec<IpAddr>,
}

/// Options of an edge.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Edge options")]
pub struct RoutingArgs {
    /// The address that accepts TLS connections, which are routed by server name
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0:443")]
    pub tls_listen: SocketAddr,
    /// The address that accepts plain HTTP, for redirects to HTTPS and for certificates. It is bound only while there
    /// is an HTTP route
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0:80")]
    pub http_listen: SocketAddr,
    /// The maximum of open connections of clients
    #[arg(long, value_name = "COUNT", default_value_t = holdfast_types::limits::EDGE_CONNECTIONS as u32, value_parser = clap::value_parser!(u32).range(1..=4_000_000))]
    pub max_connections: u32,
    /// The address that routes with a port of their own listen on
    #[arg(long, value_name = "IP", default_value = "0.0.0.0")]
    pub tcp_address: IpAddr,
    /// The address or network of a CDN or load balancer whose X-Forwarded-For, X-Forwarded-Proto and PROXY protocol
    /// headers are believed. Can be repeated. Instances and their hosts are never trusted
    #[arg(long, env = "HOLDFAST_TRUSTED_PROXIES", value_name = "NETWORK", value_delimiter = ',')]
    #[arg(value_parser = address_or_network)]
    pub trusted_proxies: Vec<IpPrefix>,
    /// The port of a TCP route at which trusted proxies send a PROXY protocol header. Can be repeated. At the ports for
    /// TLS and HTTP the header is recognized without this
    #[arg(long, value_name = "PORT", value_delimiter = ',', requires = "trusted_proxies")]
    pub proxy_protocol_ports: Vec<u16>,
    /// The address that serves the metrics of the edge
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7072")]
    pub edge_metrics: SocketAddr,
    /// Exit while open connections drain in the background, so that the next start accepts new ones without delay.
    /// For service managers that keep such processes, as systemd does with KillMode=process
    #[arg(long)]
    pub drain_in_background: bool,
}

fn address_or_network(text: &str) -> Result<IpPrefix, holdfast_types::ParseError> {
    text.trim().parse::<IpAddr>().map(IpPrefix::from).or_else(|_| text.trim().parse())
}

#[cfg(test)]
mod tests {
    use crate::{
        cli::{Cli, Command},
        roles::{Role, server::ServerArgs},
    };
    use clap::Parser as _;

    fn server(options: &str) -> Result<ServerArgs, String> {
        let line = ["holdfast", "server"].into_iter().chain(options.split_whitespace());
        match Cli::try_parse_from(line).map_err(|error| error.to_string())?.command {
            Command::Role(role) => match *role {
                Role::Server(args) => Ok(args),
                other => panic!("{other:?}"),
            },
            Command::Daily(other) => panic!("{other:?}"),
        }
    }

    #[test]
    fn backup_intervals_can_be_turned_off_and_have_defaults() {
        let backups = server("--backup-to b --backup-archive off").expect("good").control.backups;
        assert!(backups.backup_archive.0.is_none() && backups.backup_drill.0.is_some());
    }

    #[test]
    fn rejects_key_without_destination_and_invalid_interval() {
        let error = server("--backup-key-file key").expect_err("no place");
        assert!(error.contains("--backup-to"), "{error}");
        let error = server("--backup-to x --backup-drill never").expect_err("no time");
        assert!(error.contains("--backup-drill") && error.contains("off"), "{error}");
    }
}
