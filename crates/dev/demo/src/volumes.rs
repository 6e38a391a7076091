//! The demo's volume phases: PostgreSQL on `h1`, and a client that writes through the edge on `h0`.

use crate::{
    scenario::{heading, indent},
    summary::{BOOT_WAIT_S, START_S, Summary},
};
use holdfast_testkit::{Database, Failure, Numbers, Outcome, Traffic, VolumeSite, net::Direction};
use std::path::Path;

const DATABASE: Database = Database::Postgres;
const APP: &str = DATABASE.name();
/// Numbers that are written after each change, before the check.
const WRITES_PER_PHASE: usize = 100;
/// The node lease that [`VolumeSite`] sets, in seconds.
const LEASE_S: u64 = 6;
/// Seconds to explain, confirm and restore a backup.
const RESTORE_S: u64 = 20;

struct VolumeScenario<'a> {
    numbers: Numbers,
    site: VolumeSite,
    summary: &'a mut Summary,
}

/// Runs all phases on two hosts of their own.
pub fn run(binary: &Path, dir: &Path, summary: &mut Summary) -> Outcome {
    heading("volumes: two hosts with disks of their own; PostgreSQL on h1, and a client that writes numbers");
    let site = VolumeSite::start(binary, dir, 2)?;
    let numbers = site.deploy(DATABASE)?;
    let mut scenario = VolumeScenario { numbers, site, summary };
    scenario.show(&["list"])?;
    scenario.end_phase("volume: PostgreSQL takes numbers", "no faults are injected")?;
    scenario.redeploy()?;
    scenario.kill()?;
    scenario.cut_power()?;
    scenario.back_up()?;
    let old = scenario.lose_host()?;
    scenario.bring_back(&old)
}

impl VolumeScenario<'_> {
    fn show(&self, arguments: &[&str]) -> Outcome {
        println!("   $ holdfast volumes {}", arguments.join(" "));
        println!("{}", indent(&self.site.volumes(APP, arguments)?.executed()?.stdout));
        Ok(())
    }

    fn check(&self) -> Outcome {
        self.numbers.wait_written(WRITES_PER_PHASE)?;
        println!("   all {} numbers that were acknowledged are there", self.numbers.check()?);
        Ok(())
    }

    /// Ends a phase in which no write may fail.
    fn end_phase(&mut self, name: &str, why: &str) -> Outcome {
        self.check()?;
        self.summary.add(name, &self.numbers.take(), 0, why.to_owned());
        Ok(())
    }

    /// Ends a phase in which the database may be down for `allowed_s` seconds.
    fn record_outage(&mut self, name: &str, allowed_s: u64, why: &str) -> Outcome {
        self.check()?;
        self.summary.add_outage(name, &self.numbers.take(), allowed_s, why);
        Ok(())
    }

    /// Checks that exactly one PostgreSQL instance runs, and that it is on this host.
    fn runs_on(&self, index: usize) -> Outcome {
        let hosts: Vec<usize> = self.site.running(APP).into_iter().map(|(index, _)| index).collect();
        if hosts == [index] {
            Ok(())
        } else {
            Err(Failure(format!("PostgreSQL should run on host {index} alone, and runs on {hosts:?}")))
        }
    }

    fn redeploy(&mut self) -> Outcome {
        heading("redeploy: the old instance stops, and hands the volume to the new one");
        let applied = self.site.hosts.apply(&self.site.manifest(DATABASE, "2"), &[])?.executed()?;
        println!("{}", indent(&applied.stdout));
        let gap = self.site.gap_ms(APP)?;
        println!("   the gap was {gap} ms");
        self.summary.handover_ms = Some(gap);
        self.record_outage(
            "volume: redeploy",
            START_S,
            "the new instance starts when the old one has stopped",
        )?;
        self.runs_on(1)
    }

    fn kill(&mut self) -> Outcome {
        heading("SIGKILL of all processes of PostgreSQL");
        self.site.kill(APP)?;
        self.record_outage("volume: SIGKILL", START_S, "PostgreSQL restarts and recovers")
    }

    fn cut_power(&mut self) -> Outcome {
        heading("power cut of h1: its disk loses all that was not synced; then it boots");
        self.site.hosts.kill(1)?;
        self.site.hosts.start(1)?;
        self.record_outage(
            "volume: power cut",
            BOOT_WAIT_S + START_S,
            "h1 waits for its plan, then PostgreSQL starts",
        )
    }

    fn back_up(&mut self) -> Outcome {
        heading("a snapshot, while the client writes");
        self.site.wait_state(APP, "data", "in_use")?;
        self.show(&["snapshot", "data"])?;
        self.end_phase("volume: snapshot", "writers wait for a moment")?;
        heading("a backup, verified by a test restore");
        self.show(&["backup", "data"])?;
        self.show(&["verify", "data"])?;
        self.show(&["show", "data"])?;
        self.end_phase("volume: backup and test restore", "both read a snapshot")
    }

    /// Returns the id of the old volume.
    fn lose_host(&mut self) -> Outcome<String> {
        heading("h1 is lost; PostgreSQL is not started elsewhere until a person confirms what is lost");
        self.site.hosts.kill(1)?;
        let old = self.site.wait_state(APP, "data", "node_lost")?;
        self.show(&["list"])?;
        if !self.site.running(APP).is_empty() {
            return Err(Failure("PostgreSQL was started without its volume".into()));
        }
        self.show(&["restore", "data", "--to", "h0", "--explain"])?;
        let explained = self.site.restore(APP, &["--to", "h0", "--reason", "h1 is gone"])?;
        let (from, to) = VolumeSite::named_loss(&explained)?;
        let lost = self.numbers.check_restored(from, to)?;
        println!("   confirmed; {lost} numbers are lost, all from the time that the explanation named");
        self.summary.numbers_lost = Some(lost);
        let why = "the lease expires, the backup is restored, then PostgreSQL starts";
        self.record_outage("volume: host lost, restored elsewhere", LEASE_S + RESTORE_S + START_S, why)?;
        self.runs_on(0)?;
        Ok(old["id"].as_str().unwrap_or_default().to_owned())
    }

    fn bring_back(&mut self, old: &str) -> Outcome {
        heading("h1 returns with its old plan, at first without reaching the server");
        self.site.hosts.cut(1, Traffic::Control, Direction::Both);
        self.site.hosts.start(1)?;
        self.site.hosts.wait("its old instance to start", || self.site.hosts.running(1).pop())?;
        self.check()?;
        self.site.hosts.heal();
        self.site.hosts.wait("its old instance to stop", || self.runs_on(0).ok())?;
        self.site.wait_state(APP, old, "fenced")?;
        self.show(&["list"])?;
        self.end_phase("volume: the old host returns, fenced", "no edge routes to the old copy")
    }
}
