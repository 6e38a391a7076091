//! Setting the log's time back after a wrong clock: nothing stalls for the duration of the skew, and no
//! request runs twice.

use crate::sim_cluster::{SimCluster, manifest};
use holdfast_domain::{
    Actor, ClusterCommand, Command, Event, Handled, RequestCommand, Role, SpentRequests, plan::garbage,
    state::DeployState,
};
use holdfast_types::{DurationMs, RequestId, Timestamp, TokenId, limits};
use proptest::prelude::*;
use std::collections::BTreeSet;

const DAY: DurationMs = DurationMs::from_secs(24 * 3600);
const HOURS: DurationMs = DurationMs::from_secs(8 * 3600);

fn token(sim: &mut SimCluster, hash: u8, life: DurationMs) -> TokenId {
    sim.create_token(hash, Role::Owner, Some(sim.now.plus(life)))
}

#[test]
fn clock_correction_resets_deadlines_from_wrong_clock() {
    let mut sim = SimCluster::new();
    sim.add_agent("n1", 512);
    let before = token(&mut sim, 8, HOURS);
    let ended = token(&mut sim, 7, DurationMs::from_secs(1));
    sim.wait(DurationMs::from_secs(60));
    let right = sim.now;
    sim.now = right.plus(DAY).plus(DAY);
    let late = token(&mut sim, 9, HOURS);
    sim.apply(manifest("shop", "1", &[("web", 1, 32)], None)).expect("accepted");
    sim.run(60);
    let env = sim.env("shop", "prod");
    assert!(sim.state.instances_of(env).count() > 0 && sim.state.at > right.plus(DAY));

    let correct = |to| Command::Cluster(ClusterCommand::CorrectClock { to, spent: SpentRequests::default() });
    assert_eq!(sim.ok(correct(sim.state.at)), []);
    let handled = sim.submit_as(Actor::Token(before), &correct(right), None, None);
    assert!(
        matches!(&handled, Handled::Decided { events, .. } if events.is_empty())
            || matches!(handled, Handled::Rejected(_))
    );
    sim.now = right;
    let events = sim.ok(correct(right));
    assert!(matches!(events[..], [Event::ClockCorrected { to, .. }] if to == right), "{events:?}");
    assert_eq!(sim.ok(correct(right)), [], "once is enough");

    let state = &sim.state;
    assert_eq!(state.at, right);
    let expires = |token| state.tokens[&token].expires;
    assert_eq!(expires(late), Some(right.plus(HOURS)), "it keeps its lifetime");
    assert!(expires(before).expect("an end") < right.plus(HOURS) && state.tokens[&before].lives(right));
    assert!(!state.tokens[&ended].lives(right));
    for deploy in state.deploys.values() {
        assert!(
            deploy.started <= right && deploy.deadline <= right.plus(limits::DEPLOY_DEADLINE),
            "{deploy:?}"
        );
    }
    for (_, instance) in state.instances_of(env) {
        assert!(instance.since <= right && instance.allocated <= right, "{instance:?}");
    }
    // What comes next is decided at once.
    sim.observed.since = right;
    sim.apply(manifest("shop", "2", &[("web", 1, 32)], None)).expect("accepted");
    sim.run(60);
    let latest = sim.latest_deploy(env);
    assert_eq!(sim.state.deploys[&latest].state, DeployState::Succeeded);
}

/// Found by the simulator: the cluster refused every request until its clocks had reached the horizon.
#[test]
fn horizon_planned_before_clock_correction_is_ignored() {
    let mut sim = SimCluster::new();
    let right = sim.now;
    let write = |sim: &mut SimCluster, nth| {
        let void = Command::Request(RequestCommand::Void { request: RequestId::from_parts(sim.now, nth) });
        sim.submit_as(Actor::System, &void, None, None)
    };
    sim.now = right.plus(DAY).plus(DAY);
    write(&mut sim, 1);
    let planned = garbage(&sim.state, sim.now).pop().expect("the horizon lags");
    sim.now = right;
    sim.ok(Command::Cluster(ClusterCommand::CorrectClock { to: right, spent: SpentRequests::default() }));

    assert_eq!(sim.ok(planned.command), []);
    let written = write(&mut sim, 2);
    assert!(matches!(written, Handled::Decided { outcome: Ok(_), .. }), "{written:?}");
}

#[derive(Clone, Debug)]
enum Step {
    /// A request created this long after the start, by the client's clock.
    Request(u8),
    /// Drops all but this many stored outcomes.
    Forget(u8),
    /// The server's clock is ahead from now on.
    Ahead,
    /// Corrects the clock and the log's time. True if the scan for dropped request ids is up to date.
    Correct(bool),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..60u8).prop_map(Step::Request),
        2 => (0..8u8).prop_map(Step::Forget),
        1 => Just(Step::Ahead),
        1 => any::<bool>().prop_map(Step::Correct),
    ]
}

proptest! {
    #[test]
    fn request_runs_once_across_clock_rollbacks(all in prop::collection::vec(step(), 1..120)) {
        let mut sim = SimCluster::new();
        let actor = Actor::Token(TokenId::from_u128(1));
        let first = sim.now;
        let second = DurationMs::from_secs(1);
        let mut right = first;
        let mut over = BTreeSet::new();
        let id = |nth: u8| RequestId::from_parts(first.plus(DurationMs::from_secs(u64::from(nth))), 1);
        for step in all {
            sim.now = sim.now.plus(second);
            right = right.plus(second);
            match step {
                Step::Request(nth) => {
                    let void = Command::Request(RequestCommand::Void { request: RequestId::from_parts(sim.now, 1 << 40) });
                    let handled = sim.submit_as(actor, &void, Some((id(nth), [1; 32])), None);
                    prop_assert!(!matches!(handled, Handled::Decided { .. }) || over.insert(id(nth)), "{nth} ran twice");
                }
                Step::Forget(left) => {
                    if let Some(to) = sim.state.requests.horizon_for(left.into()) {
                        sim.now = sim.now.max(to);
                        sim.ok(Command::Request(RequestCommand::MoveHorizon { to }));
                    }
                }
                Step::Ahead => sim.now = sim.now.max(right.plus(DurationMs::from_secs(30))),
                Step::Correct(is_looked_for) => {
                    let requests = &sim.state.requests;
                    let forgotten = |id: &&RequestId| id.time() >= right && requests.get(**id).is_none();
                    let ids = over.iter().filter(forgotten).copied().collect();
                    let horizon = if is_looked_for { requests.horizon() } else { Timestamp::from_ms(1) };
                    let spent = SpentRequests { ids, since: right, horizon };
                    let is_ahead = sim.state.at > right.plus(limits::CLOCK_SKEW_MAX);
                    sim.now = right;
                    let correct = Command::Cluster(ClusterCommand::CorrectClock { to: right, spent });
                    sim.submit_as(Actor::System, &correct, None, None);
                    if is_ahead && sim.state.at == right {
                        prop_assert!(sim.state.requests.horizon() <= right, "fresh requests wait for nothing");
                    } else {
                        prop_assert!(!is_ahead || !is_looked_for, "only an outdated scan is refused");
                    }
                    sim.now = sim.now.max(sim.state.at);
                }
            }
        }
    }
}
