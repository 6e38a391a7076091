//! Pairs a client's request for a log or a copy with the upload of the node's agent.

use bytes::Bytes;
use holdfast_api::{LogsAsk, copy::CopyAsk};
use holdfast_rt::{OsRandom, Random};
use holdfast_types::{NodeId, limits};
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};
use tokio::sync::{mpsc, oneshot};

/// Asks that one agent may have waiting. Their clients hold streams, so the shares of those apply.
const AGENT_PENDING_REQUESTS_MAX: usize = super::STREAMS;

/// Open asks, and connected agents.
#[derive(Default)]
pub(crate) struct LogRelay {
    open: Mutex<BTreeMap<u64, Open>>,
    agents: Mutex<BTreeMap<NodeId, mpsc::Sender<AgentRequest>>>,
    /// What clients upload for asks, until the agent fetches it.
    inputs: Mutex<BTreeMap<u64, Input>>,
}

type Input = (NodeId, mpsc::Receiver<Bytes>);

/// What an agent is asked for.
pub(crate) enum AgentRequest {
    Logs(LogsAsk),
    Copy(CopyAsk),
}

/// An ask without an answer.
pub(crate) struct Open {
    node: NodeId,
    pub(crate) begun: oneshot::Sender<()>,
    pub(crate) pieces: mpsc::Sender<Bytes>,
}

/// The asks for the agent of a node.
pub(crate) struct LogRequests(mpsc::Receiver<AgentRequest>);

impl LogRequests {
    /// The next ask; none if a newer stream of the same node has replaced this one.
    pub(crate) async fn next(&mut self) -> Option<AgentRequest> {
        self.0.recv().await
    }
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().expect("no thread panics while it holds this")
}

impl LogRelay {
    /// Directs the asks for a node to a new stream.
    pub(crate) fn connect(&self, node: NodeId) -> LogRequests {
        let (sender, receiver) = mpsc::channel(AGENT_PENDING_REQUESTS_MAX);
        lock(&self.agents).insert(node, sender);
        LogRequests(receiver)
    }

    /// The number of connected agents.
    pub(crate) fn connected(&self) -> usize {
        lock(&self.agents).values().filter(|agent| !agent.is_closed()).count()
    }

    /// Sends an ask to the agent of a node.
    pub(crate) fn send(&self, node: NodeId, request: AgentRequest) -> Result<(), &'static str> {
        let mut agents = lock(&self.agents);
        match agents.get(&node).map(|agent| agent.try_send(request)) {
            Some(Ok(())) => Ok(()),
            Some(Err(mpsc::error::TrySendError::Full(_))) => Err("has too many pending requests"),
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
    ) -> (u64, RemoveOnDrop<'_, Open>) {
        let id = self.number();
        (id, self.register_as(id, node, begun, pieces))
    }

    /// A number for an ask. It is random, so that a late answer for another server, or for this one before a restart,
    /// reaches no other client.
    pub(crate) fn number(&self) -> u64 {
        (OsRandom.u128() >> 75) as u64
    }

    /// Opens an ask with this number.
    pub(crate) fn register_as(
        &self,
        id: u64,
        node: NodeId,
        begun: oneshot::Sender<()>,
        pieces: mpsc::Sender<Bytes>,
    ) -> RemoveOnDrop<'_, Open> {
        lock(&self.open).insert(id, Open { node, begun, pieces });
        RemoveOnDrop(&self.open, id)
    }

    /// Opens a pipe to the agent of a node for an ask.
    pub(crate) fn offer_input(
        &self,
        id: u64,
        node: NodeId,
    ) -> (mpsc::Sender<Bytes>, RemoveOnDrop<'_, Input>) {
        let (input, chunks) = mpsc::channel(limits::AGENT_BUFFERED_CHUNKS_MAX);
        lock(&self.inputs).insert(id, (node, chunks));
        (input, RemoveOnDrop(&self.inputs, id))
    }

    /// Removes the pipe of an ask for this node.
    pub(crate) fn take_input(&self, id: u64, node: NodeId) -> Option<mpsc::Receiver<Bytes>> {
        let mut inputs = lock(&self.inputs);
        inputs.get(&id).filter(|(of, _)| *of == node)?;
        inputs.remove(&id).map(|(_, chunks)| chunks)
    }

    /// Removes an ask for this node.
    pub(crate) fn take(&self, id: u64, node: NodeId) -> Option<Open> {
        let mut open = lock(&self.open);
        if open.get(&id)?.node != node {
            return None;
        }
        open.remove(&id)
    }
}

/// Removes an ask if its client disconnects before the answer begins.
pub(crate) struct RemoveOnDrop<'a, T>(&'a Mutex<BTreeMap<u64, T>>, u64);

impl<T> Drop for RemoveOnDrop<'_, T> {
    fn drop(&mut self) {
        lock(self.0).remove(&self.1);
    }
}
