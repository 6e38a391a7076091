//! Keeps the values up to date: tries one server after another, and applies their updates.
//!
//! Each connection begins with a page, which has all changes since the last one and also works where streams do not;
//! then follow a stream of changes, or long polls.

use crate::{
    document::{Change, Document, OutOfDate},
    server::Server,
    server_selector::{Next, ServerSelector, Transport},
    snapshot::{Freshness, NumberedChange, Snapshot, Source, Trouble},
};
use futures_util::StreamExt;
use holdfast_api::{ClientError, Code, ConfigNews, ConfigNewsPage, Problem, WatchQuery};
use holdfast_os::{Clock, Random};
use holdfast_types::{ClientId, DurationMs, EventId, NamespacePath, Timestamp, limits};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::{
    sync::{broadcast, watch},
    time::{Instant, sleep, timeout},
};

/// The minimum interval between writes of a client's disk cache.
pub(crate) const CONFIG_CACHE_WRITE_INTERVAL: DurationMs = DurationMs::from_secs(1);

/// What is called with each change.
pub(crate) type OnChange = Box<dyn FnMut(&Change) + Send>;

/// Applies changes, and publishes them to readers.
pub(crate) struct Publisher {
    pub(crate) snapshot: Arc<watch::Sender<Snapshot>>,
    pub(crate) feed: broadcast::Sender<NumberedChange>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) on_change: Option<OnChange>,
    /// An update whose last part has not arrived yet.
    pub(crate) partial_update: Option<ConfigNews>,
}

/// See the top of this file.
pub(crate) struct Follower {
    pub(crate) servers: Vec<Arc<dyn Server>>,
    pub(crate) selector: ServerSelector,
    pub(crate) random: Arc<dyn Random>,
    pub(crate) namespace: NamespacePath,
    pub(crate) prefix: Option<String>,
    pub(crate) client: Option<ClientId>,
    pub(crate) publisher: Publisher,
    /// The number of attempts that have failed in a row.
    pub(crate) failed_attempts: usize,
}

/// Why a server is not followed any more.
#[derive(Debug, thiserror::Error)]
enum FollowError {
    #[error(transparent)]
    Call(#[from] ClientError),
    #[error("the server did not answer within {}", limits::CONFIG_RESPONSE_TIMEOUT)]
    Slow,
    #[error("the server closed the stream")]
    Ended,
    #[error("the server is behind this client's cached version")]
    Behind,
    #[error("the server is cut off from the other servers and may be out of date")]
    CutOff,
    #[error("the namespace was deleted; keeping its last values")]
    Deleted,
    #[error("the server sent more keys than a namespace can have")]
    TooMany,
}

impl From<OutOfDate> for FollowError {
    fn from(_: OutOfDate) -> Self {
        Self::Behind
    }
}

/// Whether a page request waits for updates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    No,
    ForNews,
}

/// When the values were last confirmed: a lost connection may go unnoticed for a while.
pub(crate) fn last_confirmed_at(snapshot: &Snapshot, now: Timestamp) -> Timestamp {
    match snapshot.source {
        Source::Live => snapshot.confirmed.max(now.minus(limits::STREAM_READ_TIMEOUT)).min(now),
        _ => snapshot.confirmed,
    }
}

/// Marks the values as cached after the connection was lost.
fn mark_cached(snapshot: &mut Snapshot, now: Timestamp) {
    if snapshot.source == Source::Live {
        snapshot.confirmed = last_confirmed_at(snapshot, now);
        snapshot.source = Source::Cached { since: snapshot.confirmed };
    }
}

impl Publisher {
    fn document(&self) -> Arc<Document> {
        self.snapshot.borrow().document.clone()
    }

    /// Replaces the document, and publishes the change if there is one.
    fn publish(&mut self, document: Document, change: Change) {
        let is_new = !change.keys.is_empty();
        let mut step = 0;
        self.snapshot.send_modify(|snapshot| {
            snapshot.document = Arc::new(document);
            snapshot.step += u64::from(is_new);
            step = snapshot.step;
        });
        if is_new {
            if let Some(call) = &mut self.on_change {
                call(&change);
            }
            // There may be no receivers.
            let _sent = self.feed.send((step, Arc::new(change)));
        }
    }

    /// Handles one message from a server. A large update is split over several messages, which are collected and then
    /// applied together.
    fn receive(&mut self, news: ConfigNews) -> Result<(), FollowError> {
        if news.deleted {
            return Err(FollowError::Deleted);
        }

        let update = match self.partial_update.take() {
            None => news,
            Some(mut earlier) => {
                earlier.values.extend(news.values);
                earlier.gone.extend(news.gone);
                ConfigNews {
                    whole: earlier.whole || news.whole,
                    values: earlier.values,
                    gone: earlier.gone,
                    ..news
                }
            }
        };

        // A namespace has its own keys, and those of each namespace that it inherits from.
        let values_max = limits::CONFIG_LIFETIME_KEYS_MAX * limits::CONFIG_INHERITANCE_DEPTH_MAX;
        if update.values.len() > values_max {
            return Err(FollowError::TooMany);
        }

        let has_more_parts = update.more;
        if has_more_parts {
            self.partial_update = Some(update);
            return Ok(());
        }

        let mut document = (*self.document()).clone();
        let change = document.apply(update)?;
        self.publish(document, change);
        Ok(())
    }

    /// Applies a page. Values from a server that is cut off are better than none, but other servers may have newer
    /// ones.
    fn receive_page(&mut self, page: ConfigNewsPage) -> Result<(), FollowError> {
        let age = page.age_ms.map(DurationMs::from_ms);
        let current = self.document();
        // The server's log may have been replaced by the one known here, and a partitioned server would not know.
        if age.is_some() && current.event > EventId::ZERO && *current.log != *page.log {
            return Err(FollowError::CutOff);
        }

        for news in page.news {
            self.receive(news)?;
        }
        self.confirm(age);

        // Only a server that is cut off reports an age.
        if age.is_some() { Err(FollowError::CutOff) } else { Ok(()) }
    }

    /// Records that the values are current, or their age.
    fn confirm(&mut self, age: Option<DurationMs>) {
        let now = self.clock.now();
        self.snapshot.send_modify(|snapshot| match age {
            None => {
                snapshot.source = Source::Live;
                snapshot.freshness = Freshness::Fresh;
                snapshot.confirmed = now;
                snapshot.trouble = None;
            }
            Some(age) => {
                let since = match snapshot.source {
                    // Another server may have confirmed them later.
                    Source::Live | Source::Cached { .. } => snapshot.confirmed.max(now.minus(age)).min(now),
                    Source::Bootstrap | Source::Nothing => now.minus(age),
                };
                snapshot.source = Source::Cached { since };
                snapshot.confirmed = since;
            }
        });
    }

    fn lost(&mut self, trouble: Trouble) {
        let now = self.clock.now();
        self.snapshot.send_modify(|snapshot| {
            mark_cached(snapshot, now);
            snapshot.trouble = Some(Arc::new(trouble));
        });
    }
}

impl Drop for Publisher {
    /// After the client has ended, its values are not live.
    fn drop(&mut self) {
        let now = self.clock.now();
        self.snapshot.send_modify(|snapshot| mark_cached(snapshot, now));
    }
}

impl Follower {
    /// Follows the namespace until the future is dropped.
    pub(crate) async fn run(&mut self) {
        loop {
            match self.selector.next(Instant::now()) {
                Next::Wait(wait) => sleep(wait).await,
                Next::Try(index) => {
                    let Err(lost) = self.follow_server(index).await;
                    self.record_failure(index, &lost);
                }
            }
        }
    }

    /// Backs off from a server that could not be followed, and tells readers why.
    fn record_failure(&mut self, index: usize, lost: &FollowError) {
        let server = self.servers[index].name();
        tracing::debug!(server, %lost, "stopped watching configuration on this server");

        // Usually another server takes over at once, so there is a warning only after all servers have failed.
        self.failed_attempts += 1;
        if self.failed_attempts == self.servers.len() + 1 {
            let namespace = &self.namespace;
            tracing::warn!(%namespace, server, %lost, "cannot watch configuration on any server");
        }

        let refusal = match lost {
            FollowError::Call(ClientError::Problem(problem)) if is_refusal(problem) => Some(problem.clone()),
            FollowError::Deleted => Some(Box::new(Problem::new(Code::NotFound, lost.to_string()))),
            _ => None,
        };

        // A client that has no values at all tries again sooner, unless it was refused.
        if refusal.is_none() && self.publisher.snapshot.borrow().source == Source::Nothing {
            self.selector.shorten_backoff(index);
        }
        self.selector.failed(index, Instant::now(), &*self.random);
        self.publisher.lost(Trouble { server, why: lost.to_string(), refusal });
    }

    fn query(&self, wait: Wait) -> WatchQuery {
        let current = self.publisher.document();
        let has_cursor = current.event > EventId::ZERO;
        WatchQuery {
            after: has_cursor.then_some(current.event),
            epoch: has_cursor.then_some(current.epoch),
            log: (has_cursor && !current.log.is_empty()).then(|| current.log.to_string()),
            prefix: self.prefix.clone(),
            client: self.client.clone(),
            wait: wait == Wait::ForNews,
        }
    }

    async fn follow_server(&mut self, index: usize) -> Result<Infallible, FollowError> {
        let server = self.servers[index].clone();
        self.publisher.partial_update = None;
        self.page(&*server, Wait::No).await?;
        self.selector.succeeded(index);
        let had_warned = self.failed_attempts > self.servers.len();
        self.failed_attempts = 0;
        if had_warned {
            tracing::info!(namespace = %self.namespace, "configuration watch resumed");
        }

        if self.selector.transport(index) == Transport::Stream {
            let began = Instant::now();
            let (received, lost) = self.stream(&*server).await;
            if !is_streaming_usable(received, &lost, began.elapsed()) {
                tracing::info!(server = server.name(), %lost,
                    "streaming from this server does not work; falling back to polling");
                self.selector.set_transport(index, Transport::Poll);
            }
            return Err(lost);
        }

        // After polling has failed too, the next attempt tries a stream again.
        let polled = self.poll(&*server).await;
        self.selector.set_transport(index, Transport::Stream);
        polled
    }

    /// Reads the changes since the last page; a server of another log sends all values.
    async fn page(&mut self, server: &dyn Server, wait: Wait) -> Result<usize, FollowError> {
        let page = server.page(&self.query(wait)).await?;
        let received = page.news.len();
        self.publisher.receive_page(page)?;
        Ok(received)
    }

    /// Reads a stream to its end, and returns the number of changes.
    async fn stream(&mut self, server: &dyn Server) -> (usize, FollowError) {
        let mut received = 0;
        let query = self.query(Wait::ForNews);
        let opened = timeout(limits::CONFIG_RESPONSE_TIMEOUT.into(), server.stream(&query));
        let mut news = match opened.await {
            Err(_) => return (received, FollowError::Slow),
            Ok(Err(error)) => return (received, error.into()),
            Ok(Ok(news)) => news,
        };
        while let Some(message) = news.next().await {
            let taken = message.map_err(FollowError::from).and_then(|news| self.publisher.receive(news));
            if let Err(lost) = taken {
                return (received, lost);
            }
            self.publisher.confirm(None);
            received += 1;
        }
        (received, FollowError::Ended)
    }

    async fn poll(&mut self, server: &dyn Server) -> Result<Infallible, FollowError> {
        loop {
            let began = Instant::now();
            let received = self.page(server, Wait::ForNews).await?;
            if received == 0 && began.elapsed() < Duration::from(CONFIG_CACHE_WRITE_INTERVAL) {
                // Limits the rate if the server does not wait.
                sleep(CONFIG_CACHE_WRITE_INTERVAL.into()).await;
            }
        }
    }
}

/// Whether a server refused the request. A temporary problem is no refusal.
fn is_refusal(problem: &Problem) -> bool {
    problem.status < 500 && problem.code.exit_code() != 6
}

/// Whether a lost stream ever got through. It did not if it timed out before the first keep-alive, or failed to open
/// although the server responds.
fn is_streaming_usable(received: usize, lost: &FollowError, duration: Duration) -> bool {
    let silence = Duration::from(limits::STREAM_READ_TIMEOUT);
    let is_silent = (silence..silence + Duration::from(limits::STREAM_PING)).contains(&duration);
    match lost {
        _ if received > 0 => true,
        FollowError::Slow => false,
        FollowError::Call(ClientError::BadAnswer { .. }) => false,
        FollowError::Call(ClientError::Problem(problem)) => problem.code != Code::StreamLimit,
        FollowError::Call(_) => !is_silent,
        FollowError::Ended
        | FollowError::Behind
        | FollowError::CutOff
        | FollowError::Deleted
        | FollowError::TooMany => true,
    }
}
