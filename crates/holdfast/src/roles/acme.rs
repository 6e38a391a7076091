//! The options of a server for certificates from an ACME server.

use crate::{failure::Failure, files};
use clap::Args;
use holdfast_server::acme::{Acme, Config, ExternalAccount, LETS_ENCRYPT};
use holdfast_types::{HostName, limits};
use std::{
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

/// Which CA is asked for certificates, and how.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Certificate options")]
pub struct AcmeArgs {
    /// The ACME directory of the CA for the hosts of HTTP routes, or off. It must be the same on every server. Ordering a
    /// certificate accepts the CA's terms of service
    #[arg(long, env = "HOLDFAST_ACME_DIRECTORY", value_name = "URL", default_value = LETS_ENCRYPT)]
    pub acme_directory: String,
    /// The contact address of the account at the CA
    #[arg(long, value_name = "ADDRESS")]
    pub acme_email: Option<String>,
    /// Root certificates in PEM that the ACME directory is trusted by, besides those of the system
    #[arg(long, value_name = "FILE")]
    pub acme_ca_file: Option<PathBuf>,
    /// The key id of an external account binding, if the CA requires one
    #[arg(long, value_name = "ID", requires = "acme_eab_key_file")]
    pub acme_eab_kid: Option<String>,
    /// The file with the HMAC key of the external account binding, in base64url
    #[arg(long, value_name = "FILE", requires = "acme_eab_kid")]
    pub acme_eab_key_file: Option<PathBuf>,
    /// A program that sets TXT records, for wildcards and for names that do not lead to an edge; it is run as: PROGRAM
    /// present|cleanup NAME VALUE
    #[arg(long, value_name = "PROGRAM")]
    pub acme_dns_command: Option<PathBuf>,
    /// A domain in which that program is run for the routes of everyone, not only for those that an operator of the
    /// cluster has added. Can be repeated
    #[arg(long, value_name = "DOMAIN", value_delimiter = ',', value_parser = HostName::from_input)]
    pub acme_dns_allow: Vec<HostName>,
    /// The DNS server for resolving names, as in 192.0.2.53:53 [default: the resolver of the system]
    #[arg(long, value_name = "ADDRESS")]
    pub acme_resolver: Option<SocketAddr>,
    /// An address that leads to the edges from outside, as behind NAT or a load balancer. Can be repeated
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    pub public_address: Vec<IpAddr>,
}

impl AcmeArgs {
    /// The client, checked as far as possible without asking the CA.
    ///
    /// # Errors
    /// An option cannot be used.
    pub fn client(self) -> Result<Acme, Failure> {
        if self.acme_directory == "off" {
            return Ok(Acme::off(self.acme_resolver));
        }

        let key = self.acme_eab_key_file.as_deref().map(read_eab_key).transpose()?;
        let external_account = match (self.acme_eab_kid, key) {
            (Some(kid), Some(key)) => Some(ExternalAccount { kid, key }),
            _ => None,
        };

        let config = Config {
            email: self.acme_email,
            ca_file: self.acme_ca_file,
            external_account,
            dns_command: self.acme_dns_command,
            dns_allow: self.acme_dns_allow,
            resolver: self.acme_resolver,
            ..Config::new(self.acme_directory)
        };
        Acme::new(config, self.public_address).map_err(|error| unusable(error.to_string()))
    }
}

fn read_eab_key(file: &Path) -> Result<String, Failure> {
    files::read_text(file, limits::KEY_PEM_BYTES as u64)
        .map_err(|error| unusable(format!("--acme-eab-key-file {}: {error}", file.display())))
}

fn unusable(what: String) -> Failure {
    Failure::usage(what, "holdfast server --help describes the --acme-… options")
}
