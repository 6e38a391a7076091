//! Which names can get a certificate: reserved names never do from a public CA, and others need DNS-01 or an edge.

use crate::{Config, Edges, Wanted, rate_limit::base};
use holdfast_types::HostName;

/// Top-level domains for which no public CA issues (RFC 2606, RFC 6762, RFC 8375, and ICANN's `.internal`).
const PRIVATE_TOP_LEVEL_DOMAINS: [&str; 7] =
    ["test", "example", "localhost", "invalid", "internal", "local", "arpa"];

/// Advice for a name that the DNS command may not be run for.
pub(crate) const NOT_APPROVED: &str = "DNS-01 is only for routes that an operator of the cluster has added, and for \
    domains that the servers name with --acme-dns-allow";

/// Whether the DNS command may be run for a name.
pub(crate) fn may_use_dns(config: &Config, wanted: &Wanted) -> bool {
    let is_in_allowed_domain = config.dns_allow.iter().any(|domain| is_in_domain(base(&wanted.name), domain));

    // A wildcard that has a certificate was allowed once, and has no other way to be renewed.
    let is_wildcard_renewal = wanted.name.wildcard_parent().is_some() && wanted.certificate.is_some();
    config.dns_command.is_some() && (wanted.is_approved || is_wildcard_renewal || is_in_allowed_domain)
}

fn is_in_domain(name: &str, domain: &HostName) -> bool {
    let Some(labels) = name.strip_suffix(domain.as_str()) else { return false };
    labels.is_empty() || labels.ends_with('.')
}

/// Checks whether the server is set up to order a certificate for a name. If it is not, returns a message that tells
/// the user what is missing.
pub(crate) fn missing_setup(config: &Config, edges: &Edges, wanted: &Wanted) -> Option<String> {
    let name = &wanted.name;
    let top_level_domain = name.as_str().rsplit_once('.').map(|(_, last_label)| last_label);
    let is_private_name = top_level_domain.is_none_or(|domain| PRIVATE_TOP_LEVEL_DOMAINS.contains(&domain));
    let is_public_ca = config.directory.contains(".api.letsencrypt.org/");
    let is_wildcard = name.wildcard_parent().is_some();
    let is_edge_listening = edges.http_port.is_some() || edges.tls_port.is_some();

    if is_public_ca && is_private_name {
        // Only the console's name has no owner. Uploaded certificates belong to orgs, so the console cannot use one.
        let advice = if wanted.owner.is_some() {
            "upload a certificate for it"
        } else {
            "give --console-host a public name"
        };
        Some(format!(
            "{name} is not a public name, so Let's Encrypt is not asked; {advice}, or start \
             the server with --acme-directory of a private CA"
        ))
    } else if is_wildcard && config.dns_command.is_none() {
        Some(format!(
            "{name} is a wildcard, which a CA validates only by DNS; start the server with --acme-dns-command, \
             or upload a certificate for it"
        ))
    } else if is_wildcard && !may_use_dns(config, wanted) {
        Some(format!("{name} is a wildcard, which a CA validates only by DNS; {NOT_APPROVED}"))
    } else if !is_wildcard && !is_edge_listening {
        Some("no edge is listening, so the CA could not validate the name; start an edge".to_owned())
    } else {
        None
    }
}
