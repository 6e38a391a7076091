//! Damaged volumes, row J2 of the failure model; damaged backups; releases that fail.

use crate::runbooks::page::Page;
use crate::volumes::volume_cluster::{VolumeCluster, assert_contains, assert_refused, number, text};
use holdfast_testkit::{Database, Outcome, Session, image::run};
use serde_json::Value;
use std::{fs, path::PathBuf, process::Command};

const APP: &str = "sqlite";

/// The directory of the pool of host 0.
fn pool(cluster: &VolumeCluster) -> PathBuf {
    cluster.hosts.data(0).join("agent/pool")
}

/// Runs a script with `$image` and `$mounted` of a volume.
fn on_image(cluster: &VolumeCluster, volume: &Value, script: &str) -> Outcome<String> {
    let id = text(volume, "id");
    let mut command = Command::new("sh");
    command.env("image", pool(cluster).join("mnt").join(id).join("image"));
    command.env("mounted", pool(cluster).join("volumes").join(id));
    run(command.args(["-ec", script]))
}

/// Waits until the damage is reported and the app is stopped for it.
fn wait_stopped(cluster: &VolumeCluster) -> Outcome {
    cluster.wait_state(APP, "data", "damaged")?;
    cluster.hosts.wait("the instance to be stopped with its reason", || {
        let listed = cluster.run(&["ps", "--app", APP]).ok()?;
        (listed.contains("volume_damaged") && cluster.running(APP).is_empty()).then_some(())
    })
}

#[test]
fn fm_j2_corruption_stops_instance_until_verified_restore() {
    damage_in_use(&mut Page::read("restore-volume")).expect("all steps");
}

fn damage_in_use(page: &mut Page) -> Outcome {
    let cluster = VolumeCluster::new(1)?;
    let vars = [("VOLUME", "data"), ("APP", APP)];
    let numbers = cluster.deploy(Database::Sqlite)?;
    cluster.proven_backup(APP)?;
    numbers.wait_written(20)?;
    let newest = cluster.backup(APP)?;
    let old = cluster.row(APP, "data")?;

    // Zero the block of the top directory, and drop it from the kernel's cache.
    let script = r#"device=$(findmnt -no SOURCE "$mounted")
        fsfreeze --freeze "$mounted"
        block=$(debugfs -R 'bmap data 0' "$image")
        dd if=/dev/zero of="$image" bs=$(stat -fc %S "$mounted") seek=$block count=1 conv=notrunc,fsync
        blockdev --flushbufs "$device"
        fsfreeze --unfreeze "$mounted""#;
    on_image(&cluster, &old, script)?;
    Session::open(Database::Sqlite, cluster.hosts.host(0))?.query("select name from fsdir('/data')").ok();
    wait_stopped(&cluster)?;

    assert_contains(
        &page.output("look", &cluster.hosts, &vars),
        &["damaged", "last proven copy", "volumes restore"],
    );
    assert_contains(&page.output("restore", &cluster.hosts, &vars), &[&text(&newest, "id")[..8]]);
    page.run("over", &cluster.hosts, &vars);
    numbers.check_restored(number(&newest, "at"), u64::MAX)?;
    numbers.wait_written(20)?;
    assert_eq!(cluster.row(APP, text(&old, "id"))?["state"], "fenced");
    on_image(&cluster, &old, r#"test -s "$image" && ! e2fsck -fn "$image""#)
        .expect("it is kept, and not repaired");
    Ok(())
}

#[test]
fn fm_j2_corruption_is_detected_at_mount_and_copy_kept() -> Outcome {
    let mut cluster = VolumeCluster::new(1)?;
    let numbers = cluster.deploy(Database::Sqlite)?;
    let proven = cluster.proven_backup(APP)?;
    let old = cluster.row(APP, "data")?;
    let script = r#"fsfreeze --freeze "$mounted"
        dd if=/dev/zero of="$image" bs=64k count=1 conv=notrunc,fsync
        sha256sum "$image""#;
    let damaged = on_image(&cluster, &old, script)?;
    cluster.hosts.kill(0)?;
    cluster.hosts.start(0)?;
    numbers.follow(cluster.hosts.host(0));
    wait_stopped(&cluster)?;

    cluster.follow_advice(APP, "data", "")?.executed()?;
    assert_eq!(cluster.row(APP, "data")?["source"]["id"], proven["id"]);
    cluster.hosts.wait("the app to run", || cluster.running(APP).pop())?;
    numbers.check_restored(number(&proven, "at"), u64::MAX)?;
    assert_eq!(on_image(&cluster, &old, r#"sha256sum "$image""#)?, damaged);

    // Restore by the fenced volume's ID: the command must wait for the new volume, not the earlier
    // replacement.
    let second = cluster.row(APP, "data")?;
    cluster.confirm(APP, &["restore", text(&old, "id")])?;
    assert_eq!(cluster.row(APP, "data")?["replaces"], second["id"]);
    Ok(())
}

#[test]
fn failed_release_keeps_previous_and_offers_snapshot() -> Outcome {
    let cluster = VolumeCluster::new(1)?;
    let numbers = cluster.deploy(Database::Sqlite)?;
    cluster.hosts.deploy(&cluster.manifest(Database::Sqlite, "2"))?;
    cluster.gap_ms(APP)?;

    let failed = cluster.hosts.apply(&cluster.manifest(Database::Sqlite, "broken"), &[])?;
    numbers.wait_written(20)?;
    numbers.check()?;
    let release = numbers.query(".shell echo $RELEASE\nselect 1 where 0")?;
    assert_eq!(release, ["2"]);
    let row = cluster.wait_state(APP, "data", "in_use")?;
    let snapshots = row["snapshots"].as_array().expect("a list");
    let before = snapshots.iter().rfind(|snapshot| snapshot["before_release"] == 3).expect("a snapshot");
    let name = before["number"].to_string();
    assert_refused(&failed, &["exited", &format!("--snapshot {name}")]);

    cluster.restore(APP, &["--snapshot", &name])?;
    assert!(numbers.check_restored(number(before, "at"), u64::MAX)? > 0);
    numbers.wait_written(20)
}

#[test]
fn missing_store_and_corrupt_backup_are_reported() {
    lose_the_store(&mut Page::read("volume-backup-failed")).expect("all steps");
}

fn lose_the_store(page: &mut Page) -> Outcome {
    let cluster = VolumeCluster::new(1)?;
    let vars = [("VOLUME", "data"), ("APP", APP)];
    let numbers = cluster.deploy(Database::Sqlite)?;
    let store = cluster.store().display().to_string();
    let away = cluster.store().with_extension("away");
    fs::rename(&store, &away).expect("moved");
    assert_refused(&cluster.volumes(APP, &["backup", "data"])?, &[&store]);
    assert_contains(&page.output("look", &cluster.hosts, &vars), &["backup failed", &store]);
    fs::rename(&away, &store).expect("moved back");

    let backup = cluster.proven_backup(APP)?;
    let zero = "pack=$(ls -S data/*/* | head -n1); dd if=/dev/zero of=$pack bs=512 count=1 conv=notrunc";
    run(Command::new("sh").args(["-ec", zero]).current_dir(text(&backup, "repository")))?;
    assert_refused(&cluster.volumes(APP, &["verify", "data"])?, &["damaged"]);
    assert_contains(text(&cluster.row(APP, "data")?, "proven"), &["no proven copy"]);

    page.run("backup", &cluster.hosts, &vars);
    page.run("over", &cluster.hosts, &vars);
    let row = cluster.row(APP, "data")?;
    assert!(row["backup_failure"].is_null() && row["verify_failure"].is_null(), "{row}");
    assert_contains(text(&row, "proven"), &["restored in"]);
    numbers.check().map(drop)
}
