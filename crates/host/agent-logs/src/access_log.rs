//! Receives the access logs of this node's instances from edges ([`holdfast_types::access_log`]).

use crate::{lines::record_time, store::LogStore};
use holdfast_types::{
    DurationMs, EnvId, InstanceId,
    access_log::{self, Recipient},
    limits,
    plan::NodePlan,
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fmt::Write as _,
    io,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixListener,
    sync::watch,
    time::{sleep, timeout},
};

/// How long an agent waits for the rest of a batch.
const ACCESS_LOG_READ_TIMEOUT: DurationMs = DurationMs::from_secs(2);
/// How long the choice of a log for an environment is used. A choice reads the origin of every instance on the host,
/// and visitors must not cause that with each batch.
const RECIPIENT_CACHE_AGE_MAX: DurationMs = DurationMs::from_secs(5);

/// The logs that were chosen for the entries of environments.
struct RecipientCache {
    since: Instant,
    instances: BTreeMap<EnvId, Option<InstanceId>>,
}

impl RecipientCache {
    fn new() -> Self {
        Self { since: Instant::now(), instances: BTreeMap::new() }
    }

    fn get(&mut self, store: &LogStore, env: EnvId) -> Option<InstanceId> {
        if self.since.elapsed() > Duration::from(RECIPIENT_CACHE_AGE_MAX) {
            *self = Self::new();
        }
        *self.instances.entry(env).or_insert_with(|| store.recipient_in(env))
    }
}

/// Listens for edges, forever.
pub async fn receive(store: Arc<LogStore>, plans: watch::Receiver<Option<Arc<NodePlan>>>) {
    tokio::join!(listen(&store, access_log::LOCAL_AGENT), receive_for_instances(&store, plans));
}

/// Listens for the entries of instances, from the first plan that has an instance: its address names the socket.
async fn receive_for_instances(store: &Arc<LogStore>, mut plans: watch::Receiver<Option<Arc<NodePlan>>>) {
    let mut network = None;
    loop {
        let current = network;
        let network_changed = plans.wait_for(|plan| network_of(plan).is_some_and(|new| Some(new) != current));
        tokio::select! {
            plan = network_changed => network = network_of(&plan.expect("the agent has the sender")),
            () = async { listen(store, current.unwrap_or_default()).await }, if current.is_some() => {}
        }
    }
}

fn network_of(plan: &Option<Arc<NodePlan>>) -> Option<u64> {
    let instance = plan.as_ref()?.instances.values().next()?;
    Some(access_log::node_network(instance.spec.address))
}

/// Takes one batch after another, forever.
pub(crate) async fn listen(store: &Arc<LogStore>, network: u64) {
    let socket = access_log::socket(network);
    let mut backoff = holdfast_types::Backoff::restart();
    let listener = loop {
        match UnixListener::bind(&socket) {
            Ok(listener) => break listener,
            Err(error) => {
                tracing::warn!(socket = &socket[1..], %error, "cannot listen for access logs; retrying")
            }
        }
        sleep(backoff.next_wait()).await;
    };

    let cache = Arc::new(Mutex::new(RecipientCache::new()));
    loop {
        if let Err(error) = accept_batch(store, &cache, &listener).await {
            tracing::warn!(%error, "a batch of access logs was not received");
            sleep(limits::ACCESS_LOG_SEND_INTERVAL.into()).await;
        }
    }
}

async fn accept_batch(
    store: &Arc<LogStore>,
    cache: &Arc<Mutex<RecipientCache>>,
    listener: &UnixListener,
) -> io::Result<()> {
    let (mut edge, _) = listener.accept().await?;
    if edge.peer_cred()?.uid() != 0 {
        return Ok(());
    }
    let mut batch = String::new();
    let mut bounded = (&mut edge).take(limits::ACCESS_LOG_BATCH_BYTES as u64);
    timeout(ACCESS_LOG_READ_TIMEOUT.into(), bounded.read_to_string(&mut batch)).await??;
    let store = Arc::clone(store);
    let cache = Arc::clone(cache);
    let refused = tokio::task::spawn_blocking(move || append(&store, &mut cache.lock(), &batch)).await?;
    edge.write_u32(refused).await
}

/// Stores a batch as records like those of a monitor. Returns the number of lines that are not stored.
fn append(store: &LogStore, cache: &mut RecipientCache, batch: &str) -> u32 {
    let time = record_time();
    let mut logs = BTreeMap::<Recipient, (String, u32)>::new();
    for (recipient, line) in access_log::entries(batch) {
        let (records, count) = logs.entry(recipient).or_default();
        writeln!(records, "{time} access F {line}").expect("a string takes everything");
        *count += 1;
    }

    let mut refused = 0;
    for (recipient, (records, count)) in logs {
        let stored = match recipient {
            Recipient::Instance(id) => store.append_access(id, records.as_bytes()),
            Recipient::Env(env) => match cache.get(store, env) {
                Some(id) => store.append_access_in(env, id, records.as_bytes()),
                None => Err(io::ErrorKind::NotFound.into()),
            },
        };
        if let Err(error) = stored {
            tracing::debug!(%recipient, %error, "its access log cannot be written");
            refused += count;
        }
    }
    refused
}
