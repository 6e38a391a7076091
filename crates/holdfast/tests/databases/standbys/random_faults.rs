//! A long run: clients on every host commit numbered rows, while the hosts of a pair and the control plane fail.
//!
//! `HOLDFAST_FAULTS` is the number of faults. `HOLDFAST_SEED` repeats the choices of a run, but not its timing.

use super::fixture::{HOSTS, PairCluster, Roles};
use crate::databases::fixture::Shop as _;
use holdfast_os::{OsRandom, Random as _, SimRandom};
use holdfast_testkit::{Hosts, Outcome, Stamp, Traffic, net::Direction, now_ms, pause};
use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    process::Command,
    time::Duration,
};

const AUTOMATIC: &str = "standby = 'automatic'";

/// A standby that fails often is trusted ever later. After this time it is made anew, or the next fault strikes without protection.
const PROTECTION_WAIT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    CutPower,
    CutPowerOfAll,
    Isolate,
    /// The host hears nothing, and its own packets arrive.
    Deafen,
    /// The host hears all, and its own packets are lost.
    Mute,
    /// The tunnel between the primary and the standby is cut, in one direction or both.
    CutLink,
    /// All processes of the host are stopped.
    Pause,
    HangDisk,
    FillDisk,
    KillAgent,
    KillPostgres,
}

const FAULTS: [Fault; 13] = [
    Fault::CutPower,
    Fault::CutPower,
    Fault::CutPower,
    Fault::CutPowerOfAll,
    Fault::Isolate,
    Fault::Deafen,
    Fault::Mute,
    Fault::CutLink,
    Fault::Pause,
    Fault::HangDisk,
    Fault::FillDisk,
    Fault::KillAgent,
    Fault::KillPostgres,
];

/// What has to be mended after the faults of a round. Dropping it lets processes and disks go on, so that a failed run ends.
#[derive(Default)]
struct Damage {
    off: BTreeSet<usize>,
    full: BTreeSet<usize>,
    /// The mount points of disks that hang.
    frozen: BTreeSet<String>,
    stopped: Vec<Stamp>,
    /// The hosts that have had a fault.
    struck: BTreeSet<usize>,
}

#[derive(Debug, Default)]
struct Counts {
    faults: BTreeMap<Fault, u64>,
    second_faults: u64,
    /// Faults that struck while no standby was eligible.
    unprotected: u64,
    promotions: u64,
    restores: u64,
}

struct Run {
    cluster: PairCluster,
    random: SimRandom,
    counts: Counts,
}

impl Run {
    fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u64) as usize]
    }

    /// Injects one or two faults, mends them, and checks the rows.
    fn round(&mut self) -> Outcome {
        if self.cluster.wait_at_most("protection", PROTECTION_WAIT, || self.cluster.safe_roles()).is_err() {
            if self.random.percent(20) {
                self.counts.unprotected += 1;
            } else {
                self.renew_standby()?;
            }
        }
        let (roles, _) = self.cluster.wait("a standby", || self.cluster.roles())?;
        let leader = self.cluster.hosts.wait_leader()?;

        let began = now_ms();
        let mut damage = Damage::default();
        let victim = self.pick(&[roles.primary, roles.primary, roles.primary, roles.standby, leader]);
        self.inject(&mut damage, victim, roles)?;

        // A failover begins three seconds after the fault.
        if self.random.percent(35) {
            pause("the second fault", Duration::from_millis(2500 + self.random.below(2500)))?;
            let victim = self.pick(&[roles.standby, roles.standby, roles.primary, leader]);
            if !damage.struck.contains(&victim) {
                self.counts.second_faults += 1;
                self.inject(&mut damage, victim, roles)?;
            }
        }

        let is_long = self.random.percent(25) || !damage.frozen.is_empty();
        let outage = 2000 + self.random.below(9000) + if is_long { Hosts::LEASE_MS } else { 0 };
        pause("the repair", Duration::from_millis(outage))?;
        self.mend(damage)?;

        self.cluster.wait_writing(&[0, 1, 2])?;
        self.cluster.check_rows()?;
        let (_, standby) = self.cluster.wait("the pair", || self.cluster.pair())?;
        println!(
            "{}:   epoch {}, the longest pause was {} ms",
            now_ms(),
            standby.epoch,
            self.cluster.writer.longest_pause(began)
        );
        if standby.epoch > roles.epoch {
            self.counts.promotions += standby.epoch - roles.epoch;
            self.check_restore_around(began)?;
        }
        Ok(())
    }

    fn renew_standby(&self) -> Outcome {
        self.cluster.hosts.deploy(&manifest(""))?;
        self.cluster.wait("the standby to go", || self.cluster.pair().is_none().then_some(()))?;
        self.cluster.hosts.deploy(&manifest(AUTOMATIC))?;
        self.cluster.wait_safe().map(drop)
    }

    /// Restores to a time just before the fault, or just after the first commits that followed it.
    fn check_restore_around(&mut self, fault_at: u64) -> Outcome {
        let resumed_at =
            (0..HOSTS).filter_map(|host| self.cluster.writer.first_written(host, fault_at + 2500)).min();
        let near = self.pick(&[fault_at, resumed_at.expect("the clients have written")]);
        let at = near - 500 + self.random.below(1000);

        let is_archived = |ranges: &Vec<(u64, u64)>| ranges.last().is_some_and(|(_, to)| *to > at);
        let ranges =
            self.cluster.wait("the archive", || self.cluster.restorable().ok().filter(is_archived))?;
        assert!(
            ranges.iter().any(|(from, to)| (*from..=*to).contains(&at)),
            "{at} is in a gap of {ranges:?}"
        );
        self.counts.restores += 1;
        self.cluster.check_restore(at)
    }

    fn inject(&mut self, damage: &mut Damage, host: usize, roles: Roles) -> Outcome {
        let mut fault = self.pick(&FAULTS);
        // The power of a host cannot be cut here while its disk hangs.
        if fault == Fault::CutPowerOfAll && !damage.struck.is_empty() {
            fault = Fault::CutPower;
        }
        println!("{}: {fault:?} on h{host}, with {roles:?}", now_ms());
        *self.counts.faults.entry(fault).or_default() += 1;
        damage.struck.insert(host);

        let direction = self.pick(&[Direction::In, Direction::Out, Direction::Both]);
        let database = self.cluster.instance(host, "db");
        let processes = self.cluster.processes(host);
        let hosts = &mut self.cluster.hosts;
        match fault {
            Fault::CutPower => {
                hosts.kill(host)?;
                damage.off.insert(host);
            }
            Fault::CutPowerOfAll => {
                hosts.kill_all()?;
                damage.off.extend(0..HOSTS);
                damage.struck.extend(0..HOSTS);
            }
            Fault::Isolate => hosts.cut(host, Traffic::All, Direction::Both),
            Fault::Deafen => hosts.cut(host, Traffic::All, Direction::In),
            Fault::Mute => hosts.cut(host, Traffic::All, Direction::Out),
            Fault::CutLink => hosts.cut_between(roles.primary, roles.standby, Traffic::Overlay, direction),
            Fault::Pause => {
                processes.iter().for_each(|process| process.kill(libc::SIGSTOP));
                damage.stopped.extend(processes);
            }
            Fault::HangDisk => {
                let disk = hosts.data(host).display().to_string();
                fsfreeze("--freeze", &disk);
                damage.frozen.insert(disk);
            }
            Fault::FillDisk => {
                hosts.disk(host).fill()?;
                damage.full.insert(host);
            }
            Fault::KillAgent => hosts.kill_role(host, "agent")?,
            Fault::KillPostgres => {
                database
                    .iter()
                    .flat_map(|running| &running.processes)
                    .for_each(|process| process.kill(libc::SIGKILL));
            }
        }
        Ok(())
    }

    fn mend(&mut self, damage: Damage) -> Outcome {
        let off = damage.off.clone();
        let full = damage.full.clone();
        drop(damage);

        let hosts = &mut self.cluster.hosts;
        for host in full {
            hosts.disk(host).empty()?;
        }
        for host in off {
            hosts.start(host)?;
        }
        hosts.heal();
        Ok(())
    }
}

impl Drop for Damage {
    fn drop(&mut self) {
        self.frozen.iter().for_each(|disk| fsfreeze("--unfreeze", disk));
        self.stopped.iter().for_each(|process| process.kill(libc::SIGCONT));
    }
}

fn fsfreeze(flag: &str, mount_point: &str) {
    assert!(
        Command::new("fsfreeze")
            .args([flag, mount_point])
            .status()
            .expect("util-linux is installed")
            .success()
    );
}

/// The rows of a long run do not fit into the usual volume.
fn manifest(lines: &str) -> String {
    super::fixture::manifest(18, lines).replace("size = '1Gi'", "size = '1536Mi'")
}

fn variable(name: &str) -> Option<u64> {
    Some(env::var(name).ok()?.parse().expect("a number"))
}

#[test]
#[ignore = "a long run"]
fn no_acknowledged_row_is_lost_through_random_faults() -> Outcome {
    let faults = variable("HOLDFAST_FAULTS").unwrap_or(200);
    let seed = variable("HOLDFAST_SEED").unwrap_or_else(|| OsRandom.u128() as u64);
    println!("HOLDFAST_SEED={seed}");

    let cluster = PairCluster::with_manifest(&manifest(AUTOMATIC))?;
    cluster.wait_archived()?;

    let mut run = Run { cluster, random: SimRandom::new(seed), counts: Counts::default() };
    while run.counts.faults.values().sum::<u64>() < faults {
        run.round()?;
    }
    println!("all {} acknowledged rows are there: {:?}", run.cluster.writer.count(), run.counts);
    Ok(())
}
