//! Every API type, filled with arbitrary values, round-trips through JSON.

use holdfast_api::{DeployStep, InstanceState, LogEnding, NodeState, *};
use holdfast_types::{
    AppId, BackupStep, ByteSize, ChangeId, DeployId, Digest, DurationMs, EnvId, Epoch, EventId, Generation,
    Index, InstanceId, MemberRole, MilliCpu, Name, NamespaceId, NodeId, PersonId, ReleaseId, RequestId,
    ResourceKind, RouteId, Term, Timestamp, TokenId,
    manifest::{Manifest, RouteMode},
    plan::{Capacity, Change, NodeRole, PinnedImage, Reason, Transition},
    plan_lineage::PlanVersion,
    wait::{DeployWait, ProcessWait, TaskWait},
};
use proptest::prelude::*;
use serde::{Serialize, de::DeserializeOwned};
use std::{collections::BTreeMap, fmt::Debug, net::Ipv6Addr};

fn same<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) -> T {
    let json = serde_json::to_string(&value).expect("every value can be written");
    let back: T = serde_json::from_str(&json).unwrap_or_else(|error| panic!("{error} in {json}"));
    assert_eq!(back, value, "{json}");
    value
}

/// The seed for an arbitrary value of any type.
#[derive(Clone, Debug)]
struct Seed {
    n: u64,
    bits: u128,
    text: String,
    name: Name,
    some: bool,
}

impl Seed {
    fn maybe<T>(&self, value: T) -> Option<T> {
        self.some.then_some(value)
    }
    fn image(&self) -> PinnedImage {
        let mut bytes = [0; 32];
        bytes[..16].copy_from_slice(&self.bits.to_be_bytes());
        PinnedImage { reference: self.text.clone(), digest: Digest::from_sha256(bytes) }
    }
    fn capacity(&self) -> Capacity {
        Capacity { memory: ByteSize::from_bytes(self.n), cpu: MilliCpu::new((self.n % 1_000_000) as u32) }
    }
    fn held(&self) -> PlanVersion {
        let epoch = Epoch::new(self.n);
        let event = EventId::new(self.n);
        PlanVersion { cluster: self.text.clone(), epoch, event, generation: Generation::new(self.n) }
    }
    fn small(&self) -> u32 {
        self.n as u32
    }
    fn address(&self) -> Ipv6Addr {
        Ipv6Addr::from_bits(self.bits)
    }
    fn release(&self) -> ReleaseRow {
        ReleaseRow {
            commit: None,
            id: ReleaseId::from_u128(self.bits),
            number: self.n,
            image: self.image(),
            images: [(self.name.clone(), self.image())].into(),
            changed_images: vec![self.name.clone()],
            has_only_own_images: self.some,
            created: Timestamp::from_ms(self.n),
            author: self.text.clone(),
            state: holdfast_api::ReleaseState::RolledBack,
            failure: self.maybe(self.text.clone()),
            current: self.some,
        }
    }
    fn deploy(&self) -> DeployRow {
        let states = [
            DeployState::Started,
            DeployState::Rolling,
            DeployState::Cutover,
            DeployState::Succeeded,
            DeployState::Failed,
        ];
        DeployRow {
            id: DeployId::from_u128(self.bits),
            kind: holdfast_api::DeployKind::Rollback,
            by: self.text.clone(),
            release: self.n,
            state: states[(self.n % 5) as usize],
            started: Timestamp::from_ms(self.n),
            deadline: Timestamp::from_ms(self.n),
            ended: self.maybe(Timestamp::from_ms(self.n)),
            failures: self.small(),
            attempts: self.small(),
            reason: self.maybe(self.text.clone()),
            way_back: self.maybe(self.text.clone()),
            stable: DurationMs::from_ms(self.n),
            last_failed: self.maybe(FailedInstance {
                id: InstanceId::from_u128(self.bits),
                reason: Reason::Exited,
                detail: self.text.clone(),
            }),
            answers: None,
            killed: vec![self.text.clone()],
            stopping: self.small(),
            superseded_by: self.maybe(DeployId::from_u128(self.bits)),
            steps: vec![
                DeployStep::Decided { at: Timestamp::from_ms(self.n) },
                DeployStep::CutOver { stable: DurationMs::from_ms(self.n) },
                DeployStep::Done,
            ],
            waits: vec![DeployWait::Task {
                task: self.name.clone(),
                wait: TaskWait::Running { run: InstanceId::from_u128(self.bits) },
            }],
        }
    }
    fn route(&self) -> RouteRow {
        RouteRow {
            id: RouteId::from_u128(self.bits),
            granted: self.some,
            grants: Vec::new(),
            warning: self.maybe(self.text.clone()),
            app: self.name.clone(),
            env: self.name.clone(),
            process: self.maybe(self.name.clone()),
            port: self.maybe(self.name.clone()),
            basic_auth: None,
            login: self.some,
            public_paths: self.maybe("/hooks".parse().expect("valid")).into_iter().collect(),
            redirect_to: self.maybe(self.text.clone()),
            allow_from: self.maybe(self.text.clone()).into_iter().collect(),
            mode: if self.some { RouteMode::Tls } else { RouteMode::Tcp },
            host: self.maybe("shop.example".parse().expect("valid")),
            path: self.maybe("/api".parse().expect("valid")),
            url: self.maybe(self.text.clone()),
            listen: self.maybe(self.n as u16),
            state: holdfast_api::RouteState::Updating,
            backends: vec![BackendRow {
                instance: InstanceId::from_u128(self.bits),
                address: (self.address(), self.n as u16).into(),
            }],
            why: self.maybe(self.text.clone()),
        }
    }
}

fn seeds() -> impl Strategy<Value = Seed> {
    (any::<u64>(), any::<u128>(), any::<String>(), "[a-z][a-z0-9]{0,20}", any::<bool>()).prop_map(
        |(n, bits, text, name, some)| Seed { n, bits, text, name: name.parse().expect("a label"), some },
    )
}

fn manifest(seed: &Seed) -> Manifest {
    serde_json::from_value(serde_json::json!({
        "schema": 1, "app": seed.name, "image": { "ref": seed.text },
        "processes": { "web": { "memory": "64Mi", "ports": [{ "name": "http", "port": 80 }],
            "health": { "type": "http", "port": "http", "path": "/" } } },
        "routes": [{ "host": "shop.example", "process": "web", "port": "http" }],
    }))
    .expect("a manifest")
}

proptest! {
    #[test]
    fn apply_output_round_trips(seed in seeds()) {
        let take_ports = if seed.some { [seed.small() as u16].into() } else { Default::default() };
        let digests = [(seed.name.clone(), seed.image().digest)].into();
        same(ApplyRequest { take_ports, digests, ..ApplyRequest::new(seed.name.clone(), manifest(&seed)) });
        same(PlanAnswer {
            changes: vec![Difference {
                path: seed.text.clone(), before: seed.maybe(seed.text.clone()), after: None,
            }],
            images: seed.release().images,
            image: seed.image(), release_exists: seed.some, rolling: seed.maybe(DeployId::from_u128(seed.bits)),
            newer_images: Vec::new(), uncovered: Vec::new(), is_of_other_project: seed.some,
            empty_starts: Vec::new(), reopened_routes: Vec::new(), has_unseen_changes: seed.some,
            ports_in_use: [seed.small() as u16].into(), warnings: vec![seed.text.clone()],
            app_secrets: Default::default(),
        });
        same(ScaleRequest { process: seed.name.clone(), replicas: seed.small(), others: Default::default() });
        same(RestartRequest { process: seed.maybe(seed.name.clone()) });
        same(RollbackRequest { release: seed.maybe(seed.text.clone()), with_secrets: true, reopen: false });
        same(DeployRequest { image: seed.text.clone(), process: seed.maybe(seed.name.clone()) });
        same(Receipt {
            request_id: RequestId::from_u128(seed.bits), outcome: Outcome::Executed, event: EventId::new(seed.n),
            events: vec![EventSummary { id: EventId::new(seed.n), kind: seed.text.clone(), subject: seed.text.clone() }],
            result: ResultBody {
                summary: seed.maybe(seed.text.clone()),
                app: seed.maybe(AppId::from_u128(seed.bits)), env: seed.maybe(EnvId::from_u128(seed.bits)),
                release: seed.maybe(ReleaseId::from_u128(seed.bits)), release_number: seed.maybe(seed.n),
                images: seed.release().images, warnings: vec![seed.text.clone()],
                image: seed.maybe(seed.image()), deploy: seed.maybe(DeployId::from_u128(seed.bits)),
                node: seed.maybe(NodeId::from_u128(seed.bits)), token: seed.maybe(TokenId::from_u128(seed.bits)),
                secret: seed.maybe(seed.text.clone()), unchanged: seed.maybe(seed.text.clone()),
                namespace: seed.maybe(NamespaceId::from_u128(seed.bits)),
                change: seed.maybe(ChangeId::from_u128(seed.bits)), config_release: seed.maybe(seed.small()),
                volume: seed.maybe(holdfast_types::VolumeId::from_u128(seed.bits)), task: seed.maybe(seed.n),
                run: seed.maybe(holdfast_types::InstanceId::from_u128(seed.bits)),
            },
        });
        same(ResultBody::default());
    }

    #[test]
    fn rows_round_trip(seed in seeds()) {
        let row = AppRow {
            id: AppId::from_u128(seed.bits), org: seed.name.clone(), name: seed.name.clone(),
            created: Timestamp::from_ms(seed.n), envs: vec![seed.name.clone()],
        };
        same(Page { rows: vec![row.clone(), row], next: seed.maybe(seed.text.clone()) });
        same(EnvRow {
            id: EnvId::from_u128(seed.bits), app: seed.name.clone(), name: seed.name.clone(),
            release: seed.maybe(seed.n), deploy: seed.maybe(DeployState::Rolling),
            desired: seed.small(), ready: seed.small(), expires: seed.maybe(Timestamp::from_ms(seed.n)),
            is_asleep: true,
        });
        same(EnvStatus {
            id: EnvId::from_u128(seed.bits), org: seed.name.clone(), app: seed.name.clone(), env: seed.name.clone(),
            release: seed.maybe(seed.release()), deploy: seed.maybe(seed.deploy()), expires: None,
            maintenance: None, last_wake: None,
            serving: None, web_port: None, depends_on: [(seed.name.clone(), vec![seed.name.clone()])].into(),
            processes: vec![ProcessStatus {
                process: seed.name.clone(), desired: seed.small(), stopped: seed.some, placed: 1, ready: 2, current: 3, starting: 4,
                draining: 5, failing: 6, routed: 7, why: seed.maybe(seed.text.clone()),
                waits: vec![ProcessWait::Backoff { failures: 2, until: Timestamp::from_ms(seed.n) }],
                asleep: 1, microvm_overhead: seed.maybe(ByteSize::from_mib(212)),
            }],
            routes: vec![seed.route()], converged: seed.some, why: vec![seed.text.clone()], notes: vec![seed.text.clone()],
            volumes: Vec::new(), event: EventId::new(seed.n), verdict: Explanation::default(),
        });
        same(InstanceRow {
            usage: seed.maybe(holdfast_types::InstanceUsage::default()),
            id: InstanceId::from_u128(seed.bits), app: seed.name.clone(), env: seed.name.clone(),
            process: seed.name.clone(), release: seed.n, node: seed.name.clone(), state: InstanceState::Booting,
            reason: seed.maybe(Reason::OomKilled), detail: seed.maybe(seed.text.clone()), restarts: seed.small(),
            address: seed.address(), since: Timestamp::from_ms(seed.n),
            secrets: Some(3), is_microvm: seed.some, notes: vec![seed.text.clone()],
            lost_at_restart: seed.maybe(seed.text.clone()),
            pull: seed.maybe(holdfast_api::ImagePull { done_mb: 1, total_mb: seed.n }),
        });
    }

    #[test]
    fn nodes_explanations_and_logs_round_trip(seed in seeds()) {
        same(NodeRow {
            unknown: None,
            held: None,
            throttled: None,
            outdated: None,
            silent: vec![NodeRole::Edge],
            microvms: seed.maybe(holdfast_types::microvm::Support::Unavailable(seed.text.clone())),
            no_user_namespaces: seed.maybe(holdfast_types::plan::NoUserNamespaces { why: seed.text.clone(), is_allowed: true }),
            id: NodeId::from_u128(seed.bits), name: seed.name.clone(), state: NodeState::Suspected,
            roles: vec![NodeRole::Agent, NodeRole::Edge], capacity: seed.capacity(), used: seed.capacity(),
            last_seen: seed.maybe(Timestamp::from_ms(seed.n)), generation: Generation::new(seed.n),
            acknowledged: seed.maybe(Generation::new(seed.n)), edge_acknowledged: None,
            pressure: seed.maybe(Reason::DiskFull), apart: seed.maybe(seed.text.clone()),
            endpoint: None, public_key: seed.maybe(seed.text.clone()), overlay_error: None,
            outside_overlay: seed.some,
            unknown_volumes: seed.maybe(seed.text.clone()),
            links: vec![holdfast_api::Link {
                peer: seed.name.clone(), round_trip_us: seed.maybe(seed.n), loss_percent: 5, mtu: Some(1420), error: None,
            }],
            instances: [(seed.text.clone(), seed.small())].into(),
            labels: [holdfast_types::parse_label("zone=a").expect("a label")].into(),
            drain: seed.maybe(DrainStatus { left: 1, parallel: 4, stuck: vec![seed.text.clone()] }),
        });
        same(NodeImages {
            node: seed.name.clone(), disk: ByteSize::from_bytes(seed.n), unused: ByteSize::from_bytes(1),
            images: vec![ImageRow {
                reference: seed.text.clone(), digest: Digest::from_sha256([7; 32]), size: ByteSize::from_mib(3),
                own: ByteSize::from_bytes(seed.n), needed: ImageNeed::Rollback,
                environments: vec![seed.text.clone()], used: Timestamp::from_ms(seed.n),
            }],
        });
        same(Explanation {
            placement: vec![PlacementRow {
                process: seed.name.clone(), node: seed.name.clone(),
                instances: vec![InstanceId::from_u128(seed.bits)], why: seed.text.clone(),
            }],
            health: holdfast_types::EnvHealth::Degraded,
            summary: seed.text.clone(),
            lines: vec![ExplanationLine {
                health: seed.maybe(holdfast_types::EnvHealth::Down), awaited: seed.some, next: seed.maybe(seed.text.clone()),
                subject: seed.text.clone(), desired: seed.text.clone(), actual: seed.text.clone(),
                why: seed.text.clone(), since_event: seed.maybe(EventId::new(seed.n)),
                fault: seed.maybe(holdfast_types::env_fault::EnvFault::EdgeSilent { node: seed.text.clone() }),
            }],
        });
        same(PlanQuery { plan: seed.some });
        let env = EnvId::from_u128(seed.bits);
        let since = seed.maybe(Timestamp::from_ms(seed.n));
        same(LogsQuery {
            tail: seed.maybe(seed.small()), follow: seed.some, lines: seed.some, previous: seed.some, since, until: since,
            stream: seed.maybe(LogStream::Stderr), content: holdfast_api::LogContent::All,
            grep: "a\nb".to_owned().try_into().expect("a filter"),
            env: seed.maybe(env), node: seed.maybe(NodeId::from_u128(seed.bits)),
        });
        let instance = InstanceId::from_u128(seed.bits);
        let row = LogRow {
            instance, env, process: seed.name.clone(), release: seed.maybe(seed.n), is_one_off: seed.some,
            node: seed.maybe(NodeId::from_u128(seed.bits)), began: Timestamp::from_ms(seed.n), runs: seed.small(),
            last_request: since,
            running: seed.some, gone: seed.some, ended: since, how: seed.maybe(LogEnding::Failed(seed.text.clone())),
        };
        same(LogList { is_asleep: true, rows: vec![row], nodes: vec![seed.name.clone()], silent: vec![seed.name.clone()] });
        same(LogLine {
            is_refusal: seed.some, event: seed.maybe(holdfast_api::LogEvent::Exited),
            at: seed.n, stream: LogStream::Stdout, text: seed.text.clone(), bytes: seed.maybe(seed.text.clone()),
            partial: seed.some,
        });
        same(PageQuery { cursor: seed.maybe(seed.text.clone()), limit: seed.maybe(3), at_least: None });
    }

    #[test]
    fn events_and_operations_round_trip(seed in seeds()) {
        let row = EventRow {
            app: seed.some.then(|| "shop".parse().expect("a name")),
            env: None, actor_name: seed.maybe(seed.text.clone()),
            id: EventId::new(seed.n), at: Timestamp::from_ms(seed.n), kind: seed.text.clone(),
            subject: Subject { kind: ResourceKind::Deploy, id: seed.text.clone(), sequence: seed.n },
            actor: seed.text.clone(), request_id: seed.maybe(RequestId::from_u128(seed.bits)),
            epoch: Epoch::new(seed.n), cause: seed.maybe(EventId::new(seed.n)),
            data: serde_json::json!({ "text": seed.text, "n": seed.n, "list": [null, true] }),
        };
        same(EventPage { events: vec![row], head: EventId::new(seed.n) });
        let since = seed.maybe(Timestamp::from_ms(seed.n));
        same(EventsQuery { after: EventId::new(seed.n), since, limit: seed.maybe(9), wait: seed.some });
        same(TokenRequest {
            name: seed.name.clone(), role: TokenRole::Viewer, on: vec![holdfast_types::RoleScope::Org(seed.name.clone())], org: seed.maybe(seed.name.clone()),
            expires_in: DurationMs::from_ms(seed.n), scopes: seed.maybe(vec![seed.text.clone()]),
        });
        same(TokenRow {
            maker: None,
            id: TokenId::from_u128(seed.bits), name: seed.name.clone(), role: TokenRole::Owner, roles: Vec::new(), org: None,
            created: Timestamp::from_ms(seed.n), expires: seed.some.then_some(Timestamp::from_ms(seed.n)), revoked: seed.some,
            member: seed.maybe(seed.name.clone()), scopes: seed.maybe(vec![seed.text.clone()]),
        });
        same(RequestState {
            request_id: RequestId::from_u128(seed.bits), state: RequestVerdict::NotSeen, outcome: Outcome::Unknown, is_final: seed.some,
            event: seed.maybe(EventId::new(seed.n)), reason: seed.maybe(seed.text.clone()),
            code: seed.maybe(Code::NameTaken), at: seed.maybe(Timestamp::from_ms(seed.n)),
            attempts: Vec::new(),
            unread: Vec::new(),
        });
        same(ViewRow {
            name: seed.text.clone(), checkpoint: EventId::new(seed.n), fingerprint: seed.text.clone(),
            quarantined: seed.maybe(seed.text.clone()), behind: seed.n,
        });
        same(RebuildAnswer {
            outcome: Outcome::Executed, name: seed.text.clone(), before: seed.text.clone(), after: seed.text.clone(), equal: seed.some,
            events: seed.n, quarantined: seed.maybe(seed.text.clone()),
        });
        same(Ready {
            ready: seed.some, is_sealed: seed.some, role: MemberRole::Learner, epoch: Epoch::new(seed.n), head: EventId::new(seed.n),
            applied: EventId::new(seed.n), reason: seed.maybe(seed.text.clone()),
        });
        same(Live { live: true });
        same(Version {
            version: seed.text.clone(), api: seed.text.clone(), cluster: seed.text.clone(), at: seed.maybe(Timestamp::from_ms(seed.n)),
        });
        same(Whoami {
            principal: seed.text.clone(), role: TokenRole::Owner, roles: Vec::new(), org: seed.maybe(seed.name.clone()),
            token: seed.maybe(TokenId::from_u128(seed.bits)), expires: seed.some.then_some(Timestamp::from_ms(seed.n)), cluster: seed.text.clone(),
            member: seed.maybe(seed.name.clone()),
        });
        users_round_trip(&seed);
    }

    #[test]
    fn node_messages_round_trip(seed in seeds()) {
        same(JoinTokenRequest::new(DurationMs::from_ms(seed.n)));
        same(EnrolRequest {
            host_networks: None,
            join_token: seed.text.clone(), name: seed.name.clone(), roles: vec![NodeRole::Edge],
            capacity: seed.capacity(), labels: Default::default(), credential: seed.maybe(seed.text.clone()),
        });
        same(Enrolled {
            node: NodeId::from_u128(seed.bits), credential: seed.text.clone(), cluster: seed.text.clone(),
            prefix: seed.address(),
        });
        same(NodeStreamQuery::of(seed.held(), seed.some));
        same(LogsAsk {
            ask: seed.n, instance: InstanceId::from_u128(seed.bits), tail_lines: seed.small(), follow: seed.some,
            select: seed.maybe(LogSelect {
                env: EnvId::from_u128(seed.bits), list: seed.some, lines: seed.some, previous: seed.some,
                since: seed.maybe(Timestamp::from_ms(seed.n)), stream: seed.maybe(LogStream::Stdout),
                until: seed.maybe(Timestamp::from_ms(seed.n)), content: holdfast_api::LogContent::Output,
                grep: "a".to_owned().try_into().expect("a filter"),
            }),
        });
        same(LeaseAnswer {
            generation: Generation::new(seed.n), server_time: Timestamp::from_ms(seed.n), cluster: seed.text.clone(),
            servers: vec![seed.text.clone()], reserved: seed.some.then(|| [seed.small() as u16].into()),
            console_host: seed.some.then(|| "console.example".parse().expect("a host name")),
            server_names: seed.some.then(|| ["console.example".parse().expect("a host name")].into()),
            instance_sources: seed.some.then(|| ["192.0.2.7/32".parse().expect("a network")].into()),
            instance_sources_digest: seed.some.then(|| holdfast_types::Digest::from_sha256([7; 32])),
            wants_answers: false,
            wants_data: false,
            purged: Default::default(),
renew_in: seed.some.then(|| holdfast_types::DurationMs::from_ms(u64::from(seed.small()))),
installer: Default::default(),
        });
        let instance = InstanceId::from_u128(seed.bits);
        let change = Change::Crashed { reason: Reason::Exited, detail: seed.text.clone(), restarts: seed.small() };
        same(ReportRequest {
            transitions: vec![Transition { instance, sequence: seed.n, at: Timestamp::from_ms(seed.n), change }],
        });
        same(ReportAnswer { accepted: BTreeMap::from([(instance, seed.n)]) });
    }

    #[test]
    fn guarded_actions_round_trip(seed in seeds()) {
        same(Explained {
            act: seed.text.clone(), will: vec![seed.text.clone()], touches: Vec::new(), irreversible: Vec::new(),
            invariants: vec![InvariantProof { name: seed.text.clone(), proven_by: seed.text.clone() }],
            overrides: vec![Override { invariant: seed.text.clone(), type_this: seed.text.clone() }],
            facts: serde_json::json!({ "n": seed.n, "text": seed.text }), token: seed.text.clone(),
            expires_ms: seed.n,
        });
        for by in [ConfirmedBy::Person, ConfirmedBy::Script] {
            assert_eq!(same(by).as_str().parse(), Ok(by));
        }
        same(ClusterActRequest {
            node: seed.maybe(seed.text.clone()), reason: seed.text.clone(), acknowledge: vec![seed.text.clone()],
        });
        same(ActDone {
            outcome: Outcome::Executed, done: seed.text.clone(), epoch: seed.maybe(Epoch::new(seed.n)),
            event: seed.maybe(EventId::new(seed.n)), gap_ms: seed.maybe(seed.n),
        });
        same(MemberJoinRequest { expires_in: DurationMs::from_ms(seed.n) });
        same(MemberJoinSecret {
            outcome: Outcome::Executed, secret: seed.text.clone(), expires: Timestamp::from_ms(seed.n),
        });
        same(SnapshotDone { outcome: Outcome::Executed, event: EventId::new(seed.n) });
    }

    #[test]
    fn cluster_round_trips(seed in seeds()) {
        let node = NodeId::from_u128(seed.bits);
        let member = same(MemberRow {
            node, name: seed.name.clone(), peer: seed.text.clone(), api: seed.text.clone(),
            votes: seed.some, leads: seed.some, epoch: seed.maybe(Epoch::new(seed.n)),
            applied_event: seed.maybe(EventId::new(seed.n)), index: seed.maybe(Index::new(seed.n)),
            lag_events: seed.maybe(seed.n), heard_ms: seed.maybe(seed.n),
            disk_free: seed.maybe(ByteSize::from_bytes(seed.n)), snapshot_event: seed.maybe(EventId::new(seed.n)),
            snapshot_age_ms: seed.maybe(seed.n), clock_ahead_ms: seed.maybe(seed.n.cast_signed()),
            fenced: seed.some, short_of_space: seed.some,
            aside: vec![seed.text.clone()], standby: seed.some, trouble: seed.maybe(seed.text.clone()),
        });
        let refused =
            PeerRefused { from: seed.text.clone(), why: seed.text.clone(), at: Timestamp::from_ms(seed.n) };
        let event = EventId::new(seed.n);
        let at = Timestamp::from_ms(seed.n);
        let row = BackupRow { id: seed.text.clone(), event, at, age_ms: seed.n };
        let failure =
            BackupFailure { step: BackupStep::Archive, why: seed.text.clone(), at, goes_on: seed.some };
        let backup = same(BackupStatus {
            place: seed.maybe(seed.text.clone()), last: seed.maybe(row.clone()), drill: seed.maybe(row),
            archive: seed.maybe(ArchiveRow { event, behind_events: seed.n, age_ms: seed.n }),
            busy: seed.maybe(BackupStep::Drill), failures: vec![failure],
        });
        let apart = same(ApartRow {
            node, name: seed.name.clone(), role: NodeRole::Edge, holds: seed.held(), here: seed.held(),
            why: seed.text.clone(), stops: vec![InstanceId::from_u128(seed.bits)], starts: Vec::new(),
            keeps: vec![InstanceId::from_u128(seed.bits)],
        });
        for failover in [Failover::Automatic, Failover::Operator] {
            same(ClusterStatus {
 database: Some(holdfast_api::DatabaseRow { url: "postgres://db/log".into(), is_unverified: false, durability: holdfast_api::Durability::NoStandby, error: None }),
                cluster: seed.text.clone(), fingerprint: seed.maybe(seed.text.clone()), own: node, failover, leader: seed.maybe(node),
                epoch: Epoch::new(seed.n), term: Term::new(seed.n), quorum: seed.some,
                head: EventId::new(seed.n), members: vec![member.clone()], refused: seed.maybe(refused.clone()),
                backup: seed.maybe(backup.clone()),
                apart: vec![apart.clone()],
            });
        }
    }

    #[test]
    fn problems_round_trip(seed in seeds(), index in 0..Code::ALL.len(), outcome in 0..3usize) {
        let code = Code::ALL[index];
        let outcome = [Outcome::Executed, Outcome::NotExecuted, Outcome::Unknown][outcome];
        let problem = Problem::new(code, seed.text.clone()).with_outcome(outcome);
        let problem = if seed.some {problem.with_hint("x").with_path("y").with_request(RequestId::from_u128(seed.bits))} else {problem};
        let problem = same(problem);
        prop_assert_eq!(problem.status, code.status());
        prop_assert_eq!(problem.exit_code() == 7, outcome == Outcome::Unknown || code.exit_code() == 7);
    }
}

#[test]
fn an_unknown_key_in_a_request_is_refused() {
    let error = serde_json::from_str::<ScaleRequest>(r#"{"process":"web","replicas":1,"force":true}"#)
        .expect_err("an unknown key");
    assert!(error.to_string().contains("force"), "{error}");
}

fn users_round_trip(seed: &Seed) {
    let name = seed.name.clone();
    let role = TokenRole::Admin;
    let password = Password::new(seed.text.clone());
    same(LoginRequest {
        name: seed.text.clone(),
        password: password.clone(),
        code: seed.maybe(password.clone()),
        enrolment: seed.maybe(seed.text.clone()),
    });
    same(LoginAnswer {
        person: PersonId::from_u128(seed.bits),
        name: name.clone(),
        role,
        org: seed.maybe(name.clone()),
        csrf: seed.text.clone(),
        idle: DurationMs::from_ms(seed.n),
        ends: Timestamp::from_ms(seed.n),
        recovery_codes: vec![password.clone()],
    });
    same(PersonRequest { name: name.clone(), role, on: Vec::new(), password: seed.maybe(password.clone()) });
    same(PersonChange { role: seed.maybe(role), password: seed.maybe(password.clone()) });
    same(PasswordChange { current: password.clone(), password });
    same(OwnTokenRequest {
        name: name.clone(),
        role: seed.maybe(role),
        expires_in: DurationMs::from_ms(seed.n),
    });
    same(PersonRow {
        id: PersonId::from_u128(seed.bits),
        name: name.clone(),
        role,
        roles: vec![holdfast_api::RoleRow { role, on: holdfast_types::RoleScope::Cluster }],
        org: name,
        added: Timestamp::from_ms(seed.n),
        tokens: seed.n,
        password: seed.n.is_multiple_of(2),
        second_factor: seed.n.is_multiple_of(3),
        identity: seed.maybe(PersonIdentity { issuer: seed.text.clone(), subject: seed.text.clone() }),
    });
}
