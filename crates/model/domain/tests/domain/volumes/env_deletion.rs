//! Volumes that are deleted with their environment or app.

use super::*;
use holdfast_domain::{AppCommand, volumes::HAS_PROVEN_COPY};

/// The deletion of the fixture's environment as it is now, with the loss of its volumes acknowledged.
fn acknowledged_deletion(fixture: &Fixture) -> Command {
    let shown = Content::of_env(&fixture.sim.state, fixture.env);
    let confirmed = Some(fixture.sim.confirmed(&[HAS_PROVEN_COPY]));
    Command::App(AppCommand::DeleteEnvironment { env: fixture.env, shown, confirmed })
}

#[test]
fn unproven_volume_needs_an_acknowledgement() {
    let mut fixture = Fixture::new();
    let env = fixture.env;
    let app = fixture.sim.state.envs[&env].app;
    assert_rejected!(fixture.sim.delete_env(env), Rejection::Volume(VolumeRefusal::Unproven { .. }));
    assert_rejected!(fixture.sim.delete_app(app), Rejection::Volume(VolumeRefusal::Unproven { .. }));
    let command = acknowledged_deletion(&fixture);
    fixture.sim.ok(command);
    assert!(fixture.sim.state.is_deleted(env));
}

#[test]
fn volume_goes_after_its_instance_and_its_backups_stay() {
    let mut fixture = Fixture::new();
    let data = fixture.data;
    let made = fixture.prove(1);
    let app = fixture.sim.state.envs[&fixture.env].app;
    fixture.sim.delete_app(app).expect("its volume has a proven backup");
    assert_eq!(fixture.volume(data).desired, DesiredVolume::Active, "its instance still runs");
    fixture.seconds(120);
    assert_eq!(fixture.plan(fixture.home).volumes[&data].desired, DesiredVolume::Deleted);
    assert_eq!(fixture.volume(data).last_proven(), Some(&made));
    assert!(fixture.sim.state.volumes_with_expired_backups().is_empty());
}

#[test]
fn confirmation_is_stale_when_a_proof_is_withdrawn() {
    let mut fixture = Fixture::new();
    fixture.prove(1);
    let command = acknowledged_deletion(&fixture);
    let failure = Failure { at: fixture.sim.now, error: "a file differs".into() };
    fixture.report(fixture.data, |report| {
        report.backups[0].proof = None;
        report.verify_failure = Some(failure);
    });
    assert_rejected!(fixture.sim.submit(command), Rejection::Moved { .. });
}
