//! New memory caps for processes with volumes.

use super::{Fixture, db, mib};
use crate::memory_caps::{fit, on_jvm, set, with_defaults};

#[track_caller]
fn assert_settles_at(fixture: &mut Fixture, cap_mib: u64) {
    fixture.seconds(60);
    let state = &fixture.sim.state;
    assert_eq!(state.nodes[&fixture.nodes[0]].used, mib(cap_mib), "{}", fixture.explained());
    assert_eq!((state.instances.len(), fixture.ready().len()), (1, 1));
}

#[test]
fn database_gets_its_cap_by_a_hand_over_on_a_full_host() {
    let mut fixture = Fixture::with(1, on_jvm(with_defaults(db("1", 1))));
    fixture.sim.ok(fit(fixture.env(), "db", 400));
    assert_settles_at(&mut fixture, 400);
    fixture.sim.ok(set(fixture.env(), "db", Some(1024)));
    assert_settles_at(&mut fixture, 1024);
}

#[test]
fn cap_may_change_at_any_moment_of_a_hand_over() {
    for seconds in 0..8 {
        for last in [300, 500, 800] {
            let mut fixture = Fixture::with(1, on_jvm(db("1", 1)));
            fixture.sim.ok(set(fixture.env(), "db", Some(400)));
            fixture.seconds(seconds);
            fixture.sim.ok(set(fixture.env(), "db", Some(last)));
            assert_settles_at(&mut fixture, last);
        }
        for cap in [300, 1000] {
            let mut fixture = Fixture::with(1, db("1", 1));
            fixture.sim.apply(db("2", 1)).expect("accepted");
            fixture.seconds(seconds);
            fixture.sim.ok(set(fixture.env(), "db", Some(cap)));
            assert_settles_at(&mut fixture, cap);
        }
    }
}
