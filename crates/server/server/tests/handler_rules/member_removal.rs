//! Which voters remain when a member is removed.

use holdfast_domain::{State, state::MemberState};
use holdfast_resources_cluster::cluster::remove::remaining_voters;
use holdfast_types::{EventId, NodeId};
use std::collections::BTreeSet;

#[test]
fn remaining_voters_exclude_leaving_members() {
    let id = NodeId::from_u128;
    let member = |removed: Option<u64>| MemberState {
        name: "a".parse().expect("a name"),
        peer: String::new(),
        api: String::new(),
        votes: true,
        admitted: EventId::new(1),
        removed: removed.map(EventId::new),
        sequence: 1,
    };
    let mut state = State::default();
    for (number, removed) in [(1, None), (2, None), (3, Some(9)), (4, None)] {
        state.members.insert(id(number), member(removed));
    }
    let voters = BTreeSet::from([id(1), id(2), id(3), id(4)]);
    assert_eq!(remaining_voters(id(1), &voters, &state), [id(2), id(4)], "the third is on its way out");
    assert_eq!(remaining_voters(id(9), &voters, &state), [id(1), id(2), id(4)]);
}
