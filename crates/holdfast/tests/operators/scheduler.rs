//! The scheduler of a real server, with agents of this process that run nothing: its watchdog, and its suspicion.

use crate::operators::{
    cut,
    logs::{agent_named, lives},
    scene::Scene,
};
use crate::runbooks::page::{Machine, Page};
use holdfast_api::routes;
use holdfast_rt::Failpoint;
use holdfast_testkit::wait_for;
use std::{process::Command, time::Duration};
use tokio::task::JoinHandle;

/// Several times a lease, or the time after which a planner hangs.
const LONG: Duration = Duration::from_secs(90);

impl Machine for Scene {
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
fn host(scene: &Scene, name: &str) -> JoinHandle<()> {
    let mut renewing = None;
    scene.block(async { renewing = Some(tokio::spawn(lives(agent_named(scene, name).await))) });
    renewing.expect("it was started")
}

fn scale(scene: &Scene, to: &str) {
    scene.cli(&["scale", to, "--no-wait", "--server", &scene.url(0)]).executed().expect("scaled");
}

fn count(scene: &Scene, kind: &str) -> usize {
    scene.events(0).iter().filter(|event| event.kind == kind).count()
}

fn until(scene: &Scene, kind: &str, least: usize) {
    wait_for(&format!("{least} events {kind}"), LONG, || (count(scene, kind) >= least).then_some(()))
        .expect("they are written");
}

/// The value of the first line of the server's metrics that has this text.
fn metric(scene: &Scene, text: &str) -> u64 {
    let page = holdfast_testkit::get_plain(scene.address(0), "/metrics", LONG).expect("metrics");
    let page = String::from_utf8_lossy(&page.body).into_owned();
    let line = page.lines().find(|line| !line.starts_with('#') && line.contains(text));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).expect("a number")
}

#[test]
fn fm_d_a_reconciler_that_panics_or_hangs_is_restarted_and_acts_once() {
    let mut scene = Scene::of(1);
    let _host = host(&scene, "a");
    scene.arm_thread(0, Failpoint::PlacementPlanned, "panic");
    cut::apply(&scene, &cut::image(scene.dir()), "64Mi");
    until(&scene, "instance.allocated", 1);
    assert_eq!(metric(&scene, "holdfast_reconciler_restarts_total"), 1);
    assert_eq!(metric(&scene, "scheduler.restarted"), 1);

    // The run that hangs has placed two instances. So does the next one.
    let wake = scene.arm_thread(0, Failpoint::PlacementPlanned, "hang");
    scale(&scene, "web=3");
    until(&scene, "instance.allocated", 3);
    assert_eq!(metric(&scene, "holdfast_reconciler_restarts_total"), 2);
    std::fs::write(&wake, "").expect("written");
    wait_for("the planner to wake", LONG, || (!wake.exists()).then_some(())).expect("it still hung");
    scale(&scene, "web=4");
    until(&scene, "instance.allocated", 4);

    let said = Page::read("scheduler").says("look", &scene, &[]);
    assert!(said.contains("alert.raised"), "{said}");
    assert_eq!((count(&scene, "instance.allocated"), count(&scene, "alert.raised")), (4, 1));

    // A planner that hangs does not keep the server from stopping. It removes this file when it begins to hang.
    let armed = scene.arm_thread(0, Failpoint::PlacementPlanned, "hang").with_extension("kill");
    scale(&scene, "web=5");
    wait_for("the planner to hang", LONG, || (!armed.exists()).then_some(())).expect("it plans");
    scene.stop(0);
}

#[test]
fn a_follower_shows_the_leases_of_the_leader_or_says_that_they_are_unknown() {
    let scene = Scene::of(3);
    let _host = host(&scene, "a");
    cut::apply(&scene, &cut::image(scene.dir()), "64Mi");
    let follower = (scene.leader() + 1) % 3;
    let is_placed = || scene.events(follower).iter().any(|event| event.kind == "instance.allocated");
    wait_for("the placement", LONG, || is_placed().then_some(())).expect("the follower has it");
    let say = |words: &[&str]| {
        let said = scene.cli(&[words, &["--server", &scene.url(follower)]].concat());
        said.executed().map(|said| said.stdout + &said.stderr).expect("an answer")
    };
    for command in ["status", "explain", "nodes"] {
        let is_known =
            || !["unknown", "not been heard of", "never"].iter().any(|it| say(&[command]).contains(it));
        wait_for(command, LONG, || is_known().then_some(())).expect("the leader answers");
        let own = say(&[command, "--stale"]);
        assert!(own.contains("only the leader knows") && !own.contains("not been heard of"), "{own}");
    }
}

#[test]
fn fm_h1_when_most_hosts_are_silent_an_operator_confirms_their_loss() {
    let mut scene = Scene::of(1);
    scene.lease = "5s";
    scene.restart(0);
    let silent = [host(&scene, "a"), host(&scene, "b")];
    cut::apply(&scene, &cut::image(scene.dir()), "64Mi");
    scale(&scene, "web=2");
    until(&scene, "instance.allocated", 2);
    silent.iter().for_each(JoinHandle::abort);
    let states = || {
        let rows = scene.block(scene.client(0).rows(routes::NODES, &[])).expect("nodes");
        rows.into_iter()
            .map(|row| (row.state, row.held.is_some(), row.used.memory.bytes() >> 20))
            .collect::<Vec<_>>()
    };
    let is_held = || states().iter().all(|(state, held, _)| state == "offline" && *held);
    wait_for("the suspicion", LONG, || is_held().then_some(())).expect("both are silent");
    let _spare = host(&scene, "c");

    let mut page = Page::read("nodes-silent");
    for said in page.walk("look", &scene, &[]) {
        let text = said.stdout + &said.stderr;
        assert!(text.contains("nodes are silent at once"), "{text}");
    }
    assert_eq!(metric(&scene, "scheduler.suspicion"), 1);
    for node in ["a", "b"] {
        page.walk("confirm", &scene, &[("NODE", node)]);
    }
    wait_for("both instances on c", LONG, || (states()[2].2 == 128).then_some(())).expect("they move");
    until(&scene, "alert.cleared", 1);
    assert_eq!((states()[0].0.as_str(), metric(&scene, "holdfast_nodes_down")), ("lost", 0));
}
