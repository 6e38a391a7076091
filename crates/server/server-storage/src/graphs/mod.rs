//! Graphs: a week of usage and traffic, on the disk of every server and outside the log.
//!
//! ```text
//!   leases ─► recorder ─► a frame every 10 s ─► store: hour ─► day ─► week ◄─► the stores of other servers
//! ```
//!
//! Invariants:
//! - Only the leader gets leases, so only it makes new frames. Every server copies from every other what it lacks, and
//!   all end with the same files, whichever of them led or was down.
//! - Leases and commands never wait for this disk, and none of its errors ends the server.

mod frame;
mod recorder;
mod store;
#[cfg(test)]
mod tests;

pub use frame::{Frame, Key, Row, Series};
pub use store::{FrameStore, Selection, Table};

use crate::PeerError;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_api::graphs::{GraphRange, Measurements};
use holdfast_domain::State;
use holdfast_server_core::Core;
use holdfast_types::{
    NodeId, Timestamp,
    plan::{Lease, Transition},
};
use parking_lot::Mutex;
use recorder::{Recorder, Samples};
use serde::{Deserialize, Serialize};
use std::{error::Error, io, path::PathBuf, sync::Arc, time::Duration};
use store::FrameId;
use tokio::{
    sync::Semaphore,
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// A frame is made this long after its step has ended, so that a timer that is a little early does not miss it.
const FRAME_DELAY_MS: u64 = 250;
/// The interval at which a server asks the others for frames.
const COPY_INTERVAL: Duration = Duration::from_secs(10);
/// How long the disk, or another server, may take for one request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Threads that read or copy frames at a time. A hanging disk holds no more.
static THREADS: Semaphore = Semaphore::const_new(4);

/// The graphs of this server. The default has no directory, and stays empty.
#[derive(Clone, Debug, Default)]
pub struct Graphs(Arc<GraphsState>);

#[derive(Debug, Default)]
struct GraphsState {
    store: FrameStore,
    recorder: Mutex<Recorder>,
    /// Why the last frame was not stored.
    error: Mutex<Option<String>>,
}

/// A request of another server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PeerRequest {
    /// List your frames.
    List,
    /// Send this one.
    Read(FrameId),
}

/// The response to another server.
#[derive(Debug, Serialize, Deserialize)]
pub enum PeerResponse {
    /// All frames.
    List(Vec<FrameId>),
    /// The file; none if it is gone.
    File(Option<Bytes>),
}

/// The cluster, as far as copies of frames need it.
pub trait GraphPeers: Send + Sync {
    /// The other servers.
    fn others(&self) -> Vec<NodeId>;
    /// Asks another server for frames.
    fn ask_for_graphs(
        &self,
        to: NodeId,
        request: PeerRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<PeerResponse, PeerError>>;
}

impl Graphs {
    /// Graphs in this directory.
    pub fn new(dir: PathBuf) -> Self {
        Self(Arc::new(GraphsState { store: FrameStore::new(dir), ..GraphsState::default() }))
    }

    /// Stores the samples so far as the step that has ended last.
    pub async fn flush(&self, core: &Core) {
        let recorder = std::mem::take(&mut *self.0.recorder.lock());
        let own = self.clone();
        let state = core.state();
        let now = core.now();
        let stored = spawn_blocking(move || own.0.store.append(recorder.into_frame(&state), now)).await;
        let error = stored.unwrap_or_else(|error| Err(error.into())).err().map(|error| error.to_string());
        let before = std::mem::replace(&mut *self.0.error.lock(), error.clone());
        if let (None, Some(error)) = (before, error) {
            tracing::warn!(%error, "graphs cannot be stored; nothing else is affected");
        }
    }

    /// Takes the samples of a lease.
    pub fn record(
        &self,
        core: &Core,
        state: &State,
        node: NodeId,
        lease: &Lease,
        measurements: &Measurements,
    ) {
        let samples = Samples::of(state, node, lease, measurements);
        let now = core.steady();
        self.0.recorder.lock().record(node, samples, now);
    }

    /// Takes the kills for memory from an agent's report as peaks. `state` is from before that report.
    pub fn record_kills(&self, core: &Core, state: &State, node: NodeId, transitions: &[Transition]) {
        let samples = Samples::of_kills(state, node, transitions);
        self.0.recorder.lock().record(node, samples, core.steady());
    }

    /// Why new samples are not stored.
    pub fn warning(&self) -> Option<String> {
        self.0.error.lock().as_ref().map(|error| format!("the server cannot store new samples: {error}"))
    }

    /// Calls the store on a thread that may block.
    pub async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&FrameStore) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let own = self.clone();
        let turn = timeout(TIMEOUT, THREADS.acquire()).await?;
        let working = spawn_blocking(move || {
            let _turn = turn;
            work(&own.0.store)
        });
        timeout(TIMEOUT, working).await??
    }

    /// Answers another server.
    pub async fn answer(&self, request: PeerRequest) -> io::Result<PeerResponse> {
        let answer = self.with_store(move |store| match request {
            PeerRequest::List => store.ids().map(PeerResponse::List),
            PeerRequest::Read(id) => store.export(&id).map(|file| PeerResponse::File(file.map(Bytes::from))),
        });
        answer.await
    }

    /// Makes frames and copies those of the `peers`, until shutdown.
    pub async fn run(self, core: Core, peers: Arc<dyn GraphPeers>, shutdown: CancellationToken) {
        let record = self.record_forever(&core);
        let copy = self.copy_forever(&core, &*peers);
        let _: Option<((), ())> =
            shutdown.run_until_cancelled(futures_util::future::join(record, copy)).await;
    }

    async fn record_forever(&self, core: &Core) {
        let step_ms = GraphRange::Hour.step_ms();
        loop {
            let until_next_step_ms = step_ms - core.now().as_ms() % step_ms;
            sleep(Duration::from_millis(until_next_step_ms + FRAME_DELAY_MS)).await;
            self.flush(core).await;
        }
    }

    async fn copy_forever(&self, core: &Core, peers: &dyn GraphPeers) {
        loop {
            sleep(COPY_INTERVAL).await;
            for peer in peers.others() {
                let copying =
                    self.copy_from(|request| peers.ask_for_graphs(peer, request, TIMEOUT), core.now());
                if let Err(error) = copying.await {
                    tracing::debug!(%peer, %error, "graphs were not copied");
                }
            }
        }
    }

    /// Copies the frames that this server lacks, one at a time: they share the connection of the log.
    async fn copy_from<F, E>(&self, call: impl Fn(PeerRequest) -> F, now: Timestamp) -> io::Result<()>
    where
        F: Future<Output = Result<PeerResponse, E>>,
        E: Error + Send + Sync + 'static,
    {
        let PeerResponse::List(ids) = call(PeerRequest::List).await.map_err(io::Error::other)? else {
            return Err(io::ErrorKind::InvalidData.into());
        };

        let missing = self.with_store(move |store| store.missing(ids, now)).await?;
        for id in missing {
            let response = call(PeerRequest::Read(id)).await.map_err(io::Error::other)?;
            if let PeerResponse::File(Some(content)) = response {
                self.with_store(move |store| store.import(&id, &content)).await?;
            }
        }
        Ok(())
    }
}
