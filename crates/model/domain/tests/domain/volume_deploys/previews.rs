//! The volumes of previews.

use super::{Fixture, db};
use crate::previews::{delete, preview};
use holdfast_types::{VolumeId, manifest::Manifest, volume::DesiredVolume};

/// `shop/prod` and the preview `shop/pr-1`, each with a volume in use. Returns that of the preview.
fn with_preview() -> (Fixture, VolumeId) {
    let mut fixture = Fixture::with(3, db("1", 1));
    let volume = create(&mut fixture);
    (fixture, volume)
}

fn create(fixture: &mut Fixture) -> VolumeId {
    fixture.sim.ok(preview(&fixture.sim, "pr-1", Manifest { routes: Vec::new(), ..db("1", 1) }));
    fixture.seconds(20);
    fixture.sim.state.volumes.of_env(fixture.sim.env("shop", "pr-1")).next().expect("a volume").0
}

fn deleted(fixture: &Fixture) -> Vec<VolumeId> {
    let all = fixture.sim.state.volumes.all.iter();
    all.filter(|(_, it)| it.desired == DesiredVolume::Deleted).map(|(id, _)| *id).collect()
}

#[test]
fn volume_of_a_preview_is_deleted_after_its_instance() {
    let (mut fixture, volume) = with_preview();
    let node = fixture.sim.state.volumes.all[&volume].node;
    fixture.sim.ok(delete(&fixture.sim, fixture.sim.env("shop", "pr-1")));
    assert!(deleted(&fixture).is_empty(), "its instance still runs");
    assert_ne!(create(&mut fixture), volume, "a preview of the same name starts empty");
    assert_eq!(deleted(&fixture), [volume]);
    assert_eq!(fixture.plan(node).volumes[&volume].desired, DesiredVolume::Deleted);
}

#[test]
fn volume_of_a_preview_does_not_wait_for_an_offline_node() {
    let (mut fixture, volume) = with_preview();
    let node = fixture.sim.state.volumes.all[&volume].node;
    fixture.sim.machine(node).up = false;
    fixture.sim.ok(delete(&fixture.sim, fixture.sim.env("shop", "pr-1")));
    fixture.seconds(40);
    assert_eq!(deleted(&fixture), [volume]);
}
