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
        for address in status.wanted(name) {
            records.push(Record { name: &name.name, ttl, kind: record_type(address), address });
        }
    }
    records
}

/// `A` or `AAAA`.
pub const fn record_type(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "A" } else { "AAAA" }
}

/// Returns notes about the edges and host names that get no DNS record, and about addresses that may be wrong.
fn notes(status: &DnsStatus) -> Vec<String> {
    if status.names.is_empty() {
        return vec!["no route has a host that needs a record".to_owned()];
    }

    let mut notes = Vec::new();
    for edge in &status.edges {
        let node = &edge.node;
        let private_address = edge.addresses.iter().find(|address| holdfast_egress::is_inside(**address));
        if !edge.online {
            notes.push(format!("edge {node} is offline, and is left out"));
        } else if let Some(address) = private_address {
            notes.push(format!(
                "{address} of edge {node} is a private address; behind NAT, start the edge with --public-address"
            ));
        } else if edge.addresses.is_empty() {
            notes.push(format!(
                "Holdfast does not know the public IP address of {node}. Set public-address in its settings, such as \
                 /etc/holdfast/up.toml, or start it with --public-address."
            ));
        }
    }

    for name in &status.names {
        let has_records = !status.wanted(name).is_empty();
        let allows_ipv4 = name.ipv4;
        let what = match (has_records, allows_ipv4) {
            (false, true) => "gets no record, because Holdfast does not know a public IP address",
            (false, false) => "gets no record: it has ipv4 = false, and no edge has an IPv6 address",
            (true, false) => "has ipv4 = false: clients without IPv6 cannot connect",
            (true, true) => continue,
        };
        notes.push(format!("{} {what}", name.name));
    }
    notes
}
