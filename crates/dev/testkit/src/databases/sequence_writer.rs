//! A client that writes 1, 2, 3, … into a database, and remembers when each number was acknowledged.

use super::{Database, Session};
use crate::{Failure, Outcome, Tally, net::Host, wait_for};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// The pause between two numbers.
const PAUSE: Duration = Duration::from_millis(15);
/// The pause after a failure.
const RETRY: Duration = Duration::from_millis(100);
/// How long a database may take to answer again.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The client. It connects again after each failure, never repeats a number, and stops when it is dropped.
pub struct Numbers {
    database: Database,
    shared: Arc<WriterState>,
    writer: Option<JoinHandle<()>>,
}

struct WriterState {
    host: Mutex<Host>,
    /// The URL of a PostgreSQL server that is not at the usual route.
    url: Option<String>,
    is_stopped: AtomicBool,
    /// When each number was acknowledged, as in [`now_ms`].
    acknowledged: Mutex<BTreeMap<u64, u64>>,
    tally: Mutex<Tally>,
}

impl WriterState {
    fn open(&self, database: Database) -> Outcome<Session> {
        match &self.url {
            Some(url) => Session::open_url(url, &self.host.lock()),
            None => Session::open(database, &self.host.lock()),
        }
    }
}

/// Milliseconds since 1970, like the times that Holdfast prints as JSON.
pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

impl Numbers {
    /// Creates the table through the route on `host`, and returns when the first numbers are written.
    pub fn start(database: Database, host: &Host) -> Outcome<Self> {
        Self::start_with(database, None, host)
    }

    /// The same for the PostgreSQL server at a URL.
    pub fn start_at(url: &str, host: &Host) -> Outcome<Self> {
        Self::start_with(Database::Postgres, Some(url.to_owned()), host)
    }

    fn start_with(database: Database, url: Option<String>, host: &Host) -> Outcome<Self> {
        let (is_stopped, acknowledged, tally) = Default::default();
        let shared =
            Arc::new(WriterState { host: Mutex::new(host.clone()), url, is_stopped, acknowledged, tally });
        let mut numbers = Self { database, shared: Arc::clone(&shared), writer: None };
        if database != Database::Valkey {
            numbers.query("create table if not exists numbers (n bigint primary key, filler text)")?;
        }
        numbers.writer = Some(thread::spawn(move || write(database, &shared)));
        numbers.wait_written(10)?;
        Ok(numbers)
    }

    /// Uses `host` for new connections. Call this after a reboot, which replaces the host's namespace.
    pub fn follow(&self, host: &Host) {
        *self.shared.host.lock() = host.clone();
    }

    /// Runs a statement on a new connection, retrying until it succeeds.
    pub fn query(&self, statement: &str) -> Outcome<Vec<String>> {
        let mut last = String::new();
        let rows = wait_for(&format!("{} to answer {statement}", self.database.name()), TIMEOUT, || {
            let rows = self.shared.open(self.database).and_then(|mut open| open.query(statement));
            rows.map_err(|failure| last = failure.0).inspect_err(|()| thread::sleep(RETRY)).ok()
        });
        rows.map_err(|failure| Failure::new(failure, last))
    }

    /// Waits until `count` more numbers are acknowledged.
    pub fn wait_written(&self, count: usize) -> Outcome {
        let written = || self.shared.acknowledged.lock().len();
        let wanted = written() + count;
        let what = format!("{} to take {count} numbers", self.database.name());
        let waited = wait_for(&what, TIMEOUT, || (written() >= wanted).then_some(()));
        waited.map_err(|failure| Failure(format!("{failure}: {:?}", self.shared.tally.lock().reasons)))
    }

    /// Returns the results since the last call.
    pub fn take(&self) -> Tally {
        std::mem::take(&mut self.shared.tally.lock())
    }

    /// Checks that the database has every acknowledged number. Returns their count.
    pub fn check(&self) -> Outcome<usize> {
        self.check_restored(u64::MAX, u64::MAX)?;
        Ok(self.shared.acknowledged.lock().len())
    }

    /// Checks that every missing number was acknowledged between these times. Stops tracking the missing
    /// numbers, and returns their count.
    pub fn check_restored(&self, from_ms: u64, to_ms: u64) -> Outcome<usize> {
        let mut missing = self.shared.acknowledged.lock().clone();
        let is_valkey = self.database == Database::Valkey;
        let rows = self.query(if is_valkey { "SMEMBERS numbers" } else { "select n from numbers" })?;
        let stored: BTreeSet<u64> = rows.iter().filter_map(|row| row.parse().ok()).collect();
        missing.retain(|number, _| !stored.contains(number));
        let mut lost = missing.iter().filter(|(_, at)| !(from_ms..=to_ms).contains(at));
        if let Some((number, at)) = lost.next() {
            return Err(Failure(format!(
                "{} has lost {number}, acknowledged at {at}, and {} more; only {from_ms} to {to_ms} may be lost",
                self.database.name(),
                lost.count()
            )));
        }
        self.shared.acknowledged.lock().retain(|number, _| !missing.contains_key(number));
        Ok(missing.len())
    }
}

impl Drop for Numbers {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, SeqCst);
        self.writer.take().map(JoinHandle::join);
    }
}

fn write(database: Database, shared: &WriterState) {
    let mut session = None;
    for number in (1..).take_while(|_| !shared.is_stopped.load(SeqCst)) {
        let began = Instant::now();
        let reconnects = session.is_none();
        let open = session.take().map_or_else(|| shared.open(database), Ok);
        let statement = match database {
            Database::Valkey => format!("SADD numbers {number}"),
            _ => format!("insert into numbers values ({number}, '{number:0>100}')"),
        };
        let written = open.and_then(|mut open| open.query(&statement).map(|_| open));
        let mut tally = shared.tally.lock();
        tally.requests += 1;
        if reconnects || written.is_err() {
            tally.outage_end = Some(Instant::now());
        }
        match written {
            Ok(open) => {
                shared.acknowledged.lock().insert(number, now_ms());
                tally.slowest = tally.slowest.max(began.elapsed());
                session = Some(open);
            }
            Err(failure) => {
                tally.failed += 1;
                tally.failed_at.push(began);
                *tally.reasons.entry(failure.0).or_default() += 1;
            }
        }
        drop(tally);
        thread::sleep(if session.is_some() { PAUSE } else { RETRY });
    }
}
