//! `holdfast certs`: certificates for the hosts of HTTP routes.

use super::{
    confirm::{OptionalReasonArgs, quoted},
    delete, write_progress,
};
use crate::{args::declarations::Uses, context::Context, failure::Failure, files};
use clap::Subcommand;
use holdfast_api::{CertificateRequest, SecretText, routes};
use holdfast_types::HostPattern;
use std::path::{Path, PathBuf};

/// Bytes of a file that `holdfast certs upload` reads.
const CERTIFICATE_FILE_BYTES: usize = 64 << 10;

#[derive(Debug, Subcommand)]
pub enum CertsVerb {
    /// List the names of the org with their certificates
    #[command(add = Uses::READ | Uses::ORG)]
    List,
    /// Upload a certificate of your own; it is served for the hosts that it covers, and is not renewed
    #[command(add = Uses::WRITE | Uses::ORG)]
    Upload {
        /// The certificate, then its issuers, in PEM
        #[arg(long, value_name = "FILE")]
        cert: PathBuf,
        /// Its private key, in PEM, without a password
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
    },
    /// Order a certificate now, as far as the rate limits of the CA allow
    #[command(add = Uses::WRITE | Uses::ORG)]
    Renew {
        /// The host of a route
        name: HostPattern,
    },
    /// Delete a certificate and its key
    #[command(add = Uses::WRITE | Uses::ORG)]
    Delete {
        /// A name in the certificate
        name: HostPattern,
        #[command(flatten)]
        why: OptionalReasonArgs,
    },
}

/// Runs `certs`.
pub async fn run(context: &Context, verb: Option<CertsVerb>) -> Result<(), Failure> {
    let org = &context.org;
    let done = match verb.unwrap_or(CertsVerb::List) {
        CertsVerb::List => return context.list(routes::CERTIFICATES, &[org]).await,
        CertsVerb::Delete { name, why } => {
            let command = format!("certs delete {} --org {org}", quoted(name.as_str()));
            return delete::run(context, &command, routes::CERTIFICATE_DELETE, &[org, &name], why).await;
        }
        CertsVerb::Upload { cert, key } => {
            let request = CertificateRequest { chain: pem(&cert)?, key: pem(&key)? };
            context.write(routes::CERTIFICATE_UPLOAD, &[org], &request).await?
        }
        CertsVerb::Renew { name } => context.write(routes::CERTIFICATE_RENEW, &[org, &name], &()).await?,
    };
    write_progress::print_receipt(context, done).await
}

fn pem(file: &Path) -> Result<SecretText, Failure> {
    let text = files::read_text(file, CERTIFICATE_FILE_BYTES as u64);
    text.map(SecretText::new).map_err(|error| {
        let what = format!("{} cannot be read as PEM: {error}", file.display());
        Failure::usage(what, "holdfast certs upload --cert fullchain.pem --key privkey.pem")
    })
}
