//! The scheduler of a real server, with agents of this process that run nothing: its watchdog, and its suspicion.

use crate::operators::{
    dropped_connections,
    logs::{agent_named, lives},
    loopback_cluster::LoopbackCluster,
};
use crate::runbooks::page::{Machine, Page};
use holdfast_api::routes;
use holdfast_rt::Failpoint;
use holdfast_testkit::wait_for;
use std::{process::Command, time::Duration};
use tokio::task::JoinHandle;

/// Several times a lease, or the time after which a planner hangs.
const LONG: Duration = Duration::from_secs(90);

impl Machine for LoopbackCluster {
    fn program(&self, program: &str) -> Command {
        let (like, mut command) = (self.command(&[]), Command::new(program));
        for (name, value) in like.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command.current_dir(self.dir()).env("HOLDFAST_SERVER", self.url(0));
        command
    }
}

/// An agent that renews its lease until it is aborted.
fn host(cluster: &LoopbackCluster, name: &str) -> JoinHandle<()> {
    let mut renewing = None;
    cluster.block(async { renewing = Some(tokio::spawn(lives(agent_named(cluster, name).await))) });
    renewing.expect("it was started")
}

fn scale(cluster: &LoopbackCluster, to: &str) {
    cluster.cli(&["scale", to, "--no-wait", "--server", &cluster.url(0)]).executed().expect("scaled");
}

fn count(cluster: &LoopbackCluster, kind: &str) -> usize {
    cluster.events(0).iter().filter(|event| event.kind == kind).count()
}

fn until(cluster: &LoopbackCluster, kind: &str, least: usize) {
    wait_for(&format!("{least} events {kind}"), LONG, || (count(cluster, kind) >= least).then_some(()))
        .expect("they are written");
}

/// The value of the first line of the server's metrics that has this text.
fn metric(cluster: &LoopbackCluster, text: &str) -> u64 {
    let page = holdfast_testkit::get_plain(cluster.address(0), "/metrics", LONG).expect("metrics");
    let page = String::from_utf8_lossy(&page.body).into_owned();
    let line = page.lines().find(|line| !line.starts_with('#') && line.contains(text));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).expect("a number")
}

#[test]
fn fm_d_panicked_or_hung_reconciler_restarts_and_acts_once() {
    let mut cluster = LoopbackCluster::of(1);
    let _host = host(&cluster, "a");
    cluster.arm_thread(0, Failpoint::PlacementPlanned, "panic");
    dropped_connections::apply(&cluster, &dropped_connections::image(cluster.dir()), "64Mi");
    until(&cluster, "instance.allocated", 1);
    assert_eq!(metric(&cluster, "holdfast_reconciler_restarts_total"), 1);
    assert_eq!(metric(&cluster, "scheduler.restarted"), 1);

    // The run that hangs has placed two instances. So does the next one.
    let wake = cluster.arm_thread(0, Failpoint::PlacementPlanned, "hang");
    scale(&cluster, "web=3");
    until(&cluster, "instance.allocated", 3);
    assert_eq!(metric(&cluster, "holdfast_reconciler_restarts_total"), 2);
    std::fs::write(&wake, "").expect("written");
    wait_for("the planner to wake", LONG, || (!wake.exists()).then_some(())).expect("it still hung");
    scale(&cluster, "web=4");
    until(&cluster, "instance.allocated", 4);

    let output = Page::read("scheduler").output("look", &cluster, &[]);
    assert!(output.contains("alert.raised"), "{output}");
    assert_eq!((count(&cluster, "instance.allocated"), count(&cluster, "alert.raised")), (4, 1));

    // A planner that hangs does not keep the server from stopping. It removes this file when it begins to hang.
    let armed = cluster.arm_thread(0, Failpoint::PlacementPlanned, "hang").with_extension("kill");
    scale(&cluster, "web=5");
    wait_for("the planner to hang", LONG, || (!armed.exists()).then_some(())).expect("it plans");
    cluster.stop(0);
}

#[test]
fn follower_shows_leader_leases_or_unknown() {
    let cluster = LoopbackCluster::of(3);
    let _host = host(&cluster, "a");
    dropped_connections::apply(&cluster, &dropped_connections::image(cluster.dir()), "64Mi");
    let follower = (cluster.leader() + 1) % 3;
    let is_placed = || cluster.events(follower).iter().any(|event| event.kind == "instance.allocated");
    wait_for("the placement", LONG, || is_placed().then_some(())).expect("the follower has it");
    let say = |words: &[&str]| {
        let output = cluster.cli(&[words, &["--server", &cluster.url(follower)]].concat());
        output.executed().map(|output| output.stdout + &output.stderr).expect("an answer")
    };
    for command in ["status", "explain", "nodes"] {
        let is_known =
            || !["unknown", "not reported yet", "never"].iter().any(|it| say(&[command]).contains(it));
        wait_for(command, LONG, || is_known().then_some(())).expect("the leader answers");
        let own = say(&[command, "--stale"]);
        assert!(own.contains("only the leader knows") && !own.contains("not reported yet"), "{own}");
    }
}

#[test]
fn fm_h1_mass_host_loss_requires_operator_confirmation() {
    let mut cluster = LoopbackCluster::of(1);
    cluster.lease = "5s";
    cluster.restart(0);
    let silent = [host(&cluster, "a"), host(&cluster, "b")];
    dropped_connections::apply(&cluster, &dropped_connections::image(cluster.dir()), "64Mi");
    scale(&cluster, "web=2");
    until(&cluster, "instance.allocated", 2);
    silent.iter().for_each(JoinHandle::abort);
    let states = || {
        let rows = cluster.block(cluster.client(0).rows(routes::NODES, &[])).expect("nodes");
        rows.into_iter()
            .map(|row| (row.state, row.held.is_some(), row.used.memory.bytes() >> 20))
            .collect::<Vec<_>>()
    };
    let is_held = || states().iter().all(|(state, held, _)| state == "offline" && *held);
    wait_for("the suspicion", LONG, || is_held().then_some(())).expect("both are silent");
    let _spare = host(&cluster, "c");

    let mut page = Page::read("nodes-silent");
    for output in page.run("look", &cluster, &[]) {
        let text = output.stdout + &output.stderr;
        assert!(text.contains("nodes are silent at once"), "{text}");
    }
    assert_eq!(metric(&cluster, "scheduler.suspicion"), 1);
    for node in ["a", "b"] {
        page.run("confirm", &cluster, &[("NODE", node)]);
    }
    wait_for("both instances on c", LONG, || (states()[2].2 == 128).then_some(())).expect("they move");
    until(&cluster, "alert.cleared", 1);
    assert_eq!((states()[0].0.as_str(), metric(&cluster, "holdfast_nodes_down")), ("lost", 0));
}
