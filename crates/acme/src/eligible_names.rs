//! Which names can get a certificate: reserved names never do from a public CA, and others need DNS-01 or an edge.

use crate::{Config, Edges};
use holdfast_types::HostPattern;

/// Top-level domains for which no public CA issues (RFC 2606, RFC 6762, RFC 8375, and ICANN's `.internal`).
const RESERVED: [&str; 7] = ["test", "example", "localhost", "invalid", "internal", "local", "arpa"];

/// Why the CA is not asked for this name, with advice.
pub(crate) fn lacks_setup(config: &Config, edges: &Edges, name: &HostPattern) -> Option<String> {
    let top = name.as_str().rsplit_once('.').map(|(_, top)| top);
    let is_public_ca = config.directory.contains(".api.letsencrypt.org/");
    let is_wildcard = name.wildcard_parent().is_some();
    if is_public_ca && top.is_none_or(|top| RESERVED.contains(&top)) {
        Some(format!(
            "{name} is not a public name, so Let's Encrypt is not asked; upload a certificate for it, or start \
             the server with --acme-directory of a private CA"
        ))
    } else if is_wildcard && config.dns_command.is_none() {
        Some(format!(
            "{name} is a wildcard, which a CA validates only by DNS; start the server with --acme-dns-command, \
             or upload a certificate for it"
        ))
    } else if !is_wildcard && edges.http_port.or(edges.tls_port).is_none() {
        Some("no edge is listening, so the CA could not validate the name; start an edge".to_owned())
    } else {
        None
    }
}
