//! Delivery of webhooks by the leader.
//!
//! - `worker`: which webhook gets which event, and recording that.
//! - `delivery`: one HTTP request, within the egress policy.
//! - `signature`: signs messages.
//! - `message`: the content; names and numbers, never values.

mod delivery;
mod message;
pub mod retry_limits;
mod signature;
mod worker;

pub use signature::Key;

pub use delivery::DeliveryError;
use delivery::Sender;
use holdfast_egress::{Network, Policy};
use holdfast_types::{DurationMs, EventId, Timestamp, WebhookId};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

/// Recent deliveries that the leader remembers per webhook.
const WEBHOOK_HISTORY_MAX: usize = 50;

/// How webhooks are delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Networks that webhooks may use in addition to the egress policy.
    pub allow: Vec<Network>,
    /// The first retry interval.
    pub again: DurationMs,
}

impl Default for Settings {
    fn default() -> Self {
        Self { allow: Vec::new(), again: retry_limits::WEBHOOK_BACKOFF_MIN }
    }
}

/// One delivery attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    pub event: EventId,
    /// The number of attempts so far.
    pub tries: u32,
    /// The time.
    pub at: Timestamp,
    /// The error, if it failed.
    pub why: Option<String>,
}

/// A handle to the deliveries of this member.
#[derive(Clone)]
pub struct Webhooks(Arc<SenderState>);

struct SenderState {
    settings: Settings,
    sender: Sender,
    recent: Mutex<BTreeMap<WebhookId, VecDeque<Attempt>>>,
    arrived: AtomicU64,
    failed: AtomicU64,
}

impl Webhooks {
    /// Creates the sender with the policy and the additional networks.
    pub fn new(settings: Settings, policy: Policy) -> Self {
        let sender = Sender::new(policy.allowing(settings.allow.iter().copied()));
        let recent = Mutex::default();
        Self(Arc::new(SenderState {
            settings,
            sender,
            recent,
            arrived: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        }))
    }

    /// Checks whether a URL may be used.
    ///
    /// # Errors
    /// The reason why not.
    pub async fn check(&self, url: &str) -> Result<(), DeliveryError> {
        self.0.sender.check(url).await
    }

    /// The last delivery attempts of a webhook, newest first. Only the leader has them.
    pub fn recent(&self, webhook: WebhookId) -> Vec<Attempt> {
        self.0.recent.lock().get(&webhook).into_iter().flatten().rev().cloned().collect()
    }

    /// Successful and failed deliveries of this member.
    pub fn counts(&self) -> [(&'static str, u64); 2] {
        [("arrived", self.0.arrived.load(Relaxed)), ("failed", self.0.failed.load(Relaxed))]
    }

    fn record(&self, webhook: WebhookId, attempt: Attempt) {
        let counter = if attempt.why.is_none() { &self.0.arrived } else { &self.0.failed };
        counter.fetch_add(1, Relaxed);
        let mut all = self.0.recent.lock();
        let recent = all.entry(webhook).or_default();
        recent.push_back(attempt);
        if recent.len() > WEBHOOK_HISTORY_MAX {
            recent.pop_front();
        }
    }
}

/// What the URL of a channel is encrypted for. No registry has a name with a space.
pub fn channel_context(name: &holdfast_types::Name) -> String {
    format!("notification channel {name}")
}
