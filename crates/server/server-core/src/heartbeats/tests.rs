//! What was noted of a node under one leader, after another has adopted it.

use super::*;
use crate::fixtures::{START, clock, empty_lease, envelope, log_with, open_core};
use holdfast_domain::{Actor, Confirmation, Confirmed, Event, state::AdoptedLog};
use holdfast_golden::assert_wording;
use holdfast_os::{Clock, SimClock};
use holdfast_types::{Digest, Epoch, TokenId};

const NODE: NodeId = NodeId::from_u128(7);
const IDENTITY: &str = "new";

fn adopted(upto: u64) -> Event {
    let generation = Generation::new(upto);
    let epoch = Epoch::new(1);
    let confirmed = Confirmed {
        actor: Actor::Token(TokenId::from_u128(1)),
        kind: Confirmation::Person,
        acknowledged: Vec::new(),
        reason: "restored".into(),
        at: START,
    };
    let taken = vec![AdoptedLog { cluster: "old".into(), generation, epoch }];
    Event::ClusterAdopted { cluster: IDENTITY.into(), taken, absent: Vec::new(), confirmed }
}

fn old(generation: u64) -> PlanVersion {
    PlanVersion { cluster: "old".into(), ..PlanVersion::from(Generation::new(generation)) }
}

/// The newest plan of a log.
fn derived(LogRef { state, identity }: LogRef<'_>) -> PlanVersion {
    holdfast_domain::node_plans::plan_version(state, identity, state.generation_of(state.head))
}

fn created() -> Event {
    Event::ClusterCreated { cluster: IDENTITY.into() }
}

fn adopting(upto: u64) -> State {
    let mut state = State::default();
    state.apply(&envelope(EventId::new(1), created()));
    state.apply(&envelope(EventId::new(2), adopted(upto)));
    state
}

#[test]
fn foreign_plan_is_cleared_once_adopted() {
    let mut state = State::default();
    state.apply(&envelope(EventId::new(1), created()));
    let before = LogRef { state: &state, identity: IDENTITY };
    let heartbeats = Heartbeats::new(START);
    heartbeats.record_plan(NODE, NodeRole::Agent, &old(9), before);
    heartbeats.record_plan(NODE, NodeRole::Edge, &old(12), before);
    heartbeats.reset(START);
    assert_eq!(heartbeats.foreign_plan(NODE, before).map(|foreign| foreign.held), Some(old(9)));
    assert_eq!(heartbeats.foreign_plans(before).len(), 2);
    // The edge holds more than was adopted.
    let less = adopting(9);
    let less = LogRef { state: &less, identity: IDENTITY };
    assert_eq!(heartbeats.foreign_plan(NODE, less).map(|foreign| foreign.held), Some(old(12)));
    assert_eq!(heartbeats.foreign_plans(less).len(), 1);
    let all = adopting(12);
    let all = LogRef { state: &all, identity: IDENTITY };
    assert_eq!(heartbeats.foreign_plan(NODE, all), None);
    assert!(heartbeats.foreign_plans(all).is_empty());
    // What its agent reports is still of the other log, until it says that it has come over.
    assert!(heartbeats.is_switching(NODE));
    heartbeats.record_plan(NODE, NodeRole::Agent, &old(9), all);
    assert!(heartbeats.is_switching(NODE));
    let own = derived(all);
    heartbeats.record_plan(NODE, NodeRole::Agent, &own, all);
    assert!(!heartbeats.is_switching(NODE));
}

#[tokio::test]
async fn only_leader_acts_on_recorded_foreign_plans() {
    let log = log_with([created()]).await;
    let (core, _driver) = open_core(log.clone(), clock());
    let state = core.state();
    let log_ref = LogRef { state: &state, identity: IDENTITY };
    core.heartbeats().record_plan(NODE, NodeRole::Agent, &old(9), log_ref);
    assert_wording!("plan of another log", core.foreign_plan_error(NODE).expect("a reason"));
    log.follow(true);
    assert_eq!(core.foreign_plan_error(NODE), None, "what it noted when it led may have been adopted since");
    log.follow(false);
    assert!(core.foreign_plan_error(NODE).is_some(), "it has noted more than the log may say by a number");
}

#[test]
fn heartbeat_age_ignores_wall_clock_changes() {
    let state = adopting(9);
    let log_ref = LogRef { state: &state, identity: IDENTITY };
    let clock = SimClock::new(START);
    let heartbeats = Heartbeats::new(START);
    let tick = || heartbeats.keep_ages(clock.now(), clock.steady());
    tick();
    heartbeats.record_lease(NODE, &empty_lease(NodeRole::Edge), clock.now(), log_ref);
    let second = DurationMs::from_secs(1);
    let day = DurationMs::from_secs(24 * 3600);
    for to in [clock.now().plus(day), START.minus(day), Timestamp::ZERO.plus(day), START] {
        let age = || {
            let seen = heartbeats.snapshot();
            let role = seen.nodes[&NODE].edge.clone().expect("it was heard");
            (clock.now().since(role.last), clock.now().since(seen.since))
        };
        tick();
        let before = age();
        clock.set(to);
        clock.advance(second);
        tick();
        let older = |age: DurationMs| DurationMs::from_ms(age.as_ms() + 1000);
        assert_eq!(age(), (older(before.0), older(before.1)), "set to {to}");
    }
}

#[test]
fn server_is_lost_if_it_fell_silent_around_the_change_of_the_leader() {
    let since = Timestamp::from_ms(1_000_000);
    let heartbeats = Heartbeats::new(since);
    // Server 1 answers, server 2 was the leader, and server 3 was gone long before.
    let silences = [(1, 0), (2, 9), (3, 60)];
    let silences = silences.map(|(id, seconds)| (NodeId::from_u128(id), DurationMs::from_secs(seconds)));
    heartbeats.set_server_silences(&silences.into(), since.plus(DurationMs::from_secs(8)));
    assert_eq!(heartbeats.snapshot().lost_servers, BTreeSet::from([NodeId::from_u128(2)]));
    heartbeats.reset(since);
    assert!(heartbeats.snapshot().lost_servers.is_empty());
}

#[test]
fn edge_confirms_instance_sources_by_their_digest() {
    let state = State::default();
    let heartbeats = Heartbeats::new(START);
    let confirms = |digest: Option<&Digest>| {
        let lease = Lease { instance_sources_digest: digest.cloned(), ..empty_lease(NodeRole::Edge) };
        heartbeats.record_lease(NODE, &lease, START, LogRef { state: &state, identity: IDENTITY });
        heartbeats.snapshot().nodes[&NODE].edge.as_ref().expect("a lease").instance_sources.is_some()
    };
    let current = heartbeats.instance_sources(&state).digest(&BTreeSet::new());
    let outdated = Digest::from_sha256([7; 32]);
    assert!(!confirms(Some(&outdated)));
    assert!(confirms(Some(&current)));
    assert!(confirms(Some(&outdated)), "it still has the earlier list");
    assert!(!confirms(None), "it has restarted, perhaps without its files");
}
