//! Backups can be read without Holdfast.

use crate::volumes::volume_cluster::{VolumeCluster, text};
use holdfast_testkit::{Database, Outcome, image::run};
use std::{os::unix::fs::MetadataExt, process::Command};

#[test]
fn debians_restic_lists_checks_and_restores_a_backup() -> Outcome {
    let cluster = VolumeCluster::new(1)?;
    let numbers = cluster.deploy(Database::Sqlite)?;
    let first = cluster.backup("sqlite")?;
    numbers.wait_written(20)?;
    let newest = numbers.query("select max(n), count(*) from numbers")?.concat();
    let second = cluster.backup("sqlite")?;
    let shell = |script: &str| {
        let mut command = Command::new("bash");
        command.args(["-eo", "pipefail", "-c", script]).current_dir(cluster.hosts.dir());
        command.env("RESTIC_REPOSITORY", text(&second, "repository"));
        command.env("RESTIC_CACHE_DIR", cluster.hosts.dir().join("cache"));
        run(command.env("RESTIC_PASSWORD_FILE", cluster.password()))
    };

    let listed: Vec<serde_json::Value> =
        serde_json::from_str(&shell("restic --no-cache snapshots --json")?).expect("a list");
    assert_eq!(listed.iter().map(|row| &row["id"]).collect::<Vec<_>>(), [&first["id"], &second["id"]]);
    assert!(shell("restic --no-cache check --read-data")?.contains("no errors were found"));
    let mut docs = include_str!("../../../../docs/reference/volumes.md").lines();
    shell(docs.find(|line| line.starts_with("restic dump")).expect("the documented command"))?;
    let image = std::fs::metadata(cluster.hosts.dir().join("volume.img")).expect("the image");
    assert!(image.blocks() * 512 < image.len() / 2, "it takes only the room of its data: {image:?}");

    let (last, _) = newest.split_once('|').expect("two columns");
    let query = format!("pragma integrity_check; select max(n), count(*) from numbers where n <= {last}");
    let read = shell(&format!(
        "e2fsck -fn volume.img >&2
        debugfs -R 'rdump data .' volume.img >&2
        sqlite3 data/numbers.db '{query}'"
    ))?;
    assert_eq!(read, format!("ok\n{newest}\n"));
    Ok(())
}
