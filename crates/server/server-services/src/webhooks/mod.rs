//! Delivery of webhooks by the leader.
//!
//! - `worker`: which webhook gets which event, and recording that.
//! - `heartbeat`: pings heartbeat channels while the log can commit.
//! - `delivery`: one HTTP request or one mail, within the egress policy.
//! - `smtp`: the conversation with a mail server.
//! - `targets`: the URLs of mail servers and of ntfy topics.
//! - `signature`: signs messages.
//! - `message`: the content; names and numbers, never values.
//! - `notification`: what a channel is told; `formats` writes that for each kind of channel.

mod delivery;
mod formats;
mod heartbeat;
mod message;
mod notification;
pub mod retry_limits;
mod signature;
mod smtp;
mod targets;
mod worker;

pub use signature::Key;
pub use targets::{MailSettings, shown_url};

pub use delivery::DeliveryError;
use delivery::Sender;
use holdfast_egress::{Network, Policy};
use holdfast_server_core::Core;
use holdfast_types::{DurationMs, EventId, Timestamp, WebhookId, limits};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};
use targets::{MailTarget, Topic};

/// Recent deliveries that the leader remembers per webhook.
const WEBHOOK_HISTORY_MAX: usize = 50;

/// How webhooks are delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Networks that webhooks may use in addition to the egress policy.
    pub allow: Vec<Network>,
    /// The first retry interval.
    pub again: DurationMs,
    /// The time between two pings of a heartbeat channel. Only tests change it.
    pub heartbeat_interval: DurationMs,
    /// Certificates in DER that mail servers may use in addition to this machine's authorities. Only tests have any.
    pub mail_authorities: Vec<Vec<u8>>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            allow: Vec::new(),
            again: retry_limits::WEBHOOK_BACKOFF_MIN,
            heartbeat_interval: heartbeat::HEARTBEAT_INTERVAL,
            mail_authorities: Vec::new(),
        }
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

/// Returns the best URL that this server knows for itself. That changes when other machines join.
pub type ServerUrl = Box<dyn Fn() -> String + Send + Sync>;

/// A handle to the deliveries of this member.
#[derive(Clone)]
pub struct Webhooks(Arc<SenderState>);

struct SenderState {
    settings: Settings,
    sender: Sender,
    server_url: OnceLock<ServerUrl>,
    recent: Mutex<BTreeMap<WebhookId, VecDeque<Attempt>>>,
    arrived: AtomicU64,
    failed: AtomicU64,
}

impl Webhooks {
    /// Creates the sender with the policy and the additional networks.
    pub fn new(settings: Settings, policy: Policy) -> Self {
        let sender =
            Sender::new(policy.allowing(settings.allow.iter().copied()), settings.mail_authorities.clone());
        let recent = Mutex::default();
        Self(Arc::new(SenderState {
            settings,
            sender,
            server_url: OnceLock::new(),
            recent,
            arrived: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        }))
    }

    /// Says that this server has a console, so that messages link to it. Only the first call counts.
    pub fn link_to_console(&self, server_url: ServerUrl) {
        self.0.server_url.get_or_init(|| server_url);
    }

    /// The URL of the console: its own host name if it has one, and otherwise this server's address.
    fn console_url(&self, core: &Core) -> Option<String> {
        let server_url = self.0.server_url.get()?;
        Some(core.console_url().unwrap_or_else(server_url))
    }

    /// Checks whether a URL may be used.
    ///
    /// # Errors
    /// The reason why not.
    pub async fn check(&self, url: &str) -> Result<(), DeliveryError> {
        self.0.sender.check(url).await
    }

    /// Checks whether the URL of an ntfy topic is valid and may be used.
    ///
    /// # Errors
    /// The reason why not.
    pub async fn check_topic(&self, url: &str) -> Result<(), DeliveryError> {
        self.check(&Topic::parse(url)?.server_url).await
    }

    /// Checks whether the settings of an e-mail channel are valid, and its server may be used. It does not connect.
    ///
    /// # Errors
    /// The reason why not.
    pub async fn check_mail(&self, settings: &MailSettings) -> Result<(), DeliveryError> {
        self.0.sender.mail_sockets(&MailTarget::parse(settings)?).await.map(drop)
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

/// Cuts an error to the length that the log keeps.
fn short(why: &str) -> String {
    why.chars().take(limits::WEBHOOK_ERROR_CHARS).collect()
}
