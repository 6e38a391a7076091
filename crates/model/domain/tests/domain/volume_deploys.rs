//! Deploys of processes with volumes: placement, hand-overs, failures, lost nodes.

mod adopted_data;
mod databases;
mod growth;
mod lent;
mod memory_caps;
mod microvms;
mod moves;
mod points;
mod previews;
mod renames;
mod shared;
mod sleeping;

use crate::sim_cluster::{SimCluster, crashed, decision, manifest, name, scale};
use holdfast_domain::{
    Command, Content, DeployCommand, InstanceCommand, NodeCommand, PARTIAL_VIEW_REMOVES_NOTHING, Ports,
    SchedulerCommand, node_plans, plan,
    secrets::{KeyName, SecretsCommand, Wrapped},
    state::{DeployState, InstanceState},
    volumes::{Restore, Rooms, Source, VolumeCommand},
};
use holdfast_golden::assert_wording;
use holdfast_types::{
    ByteSize, Digest, DurationMs, EnvId, InstanceId, NodeId, VolumeId,
    manifest::{BackupPolicy, Manifest, Strategy, Volume},
    plan::{Change, Desired, InstanceSpec, NodePlan, Reason},
    volume::{Backup, Condition, NodeVolumes, Proof, Snapshot, Usage, VolumeReport},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

const fn mib(count: u64) -> ByteSize {
    ByteSize::from_mib(count)
}

fn volume(text: &str, size: u64) -> Volume {
    Volume::new(name(text), name("db"), format!("/{text}"), mib(size))
}

/// A routed process with the volume `data` that takes most of a node's memory. The image `broken` crashes,
/// and `missing` cannot be pulled.
fn db(tag: &str, replicas: u32) -> Manifest {
    let data = Volume { per_replica: replicas > 1, ..volume("data", 100) };
    Manifest { volumes: vec![data], ..bare(tag, replicas) }
}

fn bare(tag: &str, replicas: u32) -> Manifest {
    manifest("shop", tag, &[("db", replicas, 800)], Some("shop.example"))
}

/// Hosts with 1 GiB of memory, whose agents support volumes. The files of each volume take 50 MiB.
struct Fixture {
    sim: SimCluster,
    nodes: Vec<NodeId>,
    /// The size of each node's pool in MiB; none for an old agent.
    pools: BTreeMap<NodeId, u64>,
    pressed: BTreeSet<NodeId>,
    /// Processes that exist.
    running: BTreeMap<InstanceId, (NodeId, InstanceSpec)>,
    /// The fewest ready instances since the last apply.
    least_ready: usize,
    link: moves::Link,
    /// The nodes that can pull no image.
    without_images: BTreeSet<NodeId>,
    /// The nodes that leave the recovery points in their plans alone.
    slow_with_points: BTreeSet<NodeId>,
}

impl Fixture {
    fn new(hosts: usize) -> Self {
        let mut sim = SimCluster::new();
        let host = |text: &&str| sim.add_agent(text, 1024);
        let nodes: Vec<NodeId> = ["a", "b", "c"][..hosts].iter().map(host).collect();
        sim.add_edge("edge");
        let pools = nodes.iter().map(|node| (*node, 1000)).collect();
        Self {
            sim,
            nodes,
            pools,
            pressed: BTreeSet::new(),
            running: BTreeMap::new(),
            least_ready: 0,
            link: moves::Link::default(),
            without_images: BTreeSet::new(),
            slow_with_points: BTreeSet::new(),
        }
    }

    fn with(hosts: usize, manifest: Manifest) -> Self {
        let mut fixture = Self::new(hosts);
        assert_eq!(fixture.deploy(manifest), DeployState::Succeeded, "{}", fixture.explained());
        fixture
    }

    fn env(&self) -> EnvId {
        self.sim.env("shop", "prod")
    }

    fn deploy(&mut self, manifest: Manifest) -> DeployState {
        self.sim.apply(manifest).expect("accepted");
        self.finish()
    }

    /// Runs until the newest deploy and its follow-up steps have finished.
    fn finish(&mut self) -> DeployState {
        self.least_ready = usize::MAX;
        self.seconds(80);
        self.sim.state.deploys[&self.sim.latest_deploy(self.env())].state
    }

    fn seconds(&mut self, count: u32) {
        for _ in 0..count {
            self.sim.wait(DurationMs::from_secs(1));
            self.lease();
            let up = self.nodes.iter().filter(|node| self.sim.machines[node].up);
            up.copied().collect::<Vec<_>>().into_iter().for_each(|node| self.agent(node));
            self.sim.plan();
            while self.follow_points() {
                self.sim.plan();
            }
            self.least_ready = self.least_ready.min(self.ready().len());
        }
    }

    fn lease(&mut self) {
        self.sim.lease_all();
        for (node, pool) in &self.pools {
            let ready = self.sim.state.volumes.on_node(*node).filter(|(_, it)| it.ready.is_some());
            let sizes: BTreeMap<_, _> = ready.map(|(id, it)| (id, it.report.size.bytes() >> 20)).collect();
            let mut usage = self.receiving_usage(*node);
            let receiving: u64 =
                usage.keys().map(|id| self.sim.state.volumes.all[id].size.bytes() >> 20).sum();
            let room = mib(pool - receiving - sizes.values().sum::<u64>());
            usage.extend(sizes.keys().map(|id| (*id, Usage { used: mib(50), ..Usage::default() })));
            let agent = self.sim.agent_status(*node);
            agent.volumes =
                Some(Arc::new(NodeVolumes { room, unsupported: None, usage, pairs: Default::default() }));
            agent.pressure = self.pressed.contains(node).then_some(Reason::DiskFull);
        }
    }

    fn plan(&self, node: NodeId) -> NodePlan {
        node_plans::node_plan(&self.sim.state, "test", node).expect("a node")
    }

    fn report(&mut self, volume: VolumeId, change: impl FnOnce(&mut VolumeReport)) {
        let found = &self.sim.state.volumes.all[&volume];
        let node = found.node;
        let mut report = Box::new(found.report.clone());
        report.sequence += 1;
        change(&mut report);
        self.sim.ok(Command::Volume(VolumeCommand::Report { node, volume, report }));
    }

    /// One step for each volume and instance. Stopping takes a step, so a successor can race with it.
    fn agent(&mut self, node: NodeId) {
        self.follow_points();
        let plan = self.plan(node);
        for (id, wanted) in &plan.volumes {
            if !self.follow_move(*id, wanted) && self.sim.state.volumes.all[id].report.size < wanted.size {
                self.report(*id, |report| (report.condition, report.size) = (Condition::Ready, wanted.size));
            }
        }
        let (stopped, wanted): (Vec<_>, Vec<_>) =
            plan.instances.iter().partition(|(_, it)| it.desired == Desired::Stopped);
        for (id, wanted) in wanted {
            let found = &self.sim.state.instances[id];
            let image = &wanted.spec.image.reference;
            let is_held =
                |mount| self.running.values().flat_map(|(_, it)| &it.volumes).any(|it| it.excludes(mount));
            let waits = wanted.spec.volumes.iter().any(|it| {
                plan.volumes.get(&it.volume).is_none_or(|planned| !planned.admits(*id)) || is_held(it)
            });
            let waiting = |reason| Change::Waiting { reason, detail: String::new() };
            let change = match found.state {
                InstanceState::Allocated => Change::Preparing,
                InstanceState::Preparing if image.ends_with("missing") => waiting(Reason::ImageUnavailable),
                InstanceState::Preparing if self.without_images.contains(&node) => {
                    waiting(Reason::ImageUnavailable)
                }
                InstanceState::Preparing if waits => waiting(Reason::VolumeInUse),
                InstanceState::Preparing => self.start(node, *id, &wanted.spec),
                InstanceState::Booting if image.ends_with("broken") => crashed(Reason::Exited),
                InstanceState::Booting => Change::Ready,
                _ => continue,
            };
            self.sim.report(*id, change);
        }
        for (id, _) in stopped {
            self.running.remove(id);
            self.sim.report(*id, Change::Collected);
        }
    }

    fn start(&mut self, node: NodeId, id: InstanceId, spec: &InstanceSpec) -> Change {
        self.running.insert(id, (node, spec.clone()));
        let here = self.running.values().filter(|(on, _)| *on == node);
        assert!(
            here.map(|(_, it)| it.memory.bytes()).sum::<u64>() <= mib(1024).bytes(),
            "memory_is_never_oversubscribed"
        );
        let at = self.sim.now;
        for mount in spec.volumes.iter().filter(|_| spec.release > Some(1)) {
            self.report(mount.volume, |report| {
                let number = report.snapshots.last().map_or(1, |last| last.number + 1);
                let pause = DurationMs::from_ms(1);
                let before_release = spec.release;
                report.snapshots.push(Snapshot {
                    number,
                    at,
                    before_release,
                    point: None,
                    size: mib(1),
                    pause,
                });
            });
        }
        Change::Booting
    }

    /// The ready instances, by replica.
    fn ready(&self) -> Vec<(Option<u32>, InstanceId)> {
        let ready = self.sim.state.instances.iter().filter(|(_, it)| it.state == InstanceState::Ready);
        let mut ready: Vec<_> = ready.map(|(id, _)| (self.sim.state.replica_of(*id), *id)).collect();
        ready.sort();
        ready
    }

    /// The release and the volumes of each process that exists, in order of its volumes.
    fn writers(&self) -> Vec<(u32, Vec<VolumeId>)> {
        let each = |(_, spec): &(NodeId, InstanceSpec)| {
            (spec.release.unwrap_or(0), spec.volumes.iter().map(|it| it.volume).collect::<Vec<_>>())
        };
        let mut all: Vec<_> = self.running.values().map(each).collect();
        all.sort_by_key(|(_, volumes)| volumes.first().map(|id| self.sim.state.volumes.all[id].replica));
        all
    }

    /// The volume `data` of a replica, and its node.
    fn data(&self, replica: u32) -> (VolumeId, NodeId) {
        let (id, found) =
            self.sim.state.volumes.named(self.env(), &name("data"), replica).expect("it exists");
        (id, found.node)
    }

    fn explained(&self) -> String {
        let lines = self.sim.explain(self.env());
        lines
            .iter()
            .map(|line| format!("{}: {}: {}\n", line.fault.subject(), line.fault.actual(), line.fault.why()))
            .collect()
    }

    #[track_caller]
    fn suggests(&self, command: &str) {
        assert!(self.explained().contains(command), "{}", self.explained());
    }

    fn refusal(&mut self, manifest: &Manifest) -> String {
        self.lease();
        let SimCluster { state, observed, org, .. } = &self.sim;
        plan::check_volumes(state, observed, *org, &name("prod"), manifest)
            .err()
            .map(|it| it.to_string())
            .unwrap_or_default()
    }

    fn scale(&mut self, replicas: u32) {
        self.sim.ok(scale(self.env(), "db", replicas));
        self.seconds(20);
    }

    /// Gives `data` a verified backup.
    fn back_up(&mut self) {
        let org = self.sim.org;
        let at = self.sim.now;
        let sealed = vec![1].into();
        self.sim.ok(Command::Volume(VolumeCommand::SetStore { org, url: "/store".into(), sealed }));
        let took = DurationMs::from_secs(1);
        let content = Digest::from_sha256([1; 32]);
        let id = "ab".repeat(32);
        let repository = "/store/a".to_owned();
        let proof = Some(Proof { at, restored_in: took, with_command: false });
        let backup =
            Backup { id, repository, at, size: mib(100), added: mib(1), took, content, proof, wal: None };
        self.report(self.data(0).0, |report| report.backups.push(backup));
    }

    fn restore(&mut self, to: NodeId) {
        let env = self.env();
        let from = Source::Default;
        let rooms = Rooms::of(&self.sim.observed);
        let restore =
            Restore { env, name: name("data"), replica: 0, of: None, from, to: Some(to), size: None };
        let shown = restore.plan(&self.sim.state, &rooms).expect("possible").content;
        let confirmed = self.sim.confirmed(&[PARTIAL_VIEW_REMOVES_NOTHING]);
        self.sim.ok(Command::Volume(VolumeCommand::Restore { restore, rooms, shown, confirmed }));
    }

    fn other_than(&self, node: NodeId) -> NodeId {
        *self.nodes.iter().find(|other| **other != node).expect("two hosts")
    }

    fn decide(&self, command: InstanceCommand) -> Result<(), holdfast_domain::Rejection> {
        decision(&self.sim, &Command::Instance(command)).map(drop)
    }
}

#[test]
fn replica_with_a_volume_keeps_its_host_name() {
    let mut fixture = Fixture::new(1);
    for tag in ["1", "2"] {
        assert_eq!(fixture.deploy(db(tag, 1)), DeployState::Succeeded);
        let plan = fixture.plan(fixture.nodes[0]);
        assert_eq!(plan.instances[&fixture.ready()[0].1].spec.hostname.as_deref(), Some("db-0"));
    }
}

#[test]
fn database_filling_its_node_is_replaced_with_any_manifest() {
    for (strategy, unique) in
        [(Strategy::Rolling, false), (Strategy::Recreate, false), (Strategy::Rolling, true)]
    {
        let release = |tag| {
            let mut app = db(tag, 1);
            app.deploy.strategy = strategy;
            app.processes.values_mut().for_each(|process| process.unique = unique);
            app
        };
        let mut fixture = Fixture::with(1, release("1"));
        let (data, node) = fixture.data(0);
        let old = fixture.ready()[0].1;
        fixture.sim.apply(release("2")).expect("accepted");
        fixture.seconds(2);
        let new = *fixture.sim.state.instances.keys().find(|id| **id != old).expect("placed");
        assert_eq!(fixture.sim.state.nodes[&node].used, mib(800));
        assert_eq!(fixture.plan(node).volumes[&data].writer, Some(old));
        let label = format!("successor is not prepared: {strategy:?}, unique {unique}");
        assert_wording!(label, fixture.explained());
        assert_refused!(
            fixture.decide(InstanceCommand::HandOver { instance: new }),
            "handover before the preparation"
        );
        assert_refused!(fixture.decide(InstanceCommand::Drain { instance: old }), "drain of the writer");
        // The hand-over does not wait for edges: one plan stops the old instance and switches the writer.
        fixture.seconds(1);
        let plan = fixture.plan(node);
        assert_eq!((plan.instances[&old].desired, plan.volumes[&data].writer), (Desired::Stopped, Some(new)));
        assert_eq!(fixture.finish(), DeployState::Succeeded);
        assert_eq!((fixture.writers(), fixture.explained()), (vec![(2, vec![data])], String::new()));
        assert_eq!(fixture.sim.state.nodes[&node].used, mib(800));
        assert!(fixture.sim.state.predecessors.is_empty());
    }
}

#[test]
fn every_deploy_kind_replaces_replicas_one_at_a_time() {
    let mut fixture = Fixture::with(3, db("1", 3));
    let env = fixture.env();
    let volumes = [0, 1, 2].map(|replica| fixture.data(replica).0);
    let ports = Ports::known(&fixture.sim.state, &fixture.sim.observed);
    let key = Some(Wrapped { by: KeyName([1; 8]), key: vec![1].into() });
    let set = [("TOKEN".parse().expect("a key"), vec![1].into())].into_iter().collect();
    let secrets = SecretsCommand::Change {
        env,
        base: 0,
        key,
        set,
        unset: Default::default(),
        details: Default::default(),
    };
    for (command, release) in [
        (None, 2),
        (Some(Command::Deploy(DeployCommand::Restart { env, ports: ports.clone() })), 2),
        (Some(Command::Secrets(secrets)), 2),
        (
            Some(Command::Deploy(DeployCommand::Rollback {
                restrictions: Default::default(),
                env,
                release: None,
                ports,
            })),
            1,
        ),
    ] {
        let before = fixture.ready();
        match command {
            Some(command) => fixture.sim.ok(command),
            None => fixture.sim.apply(db("2", 3)).expect("accepted"),
        };
        assert_eq!((fixture.finish(), fixture.least_ready), (DeployState::Succeeded, 2));
        assert_eq!(fixture.writers(), volumes.map(|volume| (release, vec![volume])));
        assert!(fixture.ready().iter().all(|it| !before.contains(it)));
    }
}

#[test]
fn scale_down_detaches_highest_and_scale_up_reattaches() {
    let mut fixture = Fixture::with(3, db("1", 3));
    let before = fixture.writers();
    let first = fixture.ready()[0];
    fixture.scale(1);
    assert_eq!(fixture.ready(), [first]);
    fixture.scale(3);
    assert_eq!((fixture.writers(), fixture.sim.state.volumes.all.len()), (before, 3));
}

#[test]
fn an_image_that_cannot_be_pulled_stops_nothing() {
    let mut fixture = Fixture::with(1, db("1", 1));
    let before = fixture.ready();
    assert_eq!((fixture.deploy(db("missing", 1)), fixture.least_ready), (DeployState::Failed, 1));
    assert_eq!((fixture.ready(), fixture.sim.state.instances.len()), (before, 1));
    assert!(!fixture.explained().contains("--snapshot"), "{}", fixture.explained());
}

#[test]
fn failure_restarts_previous_release_and_offers_snapshot() {
    let mut fixture = Fixture::with(2, db("1", 2));
    let before = fixture.writers();
    assert_eq!((fixture.deploy(db("broken", 2)), fixture.least_ready), (DeployState::Failed, 1));
    assert_eq!(fixture.writers(), before);
    assert!(fixture.explained().contains("release 2 "), "{}", fixture.explained());
    let volumes = fixture.sim.state.volumes.all.values();
    let touched = volumes.filter(|it| it.report.snapshots.iter().any(Snapshot::is_of_handover));
    let touched: Vec<String> = touched.map(|it| it.short_name()).collect();
    assert_eq!(touched.len(), 1, "the other replica never got the release");
    fixture.suggests(&format!("holdfast volumes restore {} --snapshot 2\n", touched[0]));
}

#[test]
fn a_process_gains_and_loses_a_volume() {
    let mut fixture = Fixture::with(1, bare("1", 1));
    assert_eq!((fixture.deploy(db("missing", 1)), fixture.least_ready), (DeployState::Failed, 1));
    assert_eq!(fixture.deploy(db("1", 1)), DeployState::Succeeded);
    let data = fixture.data(0).0;
    assert_eq!(fixture.writers(), [(3, vec![data])]);
    // Without a volume nothing delays the start of the new instance, so the usual rules apply.
    let mut without = bare("1", 1);
    assert!(fixture.sim.apply(without.clone()).expect_err("no memory").to_string().contains("recreate"));
    without.deploy.strategy = Strategy::Recreate;
    assert_eq!((fixture.deploy(without), fixture.writers()), (DeployState::Succeeded, vec![(4, vec![])]));
    assert_eq!(fixture.deploy(db("1", 1)), DeployState::Succeeded);
    assert_eq!(fixture.writers(), vec![(3, vec![data])]);
}

#[test]
fn volumes_are_created_only_on_eligible_nodes() {
    let mut fixture = Fixture::new(3);
    let [old, pressed, small] = fixture.nodes[..] else { panic!("three hosts") };
    fixture.pools.remove(&old);
    fixture.pressed.insert(pressed);
    fixture.pools.insert(small, 150);
    let app = Manifest { volumes: vec![volume("data", 100), volume("wal", 100)], ..db("1", 1) };
    let refusal = fixture.refusal(&app);
    assert_wording!("no eligible node", refusal);
    assert!(!refusal.contains("150Mi") && refusal.contains("200Mi"), "{refusal}");
    fixture.sim.apply(app).expect("the log does not know");
    fixture.seconds(5);
    let message = fixture.explained();
    assert_wording!("waiting for an eligible node", message);
    assert!(!message.contains("150Mi"), "{message}");
    assert!(fixture.sim.state.volumes.all.is_empty());
    let SimCluster { state, observed, now, .. } = &fixture.sim;
    let wake = plan::next_wake(state, fixture.env(), observed, *now);
    assert!(wake <= Some(now.plus(holdfast_domain::PLACEMENT_RETRY)));
    fixture.pools.insert(small, 200);
    assert_eq!(fixture.finish(), DeployState::Succeeded);
    assert_eq!(fixture.sim.state.volumes.on_node(small).count(), 2);
}

#[test]
fn space_reserved_in_one_pass_is_not_reallocated() {
    let mut fixture = Fixture::new(1);
    fixture.pools.insert(fixture.nodes[0], 250);
    let mut app = db("1", 3);
    app.processes.values_mut().for_each(|process| process.memory = Some(mib(64)));
    let message = fixture.refusal(&app);
    assert_wording!("no room for all replicas", message);
    assert!(!message.contains("250Mi"), "{message}");
    assert_eq!((fixture.deploy(app), fixture.sim.state.volumes.all.len()), (DeployState::Failed, 2));
}

#[test]
fn volumes_that_exist_decide_the_node() {
    let mut fixture = Fixture::with(3, manifest("shop", "1", &[("web", 1, 64)], None));
    let [_, b, c] = fixture.nodes[..] else { panic!("three hosts") };
    for (text, node) in [("data", c), ("wal", b)] {
        let env = fixture.env();
        let rooms = Rooms::of(&fixture.sim.observed);
        let name = name(text);
        let size = mib(100);
        let node = Some(node);
        let create = VolumeCommand::Create { env, name, replica: 0, size, node, rooms };
        fixture.sim.ok(Command::Volume(create));
    }
    let both = Manifest { volumes: vec![volume("data", 100), volume("wal", 100)], ..db("2", 1) };
    assert_wording!("volumes on two nodes", fixture.refusal(&both));
    assert_eq!(fixture.deploy(both), DeployState::Failed);
    assert_wording!("failed with volumes on two nodes", fixture.explained());
    fixture.sim.apply(db("2", 1)).expect("accepted");
    let env = fixture.env();
    let deploy = fixture.sim.state.envs[&env].rolling.expect("one");
    let plain = InstanceCommand::Allocate { env, process: name("db"), deploy, node: c };
    assert_refused!(fixture.decide(plain), "placement without the volumes");
    let on =
        |node, replica| InstanceCommand::AllocateReplica { env, process: name("db"), replica, deploy, node };
    assert_refused!(fixture.decide(on(b, 0)), "placement on another node");
    assert_refused!(fixture.decide(on(c, 1)), "placement of a surplus replica");
    fixture.seconds(1);
    assert_refused!(fixture.decide(on(c, 0)), "second placement");
    assert_eq!(fixture.finish(), DeployState::Succeeded);
    assert_eq!(fixture.running.values().map(|(node, _)| *node).collect::<Vec<_>>(), [c]);
}

#[test]
fn larger_size_grows_volume_and_invalid_change_is_refused() {
    let mut fixture = Fixture::with(1, db("1", 1));
    let sized = |size| Manifest { volumes: vec![volume("data", size)], ..db("1", 1) };
    let message = fixture.refusal(&sized(40));
    assert_wording!("size below what is used", message);
    assert!(message.contains("50Mi"), "{message}");
    let message = fixture.refusal(&sized(1001));
    assert_wording!("size above the room", message);
    assert!(message.contains("900Mi") && message.contains("901Mi"), "{message}");
    assert_eq!([fixture.refusal(&sized(60)), fixture.refusal(&sized(1000))], ["", ""]);
    let before = fixture.ready();
    for (declared, size) in [(300, 300), (60, 300), (1001, 300)] {
        assert_eq!(fixture.deploy(sized(declared)), DeployState::Succeeded);
        assert_eq!(fixture.ready(), before);
        assert_eq!(fixture.sim.state.volumes.all[&fixture.data(0).0].size, mib(size));
    }
    let message = fixture.explained();
    assert_wording!("no room to grow", message);
    assert!(message.contains("300Mi") && message.contains("700Mi"), "{message}");
    let mut app = db("1", 1);
    let every = DurationMs::from_secs(60);
    app.volumes[0].backup = Some(BackupPolicy { every, keep: 1, ..BackupPolicy::default() });
    let refusal = fixture.sim.apply(app.clone()).expect_err("no store");
    assert_eq!(refusal.path().as_deref(), Some("volumes[0].backup"), "{refusal}");
    assert!(refusal.to_string().contains("holdfast volumes store set"), "{refusal}");
    fixture.back_up();
    fixture.sim.apply(app).expect("accepted");
}

#[test]
fn waits_for_lost_node_until_volume_is_restored_elsewhere() {
    let mut fixture = Fixture::with(3, db("1", 1));
    fixture.back_up();
    let (_, node) = fixture.data(0);
    let before = fixture.ready();
    fixture.sim.machine(node).up = false;
    fixture.seconds(60);
    let shown = Content::of_removal(&fixture.sim.state, node);
    let confirmed = fixture.sim.confirmed(&[PARTIAL_VIEW_REMOVES_NOTHING]);
    fixture.sim.ok(Command::Scheduler(SchedulerCommand::ConfirmLost { node, shown, confirmed }));
    fixture.seconds(60);
    assert_eq!(fixture.sim.state.instances.len(), 1);
    assert_wording!("volume on a lost node", fixture.explained());
    fixture.suggests("holdfast volumes restore data --to NODE");
    assert_refused!(
        fixture.decide(InstanceCommand::Lose { instance: before[0].1 }),
        "loss of a bound instance"
    );
    fixture.sim.machine(node).up = true;
    fixture.seconds(5);
    assert_eq!((fixture.ready(), fixture.explained()), (before, String::new()));

    fixture.sim.machine(node).up = false;
    fixture.running.clear();
    fixture.seconds(60);
    let to = fixture.other_than(node);
    fixture.restore(to);
    fixture.seconds(10);
    assert_eq!((fixture.writers(), fixture.data(0).1), (vec![(1, vec![fixture.data(0).0])], to));
    fixture.sim.machine(node).up = true;
    fixture.seconds(5);
    assert_eq!((fixture.sim.state.instances.len(), fixture.explained()), (1, String::new()));
}

#[test]
fn a_restored_volume_gets_no_writer_while_the_old_one_may_run() {
    let mut fixture = Fixture::with(3, db("1", 1));
    fixture.back_up();
    let before = fixture.writers();
    let node = fixture.data(0).1;
    fixture.restore(fixture.other_than(node));
    fixture.sim.machine(node).up = false;
    fixture.seconds(6);
    assert_wording!("stopped with its volume", fixture.explained());
    fixture.seconds(60);
    assert_eq!(fixture.writers(), before);
    fixture.suggests("holdfast nodes confirm-lost");
    fixture.sim.machine(node).up = true;
    fixture.seconds(10);
    assert_eq!(fixture.writers(), [(1, vec![fixture.data(0).0])]);
    assert_ne!(fixture.writers(), before);
}

#[test]
fn a_drain_leaves_instances_with_volumes_and_says_why() {
    let mut fixture = Fixture::with(2, db("1", 1));
    let (data, node) = fixture.data(0);
    let before = fixture.ready();
    fixture.sim.ok(Command::Node(NodeCommand::Drain { node }));
    fixture.seconds(30);
    assert_eq!(fixture.ready(), before);
    let drain =
        plan::drain(&fixture.sim.state, node, &fixture.sim.observed, fixture.sim.now).expect("draining");
    assert_wording!("drain of a node with a volume", drain.stuck[0]);
    assert!(drain.stuck[0].starts_with("shop/prod db:"), "{}", drain.stuck[0]);
    assert_eq!(fixture.deploy(db("2", 1)), DeployState::Succeeded);
    assert_eq!(fixture.writers(), vec![(2, vec![data])]);
    fixture.sim.disable(node).expect("accepted");
    fixture.seconds(30);
    assert!(fixture.running.is_empty());
    assert_wording!("bound to a drained node", fixture.explained());
}

#[test]
fn damaged_volume_gets_no_instance_and_offers_backup() {
    let mut fixture = Fixture::with(1, db("1", 1));
    fixture.back_up();
    let (data, node) = fixture.data(0);
    fixture.report(data, |report| report.condition = Condition::Damaged("bad superblock".to_owned()));
    let failed = Change::Failed { reason: Reason::VolumeDamaged, detail: String::new() };
    fixture.sim.report(fixture.ready()[0].1, failed);
    fixture.seconds(30);
    assert!(fixture.sim.state.instances.is_empty());
    assert_wording!("damaged volume", fixture.explained());
    fixture.suggests("holdfast volumes restore data\n");
    fixture.restore(node);
    fixture.seconds(10);
    assert_eq!((fixture.writers(), fixture.explained()), (vec![(1, vec![fixture.data(0).0])], String::new()));
}
