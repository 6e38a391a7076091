//! Whether a member is fit to lead, and leaders whose disk hangs.

use super::{
    Cluster, LEADER_TRANSFER_TIMEOUT, Leader,
    rpc_messages::{RpcRequest, RpcResponse},
};
use crate::peer::MEMBER_LIST_TTL;
use holdfast_log::{
    Log as _,
    cluster::{HandedOver, TransportError, Unfit},
};
use holdfast_server_core::Core;
use holdfast_types::{NodeId, limits};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between checks.
const INTERVAL: Duration = Duration::from_millis(250);

impl Cluster {
    /// Tells consensus whether this member can decrypt secrets: a leader without the master key cannot start instances
    /// that need them.
    pub async fn report_fitness(self, core: Core, shutdown: CancellationToken) {
        loop {
            let lacks_key = core.key_error().await.is_some();
            self.log().note_unfit(Unfit::KEYS, lacks_key);
            if shutdown.run_until_cancelled(holdfast_os::next_tick(INTERVAL)).await.is_none() {
                return;
            }
        }
    }

    /// How long the log's disk has not answered, if that is too long.
    pub fn disk_hangs(&self) -> Option<Duration> {
        self.0.log.disk_silent().filter(|silent| *silent > Duration::from(limits::DISK_STALL_THRESHOLD))
    }

    /// The current leader if its disk hangs; it may be this member.
    pub fn hanging_leader(&self) -> Option<Leader> {
        let status = self.0.log.status();
        let log = &self.0.log;
        let node = status.leader?;
        let is_hanging = if node == status.own {
            log.unfit().has(Unfit::DISK)
        } else {
            log.peer_health().get(&node).is_some_and(|checked| {
                checked.requested_at.elapsed() < Duration::from(MEMBER_LIST_TTL)
                    && checked.health.unfit.has(Unfit::DISK)
            })
        };
        if !is_hanging {
            return None;
        }

        let member = status.members.get(&node).cloned().unwrap_or_default();
        Some(Leader { node, member })
    }

    /// Asks the leader to hand over to another member, as an operator has confirmed. Returns the new epoch and how
    /// long nothing could be written.
    ///
    /// # Errors
    /// *Lost*: the result is unknown. Otherwise nothing has changed.
    pub async fn request_handover(
        &self,
        leader: &Leader,
        to: NodeId,
        why: Vec<u8>,
    ) -> Result<HandedOver, TransportError> {
        let request = RpcRequest::HandOver { to, why };
        let timeout = Duration::from(LEADER_TRANSFER_TIMEOUT);
        match self.call(leader.node, &leader.member, &request, timeout + timeout / 2).await? {
            RpcResponse::HandedOver { epoch, gap_ms } => {
                Ok(HandedOver { epoch, gap: Duration::from_millis(gap_ms) })
            }
            other => Err(other.unexpected()),
        }
    }

    /// A message if the disk of this member hangs.
    pub fn disk_warning(&self) -> Option<String> {
        let seconds = self.disk_hangs()?.as_secs();
        Some(format!("the disk of its log has not answered for {seconds} s"))
    }
}
