//! Volumes whose size nobody has stated.

use super::*;
use crate::previews::preview;
use holdfast_domain::{Feature, quotas::QuotaCommand};
use holdfast_types::quota::Resource;

/// `data` starts with 100 MiB.
fn growing() -> Manifest {
    let mut app = db("1", 1);
    app.volumes[0].grows = true;
    app
}

/// Reports this usage of the only volume, and returns its size in MiB after the planner and the agent have run.
fn size_after(fixture: &mut Fixture, usage: Usage) -> u64 {
    let (&id, volume) = fixture.sim.state.volumes.all.iter().next().expect("a volume");
    let node = volume.node;
    fixture.lease();
    let volumes = fixture.sim.agent_status(node).volumes.as_mut().expect("it has volumes");
    Arc::make_mut(volumes).usage.insert(id, usage);

    for step in plan::volume_growth(&fixture.sim.state, &fixture.sim.observed, fixture.sim.now) {
        fixture.sim.step(step);
    }
    fixture.seconds(1);
    fixture.sim.state.volumes.all[&id].size.bytes() >> 20
}

fn used(used: u64, free: u64) -> Usage {
    Usage { used: mib(used), free: mib(free), ..Usage::default() }
}

#[test]
fn grows_at_half_full_up_to_half_of_the_disk() {
    let mut fixture = Fixture::with(1, growing());
    let instances = fixture.ready();
    assert_eq!(size_after(&mut fixture, used(45, 50)), 100);
    assert_eq!(size_after(&mut fixture, used(90, 5)), 200);
    assert_eq!(size_after(&mut fixture, used(90, 5)), 200, "that lease is from before the growth");
    assert_eq!(size_after(&mut fixture, used(150, 40)), 400);
    assert_eq!(size_after(&mut fixture, used(350, 30)), 500, "the pool has 1000 MiB");
    assert_eq!(size_after(&mut fixture, used(480, 0)), 500);
    assert_eq!((fixture.ready(), fixture.explained()), (instances, String::new()));
}

#[test]
fn grows_once_for_its_inodes() {
    let mut fixture = Fixture::with(1, growing());
    let usage = Usage { inodes_used: 80, inodes_free: 20, ..used(10, 85) };
    assert_eq!(size_after(&mut fixture, usage.clone()), 200);
    assert_eq!(size_after(&mut fixture, usage), 200);
}

#[test]
fn grows_within_the_quota_with_its_snapshots() {
    let mut fixture = Fixture::with(1, growing());
    let limits = [(Resource::VolumeSpace, Some(mib(300).bytes()))].into();
    fixture.sim.ok(Command::Quota(QuotaCommand { org: fixture.sim.org, app: None, limits }));
    let task = holdfast_types::volume::Task::Snapshot;
    fixture.sim.ok(Command::Volume(VolumeCommand::Request { volume: fixture.data(0).0, task }));

    assert_eq!(size_after(&mut fixture, used(90, 5)), 150);
    assert_eq!(size_after(&mut fixture, used(140, 0)), 150);
}

#[test]
fn stated_sizes_and_previews_do_not_grow() {
    assert_eq!(size_after(&mut Fixture::with(1, db("1", 1)), used(90, 5)), 100);

    let mut fixture = Fixture::new(1);
    fixture.sim.ok(preview(&fixture.sim, "pr-1", growing()));
    fixture.seconds(20);
    assert_eq!(size_after(&mut fixture, used(90, 5)), 100);
}

#[test]
fn size_from_before_finalising_counts_as_stated() {
    let mut fixture = Fixture::new(1);
    let newest_format = fixture.sim.state.format;
    fixture.sim.state.format = Feature::V1_1.format() as _;
    assert_eq!(fixture.deploy(growing()), DeployState::Succeeded);
    fixture.sim.state.format = newest_format;
    assert_eq!(size_after(&mut fixture, used(90, 5)), 100);

    let instances = fixture.ready();
    assert_eq!((fixture.deploy(growing()), fixture.ready()), (DeployState::Succeeded, instances));
    assert_eq!(size_after(&mut fixture, used(90, 5)), 200);
}

#[test]
fn starting_size_may_be_below_what_is_used() {
    let mut fixture = Fixture::with(1, db("1", 1));
    let mut app = growing();
    app.volumes[0].size = mib(16);
    assert_eq!(fixture.refusal(&app), "");
}

#[test]
fn growth_that_waits_for_a_restart_is_no_fault() {
    let mut fixture = Fixture::with(1, growing());
    let (volume, _) = fixture.data(0);
    let rooms = Rooms::of(&fixture.sim.observed);
    fixture.sim.ok(Command::Volume(VolumeCommand::Grow { volume, size: mib(200), rooms }));
    fixture.report(volume, |report| report.grow_error = Some("it is in use".to_owned()));
    assert_eq!(fixture.explained(), "");
}
