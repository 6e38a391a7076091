//! Drives the changes of membership while this member leads, and tells the others when its address has changed.

use super::{
    Cluster, PEER_HEALTH_REPORT_TIMEOUT,
    rpc_messages::{RpcRequest, RpcResponse},
};
use crate::peer::host_of;
use holdfast_domain::NewMember;
use holdfast_log::cluster::Member;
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
    /// Keeps the Raft membership in step with the members that the log declares, until shutdown.
    ///
    /// The leader changes the membership, while the other members only announce changed addresses. Every member also
    /// reserves the host names of all members, and the `configured` names, so that routes cannot use them.
    pub async fn keep_members(self, core: Core, configured: Vec<HostName>, shutdown: CancellationToken) {
        let mut changes = core.relevant_changes();
        while !shutdown.is_cancelled() {
            self.reserve_names(&core, &configured);

            let mut has_progressed = false;
            let mut tick = TICK;
            if core.leads() {
                let reconcile = async {
                    let held_learners = self.held_learners(&core).await;
                    let input = self.membership_input(held_learners);

                    // A learner that does not answer yet is probably starting, so it is checked again sooner.
                    if input.held.values().any(|hold| *hold == Hold::Silent) {
                        tick = STARTING_TICK;
                    }
                    reconcile_members(self.log(), &core, &input).await
                };
                let Some(has_changed) = shutdown.run_until_cancelled(reconcile).await else { return };
                has_progressed = has_changed;
            } else {
                let announcement = announce_address(&self);
                let Some(()) = shutdown.run_until_cancelled(announcement).await else { return };
            }

            // After a change, the next one may be possible at once.
            if has_progressed {
                continue;
            }
            tokio::select! {
                _ = tokio::time::sleep(tick) => {}
                changed = changes.changed() => if changed.is_err() { return },
                () = shutdown.cancelled() => return,
            }
        }
    }

    /// Reserves the host names of the servers, so that no route takes them. The names come from consensus, because the
    /// log has only the first addresses of each member.
    pub fn reserve_names(&self, core: &Core, configured: &[HostName]) {
        let mut members = self.log().status().members;
        members.insert(self.node_id(), self.settings().member());

        let mut names = configured.to_vec();
        for member in members.values() {
            for address in [&member.api, &member.peer] {
                if let Ok(name) = HostName::from_wire(host_of(address)) {
                    names.push(name);
                }
            }
        }
        core.heartbeats().set_server_names(names.into_iter().collect());
    }

    /// Asks the members that are to get a vote whether they can have it now.
    async fn held_learners(&self, core: &Core) -> BTreeMap<NodeId, Hold> {
        let status = self.log().status();
        let mut requests = Vec::new();
        for (node, member) in declared(core, self.settings().recovered_at) {
            if !member.is_present() || !member.votes || status.voters.contains(&node) {
                continue;
            }
            let recorded = status.members.get(&node).cloned();
            requests.push(async move {
                let Some(recorded) = recorded else { return Some((node, Hold::Silent)) };
                let hold = self.hold_of(node, &recorded).await;
                if hold != Some(Hold::Silent) && self.would_lose_images(core, node).await {
                    return Some((node, Hold::Silent));
                }
                Some((node, hold?))
            });
        }
        futures_util::future::join_all(requests).await.into_iter().flatten().collect()
    }

    /// Why a learner cannot get its vote now; none if it can.
    async fn hold_of(&self, node: NodeId, member: &Member) -> Option<Hold> {
        let response = self.call(node, member, &RpcRequest::Report, PEER_HEALTH_REPORT_TIMEOUT.into()).await;
        match response {
            Ok(RpcResponse::Report(report)) if report.takes_part() && report.applied > EventId::ZERO => {
                report.is_standby.then_some(Hold::Standby)
            }
            Ok(_) | Err(_) => Some(Hold::Silent),
        }
    }

    /// Whether this leader is leaving, and has a pushed image that `successor` lacks. The removal has checked that, but
    /// an image may have been pushed since, or the successor may have joined later.
    async fn would_lose_images(&self, core: &Core, successor: NodeId) -> bool {
        let Some(services) = self.0.services.get() else { return false };
        if !self.is_removed(core) {
            return false;
        }
        let images = self.pushed_images(services.images.clone());
        images.check_removal(&core.state(), self.node_id(), &[successor]).await.is_err()
    }

    /// Whether the log has removed this member. Consensus may still have it.
    pub fn is_removed(&self, core: &Core) -> bool {
        let members = declared(core, self.settings().recovered_at);
        members.get(&self.node_id()).is_some_and(|member| !member.is_present())
    }

    fn membership_input(&self, held: BTreeMap<NodeId, Hold>) -> MembershipInput {
        let settings = self.settings();
        let is_founder = settings.listen.is_some() && !settings.joined;
        let mut founder = None;
        if is_founder && let Ok(name) = settings.name.parse() {
            founder =
                Some(NewMember { name, peer: settings.peer.clone(), api: settings.api.clone(), votes: true });
        }

        MembershipInput { founder, recovered_at: settings.recovered_at, moved: self.new_addresses(), held }
    }
}

/// Announces the member addresses that have changed, but are not in the Raft membership yet.
///
/// This member's own new address is sent to all other members, because the leader cannot reach it at the old address.
/// The new addresses of other members are forwarded to the leader.
async fn announce_address(cluster: &Cluster) {
    let own_id = cluster.node_id();
    let timeout = Duration::from(PEER_HEALTH_REPORT_TIMEOUT);
    let status = cluster.log().status();
    let leader = cluster.leader();

    let mut messages = Vec::new();
    for (node, member) in cluster.new_addresses() {
        if node == own_id {
            let request = RpcRequest::Moved { node, member };
            for recipient in status.members.keys().filter(|recipient| **recipient != own_id) {
                messages.push((*recipient, request.clone()));
            }
        } else if let Some(leader) = &leader {
            let leader_knows_address = leader.node == own_id || leader.node == node;
            if !leader_knows_address {
                messages.push((leader.node, RpcRequest::HasMoved { node, member }));
            }
        }
    }

    let status = &status;
    let calls = messages.iter().map(|(to, request)| async move {
        let Some(member) = status.members.get(to) else { return };
        if let Err(error) = cluster.call(*to, member, request, timeout).await {
            tracing::debug!(%to, %error, "a new address could not be sent to a member");
        }
    });
    futures_util::future::join_all(calls).await;
}
