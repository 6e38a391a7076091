//! Certificates of the hosts of HTTP routes. From the log, so that all members report the same.

use super::Page;
use holdfast_api::CertificateState;
use holdfast_domain::certificates::NO_ORG;
use holdfast_resources_apps::certificates::state_of;
use holdfast_server_http::ApiState;
use holdfast_types::{HostPattern, OrgId};

pub(crate) fn figures(http: &ApiState, page: &mut Page) {
    let state = http.core.state();
    let now = http.core.now();
    let stored = &state.certificates;
    // Without ACME the console is served with the server's own certificate.
    let is_counted = |(org, _): &(OrgId, &HostPattern)| *org != NO_ORG || http.acme.is_on();
    let states: Vec<_> = state
        .https_hosts()
        .filter(is_counted)
        .map(|(org, host)| state_of(stored.chosen(org, host), now))
        .collect();
    let counted = CertificateState::ALL.into_iter().filter(|state| *state != CertificateState::Unused);
    let counts = counted.map(|state| (state.as_str(), states.iter().filter(|is| **is == state).count()));
    let help = "Hosts of HTTP routes, by the state of their certificate.";
    page.by("certificate_hosts", "gauge", help, "state", counts);
    let first = state.in_use().map(|(.., certificate)| certificate.facts().not_after).min();
    let left = first.map_or("+Inf".to_owned(), |end| (end.since(now).as_ms() / 1000).to_string());
    page.gauge(
        "certificate_left_seconds",
        "Seconds until the first served certificate expires; +Inf if there is none.",
        left,
    );
    let failed = stored.renewals.iter().filter(|(_, renewal)| renewal.failure().is_some());
    let failing = failed.filter(|((org, host), _)| http.acme.is_on() && state.needs_acme(*org, host)).count();
    page.gauge("certificate_orders_failing", "Hosts whose last order has failed.", failing);
}
