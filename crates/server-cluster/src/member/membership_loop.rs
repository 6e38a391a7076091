//! Drives the changes of membership while this member leads, and tells the others when its address has changed.

use super::{
    Cluster, PEER_HEALTH_REPORT_TIMEOUT,
    rpc_messages::{RpcRequest, RpcResponse},
};
use crate::peer::host_of;
use holdfast_domain::NewMember;
use holdfast_server_core::{
    Core,
    membership::{Hold, MembershipInput, declared, reconcile_members},
};
use holdfast_types::{EventId, HostName, NodeId};
use std::{collections::BTreeMap, time::Duration};
use tokio_util::sync::CancellationToken;

/// Maximum time between two passes.
const TICK: Duration = Duration::from_millis(500);
/// The maximum time between two passes while a learner starts.
const STARTING_TICK: Duration = Duration::from_millis(100);

impl Cluster {
    /// Adapts the consensus membership while this member leads, and reserves the names of the members and those that
    /// are `configured` here, until shutdown.
    pub async fn keep_members(self, core: Core, configured: Vec<HostName>, shutdown: CancellationToken) {
        let mut changes = core.relevant_changes();
        while !shutdown.is_cancelled() {
            self.reserve_names(&core, &configured);
            let mut progressed = false;
            let mut tick = TICK;
            if core.leads() {
                let reconcile = async {
                    let input = self.membership_input(self.held_learners(&core).await);
                    if input.held.values().any(|hold| *hold == Hold::Silent) {
                        tick = STARTING_TICK;
                    }
                    reconcile_members(self.log(), &core, &input).await
                };
                match shutdown.run_until_cancelled(reconcile).await {
                    Some(made) => progressed = made,
                    None => return,
                }
            } else if shutdown.run_until_cancelled(announce_address(&self)).await.is_none() {
                return;
            }
            if progressed {
                continue;
            }
            tokio::select! {
                _ = tokio::time::sleep(tick) => {}
                changed = changes.changed() => if changed.is_err() { return },
                () = shutdown.cancelled() => return,
            }
        }
    }

    /// Keeps routes from the host names of servers. They come from consensus: the log has only each member's first
    /// addresses.
    pub fn reserve_names(&self, core: &Core, configured: &[HostName]) {
        let mut members = self.log().status().members;
        members.insert(self.node_id(), self.settings().member());
        let addresses = members.values().flat_map(|member| [&member.api, &member.peer]);
        let names = addresses.filter_map(|address| HostName::from_wire(host_of(address)).ok());
        core.heartbeats().set_server_names(names.chain(configured.iter().cloned()).collect());
    }

    /// Asks the members that are to get a vote whether they can have it now.
    async fn held_learners(&self, core: &Core) -> BTreeMap<NodeId, Hold> {
        let status = self.log().status();
        let mut requests = Vec::new();
        for (node, member) in declared(core, self.settings().recovered_at) {
            if !member.is_present() || !member.votes || status.voters.contains(&node) {
                continue;
            }
            let known = status.members.get(&node).cloned();
            requests.push(async move {
                let Some(known) = known else { return Some((node, Hold::Silent)) };
                match self.call(node, &known, &RpcRequest::Report, PEER_HEALTH_REPORT_TIMEOUT.into()).await {
                    Ok(RpcResponse::Report(report))
                        if report.takes_part() && report.applied > EventId::ZERO =>
                    {
                        report.is_standby.then_some((node, Hold::Standby))
                    }
                    Ok(_) | Err(_) => Some((node, Hold::Silent)),
                }
            });
        }
        futures_util::future::join_all(requests).await.into_iter().flatten().collect()
    }

    fn membership_input(&self, held: BTreeMap<NodeId, Hold>) -> MembershipInput {
        let settings = self.settings();
        let founds = settings.listen.is_some() && !settings.joined;
        let named = settings.name.parse().ok().filter(|_| founds);
        let peer = settings.peer.clone();
        let api = settings.api.clone();
        MembershipInput {
            founder: named.map(|name| NewMember { name, peer, api, votes: true }),
            recovered_at: settings.recovered_at,
            moved: self.new_addresses(),
            held,
        }
    }
}

/// Sends this member's new address to all members until consensus has it: a leader cannot reach a member at its old
/// address. Forwards the new addresses of others to the leader.
async fn announce_address(cluster: &Cluster) {
    let own = cluster.node_id();
    let timeout = Duration::from(PEER_HEALTH_REPORT_TIMEOUT);
    let status = cluster.log().status();
    let leader = cluster.leader();
    let mut messages = Vec::new();
    for (node, member) in cluster.new_addresses() {
        let (to, request): (Vec<NodeId>, RpcRequest) = if node == own {
            (status.members.keys().copied().collect(), RpcRequest::Moved { node, member })
        } else {
            (leader.iter().map(|leader| leader.node).collect(), RpcRequest::HasMoved { node, member })
        };
        let to = to.into_iter().filter(|to| *to != own && *to != node);
        messages.extend(to.map(|to| (to, request.clone())));
    }
    let status = &status;
    let sent = messages.iter().map(|(to, request)| async move {
        let Some(member) = status.members.get(to) else { return };
        if let Err(error) = cluster.call(*to, member, request, timeout).await {
            tracing::debug!(%to, %error, "a new address could not be sent to a member");
        }
    });
    futures_util::future::join_all(sent).await;
}
