//! Receives the access logs of this node's instances from edges ([`holdfast_types::access_log`]).

use crate::store::LogStore;
use holdfast_types::{DurationMs, InstanceId, Timestamp, access_log, limits, plan::NodePlan};
use std::{
    collections::BTreeMap,
    fmt::Write as _,
    io,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixListener,
    sync::watch,
    time::{sleep, timeout},
};

/// How long an agent waits for the rest of a batch.
const ACCESS_LOG_READ_TIMEOUT: DurationMs = DurationMs::from_secs(2);

/// Listens for edges, from the first plan that has an instance: its address names the socket.
pub async fn receive(store: Arc<LogStore>, mut plans: watch::Receiver<Option<Arc<NodePlan>>>) {
    let mut network = None;
    loop {
        let current = network;
        let network_changed = plans.wait_for(|plan| network_of(plan).is_some_and(|new| Some(new) != current));
        tokio::select! {
            plan = network_changed => network = network_of(&plan.expect("the agent has the sender")),
            () = async { listen(&store, current.unwrap_or_default()).await }, if current.is_some() => {}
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
    loop {
        if let Err(error) = accept_batch(store, &listener).await {
            tracing::warn!(%error, "a batch of access logs was not received");
            sleep(limits::ACCESS_LOG_SEND_INTERVAL.into()).await;
        }
    }
}

async fn accept_batch(store: &Arc<LogStore>, listener: &UnixListener) -> io::Result<()> {
    let (mut edge, _) = listener.accept().await?;
    if edge.peer_cred()?.uid() != 0 {
        return Ok(());
    }
    let mut batch = String::new();
    let mut bounded = (&mut edge).take(limits::ACCESS_LOG_BATCH_BYTES as u64);
    timeout(ACCESS_LOG_READ_TIMEOUT.into(), bounded.read_to_string(&mut batch)).await??;
    let store = Arc::clone(store);
    let refused = tokio::task::spawn_blocking(move || append(&store, &batch)).await?;
    edge.write_u32(refused).await
}

/// Stores a batch as records like those of a monitor. Returns the number of lines that are not stored.
fn append(store: &LogStore, batch: &str) -> u32 {
    // This time is finer than the agent's clock, so that a request comes after what the instance printed about it.
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let to_ms = Timestamp::from_ms(now.as_millis() as u64).to_string();
    let time = format!("{}{:06}+00:00", to_ms.trim_end_matches('Z'), now.subsec_nanos() % 1_000_000);

    let mut logs = BTreeMap::<InstanceId, (String, u32)>::new();
    for (instance, line) in access_log::entries(batch) {
        let (records, count) = logs.entry(instance).or_default();
        writeln!(records, "{time} access F {line}").expect("a string takes everything");
        *count += 1;
    }

    let mut refused = 0;
    for (instance, (records, count)) in logs {
        if let Err(error) = store.append_access(instance, records.as_bytes()) {
            tracing::debug!(%instance, %error, "its access log cannot be written");
            refused += count;
        }
    }
    refused
}
