//! Full disks and full volumes: row J1 of the failure model.

use crate::runbooks::page::Page;
use crate::volumes::scene::{Scene, assert_refused, assert_says};
use holdfast_testkit::{Database, Outcome, Session};

const APP: &str = "sqlite";
/// Writes 8 MiB, in blocks that the volume has never used.
const LARGE: &str = "create table large as select randomblob(8 << 20)";

#[test]
fn fm_j1_a_database_goes_on_writing_on_a_full_host_and_the_rest_recovers_by_itself() -> Outcome {
    let scene = Scene::new(1)?;
    let numbers = scene.deploy(Database::Sqlite)?;
    // After a snapshot, blocks that are overwritten need new room too.
    scene.snapshot(APP)?;
    let before = scene.running(APP);
    let has_pressure = || Some(scene.run(&["nodes", "list"]).ok()?.contains("disk_full"));
    numbers.take();

    scene.hosts.wait("the node to say that its disk is full", || {
        scene.hosts.disk(0).fill().ok()?;
        has_pressure()?.then_some(())
    })?;
    let create = ["create", "more", "--size", "1Gi"];
    assert_refused(&scene.volumes(APP, &create)?, &["h0", "disk"]);
    scene.hosts.disk(0).fill()?;
    Session::open(Database::Sqlite, scene.hosts.host(0))?.ask(LARGE)?;
    numbers.wait_written(100)?;

    scene.hosts.disk(0).empty()?;
    scene.hosts.wait("the node to have room", || (!has_pressure()?).then_some(()))?;
    scene.hosts.wait("a volume to be created", || scene.volumes(APP, &create).ok()?.executed().ok())?;
    scene.proven_backup(APP)?;
    numbers.check()?;
    let tally = numbers.take();
    assert_eq!(tally.failed, 0, "{:?}", tally.reasons);
    assert_eq!(scene.running(APP)[0].1.main(), before[0].1.main(), "it was never restarted");
    Ok(())
}

#[test]
fn fm_j1_a_full_volume_is_told_and_grows() {
    fill_a_volume(&mut Page::read("volume-full")).expect("all steps");
}

fn fill_a_volume(page: &mut Page) -> Outcome {
    let scene = Scene::new(1)?;
    let words = [("VOLUME", "data"), ("APP", APP), ("SIZE", "96Mi")];
    let numbers = scene.deploy(Database::Sqlite)?;
    numbers.ask("select writefile('/data/ballast', zeroblob(64 << 20))")?;
    assert_eq!(numbers.ask("select length(readfile('/data/ballast')) < 32 << 20")?, ["1"], "a hard limit");
    let large = Session::open(Database::Sqlite, scene.hosts.host(0))?.ask(LARGE);
    large.expect_err("it is full");
    let problems = || scene.row(APP, "data").ok()?["problems"].as_array().cloned();
    scene.hosts.wait("the volume to be told full", || problems()?.pop())?;
    assert_says(&page.says("look", &scene, &words), &["full", "volumes grow"]);
    assert_refused(&scene.volumes(APP, &["grow", "data", "--size", "16Mi"])?, &["shrink"]);

    page.walk("grow", &scene, &words);
    page.walk("restart", &scene, &words);
    scene.hosts.wait("the volume to have room", || problems()?.is_empty().then_some(()))?;
    assert_says(&page.says("over", &scene, &words), &["96Mi"]);
    numbers.ask(LARGE)?;
    numbers.wait_written(20)?;
    numbers.check().map(drop)
}
