//! The storage encoding: every variant round-trips, and a golden file shows every change of the bytes.

use crate::{
    channels,
    config::key,
    sim_cluster::{image, manifest, name},
};
use holdfast_domain::{
    Actor, BackupNote, Confirmation, Confirmed, DeployFailure, DeployKind, Done, Envelope, Event, NodeHealth,
    Role, Verdict, codec,
    config::{Author, ConfigEvent as Config, Put, Reviewers, Settings, Stage, Value, VersionedEdit},
    registries::RegistryEvent,
    secrets::{KeyName, SecretEvent, Wrapped},
    state::{AdoptedLog, Holder, Identity},
    webhooks::{GivenUp, WebhookEvent},
};
use holdfast_types::{
    AppId, BackupStep, ByteSize, ChangeId, DeployId, EnvId, Epoch, EventId, Generation, InstanceId, MilliCpu,
    NamespaceId, NodeId, OrgId, PersonId, ReleaseId, RequestId, RouteId, SecretKey, Stages, Timestamp,
    TokenId, ValueKind, WebhookId,
    manifest::ProxyProtocol,
    plan::{Capacity, Change, NodeRole, Reason, RouteMatch},
};
use std::{collections::BTreeSet, net::Ipv6Addr};

const AT: Timestamp = Timestamp::from_ms(1_800_000_000_000);
const TOKEN: Actor = Actor::Token(TokenId::from_u128(10));

fn confirmation(actor: Actor, kind: Confirmation, acknowledged: &[&str], reason: &str) -> Confirmed {
    let acknowledged = acknowledged.iter().map(|text| (*text).to_owned()).collect();
    Confirmed { actor, kind, acknowledged, reason: reason.into(), at: AT }
}

fn changes() -> Vec<Change> {
    let reason = Reason::OomKilled;
    let detail = "killed at 64Mi".to_owned();
    vec![
        Change::Preparing,
        Change::Waiting { reason: Reason::ImageUnavailable, detail: "registry does not answer".into() },
        Change::Booting,
        Change::Ready,
        Change::Unready { detail: "no answer".into() },
        Change::Crashed { reason, detail: detail.clone(), restarts: 2 },
        Change::Failed { reason: Reason::CommandInvalid, detail },
        Change::Stopped,
        Change::Collected,
    ]
}

fn verdicts() -> Vec<Verdict> {
    let done = Done { summary: "done".into(), app: Some(AppId::from_u128(3)), ..Done::default() };
    let refused = Verdict::Refused { code: "conflict".into(), text: "taken".into(), path: None };
    vec![Verdict::Executed(done), refused, Verdict::Voided]
}

fn token_created(role: Role) -> Event {
    let token = TokenId::from_u128(10);
    let joins = matches!(role, Role::Join | Role::MemberJoin);
    let org = (role == Role::Owner).then_some(OrgId::from_u128(2));
    let expires = joins.then_some(AT);
    let node = (role == Role::Node).then_some(NodeId::from_u128(9));
    Event::TokenCreated { token, org, name: name("t"), role, node, holder: None, hash: [7; 32], expires }
}

/// The events of cluster members.
fn of_members() -> Vec<Event> {
    let node = NodeId::from_u128(12);
    let join = TokenId::from_u128(13);
    let admitted = |api: &str, votes, join| Event::MemberAdmitted {
        node,
        name: name("m1"),
        peer: "[fd00::1]:7071".into(),
        api: api.into(),
        votes,
        join,
    };
    let confirmed = |kind| confirmation(TOKEN, kind, &["acked_is_durable"], "größer");
    let act = |kind| Event::ActionConfirmed {
        act: "cluster handover".into(),
        target: "m1".into(),
        confirmed: confirmed(kind),
    };
    let mut events = vec![
        admitted("https://one.example:7070", true, None),
        admitted("", false, Some(join)),
        Event::MemberRemoved { node, confirmed: confirmed(Confirmation::Person) },
    ];
    events.extend([Confirmation::Person, Confirmation::Script, Confirmation::Offline].map(act));
    events
}

/// The events of automatic server backups.
fn of_backups() -> Vec<Event> {
    let id = "0000000000000042-0000000000000041-000001800000000-0000abcd".to_owned();
    let event = EventId::new(41);
    let mut notes = vec![
        BackupNote::Made { id: id.clone(), place: "s3://bucket/log".into(), event },
        BackupNote::Drilled { id, event, fingerprint: "ab".repeat(32) },
    ];
    for step in BackupStep::ALL {
        notes.push(BackupNote::Failed { step, why: "größer".into() });
        notes.push(BackupNote::Recovered { step });
    }
    notes.into_iter().map(|note| Event::BackupStepRecorded { note }).collect()
}

fn adoption() -> Event {
    let taken = ["0f0e", "a1a2"].map(|cluster| AdoptedLog {
        cluster: cluster.into(),
        generation: Generation::new(4711),
        epoch: Epoch::new(9),
    });
    let confirmed = confirmation(TOKEN, Confirmation::Person, &[], "restored");
    let absent = vec![InstanceId::from_u128(7)];
    Event::ClusterAdopted { cluster: "b1b2".into(), taken: taken.to_vec(), absent, confirmed }
}

/// The events of secrets.
fn of_secrets() -> Vec<Event> {
    let env = EnvId::from_u128(4);
    let version = 2;
    let deploy = DeployId::from_u128(6);
    let key = Wrapped { by: KeyName([7; 8]), key: vec![1, 2, 255].into() };
    let secret = |text: &str| text.parse::<SecretKey>().expect("a name");
    let set = [(secret("A"), vec![0, 159, 146].into()), (secret("B_2"), Vec::new().into())].into();
    let unset = [secret("C")].into();
    let release = ReleaseId::from_u128(5);
    let kind = DeployKind::Secrets;
    let started = Event::DeployStarted { deploy, env, release, kind, deadline: AT, attempts: 3, only: None };
    let events = [
        SecretEvent::KeyMade { env: None, key: key.clone() },
        SecretEvent::KeyWrapped { env: Some(env), key },
        SecretEvent::VersionMade { env, version, set, unset, back_to: None, details: Default::default() },
        SecretEvent::VersionMade {
            env,
            version: 3,
            set: [].into(),
            unset: [].into(),
            back_to: Some(1),
            details: Default::default(),
        },
        SecretEvent::RolloutScheduled { env, version, deploy },
        SecretEvent::Revealed { env, version, name: secret("A") },
    ];
    let revealed = Config::Revealed {
        namespace: NamespaceId::from_u128(14),
        by: Author::Token(TokenId::from_u128(10)),
        key: "db/password".parse().expect("a key"),
        version,
    };
    events.map(Event::Secrets).into_iter().chain([started, Event::Config(revealed)]).collect()
}

/// The events of users.
fn of_people() -> Vec<Event> {
    let person = PersonId::from_u128(14);
    let org = OrgId::from_u128(2);
    let hash = "$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHRzYWx0c2E$aGFzaA".to_owned();
    let scopes = ["confirm:cluster.promote".parse().expect("a scope")];
    let issued = |holder| Event::TokenCreated {
        token: TokenId::from_u128(10),
        org: Some(org),
        name: name("laptop"),
        role: Role::Operator,
        node: None,
        holder: Some(holder),
        hash: [7; 32],
        expires: Some(AT),
    };
    let confirmed = confirmation(Actor::Person(person), Confirmation::Service, &[], "planned");
    vec![
        Event::UserAdded { person, org, name: name("ann"), role: Role::Owner, hash: hash.clone() },
        Event::UserRoleChanged { person, role: Role::Auditor },
        Event::UserPasswordChanged { person, hash },
        Event::UserRemoved { person },
        issued(Holder::Person(person)),
        issued(Holder::Service(scopes.into())),
        Event::ActionConfirmed { act: "cluster handover".into(), target: "m1".into(), confirmed },
    ]
}

/// The events of deletions and node removal.
fn of_deletions() -> Vec<Event> {
    let org = OrgId::from_u128(2);
    let app = AppId::from_u128(3);
    let env = EnvId::from_u128(4);
    let node = NodeId::from_u128(9);
    let confirmed = confirmation(TOKEN, Confirmation::Script, &["partial_view_removes_nothing"], "größer");
    vec![
        Event::DeployFailed { deploy: DeployId::from_u128(6), failure: DeployFailure::Deleted },
        Event::EnvironmentDeleted { env, org, confirmed: None },
        Event::EnvironmentDeleted { env, org, confirmed: Some(confirmed.clone()) },
        Event::AppDeleted { app, org, confirmed: Some(confirmed.clone()) },
        Event::NodeDisabled { node, confirmed: confirmed.clone() },
        Event::NodeRemoved { node, confirmed },
    ]
}

/// The events of configuration: every variant, including nested ones.
fn of_config() -> Vec<Event> {
    let stages =
        [Stage::Draft, Stage::InReview, Stage::Approved, Stage::Rejected, Stage::Published, Stage::Withdrawn];
    let submitted = stages.into_iter().map(|stage| {
        let by = Author::Person(PersonId::from_u128(12));
        Config::Submitted { change: CHANGE, namespace: NAMESPACE, by, revision: 1, hash: [4; 32], stage }
    });
    let events = of_namespaces().into_iter().chain(of_changes()).chain(submitted);
    events.map(Event::Config).collect()
}

const NAMESPACE: NamespaceId = NamespaceId::from_u128(20);
const CHANGE: ChangeId = ChangeId::from_u128(21);

fn text(text: &str) -> std::sync::Arc<str> {
    text.into()
}

fn forced() -> Confirmed {
    confirmation(Actor::Person(PersonId::from_u128(12)), Confirmation::Person, &["four_eyes"], "fire")
}

/// An edit for each kind of value, plus delete and inherit.
fn edits() -> Vec<VersionedEdit> {
    let set = |kind, bytes: &[u8]| {
        Put::Set(Value::new(kind, bytes, "größer", &[name("b"), name("a")]).expect("a value").into())
    };
    let samples: [&[u8]; 7] = [b"text", b"1.5", b"true", b"{}", b"two\nlines", &[0, 255], b"db/password"];
    let values = ValueKind::ALL.into_iter().zip(samples).map(|(kind, bytes)| set(kind, bytes));
    let puts = values.chain([Put::Delete, Put::Inherit]).zip(0..);
    puts.map(|(put, nth)| VersionedEdit { key: key(&format!("k/{nth}")), base: nth, put }).collect()
}

fn of_namespaces() -> Vec<Config> {
    let namespace = NAMESPACE;
    let org = OrgId::from_u128(2);
    let person = PersonId::from_u128(12);
    let roles = [Role::Owner, Role::Developer].into();
    let settings = Settings {
        direct: Some(false),
        approvals: Some(2),
        four_eyes: Some(true),
        reviewers: Some(Reviewers { roles, people: [person].into() }),
        entries: Some(100),
        bytes: Some(ByteSize::from_mib(1)),
    };
    vec![
        Config::NamespaceCreated {
            namespace,
            org,
            path: "shop/prod".parse().expect("a path"),
            parent: Some(NamespaceId::from_u128(19)),
            description: "prices".into(),
            settings: Settings::default().into(),
        },
        Config::NamespaceSet { namespace, parent: None, description: text(""), settings: settings.into() },
        Config::SchemaSet { namespace, schema: Some(text("{}")), confirmed: Some(forced()) },
        Config::SchemaSet { namespace, schema: None, confirmed: None },
        Config::NamespaceDeleted { namespace, confirmed: Some(forced()) },
        Config::Written {
            namespace,
            by: Author::Token(TokenId::from_u128(10)),
            release: 1,
            edits: edits(),
            note: text("n"),
        },
    ]
}

fn of_changes() -> Vec<Config> {
    let change = CHANGE;
    let namespace = NAMESPACE;
    let by = Author::Person(PersonId::from_u128(12));
    vec![
        Config::Drafted { change, namespace, by: Author::Platform, title: text("t"), edits: edits() },
        Config::Edited {
            change,
            namespace,
            by,
            title: Some(text("u")),
            edits: edits()[..1].to_vec(),
            dropped: vec![key("b")],
            rebased: vec![(key("c"), 7)],
        },
        Config::Commented { change, namespace, by, text: text("why?") },
        Config::Approved { change, namespace, by, revision: 1, hash: [4; 32], stage: Stage::Approved },
        Config::Rejected { change, namespace, by, revision: 1, reason: text("no") },
        Config::Reopened { change, namespace, release: 2, keys: vec![key("a")] },
        Config::Withdrawn { change, namespace, by, reason: text("") },
        Config::Scheduled { change, namespace, by, at: Some(AT) },
        Config::Scheduled { change, namespace, by, at: None },
        Config::Suspended { change, namespace, why: text("it moved") },
        Config::Published { change, namespace, by, release: 2, break_glass: None },
        Config::Published { change, namespace, by, release: 3, break_glass: Some(forced()) },
    ]
}

/// The events of staged rollouts.
fn of_stages() -> Vec<Event> {
    let namespace = NAMESPACE;
    let by = Author::Person(PersonId::from_u128(12));
    let why = text("größer");
    let stages: Stages = "canary-1;10%:10m".parse().expect("stages");
    let events = [
        Config::StagesSet { namespace, stages: Some(stages.clone()) },
        Config::StagesSet { namespace, stages: None },
        Config::RolloutStarted { namespace, by, release: 2, stages },
        Config::RolloutAdvanced { namespace, by: Author::Platform, release: 2, stage: 1 },
        Config::RolloutPaused { namespace, by, release: 2, why: Some(why.clone()) },
        Config::RolloutPaused { namespace, by, release: 2, why: None },
        Config::RolloutFinished { namespace, by, release: 2 },
        Config::RolloutAborted { namespace, by, release: 3, keys: vec![key("a")], why },
    ];
    events.map(Event::Config).into()
}

/// The events of namespace writers.
fn of_writers() -> Vec<Event> {
    let roles = [Role::Owner, Role::Developer].into();
    let writers = Reviewers { roles, people: [PersonId::from_u128(12)].into() };
    let set = |writers| Event::Config(Config::WritersSet { namespace: NAMESPACE, writers });
    [Some(writers), None].map(set).into()
}

/// The events of webhooks.
fn of_webhooks() -> Vec<Event> {
    let webhook = WebhookId::from_u128(30);
    let by = Author::Person(PersonId::from_u128(12));
    let given_up = GivenUp { event: EventId::new(8), tries: 8, why: text("größer") };
    let events = [
        WebhookEvent::Created {
            webhook,
            org: OrgId::from_u128(2),
            by,
            name: name("chat"),
            url: text("https://chat.example/hook"),
            kinds: vec![text("change")],
            below: Some("shop/prod".parse().expect("a path")),
        },
        WebhookEvent::KeyChanged { webhook, by, key: 2 },
        WebhookEvent::Tested { webhook, by },
        WebhookEvent::Served { webhook, delivered: vec![EventId::new(7)], given_up: vec![given_up] },
        WebhookEvent::Suspended { webhook, why: text("no answer") },
        WebhookEvent::Retried { webhook, by },
        WebhookEvent::Deleted { webhook, by },
    ];
    events.map(Event::Webhook).into()
}

/// The events of OIDC logins.
fn of_identities() -> Vec<Event> {
    let person = PersonId::from_u128(14);
    let identity = Identity { issuer: "https://login.example".into(), subject: "248289761001".into() };
    vec![Event::UserLinked { person, identity }, Event::UserUnlinked { person }]
}

fn of_second_factors() -> Vec<Event> {
    use holdfast_domain::second_factor::{RECOVERY_CODES, RecoveryHash, SecondFactorEvent, Seed, TimeStep};

    let person = PersonId::from_u128(14);
    let org = OrgId::from_u128(2);
    let step = TimeStep(60_000_000);
    let hash = RecoveryHash([5; 32]);
    let recovery = Box::new([hash; RECOVERY_CODES]);

    let events = [
        SecondFactorEvent::Enabled { person, seed: Seed([4; 16]), step, recovery: recovery.clone() },
        SecondFactorEvent::CodeUsed { person, step },
        SecondFactorEvent::RecoveryCodeUsed { person, hash },
        SecondFactorEvent::RecoveryCodesRenewed { person, recovery },
        SecondFactorEvent::Disabled { person },
        SecondFactorEvent::Reset { person },
        SecondFactorEvent::RequirementSet { org, required: true },
        SecondFactorEvent::RequirementSet { org, required: false },
    ];
    events.map(Event::SecondFactor).into()
}

/// The platform events that need only one sample each.
fn of_platform() -> Vec<Event> {
    let org = OrgId::from_u128(2);
    let app = AppId::from_u128(3);
    let env = EnvId::from_u128(4);
    let release = ReleaseId::from_u128(5);
    let deploy = DeployId::from_u128(6);
    let instance = InstanceId::from_u128(7);
    let route = RouteId::from_u128(8);
    let node = NodeId::from_u128(9);
    let token = TokenId::from_u128(10);
    let mut declared = manifest("shop", "1.4", &[("web", 2, 64), ("worker", 1, 32)], Some("shop.example"));
    declared.deploy.stable = holdfast_types::limits::DEPLOY_MIN_HEALTHY_TIME;
    let capacity = Capacity { memory: ByteSize::from_mib(512), cpu: MilliCpu::new(1500) };
    let address: Ipv6Addr = "fd00::7".parse().expect("an address");
    let roles = BTreeSet::from([NodeRole::Agent, NodeRole::Edge]);
    let process = name("web");
    let port = name("http");
    vec![
        Event::ClusterCreated { cluster: "c1".into() },
        Event::OrgCreated { org, name: name("acme") },
        Event::AppCreated { app, org, name: name("shop") },
        Event::EnvironmentCreated { env, app, name: name("prod") },
        Event::ReleaseCreated {
            release,
            env,
            number: 1,
            manifest: Box::new(declared),
            images: image("registry.test/shop:1.4").into(),
            content: [9; 32],
        },
        Event::ReleaseAvailable { release },
        Event::ReleasePromoted { release },
        Event::ReleaseSuperseded { release },
        Event::ReleaseRolledBack { release },
        Event::DeployRolling { deploy },
        Event::DeployCutOver { deploy },
        Event::DeploySucceeded { deploy },
        Event::ScaleSet { env, process: process.clone(), replicas: 3 },
        Event::Stop(holdfast_domain::StopEvent::Stopped { env, processes: [process.clone()].into() }),
        Event::InstanceAllocated { instance, env, process: process.clone(), release, deploy, node, address },
        Event::InstanceDraining { instance },
        Event::InstanceReleased { instance, forced: true },
        Event::InstanceLost { instance },
        Event::RouteValidated { route },
        Event::RouteActivated { route },
        Event::RouteRemoved { route },
        Event::RouteTargetChanged {
            route,
            process: process.clone(),
            port: port.clone(),
            proxy_protocol: ProxyProtocol::V2,
        },
        Event::NodeEnrolled { node, name: name("n1"), roles, capacity, prefix: address, join: token },
        Event::NodeActivated { node },
        Event::NodeDraining { node },
        Event::TokenRevoked { token },
        Event::RequestHorizonMoved { to: AT },
    ]
}

fn of_registries() -> Vec<Event> {
    let org = OrgId::from_u128(2);
    let registry = text("registry.test");
    let username = "ci".into();
    let sealed = vec![1, 2, 3].into();
    vec![
        Event::Registry(RegistryEvent::LoggedIn { org, registry: registry.clone(), username, sealed }),
        Event::Registry(RegistryEvent::LoggedOut { org, registry }),
    ]
}

fn correction() -> Event {
    let [from, to, horizon] =
        [1_800_000_000_000, 1_799_900_000_000, 1_799_800_000_000].map(Timestamp::from_ms);
    let spent = vec![RequestId::from_u128(11), RequestId::from_u128(12)];
    Event::ClockCorrected { from, to, horizon, spent }
}

/// At least one of every variant, including nested ones.
fn every_event() -> Vec<Event> {
    let env = EnvId::from_u128(4);
    let release = ReleaseId::from_u128(5);
    let deploy = DeployId::from_u128(6);
    let instance = InstanceId::from_u128(7);
    let route = RouteId::from_u128(8);
    let node = NodeId::from_u128(9);
    let token = TokenId::from_u128(10);
    let request = RequestId::from_u128(11);
    let host = RouteMatch::Tls { host: "shop.example".parse().expect("a host") };
    let process = name("web");
    let port = name("http");
    let mut events = of_platform();
    events.extend(of_members().into_iter().chain(of_backups()).chain(of_deletions()).chain(of_people()));
    events.push(adoption());
    events.extend(of_config().into_iter().chain(of_stages()).chain(of_webhooks()));
    events.extend(of_secrets());
    events.push(correction());
    let failures = [
        DeployFailure::Attempts { reason: Reason::Exited, detail: "code 1".into() },
        DeployFailure::Deadline { waiting: "web: 1 of 2".into() },
        DeployFailure::Superseded { by: deploy },
    ];
    events.extend(failures.map(|failure| Event::DeployFailed { deploy, failure }));
    let started =
        |kind| Event::DeployStarted { deploy, env, release, kind, deadline: AT, attempts: 3, only: None };
    events.extend([DeployKind::Apply, DeployKind::Rollback, DeployKind::Restart].map(started));
    events.extend([host, RouteMatch::Tcp { listen: 5432 }].map(|matches| {
        let process = Some(process.clone());
        let port = Some(port.clone());
        let proxy_protocol = ProxyProtocol::Off;
        Event::RouteRequested { route, env, matches, process, port, proxy_protocol }
    }));
    events.extend(
        [NodeHealth::Reachable, NodeHealth::Offline].map(|health| Event::NodeHealthChanged { node, health }),
    );
    let roles_of_1_0 = Role::PEOPLE.into_iter().filter(|role| *role != Role::Visitor);
    events.extend(roles_of_1_0.chain([Role::Join, Role::Node, Role::MemberJoin]).map(token_created));
    let changed =
        |(nth, change)| Event::InstanceChanged { instance, report: nth as u64 + 1, seen: AT, change };
    events.extend(changes().into_iter().enumerate().map(changed));
    let decided =
        |verdict| Event::RequestDecided { request, principal: Actor::Token(token), body: [1; 32], verdict };
    events.extend(verdicts().into_iter().map(decided).chain(of_identities()).chain(of_writers()));
    events.extend(of_registries());
    events.push(Event::FormatRaised { format: 2 });
    events.extend(channels::events());
    events.extend(crate::certificates::events());
    events.extend(crate::http_routes::events());
    events.extend(crate::http_routes::events_of_rules());
    events.extend(crate::network::events_of_hosts());
    events.extend(crate::volumes::event_encoding::events());
    events.extend(crate::roles::events());
    events.extend(crate::quotas::events());
    events.extend(crate::node_access::events());
    events.extend(crate::certificates::events_of_console());
    events.extend(crate::host_owners::events());
    events.extend(crate::runs::events());
    events.extend(crate::host_addresses::events());
    events.extend(crate::images::events());
    events.extend(crate::microvms::events());
    events.extend(crate::generated_hosts::events());
    events.extend(crate::previews::events());
    events.extend(crate::pushed_images::events());
    events.extend(crate::memory_caps::events());
    events.extend(crate::git::events());
    events.extend(crate::upgrades::events());
    events.extend(crate::undelete::events());
    events.extend(of_second_factors());
    events.extend(crate::incidents::events());
    events.extend(crate::git::events_of_grants());
    events.extend(channels::events_of_1_1());
    events.push(crate::answers::event());
    events.extend(crate::front_door::events());
    events.push(token_created(Role::Visitor));
    events.extend(of_data());
    events
}

fn of_data() -> Vec<Event> {
    use holdfast_domain::{
        adopted_data::{AdoptedVolume, DataChange, DataEvent},
        volumes::{EnvPoint, PointChange, VolumeEvent},
    };
    use holdfast_types::{
        ByteSize, EnvId, InstanceId, Name, VolumeId,
        layer::{DataKind, DataPath},
        manifest::Volume,
    };

    let [process, name] = ["web", "web-files"].map(|text| text.parse::<Name>().expect("a name"));
    let volume = VolumeId::from_u128(2);
    let instance = InstanceId::from_u128(3);
    let data = DataPath::whole("/app/files", DataKind::Uploads);
    let adopted = AdoptedVolume {
        volume: Volume::new(name.clone(), process.clone(), data.dir.clone(), ByteSize::from_mib(1024)),
        process: process.clone(),
        earlier_names: Vec::new(),
        data: data.clone(),
        sources: vec![instance],
        unfilled: Some(volume),
        declared_by: None,
        is_left_behind: false,
    };

    let at = Timestamp::from_ms(4);
    let point = EnvPoint { at, before_release: Some(5), volumes: vec![volume] };
    let mut events = vec![
        Event::InstanceChanged { instance, report: 6, seen: at, change: Change::Wrote(vec![data]) },
        Event::Volume(VolumeEvent::Point { volume, change: PointChange::Requested { point, deploy: None } }),
    ];
    for change in [
        DataChange::Adopted(Box::new(adopted)),
        DataChange::Undone(name.clone()),
        DataChange::Disposable(["/app/thumbnails".to_owned()].into()),
        DataChange::LeftBehind(name.clone()),
        DataChange::Returned(name.clone()),
        DataChange::ProcessRenamed { from: process, to: name },
    ] {
        events.push(Event::Data(DataEvent { env: EnvId::from_u128(1), change }));
    }
    events.extend(of_rights());
    events.push(Event::DeployReopens { deploy: DeployId::from_u128(1) });
    events
}

fn of_rights() -> [Event; 3] {
    use holdfast_domain::ended_rights::RightsEvent;
    use holdfast_types::{OrgId, PersonId, TokenId};

    let user = PersonId::from_u128(1);
    let app = "shop".parse().expect("a name");
    [
        RightsEvent::MadeTokensRevoked { maker: user },
        RightsEvent::TokenHandedOver { token: TokenId::from_u128(2), to: Some(user) },
        RightsEvent::AppRolesEnded { org: OrgId::from_u128(3), app, except: Some(Actor::Person(user)) },
    ]
    .map(Event::Rights)
}

fn envelopes() -> Vec<Envelope> {
    let actors = [Actor::System, TOKEN, Actor::Node(NodeId::from_u128(9))];
    every_event()
        .into_iter()
        .zip(1..)
        .map(|(event, nth)| Envelope {
            id: EventId::new(nth),
            epoch: Epoch::new(3),
            at: Timestamp::from_ms(1_800_000_000_000 + nth),
            actor: actors[nth as usize % 3],
            request: (nth % 2 == 0).then(|| RequestId::from_u128(u128::from(nth))),
            cause: (nth % 3 == 0).then(|| EventId::new(nth - 1)),
            sequence: nth,
            scope: (nth % 5 == 0).then(|| "preview:main/shop/pr-1".parse().expect("a scope")),
            event,
        })
        .collect()
}

#[test]
fn every_variant_has_a_sample() {
    let index = |event: &Event| postcard::to_vec(event).expect("encoded")[0];
    let sampled: BTreeSet<u8> = every_event().iter().map(index).collect();
    // Every variant has fields, so the decoder wants more bytes after the index of one that exists.
    let exists = |index: &u8| {
        postcard::from_bytes::<Event>(&[*index])
            == Err(postcard::DecodeError::Pop(postcard::UnexpectedEnd).into())
    };
    assert_eq!(sampled, (0..0x80).take_while(exists).collect());
    let kinds: BTreeSet<&str> = every_event().iter().map(Event::kind).collect();
    assert!(Config::KINDS.iter().all(|kind| kinds.contains(kind)));
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the samples are files")]
fn events_of_each_release_are_read_and_written_as_they_were() {
    for release in
        std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../compat")).expect("the releases")
    {
        let frozen =
            std::fs::read_to_string(release.expect("listed").path().join("events.txt")).expect("its events");
        for (kind, hex) in frozen.lines().map(|line| line.split_once(' ').expect("two words")) {
            let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal");
            let mut bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
            let envelope = codec::decode(EventId::new(1), Epoch::new(1), &bytes).expect(kind);
            assert_eq!(envelope.event.kind(), kind);
            // The sample of 1.0 names a format that 1.0 never wrote. That event now keeps 1.0 out of the log.
            if matches!(envelope.event, Event::FormatRaised { format: 2 }) {
                bytes[0] = 2;
            }
            assert_eq!(codec::encode(&envelope), bytes, "{kind}");
        }
    }
}

#[test]
fn kinds_that_version_1_0_lacks_need_a_feature() {
    let frozen = include_str!("../../../../../compat/1.0/events.txt");
    let old_kinds: BTreeSet<&str> = frozen.lines().filter_map(|line| line.split(' ').next()).collect();

    for event in every_event() {
        let kind = event.kind();
        assert!(old_kinds.contains(kind) || event.feature().is_some(), "name {kind} in Event::feature");
    }
}

/// `UPDATE_GOLDEN=1` adds the samples of new events to the file.
#[test]
fn clients_look_only_for_kinds_that_exist() {
    let envelopes = envelopes();
    for kind in holdfast_types::EventKind::ALL {
        assert!(envelopes.iter().any(|envelope| envelope.event.kind() == kind.as_str()), "{kind}");
    }
}

#[test]
fn stored_events_match_the_golden_file() {
    let line = |envelope: &Envelope| {
        format!("{} {}\n", envelope.event.kind(), holdfast_types::hex::encode(codec::encode(envelope)))
    };
    let encoded: String = envelopes().iter().map(line).collect();
    holdfast_golden::assert_file(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/events.txt"), &encoded);
}

#[test]
fn every_variant_round_trips() {
    for envelope in envelopes() {
        let bytes = codec::encode(&envelope);
        assert_eq!(codec::decode(envelope.id, envelope.epoch, &bytes).expect("written by us"), envelope);
        let json = serde_json::to_string(&envelope).expect("json");
        assert_eq!(serde_json::from_str::<Envelope>(&json).expect("json"), envelope);
    }
}

#[test]
fn distinguishes_newer_format_from_corrupt_bytes() {
    let envelope = envelopes().remove(0);
    let mut bytes = codec::encode(&envelope);
    bytes[0] = 4;
    let newer = codec::decode(envelope.id, envelope.epoch, &bytes).expect_err("a newer format");
    assert_eq!(newer.to_string(), "event 1 has format version 4; this Holdfast reads up to 3");
    bytes[0] = 1;
    for cut in 1..bytes.len() {
        let broken = codec::decode(envelope.id, envelope.epoch, &bytes[..cut]).expect_err("cut short");
        assert_eq!(broken.to_string(), "event 1 cannot be decoded");
    }
}
