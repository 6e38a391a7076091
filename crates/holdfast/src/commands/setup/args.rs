//! The options of `setup`.

use crate::{
    args::{
        YesArgs,
        declarations::{Mode, Uses},
    },
    failure::Failure,
    node_names::{MachineRole, parse_role},
};
use clap::Args;
use holdfast_types::{HostName, Name, upgrade::ProgramVersion};
use std::{net::IpAddr, path::PathBuf};

#[derive(Debug, Args)]
pub struct SetupArgs {
    /// The server, as you name it to ssh: root@203.0.113.7, or a user who may run sudo
    #[arg(value_name = "[USER@]HOST", required_unless_present = "local")]
    pub destination: Option<String>,
    /// Further packages, as a shell makes them of `--package *.deb`
    #[arg(hide = true)]
    more_packages: Vec<PathBuf>,
    /// Set up the machine that this command runs on
    #[arg(long, conflicts_with_all = ["port", "identity", "ssh_options"])]
    pub local: bool,
    /// Add the machine to the cluster that you are logged in to
    #[arg(long, conflicts_with_all = ["domain", "wildcard_dns", "backups", "user", "release"])]
    #[arg(add = Mode(Uses::LOCAL | Uses::CONNECTION))]
    pub join: bool,
    /// Only check the machine, and change nothing
    #[arg(long)]
    pub check: bool,
    #[command(flatten)]
    pub yes: YesArgs,
    /// Give apps names below this domain, as in apps.example.com
    #[arg(long, value_parser = HostName::from_input)]
    pub domain: Option<HostName>,
    /// Give apps names below sslip.io, a public service that resolves them to the server's address
    #[arg(long, conflicts_with = "domain")]
    pub wildcard_dns: bool,
    /// Turn on backups to s3://BUCKET/PREFIX, with the usual AWS_… variables, or to a directory on the server
    #[arg(long, value_name = "URL")]
    pub backups: Option<String>,
    /// The name of the owner, who can log in to the console [default: your user name here]
    #[arg(long, value_name = "NAME")]
    pub user: Option<Name>,
    /// What a joining machine runs: server, agent, edge [default: agent,edge]
    #[arg(long, value_name = "ROLES", value_delimiter = ',', value_parser = parse_role, requires = "join")]
    pub roles: Vec<MachineRole>,
    /// The name of the machine in the cluster [default: its host name]
    #[arg(long)]
    pub name: Option<Name>,
    /// The address at which visitors reach the machine [default: the one that ssh connects to]
    #[arg(long, value_name = "IP")]
    pub public_address: Option<IpAddr>,
    /// Leave ports 80 and 443 to a web server on the machine, such as nginx, which passes requests on
    #[arg(long)]
    pub behind_proxy: bool,
    /// Add no rules to ufw, firewalld or Docker's firewall
    #[arg(long)]
    pub no_firewall_rules: bool,
    /// Install these packages instead of a release, without checking a signature
    #[arg(long = "package", value_name = "FILE", help_heading = "Package options")]
    pub packages: Vec<PathBuf>,
    /// The release to install [default: the newest]
    #[arg(
        long,
        alias = "version",
        value_name = "VERSION",
        conflicts_with = "packages",
        help_heading = "Package options"
    )]
    pub release: Option<ProgramVersion>,
    /// The address below which releases are published, also for later upgrades
    #[arg(long, env = "HOLDFAST_RELEASE_URL", value_name = "URL", help_heading = "Package options")]
    pub release_url: Option<String>,
    /// A public SSH key whose releases the machine trusts, also in later upgrades
    #[arg(long, value_name = "FILE", help_heading = "Package options")]
    pub release_key: Option<PathBuf>,
    /// The port of the SSH server
    #[arg(long, short, help_heading = "SSH options")]
    pub port: Option<u16>,
    /// The private key to log in with
    #[arg(long, short, value_name = "FILE", help_heading = "SSH options")]
    pub identity: Option<PathBuf>,
    /// An option for ssh, as in ProxyJump=bastion. Can be repeated
    #[arg(long = "ssh-option", short = 'o', value_name = "OPTION", help_heading = "SSH options")]
    pub ssh_options: Vec<String>,
}

impl SetupArgs {
    /// Tells the machine from the packages among the arguments without a flag, which may come in any order.
    pub fn with_sorted_positionals(mut self) -> Result<Self, Failure> {
        let mut words = Vec::from_iter(self.destination.take().map(PathBuf::from));
        words.append(&mut self.more_packages);

        let has_package_flag = !self.packages.is_empty();
        let (packages, machines): (Vec<_>, Vec<_>) =
            words.into_iter().partition(|word| has_package_flag && word.extension() == Some("deb".as_ref()));
        if machines.len() + usize::from(self.local) != 1 {
            return Err(Failure::usage("name exactly one machine", "holdfast setup root@HOST"));
        }

        self.packages.extend(packages);
        self.destination = machines.first().map(|machine| machine.to_string_lossy().into_owned());
        Ok(self)
    }
}
