//! Runs that borrow the volumes of a process.

use super::*;
use holdfast_domain::{
    Rejection,
    runs::{RunCommand, RunRefusal},
};
use holdfast_types::{
    manifest::{Process, Task, When},
    run::{Outcome, RunEnd, RunVolumes},
};

/// `db` with a migration that fits its host only in the place of `db`.
fn migrating(tag: &str) -> Manifest {
    let mut app = db(tag, 1);
    let task = Task::new(Process::new(mib(800)));
    app.tasks
        .insert(name("migrate"), Task { when: Some(When::Deploy), volumes_from: Some(name("db")), ..task });
    app
}

fn start(fixture: &Fixture, volumes: Option<RunVolumes>) -> Command {
    let command = vec!["sh".to_owned()];
    let env = fixture.env();
    Command::Run(RunCommand::Start {
        env,
        name: name("db"),
        command,
        skips_entrypoint: false,
        timeout: None,
        attached: None,
        volumes,
    })
}

/// The run that has the volume, while nothing else runs.
#[track_caller]
fn borrower(fixture: &Fixture) -> InstanceId {
    assert_eq!(fixture.running.len(), 1, "{}", fixture.explained());
    let (id, (_, spec)) = fixture.running.first_key_value().expect("one");
    assert!(spec.run.is_some(), "{}", fixture.explained());
    let mounts: Vec<_> = spec.volumes.iter().map(|it| (it.volume, it.path.as_str())).collect();
    assert_eq!(mounts, [(fixture.data(0).0, "/data")]);
    *id
}

fn end(fixture: &mut Fixture, outcome: Outcome) {
    let run = borrower(fixture);
    fixture.running.remove(&run);
    fixture.sim.report(run, Change::Ended(RunEnd::new(outcome, "")));
}

#[test]
fn migration_gets_the_volume_of_its_process() {
    let mut fixture = Fixture::new(2);
    // The first migration creates the volume, and the second one takes it from the process.
    for (release, tag) in [(1, "1"), (2, "2")] {
        fixture.sim.apply(migrating(tag)).expect("accepted");
        fixture.seconds(15);
        end(&mut fixture, Outcome::Succeeded);
        assert_eq!(fixture.finish(), DeployState::Succeeded, "{}", fixture.explained());
        assert_eq!(fixture.writers(), [(release, vec![fixture.data(0).0])]);
    }
}

#[test]
fn old_release_gets_the_volume_back_after_a_failed_migration() {
    let mut fixture = Fixture::with(1, db("1", 1));
    fixture.sim.apply(migrating("2")).expect("accepted");
    fixture.seconds(15);
    end(&mut fixture, Outcome::Failed);
    assert_ne!(fixture.finish(), DeployState::Succeeded);
    assert_eq!(fixture.writers(), [(1, vec![fixture.data(0).0])]);
}

#[test]
fn process_waits_until_the_host_reports_the_end_of_the_run() {
    let mut fixture = Fixture::with(1, db("1", 1));
    let command = start(&fixture, Some(RunVolumes::With));
    fixture.sim.ok(command);
    fixture.seconds(15);
    let run = borrower(&fixture);
    let node = fixture.nodes[0];
    for is_up in [false, true] {
        fixture.sim.machine(node).up = is_up;
        fixture.seconds(40);
        assert_eq!(Vec::from_iter(fixture.sim.state.instances.keys().copied()), [run]);
    }
    end(&mut fixture, Outcome::Succeeded);
    fixture.seconds(15);
    assert_eq!(fixture.ready().len(), 1, "{}", fixture.explained());
}

#[test]
fn command_is_refused_without_a_choice_or_with_several_replicas() {
    let mut fixture = Fixture::with(2, db("1", 2));
    let undecided = start(&fixture, None);
    assert!(matches!(
        fixture.sim.submit(undecided),
        Err(Rejection::Run(RunRefusal::VolumesUndecided { .. }))
    ));
    let with = start(&fixture, Some(RunVolumes::With));
    assert!(matches!(
        fixture.sim.submit(with),
        Err(Rejection::Run(RunRefusal::SeveralReplicas { replicas: 2, .. }))
    ));
}

#[test]
fn command_for_a_stopped_process_is_not_sent_to_an_instance() {
    let mut fixture = Fixture::with(1, db("1", 1));
    fixture.scale(0);
    let undecided = start(&fixture, None);
    assert!(matches!(
        fixture.sim.submit(undecided),
        Err(Rejection::Run(RunRefusal::VolumesOfStoppedUndecided { .. }))
    ));
    let with = start(&fixture, Some(RunVolumes::With));
    fixture.sim.ok(with);
}
