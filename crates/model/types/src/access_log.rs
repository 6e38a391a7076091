//! How an edge passes access logs to the agent of an instance.
//!
//! The agent listens on an abstract Unix socket. Such a socket belongs to a network namespace, so instances cannot
//! reach it, and both sides require that the other is root. Each batch has a connection of its own: the edge sends
//! entries and closes its sending side; the agent answers with the number of lines that it could not store, as a
//! big-endian `u32`.

use crate::{EnvId, InstanceId};
use std::{fmt, io::Write as _, net::Ipv6Addr};

/// In place of a network, this names the agent of the edge's own machine. It takes the entries of environments.
pub const LOCAL_AGENT: u64 = 0;

/// The log that an entry is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Recipient {
    /// The log of this instance.
    Instance(InstanceId),
    /// The route has no ready instance, so the agent chooses one of the logs of this environment.
    Env(EnvId),
}

impl Recipient {
    fn parse(text: &str) -> Option<Self> {
        match text.parse() {
            Ok(instance) => Some(Self::Instance(instance)),
            Err(_) => text.parse().ok().map(Self::Env),
        }
    }
}

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Instance(id) => id.fmt(f),
            Self::Env(id) => id.fmt(f),
        }
    }
}

/// The network of the node that has the instance with this address.
pub fn node_network(instance: Ipv6Addr) -> u64 {
    (instance.to_bits() >> 64) as u64
}

/// The socket of the agent with this network. The name contains the version of the format.
pub fn socket(network: u64) -> String {
    format!("\0holdfast-access-log-1-{network:016x}")
}

/// Adds an entry to a batch: the recipient, a space, and the text up to its first newline.
pub fn push(batch: &mut Vec<u8>, recipient: Recipient, text: &str) {
    let line = text.split('\n').next().unwrap_or_default();
    writeln!(batch, "{recipient} {line}").expect("a vector takes everything");
}

/// The entries of a batch. One without an end is left out.
pub fn entries(batch: &str) -> impl Iterator<Item = (Recipient, &str)> {
    batch.split_inclusive('\n').filter_map(|entry| {
        let (recipient, line) = entry.strip_suffix('\n')?.split_once(' ')?;
        Some((Recipient::parse(recipient)?, line))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newline_in_text_cannot_inject_entry() {
        let one = Recipient::Env(EnvId::from_u128(1));
        let other = InstanceId::from_u128(2);
        let mut batch = Vec::new();
        push(&mut batch, one, &format!("GET /\n{other} second line"));
        let batch = String::from_utf8(batch).expect("text") + &format!("{other} cut o");
        assert_eq!(entries(&batch).collect::<Vec<_>>(), [(one, "GET /")]);
    }
}
