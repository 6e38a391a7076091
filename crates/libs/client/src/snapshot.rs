//! What a client knows, and the handle by which the rest of the program reads it.

use crate::document::{Change, Document};
use futures_util::Stream;
use holdfast_os::{Clock, Random};
use holdfast_types::{DurationMs, Timestamp};
use std::{sync::Arc, time::Duration};
use tokio::sync::{
    broadcast::{self, error::RecvError},
    watch,
};

/// The origin of the values that a read returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// A connected server that sends every change.
    Live,
    /// The last good copy, or the values of a partitioned server: current at this time, and not confirmed since.
    Cached {
        /// When; [`Timestamp::ZERO`] if that is not known.
        since: Timestamp,
    },
    /// The bootstrap file, which is older than any copy.
    Bootstrap,
    /// Nowhere yet: no server has answered, and there was no copy.
    Nothing,
}

impl std::fmt::Display for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Live => f.write_str("live"),
            Self::Cached { since: Timestamp::ZERO } => f.write_str("cached, of unknown age"),
            Self::Cached { since } => write!(f, "cached since {since}"),
            Self::Bootstrap => f.write_str("bootstrap"),
            Self::Nothing => f.write_str("nothing"),
        }
    }
}

/// Whether the values are fresh enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The values are up to date.
    Fresh,
    /// No server has confirmed them within the allowed time.
    Stale {
        /// When one last did; for a client that never reached one, when it began.
        since: Timestamp,
    },
}

/// Why the last request to a server failed.
#[derive(Clone, Debug)]
pub struct Trouble {
    /// The address of the server that caused the trouble.
    pub server: String,
    /// The server's response, or the connection error.
    pub why: String,
    /// The server's refusal, if any. Repeating the same request will not help.
    pub refusal: Option<Box<holdfast_api::Problem>>,
}

impl std::fmt::Display for Trouble {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.server, self.why)
    }
}

/// All that is known at one moment. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The values of the namespace in this snapshot.
    pub document: Arc<Document>,
    /// The origin of the values.
    pub source: Source,
    /// Whether they are as new as they have to be.
    pub freshness: Freshness,
    /// Why no server is sending updates, if none is.
    pub trouble: Option<Arc<Trouble>>,
    /// When the client began, or a server last confirmed the values.
    pub(crate) confirmed: Timestamp,
    /// Counts the changes that were told.
    pub(crate) step: u64,
}

impl Snapshot {
    /// The time since a server last confirmed the values: zero while connected, and unknown if no server has confirmed
    /// them with a known age.
    pub fn age(&self, now: Timestamp) -> Option<DurationMs> {
        match self.source {
            Source::Live => Some(DurationMs::from_ms(0)),
            Source::Cached { since } => (since > Timestamp::ZERO).then(|| now.since(since)),
            Source::Bootstrap | Source::Nothing => None,
        }
    }
}

/// A change with its sequence number, as subscribers get it.
pub(crate) type NumberedChange = (u64, Arc<Change>);

/// A reader's handle to a client. It still answers after the client has ended.
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) snapshot: watch::Receiver<Snapshot>,
    /// Only for subscribing. Weak, so that subscribers notice when the client ends.
    pub(crate) feed: broadcast::WeakSender<NumberedChange>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) app_error: Arc<watch::Sender<Option<String>>>,
}

impl Config {
    /// All that is known now.
    pub fn snapshot(&self) -> Snapshot {
        self.snapshot.borrow().clone()
    }

    /// How old the values may be; see [`Snapshot::age`].
    pub fn age(&self) -> Option<DurationMs> {
        self.snapshot.borrow().age(self.clock.now())
    }

    /// Waits until there are values, wherever they come from. `None`: the client ended before.
    pub async fn ready(&self) -> Option<Snapshot> {
        self.wait_until(|snapshot| snapshot.source != Source::Nothing).await
    }

    /// Waits until the condition is true. `None`: the client ended first.
    pub async fn wait_until(&self, wanted: impl FnMut(&Snapshot) -> bool) -> Option<Snapshot> {
        self.snapshot.clone().wait_for(wanted).await.ok().map(|snapshot| snapshot.clone())
    }

    /// Waits for a random part of `spread`, and returns the values then. All clients get a change at once, so use this
    /// before a disruptive reaction.
    pub async fn settle(&self, spread: DurationMs, random: &dyn Random) -> Snapshot {
        let part = random.u128() % (u128::from(spread.as_ms()) + 1);
        tokio::time::sleep(Duration::from_millis(part as u64)).await;
        self.snapshot()
    }

    /// Reports a problem with the newest release to the servers, or clears it. A rollout pauses if too many clients are
    /// unhealthy. Needs a client id.
    pub fn report_error(&self, trouble: Option<&str>) {
        self.app_error.send_if_modified(|current| {
            let is_new = current.as_deref() != trouble;
            *current = trouble.map(str::to_owned);
            is_new
        });
    }

    /// Every change from now on.
    pub fn changes(&self) -> Changes {
        // Subscribe first: a change that arrives in between is recognized by its number and skipped.
        let feed = self.feed.upgrade().map(|feed| feed.subscribe());
        let snapshot = self.snapshot();
        Changes {
            step: snapshot.step,
            document: (*snapshot.document).clone(),
            snapshot: self.snapshot.clone(),
            feed,
        }
    }

    /// The freshness of the values: now, and whenever it changes.
    pub fn freshness(&self) -> impl Stream<Item = Freshness> + Send + use<> {
        let begin = (self.snapshot.clone(), None);
        futures_util::stream::unfold(begin, |(mut snapshot, reported)| async move {
            let now =
                snapshot.wait_for(|snapshot| Some(snapshot.freshness) != reported).await.ok()?.freshness;
            Some((now, (snapshot, Some(now))))
        })
    }
}

/// Changes as they come, each once and in order.
#[derive(Debug)]
pub struct Changes {
    snapshot: watch::Receiver<Snapshot>,
    feed: Option<broadcast::Receiver<NumberedChange>>,
    /// The result of all changes returned so far.
    document: Document,
    step: u64,
}

impl Changes {
    /// The values after all changes returned so far; initially, those at subscription.
    pub fn document(&self) -> &Document {
        &self.document
    }

    /// The next change; several as one, if more than `CONFIG_READER_BACKLOG_MAX` came since the last.
    /// `None` when the client has ended.
    pub async fn next(&mut self) -> Option<Arc<Change>> {
        loop {
            match self.feed.as_mut()?.recv().await {
                Ok((step, _)) if step <= self.step => {}
                Ok((step, change)) => {
                    self.step = step;
                    self.document.follow(&change);
                    return Some(change);
                }
                Err(RecvError::Lagged(_)) => {
                    // The current values include all missed changes, and some that are still queued.
                    let snapshot = self.snapshot.borrow().clone();
                    let change = snapshot.document.since(&self.document);
                    self.step = snapshot.step;
                    self.document = (*snapshot.document).clone();
                    return Some(Arc::new(change));
                }
                Err(RecvError::Closed) => return None,
            }
        }
    }
}
