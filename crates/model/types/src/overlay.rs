//! The overlay network: what a node announces about its WireGuard interface, and the plan of its peers.

use crate::{Generation, Name, NodeId, plan::NodeRole};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, Ipv6Addr, SocketAddr},
};

/// A public key of WireGuard: 32 bytes in base64, as `wg` prints it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct PublicKey(String);

crate::text_values::plain_schema!(PublicKey, "WireGuard public key", "string");

impl TryFrom<String> for PublicKey {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        match text.as_bytes() {
            // The last digit has two unused bits. `wg` refuses a whole configuration if they are set in one key.
            [digits @ .., last, b'=']
                if digits.len() == 42
                    && digits.iter().all(|digit| digit.is_ascii_alphanumeric() || b"+/".contains(digit))
                    && b"AEIMQUYcgkosw048".contains(last) =>
            {
                Ok(Self(text))
            }
            _ => Err("a WireGuard key is 32 bytes in base64"),
        }
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// How other nodes reach a node. Stored in events: its shape must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Announcement {
    pub key: PublicKey,
    /// The host's UDP address. Behind NAT this is a private address, and peers learn the real one from its packets.
    pub endpoint: SocketAddr,
    /// A hash of its machine id. It tells nodes on one machine from machines with the same private address.
    pub machine: u32,
}

/// A node in the overlay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub name: Name,
    /// The peer's own address in the overlay, which is `PREFIX::1`.
    pub address: Ipv6Addr,
    /// The networks that are routed to it, in CIDR notation.
    pub prefixes: Vec<String>,
    /// The key and endpoint of the peer, once it has announced them.
    pub announced: Option<Announcement>,
    /// Other addresses of its host, which are tried while the link is down. They are not verified.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_addresses: Vec<IpAddr>,
}

/// Everything a node needs to set up its tunnel. It changes with nodes, not with deploys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlayPlan {
    /// The node that it is for.
    pub node: NodeId,
    /// The role of that node which runs the overlay: the agent, if it has one.
    pub role: NodeRole,
    /// The identity of the log that it was made from.
    pub cluster: String,
    /// The generation of that log's last adoption; zero if there was none.
    pub adopted: Generation,
    pub generation: Generation,
    /// The node itself, as its peers know it.
    pub own: Peer,
    /// Whether the node is to replace its key.
    pub is_key_retired: bool,
    /// Every other node is a peer.
    pub peers: BTreeMap<NodeId, Peer>,
}

/// What the overlay plans of all enabled nodes are made from. It is the same for all of them, so a server makes it once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlayDirectory {
    /// See [`OverlayPlan::cluster`].
    pub cluster: String,
    /// See [`OverlayPlan::adopted`].
    pub adopted: Generation,
    pub generation: Generation,
    pub members: BTreeMap<NodeId, OverlayMember>,
}

/// A node in the directory of the overlay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlayMember {
    /// See [`OverlayPlan::role`].
    pub role: NodeRole,
    /// Whether the node is to replace its key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_key_retired: bool,
    pub peer: Peer,
}

impl OverlayDirectory {
    /// The plan of one member, whose peers are all the others. `None` if the node is no member.
    pub fn into_plan(mut self, node: NodeId) -> Option<OverlayPlan> {
        let OverlayMember { role, is_key_retired, peer: own } = self.members.remove(&node)?;
        let Self { cluster, adopted, generation, members } = self;
        let peers = members.into_iter().map(|(id, member)| (id, member.peer)).collect();
        Some(OverlayPlan { node, role, cluster, adopted, generation, own, is_key_retired, peers })
    }
}

impl OverlayPlan {
    /// Whether it may replace `held`: it is a newer plan of the same log, or of a log that has adopted the nodes since.
    pub fn follows(&self, held: &Self) -> bool {
        let is_newer =
            self.cluster == held.cluster && self.adopted == held.adopted && self.generation > held.generation;
        self.node == held.node && (is_newer || self.adopted > held.adopted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_format_matches_wireguard() {
        let parse = |end: &str| PublicKey::try_from(format!("{}{end}", "a+/9".repeat(10)));
        assert!(parse("zzQ=").is_ok());
        for end in ["zzR=", "zzQ", "zzzQ=", "z\nQ=", "z Q=", "zzQQ"] {
            assert!(parse(end).is_err(), "{end:?}");
        }
    }

    #[test]
    fn plan_is_monotonic_and_switches_log_only_after_adoption() {
        let name: Name = "one".parse().expect("a name");
        let plan = |cluster: &str, adopted, generation| OverlayPlan {
            node: NodeId::from_u128(1),
            role: NodeRole::Agent,
            cluster: cluster.into(),
            adopted: Generation::new(adopted),
            generation: Generation::new(generation),
            own: Peer {
                name: name.clone(),
                address: Ipv6Addr::LOCALHOST,
                prefixes: vec![],
                announced: None,
                other_addresses: vec![],
            },
            is_key_retired: false,
            peers: BTreeMap::new(),
        };
        let held = plan("a", 5, 20);
        assert!(plan("a", 5, 21).follows(&held) && plan("b", 15, 15).follows(&held));
        for refused in [plan("a", 5, 19), plan("a", 5, 20), plan("b", 5, 90), plan("a", 0, 90)] {
            assert!(!refused.follows(&held), "{refused:?}");
        }
    }
}
