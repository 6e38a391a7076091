//! What `watch`, `render` and `exec` share: a client that keeps working without servers, and reports it.

use crate::{context::Context, failure::Failure, output};
use clap::Args;
use holdfast_api::{ClientError, Code, Problem};
use holdfast_client::{
    Client, Config, Document, Freshness, Platform, Remote, Settings, Snapshot, Source, Trouble,
};
use holdfast_types::{Backoff, ClientId, DurationMs, NamespacePath, limits};
use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The first wait before a file is written again, or its reader notified again, after that failed; doubles each time,
/// up to `CONFIG_RETRY_MAX`.
const CONFIG_FILE_RETRY_DELAY: DurationMs = DurationMs::from_secs(1);
/// How long a program has to run before `config exec` reports it healthy.
const CONFIG_EXEC_MIN_HEALTHY_TIME: DurationMs = DurationMs::from_secs(10);

/// The options of a client of configuration.
#[derive(Clone, Debug, Args)]
pub struct FollowArgs {
    /// The namespace, as in shop/prod
    pub namespace: NamespacePath,
    /// Only use keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    pub prefix: Option<String>,
    /// The directory of the local copy, for one cluster only [default: the user's cache directory]
    #[arg(long, env = "HOLDFAST_CACHE_DIR", value_name = "DIR")]
    pub cache_dir: Option<PathBuf>,
    /// A JSON, YAML or TOML file with values for the first start, if there is neither a local copy nor a server
    #[arg(long, value_name = "FILE")]
    pub bootstrap: Option<PathBuf>,
    /// The id of this client in rollouts. It must be the same after each start [default: the host name, for one client of
    /// a namespace per machine]
    #[arg(long, value_name = "NAME")]
    pub client_id: Option<ClientId>,
    /// Warn if no server has confirmed the values for this time
    #[arg(long, value_name = "DURATION", default_value = "5m")]
    pub stale_after: DurationMs,
}

/// The client's own log: damaged or unwritable local copies. Failed requests are reported here.
const LOG_FILTER: &str = "warn,holdfast_client::follow=error";

/// The number of refusals in a row after which a server is believed: one that lags behind refuses new namespaces.
const REFUSALS: u32 = 3;

/// What happens while no server answers.
const CONTINUING: &str = "continuing with the present values";

/// A client that runs for as long as this is kept.
pub struct Subscription {
    pub config: Config,
    /// The number of servers.
    servers: usize,
    _stop_on_drop: DropGuard,
    task: holdfast_os::JoinHandle<()>,
    stop: CancellationToken,
}

/// An update that could not be applied.
#[derive(Debug)]
pub struct FailedUpdate {
    why: String,
    retries: u32,
}

/// How a client is run, which tells servers what its end means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The command can end at any time.
    Interactive,
    /// The command ends with [`Subscription::end`], unless something is wrong, and is restarted at once. What it has
    /// reported at its end is valid until it has run for a while.
    Service,
}

/// The default directory of local copies.
fn cache_dir(server: &str) -> Option<PathBuf> {
    let base = match path_variable("XDG_CACHE_HOME") {
        Some(base) => base,
        None => path_variable("HOME")?.join(".cache"),
    };
    Some(base.join("holdfast").join("config").join(cluster_of(server)))
}

fn path_variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Creates the directory of the local copy. Without one the client keeps no copy.
fn create_cache_dir(context: &Context, args: &FollowArgs) -> Option<PathBuf> {
    let dir = args.cache_dir.clone().or_else(|| cache_dir(&context.client.server()))?;
    if let Err(error) = std::fs::create_dir_all(&dir) {
        output::note(&format!("note: no local copy is kept: {}: {error}", dir.display()));
        return None;
    }
    Some(dir)
}

/// The name of this machine, if it is a valid id of a client.
fn host_name() -> Option<ClientId> {
    let system = rustix::system::uname();
    let name = system.nodename().to_str().ok()?;
    name.parse().ok()
}

/// A directory name for the cluster of a server, because two clusters can have namespaces of the same name. All servers of
/// a cluster have the same fingerprint; without one the address is used.
fn cluster_of(server: &str) -> String {
    let (url, pin) = server.split_once('#').unwrap_or((server, ""));
    let cluster =
        if pin.is_empty() { url.split_once("://").map_or(url, |(_, authority)| authority) } else { pin };
    cluster.replace(|letter: char| !letter.is_ascii_alphanumeric() && !".-".contains(letter), "_")
}

impl Subscription {
    /// Opens the local copy of a namespace, and starts the client that keeps it up to date from the servers.
    pub fn open(context: &Context, args: &FollowArgs, kind: Kind) -> Result<Self, Failure> {
        output::init_logging(context.form, LOG_FILTER);

        let cache = create_cache_dir(context, args);

        // A service keeps sending heartbeats, and sends the first one only after it has run for a while.
        let keeps_sending_heartbeats = kind == Kind::Service;
        let first_heartbeat_delay =
            if keeps_sending_heartbeats { CONFIG_EXEC_MIN_HEALTHY_TIME } else { DurationMs::from_ms(0) };
        let settings = Settings {
            prefix: args.prefix.clone(),
            client: args.client_id.clone().or_else(host_name),
            stays: keeps_sending_heartbeats,
            quiet: first_heartbeat_delay,
            cache,
            bootstrap: args.bootstrap.clone(),
            stale_after: args.stale_after,
            ..Settings::new(context.org.clone(), args.namespace.clone())
        };

        // With several servers, the subscription switches between them. So turn off the failover of the first client.
        let first = if context.other_clients.is_empty() {
            context.client.clone()
        } else {
            context.client.without_failover()
        };
        let clients = std::iter::once(first).chain(context.other_clients.iter().cloned());
        let servers = Remote::each(clients, &context.org, &args.namespace);
        let distinct_servers: BTreeSet<String> = servers.iter().map(|server| server.name()).collect();

        let (client, config) = Client::open(settings, servers, Platform::default()).map_err(|error| {
            Failure::usage(error.to_string(), "holdfast config render --help describes the bootstrap file")
        })?;
        let namespace = args.namespace.clone();
        let reader = config.clone();
        let client = client.on_freshness(move |freshness| report_freshness(freshness, &namespace, &reader));

        let stop = CancellationToken::new();
        let task = holdfast_os::spawn(client.run(stop.clone()));
        // This task is detached by dropping its handle.
        drop(holdfast_os::spawn(report_refusals(config.clone(), args.namespace.clone())));
        Ok(Self {
            config,
            servers: distinct_servers.len(),
            _stop_on_drop: stop.clone().drop_guard(),
            task,
            stop,
        })
    }

    /// Waits for the first values of the namespace, at most until `deadline`. The values come from a server if one
    /// answers soon, and otherwise from the local copy.
    pub async fn first(&self, deadline: Option<Instant>) -> Result<Snapshot, Failure> {
        // First wait briefly for live values. One refusal does not end this wait, because a server that has just
        // started may not know the namespace yet. A refusal from every server does.
        let mut refusals = Refusals::default();
        let first_answer = self.config.wait_until(|snapshot| {
            refusals.record(snapshot.trouble.as_ref());
            snapshot.source == Source::Live || refusals.have_all_refused(self.servers)
        });
        let _may_time_out = timeout(limits::CONFIG_STARTUP_TIMEOUT.into(), first_answer).await;

        // Then accept values from any source, and give up if every reachable server refuses.
        if !is_settled(&self.config.snapshot(), &mut refusals) {
            output::note("note: no server answers, and there is no local copy yet; waiting for a server");
        }
        let settled = self.config.wait_until(|snapshot| is_settled(snapshot, &mut refusals));
        let settled_snapshot = match deadline {
            None => settled.await,
            Some(deadline) => timeout_at(deadline, settled).await.ok().flatten(),
        };
        let snapshot = settled_snapshot.unwrap_or_else(|| self.config.snapshot());

        match snapshot.source {
            Source::Nothing => return Err(no_values(&snapshot)),
            Source::Live => {}
            Source::Cached { .. } | Source::Bootstrap => {
                let source = snapshot.source;
                let why = reason(&snapshot);
                output::note(&format!("note: values are {source}, because no server answers{why}"));
            }
        }
        Ok(snapshot)
    }

    /// The next values, after a random part of `spread`; or, after a failed update, the same values again after a delay.
    pub async fn next(
        &self,
        present: &Arc<Document>,
        failed: Option<&FailedUpdate>,
        spread: DurationMs,
    ) -> Result<Arc<Document>, Failure> {
        let next = self.config.wait_until(|snapshot| !Arc::ptr_eq(&snapshot.document, present));
        let snapshot = match failed {
            None => next.await,
            Some(failed) => match timeout(failed.delay(), next).await {
                Ok(snapshot) => snapshot,
                Err(_) => return Ok(present.clone()),
            },
        };
        snapshot.ok_or_else(|| Failure::local("the configuration client has stopped"))?;
        Ok(self.config.settle(spread, &holdfast_os::OsRandom).await.document)
    }

    /// Reports the error of an update, or its success, to the user and to the servers, unless it is the same as before.
    pub fn report(
        &self,
        error: Option<&impl Error>,
        before: Option<FailedUpdate>,
        instead: &str,
    ) -> Option<FailedUpdate> {
        let error = error.map(ToString::to_string);
        let reported = before.as_ref().map(|before| &before.why);
        if let Some(why) = error.as_ref().filter(|why| reported != Some(*why)) {
            output::note(&format!("note: {why}; {instead}"));
        }
        self.config.report_error(error.as_deref());
        let retries = before.map_or(0, |before| before.retries.saturating_add(1));
        error.map(|why| FailedUpdate { why, retries })
    }

    /// Stops the client, which saves the age of its copy and informs the servers.
    pub async fn end(self) {
        self.stop.cancel();
        let _ended = self.task.await;
    }
}

impl FailedUpdate {
    /// The delay before it is retried, unless there are newer values.
    fn delay(&self) -> Duration {
        Backoff::new(CONFIG_FILE_RETRY_DELAY, limits::CONFIG_RETRY_MAX).nth_wait(self.retries).into()
    }
}

/// Counts the refusal of a snapshot, and returns whether the wait for the first values is over.
fn is_settled(snapshot: &Snapshot, refusals: &mut Refusals) -> bool {
    refusals.record(snapshot.trouble.as_ref());
    let has_values = snapshot.source != Source::Nothing;
    has_values || (refusal(snapshot).is_some() && refusals.by_all_reachable())
}

fn report_freshness(freshness: Freshness, namespace: &NamespacePath, config: &Config) {
    match freshness {
        Freshness::Fresh => output::note(&format!("note: {namespace} is up to date again")),
        Freshness::Stale { since } => {
            let since = output::time(since);
            let why = reason(&config.snapshot());
            output::note(&format!(
                "note: no server has confirmed {namespace} since {since}{why}; {CONTINUING}"
            ));
        }
    }
}

/// Reports when all reachable servers refuse a namespace that they have served: it was deleted, or the token has expired.
async fn report_refusals(config: Config, namespace: NamespacePath) {
    while config.wait_until(|snapshot| snapshot.source == Source::Live).await.is_some() {
        let mut refusals = Refusals::default();
        let refused = config.wait_until(|snapshot| {
            if snapshot.source == Source::Live {
                refusals = Refusals::default();
            }
            refusals.record(snapshot.trouble.as_ref());
            refusals.by_all_reachable()
        });
        let Some(snapshot) = refused.await else { return };
        output::note(&match refusal(&snapshot).map(|problem| problem.code) {
            Some(Code::NotFound) => format!("note: {namespace} was deleted; {CONTINUING}"),
            _ => format!("note: no server serves {namespace} any more{}; {CONTINUING}", reason(&snapshot)),
        });
    }
}

/// The last error of a request, in brackets.
fn reason(snapshot: &Snapshot) -> String {
    snapshot.trouble.as_ref().map_or_else(String::new, |trouble| format!(" ({trouble})"))
}

/// The refusals of each server in a row.
#[derive(Debug, Default)]
struct Refusals {
    last: Option<Arc<Trouble>>,
    counts: BTreeMap<String, u32>,
}

impl Refusals {
    /// Counts the result of the last request, once.
    fn record(&mut self, trouble: Option<&Arc<Trouble>>) {
        let Some(trouble) = trouble else { return };
        if self.last.as_ref().is_some_and(|last| Arc::ptr_eq(last, trouble)) {
            return;
        }

        self.last = Some(trouble.clone());
        let count = self.counts.entry(trouble.server.clone()).or_default();
        *count = if trouble.refusal.is_some() { *count + 1 } else { 0 };
    }

    /// Whether all servers, of which there are `servers`, have refused often enough.
    fn have_all_refused(&self, servers: usize) -> bool {
        self.counts.len() >= servers && self.counts.values().all(|count| *count >= REFUSALS)
    }

    /// Whether all servers that answer have refused often enough.
    fn by_all_reachable(&self) -> bool {
        let mut reachable = self.counts.values().filter(|count| **count > 0).peekable();
        reachable.peek().is_some() && reachable.all(|count| *count >= REFUSALS)
    }
}

fn refusal(snapshot: &Snapshot) -> Option<&Problem> {
    snapshot.trouble.as_ref()?.refusal.as_deref()
}

fn no_values(snapshot: &Snapshot) -> Failure {
    if let Some(problem) = refusal(snapshot) {
        return Failure::of_read(ClientError::Problem(Box::new(problem.clone())));
    }
    let trouble = snapshot.trouble.as_ref();
    let why = trouble.map_or_else(|| "no server has answered yet".to_owned(), ToString::to_string);
    let next = "name more servers with --server URL,URL, or a file with first values: --bootstrap FILE";
    Failure::new(Code::Unavailable, format!("there are no values: {why}; and there is no local copy"), next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejection_needs_confirmation_by_other_servers() {
        let answer = |server: &str, code: Option<Code>| {
            let refusal = code.map(|code| Box::new(Problem::new(code, "no")));
            Arc::new(Trouble { server: server.to_owned(), why: "no".to_owned(), refusal })
        };
        let mut refusals = Refusals::default();
        let mut observe = |trouble: &Arc<Trouble>| {
            refusals.record(Some(trouble));
            refusals.have_all_refused(2)
        };
        let no = || answer("a", Some(Code::NotFound));
        for _ in 0..REFUSALS {
            assert!(!observe(&no()), "the other one may know");
        }
        assert!(!observe(&answer("b", None)), "it was not reached");
        let again = answer("b", Some(Code::NotFound));
        for _ in 0..REFUSALS {
            assert!(!observe(&again), "it is one answer, however often it is looked at");
        }
        assert!(!observe(&answer("b", Some(Code::NotFound))));
        assert!(observe(&answer("b", Some(Code::NotFound))));
    }

    #[test]
    fn down_server_does_not_block_rejection_forever() {
        let mut refusals = Refusals::default();
        let mut observe = |server: &str, refusal: Option<Box<Problem>>| {
            let trouble = Trouble { server: server.to_owned(), why: "no".to_owned(), refusal };
            refusals.record(Some(&Arc::new(trouble)));
            (refusals.have_all_refused(2), refusals.by_all_reachable())
        };
        let no = || Some(Box::new(Problem::new(Code::NotFound, "no")));
        assert_eq!(observe("down", None), (false, false), "no server has answered");
        for _ in 1..REFUSALS {
            assert_eq!(observe("up", no()), (false, false), "it may have begun a moment ago");
        }
        assert_eq!(observe("up", no()), (false, true));
        assert_eq!(observe("down", no()), (false, false), "it is back, and may know more");
    }

    #[test]
    fn retries_with_capped_backoff() {
        let delay = |retries| FailedUpdate { why: "no".to_owned(), retries }.delay();
        assert_eq!([0, 1, 2].map(delay), [1, 2, 4].map(Duration::from_secs));
        assert_eq!([4, 99].map(delay), [Duration::from(limits::CONFIG_RETRY_MAX); 2]);
    }

    #[test]
    fn caches_are_separate_per_cluster() {
        let pin = format!("sha256={}", "ab".repeat(32));
        let one = cluster_of(&format!("https://10.0.0.1:7070#{pin}"));
        assert_eq!(one, cluster_of(&format!("https://10.0.0.2:7070#{pin}")), "another member of the same");
        assert_ne!(one, cluster_of(&format!("https://10.0.0.1:7070#{}", pin.replace("ab", "cd"))));
        assert_eq!(cluster_of("http://127.0.0.1:7070"), "127.0.0.1_7070");
        assert_ne!(cluster_of("https://prod.example/a"), cluster_of("https://staging.example/a"));
        assert_eq!(cluster_of("http://[::1]:7070/../x"), "___1__7070_.._x");
    }
}
