//! A client that commits numbered rows, and remembers when it sent each and when that was acknowledged.

use super::fixture::Shop as _;
use holdfast_testkit::{Outcome, Stamp, VolumeSite, now_ms};
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    fs::File,
    os::fd::AsRawFd as _,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::time::{sleep, timeout};
use tokio_postgres::NoTls;

const PAUSE: Duration = Duration::from_millis(20);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

struct Row {
    client: usize,
    sent: u64,
    acknowledged: Option<u64>,
}

/// It writes until it is dropped.
pub struct Writer(Arc<Mutex<Vec<Row>>>);

impl Writer {
    pub fn start(site: &VolumeSite) -> Outcome<Self> {
        site.sql("prod", "create table numbers (n int primary key, padding text)")?;
        let url = site.url()?;
        let writer = Self(Arc::default());
        let rows = Arc::downgrade(&writer.0);
        let write = move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            while rows.strong_count() > 0 {
                runtime.block_on(session(&url, &rows, 0, ANSWER_TIMEOUT));
                std::thread::sleep(5 * PAUSE);
            }
        };
        site.hosts.host(0).inside(|| std::thread::spawn(write));
        writer.wait_written(site, 1).map(|()| writer)
    }

    /// Starts a client in the network of each of some instances. Each comes with a function that finds its process, and a URL.
    ///
    /// Like the pool of an app, such a client waits for an answer for as long as its connection lasts.
    pub fn start_in_instances(
        site: &VolumeSite,
        holders: Vec<(impl Fn() -> Option<Stamp> + Send + 'static, String)>,
    ) -> Outcome<Self> {
        site.sql("prod", "create table numbers (n int primary key, padding text)")?;
        let writer = Self(Arc::default());
        for (client, (find, url)) in holders.into_iter().enumerate() {
            let rows = Arc::downgrade(&writer.0);
            std::thread::spawn(move || {
                while rows.strong_count() > 0 {
                    if let Some(holder) = find() {
                        inside(holder, session(&url, &rows, client, Duration::MAX));
                    }
                    std::thread::sleep(5 * PAUSE);
                }
            });
        }
        Ok(writer)
    }

    /// The time of the first row that a client has sent after `since` and that was acknowledged.
    pub fn first_written(&self, client: usize, since: u64) -> Option<u64> {
        let rows = self.0.lock();
        let first = rows.partition_point(|row| row.sent <= since);
        rows[first..].iter().filter(|row| row.client == client).find_map(|row| row.acknowledged)
    }

    /// The longest time without an acknowledged row between `since` and the last one, in milliseconds.
    pub fn longest_pause(&self, since: u64) -> u64 {
        let mut times: Vec<u64> =
            self.0.lock().iter().filter_map(|row| row.acknowledged).filter(|at| *at > since).collect();
        times.push(since);
        times.sort_unstable();
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0)
    }

    /// How many rows were acknowledged.
    pub fn count(&self) -> usize {
        self.0.lock().iter().filter(|row| row.acknowledged.is_some()).count()
    }

    /// Waits until so many more rows are acknowledged.
    pub fn wait_written(&self, site: &VolumeSite, count: usize) -> Outcome {
        let before = self.0.lock().len();
        let written = || self.0.lock()[before..].iter().filter(|row| row.acknowledged.is_some()).count();
        site.hosts.wait("rows to be written", || (written() >= count).then_some(()))
    }

    /// Asserts that an environment has all rows that were acknowledged before `from`, and none that was sent after `to`.
    pub fn check(&self, site: &VolumeSite, env: &str, from: u64, to: u64) -> Outcome {
        let found = site.sql(env, "select n from numbers")?;
        let found: BTreeSet<usize> = found.lines().map(|line| line.parse().expect("a number")).collect();
        for (number, Row { sent, acknowledged, .. }) in self.0.lock().iter().enumerate() {
            if found.contains(&number) {
                assert!(*sent <= to, "row {number} was sent at {sent}, after {to}");
            } else {
                assert!(
                    acknowledged.is_none_or(|at| at >= from),
                    "row {number} of {acknowledged:?} is lost, before {from}"
                );
            }
        }
        Ok(())
    }
}

/// Moves this thread into the network of a process, and does some work there. It gives up if the process ends.
pub fn inside<T>(holder: Stamp, work: impl Future<Output = Option<T>>) -> Option<T> {
    let namespace = File::open(format!("/proc/{}/ns/net", holder.pid)).ok()?;
    // SAFETY: a plain system call with an open descriptor.
    assert_eq!(unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) }, 0);

    let ended = async {
        while holder.runs() {
            sleep(5 * PAUSE).await;
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        tokio::select! {
            done = work => done,
            () = ended => None,
        }
    })
}

/// Writes until anything fails, or an answer takes longer than `patience`.
async fn session(url: &str, rows: &Weak<Mutex<Vec<Row>>>, index: usize, patience: Duration) -> Option<()> {
    let (client, connection) =
        timeout(ANSWER_TIMEOUT, tokio_postgres::connect(url, NoTls)).await.ok()?.ok()?;
    tokio::spawn(connection);
    loop {
        let rows = rows.upgrade()?;
        let number = {
            let mut rows = rows.lock();
            rows.push(Row { client: index, sent: now_ms(), acknowledged: None });
            rows.len() - 1
        };
        // Rows of many lengths put commits at every place of a page.
        let insert = format!("insert into numbers values ({number}, repeat('x', {number} % 1900))");
        timeout(patience, client.batch_execute(&insert)).await.ok()?.ok()?;
        rows.lock()[number].acknowledged = Some(now_ms());
        sleep(PAUSE).await;
    }
}
