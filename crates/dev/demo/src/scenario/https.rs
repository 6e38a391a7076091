//! Automatic HTTPS: a certificate is issued and renewed by Debian's `pebble`, a real ACME server.

use super::{Runtime, Scenario, TIMEOUT, heading, indent};
use holdfast_testkit::{Load, Outcome, Pebble, PebbleOptions, Platform, Target, get_blocking, wait_for};
use std::{
    path::Path,
    time::{Duration, Instant},
};

/// The host name for which the edge terminates TLS.
const HOST: &str = "www.demo.example";
/// Certificate lifetime beyond the server outage; long enough to cover the power cut that follows.
const MARGIN: Duration = Duration::from_secs(70);
/// The same with microVMs, whose slower run has no renewal.
const MARGIN_WITH_MICROVMS: Duration = Duration::from_secs(3600);

/// The certificate authority, and a client that trusts only its root.
pub struct Https {
    pebble: Pebble,
    pub target: Target,
    lifetime: Duration,
}

impl Https {
    /// Starts the CA, and configures the server to use it from its next start.
    pub fn start(dir: &Path, platform: &mut Platform, outage: Duration, runtime: Runtime) -> Outcome<Self> {
        let lifetime = outage + if runtime == Runtime::MicroVm { MARGIN_WITH_MICROVMS } else { MARGIN };
        let options =
            PebbleOptions { lifetime, ..PebbleOptions::new(platform.http_port(), platform.tls_port()) };
        let pebble = Pebble::start(dir, &options)?;
        platform.serve_with(&pebble.flags().iter().map(String::as_str).collect::<Vec<_>>());
        Ok(Self { target: Target::tls(platform.tls_port(), HOST, &pebble.root)?, pebble, lifetime })
    }

    /// Stops the CA, as a power cut would.
    pub fn stop(&mut self) {
        self.pebble.stop();
    }

    /// The certificate that the edge serves, if the client accepts it and the app answers.
    pub fn served_certificate(&self) -> Option<Vec<u8>> {
        let answer = get_blocking(&self.target, "/", Duration::from_secs(3)).ok()?;
        if answer.status == 200 { answer.certificate } else { None }
    }
}

/// The manifest's HTTP route.
pub(super) fn route() -> String {
    format!("\n[[routes]]\nhost = \"{HOST}\"\nprocess = \"web\"\nport = \"http\"\n")
}

impl Scenario {
    pub(super) fn https(&self) -> &Https {
        &self.services.as_ref().expect("only the full demo has phases with HTTPS").https
    }

    /// Waits for the first certificate. From then on the load has HTTPS clients too.
    pub(super) fn get_certificate(&mut self) -> Outcome {
        heading(&format!("{HOST} has an HTTP route, so it gets a certificate from pebble: holdfast certs"));
        wait_for("an answer over HTTPS with a certificate of pebble", TIMEOUT, || {
            self.https().served_certificate()
        })?;
        self.show_certificates()?;
        let next = self.start_load(Some(&self.https().target))?;
        let tally = self.load.replace(next).map(Load::stop).unwrap_or_default();
        self.summary.add("certificate", &tally, 0, "a certificate order does not affect traffic".to_owned());
        Ok(())
    }

    /// Waits until the server has renewed the certificate automatically.
    pub(super) fn renew_certificate(&mut self) -> Outcome {
        let lifetime = self.https().lifetime;
        heading(&format!(
            "the certificate is valid for {} s, and is renewed after two thirds of that",
            lifetime.as_secs()
        ));
        let start = Instant::now();
        let old = wait_for("the certificate", TIMEOUT, || self.https().served_certificate())?;
        wait_for("a new certificate", lifetime, || {
            self.https().served_certificate().filter(|new| *new != old)
        })?;
        println!("   the edge serves a new one after {} s", start.elapsed().as_secs());
        self.show_certificates()?;
        self.end_phase("renewal", 0, "open connections go on, and new ones get the new certificate")
    }

    fn show_certificates(&self) -> Outcome {
        println!("{}", indent(&self.platform.cli(&["certs"])?.executed()?.stdout));
        Ok(())
    }
}
