//! The life of a small installation on a simulated clock: the production sequencer decides every command, and the
//! production planner rolls out every deploy on one host that does at once what it is told.

use crate::storage::Storage;
use holdfast_domain::{
    Actor, Addressing, ClusterCommand, Command, Countdown, DeployCommand, Envelope, Event, InstanceCommand,
    NewToken, NodeCommand, Ports, State,
    plan::{self, NodeStatus, Observed, RoleStatus, Step},
    previews::PreviewCommand,
    runs::{RunCommand, RunEvent},
    secrets::{SecretsCommand, VersionDetails},
};
use holdfast_os::{Clock as _, OsRandom, Random as _, SimRandom, SystemClock};
use holdfast_server::{
    CommandResult, Proposal, Secret, Sequencer,
    encryption::{AssociatedData, Keyring, Source},
};
use holdfast_types::{
    ByteSize, Digest, DurationMs, EnvId, Epoch, InstanceId, Labels, MilliCpu, Name, NodeId, OrgId, RequestId,
    SecretKey, Timestamp,
    manifest::{EnvLabel, Manifest},
    plan::{Capacity, Change, NodeRole, PinnedImage, Transition},
    run::{Outcome, RunEnd},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};
use tokio::runtime::Runtime;

pub const APPS: u64 = 20;
const REPLICAS: usize = 2;
const MINUTES_PER_DAY: u64 = 24 * 60;
/// Minutes between two releases: 5,000 in a year.
const RELEASE_INTERVAL: u64 = 105;
/// Minutes between two previews: 1,000 in a year.
const PREVIEW_INTERVAL: u64 = 525;
const PREVIEW_LIFETIME: DurationMs = DurationMs::from_secs(2 * 86_400);
/// An app gets a new secret after this many of its releases.
const RELEASES_PER_SECRET: u64 = 10;
/// Minutes between two passes of the planners that expire previews and forget requests.
const HOUSEKEEPING_INTERVAL: u64 = 10;
/// Minutes between two restarts of the server, each with a snapshot. A real server writes more snapshots, but keeps only
/// the last two.
const RESTART_INTERVAL: u64 = 5 * MINUTES_PER_DAY;
/// The minutes before the end at which the last two snapshots are written. They are about 5,000 events apart, as on a
/// real server of this size, and every history has the same tail to replay.
const LAST_SNAPSHOTS: [u64; 2] = [1200, 500];
/// Passes of the rollout planner after which a deploy counts as stuck.
const PASSES_MAX: usize = 1000;

/// What a generated directory contains.
pub struct History {
    /// The token of the owner.
    pub token: Secret,
    pub events: u64,
    pub batches: u64,
    /// Releases outside previews.
    pub releases: u64,
    pub previews: u64,
    pub runs: u64,
}

/// Creates the data directory of a server that has run for this many days, until about now.
pub fn generate(data: &Path, days: u64) -> History {
    let minutes = days * MINUTES_PER_DAY;
    // An hour is left for the first deploys, so that the log does not end in the future.
    let installed = SystemClock.now().minus(DurationMs::from_secs((minutes + 60) * 60));
    let mut simulation = Simulation::new(data, installed);
    simulation.bootstrap();
    for _ in 0..APPS {
        simulation.release();
    }
    let with_task = simulation.env("app-0", "prod");
    for minute in 0..minutes {
        simulation.now = simulation.now.max(installed.plus(DurationMs::from_secs((minute + 55) * 60)));
        simulation.run_task(with_task);
        if minute.is_multiple_of(RELEASE_INTERVAL) {
            simulation.release();
        }
        if minute % PREVIEW_INTERVAL == RELEASE_INTERVAL / 2 {
            simulation.preview();
        }
        if minute.is_multiple_of(HOUSEKEEPING_INTERVAL) {
            simulation.housekeeping();
        }
        let left = minutes - minute;
        if left.is_multiple_of(RESTART_INTERVAL) || LAST_SNAPSHOTS.contains(&left) {
            simulation.storage.snapshot();
        }
        if left.is_multiple_of(30 * MINUTES_PER_DAY) {
            eprintln!("year: {} days are left to simulate", left / MINUTES_PER_DAY);
        }
    }
    let Simulation { storage, history, .. } = simulation;
    storage.finish();
    assert!(history.runs * 10 > minutes * 9, "the task ran {} times in {minutes} minutes", history.runs);
    history
}

struct Simulation {
    now: Timestamp,
    installed: Timestamp,
    random: SimRandom,
    sequencer: Sequencer,
    state: State,
    countdown: Countdown,
    keyring: Keyring,
    storage: Storage,
    history: History,
    runtime: Runtime,
}

impl Simulation {
    fn new(data: &Path, installed: Timestamp) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let storage = Storage::create(data, runtime.handle());
        let source = Source::of(data);
        source.create_if_first(&OsRandom, &State::default()).expect("a master key");
        let keyring = runtime.block_on(Keyring::new(source));
        let token = Secret::make(&OsRandom);
        Self {
            now: installed,
            installed,
            random: SimRandom::new(1),
            sequencer: Sequencer::new(State::default(), Epoch::new(1)),
            state: State::default(),
            countdown: Countdown::default(),
            keyring,
            storage,
            history: History { token, events: 0, batches: 0, releases: 0, previews: 0, runs: 0 },
            runtime,
        }
    }

    /// Creates the org and its owner, and enrols the host.
    fn bootstrap(&mut self) {
        let owner = NewToken { name: name("owner"), hash: self.history.token.hash(), expires: None };
        let cluster = self.storage.cluster.clone();
        self.execute(&[internal(Command::Cluster(ClusterCommand::Bootstrap {
            cluster,
            org: name("main"),
            owner,
        }))]);
        let hash = self.random_hash();
        let token = NewToken { name: name("join"), hash, expires: None };
        self.execute(&[internal(Command::Node(NodeCommand::CreateJoin { token }))]);
        let enrol = NodeCommand::Enrol {
            join: *self.state.token_hashes.get(&hash).expect("the join token exists"),
            name: name("host"),
            roles: BTreeSet::from([NodeRole::Agent, NodeRole::Edge]),
            capacity: Capacity { memory: ByteSize::from_mib(64 << 10), cpu: MilliCpu::new(64_000) },
            labels: Labels::new(),
            addressing: Addressing { host_networks: Some(BTreeMap::new()), ..Addressing::default() },
            credential: self.random_hash(),
        };
        self.execute(&[internal(Command::Node(enrol))]);
    }

    /// Deploys the next app, and sometimes changes its secret.
    fn release(&mut self) {
        let number = self.history.releases;
        self.history.releases += 1;
        let app = number % APPS;
        let apply = self.apply(app, "prod", number);
        self.request(apply);
        let env = self.env(&format!("app-{app}"), "prod");
        self.roll_out(env);
        if (number / APPS).is_multiple_of(RELEASES_PER_SECRET) {
            self.change_secret(env);
            self.roll_out(env);
        }
    }

    fn preview(&mut self) {
        let number = self.history.previews;
        self.history.previews += 1;
        let app = number % APPS;
        let env_name = format!("pr-{number}");
        let apply = Box::new(self.apply(app, &env_name, number));
        self.request(Command::Preview(PreviewCommand::Apply { apply, lifetime: PREVIEW_LIFETIME }));
        let env = self.env(&format!("app-{app}"), &env_name);
        self.roll_out(env);
    }

    fn apply(&self, app: u64, env: &str, commit: u64) -> Command {
        let manifest = Box::new(manifest(app, env, commit));
        let digest = Digest::from_sha256(self.random_hash());
        let images = PinnedImage { reference: manifest.image.reference.clone(), digest }.into();
        let ports = Ports::known(&self.state, &self.observed());
        Command::Deploy(DeployCommand::Apply { org: self.org(), env: name(env), manifest, images, ports })
    }

    fn change_secret(&mut self, env: EnvId) {
        let bundle = self.state.secrets.bundles.get(&env);
        let base = bundle.map_or(0, |bundle| bundle.newest());
        let (data_key, key) = match bundle {
            Some(bundle) => {
                let opened = self.runtime.block_on(self.keyring.open(Some(env), &bundle.key));
                (opened.expect("the master key is there"), None)
            }
            None => {
                let made = self.runtime.block_on(self.keyring.new_data_key(&OsRandom, Some(env)));
                let (data_key, wrapped) = made.expect("the master key is there");
                (data_key, Some(wrapped))
            }
        };
        let secret: SecretKey = "API_KEY".parse().expect("a valid name");
        let aad = AssociatedData::Secret { org: self.org(), env, version: base + 1, name: &secret };
        let sealed = data_key.seal(&OsRandom, &aad, &format!("{:032x}", self.random.u128()));
        let set = BTreeMap::from([(secret, sealed)]);
        let details = VersionDetails::default();
        self.request(Command::Secrets(SecretsCommand::Change {
            env,
            base,
            key,
            set,
            unset: BTreeSet::new(),
            details,
        }));
    }

    /// Runs the scheduled task once. The commands are those of the planner, which would take most of the time.
    fn run_task(&mut self, env: EnvId) {
        let created =
            self.execute(&[internal(Command::Run(RunCommand::Schedule { env, task: name("report") }))]);
        for envelope in created {
            let Event::Run(RunEvent::Created { run, .. }) = envelope.event else { continue };
            let mut proposals = vec![internal(Command::Run(RunCommand::Place { run, node: self.node() }))];
            proposals.extend(self.reports(run, 1, run_changes()));
            self.execute(&proposals);
            self.history.runs += 1;
        }
    }

    fn housekeeping(&mut self) {
        let mut steps = self.countdown.steps(&self.state, self.now, self.now);
        steps.extend(plan::garbage(&self.state, self.now));
        for envelope in self.propose(steps) {
            if let Event::EnvironmentDeleted { env, .. } = envelope.event {
                self.roll_out(env);
            }
        }
    }

    /// Runs the planner and the host until the environment has what it declares.
    fn roll_out(&mut self, env: EnvId) {
        for _ in 0..PASSES_MAX {
            let steps = plan::rollout(&self.state, env, &self.observed(), self.now);
            if steps.is_empty() && self.is_converged(env) {
                return;
            }
            let envelopes = self.propose(steps);
            let pause_ms = if envelopes.is_empty() { 5000 } else { 200 };
            self.now = self.now.plus(DurationMs::from_ms(pause_ms));
            let reports: Vec<Proposal> =
                envelopes.iter().flat_map(|envelope| self.reaction(&envelope.event)).collect();
            self.execute(&reports);
        }
        let steps = plan::rollout(&self.state, env, &self.observed(), self.now);
        panic!("{env} does not converge; the planner's steps: {steps:?}");
    }

    fn is_converged(&self, env: EnvId) -> bool {
        let instances = self.state.instances_of(env).count();
        match self.state.envs.get(&env) {
            Some(found) if !self.state.is_deleted(env) => found.rolling.is_none() && instances == REPLICAS,
            _ => instances == 0,
        }
    }

    /// What the host reports after an event.
    fn reaction(&self, event: &Event) -> Vec<Proposal> {
        match event {
            Event::InstanceAllocated { instance, .. } if self.state.runs.get(*instance).is_some() => {
                self.reports(*instance, 1, run_changes())
            }
            Event::InstanceAllocated { instance, .. } => {
                self.reports(*instance, 1, vec![Change::Preparing, Change::Booting, Change::Ready])
            }
            Event::InstanceReleased { instance, .. } => {
                self.reports(*instance, 4, vec![Change::Stopped, Change::Collected])
            }
            _ => Vec::new(),
        }
    }

    /// One report for each change, numbered from `first`.
    fn reports(&self, instance: InstanceId, first: u64, changes: Vec<Change>) -> Vec<Proposal> {
        let node = self.node();
        let mut reports = Vec::new();
        for (change, sequence) in changes.into_iter().zip(first..) {
            let transitions = vec![Transition { instance, sequence, at: self.now, change }];
            let report = internal(Command::Instance(InstanceCommand::Report { node, transitions }));
            reports.push(Proposal { actor: Actor::Node(node), ..report });
        }
        reports
    }

    /// The host has just renewed its leases, and has the newest plans.
    fn observed(&self) -> Observed {
        let generation = self.state.generation_of(self.state.head);
        let lease = Some(RoleStatus { last: self.now, generation, ..RoleStatus::default() });
        let status = NodeStatus { agent: lease.clone(), edge: lease, ..NodeStatus::default() };
        Observed {
            since: self.installed,
            nodes: [(self.node(), status)].into_iter().collect(),
            ..Observed::default()
        }
    }

    /// Executes a request of the owner.
    fn request(&mut self, command: Command) {
        let token = *self.state.token_hashes.get(&self.history.token.hash()).expect("the owner has a token");
        let request = Some((RequestId::from_parts(self.now, self.random.u128()), self.random_hash()));
        self.execute(&[Proposal { actor: Actor::Token(token), request, ..internal(command) }]);
    }

    /// Submits the steps of a planner. A step may be refused, because an earlier one has made it obsolete.
    fn propose(&mut self, steps: Vec<Step>) -> Vec<Envelope> {
        let proposal = |step: Step| Proposal { cause: Some(step.cause), ..internal(step.command) };
        let proposals: Vec<Proposal> = steps.into_iter().map(proposal).collect();
        self.decide(&proposals).1
    }

    /// Submits commands that must succeed.
    fn execute(&mut self, proposals: &[Proposal]) -> Vec<Envelope> {
        let (answers, envelopes) = self.decide(proposals);
        for (answer, proposal) in answers.iter().zip(proposals) {
            assert!(matches!(answer, CommandResult::Executed { .. }), "{:?}: {answer:?}", proposal.command);
        }
        envelopes
    }

    /// Decides commands, and stores the events of each as a batch of its own.
    fn decide(&mut self, proposals: &[Proposal]) -> (Vec<CommandResult>, Vec<Envelope>) {
        if proposals.is_empty() {
            return (Vec::new(), Vec::new());
        }
        let random = &self.random;
        let decided = self.sequencer.decide(proposals, self.now, || random.u128());
        assert_eq!(decided.answers.len(), proposals.len(), "all commands fit into one batch");
        let mut encoded = decided.batch.events.into_iter();
        for answer in &decided.answers {
            let CommandResult::Executed { event, .. } = answer else { continue };
            let count = event.get() - self.history.events;
            if count > 0 {
                self.storage.append(encoded.by_ref().take(count as usize).collect());
                self.history.events = event.get();
                self.history.batches += 1;
            }
        }
        self.state = decided.state;
        (decided.answers, decided.envelopes)
    }

    fn org(&self) -> OrgId {
        *self.state.orgs.keys().next().expect("the org exists")
    }

    fn node(&self) -> NodeId {
        *self.state.nodes.keys().next().expect("the host is enrolled")
    }

    fn env(&self, app: &str, env: &str) -> EnvId {
        let label = EnvLabel { app: name(app), env: name(env) };
        self.state.env_of(self.org(), &label).expect("the environment exists")
    }

    fn random_hash(&self) -> [u8; 32] {
        let mut hash = [0; 32];
        hash[..16].copy_from_slice(&self.random.u128().to_le_bytes());
        hash[16..].copy_from_slice(&self.random.u128().to_le_bytes());
        hash
    }
}

fn name(text: &str) -> Name {
    text.parse().expect("a valid name")
}

fn internal(command: Command) -> Proposal {
    Proposal { command, actor: Actor::System, judged: None, request: None, cause: None }
}

/// What a host reports of a run that succeeds.
fn run_changes() -> Vec<Change> {
    let ended = Change::Ended(RunEnd::new(Outcome::Succeeded, ""));
    vec![Change::Preparing, Change::Booting, ended, Change::Stopped, Change::Collected]
}

/// A routed web process with a dozen variables. Every fourth app mounts a file of 20 KB, and the first app has the task.
fn manifest(app: u64, env: &str, commit: u64) -> Manifest {
    let mut text = format!(
        r#"app = "app-{app}"
image = "registry.example/app-{app}:{commit}"

[[routes]]
host = "{env}.app-{app}.test"
mode = "tls"
process = "web"
port = 8000

[processes.web]
replicas = {REPLICAS}
memory = "128Mi"
command = ["gunicorn", "--bind", "[::]:8000", "app.wsgi"]
ports = [8000]
env.COMMIT = "{commit}"
"#
    );
    text.extend((0..10).map(|nth| format!("env.SETTING_{nth} = \"https://service-{nth}.example/api/v2\"\n")));
    // The secret is set after the first release of an app.
    if env == "prod" && commit >= APPS {
        text.push_str("env.API_KEY = \"${secrets.API_KEY}\"\n");
    }
    if app.is_multiple_of(4) {
        text.push_str("files = [{ path = \"/etc/app/settings.conf\", source = \"settings.conf\" }]\n");
    }
    if app == 0 && env == "prod" {
        text.push_str(
            "[tasks.report]\nmemory = \"64Mi\"\ncommand = [\"report\"]\nschedule = \"* * * * *\"\n",
        );
    }
    let read = |_: &str| {
        let lines: Vec<String> = (0..1000).map(|nth| format!("option_{nth:04} = {app:05}")).collect();
        Ok(lines.join("\n"))
    };
    holdfast_manifest::parse("holdfast.toml", &text, env, &read).expect("the manifest is valid").0
}
