//! The console's own host name (`--console-host`), and its certificate from ACME.
//!
//! The leader writes its setting to the log, and orders the certificate like that of a route. Every server serves what
//! the log has. Edges only pass connections through, and never get the key.

use holdfast_domain::{
    Actor, Command,
    certificates::{Certificate, CertificateCommand, CertificateEvent, NO_ORG},
};
use holdfast_server_cluster::peer::ApiCertificates;
use holdfast_server_core::Core;
use holdfast_server_services::acme::certificate_context;
use holdfast_types::{HostName, HostPattern};
use rustls::ServerConfig;
use std::{sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// Between two looks at the state. Not woken by events: most of them are about something else.
const INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a key could not be decrypted, as without the master key.
const RETRY: Duration = Duration::from_secs(30);

/// Keeps the name in the log while this server leads, and the certificate in `tls`, until shutdown.
pub(crate) async fn run(
    core: Core,
    configured: Option<HostName>,
    tls: Option<ApiCertificates>,
    shutdown: CancellationToken,
) {
    let configured = configured.map(HostPattern::from);
    let _: Option<()> = shutdown.run_until_cancelled(follow(&core, configured.as_ref(), tls.as_ref())).await;
}

/// Records the console's `configured` host name in the log, and keeps `tls` supplied with the console's current
/// certificate. Never returns.
async fn follow(core: &Core, configured: Option<&HostPattern>, tls: Option<&ApiCertificates>) {
    let mut served = None;
    loop {
        record_name(core, configured).await;

        let current = host_and_certificate(core);
        if let Some(tls) = tls
            && current != served
        {
            let tls_config = match &current {
                Some((_, Some(certificate))) => server_config(core, certificate).await.map(Some),
                _ => Ok(None),
            };
            match tls_config {
                Ok(config) => {
                    let host = current.as_ref().map(|(host, _)| host.clone());
                    tls.set_console(host, config);
                    served = current;
                }
                Err(why) => {
                    tracing::error!(why, "the certificate of the console cannot be served");
                    tokio::time::sleep(RETRY).await;
                }
            }
        }

        holdfast_os::next_tick(INTERVAL).await;
    }
}

async fn record_name(core: &Core, host: Option<&HostPattern>) {
    if core.leads() && core.state().certificates.console.as_ref() != host {
        let event = CertificateEvent::ConsoleNamed { host: host.cloned() };
        let command = Command::Certificate(CertificateCommand::Record(event));
        if let Some(why) = core.submit(command, Actor::System, None).await.failure() {
            tracing::debug!(why, "the name of the console could not be written yet");
        }
    }
}

/// The name and its certificate, as the log has them.
fn host_and_certificate(core: &Core) -> Option<(HostName, Option<Arc<Certificate>>)> {
    let state = core.state();
    let host = state.certificates.console.as_ref()?;
    let certificate = state.certificates.chosen(NO_ORG, host).map(|stored| stored.certificate.clone());
    Some((host.exact()?, certificate))
}

async fn server_config(core: &Core, certificate: &Certificate) -> Result<ServerConfig, String> {
    let context = certificate_context(&certificate.facts.fingerprint);
    let key = core.decrypt_password(NO_ORG, &context, &certificate.sealed).await;
    let key = key.map_err(|error| error.to_string())?;
    holdfast_server_cluster::peer::ca::config_of_chain(&certificate.chain, &key)
        .map_err(|error| error.to_string())
}
