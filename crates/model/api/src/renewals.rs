//! The two ways to renew a lease: with the whole lease, or with a ping that refers to the last whole one
//! (docs/internals/hosts.md).
//!
//! A node pings only after a server has given its lease an id, which servers of version 1.0 never do.

use crate::{LeaseAnswer, delta::Update, graphs::Measurements};
use holdfast_types::{
    DurationMs, InstanceId, InstanceUsage, Timestamp,
    network::IpPrefix,
    plan::{Lease, NodeRole},
    volume::NodeVolumes,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The answer to a whole lease. To a node of version 1.0 it is a [`LeaseAnswer`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewalAnswer {
    /// What the node's role acts on.
    #[serde(flatten)]
    pub answer: LeaseAnswer,
    /// Names the lease and this answer in the next pings. Absent if the server has not kept them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_id: Option<String>,
    /// Stands for [`LeaseAnswer::instance_sources`] if the node takes deltas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sources_update: Option<SourcesUpdate>,
}

/// The networks that connections of instances may come from, in two parts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourcesUpdate {
    /// The part that all edges share: a JSON array of prefixes.
    pub shared: Update,
    /// The addresses of the edge's own machine.
    pub own: BTreeSet<IpPrefix>,
}

/// Renews a lease in which nothing but measurements has changed. The header [`crate::routes::HOLDFAST_LEASE`] names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ping {
    /// The role that sends it.
    pub role: NodeRole,
    /// The entries of [`Lease::usage`] that have changed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub usage: BTreeMap<InstanceId, InstanceUsage>,
    /// [`Lease::volumes`], if that has changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<NodeVolumes>,
    /// The samples for graphs.
    #[serde(default, skip_serializing_if = "Measurements::is_empty")]
    pub measurements: Measurements,
}

/// The answer to a [`Ping`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PingAnswer {
    /// The lease is renewed, and the last answer still holds.
    Unchanged {
        /// See [`LeaseAnswer::server_time`].
        server_time: Timestamp,
        /// See [`LeaseAnswer::renew_in`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        renew_in: Option<DurationMs>,
    },
    /// The lease is renewed, with a new answer and a new id.
    Changed(Box<RenewalAnswer>),
    /// The lease is not renewed, because this server does not know its id. The node sends the whole lease.
    UnknownLease,
}

impl Ping {
    /// The ping that turns the lease `known` into `lease`. `None` if more than measurements has changed.
    pub fn between(known: &Lease, lease: &Lease, measurements: &Measurements) -> Option<Self> {
        let mut ping = Self {
            role: lease.role,
            usage: BTreeMap::new(),
            volumes: None,
            measurements: measurements.clone(),
        };
        for (id, usage) in &lease.usage {
            if known.usage.get(id) != Some(usage) {
                ping.usage.insert(*id, *usage);
            }
        }
        if lease.volumes != known.volumes {
            ping.volumes.clone_from(&lease.volumes);
        }

        // This is what the server will do. So a field that is added to leases needs no code here.
        let mut result = known.clone();
        ping.apply_to(&mut result);
        if result == *lease { Some(ping) } else { None }
    }

    /// Updates the measurements of a lease. It adds no instance, so pings cannot make a kept lease grow.
    pub fn apply_to(&self, lease: &mut Lease) {
        for (id, usage) in &self.usage {
            if let Some(known) = lease.usage.get_mut(id) {
                *known = *usage;
            }
        }
        if self.volumes.is_some() {
            lease.volumes.clone_from(&self.volumes);
        }
    }
}
