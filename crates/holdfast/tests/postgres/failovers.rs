//! The leading server is replaced, and then the primary by its synchronous standby.

use super::{Fixture, SERVERS, other};
use holdfast_os::Failpoint;
use holdfast_testkit::cluster::ledger::{Writers, wait_writable, write};
use holdfast_testkit::{kill, net::Direction};

#[test]
fn fm_b_server_and_database_failovers_lose_nothing() {
    let mut fixture = Fixture::new();
    let url = fixture.url();
    fixture.form(&url, &[]);
    fixture.wait_durability("unprotected", "may not survive a failover");
    fixture.require_standby();
    fixture.wait_durability("synchronous", "survive a failover to its synchronous standby");

    pause_leader_before_append(&mut fixture);
    let writers = Writers::start(&fixture.cluster, &SERVERS);
    kill_leader(&mut fixture, &writers);
    cut_leader_from_primary(&mut fixture, &writers);

    // The standby gets the first cancelled append late, and the second never.
    kill(fixture.cancel_append(&writers, "pg_cancel_backend"), libc::SIGCONT);
    fixture.wait_recovered();
    fixture.cancel_append(&writers, "pg_cancel_backend");
    fixture.fail_over();
    fixture.replace_standby();
    fixture.wait_recovered();

    // This time the former primary keeps answering, and the new one gets no standby.
    writers.wait_executed(5);
    fixture.standby.promote().expect("promoted");
    fixture.standby.set("synchronous_standby_names", "").expect("set");
    fixture.wait_recovered();
    fixture.wait_durability("unprotected", "may not survive a failover");

    let count = fixture.verify(writers);
    assert!(count.unknown > 0, "{count:?}");
}

/// A leader that is paused with a decided write adds nothing to the log of its successor.
fn pause_leader_before_append(fixture: &mut Fixture) {
    let cluster = &fixture.cluster;
    let old = cluster.wait_leader(&SERVERS);
    cluster.arm_to_stop(old, Failpoint::WriteDecided);
    let (paused, meanwhile) = std::thread::scope(|scope| {
        let paused = scope.spawn(|| write(cluster, old));
        cluster.wait_stopped(old);
        let meanwhile = wait_writable(cluster, &[cluster.wait_leader(&[other(old)])]);
        cluster.signal(old, libc::SIGCONT);
        (paused.join().expect("no panic"), meanwhile)
    });
    let first = meanwhile.0.iter().find_map(|record| record.reported.event()).expect("one was executed");
    fixture.wait_recovered();
    let state = fixture.cluster.request_state(old, paused.request);
    // A process does not stop at once, so the write may precede the takeover.
    assert!(state["event"].as_u64().is_none_or(|event| event < first), "{paused:?} after {first}: {state}");
    fixture.ledger.0.extend(meanwhile.0.into_iter().chain([paused]));
}

fn kill_leader(fixture: &mut Fixture, writers: &Writers) {
    writers.wait_executed(5);
    let old = fixture.cluster.wait_leader(&SERVERS);
    fixture.cluster.kill(old);
    fixture.cluster.wait_leader(&[other(old)]);
    writers.wait_executed(5);
    fixture.cluster.start(old);
    fixture.wait_recovered();
}

/// The statement that the old leader sent last reaches the primary after its successor has written.
fn cut_leader_from_primary(fixture: &mut Fixture, writers: &Writers) {
    writers.wait_executed(5);
    let cluster = &fixture.cluster;
    let old = cluster.wait_leader(&SERVERS);
    let primary = cluster.host(fixture.machine_of(&fixture.primary));
    primary.cut_from(cluster.host(old), Direction::Both);
    cluster.wait_leader(&[other(old)]);
    writers.wait_executed(5);
    primary.heal();
    fixture.wait_recovered();
}
