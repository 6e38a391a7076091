//! How snapshots of a million aggregates affect write latency: the time until a command is durable, with and
//! without back-to-back snapshots. One writer, one member, a real disk. The two cases alternate for equal
//! periods; reports medians of five. Writes `target/bench/snapshot.json`.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a benchmark measures the real clock, disk and threads"
)]

use holdfast_domain::{
    Actor, Command, DeployKind, Envelope, Event, NewToken, Role, State, TokenCommand, codec,
};
use holdfast_log::{
    Batch, Log,
    cluster::{Alone, ClusterLog, Options},
    wal::Wal,
};
use holdfast_os::{Disk, OsRandom, RealDisk, SystemClock, ThreadSpawner};
use holdfast_server::{CommandResult, Core};
use holdfast_types::{
    AppId, ByteSize, DeployId, Digest, DurationMs, EnvId, Epoch, InstanceId, MilliCpu, Name, NodeId, OrgId,
    ReleaseId, Timestamp, TokenId,
    manifest::{Image, Manifest, Port, Process, SCHEMA},
    plan::{Capacity, NodeRole, PinnedImage},
};
use std::{
    collections::BTreeSet,
    fs,
    net::Ipv6Addr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio_util::sync::CancellationToken;

const AGGREGATES: u64 = 1_000_000;
const NODES: u64 = 1000;
const TURNS: usize = 5;
const TURN: Duration = Duration::from_secs(4);
/// Events in one batch while the log is filled.
const FILL: u64 = 20_000;

fn name(text: impl AsRef<str>) -> Name {
    text.as_ref().parse().expect("a name")
}

fn manifest() -> Manifest {
    let process = Process {
        command: vec!["/bin/server".into()],
        replicas: 1,
        ports: vec![Port { name: name("http"), port: 8080, protocol: None }],
        ..Process::new(ByteSize::from_mib(64))
    };
    Manifest {
        schema: SCHEMA,
        sleep_after: None,
        app: name("app"),
        image: Image { reference: "registry.example/app:1".into() },
        processes: [(name("web"), process)].into(),
        tasks: Default::default(),
        routes: Vec::new(),
        volumes: Vec::new(),
        secrets: Default::default(),
        config: Default::default(),
        deploy: Default::default(),
        network: Default::default(),
    }
}

/// The events that create the nodes, app, release and deploy that the instances refer to.
fn setup_events(at: Timestamp) -> Vec<Event> {
    let org = OrgId::from_u128(1);
    let app = AppId::from_u128(1);
    let env = EnvId::from_u128(1);
    let mut events = vec![
        Event::ClusterCreated { cluster: "bench".into() },
        Event::OrgCreated { org, name: name("acme") },
    ];
    for nth in 1..=NODES {
        let node = NodeId::from_u128(u128::from(nth));
        events.push(Event::NodeEnrolled {
            node,
            name: name(format!("node-{nth}")),
            roles: BTreeSet::from([NodeRole::Agent]),
            capacity: Capacity { memory: ByteSize::from_mib(1 << 20), cpu: MilliCpu::new(1_000_000) },
            prefix: Ipv6Addr::from((0xfd00_u128 << 112) + (u128::from(nth) << 64)),
            join: TokenId::from_u128(u128::from(nth)),
        });
        events.push(Event::NodeActivated { node });
    }
    let release = ReleaseId::from_u128(1);
    let deploy = DeployId::from_u128(1);
    let manifest = Box::new(manifest());
    let image =
        PinnedImage { reference: manifest.image.reference.clone(), digest: Digest::from_sha256([1; 32]) };
    events.push(Event::AppCreated { app, org, name: name("app") });
    events.push(Event::EnvironmentCreated { env, app, name: name("prod") });
    events.push(Event::ReleaseCreated {
        release,
        env,
        number: 1,
        manifest,
        images: image.into(),
        content: [1; 32],
    });
    events.push(Event::ReleaseAvailable { release });
    let kind = DeployKind::Apply;
    let deadline = at.plus(DurationMs::from_secs(86_400));
    events.push(Event::DeployStarted { deploy, env, release, kind, deadline, attempts: 3, only: None });
    events
}

fn instance(nth: u64) -> Event {
    let id = u128::from(nth) + 1;
    Event::InstanceAllocated {
        instance: InstanceId::from_u128(id),
        env: EnvId::from_u128(1),
        process: name("web"),
        release: ReleaseId::from_u128(1),
        deploy: DeployId::from_u128(1),
        node: NodeId::from_u128(u128::from(nth % NODES) + 1),
        address: Ipv6Addr::from((0xfd00_u128 << 112) + (u128::from(nth % NODES + 1) << 64) + id),
    }
}

/// Appends events that create a million aggregates.
async fn fill(log: &ClusterLog, at: Timestamp) {
    let mut state = State::default();
    let epoch = Epoch::new(1);
    let mut events = setup_events(at).into_iter().chain((0..AGGREGATES).map(instance)).peekable();
    while events.peek().is_some() {
        let head = state.head;
        let batch = events.by_ref().take(FILL as usize).map(|event| {
            let id = state.head.next();
            let sequence = state.next_sequence(event.subject());
            let actor = Actor::System;
            let envelope =
                Envelope { id, epoch, at, actor, request: None, cause: None, sequence, scope: None, event };
            state.apply(&envelope);
            codec::encode(&envelope).into()
        });
        let batch = Batch::new(batch.collect());
        log.append(head, batch).await.expect("the log is filled");
    }
    assert!(state.instances.len() as u64 == AGGREGATES, "instance ids are unique");
}

/// Submits commands for one `TURN`. Returns their latencies in microseconds, sorted.
async fn commands(core: &Core, number: &mut u64) -> Vec<u64> {
    let started = Instant::now();
    let mut durations = Vec::new();
    while started.elapsed() < TURN {
        *number += 1;
        let mut hash = [0; 32];
        hash[..8].copy_from_slice(&number.to_le_bytes());
        let token = NewToken { name: name(format!("reader-{number}")), hash, expires: None };
        let command =
            Command::Token(TokenCommand::Create { org: OrgId::from_u128(1), role: Role::Viewer, token });
        let requested_at = Instant::now();
        let answer = core.submit(command, Actor::System, None).await;
        assert!(matches!(answer, CommandResult::Executed { .. }), "{answer:?}");
        durations.push(requested_at.elapsed().as_micros() as u64);
    }
    durations.sort_unstable();
    durations
}

fn p99(durations: &[u64]) -> f64 {
    durations[durations.len() * 99 / 100] as f64
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

async fn measure(dir: &Path) -> String {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    Wal::create(&disk, dir, "bench", NodeId::from_u128(1)).expect("creates");
    let fatal = Box::new(|error: &holdfast_os::DiskError| panic!("{error}"));
    let opened = ClusterLog::open(disk, dir, Options::default(), &ThreadSpawner, Arc::new(Alone), fatal);
    let log = opened.expect("opens").0;
    log.authority().wait_for(Option::is_some).await.expect("consensus runs");
    fill(&log, holdfast_os::Clock::now(&SystemClock)).await;
    let core = Core::open(Arc::new(log.clone()), Arc::new(SystemClock), Arc::new(OsRandom));
    let (core, driver) = core.expect("the log replays");
    let stop = CancellationToken::new();
    let driver = tokio::spawn(driver.run(stop.clone()));
    let mut alone = Vec::new();
    let mut beside = Vec::new();
    let mut snapshots = Vec::new();
    let mut number = 0;
    for _ in 0..TURNS {
        alone.push(p99(&commands(&core, &mut number).await));
        let stopped = Arc::new(AtomicBool::new(false));
        let saving = tokio::task::spawn_blocking({
            let core = core.clone();
            let stopped = Arc::clone(&stopped);
            move || {
                let mut durations = Vec::new();
                while !stopped.load(Ordering::Relaxed) {
                    let started = Instant::now();
                    core.save_snapshot().expect("saved");
                    durations.push(started.elapsed().as_secs_f64());
                }
                durations
            }
        });
        beside.push(p99(&commands(&core, &mut number).await));
        stopped.store(true, Ordering::Relaxed);
        snapshots.extend(saving.await.expect("saves"));
    }
    stop.cancel();
    driver.await.expect("the writer exits cleanly");
    let count = snapshots.len();
    let alone = median(alone);
    let beside = median(beside);
    let snapshot = median(snapshots);
    let ratio = beside / alone;
    println!("aggregates {AGGREGATES}, commands {number}, snapshots {count}, each {snapshot:.2} s");
    println!("p99 of a command, no snapshot      {alone:>8.0} µs");
    println!("p99 of a command, beside snapshots {beside:>8.0} µs  {ratio:.2} times");
    format!(
        "{{\"aggregates\": {AGGREGATES}, \"commands\": {number}, \"snapshots\": {count}, \"snapshot_s\": {snapshot:.3}, \"p99_alone_us\": {alone:.0}, \"p99_beside_us\": {beside:.0}, \"ratio\": {ratio:.3}}}\n"
    )
}

fn main() {
    let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/bench");
    fs::create_dir_all(&target).expect("creates");
    let dir = tempfile::Builder::new().prefix("snapshot-").tempdir_in(&target).expect("a directory");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");
    let json = runtime.block_on(measure(&dir.path().join("log")));
    fs::write(target.join("snapshot.json"), json).expect("writes");
}
