//! Full disks and full volumes: row J1 of the failure model.

use crate::runbooks::page::Page;
use crate::volumes::volume_cluster::{VolumeCluster, assert_contains, assert_refused};
use holdfast_testkit::{Database, Outcome, Session};

const APP: &str = "sqlite";
/// Writes 8 MiB, in blocks that the volume has never used.
const LARGE: &str = "create table large as select randomblob(8 << 20)";

#[test]
fn fm_j1_database_writes_on_full_host_and_rest_recovers() -> Outcome {
    let cluster = VolumeCluster::new(1)?;
    let numbers = cluster.deploy(Database::Sqlite)?;
    // After a snapshot, blocks that are overwritten need new room too.
    cluster.snapshot(APP)?;
    let before = cluster.running(APP);
    let has_pressure = || Some(cluster.run(&["nodes", "list"]).ok()?.contains("disk_full"));
    numbers.take();

    cluster.hosts.wait("the node to report that its disk is full", || {
        cluster.hosts.disk(0).fill().ok()?;
        has_pressure()?.then_some(())
    })?;
    let create = ["create", "more", "--size", "1Gi"];
    assert_refused(&cluster.volumes(APP, &create)?, &["no_room", "disk"]);
    cluster.hosts.disk(0).fill()?;
    Session::open(Database::Sqlite, cluster.hosts.host(0))?.query(LARGE)?;
    numbers.wait_written(100)?;

    cluster.hosts.disk(0).empty()?;
    cluster.hosts.wait("the node to have room", || (!has_pressure()?).then_some(()))?;
    cluster.hosts.wait("a volume to be created", || cluster.volumes(APP, &create).ok()?.executed().ok())?;
    cluster.proven_backup(APP)?;
    numbers.check()?;
    let tally = numbers.take();
    assert_eq!(tally.failed, 0, "{:?}", tally.reasons);
    assert_eq!(cluster.running(APP)[0].1.main(), before[0].1.main(), "it was never restarted");
    Ok(())
}

#[test]
fn fm_j1_full_volume_is_reported_and_grows() {
    fill_a_volume(&mut Page::read("volume-full")).expect("all steps");
}

fn fill_a_volume(page: &mut Page) -> Outcome {
    let cluster = VolumeCluster::new(1)?;
    let vars = [("VOLUME", "data"), ("APP", APP), ("SIZE", "96Mi")];
    let numbers = cluster.deploy(Database::Sqlite)?;
    numbers.query("select writefile('/data/ballast', zeroblob(64 << 20))")?;
    assert_eq!(numbers.query("select length(readfile('/data/ballast')) < 32 << 20")?, ["1"], "a hard limit");
    let large = Session::open(Database::Sqlite, cluster.hosts.host(0))?.query(LARGE);
    large.expect_err("it is full");
    let problems = || cluster.row(APP, "data").ok()?["problems"].as_array().cloned();
    cluster.hosts.wait("the volume to be reported as full", || problems()?.pop())?;
    assert_contains(&page.output("look", &cluster.hosts, &vars), &["full", "volumes grow"]);
    assert_refused(&cluster.volumes(APP, &["grow", "data", "--size", "16Mi"])?, &["shrink"]);

    page.run("grow", &cluster.hosts, &vars);
    page.run("restart", &cluster.hosts, &vars);
    cluster.hosts.wait("the volume to have room", || problems()?.is_empty().then_some(()))?;
    assert_contains(&page.output("over", &cluster.hosts, &vars), &["96Mi"]);
    numbers.query(LARGE)?;
    numbers.wait_written(20)?;
    numbers.check().map(drop)
}
