//! Runbooks about the log on PostgreSQL: a failover, a restore, and moving the log.

use crate::runbooks::{
    ALL, At,
    hosts::Site,
    page::{Page, status_line},
    restores,
};
use crate::support::{eventually, get_page, wait_until};
use holdfast_golden::assert_wording;
use holdfast_testkit::cluster::ledger::{Writers, wait_writable, write};
use holdfast_testkit::cluster::{Cluster, ClusterOptions, NAMES, retry};
use holdfast_testkit::{Load, Postgres, Role, Stamp, Target};
use std::{fs, path::Path, thread::sleep, time::Duration};

const BOTH: [usize; 2] = [0, 1];
/// Short, since a test waits it out. A healthy node on a busy machine still renews it in time.
const LEASE_S: u64 = 8;
/// The name of the restore point.
const POINT: &str = "before_v2";

fn rows(database: &Postgres) -> String {
    database.sql("SELECT count(*) FROM holdfast_log").expect("a count")
}

/// The URL without the password, and a file in `dir` with the password.
fn url_and_password_file(database: &Postgres, dir: &Path) -> (String, String) {
    let file = dir.join("password");
    fs::write(&file, Postgres::PASSWORD).expect("written");
    (
        format!("postgres://holdfast@{}/holdfast?sslmode=disable", database.address()),
        file.display().to_string(),
    )
}

/// What the status says about the log. Which server leads differs between runs.
fn state_of_log(output: &str) -> &str {
    status_line(output).rsplit_once(", ").expect(output).1
}

fn wait_error(cluster: &Cluster, index: usize, text: &str) {
    wait_until(text, || cluster.database_status(index, "error").contains(text));
}

#[test]
fn fm_b_lost_tail_is_restored_from_a_copy() {
    let mut cluster = Cluster::machines(3);
    let mut page = Page::read("database-failover");
    let mut primary = Postgres::primary(Some(cluster.host(2)), &Postgres::memory_dir()).expect("a primary");
    let mut standby = primary.standby(Some(cluster.host(2)), &Postgres::memory_dir()).expect("a standby");
    cluster.form(2, &["--log", &Postgres::url_of(&[primary.address(), standby.address()])]);
    declare_provider(&mut cluster, &mut page);
    wait_until("the standby to have the log", || {
        standby.sql("SELECT count(*) FROM holdfast_log").is_ok_and(|count| count == rows(&primary))
    });

    let writers = Writers::start(&cluster, &BOTH);
    standby.stop().expect("it stops");
    let lost = wait_writable(&cluster, &[0]).0.pop().expect("the executed write");
    BOTH.iter().for_each(|index| cluster.caught_up_to(*index, lost.reported.event().expect("executed")));
    primary.kill();
    wait_error(&cluster, 0, "the database is unavailable");
    standby.start().expect("it starts");
    standby.promote().expect("a new primary");
    let before = rows(&standby);

    BOTH.iter().for_each(|index| wait_error(&cluster, *index, "the database went back"));
    let refused = write(&cluster, 0);
    assert!(!refused.reported.is_executed(), "{refused:?}");
    let output = retry("the status to have the error of both servers", || {
        let output = page.output("look", &At(&cluster, 0), &[]);
        if output.matches("lacks entries of this server's copy").count() == 2 {
            Ok(output)
        } else {
            Err(output)
        }
    });
    assert!(!output.contains(Postgres::PASSWORD), "{output}");
    assert_eq!(rows(&standby), before, "no server has written");

    let end = |index: &usize| cluster.member_status(*index, *index).and_then(|row| row["index"].as_u64());
    let longest = BOTH.into_iter().max_by_key(end).expect("two servers");
    page.run("tail", &At(&cluster, 0), &[("NODE", NAMES[longest])]);
    let later = wait_writable(&cluster, &BOTH);
    let request = lost.request.to_string();
    assert!(page.output("unknown", &At(&cluster, 1), &[("REQUEST", &request)]).contains("executed"));
    assert_wording!("database is back", state_of_log(&page.output("over", &At(&cluster, 0), &[])));
    let mut ledger = writers.stop();
    ledger.0.extend([lost, refused].into_iter().chain(later.0));
    ledger.verify(&cluster, &BOTH);
}

/// The standby is asynchronous. The second server is told that the provider replicates.
fn declare_provider(cluster: &mut Cluster, page: &mut Page) {
    cluster.stop(1);
    let data = cluster.data(1).display().to_string();
    page.run("declare", &At(cluster, 1), &[("DATA", &data)]);
    cluster.start(1);
    cluster.wait_voters(2);
    wait_until("each server to report its own declaration", || {
        BOTH.map(|index| cluster.database_status(index, "durability")) == ["unprotected", "provider"]
    });
}

#[test]
fn fm_b_log_moves_to_postgres_and_back() {
    let mut cluster = Cluster::of(ClusterOptions { members: 3, spare: 1, flags: &[] });
    let mut page = Page::read("database-move");
    let mut database = Postgres::primary(Some(cluster.host(3)), &Postgres::memory_dir()).expect("a database");
    let (url, file) = url_and_password_file(&database, cluster.dir());
    // Returns the printed hash chain, and all output.
    let mut copy = |cluster: &Cluster, step: &str, index: usize| {
        let data = cluster.data(index).display().to_string();
        let output =
            page.output(step, &At(cluster, index), &[("DATA", &data), ("URL", &url), ("FILE", &file)]);
        (output.split_once(", chain ").expect(&output).1[..64].to_owned(), output)
    };
    let chains =
        || database.sql("SELECT encode(chain, 'hex') FROM holdfast_log ORDER BY index").expect("rows");
    let mut ledger = wait_writable(&cluster, &ALL);

    let [first, second, last] = stop_all(&mut cluster);
    let (chain, _) = copy(&cluster, "to-postgres", first);
    assert_eq!(copy(&cluster, "to-postgres", first).0, chain, "it can be repeated");
    assert!(chains().ends_with(&chain));
    let (_, output) = copy(&cluster, "to-postgres", second);
    assert!(output.contains(&format!("until the same is done on: {}\n", NAMES[last])), "{output}");
    // A majority has moved, and still no server writes.
    let before = chains();
    cluster.start_all(&ALL);
    wait_error(&cluster, first, "the log is being moved");
    let refused = [first, last].map(|index| write(&cluster, index));
    assert!(!refused.iter().any(|record| record.reported.is_executed()), "{refused:?}");
    assert_eq!(chains(), before);
    ledger.0.extend(refused);
    ALL.iter().for_each(|index| cluster.stop(*index));
    let (chain, _) = copy(&cluster, "to-postgres", last);
    assert!(chains().contains(&chain));
    cluster.start_all(&ALL);
    ledger.0.extend(wait_writable(&cluster, &ALL).0);
    assert_ne!(chains(), before, "writes go to the database");

    stop_all(&mut cluster);
    for index in [0, 0, 1, 2] {
        let (chain, output) = copy(&cluster, "to-embedded", index);
        assert!(chains().ends_with(&chain), "{output}");
    }
    database.kill();
    page.run("start", &At(&cluster, 0), &[]);
    cluster.start_all(&ALL);
    ledger.0.extend(wait_writable(&cluster, &ALL).0);
    assert!(!page.output("over", &At(&cluster, 0), &[]).contains("database:"));
    ledger.verify(&cluster, &ALL);
}

/// Stops the servers, the leader last, and returns that order.
fn stop_all(cluster: &mut Cluster) -> [usize; 3] {
    cluster.caught_up(&ALL);
    let leader = cluster.wait_leader(&ALL);
    let order = [1, 2, 0].map(|offset| (leader + offset) % 3);
    order.iter().for_each(|index| cluster.stop(*index));
    order
}

#[test]
fn fm_b_restored_database_is_accepted_and_adopted() {
    let mut database = Postgres::primary(None, &Postgres::memory_dir()).expect("a database");
    database.back_up().expect("a base backup");
    let mut site = Site::new();
    let mut page = Page::read("database-went-back");
    site.serve();
    let first = instances(&site);
    let load = start_load(&site);
    site.platform.serve_with(&["--node-lease", &format!("{LEASE_S}s")]);
    move_log(&mut site, &database.url());
    outlast_lease(&site, &database);
    assert_eq!((load.stop().reasons, instances(&site)), (Default::default(), first));

    // Version 2 plays the mistake.
    site.platform.serve_with(&[]);
    site.platform.restart_server().expect("the server again");
    database.sql(&format!("SELECT pg_create_restore_point('{POINT}')")).expect("a restore point");
    site.deploy("v2");
    let second = wait_settled(&site);
    let load = start_load(&site);
    let (url, file) = url_and_password_file(&database, site.dir.path());
    let data = site.data(Role::Server);
    let node = restores::status(&site).expect("a status")["own"].as_str().expect("an id").to_owned();
    let words =
        [("NODE", &*node), ("DATA", &data), ("URL", &url), ("FILE", &file), ("MASTER", "lost/master.key")];
    let mut restore = |site: &Site, page: &mut Page| {
        database.restore(POINT).expect("a point-in-time restore");
        wait_until("the loss to be noticed", || page.output("look", site, &[]).contains("went back"));
    };
    restore(&site, &mut page);
    page.run("tail", &site, &words);
    site.platform.run(&["wait", "ready"]);
    assert_eq!(wait_settled(&site), second);

    restore(&site, &mut page);
    site.platform.kill_hard(Role::Server);
    page.run("recover", &site, &words);
    page.run("start", &site, &words);
    site.platform.start_server().expect("the recovered server");
    restores::wait_until_adoption_would_stop(&site);
    lose_copy(&mut site);
    page.run("lost", &site, &words);
    site.platform.start_server().expect("a server from the database alone");
    restores::wait_until_adoption_would_stop(&site);
    let tally = load.stop();
    assert!(tally.failed == 0 && tally.versions.keys().eq(["v2"]), "{tally:?}");
    assert_eq!(instances(&site), second, "nodes keep their plans");

    page.run("adopt", &site, &words);
    restores::wait_until_adopted(&site);
    assert_wording!("database is restored", state_of_log(&page.output("over", &site, &words)));
    site.wait_for_version("v1");
    let third = wait_settled(&site);
    move_log(&mut site, "embedded");
    assert_eq!(instances(&site), third);
    site.platform.stop().expect("a clean shutdown");
}

/// The first process of each instance.
fn instances(site: &Site) -> Vec<Stamp> {
    site.platform.running().iter().map(|running| running.main()).collect()
}

/// Waits until only the declared instance runs.
fn wait_settled(site: &Site) -> Vec<Stamp> {
    site.platform.run(&["wait", "converged"]);
    eventually("one instance", || Some(instances(site)).filter(|all| all.len() == 1))
}

fn start_load(site: &Site) -> Load {
    let targets = [("tcp", Target::plain(site.platform.tcp_port()))];
    Load::light(&targets, "/", Duration::from_millis(100)).expect("clients")
}

fn move_log(site: &mut Site, to: &str) {
    site.platform.kill_hard(Role::Server);
    site.platform.run(&["log", "copy", "--data-dir", &site.data(Role::Server), "--to", to]);
    site.platform.start_server().expect("the server again");
    wait_settled(site);
}

/// Pauses the database for longer than a lease. No node may count as offline for that.
fn outlast_lease(site: &Site, database: &Postgres) {
    let gauge_is = |name: &str, value: &str| {
        let page = get_page(&site.platform.metrics_address(Role::Server), "/metrics").unwrap_or_default();
        page.lines().any(|line| line.starts_with(name) && line.ends_with(value))
    };
    let health_changes = || {
        let events = site.platform.run(&["events", "--limit", "500", "--json"]).stdout;
        events.matches("node.health_changed").count()
    };
    let before = health_changes();
    assert!(gauge_is("holdfast_database_unprotected", " 1"));
    database.signal(libc::SIGSTOP);
    sleep(Duration::from_secs(LEASE_S + 1));
    wait_until("the outage to be reported", || gauge_is("holdfast_database_up", " 0"));
    database.signal(libc::SIGCONT);
    wait_until("the database to be usable", || gauge_is("holdfast_database_up", " 1"));
    site.platform.run(&["wait", "ready"]);
    wait_settled(site);
    assert_eq!(health_changes(), before);
}

/// The server loses its copy of the log, and then its whole directory.
fn lose_copy(site: &mut Site) {
    site.platform.kill_hard(Role::Server);
    let data = site.platform.data(Role::Server);
    fs::remove_dir_all(data.join("log")).expect("removed");
    let refusal = site.platform.start_server().expect_err("it must not start from the database");
    assert!(refusal.0.contains("copy of the log is missing"), "{refusal}");
    fs::rename(&data, site.platform.dir().join("lost")).expect("moved");
}
