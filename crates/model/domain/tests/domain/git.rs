//! Pushes from their poll to their deploy, and the placement of their builds.

use crate::{
    microvms,
    previews::developer_on,
    quotas::{self, MIB},
    sim_cluster::{SimCluster, manifest, name, pins, scale},
};
use holdfast_domain::{
    Actor, Command, DeployCommand, Event, Ports, Rejection, Role, TokenCommand,
    config::{ConfigCommand, Inherits},
    git::{GitChange, GitCommand, GitEvent, GitStep, Push, Settings},
    memory_caps::shortage,
    node_plans,
    previews::PreviewRefusal,
    runs::RunCommand,
};
use holdfast_types::{
    ByteSize, Digest, DurationMs, EnvId, InstanceId, RequestId, TokenId,
    build::BuildLimits,
    git::{Commit, GitSource, Privilege, PullRequest, PushKind, PushState},
    manifest::{Manifest, Process, Task},
    microvm::Support,
    plan::{Change, Desired},
    quota::Resource,
    run::{Outcome, RunEnd},
};

const LOG: &str = "holdfast-test";

fn settings() -> Box<Settings> {
    let source =
        GitSource { branch: "main".into(), paths: vec!["web".into()], previews: true, ..<_>::default() };
    Box::new(Settings { source, sealed: None, key_id: "1".into(), log: LOG.into() })
}

pub fn events() -> Vec<Event> {
    let pushed = GitChange::Pushed { commit: "a".into(), pull: None, is_retry: false };
    let changes = [GitChange::Connected(settings()), pushed, GitChange::Closed { pull: 2 }];
    changes.map(|change| Event::Git(GitEvent { env: EnvId::from_u128(4), change })).into()
}

pub fn events_of_grants() -> Vec<Event> {
    let privilege = Privilege::Namespace("payroll".parse().expect("a path"));
    let changes = [
        GitChange::Identified { branch: TokenId::from_u128(5), previews: None },
        GitChange::Requested { push: 1, privileges: [privilege.clone()].into() },
        GitChange::Granted { to: PushKind::Branch, privilege },
        GitChange::GrantRevoked { grant: 1 },
        GitChange::SubmodulesSet { urls: ["https://git.test/team/theme.git".to_owned()].into() },
    ];
    changes.map(|change| Event::Git(GitEvent { env: EnvId::from_u128(4), change })).into()
}

fn shop(tag: &str) -> Manifest {
    manifest("shop", tag, &[("web", 1, 64)], None)
}

/// A cluster in which a developer has connected `shop/prod`, which serves.
struct Fixture {
    sim: SimCluster,
    env: EnvId,
    by: Actor,
}

impl Fixture {
    fn new() -> Self {
        Self::connected_by(|sim| developer_on(sim, 9, "app:acme/shop"))
    }

    fn connected_by_owner() -> Self {
        Self::connected_by(|sim| Actor::Token(sim.create_token(10, Role::Owner, None)))
    }

    fn connected_by(maker: fn(&mut SimCluster) -> Actor) -> Self {
        let mut sim = SimCluster::new();
        let node = sim.add_host("one", 1024);
        sim.machine(node).builds =
            Some(BuildLimits { memory: ByteSize::from_mib(2048), timeout: DurationMs::from_secs(600) });
        sim.apply(shop("0")).expect("applied");
        sim.run(20);
        let by = maker(&mut sim);
        let label = "shop/prod".parse().expect("a label");
        let connect =
            GitCommand::Connect { org: sim.org, label, settings: settings(), submodules: <_>::default() };
        sim.submit_by(by, Command::Git(connect)).expect("connected");
        Self { env: sim.env("shop", "prod"), sim, by }
    }

    fn step(&mut self, step: GitStep) -> Result<Vec<Event>, Rejection> {
        let actor = match &step {
            GitStep::Build { push } | GitStep::Apply { push, .. } => self.actor_of(*push),
            _ => self.by,
        };
        self.sim.submit_by(actor, Command::Git(GitCommand::Step(self.env, step)))
    }

    /// The token of the connection that a push acts as.
    fn actor_of(&self, push: u64) -> Actor {
        self.sim.state.push_actor(self.env, self.push(push).kind()).expect("it has tokens")
    }

    fn push(&self, number: u64) -> &Push {
        &self.sim.state.git[&self.env].pushes[&number]
    }

    /// Returns the number of the newest push.
    fn see(&mut self, commit: &str, pull: Option<PullRequest>) -> u64 {
        let since = self.sim.state.git[&self.env].since;
        self.step(GitStep::See { since, commit: commit.to_owned(), pull }).expect("noted");
        self.sim.state.git[&self.env].pushes.len() as u64
    }

    fn start_build(&mut self, push: u64) -> InstanceId {
        self.step(GitStep::Build { push }).expect("started");
        self.sim.run(6);
        self.push(push).run.expect("a run").0
    }

    /// Builds a push whose paths have the content `files`, unless it is skipped.
    fn build(&mut self, push: u64, files: u8) {
        let run = self.start_build(push);
        let files = Digest::from_sha256([files; 32]);
        self.step(GitStep::Fetched { push, commit: Commit::new("", "Ann", "A change"), files })
            .expect("noted");
        if self.push(push).state == PushState::Building {
            self.step(GitStep::Built { push, sealed: vec![1].into() }).expect("noted");
        }
        let end = RunEnd { outcome: Outcome::Succeeded, code: Some(0), detail: String::new() };
        self.sim.report(run, Change::Ended(end));
    }

    fn apply(&mut self, push: u64, env: &str, manifest: Manifest) -> Result<Vec<Event>, Rejection> {
        let apply = DeployCommand::Apply {
            org: self.sim.org,
            env: name(env),
            images: pins(&manifest),
            manifest: Box::new(manifest),
            ports: Ports::default(),
        };
        let applied =
            self.step(GitStep::Apply { push, apply: Box::new(Command::Deploy(apply)), notes: Vec::new() });
        self.sim.run(20);
        applied
    }
}

#[test]
fn push_deploys_once_and_only_to_its_environment() {
    let mut fixture = Fixture::new();
    let push = fixture.see("a", None);
    fixture.build(push, 1);
    assert_rejected!(fixture.apply(push, "staging", shop("1")), Rejection::LifeCycle { .. });
    fixture.apply(push, "prod", shop("1")).expect("applied");
    assert_eq!(fixture.push(push).state, PushState::Deployed);
    let head = fixture.sim.state.head;
    fixture.see("a", None);
    assert_eq!(fixture.sim.state.head, head);
    assert_rejected!(fixture.step(GitStep::Build { push }), Rejection::LifeCycle { .. });
    assert_rejected!(fixture.apply(push, "prod", shop("2")), Rejection::LifeCycle { .. });
    fixture.sim.assert_replays();
}

#[test]
fn newer_push_wins_and_keeps_the_changes_of_skipped_ones() {
    let mut fixture = Fixture::new();
    let built = fixture.see("a", None);
    fixture.build(built, 1);
    let building = fixture.see("b", None);
    let run = fixture.start_build(building);
    let newest = fixture.see("c", None);
    assert_rejected!(fixture.apply(built, "prod", shop("1")), Rejection::LifeCycle { .. });
    assert!(fixture.sim.state.runs.get(run).is_some_and(|run| run.end.is_some()));
    fixture.build(newest, 1);
    fixture.apply(newest, "prod", shop("1")).expect("applied");
    let elsewhere = fixture.see("d", None);
    fixture.build(elsewhere, 1);
    assert_eq!([built, building, elsewhere].map(|it| fixture.push(it).state), [PushState::Skipped; 3]);
}

#[test]
fn rollback_holds_against_a_push_that_was_on_its_way() {
    let mut fixture = Fixture::new();
    fixture.sim.apply(shop("1")).expect("applied");
    fixture.sim.run(20);
    let push = fixture.see("a", None);
    fixture.build(push, 1);
    let back = DeployCommand::Rollback {
        restrictions: Default::default(),
        env: fixture.env,
        release: None,
        ports: Ports::default(),
    };
    let request = (RequestId::from_parts(fixture.sim.now, 1), [0; 32]);
    fixture.sim.submit_as(fixture.by, &Command::Deploy(back), Some(request), None);
    assert_eq!(fixture.see("a", None), push);
    assert_eq!(fixture.push(push).state, PushState::Skipped);
}

#[test]
fn stop_restore_and_lost_rights_pause_the_connection() {
    let mut fixture = Fixture::new();
    let env = fixture.env;
    let is_paused = |it: &Fixture, log| it.sim.state.git_pause(env, log, it.sim.now).is_some();
    assert!(is_paused(&fixture, "restored") && !is_paused(&fixture, LOG));
    let push = fixture.see("a", None);
    fixture.sim.ok(Command::Deploy(DeployCommand::Stop { env, processes: <_>::default() }));
    assert_rejected!(fixture.step(GitStep::Build { push }), Rejection::LifeCycle { .. });
    fixture.sim.ok(Command::Deploy(DeployCommand::Start { env, processes: <_>::default() }));
    fixture.build(push, 1);
    let Actor::Token(token) = fixture.by else { panic!("a token") };
    fixture.sim.ok(Command::Token(TokenCommand::Revoke { token }));
    assert!(is_paused(&fixture, LOG) && fixture.apply(push, "prod", shop("1")).is_err());
}

#[test]
fn fork_needs_approval_of_each_commit_and_gets_no_grant() {
    let mut fixture = Fixture::new();
    let fork = Some(PullRequest { number: 7, is_fork: true });
    let read = fixture.see("a", fork);
    let push = fixture.see("b", fork);
    assert_rejected!(fixture.step(GitStep::Approve { push: read }), Rejection::LifeCycle { .. });
    assert_rejected!(fixture.step(GitStep::Build { push }), Rejection::LifeCycle { .. });
    fixture.step(GitStep::Approve { push }).expect("approved");
    fixture.build(push, 1);
    let mut granting = shop("1");
    granting.network.allow_from.insert("shop/prod".parse().expect("a label"));
    for greedy in [granting, manifest("shop", "1", &[("web", 1, 64)], Some("shop.test"))] {
        assert_rejected!(fixture.apply(push, "pr-7", greedy), Rejection::Preview(PreviewRefusal::Fork(_)));
    }
    fixture.apply(push, "pr-7", shop("1")).expect("applied");
    let preview = fixture.sim.env("shop", "pr-7");
    fixture.step(GitStep::Close { pull: 7 }).expect("closed");
    assert!(fixture.sim.state.is_deleted(preview));
    fixture.sim.assert_replays();
}

#[test]
fn builds_take_turns_within_the_quota_and_outside_of_their_environment() {
    let Fixture { mut sim, env, by } = Fixture::new();
    quotas::set(&mut sim, Resource::Memory, 600 * MIB);
    for label in ["shop/prod", "shop/staging"] {
        let build = RunCommand::Build { org: sim.org, label: label.parse().expect("a label"), push: None };
        sim.submit_by(by, Command::Run(build)).expect("started");
        sim.run(6);
    }
    let plan = node_plans::node_plan(&sim.state, LOG, sim.node_named("one")).expect("a plan");
    let builds: Vec<_> = plan.instances.values().filter(|it| it.spec.builds_for().is_some()).collect();
    let [build] = builds[..] else { panic!("{builds:?}") };
    assert_eq!((build.desired, build.spec.builds_for()), (Desired::Running, Some(env)));
    assert!(!sim.state.envs.contains_key(&build.spec.env_id));
    assert!((400 * MIB..=536 * MIB).contains(&build.spec.memory.bytes()), "{}", build.spec.memory);
    sim.ok(scale(env, "web", 3));
}

#[test]
fn memory_of_its_own_build_is_no_shortage_for_a_deploy() {
    let mut fixture = Fixture::new();
    let push = fixture.see("a", None);
    fixture.start_build(push);
    let Fixture { sim, env, .. } = fixture;
    assert!(sim.state.nodes[&sim.node_named("one")].free() < ByteSize::from_mib(64));
    assert_eq!(shortage(&sim.state, env), None);
}

#[test]
fn app_with_many_builds_does_not_starve_another() {
    let Fixture { mut sim, env, .. } = Fixture::new();
    for label in ["shop/prod", "shop/prod", "late/prod"] {
        sim.ok(Command::Run(RunCommand::Build {
            org: sim.org,
            label: label.parse().expect("a label"),
            push: None,
        }));
        sim.run(6);
    }
    let (run, _) = sim.state.runs.of(env).next().expect("a build");
    sim.ok(Command::Run(RunCommand::Stop { run, why: String::new() }));
    sim.run(10);
    assert!(sim.state.runs.of(sim.env("late", "prod")).any(|(_, run)| run.started.is_some()));
}

#[test]
fn push_does_not_pull_images_as_the_operator_who_connected_it() {
    let mut fixture = Fixture::connected_by_owner();
    assert!(fixture.sim.state.operates_cluster(fixture.by));
    let push = fixture.see("a", None);
    fixture.build(push, 1);
    fixture.apply(push, "prod", shop("1")).expect("applied");
    let state = &fixture.sim.state;
    assert!(
        state.release_of(state.envs[&fixture.env].serving).expect("a release").is_restricted(&name("web"))
    );
}

#[test]
fn connection_comes_back_with_its_environment() {
    let mut fixture = Fixture::new();
    let open = fixture.see("a", None);
    fixture.sim.keep_app_of(fixture.env).expect("deleted");
    assert!(fixture.sim.state.git.is_empty(), "its repository is not polled");

    fixture.sim.undelete(holdfast_domain::undelete::KeptId::Env(fixture.env), None).expect("undeleted");
    assert_eq!(fixture.push(open).state, PushState::Skipped);
    let next = fixture.see("b", None);
    assert_eq!(fixture.push(next).state, PushState::Queued);
}

#[test]
fn connection_of_version_1_0_gets_tokens_and_grants_for_what_serves() {
    let mut fixture = Fixture::connected_by(|sim| {
        sim.state.format = 1;
        let create = ConfigCommand::CreateNamespace {
            org: sim.org,
            path: "payroll".parse().expect("a path"),
            inherits: Inherits::Front,
            description: "".into(),
            settings: Default::default(),
            writers: None,
        };
        let owner = Actor::Token(sim.create_token(10, Role::Owner, None));
        sim.submit_by(owner, Command::Config(create)).expect("created");
        owner
    });
    let env = fixture.env;
    let mut reading = shop("1");
    reading.config.namespaces.push("payroll".parse().expect("a path"));
    let push = fixture.see("a", None);
    assert_eq!(fixture.actor_of(push), fixture.by, "servers of version 1.0 must be able to go on");
    fixture.build(push, 1);
    fixture.apply(push, "prod", reading).expect("applied");

    fixture.sim.state.format = 2;
    assert_eq!(fixture.sim.state.push_actor(env, PushKind::Branch), None);
    fixture.sim.ok(Command::Git(GitCommand::Step(env, GitStep::Identify)));

    let state = &fixture.sim.state;
    let [branch, previews] = PushKind::ALL.map(|kind| state.push_actor(env, kind).expect("a token"));
    let path = "payroll".parse().expect("a path");
    assert!(state.may_deploy(branch, env) && !state.operates_cluster(branch));
    assert!(state.may_read_namespace(branch, fixture.sim.org, &path));
    assert!(!state.may_deploy(previews, env) && !state.may_read_namespace(previews, fixture.sim.org, &path));
}

/// Changes the fixture's connection so that it names a Dockerfile.
fn connect_with_file(fixture: &mut Fixture) -> Result<Vec<Event>, Rejection> {
    let mut settings = settings();
    settings.source.files = vec!["Dockerfile".to_owned()];
    let label = "shop/prod".parse().expect("a label");
    let connect = GitCommand::Connect { org: fixture.sim.org, label, settings, submodules: <_>::default() };
    fixture.sim.submit_by(fixture.by, Command::Git(connect))
}

#[test]
fn connection_names_files_only_after_the_upgrade() {
    let mut fixture = Fixture::connected_by(|sim| {
        sim.state.format = 1;
        Actor::Token(sim.create_token(10, Role::Owner, None))
    });
    assert!(matches!(connect_with_file(&mut fixture), Err(Rejection::NotUpgraded(_))));

    fixture.sim.state.format = 2;
    connect_with_file(&mut fixture).expect("connected");
}

#[test]
fn other_files_get_a_new_token_and_a_new_build() {
    let mut fixture = Fixture::new();
    let first = fixture.see("a", None);
    let old_actor = fixture.actor_of(first);

    connect_with_file(&mut fixture).expect("connected");
    let second = fixture.see("a", None);
    assert_eq!([first, second].map(|push| fixture.push(push).state), [PushState::Skipped, PushState::Queued]);
    assert_ne!(fixture.actor_of(second), old_actor);
}

#[test]
fn preview_of_a_pull_request_inherits_the_requirement_of_microvms() {
    let mut fixture = Fixture::new();
    let node = fixture.sim.node_named("one");
    fixture.sim.machine(node).microvms = Some(Support::Kvm);
    fixture.sim.ok(microvms::require(&fixture.sim, Some("shop/prod"), microvms::KVM));

    let push = fixture.see("a", Some(PullRequest { number: 7, is_fork: false }));
    let run = fixture.start_build(push);
    let plan = node_plans::node_plan(&fixture.sim.state, LOG, node).expect("a plan");
    assert_eq!(plan.instances[&run].spec.microvm, microvms::KVM);
    assert_eq!(fixture.sim.state.required_microvm(fixture.sim.env("shop", "pr-7")), microvms::KVM);
}

#[test]
fn build_makes_way_for_the_deploy_of_another_app_and_is_queued_again() {
    let mut fixture = Fixture::new();
    let push = fixture.see("a", None);
    fixture.start_build(push);

    fixture.sim.apply(manifest("blog", "1", &[("web", 1, 256)], None)).expect("applied");
    fixture.sim.run(40);
    let blog = fixture.sim.env("blog", "prod");
    assert!(fixture.sim.state.envs[&blog].serving.is_some());
    assert_eq!([push, push + 1].map(|it| fixture.push(it).state), [PushState::Skipped, PushState::Queued]);
}

#[test]
fn build_of_a_preview_makes_way_for_a_task() {
    let mut fixture = Fixture::new();
    let mut blog = manifest("blog", "1", &[("web", 1, 64)], None);
    blog.tasks.insert(name("job"), Task::new(Process::new(ByteSize::from_mib(300))));
    fixture.sim.apply(blog).expect("applied");
    fixture.sim.run(20);
    let push = fixture.see("a", Some(PullRequest { number: 7, is_fork: false }));
    fixture.start_build(push);

    let env = fixture.sim.env("blog", "prod");
    let start = RunCommand::Start {
        env,
        name: name("job"),
        command: Vec::new(),
        skips_entrypoint: false,
        timeout: None,
        attached: None,
        volumes: None,
    };
    fixture.sim.ok(Command::Run(start));
    fixture.sim.run(20);
    assert!(fixture.sim.state.runs.of(env).any(|(_, run)| run.started.is_some()));
    assert_eq!([push, push + 1].map(|it| fixture.push(it).state), [PushState::Skipped, PushState::Queued]);
}

#[test]
fn series_of_deploys_does_not_hold_up_a_build() {
    let mut fixture = Fixture::new();
    let push = fixture.see("a", None);
    fixture.step(GitStep::Build { push }).expect("started");
    let (run, _) = fixture.push(push).run.expect("a run");

    let end = fixture.sim.now.plus(DurationMs::from_secs(30));
    while fixture.sim.now < end {
        let mut blog = manifest("blog", &fixture.sim.state.head.to_string(), &[("web", 1, 16)], None);
        blog.deploy.stable = DurationMs::from_secs(40);
        fixture.sim.apply(blog).expect("applied");
        fixture.sim.run(6);
    }
    assert!(fixture.sim.state.runs.get(run).is_some_and(|run| run.started.is_some()));
}

#[test]
fn build_stops_when_its_connection_loses_its_rights() {
    let mut fixture = Fixture::new();
    let push = fixture.see("a", None);
    let run = fixture.start_build(push);

    let Actor::Token(token) = fixture.by else { panic!("a token") };
    fixture.sim.ok(Command::Token(TokenCommand::Revoke { token }));
    fixture.sim.run(10);
    assert!(fixture.sim.state.runs.get(run).is_some_and(|run| run.withdrawn.is_some()));
    assert_eq!([push, push + 1].map(|it| fixture.push(it).state), [PushState::Skipped, PushState::Queued]);
}

#[test]
fn build_of_a_preview_makes_way_for_that_of_production() {
    let mut fixture = Fixture::new();
    let of_preview = fixture.see("a", Some(PullRequest { number: 7, is_fork: false }));
    fixture.start_build(of_preview);

    let of_branch = fixture.see("b", None);
    let run = fixture.start_build(of_branch);
    fixture.sim.run(20);
    assert!(fixture.sim.state.runs.get(run).is_some_and(|run| run.started.is_some()));
    assert_eq!(fixture.push(of_preview).state, PushState::Skipped);
}

#[test]
fn named_files_and_port_survive_the_log() {
    let mut named = *settings();
    named.source.files = vec!["docker/Dockerfile".into()];
    named.source.port = std::num::NonZeroU16::new(3000);

    let change = GitChange::connected(named);
    let bytes = postcard::to_vec(&change).expect("encoded");
    assert_eq!(postcard::from_bytes::<GitChange>(&bytes).expect("decoded"), change);
}
