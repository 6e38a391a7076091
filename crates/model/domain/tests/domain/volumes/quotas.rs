//! The quota for volume space.

use super::*;
use crate::{
    quotas::{MIB, set, used},
    sim_cluster::scale,
};
use holdfast_domain::quotas::QuotaRefusal;
use holdfast_domain::volumes::Source;
use holdfast_types::quota::Resource::{Instances, Memory, VolumeSpace};

#[test]
fn quota_counts_volumes_replicas_and_snapshots() {
    let mut fixture = Fixture::new();
    set(&mut fixture.sim, VolumeSpace, 128 * MIB);
    assert_refused!(fixture.create("more", 65, None), "new volume over the quota", "128Mi", "64Mi", "129Mi");
    assert_refused!(fixture.grow(129), "growth over the quota", "128Mi", "64Mi", "129Mi");
    let mut larger = database();
    larger.volumes[0].size = mib(129);
    assert_refused!(fixture.sim.apply(larger), "manifest over the quota", "128Mi", "64Mi", "129Mi");
    let mut scalable = database();
    scalable.volumes[0].per_replica = true;
    fixture.sim.apply(scalable).expect("accepted");
    fixture.seconds(5);
    assert_rejected!(fixture.sim.submit(scale(fixture.env, "db", 3)), Rejection::Quota(QuotaRefusal::Exceeded { needed, .. }) if needed == 192 * MIB);
    let mut scaled = fixture.sim.clone();
    fixture.request(Task::Snapshot).expect("within the quota");
    assert_rejected!(fixture.request(Task::Snapshot), Rejection::Quota(QuotaRefusal::Exceeded { needed, .. }) if needed == 192 * MIB);

    // The planner creates what was accepted, and a detached volume still counts.
    scaled.ok(scale(fixture.env, "db", 2));
    fixture.sim = scaled;
    fixture.seconds(5);
    fixture.sim.ok(scale(fixture.env, "db", 0));
    assert_eq!(used(&fixture.sim, VolumeSpace), 128 * MIB);
}

#[test]
fn hand_over_and_one_restore_work_at_the_quota() {
    let mut fixture = Fixture::new();
    for (resource, limit) in [(VolumeSpace, 64 * MIB), (Memory, 64 * MIB), (Instances, 1)] {
        set(&mut fixture.sim, resource, limit);
    }
    let mut next = database();
    next.volumes[0].path = Some("/var/data".into());
    fixture.deploy(next);
    fixture.prove(1);
    let old = fixture.data;
    let other = fixture.other;
    fixture.try_restore_from(Source::Default, Some(other)).expect("a move");
    let new = fixture.sim.state.volumes.replacement(old).expect("started").0;
    fixture.ready(new);
    fixture.seconds(10);
    assert_rejected!(fixture.try_restore_from(Source::Default, None), Rejection::Quota(QuotaRefusal::Exceeded { used, needed, .. }) if (used, needed) == (128 * MIB, 192 * MIB));
    fixture.delete(old, true).expect("deleted");
    fixture.try_restore_from(Source::Default, None).expect("the fenced copy is gone");
}
