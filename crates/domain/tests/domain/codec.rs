//! The storage encoding: every variant round-trips, and events from earlier releases still decode.

mod variant_indexes;

use self::variant_indexes::variant_index;
use crate::{
    channels,
    config::key,
    format_2,
    sim_cluster::{image, manifest, name},
};
use holdfast_domain::{
    Actor, BackupNote, BackupStep, Confirmation, Confirmed, DeployFailure, DeployKind, Done, Envelope, Event,
    NodeHealth, Role, Verdict, codec,
    config::{Based, ConfigEvent as Config, Put, Reviewers, Settings, Stage, Value, Who},
    secrets::{KeyName, SecretEvent, Wrapped},
    state::{Holder, Identity, Taken},
    webhooks::{GivenUp, WebhookEvent},
};
use holdfast_types::{
    AppId, ByteSize, ChangeId, DeployId, EnvId, Epoch, EventId, Generation, InstanceId, MilliCpu,
    NamespaceId, NodeId, OrgId, PersonId, ReleaseId, RequestId, RouteId, SecretKey, Stages, Timestamp,
    TokenId, ValueKind, WebhookId,
    manifest::ProxyProtocol,
    plan::{Capacity, Change, NodeRole, Reason, RouteMatch},
};
use std::{collections::BTreeSet, net::Ipv6Addr, path::PathBuf};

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
    let refused = Verdict::Refused { code: "conflict".into(), text: "taken".into() };
    vec![Verdict::Executed(done), refused, Verdict::Voided]
}

/// The user roles that were added to format 1 after owner and viewer.
const LATER_ROLES: [Role; 4] = [Role::Admin, Role::Operator, Role::Developer, Role::Auditor];

fn token_created(role: Role) -> Event {
    let token = TokenId::from_u128(10);
    let joins = matches!(role, Role::Join | Role::MemberJoin);
    let org = (role == Role::Owner).then_some(OrgId::from_u128(2));
    let expires = joins.then_some(AT);
    let node = (role == Role::Node).then_some(NodeId::from_u128(9));
    Event::TokenCreated { token, org, name: name("t"), role, node, hash: [7; 32], expires }
}

/// The events added to format 1 for cluster members.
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
    let act = |kind| Event::ActConfirmed {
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

/// The events added to format 1 for automatic server backups.
fn of_backups() -> Vec<Event> {
    let id = "0000000000000042-0000000000000041-000001800000000-0000abcd".to_owned();
    let event = EventId::new(41);
    let mut notes = vec![
        BackupNote::Made { id: id.clone(), place: "s3://bucket/log".into(), event },
        BackupNote::Drilled { id, event, fingerprint: "ab".repeat(32) },
    ];
    for step in BackupStep::ALL.into_iter().filter(|step| *step < BackupStep::Images) {
        notes.push(BackupNote::Failed { step, why: "größer".into() });
        notes.push(BackupNote::Recovered { step });
    }
    notes.into_iter().map(|note| Event::BackupNoted { note }).collect()
}

fn adoption() -> Event {
    let taken = ["0f0e", "a1a2"].map(|cluster| Taken {
        cluster: cluster.into(),
        generation: Generation::new(4711),
        epoch: Epoch::new(9),
    });
    let confirmed = confirmation(TOKEN, Confirmation::Person, &[], "restored");
    let absent = vec![InstanceId::from_u128(7)];
    Event::ClusterAdopted { cluster: "b1b2".into(), taken: taken.to_vec(), absent, confirmed }
}

/// The events added to format 1 for secrets.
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
    let started = Event::DeployStarted { deploy, env, release, kind, deadline: AT, attempts: 3 };
    let events = [
        SecretEvent::KeyMade { env: None, key: key.clone() },
        SecretEvent::KeyWrapped { env: Some(env), key },
        SecretEvent::VersionMade { env, version, set, unset, back_to: None },
        SecretEvent::VersionMade { env, version: 3, set: [].into(), unset: [].into(), back_to: Some(1) },
        SecretEvent::RolloutScheduled { env, version, deploy },
        SecretEvent::Revealed { env, version, name: secret("A") },
    ];
    let revealed = Config::Revealed {
        namespace: NamespaceId::from_u128(14),
        by: Who::Token(TokenId::from_u128(10)),
        key: "db/password".parse().expect("a key"),
        version,
    };
    events.map(Event::Secrets).into_iter().chain([started, Event::Config(revealed)]).collect()
}

/// The events added to format 1 for users.
fn of_people() -> Vec<Event> {
    let person = PersonId::from_u128(14);
    let org = OrgId::from_u128(2);
    let hash = "$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHRzYWx0c2E$aGFzaA".to_owned();
    let scopes = ["confirm:cluster.promote".parse().expect("a scope")];
    let issued = |holder| Event::TokenIssued {
        token: TokenId::from_u128(10),
        org,
        name: name("laptop"),
        role: Role::Operator,
        holder,
        hash: [7; 32],
        expires: Some(AT),
    };
    let confirmed = confirmation(Actor::Person(person), Confirmation::Service, &[], "planned");
    vec![
        Event::PersonAdded { person, org, name: name("ann"), role: Role::Owner, hash: hash.clone() },
        Event::PersonRoleChanged { person, role: Role::Auditor },
        Event::PersonPasswordChanged { person, hash },
        Event::PersonRemoved { person },
        issued(Holder::Person(person)),
        issued(Holder::Service(scopes.into())),
        Event::ActConfirmed { act: "cluster handover".into(), target: "m1".into(), confirmed },
    ]
}

/// The events added to format 1 for deletions and node removal.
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

/// The events added to format 1 for configuration: every variant, including nested ones.
fn of_config() -> Vec<Event> {
    let stages =
        [Stage::Draft, Stage::InReview, Stage::Approved, Stage::Rejected, Stage::Published, Stage::Withdrawn];
    let submitted = stages.into_iter().map(|stage| {
        let by = Who::Person(PersonId::from_u128(12));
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
fn edits() -> Vec<Based> {
    let set = |kind, bytes: &[u8]| {
        Put::Set(Value::new(kind, bytes, "größer", &[name("b"), name("a")]).expect("a value").into())
    };
    let samples: [&[u8]; 7] = [b"text", b"1.5", b"true", b"{}", b"two\nlines", &[0, 255], b"db/password"];
    let values = ValueKind::ALL.into_iter().zip(samples).map(|(kind, bytes)| set(kind, bytes));
    let puts = values.chain([Put::Delete, Put::Inherit]).zip(0..);
    puts.map(|(put, nth)| Based { key: key(&format!("k/{nth}")), base: nth, put }).collect()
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
            by: Who::Token(TokenId::from_u128(10)),
            release: 1,
            edits: edits(),
            note: text("n"),
        },
    ]
}

fn of_changes() -> Vec<Config> {
    let change = CHANGE;
    let namespace = NAMESPACE;
    let by = Who::Person(PersonId::from_u128(12));
    vec![
        Config::Drafted { change, namespace, by: Who::Platform, title: text("t"), edits: edits() },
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

/// The events added to format 1 for staged rollouts.
fn of_stages() -> Vec<Event> {
    let namespace = NAMESPACE;
    let by = Who::Person(PersonId::from_u128(12));
    let why = text("größer");
    let stages: Stages = "canary-1;10%:10m".parse().expect("stages");
    let events = [
        Config::StagesSet { namespace, stages: Some(stages.clone()) },
        Config::StagesSet { namespace, stages: None },
        Config::RolloutBegun { namespace, by, release: 2, stages },
        Config::RolloutAdvanced { namespace, by: Who::Platform, release: 2, stage: 1 },
        Config::RolloutPaused { namespace, by, release: 2, why: Some(why.clone()) },
        Config::RolloutPaused { namespace, by, release: 2, why: None },
        Config::RolloutFinished { namespace, by, release: 2 },
        Config::RolloutAborted { namespace, by, release: 3, keys: vec![key("a")], why },
    ];
    events.map(Event::Config).into()
}

/// The events added to format 1 for namespace writers.
fn of_writers() -> Vec<Event> {
    let roles = [Role::Owner, Role::Developer].into();
    let writers = Reviewers { roles, people: [PersonId::from_u128(12)].into() };
    let set = |writers| Event::Config(Config::WritersSet { namespace: NAMESPACE, writers });
    [Some(writers), None].map(set).into()
}

/// The events added to format 1 for webhooks.
fn of_webhooks() -> Vec<Event> {
    let webhook = WebhookId::from_u128(30);
    let by = Who::Person(PersonId::from_u128(12));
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

/// The events added to format 1 for OIDC logins.
fn of_identities() -> Vec<Event> {
    let person = PersonId::from_u128(14);
    let identity = Identity { issuer: "https://login.example".into(), subject: "248289761001".into() };
    vec![Event::PersonLinked { person, identity }, Event::PersonUnlinked { person }]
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
            image: image("registry.test/shop:1.4"),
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
        Event::InstanceAllocated { instance, env, process: process.clone(), release, deploy, node, address },
        Event::InstanceDraining { instance },
        Event::InstanceReleased { instance, forced: true },
        Event::InstanceLost { instance },
        Event::RouteValidated { route },
        Event::RouteActivated { route },
        Event::RouteRemoved { route },
        Event::RouteUpdating {
            route,
            process: process.clone(),
            port: port.clone(),
            proxy_protocol: ProxyProtocol::V2,
        },
        Event::NodeEnrolled { node, name: name("n1"), roles, capacity, prefix: address, join: token },
        Event::NodeActivated { node },
        Event::NodeDraining { node },
        Event::TokenRevoked { token },
        Event::HorizonMoved { to: AT },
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
    let started = |kind| Event::DeployStarted { deploy, env, release, kind, deadline: AT, attempts: 3 };
    events.extend([DeployKind::Apply, DeployKind::Rollback, DeployKind::Restart].map(started));
    events.extend([host, RouteMatch::Tcp { listen: 5432 }].map(|matches| {
        let process = process.clone();
        let port = port.clone();
        let proxy_protocol = ProxyProtocol::Off;
        Event::RouteRequested { route, env, matches, process, port, proxy_protocol }
    }));
    events.extend(
        [NodeHealth::Reachable, NodeHealth::Offline].map(|health| Event::NodeHealthChanged { node, health }),
    );
    let roles = [Role::Owner, Role::Viewer, Role::Join, Role::Node, Role::MemberJoin];
    events.extend(roles.into_iter().chain(LATER_ROLES).map(token_created));
    let changed =
        |(nth, change)| Event::InstanceChanged { instance, report: nth as u64 + 1, seen: AT, change };
    events.extend(changes().into_iter().enumerate().map(changed));
    let decided =
        |verdict| Event::RequestDecided { request, principal: Actor::Token(token), body: [1; 32], verdict };
    events.extend(verdicts().into_iter().map(decided).chain(of_identities()).chain(of_writers()));
    events.extend(format_2::events());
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
    events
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
            event,
        })
        .collect()
}

const VARIANTS: usize = 75;
/// The number of variants at the start of format 1.
const BEGAN_WITH: usize = 33;

#[test]
fn every_variant_round_trips() {
    let seen: BTreeSet<usize> = every_event().iter().map(variant_index).collect();
    assert_eq!(seen, (0..VARIANTS).collect(), "every variant is tried");
    for envelope in envelopes() {
        let bytes = codec::encode(&envelope);
        assert_eq!(codec::decode(envelope.id, envelope.epoch, &bytes).expect("written by us"), envelope);
        let json = serde_json::to_string(&envelope).expect("json");
        assert_eq!(serde_json::from_str::<Envelope>(&json).expect("json"), envelope);
    }
}

#[test]
fn variant_kinds_are_unique() {
    let kinds: BTreeSet<&str> = every_event().iter().map(Event::kind).collect();
    // Instance changes, backup notes, and configuration, webhook and secret events each have their own kind.
    // Releases have one kind in all formats.
    let of_certificates =
        crate::certificates::events().len() + crate::certificates::events_of_console().len();
    assert_eq!(
        kinds.len(),
        VARIANTS - 7
            + of_certificates
            + (crate::overlay::events().len() - 1)
            + crate::host_addresses::events().len()
            + changes().len()
            + 4
            + Config::KINDS.len()
            + 8
            + 5
            + 1
            + (crate::node_access::events().len() - 1)
            + (crate::node_loss::events().len() - 1)
            + (crate::host_owners::events().len() - 1)
            // Of the events of runs, alerts and the failure of a deploy have kinds that others have.
            + (crate::runs::events().len() - 4)
            + (crate::microvms::events().len() - 1)
            // Alerts of volumes have the two kinds that all alerts have.
            + (crate::volumes::event_encoding::events().len() - 3)
    );
    assert!(Config::KINDS.iter().all(|kind| kinds.contains(kind)));
}

#[test]
fn distinguishes_newer_format_from_corrupt_bytes() {
    let envelope = envelopes().remove(0);
    let mut bytes = codec::encode(&envelope);
    bytes[0] = 2;
    let newer = codec::decode(envelope.id, envelope.epoch, &bytes).expect_err("a newer format");
    assert_eq!(newer.to_string(), "event 1 has format version 2; this Holdfast reads up to 1");
    bytes[0] = 1;
    for cut in 1..bytes.len() {
        let broken = codec::decode(envelope.id, envelope.epoch, &bytes[..cut]).expect_err("cut short");
        assert_eq!(broken.to_string(), "event 1 cannot be decoded");
    }
}

fn compat(file: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/compat").join(file)
}

/// Decodes a golden file, which is never rewritten: each event as a 4-byte big-endian length and its
/// encoding, with a companion JSON file. `BEGIN_COMPAT=1` writes `events` only if the files are missing.
/// Returns the variants in the file.
pub fn decode_golden(file: &str, events: &[Event]) -> BTreeSet<usize> {
    let mut began = envelopes();
    began.retain(|envelope| events.contains(&envelope.event));
    assert_eq!(began.len(), events.len(), "each event is in `every_event` once");
    let stored = compat(&format!("{file}.bin"));
    let twin = compat(&format!("{file}.json"));
    if std::env::var_os("BEGIN_COMPAT").is_some() && !stored.exists() {
        let mut bytes = Vec::new();
        for encoded in began.iter().map(codec::encode) {
            bytes.extend((encoded.len() as u32).to_be_bytes());
            bytes.extend(encoded);
        }
        std::fs::write(&stored, bytes).expect("tests/compat can be written");
        let lines: Vec<String> = began.iter().map(|e| serde_json::to_string(e).expect("json")).collect();
        std::fs::write(&twin, format!("[\n{}\n]\n", lines.join(",\n"))).expect("tests/compat can be written");
    }
    let twin = std::fs::read_to_string(&twin).unwrap_or_else(|error| panic!("{file}.json: {error}"));
    let twin: Vec<Envelope> = serde_json::from_str(&twin).expect("the twin is readable");
    let stored = std::fs::read(&stored).unwrap_or_else(|error| panic!("{file}.bin: {error}"));
    let mut rest = &stored[..];
    let mut count = 0;
    while let Some((length, after)) = rest.split_first_chunk::<4>() {
        let (bytes, after) = after.split_at(u32::from_be_bytes(*length) as usize);
        let expected = &twin[count];
        let read = codec::decode(expected.id, expected.epoch, bytes).expect("format 1 is read for ever");
        assert_eq!(read, *expected);
        assert_eq!(codec::encode(&read), bytes, "format 1 is still what is written");
        count += 1;
        rest = after;
    }
    assert_eq!(count, twin.len());
    twin.iter().map(|envelope| variant_index(&envelope.event)).collect()
}

/// The golden file dates from the start of format 1.
#[test]
fn decodes_format_1() {
    let seen = decode_golden("events-v1", &[]);
    assert_eq!(seen, (0..BEGAN_WITH).collect(), "the file has every variant that format 1 began with");
}

/// The golden file dates from the addition of members and the role of their join tokens.
#[test]
fn decodes_format_1_members() {
    let events = [of_members(), vec![token_created(Role::MemberJoin)]].concat();
    let seen = decode_golden("events-v1-members", &events);
    assert_eq!(seen, (BEGAN_WITH..36).chain([29]).collect(), "every variant that came then");
}

/// The golden file dates from the addition of server backup notes.
#[test]
fn decodes_format_1_backups() {
    assert_eq!(decode_golden("events-v1-backups", &of_backups()), [36].into());
}

/// The golden file dates from the addition of adoption.
#[test]
fn decodes_format_1_adoption() {
    assert_eq!(decode_golden("events-v1-adoption", &[adoption()]), [37].into());
}

/// The golden file dates from the addition of more user roles.
#[test]
fn decodes_format_1_roles() {
    assert_eq!(decode_golden("events-v1-roles", &LATER_ROLES.map(token_created)), [29].into());
}

/// The golden file dates from the addition of users.
#[test]
fn decodes_format_1_users() {
    assert_eq!(decode_golden("events-v1-people", &of_people()), [35, 38, 39, 40, 41, 42].into());
}

/// The golden file dates from the addition of deletions.
#[test]
fn decodes_format_1_deletions() {
    assert_eq!(decode_golden("events-v1-deletions", &of_deletions()), [13, 43, 44, 45, 46].into());
}

/// The golden file dates from the addition of configuration.
#[test]
fn decodes_format_1_configuration() {
    assert_eq!(decode_golden("events-v1-config", &of_config()), [47].into());
}

/// The golden file dates from the addition of OIDC logins.
#[test]
fn decodes_format_1_identities() {
    assert_eq!(decode_golden("events-v1-identities", &of_identities()), [48, 49].into());
}

/// The golden file dates from the addition of staged rollouts.
#[test]
fn decodes_format_1_stages() {
    assert_eq!(decode_golden("events-v1-stages", &of_stages()), [47].into());
}

/// The golden file dates from the addition of namespace writers.
#[test]
fn decodes_format_1_writers() {
    assert_eq!(decode_golden("events-v1-writers", &of_writers()), [47].into());
}

/// The golden file dates from the addition of webhooks.
#[test]
fn decodes_format_1_webhooks() {
    assert_eq!(decode_golden("events-v1-webhooks", &of_webhooks()), [50].into());
}

/// The golden file dates from the addition of secrets.
#[test]
fn decodes_format_1_secrets() {
    assert_eq!(decode_golden("events-v1-secrets", &of_secrets()), [9, 47, 51].into());
}

/// The golden file dates from the addition of clock corrections.
#[test]
fn decodes_format_1_corrections() {
    assert_eq!(decode_golden("events-v1-correction", &[correction()]), [52].into());
}
