//! The database, its agent, its host and the backup store fail.

use super::{
    fixture::{Shop as _, manifest, time},
    writer::Writer,
};
use crate::volumes::volume_cluster::{VolumeCluster, assert_contains, assert_refused, text};
use holdfast_os::{OsRandom, Random as _};
use holdfast_testkit::{Outcome, Traffic, net::Direction, now_ms};
use std::fs;

fn random(below: u64) -> u64 {
    (OsRandom.u128() % u128::from(below)) as u64
}

/// The store vanishes as an unmounted disk does.
fn without_store<T>(cluster: &VolumeCluster, action: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
    let away = cluster.hosts.dir().join("away");
    fs::rename(cluster.store(), &away).expect("moved");
    let done = action();
    // An upload that had begun makes its folders again.
    let _usually_absent = fs::remove_dir_all(cluster.store());
    fs::rename(away, cluster.store()).expect("moved back");
    done
}

fn fail(cluster: &mut VolumeCluster, writer: &Writer, kind: u64) -> Outcome {
    println!("{}: fault {kind}", now_ms());
    match kind {
        0 => cluster.kill("shop"),
        1 => {
            let is_agent = |pid| {
                fs::read(format!("/proc/{pid}/cmdline"))
                    .is_ok_and(|it| it.split(|byte| *byte == 0).nth(1) == Some(b"join"))
            };
            let agent = || cluster.hosts.host(1).processes().into_iter().find(|it| is_agent(it.pid));
            let agent = cluster.hosts.wait("the agent", agent)?;
            agent.kill(libc::SIGKILL);
            cluster.hosts.wait("the agent to end", || (!agent.runs()).then_some(()))?;
            cluster.hosts.start(1)
        }
        2 => cluster.hosts.kill(1).and_then(|()| cluster.hosts.start(1)),
        _ => without_store(cluster, || writer.wait_written(cluster, 100)),
    }
}

/// `HOLDFAST_RESTORES` is the number of restores, and four times that of the further faults.
#[test]
fn restores_are_exact_after_faults_and_after_the_loss_of_the_host() -> Outcome {
    let restores: u64 =
        std::env::var("HOLDFAST_RESTORES").map_or(1, |count| count.parse().expect("a number"));
    let mut cluster = VolumeCluster::new(2)?;
    cluster.hosts.deploy(&manifest(18))?;
    let writer = Writer::start(&cluster)?;
    let began = now_ms();
    cluster.wait_archived()?;
    for (round, kind) in (0..4).chain((0..restores / 4).map(|_| random(4))).enumerate() {
        fail(&mut cluster, &writer, kind)?;
        writer.wait_written(&cluster, 1 + random(100) as usize)?;
        if round % 8 == 7 {
            cluster.run(&["volumes", "backup", "db"])?;
            cluster.run(&["volumes", "verify", "db"])?;
        }
    }
    cluster.wait_archived()?;
    writer.check(&cluster, "prod", now_ms(), u64::MAX)?;
    let ranges = cluster.restorable()?;
    let [(from, to)] = ranges[..] else { panic!("the archive has gaps: {ranges:?}") };
    for round in 0..restores {
        let at = to - random(to - from.max(began));
        let env = format!("copy-{round}");
        cluster.run(&["db", "restore", "--at", &time(at), "--into", &env])?;
        writer.check(&cluster, &env, at, at)?;
        println!("restore {round} to {} is exact", time(at));
        // The first backup of the copy makes an earlier explanation stale.
        cluster.hosts.wait("the deletion", || {
            cluster.guarded(&["envs", "delete", &env, "--purge"]).ok()?.executed().ok()
        })?;
    }
    lose_host(&mut cluster, &writer)
}

fn lose_host(cluster: &mut VolumeCluster, writer: &Writer) -> Outcome {
    let archived = now_ms();
    cluster.wait_archived()?;
    cluster.hosts.kill(1)?;
    let old = cluster.wait_state("shop", "db", "node_lost")?;
    cluster.follow_advice("shop", "db", "h0")?.executed()?;
    writer.check(cluster, "prod", archived, u64::MAX)?;

    // The old database runs again, and its host reaches the store, but has not heard of the restore.
    cluster.hosts.cut(1, Traffic::Control, Direction::Both);
    cluster.hosts.start(1)?;
    cluster.hosts.wait("the old database to start", || cluster.hosts.running(1).pop())?;
    writer.wait_written(cluster, 20)?;
    cluster.wait_archived()?;
    cluster.run(&["volumes", "verify", "db"])?;
    assert_contains(
        &cluster.hosts.cli(&["status"])?.stdout,
        &["of 100 connections", "restorable from", " ago, proven "],
    );
    assert_ne!(
        text(&cluster.row("shop", "db")?["backups"][0], "repository"),
        text(&old["backups"][0], "repository")
    );
    Ok(())
}

#[test]
#[ignore = "a long run"]
fn wal_that_is_given_up_or_damaged_is_reported_and_never_restored() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    cluster.hosts.deploy(&manifest(17))?;
    cluster.sql("prod", "create table t (n int)")?;
    cluster.wait_archived()?;
    let in_gap = without_store(&cluster, || {
        // More segments than the WAL has room for.
        let switches = "insert into t values (1); select pg_switch_wal();".repeat(5) + "checkpoint";
        (0..7).try_for_each(|_| cluster.run(&["db", "shell", "--superuser", "-c", &switches]).map(drop))?;
        cluster.hosts.wait("the alert", || {
            cluster.hosts.cli(&["status"]).ok().filter(|it| it.stdout.contains("was given up"))
        })?;
        Ok(now_ms())
    })?;
    cluster.wait_archived()?;
    assert_eq!(cluster.restorable()?.len(), 2);
    assert_refused(
        &cluster.hosts.cli(&["db", "restore", "--at", &time(in_gap)])?,
        &["cannot be restored to", " or from "],
    );
    cluster.run(&["volumes", "verify", "db"])?;
    assert_contains(&cluster.run(&["events"])?, &["alert.raised", "has a gap"]);

    cluster.sql("prod", "insert into t select generate_series(1, 10000)")?;
    let damaged = now_ms();
    cluster.wait_archived()?;
    let damage =
        format!("find {} -path '*/wal/*' -type f -exec truncate -s -1 {{}} +", cluster.store().display());
    cluster.hosts.host(0).shell(&damage)?;
    assert_refused(&cluster.hosts.cli(&["volumes", "verify", "db"])?, &["WAL is missing or damaged"]);
    assert_refused(
        &cluster.hosts.cli(&["db", "restore", "--at", &time(damaged)])?,
        &["cannot be restored to"],
    );
    cluster.wait_archived()?;
    cluster.run(&["db", "restore"])?;
    assert_eq!(cluster.sql("prod-restored", "select count(*) from t")?, "10035");
    Ok(())
}
