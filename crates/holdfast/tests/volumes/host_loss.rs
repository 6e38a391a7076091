//! Hosts with volumes that lose power: row F2 of the failure model.

use crate::runbooks::page::Page;
use crate::volumes::volume_cluster::{VolumeCluster, assert_contains, assert_refused, number, text};
use holdfast_testkit::{Database, Outcome, Traffic, VolumeSite, net::Direction};

const APP: &str = "postgres";

fn hosts_of_app(cluster: &VolumeCluster) -> Vec<usize> {
    cluster.running(APP).into_iter().map(|(index, _)| index).collect()
}

#[test]
fn fm_f2_volume_workload_waits_for_its_host_to_return() -> Outcome {
    let mut cluster = VolumeCluster::new(2)?;
    let numbers = cluster.deploy(Database::Postgres)?;
    let before = cluster.wait_state(APP, "data", "in_use")?;
    assert_eq!(before["node"], "h1");

    cluster.hosts.kill(1)?;
    cluster.wait_state(APP, "data", "node_lost")?;
    // Placing another app proves that the scheduler has run.
    let other = cluster.manifest(Database::Postgres, "1").replace("app = \"postgres\"", "app = \"other\"");
    cluster.hosts.deploy(&other.replace("listen = 1", "listen = 2"))?;
    assert_eq!(hosts_of_app(&cluster), [0; 0]);
    assert!(cluster.hosts.instances(APP)?.iter().all(|row| row["node"] == "h1"));
    assert_contains(&cluster.run(&["explain", "--app", APP])?, &["not started elsewhere", "when h1 returns"]);

    // The host restarts the database without the server.
    cluster.hosts.cut(1, Traffic::Control, Direction::Both);
    cluster.hosts.start(1)?;
    cluster.hosts.wait("PostgreSQL to start", || hosts_of_app(&cluster).pop())?;
    cluster.hosts.heal();
    numbers.wait_written(20)?;
    numbers.check()?;
    assert_eq!(cluster.wait_state(APP, "data", "in_use")?["id"], before["id"]);
    assert_eq!(hosts_of_app(&cluster), [1]);
    Ok(())
}

#[test]
fn fm_f2_lost_volume_is_restored_and_old_copy_fenced() {
    restore_elsewhere(&mut Page::read("node-with-volumes-lost")).expect("all steps");
}

fn restore_elsewhere(page: &mut Page) -> Outcome {
    let mut cluster = VolumeCluster::new(2)?;
    let vars = [("VOLUME", "data"), ("APP", APP), ("NODE", "h1"), ("OTHER", "h0")];
    let numbers = cluster.deploy(Database::Postgres)?;
    let backup = cluster.proven_backup(APP)?;
    numbers.wait_written(20)?;

    cluster.hosts.kill(1)?;
    let old = cluster.wait_state(APP, "data", "node_lost")?;
    assert_contains(&page.output("look", &cluster.hosts, &vars), &["offline", "node lost", "restored in"]);
    assert_refused(&cluster.volumes(APP, &["restore", "data", "--to", "h0", "--yes"])?, &["confirm"]);
    let explained =
        cluster.volumes(APP, &["restore", "data", "--to", "h0", "--explain", "--json"])?.json()?;
    let (from, to) = VolumeSite::named_loss(&explained)?;
    assert_eq!(from, number(&backup, "at"));
    assert_eq!(hosts_of_app(&cluster), [0; 0], "nothing starts without the confirmation");
    page.run("restore", &cluster.hosts, &vars);
    cluster.wait_state(APP, "data", "in_use")?;
    assert_contains(&page.output("over", &cluster.hosts, &vars), &["in use", "h0"]);
    assert!(numbers.check_restored(from, to)? >= 20);

    // Worst case: the host restarts its stored plan, and is reachable from the edge but not the server.
    numbers.wait_written(20)?;
    cluster.hosts.cut(1, Traffic::Control, Direction::Both);
    cluster.hosts.start(1)?;
    cluster.hosts.wait("its old instance to start", || cluster.hosts.running(1).pop())?;
    numbers.wait_written(100)?;
    cluster.hosts.heal();
    cluster.hosts.wait("its old instance to stop", || (hosts_of_app(&cluster) == [0]).then_some(()))?;
    numbers.check()?;
    assert_eq!(cluster.row(APP, text(&old, "id"))?["state"], "fenced");
    cluster.volumes(APP, &["copy-out", text(&old, "id"), "old"])?.executed()?;
    assert!(cluster.hosts.dir().join("old/PG_VERSION").exists(), "the old copy is kept");
    Ok(())
}

#[test]
fn compromised_host_is_revoked_and_its_volume_restored() {
    revoke_host(&mut Page::read("host-compromised")).expect("all steps");
}

fn revoke_host(page: &mut Page) -> Outcome {
    let mut cluster = VolumeCluster::new(2)?;
    let file = cluster.hosts.dir().join("new-secret").display().to_string();
    std::fs::write(&file, "rotated").expect("written");
    let names = [("VOLUME", "data"), ("APP", APP), ("NODE", "h1"), ("OTHER", "h0"), ("NAME", "API_KEY")];
    let vars = [&names[..], &[("FILE", file.as_str())]].concat();
    let _numbers = cluster.deploy(Database::Postgres)?;
    cluster.proven_backup(APP)?;
    let has_tunnel = || Some(cluster.hosts.host(0).shell("ip -brief link").ok()?.contains("hfw"));
    assert_eq!(has_tunnel(), Some(true));

    assert_contains(&page.output("revoke", &cluster.hosts, &vars), &["What the host knew", "backup store"]);
    cluster.hosts.wait("the only peer to be dropped", || (!has_tunnel()?).then_some(()))?;
    assert_eq!(cluster.hosts.node(1)?["state"], "revoked");
    page.run("dns", &cluster.hosts, &vars);
    cluster.hosts.kill(1)?;
    page.run("confirm", &cluster.hosts, &vars);
    page.run("restore", &cluster.hosts, &vars);
    assert_eq!(cluster.wait_state(APP, "data", "in_use")?["node"], "h0");
    assert_contains(&page.output("list", &cluster.hosts, &vars), &["/postgres/"]);
    for step in ["rotate", "remove", "over"] {
        page.run(step, &cluster.hosts, &vars);
    }
    Ok(())
}
