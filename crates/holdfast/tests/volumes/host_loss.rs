//! Hosts with volumes that lose power: row F2 of the failure model.

use crate::runbooks::page::Page;
use crate::volumes::scene::{Scene, assert_refused, assert_says, number, text};
use holdfast_testkit::{Database, Outcome, Traffic, VolumeSite, net::Way};

const APP: &str = "postgres";

fn hosts_of_app(scene: &Scene) -> Vec<usize> {
    scene.running(APP).into_iter().map(|(at, _)| at).collect()
}

#[test]
fn fm_f2_a_host_with_a_volume_returns_and_goes_on_and_nothing_starts_elsewhere() -> Outcome {
    let mut scene = Scene::new(2)?;
    let numbers = scene.deploy(Database::Postgres)?;
    let before = scene.wait_state(APP, "data", "in_use")?;
    assert_eq!(before["node"], "h1");

    scene.hosts.kill(1)?;
    scene.wait_state(APP, "data", "node_lost")?;
    // The planner has had its turn when it has placed something else.
    let other = scene.manifest(Database::Postgres, "1").replace("app = \"postgres\"", "app = \"other\"");
    scene.hosts.apply(&other.replace("listen = 1", "listen = 2"), &[])?.executed()?;
    assert_eq!(hosts_of_app(&scene), [0; 0]);
    assert!(scene.hosts.instances(APP)?.iter().all(|row| row["node"] == "h1"));
    assert_says(&scene.run(&["explain", "--app", APP])?, &["not started elsewhere", "when h1 returns"]);

    // It needs no server for that.
    scene.hosts.cut(1, Traffic::Control, Way::Both);
    scene.hosts.start(1)?;
    scene.hosts.wait("PostgreSQL to start", || hosts_of_app(&scene).pop())?;
    scene.hosts.heal();
    numbers.wait_written(20)?;
    numbers.check()?;
    assert_eq!(scene.wait_state(APP, "data", "in_use")?["id"], before["id"]);
    assert_eq!(hosts_of_app(&scene), [1]);
    Ok(())
}

#[test]
fn fm_f2_the_volume_of_a_lost_host_is_restored_elsewhere_and_its_old_copy_stays_fenced() {
    restore_elsewhere(&mut Page::read("node-with-volumes-lost")).expect("all steps");
}

fn restore_elsewhere(page: &mut Page) -> Outcome {
    let mut scene = Scene::new(2)?;
    let words = [("VOLUME", "data"), ("APP", APP), ("NODE", "h1"), ("OTHER", "h0")];
    let numbers = scene.deploy(Database::Postgres)?;
    let backup = scene.proven_backup(APP)?;
    numbers.wait_written(20)?;

    scene.hosts.kill(1)?;
    let old = scene.wait_state(APP, "data", "node_lost")?;
    assert_says(&page.says("look", &scene, &words), &["offline", "node lost", "restored in"]);
    assert_refused(&scene.volumes(APP, &["restore", "data", "--to", "h0", "--yes"])?, &["confirm"]);
    let explained = scene.volumes(APP, &["restore", "data", "--to", "h0", "--explain", "--json"])?.json()?;
    let (from, to) = VolumeSite::named_loss(&explained)?;
    assert_eq!(from, number(&backup, "at"));
    assert_eq!(hosts_of_app(&scene), [0; 0], "nothing starts without the confirmation");
    page.walk("restore", &scene, &words);
    scene.wait_state(APP, "data", "in_use")?;
    assert_says(&page.says("over", &scene, &words), &["in use", "h0"]);
    assert!(numbers.check_restored(from, to)? >= 20);

    // The worst return: it starts its stored plan, the edge reaches it, and no server corrects it.
    numbers.wait_written(20)?;
    scene.hosts.cut(1, Traffic::Control, Way::Both);
    scene.hosts.start(1)?;
    scene.hosts.wait("its old instance to start", || scene.hosts.running(1).pop())?;
    numbers.wait_written(100)?;
    scene.hosts.heal();
    scene.hosts.wait("its old instance to stop", || (hosts_of_app(&scene) == [0]).then_some(()))?;
    numbers.check()?;
    assert_eq!(scene.row(APP, text(&old, "id"))?["state"], "fenced");
    scene.volumes(APP, &["copy-out", text(&old, "id"), "old"])?.executed()?;
    assert!(scene.hosts.dir().join("old/PG_VERSION").exists(), "the old copy is kept");
    Ok(())
}
