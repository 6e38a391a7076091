//! How the verdicts of requests are remembered and forgotten.

use holdfast_domain::{
    Actor, Verdict,
    internals::{insert_request, move_horizon},
    state::{Decided, Requests},
};
use holdfast_types::{EventId, RequestId, Timestamp, TokenId};

const NOW: u64 = 1_800_000_000_000;

fn token_actor(nth: u128) -> Actor {
    Actor::Token(TokenId::from_u128(nth))
}

fn id(ms: u64, nth: u128) -> RequestId {
    RequestId::from_parts(Timestamp::from_ms(NOW + ms), nth)
}

fn insert(requests: &mut Requests, request: RequestId, principal: Actor) {
    let verdict = Verdict::Voided;
    let at = request.time();
    insert_request(
        requests,
        request,
        Decided { principal, body: [7; 32], verdict, event: EventId::new(1), at },
    );
}

#[test]
fn horizon_for_limit_evicts_only_older_requests() {
    let mut requests = Requests::default();
    // Five of each millisecond, in no order.
    for nth in 0..100 {
        insert(&mut requests, id((nth * 37) % 100 / 5, nth.into()), token_actor(1));
    }
    assert_eq!(requests.horizon_for(100), None);
    let to = requests.horizon_for(43).expect("there are more");
    assert_eq!(to, Timestamp::from_ms(NOW + 12));
    move_horizon(&mut requests, to);
    assert_eq!((requests.len(), requests.count(token_actor(1))), (40, 40));
    assert!(requests.may_have_forgotten(id(11, 3)) && !requests.may_have_forgotten(id(12, 3)));
}

#[test]
fn throttles_only_actors_that_fill_request_cache() {
    let mut requests = Requests::default();
    for nth in 0..10 {
        insert(&mut requests, id(nth, 1), token_actor(if nth < 8 { 1 } else { 2 }));
    }
    let waits = |nth, max| requests.are_crowded_by(token_actor(nth), max);
    assert!(!waits(1, 11) && waits(1, 10), "from so many on");
    assert!(!waits(2, 10) && !waits(3, 10), "one with less than its share, and one that is new");
}

/// Snapshots do not depend on the in-memory form.
#[test]
fn snapshot_format_is_independent_of_memory_layout() {
    #[derive(serde::Serialize)]
    struct Stored {
        decided: Vec<(RequestId, Decided)>,
        per_principal: Vec<(Actor, u64)>,
        horizon: Timestamp,
        forgotten: Timestamp,
    }
    let mut requests = Requests::default();
    (0..3).for_each(|nth| insert(&mut requests, id(nth, 1), token_actor(1)));
    let decided = |nth| (id(nth, 1), requests.get(id(nth, 1)).expect("remembered"));
    let stored = Stored {
        decided: (0..3).map(decided).collect(),
        per_principal: vec![(token_actor(1), 3)],
        horizon: Timestamp::ZERO,
        forgotten: Timestamp::ZERO,
    };
    let bytes = postcard::to_vec(&stored).expect("plain data");
    assert_eq!(postcard::to_vec(&requests).expect("plain data"), bytes);
    assert_eq!(postcard::from_bytes::<Requests>(&bytes).expect("as it was written"), requests);
}
