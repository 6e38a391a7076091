//! Pings heartbeat channels for as long as the log can commit, so that a monitor elsewhere notices when it cannot.
//!
//! Invariant: each ping follows the commit of an event, and is never repeated. A server that only believes that it
//! leads, or whose disk is full or hangs, commits nothing and therefore pings nothing.
//!
//! The result of a ping stays in the leader's memory. Recording it would add an event a minute for each channel.

use super::{Attempt, Webhooks, channel_context, short};
use holdfast_domain::{Actor, Command, State, state::Webhook, webhooks::WebhookCommand};
use holdfast_server_core::Core;
use holdfast_types::{DurationMs, EventId, WebhookId};
use std::{sync::Arc, time::Duration};
use tokio::{task::JoinSet, time::Instant};

/// The time between two pings. Each round adds one small event to the log, however many channels there are.
pub(super) const HEARTBEAT_INTERVAL: DurationMs = DurationMs::from_secs(60);
/// A commit that takes longer does not count.
const COMMIT_TIMEOUT: DurationMs = DurationMs::from_secs(10);

/// Pings the heartbeat channels, until the log is closed. It must run only while this server leads.
///
/// The first round is at once, so that a change of the leader costs no ping.
pub(super) async fn run(webhooks: &Webhooks, core: &Core) {
    let mut changes = core.relevant_changes();
    let mut next_round = Instant::now();
    let mut seen_until = core.state().head;

    loop {
        changes.borrow_and_update();
        let state = core.state();
        let is_round_due = Instant::now() >= next_round;
        if is_round_due {
            next_round = Instant::now() + Duration::from(webhooks.0.settings.heartbeat_interval);
        }

        if state.volumes.is_rehearsal {
            // The pings of a copy would hide that the real cluster is down.
        } else if is_round_due {
            run_round(webhooks, core, &state).await;
        } else {
            // A channel that was just created or tested is pinged at once. The event that did this is the proof.
            let changed = state.webhooks.heartbeats().filter(|(_, webhook)| webhook.changed > seen_until);
            let pings =
                changed.map(|(id, webhook)| Ping { id, webhook: webhook.clone(), event: webhook.changed });
            send_all(webhooks, core, pings.collect()).await;
        }
        seen_until = state.head;
        drop(state);

        if let Ok(Err(_closed)) = tokio::time::timeout_at(next_round, changes.changed()).await {
            return;
        }
    }
}

/// A ping that is due.
struct Ping {
    id: WebhookId,
    webhook: Arc<Webhook>,
    /// The newest event that was committed when the ping became due. A test looks for a ping at or after its own event.
    event: EventId,
}

/// Commits an event, and then pings all heartbeat channels of `state`.
async fn run_round(webhooks: &Webhooks, core: &Core, state: &State) {
    if state.webhooks.heartbeats().next().is_none() {
        return;
    }

    let commit = core.submit(Command::Webhook(WebhookCommand::ProveCommit), Actor::System, None);
    let failure = match tokio::time::timeout(COMMIT_TIMEOUT.into(), commit).await {
        Ok(result) => result.failure(),
        Err(_) => Some(format!("no answer within {COMMIT_TIMEOUT}")),
    };

    // The reason concerns the servers, so it goes to their log and not to the orgs.
    if let Some(why) = failure {
        tracing::warn!(%why, "heartbeat channels are not pinged, because the log cannot commit");
        for (id, _) in state.webhooks.heartbeats() {
            let why = Some("it was not pinged, because the cluster cannot write".to_owned());
            webhooks.record(id, Attempt { event: state.head, tries: 0, at: core.now(), why });
        }
        return;
    }

    let pings = state.webhooks.heartbeats().map(|(id, webhook)| Ping {
        id,
        webhook: webhook.clone(),
        event: state.head,
    });
    send_all(webhooks, core, pings.collect()).await;
}

/// Sends pings side by side, so that a slow monitor delays no other.
async fn send_all(webhooks: &Webhooks, core: &Core, pings: Vec<Ping>) {
    let mut tasks = JoinSet::new();
    for ping in pings {
        tasks.spawn(send(webhooks.clone(), core.clone(), ping));
    }
    while tasks.join_next().await.is_some() {}
}

async fn send(webhooks: Webhooks, core: Core, ping: Ping) {
    let Ping { id, webhook, event } = ping;
    let Some(channel) = &webhook.channel else { return };

    let why = match core.decrypt_password(webhook.org, &channel_context(&webhook.name), &channel.target).await
    {
        Ok(url) => webhooks.0.sender.ping(&url).await.err().map(|error| short(&error.to_string())),
        Err(error) => Some(short(&error.to_string())),
    };
    if let Some(why) = &why {
        tracing::warn!(channel = %webhook.name, %why, "a heartbeat channel could not be pinged");
    }
    webhooks.record(id, Attempt { event, tries: 1, at: core.now(), why });
}
