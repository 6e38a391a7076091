//! Pairs a client's request for a log, a copy or an exec session with the answer of the node's agent.

use crate::{caller::Caller, websocket::Socket};
use bytes::Bytes;
use holdfast_api::{LogsAsk, RemoteLogsAsk, exec, volume_copy::CopyAsk};
use holdfast_os::{OsRandom, Random};
use holdfast_types::{NodeId, limits};
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};
use tokio::sync::{mpsc, oneshot};

/// Asks that one agent may have waiting. Their clients hold streams, so the shares of those apply.
const AGENT_PENDING_REQUESTS_MAX: usize = crate::streams::STREAMS;

/// Open asks, and connected agents.
#[derive(Default)]
pub struct LogRelay {
    open: Mutex<BTreeMap<u64, Open>>,
    agents: Mutex<BTreeMap<NodeId, mpsc::Sender<AgentRequest>>>,
    /// What clients upload for asks, until the agent fetches it.
    inputs: Mutex<BTreeMap<u64, Input>>,
    /// Exec sessions that wait for the socket of an agent.
    sessions: Mutex<BTreeMap<u64, Session>>,
}

pub type Input = (NodeId, mpsc::Receiver<Bytes>);
pub type Session = (NodeId, oneshot::Sender<(Socket, Caller)>);

/// What an agent is asked for.
pub enum AgentRequest {
    Logs(LogsAsk),
    RemoteLogs(RemoteLogsAsk),
    Copy(CopyAsk),
    Exec(exec::Ask),
}

/// An ask without an answer.
pub struct Open {
    node: NodeId,
    pub begun: oneshot::Sender<()>,
    pub pieces: mpsc::Sender<Bytes>,
}

/// The asks for the agent of a node.
pub struct LogRequests(mpsc::Receiver<AgentRequest>);

impl LogRequests {
    /// The next ask; none if a newer stream of the same node has replaced this one.
    pub async fn next(&mut self) -> Option<AgentRequest> {
        self.0.recv().await
    }
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().expect("no thread panics while it holds this")
}

impl LogRelay {
    /// Directs the asks for a node to a new stream.
    pub fn connect(&self, node: NodeId) -> LogRequests {
        let (sender, receiver) = mpsc::channel(AGENT_PENDING_REQUESTS_MAX);
        lock(&self.agents).insert(node, sender);
        LogRequests(receiver)
    }

    /// The number of connected agents.
    pub fn connected(&self) -> usize {
        lock(&self.agents).values().filter(|agent| !agent.is_closed()).count()
    }

    /// Sends an ask to the agent of a node.
    pub fn send(&self, node: NodeId, request: AgentRequest) -> Result<(), &'static str> {
        let mut agents = lock(&self.agents);
        match agents.get(&node).map(|agent| agent.try_reserve().map(|slot| slot.send(request))) {
            Some(Ok(())) => Ok(()),
            Some(Err(mpsc::error::TrySendError::Full(()))) => Err("has too many pending requests"),
            Some(Err(mpsc::error::TrySendError::Closed(()))) => {
                agents.remove(&node);
                Err("is not connected")
            }
            None => Err("is not connected"),
        }
    }

    /// Opens an ask for a node. Returns its number, and a guard that removes it.
    pub fn register(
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
    pub fn number(&self) -> u64 {
        (OsRandom.u128() >> 75) as u64
    }

    /// Opens an ask with this number.
    pub fn register_as(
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
    pub fn offer_input(&self, id: u64, node: NodeId) -> (mpsc::Sender<Bytes>, RemoveOnDrop<'_, Input>) {
        let (input, chunks) = mpsc::channel(limits::AGENT_BUFFERED_CHUNKS_MAX);
        lock(&self.inputs).insert(id, (node, chunks));
        (input, RemoveOnDrop(&self.inputs, id))
    }

    /// Removes the pipe of an ask for this node.
    pub fn take_input(&self, id: u64, node: NodeId) -> Option<mpsc::Receiver<Bytes>> {
        take_own(&self.inputs, id, node)
    }

    /// Lets the agent of a node join an exec session.
    pub fn offer_session(
        &self,
        id: u64,
        node: NodeId,
    ) -> (oneshot::Receiver<(Socket, Caller)>, RemoveOnDrop<'_, Session>) {
        let (joined, agent) = oneshot::channel();
        lock(&self.sessions).insert(id, (node, joined));
        (agent, RemoveOnDrop(&self.sessions, id))
    }

    /// Removes an exec session that waits for this node.
    pub fn take_session(&self, id: u64, node: NodeId) -> Option<oneshot::Sender<(Socket, Caller)>> {
        take_own(&self.sessions, id, node)
    }

    /// Removes an ask for this node.
    pub fn take(&self, id: u64, node: NodeId) -> Option<Open> {
        let mut open = lock(&self.open);
        if open.get(&id)?.node != node {
            return None;
        }
        open.remove(&id)
    }
}

fn take_own<T>(from: &Mutex<BTreeMap<u64, (NodeId, T)>>, id: u64, node: NodeId) -> Option<T> {
    let mut all = lock(from);
    all.get(&id).filter(|(of, _)| *of == node)?;
    all.remove(&id).map(|(_, taken)| taken)
}

/// Removes an ask if its client disconnects before the answer begins.
pub struct RemoveOnDrop<'a, T>(&'a Mutex<BTreeMap<u64, T>>, u64);

impl<T> Drop for RemoveOnDrop<'_, T> {
    fn drop(&mut self) {
        lock(self.0).remove(&self.1);
    }
}
