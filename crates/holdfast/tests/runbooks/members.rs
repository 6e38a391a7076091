//! Runbooks about members: leadership, outages, replication lag and joining.

use crate::runbooks::{
    ALL, At,
    page::{Page, status_line},
    write_through,
};
use crate::support::{eventually, wait_until};
use holdfast_golden::assert_wording;
use holdfast_testkit::cluster::ledger::new_request_id;
use holdfast_testkit::cluster::{Cluster, ClusterOptions, NAMES, TIMEOUT};
use holdfast_testkit::wait_for;
use std::fs;

#[test]
fn runbooks_members_and_leader() {
    let made = ClusterOptions { members: 3, spare: 1, flags: &["--failover", "operator"] };
    let mut cluster = Cluster::of(made);
    write_through(&cluster, 0);
    the_lead_is_moved(&cluster);
    the_leader_is_lost(&mut cluster);
    a_member_is_down(&mut cluster);
    a_member_lags(&cluster);
    master_key_is_missing(&mut cluster);
    a_clock_is_wrong(&mut cluster);
    snapshots_and_views(&cluster);
    outcomes(&cluster);
    a_member_joins(&mut cluster);
    cluster.assert_consistent(&[0, 1, 2, 3]);
}

/// The part of the status that names the leader. What it says about the quorum depends on timing.
fn who_leads(output: &str) -> &str {
    status_line(output).rsplit_once(", ").expect(output).0
}

/// Hands leadership over from the first member to the second.
fn the_lead_is_moved(cluster: &Cluster) {
    let mut page = Page::read("leader-lost");
    assert_wording!("first member leads", who_leads(&page.output("look", &At(cluster, 1), &[])));
    page.run("handover", &At(cluster, 1), &[("NODE", NAMES[1])]);
    assert_eq!(cluster.wait_leader(&ALL), 1);
    let request = write_through(cluster, 1);
    cluster.caught_up(&ALL);
    assert!(page.output("unknown", &At(cluster, 2), &[("REQUEST", &request)]).contains("executed"));
    page.run("over", &At(cluster, 2), &[]);
}

/// The second member is killed; the third is promoted.
fn the_leader_is_lost(cluster: &mut Cluster) {
    let mut page = Page::read("promotion");
    let request = write_through(cluster, 1);
    cluster.caught_up(&ALL);
    cluster.kill(1);
    let node = [("NODE", NAMES[2]), ("REQUEST", request.as_str())];
    // Promotion is denied shortly after the leader's last contact.
    wait_until("the promotion to be explained", || {
        let act = ["cluster", "promote", NAMES[2], "--reason", "trying", "--explain"];
        cluster.cli(2, &act).code == 0
    });
    assert_wording!("no leader", who_leads(&page.output("look", &At(cluster, 2), &node)));
    assert!(page.output("script", &At(cluster, 2), &node).contains("--confirm act_"));
    page.run("promote", &At(cluster, 2), &node);
    assert_eq!(cluster.wait_leader(&[0, 2]), 2);
    assert!(page.output("unknown", &At(cluster, 0), &node).contains("executed"));
    assert_wording!("third member leads", who_leads(&page.output("over", &At(cluster, 0), &node)));
}

fn a_member_is_down(cluster: &mut Cluster) {
    let mut page = Page::read("member-down");
    let looked = page.output("look", &At(cluster, 0), &[]);
    let row = looked.lines().find(|line| line.starts_with("two ")).expect("a row");
    assert!(row.contains("cannot be reached") || row.contains("does not answer"), "{looked}");
    let data = cluster.data(1).display().to_string();
    page.run("start", &At(cluster, 1), &[("DATA", &data)]);
    cluster.start(1);
    cluster.wait_voters(3);
    cluster.caught_up(&ALL);
    let over = page.output("over", &At(cluster, 0), &[]);
    assert_wording!("member is back", status_line(&over));
}

/// The second member is paused for a while.
fn a_member_lags(cluster: &Cluster) {
    let mut page = Page::read("replication-lag");
    cluster.signal(1, libc::SIGSTOP);
    write_through(cluster, 2);
    page.run("look", &At(cluster, 2), &[]);
    let data = cluster.data(1).display().to_string();
    page.run("machine", &At(cluster, 1), &[("DATA", &data)]);
    cluster.signal(1, libc::SIGCONT);
    cluster.wait_voters(3);
    cluster.caught_up(&ALL);
    page.run("over", &At(cluster, 2), &[]);
}

/// The second member restarts without its master key, after a secret was stored.
fn master_key_is_missing(cluster: &mut Cluster) {
    let mut page = Page::read("secrets-closed");
    for line in [
        &["config", "namespaces", "create", "shop", "--direct", "yes"][..],
        &["config", "set", "shop", "db/password=hunter2", "--type", "secret"],
    ] {
        cluster.cli(2, line).success();
    }
    let data = cluster.data(1).to_path_buf();
    let carried = cluster.dir().join("carried");
    fs::rename(data.join("master.key"), &carried).expect("it had one");
    cluster.kill(1);
    cluster.start(1);
    cluster.wait_voters(3);
    cluster.caught_up(&ALL);
    eventually("the member to report it", || {
        let ready = cluster.get(1, "/health/ready").ok()?;
        ready.body["reason"].as_str()?.contains("no secret opens here").then_some(())
    });
    assert!(page.output("look", &At(cluster, 1), &[]).contains("no secret opens here"));
    let data = data.display().to_string();
    let carried = carried.display().to_string();
    page.run("key", &At(cluster, 1), &[("KEY", &carried), ("DATA", &data)]);
    wait_until("the key to be read", || page.output("over", &At(cluster, 1), &[]).contains("accepts writes"));
}

/// The second member starts with its clock three hours ahead.
fn a_clock_is_wrong(cluster: &mut Cluster) {
    let mut page = Page::read("clock-wrong");
    cluster.kill(1);
    cluster.set_clock(1, "+3h");
    cluster.start(1);
    let looked = eventually("the others to notice", || {
        let output = page.output("look", &At(cluster, 0), &[]);
        output.contains("two: its clock is 3h ahead of the others").then_some(output)
    });
    assert!(looked.contains("timedatectl"), "{looked}");
    // The member detects the skew through its own health checks.
    wait_for("the member to report it", TIMEOUT, || {
        let ready = cluster.get(1, "/health/ready").ok().filter(|answer| answer.status == 200)?;
        ready.body["reason"].as_str()?.contains("so it cannot lead").then_some(())
    })
    .unwrap_or_else(|error| panic!("{error}: {:?}", cluster.get(1, "/health/ready")));
    page.run("machine", &At(cluster, 1), &[]);
    cluster.set_clock(1, "+0");
    wait_until("the skew to clear", || !page.output("over", &At(cluster, 1), &[]).contains("the others"));
    cluster.wait_voters(3);
}

fn snapshots_and_views(cluster: &Cluster) {
    let mut page = Page::read("snapshot-old");
    let data = cluster.data(2).display().to_string();
    assert_wording!("snapshot made", page.run("make", &At(cluster, 2), &[])[0].stdout);
    assert!(page.output("disk", &At(cluster, 2), &[("DATA", &data)]).contains(".snap"));
    assert!(page.output("over", &At(cluster, 2), &[]).contains(" ago"));
    let mut page = Page::read("views-behind");
    page.run("look", &At(cluster, 0), &[]);
    page.run("verify", &At(cluster, 0), &[]);
    page.run("rebuild", &At(cluster, 0), &[]);
    page.run("over", &At(cluster, 0), &[]);
}

fn outcomes(cluster: &Cluster) {
    let mut page = Page::read("unknown-outcome");
    let seen = write_through(cluster, 0);
    let never = new_request_id().to_string();
    let words = [("REQUEST", seen.as_str()), ("OTHER", never.as_str())];
    cluster.caught_up(&ALL);
    assert!(page.output("show", &At(cluster, 1), &words).contains("executed"));
    // At the leader: the step reads what it has just written, which a follower may not have applied yet.
    assert!(page.output("void", &At(cluster, 2), &words).contains("void"));
}

/// A fourth member joins.
fn a_member_joins(cluster: &mut Cluster) {
    let mut page = Page::read("cannot-join");
    page.run("look", &At(cluster, 0), &[]);
    let secret = page.run("secret", &At(cluster, 2), &[]).remove(0).stdout;
    let data = cluster.data(3).display().to_string();
    let peer = cluster.peer(3);
    let member = cluster.peer(2);
    let words = [
        ("MEMBER", member.as_str()),
        ("SECRET", secret.trim()),
        ("DATA", &data),
        ("NAME", NAMES[3]),
        ("HOST:PORT", &peer),
    ];
    page.run("join", &At(cluster, 3), &words);
    cluster.start(3);
    cluster.wait_voters(4);
    assert!(page.output("over", &At(cluster, 0), &[]).contains("four "));
}
