//! The client: settings, startup, and the tasks that it runs.

use crate::{
    bootstrap::{self, BootstrapError},
    cache::{Cache, CacheKey, CacheLookup},
    document::{Change, Document},
    follow::CONFIG_CACHE_WRITE_INTERVAL,
    follow::{Follower, Publisher, last_confirmed_at},
    heartbeat::Heartbeat,
    server::Server,
    server_selector::ServerSelector,
    snapshot::{Config, Freshness, Snapshot, Source},
};
use holdfast_os::{Clock, Disk, OsRandom, Random, RealDisk, SystemClock, blocking};
use holdfast_types::{ClientId, DurationMs, Epoch, EventId, Name, NamespacePath, Timestamp, limits};
use std::{
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{
    sync::{broadcast, watch},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// Changes that a reader in a client may be behind; more are merged into one.
pub const CONFIG_READER_BACKLOG_MAX: usize = 256;
/// How often a client records on disk that its cache is still current.
const CONFIG_CACHE_TOUCH_INTERVAL: DurationMs = DurationMs::from_secs(60);
/// The default age at which an unconfirmed cache is stale.
const CONFIG_CACHE_STALE_AGE: DurationMs = DurationMs::from_secs(300);

/// Settings of a client.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The org that owns the namespace.
    pub org: Name,
    /// The namespace whose values the client reads.
    pub namespace: NamespacePath,
    /// Only keys that begin with this.
    pub prefix: Option<String>,
    /// The client id for staged rollouts: unique, and stable across restarts.
    pub client: Option<ClientId>,
    /// Whether servers should expect further heartbeats: a client that goes silent during a rollout then counts as
    /// unhealthy. [`Client::run`] withdraws this at shutdown. Do not set it for programs that may exit at any time.
    pub stays: bool,
    /// The delay before the first heartbeat, unless something is wrong. The heartbeat from before a restart stays valid
    /// meanwhile.
    pub quiet: DurationMs,
    /// The directory for copies; without one they are in memory only.
    pub cache: Option<PathBuf>,
    /// Values for the very first start; see [`crate::BootstrapError`] for what can be wrong with it.
    pub bootstrap: Option<PathBuf>,
    /// The time without a server's confirmation after which the values are stale.
    pub stale_after: DurationMs,
}

impl Settings {
    /// Settings for a client with an in-memory cache only.
    pub fn new(org: Name, namespace: NamespacePath) -> Self {
        Self {
            org,
            namespace,
            prefix: None,
            client: None,
            stays: true,
            quiet: DurationMs::from_ms(0),
            cache: None,
            bootstrap: None,
            stale_after: CONFIG_CACHE_STALE_AGE,
        }
    }
}

/// The client's access to the outside world, replaceable in tests.
#[derive(Clone, Debug)]
pub struct Platform {
    /// The disk on which cached copies are kept.
    pub disk: Arc<dyn Disk>,
    /// The clock by which cached copies age.
    pub clock: Arc<dyn Clock>,
    /// The randomness that keeps clients from acting at the same moment.
    pub random: Arc<dyn Random>,
}

impl Default for Platform {
    fn default() -> Self {
        Self { disk: Arc::new(RealDisk), clock: Arc::new(SystemClock), random: Arc::new(OsRandom) }
    }
}

/// A client cannot begin.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// There is no copy, and the bootstrap file cannot take its place.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
}

type OnFreshness = Box<dyn FnMut(Freshness) + Send>;

/// A client that is ready to run.
pub struct Client {
    follower: Follower,
    cache_writer: CacheWriter,
    staleness_monitor: StalenessMonitor,
    heartbeat: Heartbeat,
}

impl Client {
    /// Creates a client, and the [`Config`] handle through which the application reads its values.
    ///
    /// The first values come from the cache on disk. If nothing is cached, they come from the bootstrap file. This
    /// function blocks while it reads the disk, but it does not contact a server.
    ///
    /// # Errors
    /// Fails if nothing is cached and the bootstrap file is invalid. An unusable cache directory only causes a warning,
    /// and the values are then kept in memory.
    pub fn open(
        settings: Settings,
        servers: Vec<Arc<dyn Server>>,
        platform: Platform,
    ) -> Result<(Self, Config), OpenError> {
        let Platform { disk, clock, random } = platform;
        let now = clock.now();

        let (cache, lookup) = open_cache(&settings, &disk);
        let initial = first_snapshot(lookup, &settings, &*disk, now)?;
        let on_disk = StoredVersion::of(&initial.document, initial.confirmed);

        // The background tasks below and the `Config` handle communicate through these channels.
        let snapshot = Arc::new(watch::Sender::new(initial));
        let feed = broadcast::Sender::new(CONFIG_READER_BACKLOG_MAX);
        let app_error = Arc::new(watch::Sender::new(None));

        let heartbeat = Heartbeat {
            client: settings.client.clone(),
            first_delay: settings.quiet,
            servers: servers.clone(),
            snapshot: snapshot.subscribe(),
            app_error: app_error.subscribe(),
            promises_more_heartbeats: settings.stays,
            last_sent: None,
        };
        let config = Config {
            snapshot: snapshot.subscribe(),
            feed: feed.downgrade(),
            clock: clock.clone(),
            app_error,
        };
        let cache_writer =
            CacheWriter { cache, snapshot: snapshot.subscribe(), clock: clock.clone(), on_disk };
        let staleness_monitor = StalenessMonitor {
            snapshot: snapshot.clone(),
            stale_after: settings.stale_after,
            clock: clock.clone(),
            on_freshness: None,
        };
        let follower = Follower {
            selector: ServerSelector::new(servers.len(), Instant::now(), &*random),
            servers,
            random,
            namespace: settings.namespace,
            prefix: settings.prefix,
            client: settings.client,
            publisher: Publisher { snapshot, feed, clock, on_change: None, partial_update: None },
            failed_attempts: 0,
        };

        Ok((Self { follower, cache_writer, staleness_monitor, heartbeat }, config))
    }

    /// Sets a callback for each change. It must be quick, because it blocks further updates.
    #[must_use]
    pub fn on_change(mut self, call: impl FnMut(&Change) + Send + 'static) -> Self {
        self.follower.publisher.on_change = Some(Box::new(call));
        self
    }

    /// Sets a callback for when the values become stale or fresh again.
    #[must_use]
    pub fn on_freshness(mut self, call: impl FnMut(Freshness) + Send + 'static) -> Self {
        self.staleness_monitor.on_freshness = Some(Box::new(call));
        self
    }

    /// Keeps the values up to date until shutdown. Reads still work afterwards.
    pub async fn run(self, shutdown: CancellationToken) {
        let Self { mut follower, mut cache_writer, mut staleness_monitor, mut heartbeat } = self;
        let work = async {
            tokio::select! {
                () = follower.run() => {}
                () = cache_writer.run() => {}
                () = staleness_monitor.run() => {}
                () = heartbeat.run() => {}
            }
        };
        tokio::select! {
            // After shutdown is requested, nothing else starts.
            biased;
            () = shutdown.cancelled() => {}
            () = work => {}
        }
        tokio::join!(cache_writer.write_if_outdated(DurationMs::from_ms(0)), heartbeat.end());
    }
}

/// The values to start with: the cached copy, or else those of the bootstrap file, or else none.
fn first_snapshot(
    lookup: CacheLookup,
    settings: &Settings,
    disk: &dyn Disk,
    now: Timestamp,
) -> Result<Snapshot, BootstrapError> {
    // The bootstrap file is read even if there is a copy, so that a mistake in it is reported before it matters.
    let bootstrap = settings.bootstrap.as_ref().map(|path| bootstrap::read(disk, path, &settings.namespace));

    let (document, source, confirmed) = match (lookup, bootstrap) {
        (CacheLookup::Copy { document, confirmed }, bootstrap) => {
            if let Some(Err(error)) = bootstrap {
                tracing::warn!(%error, "ignored because the configuration is cached");
            }
            // A clock that was set back must not make the values look fresher.
            let since = confirmed.min(now);
            (document, Source::Cached { since }, since)
        }
        (CacheLookup::Nothing, Some(bootstrap)) => (bootstrap?, Source::Bootstrap, now),
        (CacheLookup::Nothing, None) => (Document::default(), Source::Nothing, now),
    };

    Ok(Snapshot {
        document: Arc::new(document),
        source,
        freshness: Freshness::Fresh,
        trouble: None,
        confirmed,
        step: 0,
    })
}

/// Opens the cache on disk and loads the values in it. Returns no cache if none is configured or it is unusable.
fn open_cache(settings: &Settings, disk: &Arc<dyn Disk>) -> (Option<Arc<Mutex<Cache>>>, CacheLookup) {
    let Some(dir) = &settings.cache else { return (None, CacheLookup::Nothing) };
    let key = CacheKey {
        org: settings.org.clone(),
        namespace: settings.namespace.clone(),
        prefix: settings.prefix.clone(),
    };
    let opened = Cache::open(disk.clone(), dir, key).and_then(|mut cache| {
        let lookup = cache.load()?;
        Ok((Some(Arc::new(Mutex::new(cache))), lookup))
    });
    opened.unwrap_or_else(|error| {
        tracing::warn!(%error, "configuration is not cached on disk");
        (None, CacheLookup::Nothing)
    })
}

/// Keeps the copy on disk.
struct CacheWriter {
    /// Locked only by the thread that writes.
    cache: Option<Arc<Mutex<Cache>>>,
    snapshot: watch::Receiver<Snapshot>,
    clock: Arc<dyn Clock>,
    on_disk: StoredVersion,
}

/// Which values the copy on disk has, and when a server last confirmed them.
struct StoredVersion {
    log: Arc<str>,
    epoch: Epoch,
    event: EventId,
    confirmed: Timestamp,
}

impl StoredVersion {
    fn of(document: &Document, confirmed: Timestamp) -> Self {
        Self { log: document.log.clone(), epoch: document.epoch, event: document.event, confirmed }
    }

    fn has_values_of(&self, document: &Document) -> bool {
        self.log == document.log && self.epoch == document.epoch && self.event == document.event
    }
}

impl CacheWriter {
    async fn run(&mut self) {
        loop {
            let changed = timeout(CONFIG_CACHE_TOUCH_INTERVAL.into(), self.snapshot.changed()).await;
            if matches!(changed, Ok(Err(_))) || self.cache.is_none() {
                return std::future::pending().await;
            }
            self.write_if_outdated(CONFIG_CACHE_TOUCH_INTERVAL).await;
        }
    }

    /// Writes the current values to the cache on disk if they have changed.
    ///
    /// The cache also records when a server last confirmed the values. To keep that time recent, unchanged values are
    /// written again once it has advanced by `touch_after`.
    async fn write_if_outdated(&mut self, touch_after: DurationMs) {
        let snapshot = self.snapshot.borrow_and_update().clone();
        let Some(cache) = self.cache.clone() else { return };

        // Only values that came from a server are cached.
        if matches!(snapshot.source, Source::Bootstrap | Source::Nothing) {
            return;
        }

        let confirmed_at = last_confirmed_at(&snapshot, self.clock.now());
        let has_newer_confirmation = confirmed_at > self.on_disk.confirmed;
        let needs_touch = has_newer_confirmation && confirmed_at.since(self.on_disk.confirmed) >= touch_after;
        if self.on_disk.has_values_of(&snapshot.document) && !needs_touch {
            return;
        }

        let document = snapshot.document.clone();
        let written = blocking(move || {
            cache.lock().unwrap_or_else(PoisonError::into_inner).store(&document, confirmed_at)
        });
        match written.await {
            Ok(Ok(_)) => self.on_disk = StoredVersion::of(&snapshot.document, confirmed_at),
            Ok(Err(error)) => tracing::warn!(%error, "cannot update the configuration cache"),
            Err(gone) => tracing::warn!(%gone, "cannot update the configuration cache"),
        }

        // Pause, so that a burst of changes causes only one more write. The final write at shutdown skips the pause.
        // Only that write has a `touch_after` of zero.
        let is_final_write = touch_after == DurationMs::from_ms(0);
        if !is_final_write {
            sleep(CONFIG_CACHE_WRITE_INTERVAL.into()).await;
        }
    }
}

/// Reports when the values become stale.
struct StalenessMonitor {
    snapshot: Arc<watch::Sender<Snapshot>>,
    stale_after: DurationMs,
    clock: Arc<dyn Clock>,
    on_freshness: Option<OnFreshness>,
}

impl StalenessMonitor {
    /// Reports each time that the values become stale, or fresh again. Values are stale when the client is disconnected
    /// and no server has confirmed them for `self.stale_after`.
    async fn run(&mut self) {
        let mut snapshots = self.snapshot.subscribe();
        let mut reported = Freshness::Fresh;

        // The cached values may already be stale at startup. Give a server time to respond before reporting that.
        let first_connection = snapshots.wait_for(|snapshot| snapshot.source == Source::Live);
        let _has_timed_out = timeout(limits::CONFIG_STARTUP_TIMEOUT.into(), first_connection).await.is_err();

        loop {
            let (is_live, confirmed_at) = {
                let snapshot = snapshots.borrow_and_update();
                (snapshot.source == Source::Live, snapshot.confirmed)
            };
            let age = self.clock.now().since(confirmed_at);
            let is_stale = !is_live && age >= self.stale_after;

            let freshness =
                if is_stale { Freshness::Stale { since: confirmed_at } } else { Freshness::Fresh };
            if freshness != reported {
                reported = freshness;
                self.report(freshness);
            }

            // Wait for the next snapshot, or until the values of a disconnected client become stale.
            let can_become_stale = !is_live && !is_stale;
            let remaining_ms = self.stale_after.as_ms().saturating_sub(age.as_ms());
            let until_stale = Duration::from_millis(remaining_ms.max(1));
            tokio::select! {
                // This cannot fail, because `self` holds the sender.
                _ = snapshots.changed() => {}
                () = sleep(until_stale), if can_become_stale => {}
            }
        }
    }

    fn report(&mut self, freshness: Freshness) {
        self.snapshot.send_if_modified(|snapshot| {
            let has_changed = snapshot.freshness != freshness;
            snapshot.freshness = freshness;
            has_changed
        });
        if let Some(call) = &mut self.on_freshness {
            call(freshness);
        }
    }
}
