//! The log on a real PostgreSQL server, with its members in one process. See also `conformance.rs`.

use crate::{
    cluster::{fence_the_leader, hand_over_under_writes, promote, texts},
    fixtures::{event, id, start_postgres, wait_until},
    in_process::{ELECTION, TestCluster, options, write},
};
use holdfast_log::{
    AppendError, Log,
    cluster::{Denied, Failover, Options, Promotion, postgres::Target},
};
use holdfast_testkit::Postgres;
use holdfast_types::EventId;
use std::{collections::BTreeSet, time::Duration};

#[test]
fn leader_changes_by_handover_fence_and_promotion() {
    let database = start_postgres();
    hand_over_under_writes(&TestCluster::on_postgres(2, options(Failover::Automatic), &database));
    fence_the_leader(&TestCluster::on_postgres(2, options(Failover::Automatic), &database));
    let election = (Duration::from_millis(300), ELECTION.1);
    let manual = Options { election, ..options(Failover::Operator) };
    promote_over_a_paused_leader(&TestCluster::on_postgres(2, manual, &database));
}

/// One of two members is no majority: the database decides.
fn promote_over_a_paused_leader(cluster: &TestCluster) {
    let old = cluster.replicate("before");
    let next = cluster.member(id(2));
    wait_until("a voter that knows its leader", || {
        let status = next.status();
        status.voters.contains(&status.own) && status.leader == Some(old.node())
    });
    let denied = Promotion::Denied(Denied::PrimaryAlive { by: old.node() });
    assert_eq!(cluster.block_on(next.promote(b"it answers")), denied);
    cluster.network.cut(old.node());
    write(&old, "cut off");

    cluster.network.pause(Some(old.node()));
    promote(cluster, &next, b"it is paused");
    assert!(old.authority().borrow().is_some(), "it has not noticed");
    let late = old.append(EventId::new(2), event("late"));
    cluster.network.pause(None);
    let refused = late.wait();
    assert!(matches!(refused, Err(AppendError::NoAuthority { .. })), "{refused:?}");
    assert!(cluster.block_on(old.linearizable()).is_err());

    cluster.network.heal();
    write(&next, "after");
    wait_until("the old leader to follow", || old.head() == next.head());
    assert_eq!(texts(&old), ["before", "cut off", "after"]);
    assert!(old.authority().borrow().is_none());
}

#[test]
fn table_only_grows_by_appends_and_fills_new_members() {
    let database = start_postgres();
    let election = (ELECTION.0, 10 * ELECTION.1);
    let cluster = TestCluster::on_postgres(1, Options { election, ..options(Failover::Operator) }, &database);
    let leader = cluster.leader();
    // Several pages, with rows that are smaller and larger than one.
    let sizes = [1, 1 << 20, 1 << 20, 1, 3 << 20, 1, 1 << 20, 1];
    sizes.into_iter().for_each(|size| write(&leader, &"x".repeat(size)));
    cluster.add_learner(id(2));
    let head = leader.head();
    let late = cluster.member(id(2));
    wait_until("the new member to have the same hash chain", || late.head() == head);

    let beats = number(&database, "SELECT beats FROM holdfast_heartbeat");
    assert_append_only(&database);
    wait_until("heartbeats", || number(&database, "SELECT beats FROM holdfast_heartbeat") >= beats + 5);
    assert_eq!(number(&database, "SELECT count(*) FROM holdfast_log"), head.index.get());
    assert_eq!(leader.head(), head, "an idle log does not grow");
}

#[test]
fn lagging_member_remembers_a_loss_without_its_witness() {
    let database = start_postgres();
    let election = (Duration::from_millis(300), 10 * ELECTION.1);
    let mut cluster =
        TestCluster::on_postgres(2, Options { election, ..options(Failover::Automatic) }, &database);
    let kept = cluster.replicate("kept").head().index.get();
    cluster.stop(id(2));
    write(&cluster.member(id(1)), "lost");
    cluster.stop(id(1));
    let go_back = format!(
        "SET session_replication_role = replica; DELETE FROM holdfast_log WHERE index > {kept}; \
         UPDATE holdfast_heartbeat SET proven = {kept}"
    );
    database.sql(&go_back).expect("it goes back");

    // The witness cannot reach the database, so only its position shows the loss.
    let closed_port = Target::parse("postgres://holdfast@127.0.0.1:1/holdfast").expect("a URL");
    let target = cluster.options.postgres.replace(closed_port);
    cluster.start(id(1));
    cluster.options.postgres = target;
    cluster.start(id(2));
    let lagging = cluster.member(id(2));
    let error = || lagging.database()?.error.map(|error| error.to_string());
    wait_until("the loss to be noticed", || error().is_some_and(|error| error.contains("went back")));
    cluster.stop(id(1));
    // Each attempt to take over has a connection of its own.
    let mut attempts = BTreeSet::new();
    wait_until("another attempt to end", || {
        assert!(lagging.authority().borrow().is_none(), "it continues from the older state");
        let pids = database.sql("SELECT pid FROM pg_stat_activity WHERE usename = 'holdfast'");
        attempts.extend(pids.expect("it answers").lines().map(str::to_owned));
        attempts.len() >= 2
    });

    cluster.start(id(1));
    cluster.block_on(cluster.member(id(1)).restore_tail()).expect("nothing was written in its place");
    cluster.replicate("after");
    assert_eq!(texts(&lagging), ["kept", "lost", "after"]);
}

fn assert_append_only(database: &Postgres) {
    let error = |sql: &str| database.sql(sql).expect_err("it is refused").to_string();
    for change in ["UPDATE holdfast_log SET chain = ''", "DELETE FROM holdfast_log", "TRUNCATE holdfast_log"]
    {
        let of_role = error(&format!("SET ROLE holdfast; {change}"));
        let of_superuser = error(change);
        assert!(of_role.contains("permission denied for table holdfast_log"), "{of_role}");
        assert!(of_superuser.contains("holdfast_log is append-only"), "{of_superuser}");
    }
}

fn number(database: &Postgres, sql: &str) -> u64 {
    database.sql(sql).expect("it answers").parse().expect("a number")
}
