//! Certificates of the hosts of HTTP routes. From the log, so that all members report the same.

use super::{Page, or_infinity};
use holdfast_api::CertificateState;
use holdfast_domain::certificates::NO_ORG;
use holdfast_resources_apps::certificates::state_of;
use holdfast_server_http::ApiState;

/// Writes the metrics of certificates: their states, the first expiry, and failing ACME orders.
pub(crate) fn figures(http: &ApiState, page: &mut Page) {
    let state = http.core.state();
    let now = http.core.now();
    let stored = &state.certificates;

    let mut host_states = Vec::new();
    for (org, host) in state.https_hosts() {
        // The console's host belongs to no org. It is counted only if ACME is on, because it otherwise uses the
        // server's own certificate.
        let is_console = org == NO_ORG;
        if !is_console || http.acme.is_on() {
            host_states.push(state_of(stored.chosen(org, host), now));
        }
    }

    let mut counts = Vec::new();
    for variant in CertificateState::ALL {
        if variant != CertificateState::Unused {
            let count = host_states.iter().filter(|host_state| **host_state == variant).count();
            counts.push((variant.as_str(), count));
        }
    }
    let help = "Hosts of HTTP routes, by the state of their certificate.";
    page.by("certificate_hosts", "gauge", help, "state", counts);

    let served_certificates = state.certificates_in_use().map(|(_org, _host, certificate)| certificate);
    let first_expiry = served_certificates.map(|certificate| certificate.facts().not_after).min();
    let seconds_left = first_expiry.map(|expiry| expiry.since(now).as_ms() / 1000);
    page.gauge(
        "certificate_left_seconds",
        "Seconds until the first served certificate expires; +Inf if there is none.",
        or_infinity(seconds_left),
    );

    let mut failing = 0_usize;
    for ((org, host), renewal) in &stored.renewals {
        // A stored failure counts only while the host still gets its certificate by ACME.
        if renewal.failure().is_some() && http.acme.is_on() && state.needs_acme(*org, host) {
            failing += 1;
        }
    }
    page.gauge("certificate_orders_failing", "Hosts whose last order has failed.", failing);
}
