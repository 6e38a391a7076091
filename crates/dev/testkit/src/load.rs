//! Clients that send requests continuously, and count the results.
//!
//! Each route has clients with a new connection for each request, with pooled connections, and with
//! connections that last until the server closes them. Each request is counted in the phase in which it ends.
//! It fails if the connection cannot be opened, ends early, or there is no answer with status 200 within
//! [`REQUEST_TIMEOUT`]. Requests are not repeated.
//!
//! If an answer has `Connection: close`, the client opens a new connection, which is not a failure. If a
//! connection ends without this, the next request on it fails.

use crate::{Connection, Failure, Outcome, PlainResponse, Target};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};
use tokio::time::{MissedTickBehavior, interval, timeout};

/// The timeout of a request.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a pooled connection is used, as in common HTTP clients. An instance that stops waits for its open
/// connections for a while, and then closes them.
pub const POOL_LIFETIME: Duration = Duration::from_secs(2);

/// The routes to the app.
#[derive(Clone)]
pub struct Routes {
    /// By server name.
    pub tls: Target,
    /// By port.
    pub tcp: Target,
}

/// The results of one phase.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Completed requests.
    pub requests: u64,
    /// Failed requests.
    pub failed: u64,
    /// The number of failures by reason.
    pub reasons: BTreeMap<String, u64>,
    /// The number of answers by version of the app.
    pub versions: BTreeMap<String, u64>,
    /// The number of answers by host name of the instance.
    pub hosts: BTreeMap<String, u64>,
    /// The duration of the slowest successful request.
    pub slowest: Duration,
    /// When each failed request began.
    pub failed_at: Vec<Instant>,
    /// When the last failed request ended, or a client had reconnected after it.
    pub outage_end: Option<Instant>,
}

impl Tally {
    /// The time from the first failed request to the end of the outage, or the slowest request if that took
    /// longer.
    pub fn outage(&self) -> Duration {
        let span = self.failed_at.iter().min().zip(self.outage_end);
        span.map_or(Duration::ZERO, |(start, end)| end.saturating_duration_since(*start)).max(self.slowest)
    }

    /// The number of answers from an instance, matched by the id suffix in its host name.
    pub fn answers_from(&self, instance: &str) -> u64 {
        let id = instance.to_ascii_lowercase();
        let is_it = |host: &str| host.rsplit('-').next().is_some_and(|end| id.ends_with(end));
        self.hosts.iter().filter(|(host, _)| is_it(host)).map(|(_, count)| count).sum()
    }
}

impl std::iter::Sum for Tally {
    fn sum<I: Iterator<Item = Self>>(tallies: I) -> Self {
        let mut all = Self::default();
        for tally in tallies {
            all.requests += tally.requests;
            all.failed += tally.failed;
            all.slowest = all.slowest.max(tally.slowest);
            all.outage_end = all.outage_end.max(tally.outage_end);
            all.failed_at.extend(tally.failed_at);
            let sums = [&mut all.reasons, &mut all.versions, &mut all.hosts];
            for (sum, counts) in sums.into_iter().zip([tally.reasons, tally.versions, tally.hosts]) {
                counts.into_iter().for_each(|(key, count)| *sum.entry(key).or_default() += count);
            }
        }
        all
    }
}

/// How long a client uses its connections.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Style {
    /// For one request.
    New,
    /// For [`POOL_LIFETIME`].
    Pooled,
    /// Until the server closes it.
    Lasting,
}

/// A group of clients with the same behaviour.
struct ClientGroup {
    name: &'static str,
    path: &'static str,
    target: Target,
    style: Style,
    clients: usize,
    every: Duration,
}

/// State shared by all clients.
struct LoadState {
    tally: Mutex<Tally>,
    /// The number of completed requests of each client.
    done: Vec<AtomicU64>,
    stop: AtomicBool,
}

/// The running load.
pub struct Load {
    shared: Arc<LoadState>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Load {
    /// Starts all clients on a separate thread, with about 300 requests per second.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(routes: &Routes) -> Outcome<Self> {
        let slower = |group: ClientGroup| ClientGroup { every: group.every * 3, ..group };
        Self::of(Self::groups(routes, None, None).into_iter().map(slower).collect())
    }

    /// The demo's load: three times that rate, and additional clients for another page and for an HTTP route.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start_with(routes: &Routes, page: Option<&'static str>, https: Option<&Target>) -> Outcome<Self> {
        Self::of(Self::groups(routes, page, https))
    }

    /// The short demo's load. Every client closes its connection soon, so that no deploy waits for the timeout of
    /// its drain.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn without_lasting_connections(routes: &Routes) -> Outcome<Self> {
        let mut groups = Self::groups(routes, None, None);
        groups.retain(|group| !matches!(group.style, Style::Lasting));
        Self::of(groups)
    }

    fn groups(routes: &Routes, page: Option<&'static str>, https: Option<&Target>) -> Vec<ClientGroup> {
        let group = |name, target: &Target, style, clients, every_ms| ClientGroup {
            name,
            path: "/",
            target: target.clone(),
            style,
            clients,
            every: Duration::from_millis(every_ms),
        };
        let mut groups = vec![
            group("new tls", &routes.tls, Style::New, 4, 40),
            group("pooled tls", &routes.tls, Style::Pooled, 8, 20),
            group("lasting tls", &routes.tls, Style::Lasting, 4, 20),
            group("new tcp", &routes.tcp, Style::New, 2, 20),
            group("pooled tcp", &routes.tcp, Style::Pooled, 2, 20),
            group("lasting tcp", &routes.tcp, Style::Lasting, 2, 20),
        ];
        groups.extend(
            page.map(|path| ClientGroup { path, ..group("asking", &routes.tcp, Style::New, 2, 100) }),
        );
        if let Some(https) = https {
            groups.push(group("new https", https, Style::New, 2, 40));
            groups.push(group("lasting https", https, Style::Lasting, 4, 20));
        }
        groups
    }

    /// A light load on one page: for each named target, a client with new connections and one with a pooled
    /// connection.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn light(targets: &[(&'static str, Target)], path: &'static str, every: Duration) -> Outcome<Self> {
        let groups = targets.iter().flat_map(|(name, target)| {
            let group = |style| ClientGroup { name, path, target: target.clone(), style, clients: 1, every };
            [Style::New, Style::Pooled].map(group)
        });
        Self::of(groups.collect())
    }

    fn of(groups: Vec<ClientGroup>) -> Outcome<Self> {
        let clients = groups.iter().map(|group| group.clients).sum();
        let shared = Arc::new(LoadState {
            tally: Mutex::default(),
            done: (0..clients).map(|_| AtomicU64::new(0)).collect(),
            stop: AtomicBool::new(false),
        });
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| Failure::new("start the load", error))?;
        let for_thread = Arc::clone(&shared);
        let run = move || runtime.block_on(run_all(for_thread, groups));
        let thread = thread::Builder::new().name("load".into()).spawn(run);
        let thread = thread.map_err(|error| Failure::new("start the load", error))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Returns the results and starts the next phase.
    pub fn take(&self) -> Tally {
        std::mem::take(&mut *self.shared.tally.lock())
    }

    /// The results of the current phase so far.
    pub fn peek(&self) -> Tally {
        self.shared.tally.lock().clone()
    }

    /// Waits until all current requests have ended, so that failures are counted in the right phase. The load
    /// continues.
    ///
    /// # Errors
    /// A client does not complete its requests.
    pub fn settle(&self) -> Outcome {
        // Wait for two requests per client, because the first may have started before this call.
        let read = || self.shared.done.iter().map(|done| done.load(SeqCst)).collect::<Vec<_>>();
        let before = read();
        crate::wait_for("every client to end two more requests", 3 * REQUEST_TIMEOUT, || {
            read().iter().zip(&before).all(|(now, before)| *now >= before + 2).then_some(())
        })
    }

    /// Stops all clients and returns the results of the last phase.
    pub fn stop(mut self) -> Tally {
        self.shared.stop.store(true, SeqCst);
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
        self.take()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.stop.store(true, SeqCst);
    }
}

async fn run_all(shared: Arc<LoadState>, groups: Vec<ClientGroup>) {
    let mut clients = tokio::task::JoinSet::new();
    for group in groups.into_iter().map(Arc::new) {
        for _ in 0..group.clients {
            clients.spawn(run_one(Arc::clone(&shared), clients.len(), Arc::clone(&group)));
        }
    }
    while clients.join_next().await.is_some() {}
}

async fn run_one(shared: Arc<LoadState>, index: usize, group: Arc<ClientGroup>) {
    let mut ticks = interval(group.every);
    // No bursts after a delay.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut connection: Option<Connection> = None;
    while !shared.stop.load(SeqCst) {
        ticks.tick().await;
        let start = Instant::now();
        if let Some(old) =
            connection.take_if(|connection| group.style == Style::Pooled && connection.age() > POOL_LIFETIME)
        {
            old.close().await;
        }
        let result = match timeout(REQUEST_TIMEOUT, request(&group, &mut connection)).await {
            Ok(result) => result,
            Err(_) => {
                connection = None;
                Err(io::Error::from(io::ErrorKind::TimedOut))
            }
        };
        shared.count(group.name, start, &result);
        shared.done[index].fetch_add(1, SeqCst);
    }
}

/// Sends one request. `connection`: the one to reuse, if there is one.
async fn request(group: &ClientGroup, connection: &mut Option<Connection>) -> io::Result<PlainResponse> {
    let mut open = match connection.take() {
        Some(open) => open,
        None => group.target.connect().await?,
    };
    let answer = open.get(group.path).await?;
    match group.style {
        Style::Pooled | Style::Lasting if !answer.closes => *connection = Some(open),
        Style::New | Style::Pooled | Style::Lasting => open.close().await,
    }
    Ok(answer)
}

impl LoadState {
    fn count(&self, client: &str, start: Instant, result: &io::Result<PlainResponse>) {
        let mut tally = self.tally.lock();
        tally.requests += 1;
        let reason = match result {
            Ok(answer) => match version(answer) {
                Some(version) => {
                    *tally.versions.entry(version).or_default() += 1;
                    *tally.hosts.entry(host(answer)).or_default() += 1;
                    tally.slowest = tally.slowest.max(start.elapsed());
                    return;
                }
                None => {
                    let text = String::from_utf8_lossy(&answer.body);
                    format!("status {}: {}", answer.status, text.lines().next().unwrap_or_default())
                }
            },
            Err(error) => error.to_string(),
        };
        tally.failed += 1;
        tally.failed_at.push(start);
        tally.outage_end = Some(Instant::now());
        *tally.reasons.entry(format!("{client}: {reason}")).or_default() += 1;
    }
}

/// The version in an answer of the demo app; `None` for any other answer.
fn version(answer: &PlainResponse) -> Option<String> {
    let text = std::str::from_utf8(&answer.body).ok()?;
    let version = text.strip_prefix("version=")?.split(' ').next()?;
    (answer.status == 200).then(|| version.to_owned())
}

/// The host name in an answer of the demo app.
fn host(answer: &PlainResponse) -> String {
    let text = String::from_utf8_lossy(&answer.body);
    text.split_whitespace().find_map(|word| word.strip_prefix("host=")).unwrap_or("unknown").to_owned()
}
