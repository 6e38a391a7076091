//! Secrets: deploys that wait for them, versions that are carried like deploys, and walls between
//! environments.

use crate::world::{World, crashed, manifest, name};
use holdfast_domain::{
    Command, DeployFailure, Event, Rejection, State, node_plans, plan,
    secrets::{KeyName, Sealed, SecretEvent, SecretRefusal, SecretsCommand, Wrapped},
    state::{DeployState, InstanceState},
};
use holdfast_types::{
    ByteSize, DeployId, DurationMs, EnvId, SecretKey, limits,
    manifest::Manifest,
    plan::{Change, NodeRole, Reason},
};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

fn key(text: &str) -> SecretKey {
    text.parse().expect("a name")
}

/// Bytes that say for which environment and version they were sealed, as real ones do.
fn sealed(env: EnvId, version: u32, name: &str) -> Sealed {
    format!("{env} {version} {name}").into_bytes().into()
}

fn change(state: &State, env: EnvId, set: &[&str], unset: &[&str]) -> Command {
    let bundle = state.secrets.bundles.get(&env);
    let base = bundle.map_or(0, |bundle| bundle.newest());
    let fresh = Wrapped { by: KeyName([1; 8]), key: vec![env.as_u128() as u8].into() };
    Command::Secrets(SecretsCommand::Change {
        env,
        base,
        key: bundle.is_none().then_some(fresh),
        set: set.iter().map(|name| (key(name), sealed(env, base + 1, name))).collect(),
        unset: unset.iter().map(|name| key(name)).collect(),
    })
}

fn set(world: &mut World, env: EnvId, names: &[&str]) -> Vec<Event> {
    let command = change(&world.state, env, names, &[]);
    world.ok(command)
}

fn roll_back(env: EnvId, to: Option<u32>) -> Command {
    Command::Secrets(SecretsCommand::RollBack { env, to })
}

fn pass(world: &mut World) {
    world.wait(DurationMs::from_secs(1));
    world.lease_all();
    world.agents(&mut |_, _| Change::Ready);
    world.plan();
}

fn passes(world: &mut World, count: usize) {
    (0..count).for_each(|_| pass(world));
}

fn requiring(tag: &str, names: &[&str]) -> Manifest {
    let mut manifest = manifest("shop", tag, &[("web", 2, 64)], Some("shop.example"));
    manifest.secrets.required = names.iter().map(|name| key(name)).collect();
    manifest
}

fn machines() -> World {
    let mut world = World::new();
    world.node("a", &[NodeRole::Agent], ByteSize::from_mib(1024));
    world.node("edge", &[NodeRole::Edge], ByteSize::from_mib(0));
    world
}

/// The versions that live instances have.
fn versions(world: &World, env: EnvId) -> Vec<Option<u32>> {
    let mut all: Vec<Option<u32>> = world
        .state
        .instances_of(env)
        .filter(|(_, instance)| instance.is_live())
        .map(|(_, instance)| instance.secrets)
        .collect();
    all.sort_unstable();
    all
}

fn why(world: &World, env: EnvId, subject: &str) -> Option<plan::Difference> {
    let lines = plan::explain(&world.state, env, &world.observed, world.now);
    lines.into_iter().find(|line| line.subject == subject)
}

#[test]
fn a_deploy_waits_for_its_secrets_says_so_and_goes_on_when_they_are_all_there() {
    let mut world = machines();
    world.apply(requiring("1", &["DATABASE_URL", "API_KEY"])).expect("accepted");
    let env = world.env("shop", "prod");
    passes(&mut world, 5);
    assert!(versions(&world, env).is_empty(), "nothing is placed");
    let line = why(&world, env, "deploy").expect("it waits");
    assert_eq!(line.actual, "waiting");
    let wanted = "holdfast secrets set API_KEY DATABASE_URL --app shop --env prod";
    assert!(line.why.contains(wanted), "{}", line.why);
    set(&mut world, env, &["API_KEY"]);
    passes(&mut world, 2);
    assert!(versions(&world, env).is_empty(), "one is still missing");
    let line = why(&world, env, "deploy").expect("it waits");
    assert!(line.why.contains("the secrets DATABASE_URL: "), "{}", line.why);
    let events = set(&mut world, env, &["DATABASE_URL"]);
    let started = events.iter().filter(|event| matches!(event, Event::DeployStarted { .. })).count();
    assert_eq!(started, 0, "the deploy that waited goes on");
    passes(&mut world, 8);
    assert_eq!(versions(&world, env), [Some(2), Some(2)]);
    assert!(world.state.envs[&env].serving.is_some());
    assert!(plan::explain(&world.state, env, &world.observed, world.now).is_empty());
}

#[test]
fn that_a_secret_was_shown_names_the_version_that_was_opened_though_there_is_another_by_now() {
    let mut world = machines();
    world.apply(requiring("1", &[])).expect("accepted");
    let env = world.env("shop", "prod");
    for _ in 0..2 {
        set(&mut world, env, &["A"]);
    }
    let reveal = |version, name| Command::Secrets(SecretsCommand::Reveal { env, version, name: key(name) });
    let events = world.ok(reveal(1, "A"));
    let shown = SecretEvent::Revealed { env, version: 1, name: key("A") };
    assert!(events.contains(&Event::Secrets(shown)), "{events:?}");
    for (version, name) in [(3, "A"), (2, "B")] {
        assert!(
            matches!(world.submit(reveal(version, name)), Err(Rejection::NotFound { .. })),
            "{version} {name}"
        );
    }
}

#[test]
fn a_deploy_whose_secrets_never_come_ends_at_its_deadline_and_what_serves_is_kept() {
    let mut world = machines();
    world.apply(requiring("1", &[])).expect("accepted");
    passes(&mut world, 8);
    let env = world.env("shop", "prod");
    world.apply(requiring("2", &["API_KEY"])).expect("accepted");
    pass(&mut world);
    // Meanwhile one of those that serve is lost for good, and gets another in its place.
    let (lost, _) = world.state.instances_of(env).next().expect("two serve");
    world.report(lost, Change::Failed { reason: Reason::CommandInvalid, detail: String::new() });
    passes(&mut world, 12);
    let serving = world.state.envs[&env].serving.expect("version 1");
    let ready = world.state.instances_of(env).filter(|(_, found)| found.state == InstanceState::Ready);
    assert_eq!(ready.filter(|(_, found)| found.deploy == serving).count(), 2, "version 1 is kept whole");
    let wake = plan::next_wake(&world.state, env, &world.observed, world.now).expect("a deadline");
    assert!(wake <= world.now.plus(DurationMs::from_secs(60)));
    passes(&mut world, 60);
    let failed = world.state.envs[&env].latest.expect("there was one");
    let Some(DeployFailure::Deadline { waiting }) = &world.state.deploys[&failed].failure else {
        panic!("no deadline: {:?}", world.state.deploys[&failed])
    };
    assert!(waiting.contains("holdfast secrets set API_KEY"), "{waiting}");
}

#[test]
fn a_new_version_replaces_instances_like_a_deploy_and_can_be_taken_back() {
    let mut world = machines();
    world.apply(requiring("1", &[])).expect("accepted");
    passes(&mut world, 8);
    let env = world.env("shop", "prod");
    assert_eq!(versions(&world, env), [None, None], "there were none");
    set(&mut world, env, &["API_KEY"]);
    pass(&mut world);
    let line = why(&world, env, "secrets").expect("both versions are there");
    assert_eq!((line.desired.as_str(), line.why.contains("one by one")), ("version 1", true), "{line:?}");
    passes(&mut world, 30);
    assert_eq!(versions(&world, env), [Some(1), Some(1)]);
    set(&mut world, env, &["API_KEY", "OTHER"]);
    passes(&mut world, 30);
    assert_eq!(versions(&world, env), [Some(2), Some(2)]);
    world.ok(roll_back(env, None));
    passes(&mut world, 30);
    assert_eq!(versions(&world, env), [Some(3), Some(3)]);
    let bundle = &world.state.secrets.bundles[&env];
    assert_eq!(bundle.versions[&3].values, bundle.versions[&1].values);
    assert_eq!(bundle.versions[&3].back_to, Some(1));
    assert_eq!(bundle.versions[&3].values[&key("API_KEY")].since, 1, "sealed for the version it came with");
    let further = world.submit(roll_back(env, None)).expect_err("there is nothing before the first");
    assert!(matches!(further, Rejection::Secrets(SecretRefusal::NoEarlier { .. })), "{further}");
    assert!(matches!(world.submit(roll_back(env, Some(9))), Err(Rejection::NotFound { .. })));
    assert_eq!(world.ok(roll_back(env, Some(1))), [], "it is so already");
}

/// Row I1 of the failure model, as decisions see it.
#[test]
fn a_rotation_that_fails_leaves_mixed_versions_that_are_shown_and_goes_back() {
    let mut world = machines();
    world.apply(requiring("1", &[])).expect("accepted");
    let env = world.env("shop", "prod");
    set(&mut world, env, &["API_KEY"]);
    passes(&mut world, 20);
    set(&mut world, env, &["API_KEY"]);
    let mut tried = 0;
    for _ in 0..40 {
        world.wait(DurationMs::from_secs(1));
        world.lease_all();
        // The first that gets version 2 works, and no other.
        world.agents(&mut |state, id| {
            let is_new = state.instances[&id].secrets == Some(2);
            tried += usize::from(is_new);
            if is_new && tried > 1 { crashed(Reason::Exited) } else { Change::Ready }
        });
        world.plan();
    }
    let failed = world.state.envs[&env].latest.expect("there was one");
    assert_eq!(world.state.deploys[&failed].state, DeployState::Failed);
    assert_eq!(versions(&world, env), [Some(1), Some(2)], "mixed");
    let line = why(&world, env, "secrets").expect("it is shown");
    assert_eq!(line.actual, "version 1 on 1, version 2 on 1");
    assert!(line.why.contains("holdfast secrets rollback"), "{}", line.why);
    assert!(plan::way_back(&world.state, failed).expect("one").contains("holdfast secrets rollback"));
    world.ok(roll_back(env, None));
    passes(&mut world, 30);
    assert_eq!(versions(&world, env), [Some(3), Some(3)]);
    assert_eq!(world.state.secrets.bundles[&env].versions[&3].back_to, Some(1), "to what serves");
    assert!(plan::explain(&world.state, env, &world.observed, world.now).is_empty());
}

/// Lets time pass while every instance that has secrets ends; gives the rollout that fails for it.
fn fails_with_secrets(world: &mut World, env: EnvId) -> DeployId {
    for _ in 0..40 {
        world.wait(DurationMs::from_secs(1));
        world.lease_all();
        world.agents(&mut |state, id| match state.instances[&id].secrets {
            Some(_) => crashed(Reason::Exited),
            None => Change::Ready,
        });
        world.plan();
    }
    world.state.envs[&env].latest.expect("there was one")
}

#[test]
fn the_same_secrets_set_again_go_on_with_a_rollout_that_has_stopped_and_else_change_nothing() {
    let mut world = machines();
    world.apply(requiring("1", &[])).expect("accepted");
    passes(&mut world, 8);
    let env = world.env("shop", "prod");
    set(&mut world, env, &["API_KEY"]);
    let again = || Command::Secrets(SecretsCommand::Carry { env, base: 1 });
    assert_eq!(world.ok(again()), [], "it is under way");
    let failed = fails_with_secrets(&mut world, env);
    assert_eq!(world.state.deploys[&failed].state, DeployState::Failed);
    assert_ne!(world.ok(again()), [], "what was wrong was not the value");
    passes(&mut world, 30);
    assert_eq!(versions(&world, env), [Some(1), Some(1)]);
    assert_eq!(world.ok(again()), []);
}

#[test]
fn the_first_secrets_are_taken_back_as_well_when_nothing_runs_with_them() {
    let mut world = machines();
    world.apply(requiring("1", &[])).expect("accepted");
    passes(&mut world, 8);
    let env = world.env("shop", "prod");
    set(&mut world, env, &["API_KEY"]);
    let failed = fails_with_secrets(&mut world, env);
    let back = plan::way_back(&world.state, failed).expect("one");
    assert!(
        back.contains("holdfast secrets rollback") && !back.contains("mixed"),
        "all are as before: {back}"
    );
    world.ok(roll_back(env, None));
    passes(&mut world, 30);
    assert_eq!(versions(&world, env), [Some(2), Some(2)]);
    assert!(world.state.secrets.bundles[&env].versions[&2].values.is_empty(), "as before the first");
    assert!(plan::explain(&world.state, env, &world.observed, world.now).is_empty());
    assert!(world.submit(roll_back(env, None)).is_err(), "and no further");
}

#[test]
fn what_is_required_stays_and_what_was_sealed_for_another_version_is_refused() {
    let mut world = machines();
    world.apply(requiring("1", &["API_KEY"])).expect("accepted");
    let env = world.env("shop", "prod");
    let stale = change(&world.state, env, &["API_KEY"], &[]);
    set(&mut world, env, &["API_KEY", "OTHER"]);
    let refused = world.submit(stale).expect_err("another was quicker");
    assert!(
        matches!(refused, Rejection::Secrets(SecretRefusal::Moved { base: 0, newest: 1, .. })),
        "{refused}"
    );
    passes(&mut world, 10);
    let without = change(&world.state, env, &[], &["API_KEY"]);
    let refused = world.submit(without).expect_err("it is required").to_string();
    assert!(refused.contains("release 1 of shop/prod requires API_KEY"), "{refused}");
    let unknown = change(&world.state, env, &[], &["TYPO"]);
    assert!(matches!(world.submit(unknown), Err(Rejection::NotFound { .. })));
    let other = change(&world.state, env, &[], &["OTHER"]);
    world.ok(other);
    let empty = change(&world.state, env, &[], &[]);
    assert!(matches!(world.submit(empty), Err(Rejection::Invalid { .. })));
    let many: Vec<String> = (0..=limits::SECRETS).map(|nth| format!("S{nth}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let many = change(&world.state, env, &many, &[]);
    assert!(matches!(world.submit(many), Err(Rejection::TooMany { .. })));
}

#[test]
fn old_versions_are_forgotten_unless_an_instance_has_them() {
    let mut world = machines();
    world.apply(requiring("1", &[])).expect("accepted");
    let env = world.env("shop", "prod");
    set(&mut world, env, &["A"]);
    passes(&mut world, 10);
    assert_eq!(versions(&world, env), [Some(1), Some(1)]);
    // No pass in between: all instances still have the first.
    (0..holdfast_domain::SECRET_VERSIONS + 5).for_each(|_| drop(set(&mut world, env, &["A"])));
    let kept: Vec<u32> = world.state.secrets.bundles[&env].versions.keys().copied().collect();
    assert_eq!(kept.len() as u32, holdfast_domain::SECRET_VERSIONS + 1);
    assert_eq!(kept[..2], [1, 7], "the first is in use, those after it are not");
    world.delete_env(env).expect("deleted");
    assert!(!world.state.secrets.bundles.contains_key(&env), "they go with their environment");
}

#[derive(Clone, Debug)]
enum Act {
    Apply { app: usize, requires: Vec<usize> },
    Set { app: usize, names: Vec<usize> },
    Unset { app: usize, name: usize },
    Back { app: usize, to: Option<u32> },
    Run { passes: usize },
}

const APPS: [&str; 2] = ["shop", "blog"];
const NAMES: [&str; 3] = ["A", "B", "C"];

fn act() -> impl Strategy<Value = Act> {
    let some = prop::collection::vec(0..NAMES.len(), 1..3);
    prop_oneof![
        2 => (0..2usize, prop::collection::vec(0..NAMES.len(), 0..3))
            .prop_map(|(app, requires)| Act::Apply { app, requires }),
        3 => (0..2usize, some).prop_map(|(app, names)| Act::Set { app, names }),
        1 => (0..2usize, 0..NAMES.len()).prop_map(|(app, name)| Act::Unset { app, name }),
        1 => (0..2usize, prop::option::of(1..6u32)).prop_map(|(app, to)| Act::Back { app, to }),
        3 => (1..12usize).prop_map(|passes| Act::Run { passes }),
    ]
}

/// `secrets_stay_home`: whatever is decided, a bundle holds what was sealed for its own environment, in the
/// version it says; and an instance is given what its own environment has, with all that its release requires.
fn at_home(world: &World) {
    for (env, bundle) in &world.state.secrets.bundles {
        for (number, version) in &bundle.versions {
            for (name, value) in &version.values {
                assert_eq!(value.sealed, sealed(*env, value.since, name.as_str()), "version {number}");
                assert!(value.since <= *number);
            }
        }
    }
    for node in world.state.nodes.keys() {
        let plan = node_plans::node_plan(&world.state, "test", *node).expect("it is known");
        for (id, planned) in plan.instances {
            let instance = &world.state.instances[&id];
            assert_eq!((planned.spec.env_id, planned.spec.secrets), (instance.env, instance.secrets));
            let required = &world.state.releases[&instance.release].manifest.secrets.required;
            let has: BTreeSet<SecretKey> = match instance.secrets {
                None => BTreeSet::new(),
                Some(version) => {
                    let bundle = &world.state.secrets.bundles[&instance.env];
                    let version = bundle.versions.get(&version).expect("what is in use is kept");
                    version.values.keys().cloned().collect()
                }
            };
            assert!(required.is_subset(&has), "{required:?} of {has:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn secrets_stay_home(acts in prop::collection::vec(act(), 1..25)) {
        let mut world = machines();
        let mut tags = BTreeMap::<usize, usize>::new();
        for act in acts {
            let env = |world: &World, app: usize| {
                let app = world.state.app_names.get(&(world.org, name(APPS[app])))?;
                world.state.env_names.get(&(*app, name("prod"))).copied()
            };
            let named = |all: &[usize]| all.iter().map(|nth| NAMES[*nth]).collect::<Vec<_>>();
            match act {
                Act::Apply { app, requires } => {
                    let tag = tags.entry(app).or_default();
                    *tag += 1;
                    let host = format!("{}.example", APPS[app]);
                    let mut wanted =
                        manifest(APPS[app], &tag.to_string(), &[("web", 1, 64)], Some(&host));
                    wanted.secrets.required = named(&requires).into_iter().map(key).collect();
                    world.apply(wanted).expect("accepted");
                }
                Act::Set { app, names } => {
                    if let Some(env) = env(&world, app) {
                        set(&mut world, env, &named(&names));
                    }
                }
                Act::Unset { app, name } => {
                    if let Some(env) = env(&world, app) {
                        // It is not there, or required: refused.
                        let command = change(&world.state, env, &[], &[NAMES[name]]);
                        drop(world.submit(command));
                    }
                }
                Act::Back { app, to } => {
                    if let Some(env) = env(&world, app) {
                        drop(world.submit(roll_back(env, to)));
                    }
                }
                Act::Run { passes: count } => passes(&mut world, count),
            }
            at_home(&world);
        }
    }
}
