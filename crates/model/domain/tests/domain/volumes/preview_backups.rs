//! The backups of a preview expire with it.

use super::*;
use crate::previews::{delete, preview};
use holdfast_domain::{
    SPENT_VOLUMES_KEPT,
    volumes::{Restore, Source},
};

impl Fixture {
    /// Creates the preview `pr-1` with a volume on the node `other` that has a proven backup. Production has one too.
    fn backed_up_preview(&mut self) -> (EnvId, VolumeId) {
        self.prove(1);
        self.sim.ok(preview(&self.sim, "pr-1", bare()));
        let prod = self.env;
        let env = self.sim.env("shop", "pr-1");
        self.env = env;
        let volume = self.create("data", 64, Some(self.other)).expect("created");
        self.env = prod;
        self.ready(volume);
        let made = Backup { repository: format!("/store/{volume}"), ..proven(2, self.sim.now) };
        self.report(volume, |report| report.backups.push(made));
        (env, volume)
    }

    fn expired(&self) -> Vec<VolumeId> {
        self.sim.state.volumes_with_expired_backups().into_iter().map(|(id, _)| id).collect()
    }

    /// Does what the leader does before and after it removes the repositories.
    fn remove_backups(&mut self, volume: VolumeId) {
        let was_gone = self.volume(volume).is_gone();
        self.send(VolumeCommand::ExpireBackups { volume }).expect("expired");
        self.send(VolumeCommand::RecordRemoval { volume, was_gone }).expect("noted");
    }
}

#[test]
fn backups_of_a_preview_do_not_wait_for_its_node() {
    let mut fixture = Fixture::new();
    let (env, volume) = fixture.backed_up_preview();
    assert!(fixture.expired().is_empty());
    fixture.sim.ok(delete(&fixture.sim, env));
    assert_eq!(fixture.expired(), [volume]);
    fixture.remove_backups(volume);
    assert!(fixture.expired().is_empty() && fixture.volume(volume).report.backups.is_empty());

    // The node may have written to the store until now.
    fixture.report(volume, |report| report.condition = Condition::Deleted);
    assert_eq!(fixture.expired(), [volume]);
    fixture.remove_backups(volume);
    assert!(fixture.expired().is_empty());
    let of_prod = VolumeCommand::ExpireBackups { volume: fixture.data };
    assert_rejected!(fixture.send(of_prod), Rejection::LifeCycle { .. });
}

#[test]
fn backups_of_a_preview_stay_while_a_restored_volume_needs_them() {
    let mut fixture = Fixture::new();
    let (env, volume) = fixture.backed_up_preview();
    let restore = Restore {
        env: fixture.env,
        name: name("copy"),
        replica: 0,
        of: Some(volume),
        from: Source::Default,
        to: Some(fixture.home),
        size: None,
    };
    let rooms = fixture.rooms();
    let shown = restore.plan(&fixture.sim.state, &rooms).expect("allowed").content;
    let confirmed = fixture.sim.confirmed(&[]);
    fixture.send(VolumeCommand::Restore { restore, rooms, shown, confirmed }).expect("started");
    let copy = fixture.sim.state.volumes.named(fixture.env, &name("copy"), 0).expect("it has the name").0;
    fixture.sim.ok(delete(&fixture.sim, env));
    assert_rejected!(fixture.send(VolumeCommand::ExpireBackups { volume }), Rejection::LifeCycle { .. });
    fixture.ready(copy);
    assert!(fixture.expired().is_empty(), "that backup is its only proven copy");
    let own = proven(3, fixture.sim.now);
    fixture.report(copy, |report| report.backups.push(own));
    assert_eq!(fixture.expired(), [volume]);
}

#[test]
fn rehearsal_removes_no_backups_of_previews() {
    let mut fixture = Fixture::new();
    let (env, _) = fixture.backed_up_preview();
    fixture.sim.ok(Command::Volume(VolumeCommand::Rehearse { of: "running".into() }));
    fixture.sim.ok(delete(&fixture.sim, env));
    assert!(fixture.expired().is_empty());
}

#[test]
fn volumes_of_old_previews_are_forgotten_after_their_backups() {
    let mut fixture = Fixture::new();
    let (env, backed_up) = fixture.backed_up_preview();
    fixture.sim.ok(delete(&fixture.sim, env));
    fixture.report(backed_up, |report| report.condition = Condition::Deleted);
    let prod = fixture.env;
    let mut spent = Vec::new();
    for _ in 0..SPENT_VOLUMES_KEPT + 3 {
        fixture.seconds(1);
        fixture.sim.ok(preview(&fixture.sim, "pr-2", bare()));
        fixture.env = fixture.sim.env("shop", "pr-2");
        let volume = fixture.create("data", 64, Some(fixture.other)).expect("created");
        fixture.ready(volume);
        fixture.sim.ok(delete(&fixture.sim, fixture.env));
        fixture.env = prod;
        fixture.report(volume, |report| report.condition = Condition::Deleted);
        fixture.remove_backups(volume);
        spent.push(volume);
    }
    let is_known = |id: &VolumeId| fixture.sim.state.volumes.get(*id).is_some();
    let kept: Vec<VolumeId> = spent.iter().copied().filter(is_known).collect();
    assert_eq!(kept, &spent[2..]);
    assert!(is_known(&backed_up), "its repositories are still in the store");
}
