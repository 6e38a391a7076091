//! Damaged volumes, row J2 of the failure model; damaged backups; releases that fail.

use crate::runbooks::page::Page;
use crate::volumes::scene::{Scene, assert_refused, assert_says, number, text};
use holdfast_testkit::{Database, Outcome, Session, image::run};
use serde_json::Value;
use std::{fs, path::PathBuf, process::Command};

const APP: &str = "sqlite";

/// The directory of the pool of host 0.
fn pool(scene: &Scene) -> PathBuf {
    scene.hosts.data(0).join("agent/pool")
}

/// Runs a script with `$image` and `$mounted` of a volume.
fn on_image(scene: &Scene, volume: &Value, script: &str) -> Outcome<String> {
    let id = text(volume, "id");
    let mut command = Command::new("sh");
    command.env("image", pool(scene).join("mnt").join(id).join("image"));
    command.env("mounted", pool(scene).join("volumes").join(id));
    run(command.args(["-ec", script]))
}

/// Waits until the damage is told and the app is stopped for it.
fn wait_stopped(scene: &Scene) -> Outcome {
    scene.wait_state(APP, "data", "damaged")?;
    scene.hosts.wait("the instance to be stopped with its reason", || {
        let listed = scene.run(&["ps", "--app", APP]).ok()?;
        (listed.contains("volume_damaged") && scene.running(APP).is_empty()).then_some(())
    })
}

#[test]
fn fm_j2_damage_in_use_stops_the_instance_and_the_last_proven_copy_is_restored() {
    damage_in_use(&mut Page::read("restore-volume")).expect("all steps");
}

fn damage_in_use(page: &mut Page) -> Outcome {
    let scene = Scene::new(1)?;
    let words = [("VOLUME", "data"), ("APP", APP)];
    let numbers = scene.deploy(Database::Sqlite)?;
    let proven = scene.proven_backup(APP)?;
    numbers.wait_written(20)?;
    scene.backup(APP)?;
    let old = scene.row(APP, "data")?;

    // The block of the top directory is zeroed, and the kernel forgets its copy of it.
    let script = r#"device=$(findmnt -no SOURCE "$mounted")
        fsfreeze --freeze "$mounted"
        block=$(debugfs -R 'bmap data 0' "$image")
        dd if=/dev/zero of="$image" bs=$(stat -fc %S "$mounted") seek=$block count=1 conv=notrunc,fsync
        blockdev --flushbufs "$device"
        fsfreeze --unfreeze "$mounted""#;
    on_image(&scene, &old, script)?;
    Session::open(Database::Sqlite, scene.hosts.host(0))?.ask("select name from fsdir('/data')").ok();
    wait_stopped(&scene)?;

    assert_says(&page.says("look", &scene, &words), &["damaged", "last proven copy", "volumes restore"]);
    assert_says(&page.says("restore", &scene, &words), &[&text(&proven, "id")[..8]]);
    page.walk("over", &scene, &words);
    assert!(numbers.check_restored(number(&proven, "at"), u64::MAX)? >= 20);
    numbers.wait_written(20)?;
    assert_eq!(scene.row(APP, text(&old, "id"))?["state"], "fenced");
    on_image(&scene, &old, r#"test -s "$image" && ! e2fsck -fn "$image""#)
        .expect("it is kept, and not repaired");
    Ok(())
}

#[test]
fn fm_j2_damage_is_noticed_at_mount_and_the_copy_is_kept_as_it_is() -> Outcome {
    let mut scene = Scene::new(1)?;
    let numbers = scene.deploy(Database::Sqlite)?;
    let proven = scene.proven_backup(APP)?;
    let old = scene.row(APP, "data")?;
    let script = r#"fsfreeze --freeze "$mounted"
        dd if=/dev/zero of="$image" bs=64k count=1 conv=notrunc,fsync
        sha256sum "$image""#;
    let damaged = on_image(&scene, &old, script)?;
    scene.hosts.kill(0)?;
    scene.hosts.start(0)?;
    numbers.follow(scene.hosts.host(0));
    wait_stopped(&scene)?;

    let explained = scene.restore(APP, &[])?;
    assert_eq!(explained["facts"]["lost_from"], proven["at"]);
    numbers.check_restored(number(&proven, "at"), u64::MAX)?;
    assert_eq!(on_image(&scene, &old, r#"sha256sum "$image""#)?, damaged);

    // By the id of the fenced volume: the command waits for the new one, and not for the one that replaced that.
    let second = scene.row(APP, "data")?;
    scene.confirm(APP, &["restore", text(&old, "id")])?;
    assert_eq!(scene.row(APP, "data")?["replaces"], second["id"]);
    Ok(())
}

#[test]
fn after_a_release_that_fails_the_previous_one_runs_and_the_snapshot_before_it_is_offered() -> Outcome {
    let scene = Scene::new(1)?;
    let numbers = scene.deploy(Database::Sqlite)?;
    scene.hosts.apply(&scene.manifest(Database::Sqlite, "2"), &[])?.executed()?;
    scene.gap_ms(APP)?;

    let failed = scene.hosts.apply(&scene.manifest(Database::Sqlite, "broken"), &[])?;
    numbers.wait_written(20)?;
    numbers.check()?;
    let release = numbers.ask(".shell echo $RELEASE\nselect 1 where 0")?;
    assert_eq!(release, ["2"]);
    let row = scene.wait_state(APP, "data", "in_use")?;
    let snapshots = row["snapshots"].as_array().expect("a list");
    let before = snapshots.iter().find(|snapshot| snapshot["before_release"] == 3).expect("a snapshot");
    let name = before["number"].to_string();
    assert_refused(&failed, &["exited", &format!("--snapshot {name}")]);

    scene.restore(APP, &["--snapshot", &name])?;
    assert!(numbers.check_restored(number(before, "at"), u64::MAX)? > 0);
    numbers.wait_written(20)
}

#[test]
fn a_store_that_is_gone_and_a_damaged_backup_are_told() {
    lose_the_store(&mut Page::read("volume-backup-failed")).expect("all steps");
}

fn lose_the_store(page: &mut Page) -> Outcome {
    let scene = Scene::new(1)?;
    let words = [("VOLUME", "data"), ("APP", APP)];
    let numbers = scene.deploy(Database::Sqlite)?;
    let (store, away) = (scene.store().display().to_string(), scene.store().with_extension("away"));
    fs::rename(&store, &away).expect("moved");
    assert_refused(&scene.volumes(APP, &["backup", "data"])?, &[&store]);
    assert_says(&page.says("look", &scene, &words), &["backup failed", &store]);
    fs::rename(&away, &store).expect("moved back");

    let backup = scene.proven_backup(APP)?;
    let zero = "pack=$(ls -S data/*/* | head -n1); dd if=/dev/zero of=$pack bs=512 count=1 conv=notrunc";
    run(Command::new("sh").args(["-ec", zero]).current_dir(text(&backup, "repository")))?;
    assert_refused(&scene.volumes(APP, &["verify", "data"])?, &["damaged"]);
    assert_says(text(&scene.row(APP, "data")?, "proven"), &["no proven copy"]);

    page.walk("backup", &scene, &words);
    page.walk("over", &scene, &words);
    let row = scene.row(APP, "data")?;
    assert!(row["backup_failure"].is_null() && row["verify_failure"].is_null(), "{row}");
    assert_says(text(&row, "proven"), &["restored in"]);
    numbers.check().map(drop)
}
