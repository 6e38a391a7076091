//! The network between members: messages are delayed, lost, duplicated and reordered; a link can be cut in
//! one direction.

use super::{faults::spawn_detached, sim_cluster::SimCluster};
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use holdfast_log::cluster::{Member, Transport, TransportError};
use holdfast_os::{Process, SimTasks};
use holdfast_types::NodeId;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::sync::oneshot;

type PeerReply = Result<Bytes, TransportError>;

/// The current network faults.
#[derive(Clone, Debug, Default)]
pub(crate) struct NetworkConditions {
    /// Cut links: from, to.
    pub cut: BTreeSet<(NodeId, NodeId)>,
    /// The maximum message delay.
    pub delay_ms: u64,
    /// The percentage of lost messages.
    pub lost: u64,
    /// The percentage of duplicated messages.
    pub doubled: u64,
}

/// The transport of one member.
pub(crate) struct MemberTransport {
    pub cluster: Arc<SimCluster>,
    pub from: NodeId,
    /// The member's incarnation.
    pub process: Process,
}

impl Transport for MemberTransport {
    fn call(
        &self,
        to: NodeId,
        _member: &Member,
        message: Bytes,
        _timeout: Duration,
    ) -> BoxFuture<'static, PeerReply> {
        let cluster = Arc::clone(&self.cluster);
        let from = self.from;
        let sender = self.process;
        async move {
            // Mix the message into the trace that shows whether two runs of a seed are identical.
            cluster.add_to_trace(fingerprint(&message) ^ (number(from) << 8) ^ number(to));

            // `delays` has one delay for each copy of the message that arrives. `None` means that the message is lost.
            let (reply, receiver) = oneshot::channel();
            let Some(delays) = cluster.delays(from, to) else {
                return cluster.lose_message(reply, receiver).await;
            };

            let mut reply = Some(reply);
            let is_doubled = delays.len() > 1;
            for delay in delays {
                // The first copy takes the reply channel, so the responses to later copies go nowhere.
                let reply = reply.take();
                let cluster = Arc::clone(&cluster);
                let message = message.clone();
                spawn_detached(async move {
                    tokio::time::sleep(Duration::from_millis(delay)).await;
                    deliver(&cluster, from, sender, to, message, reply);
                });
            }
            cluster.count(|tally| {
                tally.messages += 1;
                tally.doubled += u64::from(is_doubled);
            });
            receiver.await.unwrap_or_else(|_| Err(TransportError::Lost("no answer came".into())))
        }
        .boxed()
    }
}

/// A short number for a node in traces. Probably unique among ids that the log assigned.
pub(crate) fn number(node: NodeId) -> u64 {
    node.as_u128() as u64 % 1000
}

fn fingerprint(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xCBF2_9CE4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3))
}

fn deliver(
    cluster: &Arc<SimCluster>,
    from: NodeId,
    sender: Process,
    to: NodeId,
    message: Bytes,
    reply: Option<oneshot::Sender<PeerReply>>,
) {
    let Some((process, log)) = cluster.running(to) else {
        if let Some(reply) = reply {
            let _gone = reply.send(Err(TransportError::Unreachable("nobody listens".into())));
        }
        return;
    };
    let cluster = Arc::clone(cluster);
    let Some(tasks) = SimTasks::here() else { return };
    tasks.spawn_in(process, async move {
        let answer = log.receive(message).await;
        cluster.record_response(from, sender, to, &answer);
        let Some(reply) = reply else { return };
        match cluster.delays(to, from).as_deref() {
            Some([delay, ..]) => {
                let delay = Duration::from_millis(*delay);
                spawn_detached(async move {
                    tokio::time::sleep(delay).await;
                    let _gone = reply.send(answer);
                });
            }
            _ => cluster.never_answer(reply),
        }
    });
}
