//! `request_runs_once`: a request takes effect at most once, despite retries and late arrivals.

use crate::sim_cluster::{SimCluster, manifest, name, scale};
use holdfast_domain::{
    AccessCommand, Actor, Command, Context, Done, Envelope, Event, Handled, Rejection, RequestCommand, Role,
    TokenCommand, Verdict,
    plan::{Step, garbage},
};
use holdfast_golden::assert_wording;
use holdfast_types::{DurationMs, EnvId, RequestId, RoleScope, Timestamp, TokenId, limits};
use proptest::prelude::*;

const CALLER: Actor = Actor::Token(TokenId::from_u128(1));

fn sim() -> (SimCluster, EnvId) {
    let mut sim = SimCluster::new();
    sim.add_agent("n1", 512);
    sim.apply(manifest("shop", "1", &[("web", 1, 32)], None)).expect("accepted");
    let env = sim.env("shop", "prod");
    (sim, env)
}

fn send(sim: &mut SimCluster, id: RequestId, body: u8, command: &Command) -> Handled {
    sim.submit_as(CALLER, command, Some((id, [body; 32])), None)
}

fn executed(handled: &Handled) -> Done {
    match handled {
        Handled::Decided { outcome: Ok(done), .. } => done.clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn repeated_request_returns_original_result() {
    let (mut sim, env) = sim();
    let id = RequestId::from_parts(sim.now, 1);
    let done = executed(&send(&mut sim, id, 1, &scale(env, "web", 3)));
    let head = sim.state.head;
    assert_eq!(sim.state.envs[&env].scale[&name("web")], 3);
    sim.ok(scale(env, "web", 5));
    match send(&mut sim, id, 1, &scale(env, "web", 3)) {
        Handled::Repeated(decided) => {
            assert_eq!(decided.verdict, Verdict::Executed(done));
            assert_eq!(decided.event, head);
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(sim.state.envs[&env].scale[&name("web")], 5, "it did not run again");
}

#[test]
fn verdict_stays_small_however_long_the_answer_is() {
    let (mut sim, _) = sim();
    let holder = Actor::Token(sim.create_token(9, Role::Viewer, None));
    let on = vec![RoleScope::Cluster; 500];
    let grant = Command::Access(AccessCommand::Grant { holder, role: Some(Role::Viewer), on });
    let id = RequestId::from_parts(sim.now, 1);
    let answer = executed(&send(&mut sim, id, 1, &grant)).summary;
    let Verdict::Executed(stored) = sim.state.requests.get(id).expect("stored").verdict else {
        panic!("refused")
    };
    assert_eq!(stored.summary, format!("{}…", &answer[..1021]));
}

#[test]
fn a_refusal_and_a_no_op_are_remembered_too() {
    let (mut sim, env) = sim();
    let refused = RequestId::from_parts(sim.now, 1);
    let bad = scale(env, "cron", 1);
    let first = send(&mut sim, refused, 1, &bad);
    assert!(matches!(first, Handled::Decided { outcome: Err(Rejection::NoSuchProcess { .. }), .. }));
    let Handled::Repeated(decided) = send(&mut sim, refused, 1, &bad) else { panic!("not repeated") };
    let Verdict::Refused { code, text, .. } = &decided.verdict else { panic!("{decided:?}") };
    assert_eq!(code, "no_such_process");
    assert_wording!("unknown process", text);
    let idle = RequestId::from_parts(sim.now, 2);
    let done = executed(&send(&mut sim, idle, 2, &scale(env, "web", 1)));
    assert_eq!(done.summary, "web is already at 1");
    assert!(matches!(send(&mut sim, idle, 2, &scale(env, "web", 1)), Handled::Repeated(_)));
}

#[test]
fn rejects_reused_id_with_different_body_or_actor() {
    let (mut sim, env) = sim();
    let id = RequestId::from_parts(sim.now, 1);
    executed(&send(&mut sim, id, 1, &scale(env, "web", 3)));
    let head = sim.state.head;
    let other_body = send(&mut sim, id, 2, &scale(env, "web", 4));
    assert_eq!(other_body, Handled::Rejected(Rejection::RequestReused(id)));
    let other = Actor::Token(TokenId::from_u128(2));
    let other_caller = sim.submit_as(other, &scale(env, "web", 3), Some((id, [1; 32])), None);
    assert_eq!(other_caller, Handled::Rejected(Rejection::RequestReused(id)));
    assert_eq!(sim.state.head, head, "nothing was written");
}

#[test]
fn a_voided_request_stays_voided() {
    let (mut sim, env) = sim();
    let id = RequestId::from_parts(sim.now, 1);
    let voiding = RequestId::from_parts(sim.now, 2);
    executed(&send(&mut sim, voiding, 9, &Command::Request(RequestCommand::Void { request: id })));
    for body in [1, 2] {
        let late = send(&mut sim, id, body, &scale(env, "web", 3));
        assert_eq!(late, Handled::Rejected(Rejection::Voided(id)));
    }
    assert_eq!(sim.state.wanted(&sim.state.envs[&env])[&name("web")], 1);
    let again = sim.ok(Command::Request(RequestCommand::Void { request: id }));
    assert!(again.is_empty(), "voiding twice is voiding once");
}

#[test]
fn cannot_void_executed_request_or_self() {
    let (mut sim, env) = sim();
    let id = RequestId::from_parts(sim.now, 1);
    executed(&send(&mut sim, id, 1, &scale(env, "web", 3)));
    let late = sim.submit(Command::Request(RequestCommand::Void { request: id })).expect_err("it ran");
    assert!(matches!(late, Rejection::LifeCycle { .. }), "{late:?}");
    let own = RequestId::from_parts(sim.now, 2);
    let handled = send(&mut sim, own, 1, &Command::Request(RequestCommand::Void { request: own }));
    assert!(
        matches!(handled, Handled::Decided { outcome: Err(Rejection::RequestReused(_)), .. }),
        "{handled:?}"
    );
}

#[test]
fn horizon_is_monotonic_and_eviction_never_reexecutes() {
    let (mut sim, env) = sim();
    let id = RequestId::from_parts(sim.now, 1);
    executed(&send(&mut sim, id, 1, &scale(env, "web", 3)));
    sim.wait(limits::REQUEST_ID_TTL);
    sim.wait(DurationMs::from_secs(1200));
    let step = garbage(&sim.state, sim.now).pop().expect("the horizon lags");
    sim.step(step);
    assert!(sim.state.requests.get(id).is_none(), "the verdict is forgotten");
    assert_eq!(sim.state.requests.count(CALLER), 0);
    assert!(garbage(&sim.state, sim.now).is_empty(), "not again at once");
    let horizon = sim.state.requests.horizon();
    let late = send(&mut sim, id, 1, &scale(env, "web", 3));
    assert!(matches!(late, Handled::Rejected(Rejection::RequestExpired { .. })), "{late:?}");
    assert!(sim.ok(Command::Request(RequestCommand::MoveHorizon { to: Timestamp::ZERO })).is_empty());
    assert_eq!(sim.state.requests.horizon(), horizon);
    let ahead =
        RequestId::from_parts(sim.now.plus(limits::REQUEST_ID_SKEW_MAX).plus(DurationMs::from_ms(1)), 1);
    let early = send(&mut sim, ahead, 1, &scale(env, "web", 3));
    assert!(matches!(early, Handled::Rejected(Rejection::RequestAhead { .. })), "{early:?}");
}

/// A token writes 200 times per second until the outcome table is full.
#[test]
fn sustained_writes_are_accepted_and_never_reexecuted() {
    let (mut sim, env) = sim();
    let first = sim.now;
    let spacing = 5;
    let id = |nth: u64| RequestId::from_parts(first.plus(DurationMs::from_ms(nth * spacing)), 1);
    let last = holdfast_domain::VERDICTS as u64;
    for nth in 0..=last {
        let principal = CALLER;
        let body = [1; 32];
        let verdict = Verdict::Executed(Done { summary: "written".into(), ..Done::default() });
        let event = Event::RequestDecided { request: id(nth), principal, body, verdict };
        let at = id(nth).time();
        let request = Some(id(nth));
        let envelope = Envelope { at, actor: CALLER, request, ..sim.envelope(event) };
        sim.state.apply(&envelope);
    }
    // Outcomes are kept for the minimum retention time, even if the table is full.
    let soon = first.plus(limits::VERDICT_RETENTION_MIN);
    let Some(Step { command: Command::Request(RequestCommand::MoveHorizon { to }), .. }) =
        garbage(&sim.state, soon).pop()
    else {
        panic!("it is full")
    };
    assert_eq!(to, first);
    sim.now = id(last).time();
    let step = garbage(&sim.state, sim.now).pop().expect("it is full");
    let Command::Request(RequestCommand::MoveHorizon { to }) = step.command else { panic!("{step:?}") };
    let moved = sim.envelope(Event::RequestHorizonMoved { to });
    sim.state.apply(&moved);
    assert_eq!(sim.state.requests.len(), holdfast_domain::VERDICTS / 10 * 9);
    assert_eq!(garbage(&sim.state, sim.now), [], "there is room for a while");
    // At this rate, a lost response can be recovered for 37 minutes.
    assert!(sim.now.since(to) > DurationMs::from_secs(37 * 60));
    let send = |nth: u64| {
        let request = Some((id(nth), [1; 32]));
        let context = Context { now: sim.now, actor: CALLER, judged: None, request, cause: None, random: 1 };
        holdfast_domain::handle(&sim.state, &scale(env, "web", 2), &context)
    };
    let forgotten = last - holdfast_domain::VERDICTS as u64 / 10 * 9;
    let late = send(forgotten);
    assert!(matches!(late, Handled::Rejected(Rejection::RequestExpired { .. })), "{late:?}");
    assert!(matches!(send(forgotten + 1), Handled::Repeated(_)));
    assert!(matches!(send(last + 1), Handled::Decided { outcome: Ok(_), .. }), "and it goes on");
}

#[derive(Clone, Debug)]
enum Sent {
    /// The request id and the actor.
    Write(u8, u8),
    Void(u8, u8),
    /// Drops all but this many stored outcomes.
    Forget(u8),
}

fn sent() -> impl Strategy<Value = Sent> {
    prop_oneof![
        6 => (any::<u8>(), 0..3u8).prop_map(|(id, by)| Sent::Write(id % 40, by)),
        1 => (any::<u8>(), 0..3u8).prop_map(|(id, by)| Sent::Void(id % 40, by)),
        1 => (0..20u8).prop_map(Sent::Forget),
    ]
}

proptest! {
    /// Regardless of who resends it and of what was forgotten meanwhile.
    #[test]
    fn a_request_runs_once_and_never_after_it_was_voided(all in prop::collection::vec(sent(), 1..120)) {
        let (mut sim, env) = sim();
        let first = sim.now;
        let mut over = std::collections::BTreeSet::new();
        for sent in all {
            sim.wait(DurationMs::from_ms(10));
            // Some ids are a little ahead of the clock, and some are late.
            let id = |nth: u8| RequestId::from_parts(first.plus(DurationMs::from_ms(u64::from(nth) * 30)), 1);
            let by = |nth: u8| Actor::Token(TokenId::from_u128(1 + u128::from(nth)));
            match sent {
                Sent::Write(nth, actor) => {
                    let handled = sim.submit_as(by(actor), &scale(env, "web", 2), Some((id(nth), [1; 32])), None);
                    prop_assert!(!matches!(handled, Handled::Decided { .. }) || over.insert(nth), "{nth} ran twice");
                }
                Sent::Void(nth, actor) => {
                    let voided = sim.submit_as(by(actor), &Command::Request(RequestCommand::Void { request: id(nth) }), None, None);
                    if matches!(voided, Handled::Decided { outcome: Ok(_), .. }) {
                        over.insert(nth);
                    }
                }
                Sent::Forget(left) => {
                    if let Some(to) = sim.state.requests.horizon_for(left.into()) {
                        sim.now = sim.now.max(to);
                        sim.ok(Command::Request(RequestCommand::MoveHorizon { to }));
                    }
                }
            }
        }
    }
}

/// The token expires between authentication and the decision on the command.
#[test]
fn rejects_queued_command_of_revoked_token() {
    let (mut sim, env) = sim();
    let token = sim.create_token(9, Role::Owner, None);
    let caller = Actor::Token(token);
    let id = |sim: &SimCluster, nth| RequestId::from_parts(sim.now, nth);
    let before = id(&sim, 1);
    executed(&sim.submit_as(caller, &scale(env, "web", 3), Some((before, [1; 32])), None));
    sim.ok(Command::Token(TokenCommand::Revoke { token }));
    let head = sim.state.head;
    let outcome = sim.submit_as(caller, &scale(env, "web", 3), Some((before, [1; 32])), None);
    assert!(matches!(outcome, Handled::Repeated(_)), "the stored outcome is still returned: {outcome:?}");
    let late = id(&sim, 2);
    let voiding = id(&sim, 3);
    let void = Command::Request(RequestCommand::Void { request: late });
    for (command, request) in [
        (&scale(env, "web", 5), Some((late, [2; 32]))),
        (&void, Some((voiding, [3; 32]))),
        (&scale(env, "web", 5), None),
    ] {
        let handled = sim.submit_as(caller, command, request, None);
        assert_eq!(handled, Handled::Rejected(Rejection::TokenDead), "{command:?}");
    }
    assert_eq!(Rejection::TokenDead.code(), "unauthenticated");
    assert_eq!(sim.state.head, head, "nothing was written, so the request is not remembered");
    assert_eq!(sim.state.envs[&env].scale[&name("web")], 3);
}

#[test]
fn rejects_queued_command_of_expired_token() {
    let (mut sim, env) = sim();
    let ends = sim.now.plus(DurationMs::from_secs(60));
    let caller = Actor::Token(sim.create_token(9, Role::Owner, Some(ends)));
    sim.wait(DurationMs::from_secs(59));
    let scaled = |sim: &mut SimCluster, to| sim.submit_as(caller, &scale(env, "web", to), None, None);
    executed(&scaled(&mut sim, 3));
    sim.wait(DurationMs::from_secs(1));
    assert_eq!(scaled(&mut sim, 4), Handled::Rejected(Rejection::TokenDead));
}
