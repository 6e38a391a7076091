//! Sends access logs to the agents of instances ([`holdfast_types::access_log`]), without the control plane.
//!
//! A request never waits for its line. Each agent has a bounded queue, of which each instance has a share, and a task
//! while that has lines.

use crate::agent_socket;
use holdfast_os::share;
use holdfast_types::{
    DurationMs, EnvId, InstanceId,
    access_log::{self, Recipient},
    limits,
};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{sleep, timeout},
};
use tokio_util::task::TaskTracker;

/// How long an edge tries to send a batch. An agent restarts in less.
const ACCESS_LOG_WAIT: DurationMs = DurationMs::from_secs(15);
/// How long an edge that stops waits until its last lines are sent.
const ACCESS_LOG_FLUSH: DurationMs = DurationMs::from_secs(1);

/// The access logs of an edge.
#[derive(Debug, Default)]
pub(crate) struct AccessLog {
    queues: Arc<Queues>,
    senders: TaskTracker,
}

#[derive(Debug, Default)]
struct Queues {
    /// By the network of the agent. An entry exists as long as its sender runs.
    batches: Mutex<HashMap<u64, Batch>>,
    dropped: AtomicU64,
}

#[derive(Debug, Default)]
struct Batch {
    text: Vec<u8>,
    lines: u64,
    /// The bytes of each log in `text`.
    bytes: HashMap<Recipient, u64>,
    /// A log that has lost lines.
    over_share: Option<Recipient>,
}

impl AccessLog {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Adds a line to the log of the instance at `address`. Must be called within a tokio runtime.
    pub(crate) fn write(&self, instance: InstanceId, address: SocketAddr, line: &str) {
        let SocketAddr::V6(address) = address else { return self.queues.drop_lines(1) };
        self.enqueue(access_log::node_network(*address.ip()), Recipient::Instance(instance), line);
    }

    /// Adds the line of a request whose route has no instance. The agent of this machine chooses the log.
    pub(crate) fn write_for_env(&self, env: EnvId, line: &str) {
        self.enqueue(access_log::LOCAL_AGENT, Recipient::Env(env), line);
    }

    fn enqueue(&self, network: u64, recipient: Recipient, line: &str) {
        let mut batches = self.queues.batches.lock();
        let has_sender = batches.contains_key(&network);
        let batch = batches.entry(network).or_default();

        // The line is appended first, and removed again if it exceeds the share of its instance.
        let before = batch.text.len();
        access_log::push(&mut batch.text, recipient, line);
        let held = batch.bytes.entry(recipient).or_default();
        let length = (batch.text.len() - before) as u64;
        let free = (limits::ACCESS_LOG_BATCH_BYTES - before) as u64;
        if *held + length <= share(*held, free) {
            *held += length;
            batch.lines += 1;
        } else {
            batch.over_share = Some(recipient);
            batch.text.truncate(before);
            self.queues.drop_lines(1);
        }
        drop(batches);
        if !has_sender {
            self.senders.spawn(Arc::clone(&self.queues).send_all(network));
        }
    }

    /// The number of lines that no agent has stored, and none will.
    pub(crate) fn dropped(&self) -> u64 {
        self.queues.dropped.load(Ordering::Relaxed)
    }

    /// Waits a moment until the last lines are sent. For an edge that stops.
    pub(crate) async fn flush(&self) {
        self.senders.close();
        timeout(ACCESS_LOG_FLUSH.into(), self.senders.wait()).await.ok();
    }
}

impl Queues {
    fn drop_lines(&self, count: u64) {
        self.dropped.fetch_add(count, Ordering::Relaxed);
    }

    /// Sends batches to one agent until there are no more lines.
    async fn send_all(self: Arc<Self>, network: u64) {
        let socket = access_log::socket(network);
        sleep(limits::ACCESS_LOG_SEND_INTERVAL.into()).await;
        while let Some(batch) = self.take(network) {
            if let Some(recipient) = batch.over_share {
                tracing::warn!(%recipient, "an app has more access log lines than its share; some are dropped");
            }
            match send_with_retries(&socket, &batch.text).await {
                Ok(refused) => self.drop_lines(refused.into()),
                Err(error) => {
                    self.drop_lines(batch.lines);
                    tracing::warn!(
                        lines = batch.lines, %error,
                        "access logs are dropped: the agent of their instances must run on this machine, and the edge as root"
                    );
                }
            }
            sleep(limits::ACCESS_LOG_SEND_INTERVAL.into()).await;
        }
    }

    /// The next batch. Without one, the queue is removed.
    fn take(&self, network: u64) -> Option<Batch> {
        let mut batches = self.batches.lock();
        let batch = batches.remove(&network).filter(|batch| batch.lines > 0)?;
        batches.insert(network, Batch::default());
        Some(batch)
    }
}

/// Repeats [`send`] until it succeeds. After [`ACCESS_LOG_WAIT`], returns the error of the last attempt.
async fn send_with_retries(socket: &str, batch: &[u8]) -> io::Result<u32> {
    let mut last_error = io::Error::from(io::ErrorKind::TimedOut);
    let attempts = async {
        loop {
            match send(socket, batch).await {
                Ok(refused) => return refused,
                Err(error) => last_error = error,
            }
            sleep(limits::ACCESS_LOG_SEND_INTERVAL.into()).await;
        }
    };
    let result = timeout(ACCESS_LOG_WAIT.into(), attempts).await;
    result.map_err(|_| last_error)
}

/// Sends a batch. Returns the number of lines that the agent has not stored.
async fn send(socket: &str, batch: &[u8]) -> io::Result<u32> {
    let mut agent = agent_socket::connect(socket).await?;
    agent.write_all(batch).await?;
    agent.shutdown().await?;
    agent.read_u32().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv6Addr;
    use tokio::net::UnixListener;

    const ID: InstanceId = InstanceId::from_u128(1);

    #[tokio::test]
    async fn lines_are_buffered_for_agent_and_stored_or_counted() {
        let address = Ipv6Addr::from_bits(u128::from(std::process::id()) << 64 | 2);
        let log = AccessLog::new();
        let line = "x".repeat(1000);
        (0..3000).for_each(|_| log.write(ID, (address, 80).into(), &line));
        let overflow = log.dropped();
        assert!((1100..1300).contains(&overflow), "{overflow}");
        log.write(InstanceId::from_u128(2), (address, 80).into(), &line);
        assert_eq!(log.dropped(), overflow, "another instance has room");
        sleep(limits::ACCESS_LOG_SEND_INTERVAL.into()).await;
        let agent = UnixListener::bind(access_log::socket(access_log::node_network(address))).expect("free");
        // The first agent ends before it answers.
        drop(agent.accept().await.expect("a connection"));
        let (mut edge, _) = agent.accept().await.expect("another one");
        let mut batch = String::new();
        edge.read_to_string(&mut batch).await.expect("a batch");
        assert_eq!(access_log::entries(&batch).count() as u64, 3001 - overflow);
        edge.write_u32(7).await.expect("answered");
        log.senders.close();
        log.senders.wait().await;
        assert_eq!(log.dropped(), overflow + 7);
        assert!(log.queues.batches.lock().is_empty());
    }
}
