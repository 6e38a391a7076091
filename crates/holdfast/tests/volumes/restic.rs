//! Backups can be read without Holdfast.

use crate::volumes::volume_cluster::{VolumeCluster, text};
use holdfast_testkit::{Database, Outcome, image::run};
use std::process::Command;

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
        run(command.env("RESTIC_PASSWORD_FILE", cluster.password()))
    };

    let listed: Vec<serde_json::Value> =
        serde_json::from_str(&shell("restic --no-cache snapshots --json")?).expect("a list");
    assert_eq!(listed.iter().map(|row| &row["id"]).collect::<Vec<_>>(), [&first["id"], &second["id"]]);
    assert!(shell("restic --no-cache check --read-data")?.contains("no errors were found"));
    shell("restic --no-cache restore latest --verify --target restored")?;

    let (last, _) = newest.split_once('|').expect("two columns");
    let query = format!("pragma integrity_check; select max(n), count(*) from numbers where n <= {last}");
    let read = shell(&format!(
        "image=$(find restored -type f -size +1M)
        e2fsck -fn $image >&2
        debugfs -R 'rdump data .' $image >&2
        sqlite3 data/numbers.db '{query}'"
    ))?;
    assert_eq!(read, format!("ok\n{newest}\n"));
    Ok(())
}
