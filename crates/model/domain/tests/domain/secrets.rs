//! Secrets: deploys that wait for them, versions that roll out like deploys, and isolation between
//! environments.

use crate::sim_cluster::{SimCluster, apply_command, crashed, manifest, name};
use holdfast_domain::{
    Command, DeployCommand, DeployFailure, Event, Ports, Rejection, State, node_plans, plan,
    secrets::{
        EarlierValues, KeyName, Preparation, Recipients, Sealed, SecretEvent, SecretRefusal, SecretsCommand,
        Undo, Variable, VersionDetails, Wrapped,
    },
    state::{DeployState, InstanceState},
};
use holdfast_types::{
    DeployId, DurationMs, EnvId, InstanceId, SecretKey,
    env_fault::{EnvFault, SecretsRollout},
    limits,
    manifest::{File, Manifest},
    plan::{Change, InstanceSpec, Reason},
    secret_reference,
    wait::DeployWait,
};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

fn key(text: &str) -> SecretKey {
    text.parse().expect("a name")
}

/// Fake ciphertext that is bound to its environment and version, like the real one.
fn sealed(env: EnvId, version: u32, name: &str) -> Sealed {
    format!("{env} {version} {name}").into_bytes().into()
}

pub fn change(state: &State, env: EnvId, set: &[&str], unset: &[&str]) -> Command {
    let bundle = state.secrets.bundles.get(&env);
    let base = bundle.map_or(0, |bundle| bundle.newest());
    let fresh = Wrapped { by: KeyName([1; 8]), key: vec![env.as_u128() as u8].into() };
    Command::Secrets(SecretsCommand::Change {
        env,
        base,
        key: bundle.is_none().then_some(fresh),
        set: set.iter().map(|name| (key(name), sealed(env, base + 1, name))).collect(),
        unset: unset.iter().map(|name| key(name)).collect(),
        details: Default::default(),
    })
}

pub fn set(sim: &mut SimCluster, env: EnvId, names: &[&str]) -> Vec<Event> {
    sim.ok(change(&sim.state, env, names, &[]))
}

pub fn roll_back(env: EnvId, to: Option<u32>) -> Command {
    Command::Secrets(SecretsCommand::RollBack { env, to })
}

fn requiring(tag: &str, names: &[&str]) -> Manifest {
    let mut manifest = manifest("shop", tag, &[("web", 2, 64)], Some("shop.example"));
    manifest.secrets.required = names.iter().map(|name| key(name)).collect();
    manifest
}

fn machines() -> SimCluster {
    let mut sim = SimCluster::new();
    sim.add_agent("a", 1024);
    sim.add_edge("edge");
    sim
}

/// A cluster with release 1 of `shop`, which requires these secrets, applied and not yet deployed.
fn applied(required: &[&str]) -> (SimCluster, EnvId) {
    let mut sim = machines();
    sim.apply(requiring("1", required)).expect("accepted");
    let env = sim.env("shop", "prod");
    (sim, env)
}

/// The versions that live instances have.
fn versions(sim: &SimCluster, env: EnvId) -> Vec<Option<u32>> {
    let live = sim.state.instances_of(env).filter(|(_, instance)| instance.is_live());
    let mut all: Vec<Option<u32>> = live.map(|(_, instance)| instance.secrets).collect();
    all.sort_unstable();
    all
}

fn why(sim: &SimCluster, env: EnvId, subject: &str) -> Option<plan::Difference> {
    sim.explain(env).into_iter().find(|line| line.fault.subject() == subject)
}

#[test]
fn password_of_a_later_release_leaves_no_instance_behind() {
    let mut sim = machines();
    let mut shop = requiring("1", &[]);
    shop.routes[0].mode = Some(holdfast_types::manifest::RouteMode::Http);
    sim.apply(shop.clone()).expect("accepted");
    let env = sim.env("shop", "prod");
    sim.run(30);
    let basic_auth = serde_json::json!({ "user": "team", "secret": "PASSWORD" });
    shop.routes[0].basic_auth = serde_json::from_value(basic_auth).expect("a password");
    sim.apply(shop).expect("accepted");
    sim.run(30);
    set(&mut sim, env, &["PASSWORD"]);
    sim.run(30);
    assert_eq!(versions(&sim, env), [None, None], "no process gets the password, so none is replaced");
    let line = why(&sim, env, "secrets");
    assert!(line.is_none(), "{line:?}");
}

#[test]
fn deploy_waits_for_required_secrets_then_continues() {
    let (mut sim, env) = applied(&["DATABASE_URL", "API_KEY"]);
    sim.run(5);
    assert!(versions(&sim, env).is_empty(), "nothing is placed");
    let line = why(&sim, env, "deploy").expect("it waits");
    assert_eq!(line.fault.actual(), "waiting");
    let wanted = "holdfast secrets set API_KEY DATABASE_URL --app shop --env prod";
    assert!(line.fault.why().contains(wanted), "{}", line.fault.why());
    set(&mut sim, env, &["API_KEY"]);
    sim.run(2);
    assert!(versions(&sim, env).is_empty(), "one is still missing");
    let waits = plan::deploy_waits(&sim.state, sim.latest_deploy(env), &sim.observed, sim.now);
    assert_eq!(waits, [DeployWait::Secrets { names: vec![key("DATABASE_URL")] }]);
    let events = set(&mut sim, env, &["DATABASE_URL"]);
    let started = events.iter().filter(|event| matches!(event, Event::DeployStarted { .. })).count();
    assert_eq!(started, 0, "the deploy that waited goes on");
    sim.run(8);
    assert_eq!(versions(&sim, env), [Some(2), Some(2)]);
    assert!(sim.state.envs[&env].serving.is_some());
    assert!(sim.explain(env).is_empty());
}

#[test]
fn reveal_records_opened_version_despite_newer_one() {
    let (mut sim, env) = applied(&[]);
    for _ in 0..2 {
        set(&mut sim, env, &["A"]);
    }
    let reveal = |version, name| Command::Secrets(SecretsCommand::Reveal { env, version, name: key(name) });
    let events = sim.ok(reveal(1, "A"));
    let shown = SecretEvent::Revealed { env, version: 1, name: key("A") };
    assert!(events.contains(&Event::Secrets(shown)), "{events:?}");
    for (version, name) in [(3, "A"), (2, "B")] {
        assert!(
            matches!(sim.submit(reveal(version, name)), Err(Rejection::NotFound { .. })),
            "{version} {name}"
        );
    }
}

#[test]
fn deploy_missing_secrets_times_out_and_keeps_old_release() {
    let (mut sim, env) = applied(&[]);
    sim.run(8);
    sim.apply(requiring("2", &["API_KEY"])).expect("accepted");
    sim.run(1);
    // Meanwhile a serving instance fails permanently and is replaced.
    let (lost, _) = sim.state.instances_of(env).next().expect("two serve");
    sim.report(lost, Change::Failed { reason: Reason::CommandInvalid, detail: String::new() });
    sim.run(12);
    let serving = sim.state.envs[&env].serving.expect("version 1");
    let ready = sim.state.instances_of(env).filter(|(_, found)| found.state == InstanceState::Ready);
    assert_eq!(ready.filter(|(_, found)| found.deploy == serving).count(), 2, "version 1 is kept whole");
    let wake = plan::next_wake(&sim.state, env, &sim.observed, sim.now).expect("a deadline");
    assert!(wake <= sim.now.plus(DurationMs::from_secs(60)));
    sim.run(60);
    let failed = sim.latest_deploy(env);
    let Some(DeployFailure::Deadline { waiting }) = &sim.state.deploys[&failed].failure else {
        panic!("no deadline: {:?}", sim.state.deploys[&failed])
    };
    assert!(waiting.contains("holdfast secrets set API_KEY"), "{waiting}");
}

#[test]
fn new_version_replaces_instances_and_can_be_rolled_back() {
    let (mut sim, env) = applied(&[]);
    sim.run(8);
    assert_eq!(versions(&sim, env), [None, None], "there were none");
    set(&mut sim, env, &["API_KEY"]);
    sim.run(1);
    let line = why(&sim, env, "secrets").expect("both versions are there");
    assert!(
        matches!(line.fault, EnvFault::Secrets { newest: 1, rollout: SecretsRollout::Rolling, .. }),
        "{line:?}"
    );
    sim.run(30);
    assert_eq!(versions(&sim, env), [Some(1), Some(1)]);
    set(&mut sim, env, &["API_KEY", "OTHER"]);
    sim.run(30);
    assert_eq!(versions(&sim, env), [Some(2), Some(2)]);
    sim.ok(roll_back(env, None));
    sim.run(30);
    assert_eq!(versions(&sim, env), [Some(3), Some(3)]);
    let bundle = &sim.state.secrets.bundles[&env];
    assert_eq!(bundle.versions[&3].values, bundle.versions[&1].values);
    assert_eq!(bundle.versions[&3].back_to, Some(1));
    assert_eq!(bundle.versions[&3].values[&key("API_KEY")].since, 1, "sealed for the version it came with");
    let further = sim.submit(roll_back(env, None)).expect_err("there is nothing before the first");
    assert!(matches!(further, Rejection::Secrets(SecretRefusal::NoEarlier { .. })), "{further}");
    assert!(matches!(sim.submit(roll_back(env, Some(9))), Err(Rejection::NotFound { .. })));
    assert_eq!(sim.ok(roll_back(env, Some(1))), [], "no changes");
}

/// Row I1 of the failure model, at the domain level.
#[test]
fn failed_rotation_shows_mixed_versions_and_rolls_back() {
    let (mut sim, env) = applied(&[]);
    set(&mut sim, env, &["API_KEY"]);
    sim.run(20);
    set(&mut sim, env, &["API_KEY"]);
    let mut tried = 0;
    // Only the first instance that gets version 2 works.
    sim.run_with(40, |state, id| {
        let is_new = state.instances[&id].secrets == Some(2);
        tried += usize::from(is_new);
        if is_new && tried > 1 { crashed(Reason::Exited) } else { Change::Ready }
    });
    let failed = sim.latest_deploy(env);
    assert_eq!(sim.state.deploys[&failed].state, DeployState::Failed);
    assert_eq!(versions(&sim, env), [Some(1), Some(2)], "mixed");
    let line = why(&sim, env, "secrets").expect("it is shown");
    assert_eq!(line.fault.actual(), "version 1 on 1, version 2 on 1");
    assert!(matches!(line.fault, EnvFault::Secrets { rollout: SecretsRollout::Failed, .. }), "{line:?}");
    assert!(plan::rollback_hint(&sim.state, failed).expect("one").contains("holdfast secrets rollback"));
    sim.ok(roll_back(env, None));
    sim.run(30);
    assert_eq!(versions(&sim, env), [Some(3), Some(3)]);
    assert_eq!(sim.state.secrets.bundles[&env].versions[&3].back_to, Some(1), "to what serves");
    assert!(sim.explain(env).is_empty());
}

/// Advances time while every instance with secrets crashes, and returns the failed rollout.
fn fails_with_secrets(sim: &mut SimCluster, env: EnvId) -> DeployId {
    sim.run_with(40, |state, id| match state.instances[&id].secrets {
        Some(_) => crashed(Reason::Exited),
        None => Change::Ready,
    });
    sim.latest_deploy(env)
}

#[test]
fn setting_same_secrets_resumes_stopped_rollout_or_is_noop() {
    let (mut sim, env) = applied(&[]);
    sim.run(8);
    set(&mut sim, env, &["API_KEY"]);
    let again = || Command::Secrets(SecretsCommand::Carry { env, base: 1 });
    assert_eq!(sim.ok(again()), [], "it is under way");
    let failed = fails_with_secrets(&mut sim, env);
    assert_eq!(sim.state.deploys[&failed].state, DeployState::Failed);
    assert_ne!(sim.ok(again()), [], "what was wrong was not the value");
    sim.run(30);
    assert_eq!(versions(&sim, env), [Some(1), Some(1)]);
    assert_eq!(sim.ok(again()), []);
}

#[test]
fn first_secrets_roll_back_when_no_instance_uses_them() {
    let (mut sim, env) = applied(&[]);
    sim.run(8);
    set(&mut sim, env, &["API_KEY"]);
    let failed = fails_with_secrets(&mut sim, env);
    let back = plan::rollback_hint(&sim.state, failed).expect("one");
    assert!(
        back.contains("holdfast secrets rollback") && !back.contains("mixed"),
        "all are as before: {back}"
    );
    sim.ok(roll_back(env, None));
    sim.run(30);
    assert_eq!(versions(&sim, env), [Some(2), Some(2)]);
    assert!(sim.state.secrets.bundles[&env].versions[&2].values.is_empty(), "as before the first");
    assert!(sim.explain(env).is_empty());
    assert!(sim.submit(roll_back(env, None)).is_err(), "and no further");
}

#[test]
fn rejects_unsetting_required_or_wrong_version_secret() {
    let (mut sim, env) = applied(&["API_KEY"]);
    let stale = change(&sim.state, env, &["API_KEY"], &[]);
    set(&mut sim, env, &["API_KEY", "OTHER"]);
    let refused = sim.submit(stale).expect_err("another was quicker");
    assert!(
        matches!(refused, Rejection::Secrets(SecretRefusal::Moved { base: 0, newest: 1, .. })),
        "{refused}"
    );
    sim.run(10);
    let without = change(&sim.state, env, &[], &["API_KEY"]);
    assert_rejected!(sim.submit(without), Rejection::Secrets(SecretRefusal::Required { release: 1, .. }));
    let unknown = change(&sim.state, env, &[], &["TYPO"]);
    assert!(matches!(sim.submit(unknown), Err(Rejection::NotFound { .. })));
    sim.ok(change(&sim.state, env, &[], &["OTHER"]));
    let empty = change(&sim.state, env, &[], &[]);
    assert!(matches!(sim.submit(empty), Err(Rejection::Invalid { .. })));
    let many: Vec<String> = (0..=limits::SECRETS).map(|nth| format!("S{nth}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let many = change(&sim.state, env, &many, &[]);
    assert!(matches!(sim.submit(many), Err(Rejection::TooMany { .. })));
}

#[test]
fn old_versions_are_pruned_unless_in_use() {
    let (mut sim, env) = applied(&[]);
    set(&mut sim, env, &["A"]);
    sim.run(10);
    assert_eq!(versions(&sim, env), [Some(1), Some(1)]);
    // No planner pass in between: all instances still have the first version.
    (0..holdfast_domain::SECRET_VERSIONS + 5).for_each(|_| drop(set(&mut sim, env, &["A"])));
    let kept: Vec<u32> = sim.state.secrets.bundles[&env].versions.keys().copied().collect();
    assert_eq!(kept.len() as u32, holdfast_domain::SECRET_VERSIONS + 1);
    assert_eq!(kept[..2], [1, 7], "the first is in use, those after it are not");
    sim.delete_env(env).expect("deleted");
    assert!(!sim.state.secrets.bundles.contains_key(&env), "they go with their environment");
}

fn set_variable(manifest: &mut Manifest, process: &str, text: &str) {
    manifest.processes.get_mut(&name(process)).expect("a process").env.insert("URL".into(), text.into());
}

/// `web` names `A`, `db` has `B` in a file, and `cache` names nothing.
fn referring() -> Manifest {
    let mut manifest = manifest("shop", "1", &[("web", 1, 64), ("db", 1, 64), ("cache", 1, 64)], None);
    set_variable(&mut manifest, "web", "db://${secrets.A|url}@db");
    set_variable(&mut manifest, "cache", "$${secrets.A}");
    let file = File { path: "/run/secrets/b".into(), content: "${secrets.B}".into(), executable: false };
    manifest.processes.get_mut(&name("db")).expect("a process").files.push(file);
    manifest
}

/// The live instance of each process, as its node gets it.
fn planned(sim: &SimCluster) -> BTreeMap<String, (InstanceId, InstanceSpec)> {
    let plans = sim.state.nodes.keys().filter_map(|node| node_plans::node_plan(&sim.state, "test", *node));
    let live = plans.flat_map(|plan| plan.instances).filter(|(id, _)| sim.state.instances[id].is_live());
    live.map(|(id, planned)| (planned.spec.process.to_string(), (id, planned.spec))).collect()
}

/// The processes that get another instance after a change.
fn replaced_by(sim: &mut SimCluster, change: impl FnOnce(&mut SimCluster)) -> Vec<String> {
    let before = planned(sim);
    change(sim);
    sim.run(60);
    let after = planned(sim);
    assert_eq!(sim.explain(sim.env("shop", "prod")), []);
    after.into_iter().filter(|(name, now)| before.get(name) != Some(now)).map(|(name, _)| name).collect()
}

/// Sets the first secrets of `shop/prod`, which gets this id.
fn preparation(sim: &SimCluster, env: EnvId, names: &[&str], apply: Option<Manifest>) -> Command {
    let Command::Secrets(SecretsCommand::Change { base, key, set, .. }) = change(&sim.state, env, names, &[])
    else {
        unreachable!("it makes no other")
    };
    let apply = apply.map(|manifest| match apply_command(sim.org, manifest, Ports::default()) {
        Command::Deploy(apply) => apply,
        other => unreachable!("{other:?}"),
    });
    let org = sim.org;
    let app = name("shop");
    let name = name("prod");
    Command::Secrets(SecretsCommand::Prepare(Box::new(Preparation {
        org,
        app,
        name,
        env,
        base,
        key,
        set,
        details: Default::default(),
        apply,
    })))
}

/// An apply that brings new values of these secrets.
fn apply_with_values(sim: &SimCluster, env: EnvId, names: &[&str], manifest: Manifest) -> Command {
    let mut command = preparation(sim, env, names, Some(manifest));
    if let Command::Secrets(SecretsCommand::Prepare(preparation)) = &mut command {
        preparation.details = VersionDetails::Apply { confirmed: BTreeSet::new(), reused: BTreeSet::new() };
    }
    command
}

#[test]
fn process_gets_and_follows_only_the_secrets_it_names() {
    let mut sim = machines();
    let env = EnvId::from_u128(7);
    sim.ok(preparation(&sim, env, &["A", "B", "C"], None));
    assert_eq!(replaced_by(&mut sim, |sim| drop(sim.apply(referring()))), ["cache", "db", "web"]);
    let all = planned(&sim);
    let web = &all["web"].1;
    let cache = &all["cache"].1;
    assert_eq!((web.secrets, &web.secret_names), (Some(1), &[key("A")].into()));
    assert_eq!(web.variables["URL"], "db://${secrets.A|url}@db");
    assert_eq!((cache.secrets, cache.variables["URL"].as_str()), (None, "${secrets.A}"));

    assert_eq!(replaced_by(&mut sim, |sim| drop(set(sim, env, &["C"]))), [""; 0]);
    assert_eq!(replaced_by(&mut sim, |sim| drop(set(sim, env, &["A"]))), ["web"]);
    assert_eq!(replaced_by(&mut sim, |sim| drop(set(sim, env, &["B"]))), ["db"]);
    assert_eq!(replaced_by(&mut sim, |sim| drop(sim.ok(roll_back(env, None)))), ["db"]);
    let mut edited = referring();
    let file = &mut edited.processes.get_mut(&name("db")).expect("a process").files[0];
    file.content = format!("{}\n", file.content).into();
    assert_eq!(replaced_by(&mut sim, |sim| drop(sim.apply(edited))), ["db"]);
    let without = change(&sim.state, env, &[], &["A"]);
    assert_rejected!(sim.submit(without), Rejection::Secrets(SecretRefusal::Required { .. }));
    sim.assert_replays();
}

#[test]
fn first_reference_takes_the_other_secrets_away() {
    let mut sim = machines();
    let env = EnvId::from_u128(7);
    sim.ok(preparation(&sim, env, &["A", "B"], None));
    let mut plain = referring();
    set_variable(&mut plain, "web", "db://$${secrets.A|url}@db");
    plain.processes.get_mut("db").expect("a process").files[0].content = "$${secrets.B}".into();
    replaced_by(&mut sim, |sim| drop(sim.apply(plain)));
    assert_eq!(planned(&sim)["cache"].1.secrets, Some(1));
    assert_eq!(replaced_by(&mut sim, |sim| drop(sim.apply(referring()))), ["cache", "db", "web"]);
}

#[test]
fn unknown_secret_is_refused_with_the_command_to_set_it() {
    let (mut sim, _) = applied(&[]);
    assert_refused!(sim.apply(referring()), "reference to an unset secret", "processes.db.files[0]");
    let mut waiting = referring();
    waiting.secrets.required = [key("A"), key("B")].into();
    sim.apply(waiting).expect("it waits for what it requires");
}

#[test]
fn generated_secrets_and_their_apply_are_one_decision() {
    let mut sim = machines();
    let env = EnvId::from_u128(7);
    let mut generating = referring();
    generating.secrets.generate = [key("A")].into();
    assert_refused!(
        sim.submit(preparation(&sim, env, &["A"], Some(generating.clone()))),
        "preparation without a secret"
    );
    assert!(sim.state.envs.is_empty() && sim.state.secrets.bundles.is_empty());
    generating.secrets.generate.insert(key("B"));
    let racing =
        [7, 8].map(|id| preparation(&sim, EnvId::from_u128(id), &["A", "B"], Some(generating.clone())));
    sim.ok(racing[0].clone());
    for late in racing {
        assert_eq!(sim.submit(late).expect_err("another was quicker").code(), "version_conflict");
    }
    sim.run(30);
    assert_eq!((planned(&sim).len(), sim.state.secrets.bundles[&env].newest()), (3, 1));
}

#[derive(Clone, Debug)]
enum Act {
    Apply { app: usize, requires: Vec<usize>, refers: Option<usize> },
    Set { app: usize, names: Vec<usize> },
    Unset { app: usize, name: usize },
    Back { app: usize, to: Option<u32> },
    Run { passes: u32 },
}

const APPS: [&str; 2] = ["shop", "blog"];
const NAMES: [&str; 3] = ["A", "B", "C"];

fn act() -> impl Strategy<Value = Act> {
    let some = prop::collection::vec(0..NAMES.len(), 1..3);
    prop_oneof![
        2 => (0..2usize, prop::collection::vec(0..NAMES.len(), 0..3), prop::option::of(0..NAMES.len()))
            .prop_map(|(app, requires, refers)| Act::Apply { app, requires, refers }),
        3 => (0..2usize, some).prop_map(|(app, names)| Act::Set { app, names }),
        1 => (0..2usize, 0..NAMES.len()).prop_map(|(app, name)| Act::Unset { app, name }),
        1 => (0..2usize, prop::option::of(1..6u32)).prop_map(|(app, to)| Act::Back { app, to }),
        3 => (1..12u32).prop_map(|passes| Act::Run { passes }),
    ]
}

/// Checks `secrets_stay_home`: a bundle holds only values sealed for its own environment and version, and an
/// instance gets its own environment's secrets, including all that its release requires.
fn at_home(sim: &SimCluster) {
    for (env, bundle) in &sim.state.secrets.bundles {
        for (number, version) in &bundle.versions {
            for (name, value) in &version.values {
                assert_eq!(value.sealed, sealed(*env, value.since, name.as_str()), "version {number}");
                assert!(value.since <= *number);
            }
        }
    }
    for node in sim.state.nodes.keys() {
        let plan = node_plans::node_plan(&sim.state, "test", *node).expect("it is known");
        for (id, planned) in plan.instances {
            let instance = &sim.state.instances[&id];
            assert_eq!((planned.spec.env_id, planned.spec.secrets), (instance.env, instance.secrets));
            let required = &sim.state.releases[&instance.release].manifest.secrets.required;
            let has: BTreeSet<SecretKey> = match instance.secrets {
                None => BTreeSet::new(),
                Some(version) => {
                    let bundle = &sim.state.secrets.bundles[&instance.env];
                    let version = bundle.versions.get(&version).expect("what is in use is kept");
                    version.values.keys().cloned().collect()
                }
            };
            assert!(required.is_subset(&has), "{required:?} of {has:?}");
            let named = planned.spec.variables.values().flat_map(|text| secret_reference::names(text));
            assert_eq!(planned.spec.secret_names, named.collect(), "it gets what it names, and no more");
            assert!(planned.spec.secret_names.is_subset(&has));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn secrets_stay_home(acts in prop::collection::vec(act(), 1..25)) {
        let mut sim = machines();
        let mut tags = BTreeMap::<usize, usize>::new();
        for act in acts {
            let env = |sim: &SimCluster, app: usize| {
                let app = sim.state.app_names.get(&(sim.org, name(APPS[app])))?;
                sim.state.env_names.get(&(*app, name("prod"))).copied()
            };
            let named = |all: &[usize]| all.iter().map(|nth| NAMES[*nth]).collect::<Vec<_>>();
            match act {
                Act::Apply { app, requires, refers } => {
                    let tag = tags.entry(app).or_default();
                    *tag += 1;
                    let host = format!("{}.example", APPS[app]);
                    let mut wanted =
                        manifest(APPS[app], &tag.to_string(), &[("web", 1, 64)], Some(&host));
                    wanted.secrets.required = named(&requires).into_iter().map(key).collect();
                    if let Some(name) = refers.map(|nth| NAMES[nth]) {
                        wanted.secrets.required.insert(key(name));
                        set_variable(&mut wanted, "web", &format!("${{secrets.{name}}}"));
                    }
                    sim.apply(wanted).expect("accepted");
                }
                Act::Set { app, names } => {
                    if let Some(env) = env(&sim, app) {
                        set(&mut sim, env, &named(&names));
                    }
                }
                Act::Unset { app, name } => {
                    if let Some(env) = env(&sim, app) {
                        // Rejected if the secret is missing or required.
                        let command = change(&sim.state, env, &[], &[NAMES[name]]);
                        drop(sim.submit(command));
                    }
                }
                Act::Back { app, to } => {
                    if let Some(env) = env(&sim, app) {
                        drop(sim.submit(roll_back(env, to)));
                    }
                }
                Act::Run { passes } => sim.run(passes),
            }
            at_home(&sim);
        }
    }
}

/// Sets one value, with these details.
fn set_with(sim: &mut SimCluster, env: EnvId, secret: &str, wanted: VersionDetails) {
    let mut command = change(&sim.state, env, &[secret], &[]);
    if let Command::Secrets(SecretsCommand::Change { details, .. }) = &mut command {
        *details = wanted;
    }
    sim.ok(command);
}

#[test]
fn variable_reaches_only_the_chosen_process() {
    let mut sim = machines();
    sim.apply(manifest("shop", "1", &[("web", 1, 64), ("db", 1, 64)], None)).expect("accepted");
    let env = sim.env("shop", "prod");
    sim.run(30);
    let variable = Variable { is_plain: false, recipients: Recipients::Only([name("web")].into()) };
    set_with(
        &mut sim,
        env,
        "PAY_KEY",
        VersionDetails::User { variables: [(key("PAY_KEY"), variable)].into() },
    );
    sim.run(30);
    let plan = node_plans::node_plan(&sim.state, "log", sim.node_named("a")).expect("a plan");
    let live: Vec<InstanceId> =
        sim.state.instances_of(env).filter(|(_, instance)| instance.is_live()).map(|(id, _)| id).collect();
    assert_eq!(live.len(), 2);
    for id in live {
        let spec = &plan.instances[&id].spec;
        let is_web = spec.process == name("web");
        let value = spec.variables.get("PAY_KEY").map(String::as_str);
        assert_eq!(value, is_web.then_some("${secrets.PAY_KEY}"));
        assert_eq!(spec.secrets.is_some(), is_web, "the file with all secrets does not have it either");
    }
}

#[test]
fn variable_of_an_app_with_one_image_reaches_no_image_of_a_third_party() {
    const OWN: &str = "registry.test:5000/shop:2";
    const OTHER: &str = "registry.test:5000/proxy:1";
    let mut sim = machines();
    let mut deploy = |images: &[(&str, &str)]| {
        let processes: Vec<_> = images.iter().map(|(process, _)| (*process, 1, 16)).collect();
        let mut manifest = manifest("shop", "1", &processes, None);
        manifest.image.reference = images[0].1.to_owned();
        for (process, image) in &images[1..] {
            manifest.processes.get_mut(&name(process)).expect("declared").image = Some((*image).to_owned());
        }
        sim.apply(manifest).expect("accepted");
        let env = sim.env("shop", "prod");
        sim.state.release_of(sim.state.envs[&env].latest).expect("a release").clone()
    };
    let first = deploy(&[("web", "registry.test:5000/shop:1")]);
    let variable = Variable { is_plain: false, recipients: Recipients::App(first.workloads().own_image()) };
    let mut check = |images: &[(&str, &str)], wanted: &[&str]| {
        let recipients = deploy(images).workloads().recipients(&key("PAY_KEY"), &variable);
        assert_eq!(recipients, wanted.iter().copied().map(name).collect::<Vec<_>>(), "{images:?}");
    };
    check(&[("web", OWN), ("proxy", OTHER)], &["web"]);
    check(&[("web", OTHER), ("app", OWN)], &["app"]);
    check(&[("proxy", OTHER)], &[]);
    check(&[("renamed", OWN)], &["renamed"]);
    check(&[("web", "moved.test/shop:2"), ("proxy", OTHER)], &["web"]);
}

#[test]
fn rollback_undoes_the_values_of_a_failed_deploy() {
    let (mut sim, env) = applied(&[]);
    set(&mut sim, env, &["API_KEY"]);
    sim.run(30);
    let release = sim.state.envs[&env].releases[0];
    sim.ok(apply_with_values(&sim, env, &["API_KEY"], requiring("1", &[])));
    sim.run_with(40, |state, id| match state.instances[&id].secrets {
        Some(2) => crashed(Reason::Exited),
        _ => Change::Ready,
    });
    assert_eq!(sim.state.deploys[&sim.latest_deploy(env)].state, DeployState::Failed);
    let values = EarlierValues::Leave;
    sim.ok(Command::Secrets(SecretsCommand::RollBackRelease {
        restrictions: Default::default(),
        env,
        release,
        ports: Ports::default(),
        values,
    }));
    assert_eq!(sim.state.deploys[&sim.latest_deploy(env)].secrets, Some(3));
    assert_eq!(sim.state.secrets.bundles[&env].versions[&3].values[&key("API_KEY")].since, 1);
}

#[test]
fn rollback_names_a_replaced_key_and_keeps_it_unless_asked() {
    let (mut sim, env) = applied(&[]);
    set(&mut sim, env, &["API_KEY"]);
    sim.run(30);
    let release = sim.state.envs[&env].releases[0];
    sim.apply(requiring("2", &[])).expect("accepted");
    sim.run(30);
    set(&mut sim, env, &["API_KEY"]);
    sim.run(30);
    let undo = |values| Undo::of(&sim.state, env, release, values).expect("known");
    assert_eq!(undo(EarlierValues::Leave), Undo { kept: [key("API_KEY")].into(), ..Undo::default() });
    assert_eq!(
        undo(EarlierValues::Restore),
        Undo { restored: [(key("API_KEY"), 1)].into(), ..Undo::default() }
    );
}

#[test]
fn failed_apply_with_values_has_one_next_step() {
    let (mut sim, env) = applied(&[]);
    set(&mut sim, env, &["API_KEY"]);
    sim.run(30);
    let release = sim.state.envs[&env].releases[0];
    sim.ok(apply_with_values(&sim, env, &["API_KEY", "NEW_KEY"], requiring("2", &[])));
    sim.run_with(40, |state, id| match state.instances[&id].secrets {
        Some(2) => crashed(Reason::Exited),
        _ => Change::Ready,
    });
    assert_eq!(sim.state.deploys[&sim.latest_deploy(env)].state, DeployState::Failed);
    assert!(why(&sim, env, "deploy").is_some());
    assert_eq!(why(&sim, env, "secrets"), None);
    // The new secret stays, because a volume may have been initialized with it.
    let undo = Undo::of(&sim.state, env, release, EarlierValues::Leave).expect("known");
    assert_eq!(undo, Undo { restored: [(key("API_KEY"), 1)].into(), ..Undo::default() });
}

/// Release 1 serves with version 1 of `KEY` and `OTHER`. An apply of release 2 has brought another `KEY`, and failed.
fn after_failed_apply() -> (SimCluster, EnvId) {
    let mut sim = machines();
    let env = EnvId::from_u128(7);
    sim.ok(preparation(&sim, env, &["KEY", "OTHER"], Some(requiring("1", &["KEY"]))));
    sim.run(20);

    sim.ok(apply_with_values(&sim, env, &["KEY"], requiring("2", &["KEY"])));
    fail_latest(&mut sim, env);
    (sim, env)
}

fn fail_latest(sim: &mut SimCluster, env: EnvId) {
    let failure = DeployFailure::Deadline { waiting: String::new() };
    sim.ok(Command::Deploy(DeployCommand::Fail { deploy: sim.latest_deploy(env), failure }));
}

fn restart(env: EnvId) -> Command {
    Command::Deploy(DeployCommand::Restart { env, ports: Ports::default() })
}

/// The versions that have set the values of `KEY` in the live instances.
fn keys_in_use(sim: &SimCluster, env: EnvId) -> BTreeSet<u32> {
    let bundle = &sim.state.secrets.bundles[&env];
    let numbers = versions(sim, env).into_iter().flatten();
    numbers.map(|number| bundle.versions[&number].values[&key("KEY")].since).collect()
}

#[test]
fn routine_commands_leave_out_the_secrets_of_a_failed_apply() {
    let (failed, env) = after_failed_apply();
    let mut restarted = failed.clone();
    restarted.ok(restart(env));
    restarted.run(20);
    assert!(restarted.explain(env).is_empty(), "{:?}", restarted.explain(env));

    let Command::Deploy(apply) = apply_command(failed.org, requiring("3", &["KEY"]), Ports::default()) else {
        unreachable!("it makes no other")
    };
    let first = failed.state.envs[&env].releases[0];
    let ports = Ports::default();
    let commands = [
        restart(env),
        crate::sim_cluster::scale(env, "web", 3),
        change(&failed.state, env, &["OTHER"], &[]),
        Command::Secrets(SecretsCommand::Carry { env, base: 2 }),
        Command::Secrets(SecretsCommand::ApplyDerived { env, apply: Box::new(apply) }),
        Command::Secrets(SecretsCommand::RollBackRelease {
            restrictions: Default::default(),
            env,
            release: first,
            ports,
            values: EarlierValues::Leave,
        }),
    ];
    for before in [&failed, &restarted] {
        for command in &commands {
            let mut sim = before.clone();
            sim.ok(command.clone());
            sim.run(20);
            assert_eq!(keys_in_use(&sim, env), [1].into(), "{command:?}");
            sim.assert_replays();
        }
    }

    // Undoing the change of another secret does not go to a version with the failed value.
    let mut changed = failed.clone();
    set(&mut changed, env, &["OTHER"]);
    changed.run(20);
    changed.ok(roll_back(env, None));
    changed.run(20);
    assert_eq!(keys_in_use(&changed, env), [1].into());

    restarted.apply(requiring("2", &["KEY"])).expect("accepted");
    restarted.run(20);
    assert_eq!(keys_in_use(&restarted, env), [2].into(), "the next apply gets the value");
}

#[test]
fn restart_leaves_out_a_failed_value_that_a_user_has_set() {
    let (mut sim, env) = applied(&["KEY"]);
    set(&mut sim, env, &["KEY"]);
    sim.run(20);
    set(&mut sim, env, &["KEY"]);
    fail_latest(&mut sim, env);

    sim.ok(restart(env));
    sim.run(20);
    assert_eq!(keys_in_use(&sim, env), [1].into());
    let line = why(&sim, env, "secrets").expect("the new value does not serve");
    assert!(matches!(line.fault, EnvFault::Secrets { rollout: SecretsRollout::Failed, .. }), "{line:?}");

    // The value may have failed only for lack of another one.
    set(&mut sim, env, &["OTHER"]);
    sim.run(20);
    assert_eq!(keys_in_use(&sim, env), [2].into());
}
