//! An app with uploads and a database moves to another host, while visitors use it.

use super::fixture::{Shop as _, manifest};
use crate::volumes::volume_cluster::{VolumeCluster, assert_contains, text};
use holdfast_testkit::{Outcome, PLAIN_HOST, Target, build_busybox, get_blocking};
use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// A request waits at the edge during the pause, which is long on a busy machine.
const VISITOR_PATIENCE: Duration = Duration::from_secs(90);
const COUNTS: &str = "select (select count(*) from orders), (select count(*) from carts)";

/// Deploys the database and a web server of uploads on host 1, and gives the database 100 rows in two tables.
fn deploy_shop(cluster: &VolumeCluster) -> Outcome {
    let image = build_busybox(&cluster.layout())?;
    let web_route =
        format!("routes = [{{ host = '{PLAIN_HOST}', process = 'web', http.redirect = false }}, ");
    let web = format!(
        "
[processes.web]
image = '{image}'
memory = '32Mi'
ports = [8080]
command = ['sh', '-c', 'touch /uploads/index.html; httpd -f -p 8080 -h /uploads & trap exit TERM; wait']
depends_on = ['db']
placement.prefer.db = 'yes'

[[volumes]]
name = 'uploads'
process = 'web'
path = '/uploads'
size = '32Mi'
"
    );
    cluster.hosts.deploy(&(manifest(18).replace("routes = [", &web_route) + &web))?;

    cluster.sql("prod", "create table orders as select generate_series(1, 100) as id")?;
    cluster.sql("prod", "create unlogged table carts as select generate_series(1, 100) as id").map(drop)
}

/// Requests the uploaded file again and again, and returns how often. Each request must get it.
fn visit_until(edge: &Target, is_done: &AtomicBool) -> Outcome<usize> {
    let mut visits = 0;
    while !is_done.load(Ordering::Relaxed) {
        assert_eq!(get_blocking(edge, "/contract", VISITOR_PATIENCE)?.body, b"signed\n");
        visits += 1;
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(visits)
}

#[test]
fn advice_for_a_drained_host_moves_all_data_and_fails_no_request() -> Outcome {
    let cluster = VolumeCluster::new(2)?;
    deploy_shop(&cluster)?;
    cluster.run(&["exec", "web", "--", "sh", "-c", "echo signed > /uploads/contract"])?;
    cluster.run(&["nodes", "drain", "h1", "--no-wait"])?;
    let advice = cluster.hosts.wait("the advice", || {
        let nodes = cluster.hosts.cli(&["nodes"]).ok()?;
        let advice = nodes.stderr.split_once("to move it, run holdfast ")?.1;
        Some(advice.split([';', '\n']).next()?.to_owned())
    })?;

    let mut arguments: Vec<&str> = advice.split(' ').collect();
    arguments.push("--yes");
    let edge = cluster.hosts.target(0, 80);
    let client = cluster.hosts.client();
    let is_done = AtomicBool::new(false);
    let (drained, visits) = std::thread::scope(|scope| {
        let visitor = scope.spawn(|| client.inside(|| visit_until(&edge, &is_done)));
        let drained = cluster.hosts.run(&arguments);
        is_done.store(true, Ordering::Relaxed);
        (drained, visitor.join().expect("each visit gets the page"))
    });
    let drained = drained?;
    assert_contains(&drained.stderr, &["shop/prod  h1 → h0", "used of 1Gi", "✓ Moved"]);

    assert!(visits? > 1);
    assert_eq!(cluster.hosts.running(1), []);
    assert_eq!(cluster.sql("prod", COUNTS)?, "100|100");
    assert_eq!(cluster.hosts.get(&edge, "/contract")?.body, b"signed\n");

    // The new host backs up by itself, into a repository of its own.
    let row = cluster.hosts.wait("a backup on the new host", || {
        cluster.row("shop", "db").ok().filter(|row| row["backups"][0].is_object())
    })?;
    assert!(text(&row["backups"][0], "repository").ends_with(text(&row, "id")), "{row}");
    assert_eq!(cluster.run(&["status"])?.matches("the hashes match").count(), 2);
    cluster.guarded(&["nodes", "disable", "h1"])?.executed()?;
    cluster.guarded(&["nodes", "remove", "h1"])?.executed().map(drop)
}

#[test]
fn new_host_is_lost_before_its_first_backup() -> Outcome {
    let mut cluster = VolumeCluster::new(3)?;
    cluster.hosts.deploy(&manifest(18))?;
    cluster.sql("prod", "create table orders as select generate_series(1, 100) as id")?;
    cluster.sql("prod", "create unlogged table carts as select generate_series(1, 100) as id")?;
    cluster.wait_archived()?;
    let old = cluster.row("shop", "db")?;

    // A file in the place of its repository keeps the new host from backing up.
    cluster.run(&["move", "--to", "h1", "--yes", "--no-wait"])?;
    let id = text(&cluster.hosts.json(&["move"])?[0], "id").to_owned();
    std::fs::write(cluster.store().join(&id), "").expect("written");
    cluster.run(&["move", "--wait"])?;
    cluster.hosts.wait("the last snapshot of the old volume", || {
        cluster.row("shop", text(&old, "id")).ok().filter(|row| row["snapshots"][0].is_object())
    })?;
    cluster.hosts.kill(1)?;
    assert_eq!(cluster.wait_state("shop", "db", "node_lost")?["backup_count"], 0);

    // The old host has all that was there at the move.
    cluster.follow_advice("shop", "db", "h0")?.executed()?;
    assert_eq!(cluster.row("shop", "db")?["node"], "h2");
    assert_eq!(cluster.hosts.wait("the database", || cluster.sql("prod", COUNTS).ok())?, "100|100");

    // Any other host can have the backups and the WAL from before the move.
    let backup = text(&old["backups"][0], "id");
    let restore = ["db", "restore", "db", "--in-place", "--backup", backup, "--to", "h0"];
    assert_contains(&cluster.run(&[&restore[..], &["--explain"]].concat())?, &["Unlogged tables are empty"]);
    cluster.guarded(&restore)?.executed()?;
    assert_eq!(cluster.row("shop", "db")?["node"], "h0");
    let orders =
        cluster.hosts.wait("the database", || cluster.sql("prod", "select count(*) from orders").ok())?;
    assert_eq!(orders, "100");
    Ok(())
}
