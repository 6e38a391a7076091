//! The log on PostgreSQL: two servers, a primary and a standby, each in its own network namespace. These are the rows
//! B3 to B8 of `docs/design/failure-model.md`.
//!
//! Clients write continuously and record each reported outcome; afterwards the log must match those outcomes.
//! `HOLDFAST_POSTGRES_BIN` names the programs of another PostgreSQL.

mod failovers;
mod graphs;
mod invalid_input;
mod long_runs;
mod outages;
mod patroni;

use crate::support::{CliExt as _, Tmpfs, run, temp_dir};
use holdfast_testkit::cluster::ledger::{self, Count, Ledger, Record, Writers};
use holdfast_testkit::cluster::{Cluster, TIMEOUT, retry, wait_some, wait_until};
use holdfast_testkit::{Postgres, Process, kill};
use std::{
    net::{SocketAddr, TcpStream},
    process::Command,
};

/// The machines of the servers.
const SERVERS: [usize; 2] = [0, 1];
/// The machines of the databases. The first one begins as the primary.
const DATABASES: [usize; 2] = [2, 3];
/// The size of a database's disk. It is in memory, so that a standby is copied quickly.
const DISK_MIB: u32 = 192;

struct Fixture {
    cluster: Cluster,
    primary: Postgres,
    standby: Postgres,
    /// The writes of the test itself.
    ledger: Ledger,
    _disks: [Tmpfs; 2],
    dir: tempfile::TempDir,
}

impl Fixture {
    /// Starts a primary and an asynchronous standby, and no server.
    fn new() -> Self {
        let cluster = Cluster::machines(SERVERS.len() + DATABASES.len());
        let dir = temp_dir();
        let disks = DATABASES.map(|machine| Tmpfs::mount(dir.path().join(machine.to_string()), DISK_MIB));
        let [first, second] = DATABASES.map(|machine| Some(cluster.host(machine)));
        let primary = Postgres::primary(first, &disks[0].0).expect("a primary");
        let standby = primary.standby(second, &disks[1].0).expect("a standby");
        Self { cluster, primary, standby, ledger: Ledger::default(), _disks: disks, dir }
    }

    /// A URL with both databases.
    fn url(&self) -> String {
        Postgres::url_of(&[self.primary.address(), self.standby.address()])
    }

    /// Starts both servers. With this election timeout they give up a statement after the shortest time possible.
    fn form(&mut self, url: &str, flags: &[&str]) {
        self.cluster.form(SERVERS.len(), &[&["--election-ms", "300-600", "--log", url], flags].concat());
    }

    /// Makes commits wait for a standby, also after a promotion.
    fn require_standby(&self) {
        self.primary.require_standby().expect("a synchronous standby");
        self.standby.set("synchronous_standby_names", "standby").expect("set");
    }

    /// Kills the primary and promotes the standby, which commits nothing until [`Self::replace_standby`].
    fn fail_over(&mut self) {
        self.primary.kill();
        self.standby.promote().expect("promoted");
        std::mem::swap(&mut self.primary, &mut self.standby);
        assert_eq!(self.sql("SHOW synchronous_standby_names"), "standby");
    }

    /// Makes the former primary a synchronous standby.
    fn replace_standby(&mut self) {
        self.standby.follow(&self.primary).expect("a standby");
        self.primary.require_standby().expect("a synchronous standby");
    }

    /// Runs SQL on the primary.
    #[track_caller]
    fn sql(&self, sql: &str) -> String {
        self.primary.sql(sql).expect("the primary answers")
    }

    fn machine_of(&self, database: &Postgres) -> usize {
        let has_it = |machine: &usize| database.address().ip() == self.cluster.host(*machine).address();
        DATABASES.into_iter().find(has_it).expect("it is on one of them")
    }

    /// Pauses replication and ends the wait of an append with `function`, so that its row is visible on the primary
    /// and missing on the standby. Then it ends the wait of the next write, which must not prove that row either.
    /// Returns the paused process of the primary, when the servers have reacted to both.
    fn cancel_append(&self, writers: &Writers, function: &str) -> u32 {
        let (sender, began) = wait_some("an append that the standby lacks", || {
            writers.wait_executed(3);
            let sender: u32 =
                self.sql("SELECT pid FROM pg_stat_replication WHERE sync_state = 'sync'").parse().ok()?;
            kill(sender, libc::SIGSTOP);

            // A sender that is paused at work may hold the lock of the waiting commits. No signal ends a wait for that.
            let activity = self.sql(&format!("SELECT wait_event FROM pg_stat_activity WHERE pid = {sender}"));
            if activity != "WalSenderMain" {
                kill(sender, libc::SIGCONT);
                return None;
            }

            let cancel = format!(
                "CASE WHEN query LIKE '%INSERT INTO holdfast_log%' AND pg_current_wal_flush_lsn() > \
                 (SELECT sent_lsn FROM pg_stat_replication WHERE pid = {sender}) THEN {function}(pid) ELSE false END"
            );
            let (began, is_cancelled) = self.on_waiting_commit("-infinity", &cancel);
            if !is_cancelled {
                // The statement is a heartbeat, or it was sent already.
                kill(sender, libc::SIGCONT);
            }
            is_cancelled.then_some((sender, began))
        });
        let (began, _) = self.on_waiting_commit(&began, &format!("{function}(pid)"));
        self.on_waiting_commit(&began, "true");
        sender
    }

    /// Waits until a statement that began after `time` waits for the standby. Returns when it began, and the value of
    /// `condition` for its row in `pg_stat_activity`.
    fn on_waiting_commit(&self, time: &str, condition: &str) -> (String, bool) {
        let sql = format!(
            "SELECT query_start, {condition} FROM pg_stat_activity \
             WHERE wait_event = 'SyncRep' AND query_start > '{time}' LIMIT 1"
        );
        wait_some("a commit to wait for the standby", || {
            self.sql(&sql).split_once('|').map(|(began, value)| (began.to_owned(), value == "t"))
        })
    }

    /// Starts a program on the first machine of the databases, and waits until it listens on `port`.
    fn start_service(&self, name: &str, command: &mut Command, port: u16) -> (Process, SocketAddr) {
        let host = self.cluster.host(DATABASES[0]);
        let address = SocketAddr::from((host.address(), port));
        let mut process =
            Process::start(self.dir.path(), name, command).expect("it is installed: make setup");
        process
            .wait_until("its port", TIMEOUT, || host.inside(|| TcpStream::connect(address)).ok())
            .expect("it listens");
        (process, address)
    }

    /// The page at a machine's loopback address, if its status is a success.
    fn get_page(&self, machine: usize, port: u16, path: &str) -> Option<String> {
        let url = format!("http://127.0.0.1:{port}{path}");
        let output = run(self.cluster.program(machine, "curl").args([
            "--silent",
            "--fail",
            "--max-time",
            "5",
            "--noproxy",
            "*",
            &url,
        ]));
        (output.code == 0).then_some(output.stdout)
    }

    /// The value of a server's gauge.
    fn metric(&self, server: usize, name: &str) -> Option<u64> {
        let page = self.get_page(server, self.cluster.address(server).port(), "/metrics")?;
        let line = page.lines().find(|line| line.starts_with(&format!("holdfast_{name}{{")))?;
        line.rsplit(' ').next()?.parse().ok()
    }

    /// Waits until `cluster status`, `doctor` and the metric agree on the durability, which `text` describes.
    fn wait_durability(&self, durability: &str, text: &str) {
        let is_unprotected = durability == "unprotected";
        for server in SERVERS {
            wait_until(durability, || {
                self.cluster.database_status(server, "durability") == durability
                    && self.metric(server, "database_unprotected") == Some(u64::from(is_unprotected))
            });
        }
        self.cluster.run(0, &["cluster", "status"]).stdout_has(&[text]);
        // The server reports a passing error of the database instead.
        let verdict = if is_unprotected { "attention" } else { "ok" };
        retry("the verdict of doctor", || {
            let report = self.cluster.cli(0, &["doctor", "--json"]).json().expect("JSON");
            let is_found = report["findings"].as_array().into_iter().flatten().any(|it| {
                it["check"] == "database" && it["verdict"] == verdict && it["what"].to_string().contains(text)
            });
            is_found.then_some(()).ok_or(report)
        });
    }

    /// One write through a server, for the ledger.
    fn write(&mut self, server: usize) -> Record {
        let record = ledger::write(&self.cluster, server);
        self.ledger.0.push(record.clone());
        record
    }

    /// Waits until both servers execute a write and report the database as usable.
    #[track_caller]
    fn wait_recovered(&mut self) {
        self.ledger.0.extend(ledger::wait_writable(&self.cluster, &SERVERS).0);
        for server in SERVERS {
            wait_until("the database to be reported as up", || self.metric(server, "database_up") == Some(1));
        }
    }

    /// Stops the writers, settles all unknown outcomes, and checks every outcome against the log of both servers.
    fn verify(&mut self, writers: Writers) -> Count {
        self.ledger.0.extend(writers.stop().0);
        self.wait_recovered();
        self.ledger.verify(&self.cluster, &SERVERS)
    }
}

/// The other server.
fn other(server: usize) -> usize {
    1 - server
}
