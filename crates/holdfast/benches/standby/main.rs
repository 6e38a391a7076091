//! A database with a standby beside Patroni with etcd: the time without writes after a fault, and the rate of `pgbench`.
//!
//! Both run on the same three hosts and use the same tunnel, and one power cut strikes both. Each fault gets new hosts.
//! `HOLDFAST_BENCH_ROUNDS` sets the number of rounds. Needs `scripts/setup.sh long`. Writes `standby.json`.

#[expect(dead_code, reason = "the tests use the rest")]
#[path = "../../tests/databases/fixture.rs"]
mod fixture;
mod patroni;

use fixture::{Shop as _, without_backups};
use holdfast_testkit::{
    Failure, Hosts, Outcome, Process, VolumeSite, bench, image::run, now_ms, postgres_image, program,
    wait_for,
};
use patroni::Patroni;
use serde_json::{Value, json};
use std::{env, fs, process::Command, time::Duration};

const CLIENT: usize = 0;
const STANDBY: usize = 1;
const PRIMARY: usize = 2;

const ROUNDS: usize = 3;
/// Each round has so many runs of `pgbench` for either side.
const PGBENCH_RUNS: usize = 3;
/// After a fault, a client has recovered when it has committed so many rows, which takes it three seconds.
const RECOVERY_COMMITS: usize = 200;
const TIMEOUT: Duration = Duration::from_secs(180);

/// One figure of both sides.
#[derive(Clone, Copy, Debug)]
struct Figures {
    holdfast: f64,
    peer: f64,
}

/// A client with a pool, which commits about 75 rows a second.
struct Client(Process);

impl Client {
    /// Returns when the client writes. `python` runs in the network in which `url` is valid.
    fn start(hosts: &Hosts, name: &str, mut python: Command, url: &str) -> Outcome<Self> {
        python.args(["-c", include_str!("client.py")]).env("DATABASE_URL", url);
        let client = Self(Process::start(hosts.dir(), name, &mut python)?);
        client.longest_pause(0).map(|_| client)
    }

    /// Waits until the client has recovered from a fault, and returns its longest time without a commit in milliseconds.
    /// The fault must have taken effect by `fault_at`.
    fn longest_pause(&self, fault_at: u64) -> Outcome<f64> {
        let has_recovered =
            |times: &Vec<u64>| times.iter().filter(|at| **at > fault_at).count() >= RECOVERY_COMMITS;
        let times =
            wait_for("a client to write", TIMEOUT, || Some(self.commit_times()).filter(has_recovered));
        let times = times.map_err(|failure| Failure(format!("{failure}\n{}", self.0.log_tail())))?;

        let pauses = times.windows(2).map(|pair| pair[1] - pair[0]);
        Ok(pauses.max().expect("it has written") as f64)
    }

    fn commit_times(&self) -> Vec<u64> {
        let text = fs::read_to_string(self.0.log()).expect("its log");
        let mut times: Vec<u64> = text.split_terminator('\n').filter_map(|line| line.parse().ok()).collect();
        times.sort_unstable();
        times
    }
}

/// Three hosts with Holdfast's defaults. Both sides have a primary and a synchronous standby, on the same hosts.
struct Fixture {
    _peer: Patroni,
    site: VolumeSite,
    _dir: tempfile::TempDir,
}

impl Fixture {
    fn start() -> Outcome<Self> {
        let dir = tempfile::tempdir().expect("a directory");
        let site = VolumeSite { hosts: Hosts::new(&program(), dir.path(), 3)?.with_servers(&[])? };
        site.run(&["nodes", "label", &Hosts::name(CLIENT), "client=yes"])?;
        site.run(&["nodes", "label", &Hosts::name(PRIMARY), "db=yes"])?;
        site.hosts.deploy(&manifest(""))?;
        site.run(&["nodes", "label", &Hosts::name(STANDBY), "db=yes"])?;
        site.hosts.deploy(&manifest("standby = 'automatic'"))?;

        let fixture = Self { _peer: Patroni::start(&site.hosts)?, site, _dir: dir };
        fixture.wait_safe().map(|()| fixture)
    }

    fn wait_safe(&self) -> Outcome {
        let row = self.site.hosts.wait("a standby", || {
            let row = self.site.row("shop", "db").ok()?;
            if row["database"]["standby"]["obstacle"].is_null() { Some(row) } else { None }
        })?;
        assert_eq!(row["node"], Hosts::name(PRIMARY).as_str());
        assert_eq!(row["database"]["standby"]["node"], Hosts::name(STANDBY).as_str());
        Ok(())
    }

    /// A program of this machine in the network of the app's instance.
    fn in_app(&self, program: &str) -> Command {
        let app = self.site.hosts.running(CLIENT).pop().expect("the app runs").main();
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", app.pid)).arg(program);
        command
    }

    /// The app's `DATABASE_URL`, with the service address in place of the name.
    fn url(&self) -> Outcome<String> {
        let found = self.site.run(&["exec", "client", "--", "getent", "ahostsv6", "db"])?;
        let address = found.split_whitespace().next().expect("an address");
        Ok(self.site.run(&["db", "url"])?.trim().replace("@db:", &format!("@[{address}]:")))
    }

    fn start_own_client(&self) -> Outcome<Client> {
        Client::start(&self.site.hosts, "client", self.in_app("/usr/bin/python3"), &self.url()?)
    }

    fn start_client_of_peer(&self) -> Outcome<Client> {
        let hosts = &self.site.hosts;
        Client::start(hosts, "client-of-peer", hosts.program(CLIENT, "/usr/bin/python3"), &Patroni::url())
    }

    /// Cuts the power of a host while `leader` leads both control planes, and returns the pauses.
    fn cut_power(mut self, victim: usize, leader: usize) -> Outcome<Figures> {
        if self.site.hosts.wait_leader()? != leader {
            self.site.guarded(&["cluster", "handover", &Hosts::name(leader)])?.executed()?;
        }
        Patroni::hand_over_etcd(&self.site.hosts, leader)?;
        let own = self.start_own_client()?;
        let peers = self.start_client_of_peer()?;
        self.wait_safe()?;
        assert_eq!(self.site.hosts.wait_leader()?, leader);

        self.site.hosts.kill(victim)?;
        let cut_at = now_ms();
        Ok(Figures { holdfast: own.longest_pause(cut_at)?, peer: peers.longest_pause(cut_at)? })
    }

    /// Switches one side over after the other, and returns the pauses.
    fn switch_over(self) -> Outcome<Figures> {
        let client = self.start_client_of_peer()?;
        Patroni::switch_over(&self.site.hosts)?;
        let peer = client.longest_pause(now_ms())?;
        drop(client);

        let client = self.start_own_client()?;
        self.wait_safe()?;
        self.site.guarded(&["db", "promote"])?.executed()?;
        Ok(Figures { holdfast: client.longest_pause(now_ms())?, peer })
    }

    /// The transactions per second of some runs. The two sides take turns.
    fn pgbench(&self) -> Outcome<Vec<Figures>> {
        let hosts = &self.site.hosts;
        let url = self.url()?;
        let url_of_peer = Patroni::direct_url(hosts)?;
        let own = |options: &[&str]| run(self.in_app("pgbench").args(options).arg(&url));
        let peers = |options: &[&str]| run(hosts.program(CLIENT, "pgbench").args(options).arg(&url_of_peer));

        let initialize = ["--initialize", "--init-steps=dtGvp", "--scale=16"];
        own(&initialize)?;
        peers(&initialize)?;

        let load = ["--client=16", "--jobs=2", "--time=10"];
        let mut runs = Vec::new();
        for _ in 0..PGBENCH_RUNS {
            runs.push(Figures { holdfast: rate(&own(&load)?), peer: rate(&peers(&load)?) });
        }

        let events = self.site.run(&["events", "--since", "1h", "--json"])?;
        assert!(
            !events.contains("volume.standby_ineligible"),
            "some commits have not waited for the standby"
        );
        Ok(runs)
    }
}

/// The app, with these further lines in the table of its database.
fn manifest(lines: &str) -> String {
    format!(
        "{}{lines}

[processes.client]
image = '{}'
command = ['sleep', 'infinity']
stop_signal = 'KILL'
tmpfs = ['/var/lib/postgresql']
placement.prefer.client = 'yes'
",
        without_backups(18).replace("size = '1Gi'", "size = '4Gi'"),
        postgres_image(18)
    )
}

/// The transactions per second in the output of `pgbench`.
fn rate(output: &str) -> f64 {
    let line = output.lines().find_map(|line| line.strip_prefix("tps = ")).expect("a rate");
    line.split(' ').next().and_then(|number| number.parse().ok()).expect("a number")
}

/// The run with the median ratio.
fn median(what: &str, mut runs: Vec<Figures>, target: &str) -> Value {
    eprintln!("{what}: {runs:.0?}");
    runs.sort_by(|one, other| (one.holdfast / one.peer).total_cmp(&(other.holdfast / other.peer)));
    let Figures { holdfast, peer } = runs[runs.len() / 2];
    let ratio = (holdfast / peer * 100.0).round() / 100.0;
    json!({ "what": what, "holdfast": holdfast.round(), "peer": peer.round(), "ratio": ratio, "target": target })
}

fn main() -> Outcome {
    // Do nothing under `cargo test --benches`.
    if !env::args().any(|argument| argument == "--bench") {
        return Ok(());
    }
    bench::isolate();
    let rounds = env::var("HOLDFAST_BENCH_ROUNDS").map_or(ROUNDS, |text| text.parse().expect("a number"));

    let mut primary = Vec::new();
    let mut primary_and_leader = Vec::new();
    let mut standby = Vec::new();
    let mut switchover = Vec::new();
    let mut rates = Vec::new();
    for _ in 0..rounds {
        let fixture = Fixture::start()?;
        rates.extend(fixture.pgbench()?);
        switchover.push(fixture.switch_over()?);

        primary.push(Fixture::start()?.cut_power(PRIMARY, CLIENT)?);
        primary_and_leader.push(Fixture::start()?.cut_power(PRIMARY, PRIMARY)?);
        standby.push(Fixture::start()?.cut_power(STANDBY, CLIENT)?);
    }

    let report = json!([
        median("ms without writes after the primary's host dies", primary, "at most 0.4"),
        median("the same, if it had the leader", primary_and_leader, "at most 0.4"),
        median("ms without writes after the standby's host dies", standby, "at most 0.4"),
        median("ms without writes in a switchover", switchover, "at most 1.0"),
        median("transactions per second of pgbench with 16 clients", rates, "at least 0.9"),
    ]);
    bench::report("standby", &report);
    Ok(())
}
