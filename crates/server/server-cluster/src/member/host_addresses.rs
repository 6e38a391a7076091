//! Records the addresses of nodes and servers in the log, while this member leads. Nodes name theirs in their leases,
//! and members are asked.

use super::{
    Cluster, PEER_HEALTH_REPORT_TIMEOUT,
    rpc_messages::{RpcRequest, RpcResponse},
};
use crate::{announcement_limit::Announcements, peer::host_of};
use holdfast_domain::{
    Actor, ClusterCommand, Command,
    hosts::{self, Host},
    overlay,
};
use holdfast_log::cluster::Member;
use holdfast_server_core::Core;
use holdfast_types::{Generation, NodeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// Interval between checks. A new address is open to instances for about this long.
const INTERVAL: Duration = Duration::from_millis(500);
/// The id under which the addresses of the log's database are recorded. No node has it.
const DATABASE: NodeId = NodeId::from_u128(0);

/// What the addresses of hosts follow from.
#[derive(PartialEq, Eq)]
struct Inputs {
    servers: BTreeMap<NodeId, Host>,
    /// Changes with the addresses and listeners in leases.
    lease_changes: u64,
    /// Changes when nodes are added, disabled, activated or removed, and with endpoints and recorded addresses.
    overlay: Generation,
    revoked_nodes: usize,
}

impl Cluster {
    /// Keeps the recorded addresses up to date until shutdown.
    pub async fn keep_addresses(self, core: Core, shutdown: CancellationToken) {
        // Each change is a new plan for every agent.
        let rate_limit = Announcements::default();
        let mut recorded_inputs = None;
        while shutdown.run_until_cancelled(holdfast_os::next_tick(INTERVAL)).await.is_some() {
            if core.leads() && !core.state().nodes.is_empty() {
                let recording = self.record_addresses(&core, &rate_limit, &mut recorded_inputs);
                shutdown.run_until_cancelled(recording).await;
            }
        }
    }

    /// Collects the current IP addresses of all servers and nodes, and records those that have changed in the log.
    /// `recorded_inputs` are those for which nothing was left to record. While they stay the same, no node is looked at.
    async fn record_addresses(
        &self,
        core: &Core,
        rate_limit: &Announcements,
        recorded_inputs: &mut Option<Inputs>,
    ) {
        let mut members = self.log().status().members;
        members.insert(self.node_id(), self.settings().member());
        let requests = members.iter().map(|(id, member)| async move {
            let host = self.addresses_of(*id, member).await;
            (*id, host)
        });
        let responses = futures_util::future::join_all(requests).await;
        let mut servers: BTreeMap<NodeId, Host> = responses.into_iter().collect();
        if let Some(database) = self.log().database() {
            servers.insert(DATABASE, Host { public: database.addresses, ..Host::default() });
        }

        let state = core.state();
        let inputs = Inputs {
            servers,
            lease_changes: core.heartbeats().address_changes(),
            overlay: overlay::generation(&state),
            revoked_nodes: state.nodes.values().filter(|node| node.is_revoked).count(),
        };
        if recorded_inputs.as_ref() == Some(&inputs) {
            return;
        }

        let (observed, now) = core.observed();
        let mut changed = hosts::changes(&state, &observed, &inputs.servers, now);
        // Before the first addresses are recorded, the passing of time can make a difference too.
        *recorded_inputs = if changed.is_empty() && state.has_recorded_hosts() { Some(inputs) } else { None };

        // Skip hosts whose addresses change too often, and nodes that still run a plan from another cluster's log.
        changed.retain(|(id, _)| {
            rate_limit.allows(*id, core.steady()) && core.foreign_plan_error(*id).is_none()
        });
        changed.truncate(hosts::CHANGES_MAX);
        if changed.is_empty() {
            return;
        }

        let command = Command::Cluster(ClusterCommand::RecordAddresses { hosts: changed.clone() });
        let outcome = core.submit(command, Actor::System, None).await;
        if let Some(why) = outcome.failure() {
            tracing::debug!(why, "the addresses of hosts are not recorded yet");
            return;
        }

        // Only changes that were recorded count towards the rate limit.
        for (id, _) in &changed {
            rate_limit.count(*id, core.steady());
        }
    }

    /// The addresses of a member: those of its interfaces if it answers, and those that it is configured with.
    async fn addresses_of(&self, id: NodeId, member: &Member) -> Host {
        let own = if id == self.node_id() {
            holdfast_os::host_addresses()
        } else {
            match self.call(id, member, &RpcRequest::Addresses, PEER_HEALTH_REPORT_TIMEOUT.into()).await {
                Ok(RpcResponse::Addresses(addresses)) => addresses,
                Ok(_) | Err(_) => BTreeSet::new(),
            }
        };
        let configured = [&member.api, &member.peer].map(|address| host_of(address).parse::<IpAddr>());
        Host { own, public: configured.into_iter().flatten().collect(), ..Host::default() }
    }
}
