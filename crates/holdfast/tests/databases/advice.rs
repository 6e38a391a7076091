//! Each test produces a problem, runs the command that Holdfast advises for it, and counts the rows.

use super::fixture::{Shop as _, manifest};
use crate::volumes::volume_cluster::{VolumeCluster, assert_contains, assert_refused, text};
use holdfast_testkit::Outcome;
use std::fs;

const COUNT: &str = "select count(*) from orders";

fn add_orders(cluster: &VolumeCluster, count: u32) -> Outcome {
    cluster.sql("prod", &format!("insert into orders select generate_series(1, {count})"))?;
    cluster.wait_archived()
}

#[test]
#[ignore = "a long run"]
fn advice_after_a_restore_has_met_damage_takes_the_next_backup() -> Outcome {
    let mut cluster = VolumeCluster::new(2)?;
    cluster.hosts.deploy(&manifest(18))?;
    cluster.sql("prod", "create table orders (id int)")?;
    add_orders(&cluster, 10)?;
    cluster.run(&["volumes", "backup", "db"])?;
    cluster.run(&["volumes", "verify", "db"])?;
    add_orders(&cluster, 90)?;

    // The backup that the advice begins with is lost after its proof, and then the host is.
    let row = cluster.row("shop", "db")?;
    let id = text(&row["newest_copy"]["copy"], "backup_and_wal");
    fs::remove_file(format!("{}/snapshots/{id}", text(&row["backups"][0], "repository"))).expect("removed");
    cluster.hosts.kill(1)?;
    cluster.wait_state("shop", "db", "node_lost")?;

    let failed = cluster.follow_advice("shop", "db", "h0")?;
    assert_refused(&failed, &["cannot be restored", "holdfast db restore db --in-place --to NODE"]);
    cluster.follow_advice("shop", "db", "h0")?.executed()?;
    assert_eq!(cluster.sql("prod", COUNT)?, "100");
    Ok(())
}

/// The volume holds 256 MiB of WAL for the store, and this writes about five times as much.
#[test]
#[ignore = "a long run"]
fn burst_of_wal_makes_no_gap() -> Outcome {
    let cluster = VolumeCluster::new(1)?;
    cluster.hosts.deploy(&manifest(18))?;
    cluster.sql("prod", "create table orders (id int)")?;
    cluster.wait_archived()?;

    let load = "insert into load select n, repeat(md5(n::text), 30) from generate_series(1, 120000) n; truncate load;";
    cluster.sql("prod", "create table load (n int, padding text)")?;
    let statements = ["-c", load].repeat(10);
    cluster.run(&[&["db", "shell", "--"], &statements[..]].concat())?;
    add_orders(&cluster, 100)?;

    let row = cluster.row("shop", "db")?;
    assert_eq!(cluster.restorable()?.len(), 1, "{}", row["problems"]);
    let restored = cluster.hosts.run(&["db", "restore"])?;
    assert_contains(&restored.stderr, &["and its archived WAL at least up to"]);
    assert_eq!(cluster.sql("prod-restored", COUNT)?, "100");
    Ok(())
}
