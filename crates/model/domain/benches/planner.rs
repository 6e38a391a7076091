//! How fast the rollout planner places 100,000 instances on 1,000 empty hosts, and replans after one change.
//! Deciding and applying the steps is timed separately; no log is written. Writes
//! `target/bench/planner.json`.

#![allow(clippy::disallowed_methods, reason = "a measurement needs a clock and leaves a file behind")]

use holdfast_domain::{
    Actor, ClusterCommand, Command, Context, DeployCommand, Envelope, Event, InstanceCommand, NewToken,
    Ports, State, decide,
    plan::{self, NodeStatus, Observed, RoleStatus, Round},
};
use holdfast_types::{
    ByteSize, Digest, Epoch, MilliCpu, Name, NodeId, Timestamp, TokenId,
    manifest::{Image, Manifest, Process, SCHEMA},
    plan::{Capacity, NodeRole, PinnedImage},
};
use std::{
    net::Ipv6Addr,
    time::{Duration, Instant},
};

const HOSTS: u32 = 1000;
const INSTANCES: u32 = 100_000;
const CHANGES: usize = 101;
const NOW: Timestamp = Timestamp::from_ms(1_800_000_000_000);

#[derive(Default)]
struct Cluster {
    state: State,
    observed: Observed,
    rng_state: u128,
}

fn name(text: impl AsRef<str>) -> Name {
    text.as_ref().parse().expect("a name")
}

impl Cluster {
    fn write(&mut self, event: Event) {
        let id = self.state.head.next();
        let sequence = self.state.next_sequence(event.subject());
        let actor = Actor::System;
        let epoch = Epoch::new(1);
        self.state.apply(&Envelope {
            id,
            epoch,
            at: NOW,
            actor,
            request: None,
            cause: None,
            sequence,
            scope: None,
            event,
        });
    }

    fn submit(&mut self, command: &Command) {
        self.rng_state =
            self.rng_state.wrapping_mul(0x2360_ED05_1FC6_5DA4_4385_DF64_9FCC_F645).wrapping_add(1);
        let actor = Actor::System;
        let random = self.rng_state >> 13;
        let context = Context { now: NOW, actor, judged: None, request: None, cause: None, random };
        let decision = decide(&self.state, command, &context).expect("the command is accepted");
        decision.events.into_iter().for_each(|event| self.write(event));
    }

    /// Adds a host in one of three zones. Every second host has an SSD, and every hundredth an edge.
    fn join(&mut self, nth: u32) {
        let node = NodeId::from_u128(u128::from(nth) + 1);
        let join = TokenId::from_u128(1);
        let is_edge = nth.is_multiple_of(100);
        let roles = [NodeRole::Agent].into_iter().chain(is_edge.then_some(NodeRole::Edge)).collect();
        let capacity = Capacity { memory: ByteSize::from_mib(16 << 10), cpu: MilliCpu::new(16_000) };
        let prefix = Ipv6Addr::from((0xfd00u128 << 112) + (u128::from(nth) << 64));
        self.write(Event::NodeEnrolled {
            node,
            name: name(format!("node-{nth}")),
            roles,
            capacity,
            prefix,
            join,
        });
        self.write(Event::NodeActivated { node });
        let labels = [format!("zone={}", nth % 3), format!("disk={}", ["ssd", "hdd"][nth as usize % 2])];
        let labels = labels.iter().map(|text| holdfast_types::parse_label(text).expect("a label")).collect();
        self.write(Event::NodeConfigured { node, labels, drain_parallel: 1, capacity });
        let seen = RoleStatus { last: NOW, ..RoleStatus::default() };
        let status =
            NodeStatus { edge: is_edge.then(|| seen.clone()), agent: Some(seen), ..NodeStatus::default() };
        self.observed.nodes.insert(node, status);
    }

    /// Deploys an app. Apps rotate through the placement rules: require, prefer, one per host, none.
    fn apply(&mut self, nth: u32, replicas: u32) {
        let mut process = Process { replicas, ..Process::new(ByteSize::from_mib(64)) };
        let ssd = [holdfast_types::parse_label("disk=ssd").expect("a label")].into();
        match nth % 4 {
            0 => process.placement.require = ssd,
            1 => process.placement.prefer = ssd,
            2 => process.placement.one_per_host = true,
            _ => {}
        }
        let reference = "registry.example/app:1".to_owned();
        let manifest = Box::new(Manifest {
            schema: SCHEMA,
            sleep_after: None,
            app: name(format!("app-{nth}")),
            image: Image { reference: reference.clone() },
            processes: [(name("web"), process)].into(),
            tasks: Default::default(),
            routes: Vec::new(),
            volumes: Vec::new(),
            secrets: Default::default(),
            config: Default::default(),
            deploy: Default::default(),
            network: Default::default(),
        });
        let org = *self.state.orgs.keys().next().expect("an org");
        let image = PinnedImage { reference, digest: Digest::from_sha256([1; 32]) };
        let ports = Ports::known(&self.state, &self.observed);
        self.submit(&Command::Deploy(DeployCommand::Apply {
            org,
            env: name("prod"),
            manifest,
            images: image.into(),
            ports,
        }));
    }

    /// Plans in rounds until everything is placed. Returns the time of planning, and of deciding and
    /// applying.
    fn fill(&mut self) -> (Duration, Duration) {
        let mut planning = Duration::ZERO;
        let mut applying = Duration::ZERO;
        while self.state.instances.len() < INSTANCES as usize {
            let start = Instant::now();
            let mut round = Round::default();
            let envs = self.state.envs.keys();
            let steps: Vec<_> =
                envs.flat_map(|env| round.rollout(&self.state, *env, &self.observed, NOW)).collect();
            planning += start.elapsed();
            assert!(!steps.is_empty(), "the planner made no progress");
            let start = Instant::now();
            steps.iter().for_each(|step| self.submit(&step.command));
            applying += start.elapsed();
        }
        (planning, applying)
    }

    /// The median time to plan an environment that was scaled up by one.
    fn change(&mut self, replicas: u32) -> Duration {
        let mut times = Vec::new();
        for env in self.state.envs.keys().copied().take(CHANGES).collect::<Vec<_>>() {
            self.submit(&Command::Deploy(DeployCommand::Scale {
                env,
                process: name("web"),
                replicas: replicas + 1,
            }));
            let start = Instant::now();
            let steps = plan::rollout(&self.state, env, &self.observed, NOW);
            times.push(start.elapsed());
            let commands: Vec<_> = steps.iter().map(|step| &step.command).collect();
            assert!(
                matches!(commands[..], [Command::Instance(InstanceCommand::Allocate { .. })]),
                "{commands:?}"
            );
        }
        times.sort();
        times[times.len() / 2]
    }
}

/// The results for apps with this many replicas, as fields of a JSON object.
fn measure(replicas: u32) -> String {
    let mut cluster = Cluster { rng_state: 11, ..Cluster::default() };
    cluster.observed.since = NOW;
    let owner = NewToken { name: name("first"), hash: [1; 32], expires: None };
    cluster.submit(&Command::Cluster(ClusterCommand::Bootstrap {
        cluster: "bench".into(),
        org: name("acme"),
        owner,
    }));
    (0..HOSTS).for_each(|nth| cluster.join(nth));
    (0..INSTANCES / replicas).for_each(|nth| cluster.apply(nth, replicas));
    let (planning, applying) = cluster.fill();
    let rate = |time: Duration| (f64::from(INSTANCES) / time.as_secs_f64()).round();
    let figures = [
        ("planned_per_s", rate(planning)),
        ("planned_and_applied_per_s", rate(planning + applying)),
        ("one_change_ms", cluster.change(replicas).as_micros() as f64 / 1000.0),
    ];
    figures.map(|(key, value)| format!("  \"replicas_{replicas}_{key}\": {value},\n")).concat()
}

fn main() {
    let figures = [100, 10].map(measure).concat();
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    let peak_mib = peak.and_then(|kib| kib.parse::<u64>().ok()).expect("a peak") / 1024;
    let json = format!(
        "{{\n  \"hosts\": {HOSTS},\n  \"instances\": {INSTANCES},\n{figures}  \"peak_mib\": {peak_mib}\n}}\n"
    );
    print!("{json}");
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/bench");
    std::fs::create_dir_all(folder).expect("target can be written");
    std::fs::write(format!("{folder}/planner.json"), json).expect("target can be written");
}
