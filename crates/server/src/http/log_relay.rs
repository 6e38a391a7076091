//! Pairs a client's request for a log with the upload of the node's agent.

use api::LogsAsk;
use bytes::Bytes;
use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::{mpsc, oneshot};
use types::{NodeId, limits};

/// Open asks, and connected agents.
#[derive(Default)]
pub(crate) struct LogRelay {
    next: AtomicU64,
    open: Mutex<BTreeMap<u64, Open>>,
    agents: Mutex<BTreeMap<NodeId, mpsc::Sender<LogsAsk>>>,
}

/// An ask without an answer.
pub(crate) struct Open {
    node: NodeId,
    pub(crate) begun: oneshot::Sender<()>,
    pub(crate) pieces: mpsc::Sender<Bytes>,
}

/// The asks for the agent of a node.
pub(crate) struct LogRequests(mpsc::Receiver<LogsAsk>);

impl LogRequests {
    /// The next ask; none if a newer stream of the same node has replaced this one.
    pub(crate) async fn next(&mut self) -> Option<LogsAsk> {
        self.0.recv().await
    }
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().expect("no thread panics while it holds this")
}

impl LogRelay {
    /// Directs the asks for a node to a new stream.
    pub(crate) fn attend(&self, node: NodeId) -> LogRequests {
        let (wish, wishes) = mpsc::channel(limits::ASKS_PER_NODE);
        lock(&self.agents).insert(node, wish);
        LogRequests(wishes)
    }

    /// The number of connected agents.
    pub(crate) fn attended(&self) -> usize {
        lock(&self.agents).values().filter(|agent| !agent.is_closed()).count()
    }

    /// Sends an ask to the agent of a node.
    pub(crate) fn tell(&self, node: NodeId, ask: LogsAsk) -> Result<(), &'static str> {
        let mut agents = lock(&self.agents);
        match agents.get(&node).map(|agent| agent.try_send(ask)) {
            Some(Ok(())) => Ok(()),
            Some(Err(mpsc::error::TrySendError::Full(_))) => Err("has more asks waiting than it takes"),
            Some(Err(mpsc::error::TrySendError::Closed(_))) => {
                agents.remove(&node);
                Err("is not connected")
            }
            None => Err("is not connected"),
        }
    }

    /// Opens an ask for a node. Returns its number, and a guard that removes it.
    pub(crate) fn register(
        &self,
        node: NodeId,
        begun: oneshot::Sender<()>,
        pieces: mpsc::Sender<Bytes>,
    ) -> (u64, RemoveOnDrop<'_>) {
        let ask = self.next.fetch_add(1, Ordering::Relaxed) + 1;
        lock(&self.open).insert(ask, Open { node, begun, pieces });
        (ask, RemoveOnDrop(self, ask))
    }

    /// Removes an ask for this node.
    pub(crate) fn take(&self, ask: u64, node: NodeId) -> Option<Open> {
        let mut open = lock(&self.open);
        if open.get(&ask)?.node != node {
            return None;
        }
        open.remove(&ask)
    }
}

/// Removes an ask if its client disconnects before the answer begins.
pub(crate) struct RemoveOnDrop<'a>(&'a LogRelay, u64);

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        lock(&self.0.open).remove(&self.1);
    }
}
