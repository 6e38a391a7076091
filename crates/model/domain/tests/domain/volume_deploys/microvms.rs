//! Volumes between containers and microVMs.

use super::{Fixture, mib, volume};
use crate::{
    microvms::{ANY, KVM, in_microvm, no_kvm, require, restart},
    sim_cluster::{manifest, name},
};
use holdfast_domain::{
    Actor, Command, Content, DeployCommand, Ports, Rejection, Role,
    microvms::MicrovmRefusal,
    microvms::warnings,
    state::DeployState,
    volumes::{Restore, Rooms, Source, VolumeCommand},
};
use holdfast_golden::assert_wording;
use holdfast_types::{
    manifest::{Manifest, Volume, VolumeMount},
    microvm::{Support, host_memory},
    volume::{Snapshot, VolumePlan},
};

/// This app's instance fits its host only once.
fn container(tag: &str) -> Manifest {
    let bare = manifest("shop", tag, &[("db", 1, 512)], Some("shop.example"));
    Manifest { volumes: vec![volume("data", 100)], ..bare }
}

fn microvm(tag: &str) -> Manifest {
    in_microvm(container(tag), "db")
}

/// One host with KVM, on which `db` serves in a container.
fn serving() -> Fixture {
    let mut fixture = Fixture::with(1, container("1"));
    fixture.sim.machine(fixture.nodes[0]).microvms = Some(Support::Kvm);
    fixture
}

fn planned(fixture: &Fixture) -> VolumePlan {
    let (data, node) = fixture.data(0);
    fixture.plan(node).volumes[&data].clone()
}

fn trust(fixture: &Fixture) -> Command {
    let volume = fixture.data(0).0;
    let shown = Content::of_trust(&fixture.sim.state, volume).expect("it is active");
    Command::Volume(VolumeCommand::Trust { volume, shown, confirmed: fixture.sim.confirmed(&[]) })
}

fn roll_back(fixture: &Fixture) -> Command {
    Command::Deploy(DeployCommand::Rollback {
        restrictions: Default::default(),
        env: fixture.env(),
        release: None,
        ports: Ports::default(),
    })
}

fn restore_snapshot(fixture: &mut Fixture, number: u32) {
    let env = fixture.env();
    let from = Source::Snapshot(number);
    let rooms = Rooms::of(&fixture.sim.observed);
    let restore = Restore { env, name: name("data"), replica: 0, of: None, from, to: None, size: None };
    let shown = restore.plan(&fixture.sim.state, &rooms).expect("possible").content;
    let confirmed = fixture.sim.confirmed(&[]);
    fixture.sim.ok(Command::Volume(VolumeCommand::Restore { restore, rooms, shown, confirmed }));
    fixture.seconds(10);
}

#[test]
fn one_deploy_there_and_back_only_with_trust() {
    let mut fixture = serving();
    let (data, node) = fixture.data(0);
    assert_eq!(
        (fixture.deploy(microvm("1")), fixture.writers()),
        (DeployState::Succeeded, vec![(2, vec![data])])
    );
    assert_eq!(fixture.sim.state.nodes[&node].used, host_memory(mib(512)));
    assert_refused!(fixture.sim.apply(container("2")), "container on a microVM's volume");
    assert_refused!(fixture.sim.submit(roll_back(&fixture)), "rollback to a container");
    let developer = Actor::Token(fixture.sim.create_token(100, Role::Developer, None));
    assert_rejected!(
        fixture.sim.submit_by(developer, trust(&fixture)),
        Rejection::Microvm(MicrovmRefusal::NotOperator(_))
    );

    // The next microVM ends the trust, and a confirmation that was shown before it.
    let earlier = trust(&fixture);
    fixture.sim.ok(earlier.clone());
    assert!(planned(&fixture).is_trusted);
    assert_eq!((fixture.deploy(microvm("2")), planned(&fixture).is_trusted), (DeployState::Succeeded, false));
    assert_refused!(fixture.sim.submit(earlier), "snapshot of a microVM");
    assert_refused!(fixture.sim.apply(container("2")), "container after the refused restore");

    fixture.sim.ok(trust(&fixture));
    assert_eq!(fixture.deploy(container("2")), DeployState::Succeeded);
    assert_eq!(fixture.sim.state.volumes.all[&data].guest_since, None);
    fixture.sim.assert_replays();
}

#[test]
fn microvm_that_cannot_start_stops_and_marks_nothing() {
    let mut fixture = serving();
    let before = fixture.ready();
    assert_eq!((fixture.deploy(microvm("missing")), fixture.least_ready), (DeployState::Failed, 1));
    fixture.sim.machine(fixture.nodes[0]).microvms = no_kvm();
    fixture.sim.apply(microvm("1")).expect("accepted");
    fixture.seconds(5);
    let message = fixture.explained();
    assert_wording!("volume's node without microVMs", message);
    assert!(message.contains("/dev/kvm"), "{message}");
    assert_eq!((fixture.finish(), fixture.ready()), (DeployState::Failed, before));
    assert_eq!(fixture.deploy(container("2")), DeployState::Succeeded);
}

#[test]
fn snapshot_from_before_a_failed_microvm_serves_a_container() {
    let mut fixture = serving();
    assert_eq!((fixture.deploy(microvm("broken")), fixture.writers()), (DeployState::Failed, vec![]));
    assert_wording!("deploy fails on a microVM's volume", fixture.explained());
    fixture.suggests("holdfast volumes restore data --snapshot 2");
    restore_snapshot(&mut fixture, 2);
    assert_eq!(fixture.writers(), [(1, vec![fixture.data(0).0])]);
}

#[test]
fn restore_inherits_the_mark_of_a_later_snapshot() {
    for (number, is_marked) in [(1, false), (2, true)] {
        let mut fixture = serving();
        fixture.deploy(microvm("1"));
        let at = fixture.sim.now;
        fixture.report(fixture.data(0).0, |report| {
            let later = Snapshot { number: 2, at, before_release: None, ..report.snapshots[0].clone() };
            report.snapshots.push(later);
        });
        fixture.scale(0);
        restore_snapshot(&mut fixture, number);
        fixture.sim.ok(roll_back(&fixture));
        fixture.finish();
        fixture.scale(1);
        assert_eq!(fixture.ready().is_empty(), is_marked, "{}", fixture.explained());
    }
}

#[test]
fn requirement_reaches_volumes_and_its_end_stops_no_microvm() {
    let mut fixture = serving();
    let node = fixture.nodes[0];
    let generation = fixture.plan(node).generation;
    fixture.sim.ok(require(&fixture.sim, None, KVM));
    assert!(planned(&fixture).microvm == KVM && fixture.plan(node).generation > generation);
    assert_eq!(fixture.deploy(container("2")), DeployState::Succeeded);
    assert_eq!(fixture.deploy(container("3")), DeployState::Succeeded, "it runs in a microVM again");
    fixture.sim.ok(require(&fixture.sim, None, None));
    let message = &warnings(&fixture.sim.state, fixture.sim.org, None)[0];
    assert_wording!("requirement dropped", message);
    assert!(message.contains("shop/prod"), "{message}");
    assert_refused!(fixture.sim.submit(restart(fixture.env())), "restart as a container");
    fixture.seconds(30);
    assert_eq!((fixture.ready().len(), planned(&fixture).microvm), (1, None));
}

#[test]
fn shared_volumes_and_microvms_exclude_each_other() {
    let mount = VolumeMount { process: name("db"), path: "/data".into(), read_only: false, subdir: None };
    let volumes = vec![Volume { process: None, path: None, mounts: vec![mount], ..volume("data", 100) }];
    let shared = Manifest { volumes, ..container("1") };
    let mut fixture = Fixture::new(1);
    assert_refused!(
        fixture.sim.apply(in_microvm(shared.clone(), "db")),
        "microVM shares a volume",
        "volumes[0].mounts[0].process"
    );
    fixture.sim.ok(require(&fixture.sim, None, ANY));
    assert_refused!(
        fixture.sim.apply(shared.clone()),
        "shared volume under a requirement",
        "volumes[0].mounts:"
    );
    fixture.sim.ok(require(&fixture.sim, None, None));
    fixture.sim.apply(shared).expect("accepted");
    assert_refused!(
        fixture.sim.submit(require(&fixture.sim, None, ANY)),
        "requirement over a shared volume",
        "shop/prod"
    );
}
