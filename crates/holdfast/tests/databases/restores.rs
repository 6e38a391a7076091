//! Restores to a time, and of snapshots.

use super::{
    fixture::{PORT, Shop as _, manifest, time, without_backups},
    writer::Writer,
};
use crate::volumes::volume_cluster::{VolumeCluster, assert_contains, assert_refused};
use holdfast_testkit::{Outcome, Process, now_ms, postgres_image, program};

fn can_connect_out(cluster: &VolumeCluster, env: &str) -> Outcome<bool> {
    let probe =
        format!("echo {PORT}; timeout 10 bash -c '</dev/tcp/{}/{PORT}'", cluster.hosts.host(0).address());
    let answer = cluster.hosts.cli(&["exec", "db", "--env", env, "--", "sh", "-c", &probe])?;
    assert_contains(&answer.stdout, &[&PORT.to_string()]);
    Ok(answer.code == 0)
}

#[test]
fn dropped_table_and_dropped_database_come_back() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    cluster.hosts.deploy(&manifest(18))?;
    cluster.wait_archived()?;
    cluster.sql("prod", "create table t as select 1 n")?;
    for outside in [cluster.restorable()?[0].0 - 1, now_ms() + 3_600_000] {
        assert_refused(
            &cluster.hosts.cli(&["db", "restore", "--at", &time(outside)])?,
            &["can be restored to any time from"],
        );
    }

    let migration = format!(
        "[tasks.migrate]\nimage = '{}'\ntmpfs = ['/var/lib/postgresql']\nwhen = 'deploy'
command = ['sh', '-c', 'psql $DATABASE_URL -c \"drop table t\" -c wrong']",
        postgres_image(18)
    );
    assert_refused(
        &cluster.hosts.apply(&(manifest(18) + &migration), &[])?,
        &["db restore db --before-release 2"],
    );
    cluster.sql("prod", "create table t as select 2 n")?;
    cluster.sql("prod", "create database other")?;
    cluster.sql("prod", "alter database other set local_preload_libraries = 'missing'")?;
    // No commit lies between this time and the drop.
    let before_drop = now_ms() + 1;
    cluster.run(&[
        "db",
        "shell",
        "--superuser",
        "-c",
        "drop database app with (force)",
        "--",
        "--dbname=postgres",
    ])?;
    cluster.wait_archived()?;
    let url = cluster.url()?;
    cluster.guarded(&["db", "restore", "--at", &time(before_drop), "--in-place"])?.executed()?;
    let read = || cluster.hosts.host(0).shell(&format!("psql {url} -Atc 'table t'")).ok();
    assert_eq!(cluster.hosts.wait("the route", read)?.trim(), "2");

    // This is in the archive of the database that was replaced.
    cluster.run(&["db", "restore", "--before-release", "2"])?;
    assert_eq!(cluster.sql("prod-restored", "table t; show max_logical_replication_workers")?, "1\n0");
    assert!(can_connect_out(&cluster, "prod")? && !can_connect_out(&cluster, "prod-restored")?);

    // So is the recovery point that the deploy has taken, which needs no store.
    cluster.guarded(&["volumes", "restore", "db", "--before-release", "2"])?.executed()?;
    cluster.hosts.wait("the old table", || read().filter(|rows| rows.trim() == "1"))?;
    Ok(())
}

/// `HOLDFAST_SNAPSHOTS` is the number of rounds.
#[test]
#[ignore = "a long run"]
fn snapshot_during_checkpoints_has_the_wal_that_it_needs() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    cluster.hosts.deploy(&without_backups(18))?;
    for _ in 0..std::env::var("HOLDFAST_SNAPSHOTS").map_or(1, |count| count.parse().expect("a number")) {
        let writer = Writer::start(&cluster)?;
        let script =
            "while psql -qc 'update numbers set n = n' -c 'select pg_switch_wal()' -c checkpoint; do :; done";
        let mut command = cluster.hosts.program(0, program());
        let mut checkpoints = Process::start(
            cluster.hosts.dir(),
            "checkpoints",
            command.args(["exec", "db", "--", "sh", "-c", script]),
        )?;
        writer.wait_written(&cluster, 30)?;
        let before = now_ms();
        cluster.run(&["volumes", "snapshot", "db"])?;
        assert!(checkpoints.ended().is_none(), "{}", checkpoints.log_tail());
        drop(checkpoints);
        let old = cluster.row("shop", "db")?;
        let number =
            old["snapshots"].as_array().and_then(|all| all.last()).expect("a snapshot")["number"].to_string();
        let running = cluster.running("shop");
        cluster.guarded(&["volumes", "restore", "db", "--snapshot", &number])?.executed()?;
        cluster.hosts.wait("the old database to stop", || {
            running.iter().all(|it| !it.1.main().runs()).then_some(())
        })?;
        writer.wait_written(&cluster, 1)?;
        writer.check(&cluster, "prod", before, u64::MAX)?;
        drop(writer);
        cluster.run(&["exec", "db", "--", "pg_amcheck", "--install-missing", "--heapallindexed"])?;
        cluster.sql("prod", "drop table numbers")?;
        cluster
            .guarded(&["volumes", "delete", old["id"].as_str().unwrap_or(""), "--force", "--purge"])?
            .executed()?;
    }
    Ok(())
}

#[test]
#[ignore = "a long run"]
fn database_sleeps_after_its_wal_is_archived() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    cluster.hosts.deploy(&manifest(17))?;
    cluster.wait_archived()?;
    cluster.hosts.deploy(&format!("sleep_after = '1s'\n{}", manifest(17)))?;
    let asleep = || {
        cluster.hosts.wait("the database to sleep", || {
            (cluster.hosts.json(&["status"]).ok()?["processes"][0]["asleep"] == 1).then_some(())
        })
    };
    asleep()?;
    cluster.hosts.host(0).shell(&format!("psql {} -c 'create table t as select 7'", cluster.url()?))?;
    // This time is after the last commit.
    let written = now_ms() + 1;
    asleep()?;
    cluster
        .hosts
        .wait("its last report", || (cluster.restorable().ok()?.last()?.1 >= written).then_some(()))?;
    cluster.run(&["db", "restore", "--at", &time(written)])?;
    assert_eq!(cluster.sql("prod-restored", "table t")?, "7");
    Ok(())
}

#[test]
#[ignore = "a long run"]
fn database_in_microvm_is_proven_and_restored() -> Outcome {
    let cluster = VolumeCluster::with_microvms()?;
    cluster.hosts.deploy(&(manifest(18) + "runtime = 'microvm'\n"))?;
    cluster.wait_archived()?;
    let create = format!("psql {} -c 'create table t as select 7'", cluster.url()?);
    cluster.hosts.wait("a client to connect", || cluster.hosts.host(0).shell(&create).ok())?;
    let before = now_ms();
    cluster.sql("prod", "select pg_sleep(2); drop table t")?;
    cluster.wait_archived()?;
    cluster.run(&["db", "restore", "--at", &time(before + 1000)])?;
    assert_eq!(cluster.sql("prod-restored", "table t")?, "7");
    assert!(can_connect_out(&cluster, "prod")? && !can_connect_out(&cluster, "prod-restored")?);
    cluster.run(&["volumes", "verify", "db"]).map(drop)
}
