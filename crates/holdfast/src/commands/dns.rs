//! `dns`: the records that lead the hosts of all routes to all edges.

use crate::{context::Context, failure::Failure, output};
use holdfast_api::{DnsStatus, routes};
use holdfast_types::{DurationMs, HostPattern};
use serde::Serialize;
use std::net::IpAddr;

/// The time to live that `holdfast dns` proposes: so long clients keep trying an edge that was removed.
const DNS_TTL: DurationMs = DurationMs::from_secs(60);

/// A resource record.
#[derive(Debug, Serialize)]
struct Record<'a> {
    name: &'a HostPattern,
    ttl: u64,
    #[serde(rename = "type")]
    kind: &'static str,
    address: IpAddr,
}

/// Prints the records as lines of a zone file.
pub async fn run(context: &Context) -> Result<(), Failure> {
    let status = context.read(routes::DNS, &[&context.org]).await?;
    let records = records(&status);
    context.form.print(&records, || {
        for Record { name, ttl, kind, address } in &records {
            output::line(&format!("{name}. {ttl} IN {kind} {address}"));
        }
    });
    // Also with --json: a script that replaces records should not remove an edge unnoticed.
    notes(&status).iter().for_each(|note| output::note(&format!("note: {note}")));
    Ok(())
}

fn records(status: &DnsStatus) -> Vec<Record<'_>> {
    let ttl = DNS_TTL.as_ms() / 1000;
    let mut records = Vec::new();
    for name in &status.names {
        let record = |address: IpAddr| Record { name: &name.name, ttl, kind: record_type(address), address };
        records.extend(status.wanted(name).into_iter().map(record));
    }
    records
}

/// `A` or `AAAA`.
pub const fn record_type(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "A" } else { "AAAA" }
}

/// What the records leave out, and what may be wrong with them.
fn notes(status: &DnsStatus) -> Vec<String> {
    if status.names.is_empty() {
        return vec!["no route has a host that needs a record".to_owned()];
    }
    let mut notes = Vec::new();
    for edge in &status.edges {
        let node = &edge.node;
        let private = edge.addresses.iter().find(|address| holdfast_egress::is_inside(**address));
        notes.extend(match private {
            _ if !edge.online => Some(format!("edge {node} is offline, and is left out")),
            Some(address) => Some(format!(
                "{address} of edge {node} is a private address; behind NAT, start the edge with --public-address"
            )),
            None if edge.addresses.is_empty() => Some(format!(
                "Holdfast does not know the public IP address of {node}. Set public-address in its settings, such as \
                 /etc/holdfast/up.toml, or start it with --public-address."
            )),
            None => None,
        });
    }
    for name in &status.names {
        let what = match (status.wanted(name).is_empty(), name.ipv4) {
            (true, true) => "gets no record, because Holdfast does not know a public IP address",
            (true, false) => "gets no record: it has ipv4 = false, and no edge has an IPv6 address",
            (false, false) => "has ipv4 = false: clients without IPv6 cannot connect",
            (false, true) => continue,
        };
        notes.push(format!("{} {what}", name.name));
    }
    notes
}
