//! Two clusters configured with the same bucket, on a real S3 server that ignores conditional writes.

use crate::restore::RestoreFixture;
use crate::support::{CliExt, run};
use holdfast_api::Code;
use holdfast_golden::assert_wording;
use holdfast_testkit::{Cli, Process, cluster::TIMEOUT, free_ports, get_plain};
use std::{collections::BTreeMap, fs, path::Path, process::Command, time::Duration};

const DESTINATION: &str = "s3://backups/log";
const FLAGS: &str = "--backup-to s3://backups/log --backup-key-file key --backup-archive 1s \
                     --backup-every 1h --backup-drill off";

/// Starts an S3 server (installed by `make setup`) with one bucket, stored in `s3/`.
fn bucket(fixture: &mut RestoreFixture) -> Process {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let modules = root.join("../../target/tools/bucket/node_modules");
    assert!(modules.is_dir(), "{}: run make setup", modules.display());
    let [port] = free_ports().expect("a port");
    let mut command = Command::new("node");
    command.arg(root.join("tests/bucket/bucket.mjs")).arg(modules);
    command.arg(port.to_string()).arg(fixture.path("s3"));
    let mut process =
        Process::start(fixture.dir.path(), "bucket", &mut command).expect("node: make setup installs it");
    let address = format!("127.0.0.1:{port}");
    let answers = || get_plain(&address, "/", Duration::from_secs(1)).ok();
    process.wait_until("the bucket", TIMEOUT, answers).expect("a server that answers");
    let set = [
        ("AWS_ENDPOINT", format!("http://{address}")),
        ("AWS_ALLOW_HTTP", "true".to_owned()),
        ("AWS_REGION", "us-east-1".to_owned()),
        ("AWS_ACCESS_KEY_ID", "S3RVER".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", "S3RVER".to_owned()),
    ];
    fixture.environment.extend(set.map(|(name, value)| (name.to_owned(), value)));
    process
}

/// All files of the S3 server, by path.
fn objects(fixture: &RestoreFixture) -> BTreeMap<String, Vec<u8>> {
    let root = fixture.path("s3");
    let mut all = BTreeMap::new();
    let mut dirs = vec![root.clone()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).expect("lists") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                dirs.push(path)
            } else {
                drop(all.insert(path.display().to_string(), fs::read(path).expect("reads")))
            }
        }
    }
    all
}

fn inspect(fixture: &RestoreFixture, flag: &str) -> Cli {
    fixture.run(&format!("cluster backup --to {DESTINATION} --key-file key {flag}"))
}

/// Overwrites the destination's owner marker, as old releases did that relied on conditional writes.
fn mark(fixture: &RestoreFixture, cluster: &str) {
    let url = format!("{}/backups/log/cluster", fixture.environment["AWS_ENDPOINT"]);
    let text = format!("holdfast log backup\nversion 1\ncluster {cluster}\n");
    let signed = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", "S3RVER:S3RVER"];
    let mut put = Command::new("curl");
    put.args(["--silent", "--fail-with-body", "-X", "PUT", "-H", "If-None-Match: *", "--data-binary", &text]);
    put.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
    run(put.args(signed).arg(url)).success();
}

#[test]
fn fm_b2_second_cluster_cannot_claim_backup_destination() {
    let mut fixture = RestoreFixture::new();
    let bucket = bucket(&mut fixture);
    fixture.start_with("data", FLAGS);
    fixture.write("early");
    fixture.until_healthy();
    fixture.kill();
    let before = objects(&fixture);

    let own = ("HOLDFAST_CONFIG".to_owned(), fixture.path("second.toml").display().to_string());
    fixture.environment.extend([own]);
    fixture.start_with("second", FLAGS);
    let status = fixture.until_fails("backup", "another cluster's backups are here");
    assert!(status["last"].is_null(), "{status}");
    let output = fixture.run("cluster backup");
    assert!(output.code != 0 && output.stderr.contains("Use another directory or prefix"), "{output:?}");
    fixture.kill();
    fixture.environment.remove("HOLDFAST_CONFIG");
    assert!(objects(&fixture) == before, "the second cluster has changed something");
    inspect(&fixture, "--verify").success();

    // An older release of the second one has taken the destination.
    mark(&fixture, "of-the-second");
    fixture.start_with("data", FLAGS);
    fixture.until_fails("archive", "another cluster has taken");
    for flag in ["--verify", "--list"] {
        inspect(&fixture, flag).stderr_has(&["holdfast cluster repair-backups"]);
    }
    let listed = fixture.run(&format!("cluster backup --to {DESTINATION} --list")).success();
    listed.stderr_has(&["another cluster may have taken it"]);
    let repair = format!("cluster repair-backups --to {DESTINATION} --key-file key");
    let explained = fixture.run(&format!("{repair} --explain --json")).expect_json();
    let token = explained["token"].as_str().expect("a token");
    fixture.run(&repair).fails(5, &[token]).has_code(Code::ConfirmationRequired);
    fixture.run(&format!("{repair} --confirm place_0")).exits(5).has_code(Code::ConfirmationStale);
    fixture.run(&format!("{repair} --confirm {token}")).success();
    fixture.until_healthy();
    fixture.write("later");
    fixture.run("cluster backup").success();
    fixture.kill();
    inspect(&fixture, "--verify").success();
    assert_wording!("nothing to repair", fixture.run(&repair).success().stdout);
    drop(bucket);
}
