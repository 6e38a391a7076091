//! The scheduler of a real server with fake agents: its watchdog, and its guard against mass node loss.

use crate::loopback::{LoopbackCluster, fake_agent::FakeAgent, shop};
use crate::runbooks::page::{Machine, Page};
use holdfast_api::routes;
use holdfast_os::Failpoint;
use holdfast_testkit::cluster::Cluster;
use holdfast_testkit::wait_for;
use holdfast_types::env_fault::NO_LEASES;
use std::{process::Command, time::Duration};

/// Several times the node lease and the planner's hang timeout.
const LONG_TIMEOUT: Duration = Duration::from_secs(90);

impl Machine for LoopbackCluster {
    fn program(&self, program: &str) -> Command {
        Cluster::program(self, 0, program)
    }
}

fn scale(cluster: &LoopbackCluster, to: &str) {
    cluster.run(0, &["scale", to, "--no-wait"]);
}

fn count(cluster: &LoopbackCluster, kind: &str) -> usize {
    cluster.events(0).iter().filter(|event| event["kind"] == kind).count()
}

fn wait_events(cluster: &LoopbackCluster, kind: &str, least: usize) {
    wait_for(&format!("{least} events {kind}"), LONG_TIMEOUT, || {
        (count(cluster, kind) >= least).then_some(())
    })
    .expect("they are written");
}

/// The value of the first line of the server's metrics that has this text.
fn metric(cluster: &LoopbackCluster, text: &str) -> u64 {
    let page = holdfast_testkit::get_plain(&cluster.address(0).to_string(), "/metrics", LONG_TIMEOUT)
        .expect("metrics");
    let page = String::from_utf8_lossy(&page.body).into_owned();
    let line = page.lines().find(|line| !line.starts_with('#') && line.contains(text));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).expect("a number")
}

#[test]
fn fm_d_panicked_or_hung_reconciler_restarts_and_acts_once() {
    let mut cluster = LoopbackCluster::of(1);
    FakeAgent::start(&cluster, "a");
    cluster.arm_thread(0, Failpoint::PlacementPlanned, "panic");
    shop::apply(&cluster);
    wait_events(&cluster, "instance.allocated", 1);
    assert_eq!(metric(&cluster, "holdfast_reconciler_restarts_total"), 1);
    assert_eq!(metric(&cluster, "scheduler.restarted"), 1);

    // The hung run and its replacement each plan the same two instances; only one plan may take effect.
    let wake = cluster.arm_thread(0, Failpoint::PlacementPlanned, "hang");
    scale(&cluster, "web=3");
    wait_events(&cluster, "instance.allocated", 3);
    assert_eq!(metric(&cluster, "holdfast_reconciler_restarts_total"), 2);
    std::fs::write(&wake, "").expect("written");
    wait_for("the planner to wake", LONG_TIMEOUT, || (!wake.exists()).then_some(())).expect("it still hung");
    scale(&cluster, "web=4");
    wait_events(&cluster, "instance.allocated", 4);

    let output = Page::read("scheduler").output("look", &cluster, &[]);
    assert!(output.contains("alert.raised"), "{output}");
    assert_eq!((count(&cluster, "instance.allocated"), count(&cluster, "alert.raised")), (4, 1));

    // A hung planner does not block shutdown. It removes this file when it starts to hang.
    let armed = cluster.arm_thread(0, Failpoint::PlacementPlanned, "hang").with_extension("kill");
    scale(&cluster, "web=5");
    wait_for("the planner to hang", LONG_TIMEOUT, || (!armed.exists()).then_some(())).expect("it plans");
    cluster.stop(0);
}

#[test]
fn follower_shows_leader_leases_or_unknown() {
    let cluster = LoopbackCluster::of(3);
    FakeAgent::start(&cluster, "a");
    shop::apply(&cluster);
    let follower = (cluster.leader() + 1) % 3;
    let is_placed = || cluster.events(follower).iter().any(|event| event["kind"] == "instance.allocated");
    wait_for("the placement", LONG_TIMEOUT, || is_placed().then_some(())).expect("the follower has it");
    let run = |words: &[&str]| {
        let output = cluster.run(follower, words);
        output.stdout + &output.stderr
    };
    for command in ["status", "explain", "nodes"] {
        let is_known =
            || !["unknown", "not reported yet", "never"].iter().any(|it| run(&[command]).contains(it));
        wait_for(command, LONG_TIMEOUT, || is_known().then_some(())).expect("the leader answers");
        let own = run(&[command, "--stale"]);
        assert!(own.contains(NO_LEASES) && !own.contains("not reported yet"), "{own}");
    }
}

#[test]
fn fm_h1_mass_host_loss_requires_operator_confirmation() {
    let mut cluster = LoopbackCluster::of(1);
    cluster.serve_with(&["--node-lease", "5s"]);
    cluster.restart_and_wait(0);
    let silent = [FakeAgent::start(&cluster, "a"), FakeAgent::start(&cluster, "b")];
    shop::apply(&cluster);
    scale(&cluster, "web=2");
    wait_events(&cluster, "instance.allocated", 2);
    silent.iter().for_each(FakeAgent::stop);
    let states = || {
        let rows = cluster.block(cluster.client(0).rows(routes::NODES, &[])).expect("nodes");
        rows.into_iter()
            .map(|row| (row.state, row.held.is_some(), row.used.memory.bytes() >> 20))
            .collect::<Vec<_>>()
    };
    let is_held =
        || states().iter().all(|(state, held, _)| *state == holdfast_api::NodeState::Offline && *held);
    wait_for("the suspicion", LONG_TIMEOUT, || is_held().then_some(())).expect("both are silent");
    FakeAgent::start(&cluster, "c");

    let mut page = Page::read("nodes-silent");
    for output in page.run("look", &cluster, &[]) {
        let text = output.stdout + &output.stderr;
        assert!(text.contains("nodes are silent at once"), "{text}");
    }
    assert_eq!(metric(&cluster, "scheduler.suspicion"), 1);
    for node in ["a", "b"] {
        page.run("confirm", &cluster, &[("NODE", node)]);
    }
    wait_for("both instances on c", LONG_TIMEOUT, || (states()[2].2 == 128).then_some(()))
        .expect("they move");
    wait_events(&cluster, "alert.cleared", 1);
    assert_eq!((states()[0].0.as_str(), metric(&cluster, "holdfast_nodes_down")), ("lost", 0));
}
