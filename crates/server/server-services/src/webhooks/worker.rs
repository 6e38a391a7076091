//! Delivers events to webhooks in order and records that in the log.
//!
//! Each webhook has its own task, so a slow one delays no other. An event stays in the state until the log has
//! recorded its delivery: after a change of the leader it may be sent again with the same number.

use super::{Attempt, Webhooks, heartbeat, message, short};
use crate::webhooks::retry_limits::{WEBHOOK_ATTEMPTS_MAX, WEBHOOK_BACKOFF_FACTOR_MAX};
use holdfast_domain::{
    Actor, Command,
    state::Webhook,
    webhooks::{GivenUp, WebhookCommand},
};
use holdfast_os::Failpoint;
use holdfast_server_core::{CommandResult, Core};
use holdfast_types::{Backoff, DurationMs, EventId, WebhookId, limits};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;

/// How long a delivery may remain unrecorded.
const WEBHOOK_RECORD_INTERVAL: DurationMs = DurationMs::from_secs(2);
/// Pause after a failed write to the log, and before the worker restarts.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Deliveries that are not recorded yet.
#[derive(Debug, Default)]
struct Deliveries {
    delivered: Vec<EventId>,
    given_up: Vec<GivenUp>,
    since: Option<Instant>,
}

impl Deliveries {
    fn has(&self, event: EventId) -> bool {
        self.delivered.contains(&event) || self.given_up.iter().any(|failed| failed.event == event)
    }

    fn is_due(&self) -> bool {
        !self.given_up.is_empty()
            || self.delivered.len() + 1 >= limits::WEBHOOK_BATCH
            || self.since.is_some_and(|since| since.elapsed() >= Duration::from(WEBHOOK_RECORD_INTERVAL))
    }
}

/// Delivers the events of one log.
#[derive(Clone)]
struct Worker {
    webhooks: Webhooks,
    core: Core,
}

impl Webhooks {
    /// Delivers waiting events while this member leads, until shutdown.
    pub async fn run(self, core: Core, shutdown: CancellationToken) {
        let worker = Worker { webhooks: self, core };
        let leading = worker.core.while_leading(|| worker.lead(), || worker.webhooks.0.recent.lock().clear());
        let _stopped = shutdown.run_until_cancelled(leading).await;
        // A closed log is not a failure of this task.
        shutdown.cancelled().await;
    }
}

impl Worker {
    async fn lead(&self) {
        tokio::select! {
            () = self.run_tasks() => {}
            () = heartbeat::run(&self.webhooks, &self.core) => {}
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }

    /// Runs a task for each webhook with waiting events; returns if one panics.
    async fn run_tasks(&self) {
        let mut changes = self.core.relevant_changes();
        let mut tasks = JoinSet::new();
        let mut busy = BTreeSet::new();

        loop {
            changes.borrow_and_update();
            self.forget_deleted();
            if !self.core.state().volumes.is_rehearsal {
                self.spawn_missing_tasks(&mut tasks, &mut busy);
            }

            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                Some(ended) = tasks.join_next() => match ended {
                    Ok(webhook) => _ = busy.remove(&webhook),
                    Err(error) => return tracing::error!(%error, "the task of a webhook failed"),
                },
            }
        }
    }

    /// Starts a task for each webhook that has work and is not `busy` yet.
    fn spawn_missing_tasks(&self, tasks: &mut JoinSet<WebhookId>, busy: &mut BTreeSet<WebhookId>) {
        for (&id, webhook) in self.core.state().webhooks.all.iter() {
            let has_work = has_waiting(webhook) || webhook.suspended.is_some();
            if has_work && busy.insert(id) {
                let worker = self.clone();
                tasks.spawn(async move {
                    worker.serve(id).await;
                    id
                });
            }
        }
    }

    /// Drops the recent attempts of webhooks that were deleted.
    fn forget_deleted(&self) {
        let state = self.core.state();
        self.webhooks.0.recent.lock().retain(|id, _| state.webhooks.all.contains_key(id));
    }

    /// Delivers the pending events of the webhook `id`, oldest first. Returns when none is left.
    async fn serve(&self, id: WebhookId) {
        let mut deliveries = Deliveries::default();
        loop {
            if self.is_suspended(id) {
                self.probe_suspended(id, &mut deliveries).await;
            }

            // An event stays in the state until its delivery is recorded, so skip those that were already handled.
            let state = self.core.state();
            let next_event = match state.webhooks.all.get(&id) {
                Some(webhook) if has_waiting(webhook) => {
                    webhook.waiting.iter().find(|event| !deliveries.has(**event)).copied()
                }
                _ => None,
            };
            let Some(event) = next_event else { return self.record(id, &mut deliveries).await };

            match self.deliver(id, event, &mut deliveries).await {
                DeliveryResult::Arrived => deliveries.delivered.push(event),
                DeliveryResult::GivenUp(failed) => deliveries.given_up.push(failed),
                DeliveryResult::Unwanted => {}
            }

            // The results are recorded in the log in batches.
            deliveries.since.get_or_insert_with(Instant::now);
            if deliveries.is_due() {
                self.record(id, &mut deliveries).await;
            }
        }
    }

    fn is_suspended(&self, id: WebhookId) -> bool {
        self.core.state().webhooks.all.get(&id).is_some_and(|webhook| webhook.suspended.is_some())
    }

    /// Retries the oldest missed event of a suspended webhook at intervals. If it arrives, the webhook resumes,
    /// unless a user has resumed or deleted it before.
    async fn probe_suspended(&self, id: WebhookId, deliveries: &mut Deliveries) {
        let mut changes = self.core.relevant_changes();
        let mut probes = 0;
        loop {
            let resumed = changes.wait_for(|_| !self.is_suspended(id));
            if tokio::time::timeout(self.wait(WEBHOOK_ATTEMPTS_MAX), resumed).await.is_ok() {
                return;
            }

            let state = self.core.state();
            let Some(webhook) = state.webhooks.all.get(&id) else { continue };
            let Some(failed) = webhook.missed().next() else { continue };

            match self.send(id, webhook, failed.event, failed.tries + probes).await {
                Ok(()) => {
                    // Resuming queues this event again with the others. It is marked as delivered, so it is skipped.
                    deliveries.delivered.push(failed.event);
                    return self.submit(WebhookCommand::Retry { webhook: id }).await;
                }
                Err(SendError::Refused(_)) => probes += 1,
                Err(SendError::Own(_)) => {}
            }
        }
    }

    /// Sends an event until it is delivered or given up.
    async fn deliver(&self, id: WebhookId, event: EventId, deliveries: &mut Deliveries) -> DeliveryResult {
        let mut tries = 0;
        let mut internal_failures = 0;
        loop {
            // The webhook may have been deleted, suspended or given another key meanwhile.
            let state = self.core.state();
            let Some(webhook) = state.webhooks.all.get(&id).filter(|webhook| has_waiting(webhook)) else {
                return DeliveryResult::Unwanted;
            };

            match self.send(id, webhook, event, tries).await {
                Ok(()) => return DeliveryResult::Arrived,
                // This is not the receiver's fault, so it does not count as a try: the next leader may succeed.
                Err(SendError::Own(_)) => internal_failures += 1,
                Err(SendError::Refused(why)) => {
                    tries += 1;
                    if tries >= WEBHOOK_ATTEMPTS_MAX {
                        return DeliveryResult::GivenUp(GivenUp { event, tries, why: why.into() });
                    }
                }
            }

            // Earlier deliveries are recorded before the pause, so that they do not wait for this one.
            self.record(id, deliveries).await;
            tokio::time::sleep(self.wait(tries + internal_failures)).await;
        }
    }

    /// Doubles with each attempt, with jitter.
    fn wait(&self, tries: u32) -> Duration {
        let first = self.webhooks.0.settings.again;
        let longest = DurationMs::from_ms(first.as_ms().saturating_mul(WEBHOOK_BACKOFF_FACTOR_MAX));
        let max = Backoff::new(first, longest).nth_wait(tries.saturating_sub(1)).as_ms().max(1);
        let min = max / 2;
        Duration::from_millis(min + (self.core.random().u128() % u128::from(max - min + 1)) as u64)
    }

    /// Sends an event and records the attempt.
    async fn send(
        &self,
        id: WebhookId,
        webhook: &Webhook,
        event: EventId,
        earlier_tries: u32,
    ) -> Result<(), SendError> {
        let sent = match message::prepare(&self.webhooks, &self.core, id, webhook, event).await {
            Ok(message) => {
                let delivered = self.webhooks.0.sender.send(message).await;
                delivered.map_err(|error| SendError::Refused(short(&error.to_string())))
            }
            Err(error) => Err(SendError::Own(short(&error.to_string()))),
        };

        // Only an attempt that was sent to the receiver counts as a try.
        let (tries, why) = match &sent {
            Ok(()) => (earlier_tries + 1, None),
            Err(SendError::Refused(why)) => (earlier_tries + 1, Some(why)),
            Err(SendError::Own(why)) => (earlier_tries, Some(why)),
        };
        self.webhooks.record(id, Attempt { event, tries, at: self.core.now(), why: why.cloned() });

        match why {
            None => Failpoint::WebhookArrived.reached(),
            Some(why) => {
                tracing::warn!(webhook = %webhook.name, %event, tries, %why, "an event could not be delivered to a webhook");
            }
        }
        sent
    }

    /// Records deliveries in the log.
    async fn record(&self, webhook: WebhookId, served: &mut Deliveries) {
        let Deliveries { delivered, given_up, .. } = std::mem::take(served);
        if !delivered.is_empty() || !given_up.is_empty() {
            self.submit(WebhookCommand::Serve { webhook, delivered, given_up }).await;
        }
    }

    /// Submits a command until the log accepts it: unrecorded events are sent again.
    async fn submit(&self, command: WebhookCommand) {
        loop {
            match self.core.submit(Command::Webhook(command.clone()), Actor::System, None).await {
                // Refused because the webhook was deleted.
                CommandResult::Executed { .. } | CommandResult::Refused { .. } => return,
                CommandResult::Unavailable { why, .. } | CommandResult::Unknown { why } => {
                    tracing::warn!(%why, "webhook deliveries were not written to the log");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }
}

/// Why an event was not delivered.
enum SendError {
    /// This member could not send it, for example without a master key.
    Own(String),
    /// The receiver refused it, or the policy forbids the URL.
    Refused(String),
}

/// The result of delivering an event.
enum DeliveryResult {
    Arrived,
    GivenUp(GivenUp),
    /// The webhook was deleted or suspended.
    Unwanted,
}

fn has_waiting(webhook: &Arc<Webhook>) -> bool {
    webhook.suspended.is_none() && !webhook.waiting.is_empty()
}
