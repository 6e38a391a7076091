//! `request_runs_once`: a request has at most one effect, whatever is sent again or late.

use crate::world::{World, manifest, name};
use holdfast_domain::{
    Actor, Command, Context, DeployCommand, Done, Envelope, Event, Handled, NewToken, Rejection,
    RequestCommand, Role, TokenCommand, Verdict,
    plan::{Step, garbage},
};
use holdfast_types::{
    ByteSize, DurationMs, EnvId, Epoch, RequestId, Timestamp, TokenId, limits, plan::NodeRole,
};
use proptest::prelude::*;

const ASKER: Actor = Actor::Token(TokenId::from_u128(1));

fn world() -> (World, EnvId) {
    let mut world = World::new();
    world.node("n1", &[NodeRole::Agent], ByteSize::from_mib(512));
    world.apply(manifest("shop", "1", &[("web", 1, 32)], None)).expect("accepted");
    let env = world.env("shop", "prod");
    (world, env)
}

fn scale(env: EnvId, to: u32) -> Command {
    Command::Deploy(DeployCommand::Scale { env, process: name("web"), replicas: to })
}

fn ask(world: &mut World, id: RequestId, body: u8, command: &Command) -> Handled {
    world.submit_as(ASKER, command, Some((id, [body; 32])), None)
}

fn executed(settled: &Handled) -> Done {
    match settled {
        Handled::Decided { outcome: Ok(done), .. } => done.clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_same_request_gets_the_verdict_it_got() {
    let (mut world, env) = world();
    let id = RequestId::from_parts(world.now, 1);
    let done = executed(&ask(&mut world, id, 1, &scale(env, 3)));
    let head = world.state.head;
    assert_eq!(world.state.envs[&env].scale[&name("web")], 3);
    world.ok(scale(env, 5));
    match ask(&mut world, id, 1, &scale(env, 3)) {
        Handled::Repeated(decided) => {
            assert_eq!(decided.verdict, Verdict::Executed(done));
            assert_eq!(decided.event, head);
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(world.state.envs[&env].scale[&name("web")], 5, "it did not run again");
}

#[test]
fn a_refusal_and_a_no_op_are_remembered_too() {
    let (mut world, env) = world();
    let refused = RequestId::from_parts(world.now, 1);
    let bad = Command::Deploy(DeployCommand::Scale { env, process: name("cron"), replicas: 1 });
    let first = ask(&mut world, refused, 1, &bad);
    assert!(matches!(first, Handled::Decided { outcome: Err(Rejection::NoSuchProcess { .. }), .. }));
    let Handled::Repeated(decided) = ask(&mut world, refused, 1, &bad) else {
        panic!("it was decided before")
    };
    let Verdict::Refused { code, text } = &decided.verdict else { panic!("{decided:?}") };
    assert_eq!(code, "no_such_process");
    assert!(text.contains("it has web"), "{text}");
    let idle = RequestId::from_parts(world.now, 2);
    let done = executed(&ask(&mut world, idle, 2, &scale(env, 1)));
    assert_eq!(done.summary, "web is at 1 already");
    assert!(matches!(ask(&mut world, idle, 2, &scale(env, 1)), Handled::Repeated(_)));
}

#[test]
fn another_body_or_another_asker_is_refused() {
    let (mut world, env) = world();
    let id = RequestId::from_parts(world.now, 1);
    executed(&ask(&mut world, id, 1, &scale(env, 3)));
    let head = world.state.head;
    let other_body = ask(&mut world, id, 2, &scale(env, 4));
    assert_eq!(other_body, Handled::Rejected(Rejection::RequestReused(id)));
    let other = Actor::Token(TokenId::from_u128(2));
    let other_asker = world.submit_as(other, &scale(env, 3), Some((id, [1; 32])), None);
    assert_eq!(other_asker, Handled::Rejected(Rejection::RequestReused(id)));
    assert_eq!(world.state.head, head, "nothing was written");
}

#[test]
fn a_voided_request_stays_voided() {
    let (mut world, env) = world();
    let (id, voiding) = (RequestId::from_parts(world.now, 1), RequestId::from_parts(world.now, 2));
    executed(&ask(&mut world, voiding, 9, &Command::Request(RequestCommand::Void { request: id })));
    for body in [1, 2] {
        let late = ask(&mut world, id, body, &scale(env, 3));
        assert_eq!(late, Handled::Rejected(Rejection::Voided(id)));
    }
    assert_eq!(world.state.wanted(&world.state.envs[&env])[&name("web")], 1);
    let again = world.ok(Command::Request(RequestCommand::Void { request: id }));
    assert!(again.is_empty(), "voiding twice is voiding once");
}

#[test]
fn an_executed_request_cannot_be_voided_nor_can_a_request_void_itself() {
    let (mut world, env) = world();
    let id = RequestId::from_parts(world.now, 1);
    executed(&ask(&mut world, id, 1, &scale(env, 3)));
    let late = world.submit(Command::Request(RequestCommand::Void { request: id })).expect_err("it ran");
    assert!(late.to_string().contains("is executed at event"), "{late}");
    let own = RequestId::from_parts(world.now, 2);
    let settled = ask(&mut world, own, 1, &Command::Request(RequestCommand::Void { request: own }));
    assert!(
        matches!(settled, Handled::Decided { outcome: Err(Rejection::RequestReused(_)), .. }),
        "{settled:?}"
    );
}

#[test]
fn the_horizon_only_moves_forward_and_forgetting_never_doubles() {
    let (mut world, env) = world();
    let id = RequestId::from_parts(world.now, 1);
    executed(&ask(&mut world, id, 1, &scale(env, 3)));
    world.wait(limits::REQUEST_HORIZON);
    world.wait(DurationMs::from_secs(1200));
    let step = garbage(&world.state, world.now).pop().expect("the horizon lags");
    world.step(step);
    assert!(world.state.requests.get(id).is_none(), "the verdict is forgotten");
    assert_eq!(world.state.requests.count(ASKER), 0);
    assert!(garbage(&world.state, world.now).is_empty(), "not again at once");
    let horizon = world.state.requests.horizon();
    let late = ask(&mut world, id, 1, &scale(env, 3));
    assert!(matches!(late, Handled::Rejected(Rejection::RequestExpired { .. })), "{late:?}");
    assert!(world.ok(Command::Request(RequestCommand::MoveHorizon { to: Timestamp::ZERO })).is_empty());
    assert_eq!(world.state.requests.horizon(), horizon);
    let ahead = RequestId::from_parts(world.now.plus(limits::REQUEST_AHEAD).plus(DurationMs::from_ms(1)), 1);
    let early = ask(&mut world, ahead, 1, &scale(env, 3));
    assert!(matches!(early, Handled::Rejected(Rejection::RequestAhead { .. })), "{early:?}");
}

/// A token that writes two hundred times in a second, until the memory is full.
#[test]
fn who_writes_without_end_is_never_refused_for_it_and_forgetting_never_doubles() {
    let (mut world, env) = world();
    let (first, spacing) = (world.now, 5);
    let id = |nth: u64| RequestId::from_parts(first.plus(DurationMs::from_ms(nth * spacing)), 1);
    let last = holdfast_domain::VERDICTS as u64;
    for nth in 0..=last {
        let (principal, body) = (ASKER, [1; 32]);
        let verdict = Verdict::Executed(Done { summary: "written".into(), ..Done::default() });
        let event = Event::RequestDecided { request: id(nth), principal, body, verdict };
        let (at, sequence) = (id(nth).time(), 1);
        let envelope = Envelope {
            id: world.state.head.next(),
            epoch: Epoch::new(1),
            at,
            actor: ASKER,
            request: Some(id(nth)),
            cause: None,
            sequence,
            event,
        };
        world.state.apply(&envelope);
    }
    // No client waits for an answer that was forgotten meanwhile.
    let soon = first.plus(limits::VERDICT_KEPT);
    let Some(Step { command: Command::Request(RequestCommand::MoveHorizon { to }), .. }) =
        garbage(&world.state, soon).pop()
    else {
        panic!("it is full")
    };
    assert_eq!(to, first);
    world.now = id(last).time();
    let step = garbage(&world.state, world.now).pop().expect("it is full");
    let Command::Request(RequestCommand::MoveHorizon { to }) = step.command else { panic!("{step:?}") };
    world.state.apply(&Envelope {
        id: world.state.head.next(),
        epoch: Epoch::new(1),
        at: world.now,
        actor: Actor::System,
        request: None,
        cause: None,
        sequence: 1,
        event: Event::HorizonMoved { to },
    });
    assert_eq!(world.state.requests.len(), holdfast_domain::VERDICTS / 10 * 9);
    assert_eq!(garbage(&world.state, world.now), [], "there is room for a while");
    // At this pace a lost answer is found again for 37 minutes.
    assert!(world.now.since(to) > DurationMs::from_secs(37 * 60));
    let ask = |nth: u64| {
        let context = Context {
            now: world.now,
            actor: ASKER,
            judged: None,
            request: Some((id(nth), [1; 32])),
            cause: None,
            random: 1,
        };
        holdfast_domain::handle(&world.state, &scale(env, 2), &context)
    };
    let forgotten = last - holdfast_domain::VERDICTS as u64 / 10 * 9;
    let late = ask(forgotten);
    assert!(matches!(late, Handled::Rejected(Rejection::RequestExpired { .. })), "{late:?}");
    assert!(matches!(ask(forgotten + 1), Handled::Repeated(_)));
    assert!(matches!(ask(last + 1), Handled::Decided { outcome: Ok(_), .. }), "and it goes on");
}

#[derive(Clone, Debug)]
enum Sent {
    /// With this id, by this one.
    Write(u8, u8),
    Void(u8, u8),
    /// All verdicts but so many are forgotten.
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
        let (mut world, env) = world();
        let first = world.now;
        let mut over = std::collections::BTreeSet::new();
        for sent in all {
            world.wait(DurationMs::from_ms(10));
            // Some ids are a little ahead of the clock, and some are late.
            let id = |nth: u8| RequestId::from_parts(first.plus(DurationMs::from_ms(u64::from(nth) * 30)), 1);
            let by = |nth: u8| Actor::Token(TokenId::from_u128(1 + u128::from(nth)));
            match sent {
                Sent::Write(nth, actor) => {
                    let settled = world.submit_as(by(actor), &scale(env, 2), Some((id(nth), [1; 32])), None);
                    prop_assert!(!matches!(settled, Handled::Decided { .. }) || over.insert(nth), "{nth} ran twice");
                }
                Sent::Void(nth, actor) => {
                    let voided = world.submit_as(by(actor), &Command::Request(RequestCommand::Void { request: id(nth) }), None, None);
                    if matches!(voided, Handled::Decided { outcome: Ok(_), .. }) {
                        over.insert(nth);
                    }
                }
                Sent::Forget(left) => {
                    if let Some(to) = world.state.requests.horizon_for(left.into()) {
                        world.ok(Command::Request(RequestCommand::MoveHorizon { to }));
                    }
                }
            }
        }
    }
}

/// The token expires between authentication and the decision on the command.
#[test]
fn nothing_new_is_done_in_the_name_of_a_token_that_was_revoked_before_its_turn() {
    let (mut world, env) = world();
    let token = made(&mut world, None);
    let asker = Actor::Token(token);
    let id = |world: &World, nth| RequestId::from_parts(world.now, nth);
    let before = id(&world, 1);
    executed(&world.submit_as(asker, &scale(env, 3), Some((before, [1; 32])), None));
    world.ok(Command::Token(TokenCommand::Revoke { token }));
    let head = world.state.head;
    let told = world.submit_as(asker, &scale(env, 3), Some((before, [1; 32])), None);
    assert!(matches!(told, Handled::Repeated(_)), "what was decided is still told: {told:?}");
    let (late, voiding) = (id(&world, 2), id(&world, 3));
    let void = Command::Request(RequestCommand::Void { request: late });
    for (command, request) in
        [(&scale(env, 5), Some((late, [2; 32]))), (&void, Some((voiding, [3; 32]))), (&scale(env, 5), None)]
    {
        let settled = world.submit_as(asker, command, request, None);
        assert_eq!(settled, Handled::Rejected(Rejection::TokenDead), "{command:?}");
    }
    assert_eq!(Rejection::TokenDead.code(), "unauthenticated");
    assert_eq!(world.state.head, head, "nothing was written, so the request is not remembered");
    assert_eq!(world.state.envs[&env].scale[&name("web")], 3);
}

#[test]
fn a_token_that_ended_by_itself_before_its_turn_does_nothing_either() {
    let (mut world, env) = world();
    let ends = world.now.plus(DurationMs::from_secs(60));
    let asker = Actor::Token(made(&mut world, Some(ends)));
    world.wait(DurationMs::from_secs(59));
    let scaled = |world: &mut World, to| world.submit_as(asker, &scale(env, to), None, None);
    executed(&scaled(&mut world, 3));
    world.wait(DurationMs::from_secs(1));
    assert_eq!(scaled(&mut world, 4), Handled::Rejected(Rejection::TokenDead));
}

fn made(world: &mut World, expires: Option<Timestamp>) -> TokenId {
    let token = NewToken { name: name("ci"), hash: [9; 32], expires };
    let events = world.ok(Command::Token(TokenCommand::Create { org: world.org, role: Role::Owner, token }));
    let Event::TokenCreated { token, .. } = events[0] else { panic!("a token") };
    token
}
