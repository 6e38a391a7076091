//! How an edge passes access logs to the agent of an instance.
//!
//! The agent listens on an abstract Unix socket. Such a socket belongs to a network namespace, so instances cannot
//! reach it, and both sides require that the other is root. Each batch has a connection of its own: the edge sends
//! entries and closes its sending side; the agent answers with the number of lines that it could not store, as a
//! big-endian `u32`.

use crate::InstanceId;
use std::{io::Write as _, net::Ipv6Addr};

/// The network of the node that has the instance with this address.
pub fn node_network(instance: Ipv6Addr) -> u64 {
    (instance.to_bits() >> 64) as u64
}

/// The socket of the agent with this network. The name contains the version of the format.
pub fn socket(network: u64) -> String {
    format!("\0holdfast-access-log-1-{network:016x}")
}

/// Adds an entry to a batch: the instance, a space, and the text up to its first newline.
pub fn push(batch: &mut Vec<u8>, instance: InstanceId, text: &str) {
    let line = text.split('\n').next().unwrap_or_default();
    writeln!(batch, "{instance} {line}").expect("a vector takes everything");
}

/// The entries of a batch. One without an end is left out.
pub fn entries(batch: &str) -> impl Iterator<Item = (InstanceId, &str)> {
    batch.split_inclusive('\n').filter_map(|entry| {
        let (instance, line) = entry.strip_suffix('\n')?.split_once(' ')?;
        Some((instance.parse().ok()?, line))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newline_in_text_cannot_inject_entry() {
        let one = InstanceId::from_u128(1);
        let other = InstanceId::from_u128(2);
        let mut batch = Vec::new();
        push(&mut batch, one, &format!("GET /\n{other} second line"));
        let batch = String::from_utf8(batch).expect("text") + &format!("{other} cut o");
        assert_eq!(entries(&batch).collect::<Vec<_>>(), [(one, "GET /")]);
    }
}
