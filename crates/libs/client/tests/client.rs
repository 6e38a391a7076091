//! The client against failing servers. They share one in-memory history and can be partitioned, lag, or block
//! streams. Time is tokio's paused clock, which advances when all tasks are idle.

use async_trait::async_trait;
use futures_util::StreamExt;
use holdfast_api::{
    ClientError, ClientHeartbeat, Code, ConfigNews, ConfigNewsPage, Problem, ValueRow, WatchQuery,
};
use holdfast_client::{
    Client, Config, Freshness, News, Platform, ReadError, Server, Settings, Snapshot, Source,
};
use holdfast_os::{Clock, SimRandom};
use holdfast_types::{DurationMs, Epoch, EventId, Timestamp, ValueKind};
use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

/// The history shared by all servers of a cluster.
#[derive(Debug)]
struct History {
    log: String,
    values: Mutex<Vec<(String, u64)>>,
    head: watch::Sender<u64>,
    /// The heartbeats of clients.
    heartbeats: Mutex<Vec<ClientHeartbeat>>,
}

impl History {
    fn new(log: &str) -> Arc<Self> {
        let log = log.into();
        let head = watch::Sender::new(0);
        Arc::new(Self { log, head, values: Mutex::default(), heartbeats: Mutex::default() })
    }

    /// Appends an event that sets this key to the event's number.
    fn write(&self, key: &str) -> u64 {
        let mut values = self.values.lock().expect("no panic");
        let event = values.len() as u64 + 1;
        values.push((key.to_owned(), event));
        self.head.send_replace(event);
        event
    }

    fn news(&self, after: Option<u64>, head: u64) -> Vec<ConfigNews> {
        let values = self.values.lock().expect("no panic");
        let known = &values[..head as usize];
        let news = |event: u64, whole: bool, rows: Vec<ValueRow>| ConfigNews {
            event: EventId::new(event),
            epoch: Epoch::new(1),
            log: self.log.clone(),
            release: event as u32,
            whole,
            more: false,
            deleted: false,
            values: rows,
            gone: Vec::new(),
        };
        match after {
            Some(after) => {
                let later = known.iter().skip(after as usize);
                later.map(|(key, event)| news(*event, false, vec![row(key, *event)])).collect()
            }
            None => {
                let newest: BTreeMap<&String, u64> = known.iter().map(|(key, event)| (key, *event)).collect();
                vec![news(head, true, newest.into_iter().map(|(key, event)| row(key, event)).collect())]
            }
        }
    }
}

fn row(key: &str, event: u64) -> ValueRow {
    ValueRow {
        key: key.parse().expect("a key"),
        kind: ValueKind::Number,
        value: event.into(),
        description: String::new(),
        tags: Vec::new(),
        from: "shop/prod".parse().expect("a namespace"),
        version: event as u32,
        release: event as u32,
        event: EventId::new(event),
        shadows: None,
    }
}

#[derive(Debug)]
struct Fake {
    name: &'static str,
    history: Mutex<Arc<History>>,
    /// Any change closes its open connections.
    up: watch::Sender<bool>,
    allows_streams: AtomicBool,
    /// The number of events that it lags behind.
    lag: AtomicU64,
    /// Since when it is partitioned from the other servers, if it is.
    alone: Mutex<Option<Instant>>,
    pages: AtomicU64,
    /// The server receives heartbeats, and its responses are lost.
    is_unresponsive: AtomicBool,
}

impl Fake {
    fn new(name: &'static str, history: &Arc<History>) -> Arc<Self> {
        Arc::new(Self {
            name,
            history: Mutex::new(history.clone()),
            up: watch::Sender::new(true),
            allows_streams: AtomicBool::new(true),
            lag: AtomicU64::new(0),
            alone: Mutex::new(None),
            pages: AtomicU64::new(0),
            is_unresponsive: AtomicBool::new(false),
        })
    }

    fn cut(&self) {
        self.up.send_replace(false);
    }

    fn back(&self) {
        self.up.send_replace(true);
    }

    /// Partitions it from the other servers, or heals the partition. Clients still reach it.
    fn leave_alone(&self, alone: bool) {
        *self.alone.lock().expect("no panic") = alone.then(Instant::now);
    }

    fn gone(&self) -> ClientError {
        ClientError::not_sent(self.name, "connection refused")
    }

    fn look(&self, query: &WatchQuery) -> Result<(Arc<History>, Vec<ConfigNews>), ClientError> {
        if !*self.up.borrow() {
            return Err(self.gone());
        }
        let history = self.history.lock().expect("no panic").clone();
        let head = history.head.borrow().saturating_sub(self.lag.load(Ordering::Relaxed));
        let is_ours = query.log.as_ref().is_none_or(|log| *log == history.log);
        let after = query.after.filter(|_| is_ours).map(EventId::get);
        if after.is_some_and(|after| after > head) {
            return Err(Box::new(Problem::new(Code::EventAhead, "it is not in this copy")).into());
        }
        let news = history.news(after, head);
        Ok((history, news))
    }
}

#[async_trait]
impl Server for Fake {
    fn name(&self) -> String {
        self.name.into()
    }

    async fn page(&self, query: &WatchQuery) -> Result<ConfigNewsPage, ClientError> {
        self.pages.fetch_add(1, Ordering::Relaxed);
        let (history, mut news) = self.look(query)?;
        if news.is_empty() && query.wait {
            let mut head = history.head.subscribe();
            let mut up = self.up.subscribe();
            tokio::select! {
                _ = head.changed() => {}
                _ = up.changed() => return Err(self.gone()),
                () = sleep(25) => {}
            }
            news = self.look(query)?.1;
        }
        let after = news.last().map_or(query.after.unwrap_or_default(), |last| last.event);
        let alone = *self.alone.lock().expect("no panic");
        let age_ms = alone.map(|since| since.elapsed().as_millis() as u64);
        Ok(ConfigNewsPage { news, after, epoch: Epoch::new(1), log: history.log.clone(), age_ms })
    }

    async fn stream(&self, query: &WatchQuery) -> Result<News, ClientError> {
        let (history, first) = self.look(query)?;
        if !self.allows_streams.load(Ordering::Relaxed) {
            // The stream opens, stays silent, and times out.
            let lost = ClientError::Unknown { server: self.name.into(), why: "timed out".into() };
            return Ok(futures_util::stream::once(async {
                sleep(30).await;
                Err(lost)
            })
            .boxed());
        }
        let head = history.head.subscribe();
        let up = self.up.subscribe();
        let at = first.last().map_or(query.after.unwrap_or_default(), |last| last.event).get();
        let later = futures_util::stream::unfold(
            (history, head, up, at),
            |(history, mut head, mut up, at)| async move {
                loop {
                    // Any outage ends this connection, even if the server is back by now.
                    if up.has_changed().unwrap_or(true) {
                        return None;
                    }
                    let now = *head.borrow_and_update();
                    if now > at {
                        let news = history.news(Some(at), now);
                        return Some((news, (history, head, up, now)));
                    }
                    tokio::select! { _ = head.changed() => {} _ = up.changed() => return None }
                }
            },
        );
        let later = later.flat_map(futures_util::stream::iter);
        Ok(futures_util::stream::iter(first).chain(later).map(Ok).boxed())
    }

    async fn send_heartbeat(&self, heartbeat: &ClientHeartbeat) -> Result<(), ClientError> {
        let (history, _) = self.look(&WatchQuery::default())?;
        history.heartbeats.lock().expect("no panic").push(heartbeat.clone());
        if self.is_unresponsive.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        Ok(())
    }
}

/// A clock that follows tokio's.
#[derive(Debug)]
struct TokioClock(Instant);

impl Clock for TokioClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_ms(1_766_070_000_000 + self.0.elapsed().as_millis() as u64)
    }

    fn steady(&self) -> Timestamp {
        self.now()
    }
}

struct Running {
    config: Config,
    shutdown: CancellationToken,
    task: tokio::task::JoinHandle<()>,
}

impl Running {
    async fn until(&self, wanted: impl FnMut(&Snapshot) -> bool) -> Snapshot {
        self.config.wait_until(wanted).await.expect("it runs")
    }

    async fn end(self) -> Config {
        self.shutdown.cancel();
        self.task.await.expect("no panic");
        self.config
    }
}

fn settings(dir: Option<&Path>) -> Settings {
    let org = "main".parse().expect("a name");
    let namespace = "shop/prod".parse().expect("a namespace");
    Settings { cache: dir.map(Path::to_owned), ..Settings::new(org, namespace) }
}

fn open(settings: Settings, servers: &[Arc<Fake>], clock: &Arc<TokioClock>) -> (Client, Config) {
    let servers = servers.iter().map(|server| server.clone() as Arc<dyn Server>).collect();
    let platform =
        Platform { clock: clock.clone(), random: Arc::new(SimRandom::new(1)), ..Platform::default() };
    Client::open(settings, servers, platform).expect("opened")
}

fn begin((client, config): (Client, Config)) -> Running {
    let shutdown = CancellationToken::new();
    let task = tokio::spawn(client.run(shutdown.clone()));
    Running { config, shutdown, task }
}

fn start(settings: Settings, servers: &[Arc<Fake>]) -> Running {
    begin(open(settings, servers, &clock()))
}

/// A history in which `port` is written, and its only server.
fn server_with_port() -> (Arc<History>, Arc<Fake>) {
    let history = History::new("one");
    history.write("port");
    let server = Fake::new("a", &history);
    (history, server)
}

/// The settings of a client that sends heartbeats.
fn named() -> Settings {
    Settings { client: Some("web-1".parse().expect("an id")), ..settings(None) }
}

async fn sleep(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

fn clock() -> Arc<TokioClock> {
    Arc::new(TokioClock(Instant::now()))
}

async fn reaches(config: &Config, event: u64) {
    let there = config.wait_until(|snapshot| snapshot.document.event.get() >= event);
    tokio::time::timeout(Duration::from_secs(120), there).await.expect("in time").expect("it runs");
}

#[tokio::test(start_paused = true)]
async fn changes_arrive_once_in_order_despite_server_failures() {
    let history = History::new("one");
    let servers = ["a", "b", "c"].map(|name| Fake::new(name, &history));
    let running = start(settings(None), &servers);
    history.write("first");
    reaches(&running.config, 1).await;
    let mut changes = running.config.changes();
    for round in 0..60_usize {
        let down = &servers[round % 3];
        let other = &servers[(round + 1) % 3];
        down.cut();
        // Another server lags: no change may be lost or delivered twice.
        other.lag.store(u64::from(round % 2 == 0), Ordering::Relaxed);
        let event = history.write(&format!("key{}", round % 7));
        let change = tokio::time::timeout(Duration::from_secs(120), changes.next()).await;
        let change = change.expect("in time").expect("it runs");
        assert_eq!((change.event.get(), change.keys.len()), (event, 1), "round {round}");
        assert_eq!(change.keys[0].after.as_ref().expect("a value").value, event);
        down.back();
        other.lag.store(0, Ordering::Relaxed);
    }
    assert_eq!(changes.document(), &*running.config.snapshot().document);
    assert_eq!(running.config.snapshot().source, Source::Live);
}

#[tokio::test(start_paused = true)]
async fn starts_offline_from_cache_then_catches_up() {
    let dir = tempfile::tempdir().expect("a directory");
    let clock = clock();
    let (history, server) = server_with_port();
    let running = begin(open(settings(Some(dir.path())), std::slice::from_ref(&server), &clock));
    reaches(&running.config, 1).await;
    let config = running.end().await;
    assert_eq!(config.get::<u16>("port").expect("a value").value, 1, "it answers after its end");
    server.cut();
    sleep(3600).await;
    let running = begin(open(settings(Some(dir.path())), std::slice::from_ref(&server), &clock));
    let answer = running.config.get::<u16>("port").expect("a value, at once");
    assert!(matches!(answer.source, Source::Cached { .. }), "{answer:?}");
    let age = running.config.age().expect("it has one").as_ms();
    assert!((3_600_000..3_660_000).contains(&age), "{age}");
    let mut changes = running.config.changes();
    let snapshot = running.until(|snapshot| snapshot.trouble.is_some()).await;
    assert!(snapshot.trouble.expect("trouble").to_string().contains("a: cannot reach"));
    history.write("host");
    server.back();
    let change = changes.next().await.expect("it runs");
    assert_eq!((change.event.get(), change.keys.len()), (2, 1), "only what is new");
    assert_eq!(running.config.get::<u16>("host").expect("a value").source, Source::Live);
}

#[tokio::test(start_paused = true)]
async fn empty_client_connects_soon_after_server_starts() {
    let history = History::new("one");
    history.write("port");
    for seconds in [3, 17, 40, 90] {
        let server = Fake::new("a", &history);
        server.cut();
        let running = start(settings(None), std::slice::from_ref(&server));
        sleep(seconds).await;
        server.back();
        let found = tokio::time::timeout(Duration::from_secs(3), running.config.ready()).await;
        assert!(found.is_ok_and(|snapshot| snapshot.is_some()), "it came up after {seconds} s");
        running.end().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_bootstrap_file_is_for_the_first_start_only() {
    let dir = tempfile::tempdir().expect("a directory");
    let clock = clock();
    let file = dir.path().join("first.toml");
    std::fs::write(&file, "port = 80\n\"db/pool\" = 8\n\"db/host\" = \"h\"\n").expect("written");
    let settings = || Settings { bootstrap: Some(file.clone()), ..settings(Some(dir.path())) };
    let history = History::new("one");
    let server = Fake::new("a", &history);
    server.cut();
    let running = begin(open(settings(), std::slice::from_ref(&server), &clock));
    assert_eq!(running.config.get::<u16>("port").expect("a value").source, Source::Bootstrap);
    #[derive(serde::Deserialize)]
    struct Db {
        host: String,
        pool: u8,
    }
    let db = running.config.group::<Db>("db/").expect("a group").value;
    assert_eq!((db.host.as_str(), db.pool), ("h", 8));
    assert!(matches!(running.config.get::<bool>("port"), Err(ReadError::Unfit { .. })));
    history.write("port");
    server.back();
    reaches(&running.config, 1).await;
    assert!(matches!(running.config.get::<u8>("db/pool"), Err(ReadError::Missing(_))));
    running.end().await;
    server.cut();
    let (_client, config) = open(settings(), &[server], &clock);
    let answer = config.get::<u16>("port").expect("a value");
    assert!(answer.value == 1 && matches!(answer.source, Source::Cached { .. }), "{answer:?}");
}

#[tokio::test(start_paused = true)]
async fn falls_back_to_polling_when_stream_is_blocked() {
    let history = History::new("one");
    let server = Fake::new("a", &history);
    server.allows_streams.store(false, Ordering::Relaxed);
    let running = start(settings(None), std::slice::from_ref(&server));
    for number in 1..=20 {
        history.write("port");
        reaches(&running.config, number).await;
    }
    let before = (server.pages.load(Ordering::Relaxed), Instant::now());
    history.write("port");
    reaches(&running.config, 21).await;
    assert!(before.1.elapsed() < Duration::from_secs(1), "a poll waits for news");
    sleep(250).await;
    let pages = server.pages.load(Ordering::Relaxed) - before.0;
    assert!(pages < 15, "{pages} pages in 250 seconds without news");
}

#[tokio::test(start_paused = true)]
async fn resyncs_on_new_log_and_ignores_lagging_server() {
    let one = History::new("one");
    let restored = History::new("two");
    let server = Fake::new("a", &one);
    for number in 0..5 {
        one.write(&format!("old{number}"));
    }
    let running = start(settings(None), std::slice::from_ref(&server));
    reaches(&running.config, 5).await;
    server.lag.store(3, Ordering::Relaxed);
    server.cut();
    server.back();
    let snapshot = running.until(|snapshot| snapshot.trouble.is_some()).await;
    assert_eq!((snapshot.document.event.get(), snapshot.document.values.len()), (5, 5), "all are kept");
    server.lag.store(0, Ordering::Relaxed);
    restored.write("new");
    *server.history.lock().expect("no panic") = restored.clone();
    server.cut();
    server.back();
    let snapshot = running.until(|snapshot| &*snapshot.document.log == "two").await;
    assert!(snapshot.document.log.len() == 3);
    let snapshot = running.until(|snapshot| snapshot.document.event.get() == 1).await;
    let keys: Vec<&str> = snapshot.document.values.keys().map(|key| key.as_str()).collect();
    assert_eq!(keys, ["new"]);
}

#[tokio::test(start_paused = true)]
async fn notifies_subscriber_of_stale_and_fresh_values() {
    let (_, server) = server_with_port();
    let settings = Settings { stale_after: DurationMs::from_secs(60), ..settings(None) };
    let (client, config) = open(settings, std::slice::from_ref(&server), &clock());
    let (sender, mut updates) = watch::channel(Vec::new());
    let changed = Arc::new(AtomicU64::new(0));
    let count = changed.clone();
    let client = client.on_freshness(move |now| sender.send_modify(|updates| updates.push(now))).on_change(
        move |change| {
            count.fetch_add(change.keys.len() as u64, Ordering::Relaxed);
        },
    );
    let running = begin((client, config));
    let mut freshness = running.config.freshness().boxed();
    assert_eq!(freshness.next().await, Some(Freshness::Fresh));
    reaches(&running.config, 1).await;
    let cut = Instant::now();
    let before = running.config.snapshot();
    server.cut();
    let stale = freshness.next().await.expect("it runs");
    assert!(matches!(stale, Freshness::Stale { .. }), "{stale:?}");
    let waited = cut.elapsed().as_secs();
    assert!((30..=61).contains(&waited), "stale after {waited} s");
    assert_eq!(running.config.snapshot().document, before.document, "stale values are still answers");
    server.back();
    assert_eq!(freshness.next().await, Some(Freshness::Fresh));
    let both =
        tokio::time::timeout(Duration::from_secs(1), updates.wait_for(|updates| updates.len() == 2)).await;
    assert_eq!(*both.expect("in time").expect("it runs"), [stale, Freshness::Fresh]);
    assert_eq!(changed.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn partitioned_server_is_used_only_as_last_resort() {
    let history = History::new("one");
    let clock = clock();
    let [alone, good] = ["a", "b"].map(|name| Fake::new(name, &history));
    history.write("port");
    alone.leave_alone(true);
    alone.lag.store(1, Ordering::Relaxed);
    history.write("port");
    sleep(20).await;

    let settings = || Settings { stale_after: DurationMs::from_secs(60), ..settings(None) };
    let running = begin(open(settings(), std::slice::from_ref(&alone), &clock));
    let snapshot = running.config.ready().await.expect("it runs");
    assert_eq!(snapshot.document.event.get(), 1, "what it knows");
    let age = running.config.age().expect("it has one").as_ms();
    assert!((20_000..21_000).contains(&age), "{age}: {}", snapshot.source);
    let stale = running.config.wait_until(|snapshot| snapshot.freshness != Freshness::Fresh);
    tokio::time::timeout(Duration::from_secs(60), stale).await.expect("in time").expect("it runs");
    let before = alone.pages.load(Ordering::Relaxed);
    sleep(300).await;
    let pages = alone.pages.load(Ordering::Relaxed) - before;
    assert!((10..60).contains(&pages), "it is polled {pages} times in 300 seconds");
    running.end().await;

    for servers in [[&alone, &good], [&good, &alone]] {
        let running = begin(open(settings(), &servers.map(Arc::clone), &clock));
        let live = running.config.wait_until(|snapshot| snapshot.source == Source::Live);
        let snapshot = tokio::time::timeout(Duration::from_secs(2), live).await.expect("in time");
        assert_eq!(snapshot.expect("it runs").document.event, EventId::new(2), "what the other knows");
        running.end().await;
    }
}

#[tokio::test(start_paused = true)]
async fn ignores_partitioned_server_with_abandoned_log() {
    let one = History::new("one");
    let recovered = History::new("two");
    let old = Fake::new("a", &one);
    let good = Fake::new("b", &recovered);
    one.write("old");
    recovered.write("new");
    old.leave_alone(true);
    let running = start(settings(None), &[old, good.clone()]);
    let live = running.until(|snapshot| snapshot.source == Source::Live).await;
    assert_eq!(&*live.document.log, "two");
    good.cut();
    let is_of_old =
        |snapshot: &Snapshot| snapshot.trouble.as_ref().is_some_and(|trouble| trouble.server == "a");
    assert_eq!(running.until(is_of_old).await.document, live.document, "the values are kept");
}

#[tokio::test(start_paused = true)]
async fn values_age_after_client_stops_or_panics() {
    let (history, server) = server_with_port();
    let clock = clock();
    let grows_old = async |config: &Config| {
        sleep(60).await;
        let source = config.snapshot().source;
        let age = config.age().expect("it has one");
        assert!(age >= DurationMs::from_secs(60), "{source}, {age}");
    };
    let open = || open(settings(None), std::slice::from_ref(&server), &clock);
    let live = async |running: &Running| {
        running.until(|snapshot| snapshot.source == Source::Live).await;
    };
    let running = begin(open());
    live(&running).await;
    grows_old(&running.end().await).await;

    let (client, config) = open();
    let client = client.on_change(|change| assert!(change.event.get() < 2, "a fault of the program"));
    let running = begin((client, config));
    live(&running).await;
    history.write("port");
    running.task.await.expect_err("it panicked");
    grows_old(&running.config).await;
}

#[tokio::test(start_paused = true)]
async fn slow_subscriber_gets_one_coalesced_change() {
    let (history, server) = server_with_port();
    let running = start(settings(None), &[server]);
    reaches(&running.config, 1).await;
    let mut changes = running.config.changes();
    let max = holdfast_client::CONFIG_READER_BACKLOG_MAX as u64;
    for number in 0..2 * max {
        history.write(&format!("key{}", number % 10));
    }
    reaches(&running.config, 2 * max + 1).await;
    let change = changes.next().await.expect("it runs");
    assert_eq!((change.event.get(), change.keys.len()), (2 * max + 1, 10));
    assert_eq!(history.write("last"), 2 * max + 2);
    let change = changes.next().await.expect("it runs");
    assert_eq!((change.event.get(), change.keys.len()), (2 * max + 2, 1), "nothing is delivered twice");
}

#[tokio::test(start_paused = true)]
async fn named_client_reports_release_and_health() {
    let history = History::new("one");
    let servers = ["a", "b"].map(|name| Fake::new(name, &history));
    let running = start(named(), &servers);
    history.write("port");
    reaches(&running.config, 1).await;
    let heartbeats_after = async |seconds: u64| {
        sleep(seconds).await;
        std::mem::take(&mut *history.heartbeats.lock().expect("no panic"))
    };
    let sent = heartbeats_after(100).await;
    assert!((3..=6).contains(&sent.len()), "{sent:?}");
    let last = sent.last().expect("a heartbeat");
    assert_eq!((last.client.as_str(), last.release, &last.trouble), ("web-1", 1, &None));
    assert!(sent.iter().all(|heartbeat| heartbeat.stays), "it is missed if it falls silent: {sent:?}");
    servers[0].cut();
    running.config.report_error(Some("orders fail"));
    let sent = heartbeats_after(5).await;
    assert_eq!(sent.last().expect("a heartbeat").trouble.as_deref(), Some("orders fail"), "{sent:?}");
    history.write("port");
    running.config.report_error(None);
    let sent = heartbeats_after(5).await;
    let last = sent.last().expect("a heartbeat");
    assert_eq!((last.event.get(), last.release, &last.trouble), (2, 2, &None), "{sent:?}");
    running.end().await;
    let sent = heartbeats_after(0).await;
    assert!(sent.last().is_some_and(|heartbeat| !heartbeat.stays), "it reports its shutdown: {sent:?}");
}

#[tokio::test(start_paused = true)]
async fn reports_shutdown_before_first_heartbeat_is_answered() {
    let (history, server) = server_with_port();
    server.is_unresponsive.store(true, Ordering::Relaxed);
    let running = start(named(), &[server]);
    reaches(&running.config, 1).await;
    sleep(1).await;
    running.end().await;
    let heartbeats = history.heartbeats.lock().expect("no panic");
    assert_eq!(heartbeats.iter().map(|heartbeat| heartbeat.stays).collect::<Vec<_>>(), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn shutdown_report_fails_over_to_another_server() {
    let history = History::new("one");
    let servers = ["a", "b"].map(|name| Fake::new(name, &history));
    history.write("port");
    let running = start(named(), &servers);
    reaches(&running.config, 1).await;
    sleep(1).await;
    servers[0].is_unresponsive.store(true, Ordering::Relaxed);
    running.end().await;
    let heartbeats = history.heartbeats.lock().expect("no panic");
    assert_eq!(heartbeats.iter().map(|heartbeat| heartbeat.stays).collect::<Vec<_>>(), [true, false, false]);
}

#[tokio::test(start_paused = true)]
async fn error_at_exit_persists_until_next_start_is_stable() {
    let (history, server) = server_with_port();
    let restart = || {
        let settings = Settings { quiet: DurationMs::from_secs(10), ..named() };
        start(settings, std::slice::from_ref(&server))
    };
    let troubles = || {
        let heartbeats = history.heartbeats.lock().expect("no panic");
        heartbeats.iter().map(|heartbeat| heartbeat.trouble.clone()).collect::<Vec<_>>()
    };
    let crashed = Some("it crashed".to_owned());
    for times in 1..=2 {
        let running = restart();
        reaches(&running.config, 1).await;
        sleep(5).await;
        assert_eq!(troubles().len(), times - 1, "no heartbeat in the quiet period");
        running.config.report_error(crashed.as_deref());
        running.end().await;
        assert_eq!(troubles(), vec![crashed.clone(); times]);
    }
    let running = restart();
    sleep(15).await;
    assert_eq!(troubles().last(), Some(&None), "it has lasted");
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn settle_waits_with_jitter_and_returns_latest() {
    let (history, server) = server_with_port();
    let running = start(settings(None), &[server]);
    reaches(&running.config, 1).await;
    let random = SimRandom::new(1);
    let mut waits = Vec::new();
    for event in 2..12 {
        let began = Instant::now();
        let settled = running.config.settle(DurationMs::from_secs(3600), &random);
        history.write("port");
        assert_eq!(settled.await.document.event.get(), event, "the newest");
        waits.push(began.elapsed().as_secs());
    }
    waits.sort_unstable();
    assert!(waits[0] < 1200 && (2400..=3600).contains(&waits[9]), "{waits:?}");
}
