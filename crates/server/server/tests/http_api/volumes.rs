//! Volumes: their lifecycle through the API, previews of guarded actions, and access to store secrets.

mod backup_passwords;
mod console_restores;
mod env_deletion;
mod held_up_jobs;
mod images;
mod microvms;
mod moves;
mod preview_backups;
mod renames;
mod store_check;
mod undelete;

use crate::http_api::test_server::*;
use holdfast_api::{
    ActDone, ApplyRequest, AuditQuery, BackupStoreRequest, Code, ConfirmedBy, Explained, Problem, Receipt,
    TokenRole, VolumeRow, VolumeState, VolumesQuery, operation::Write, routes,
};
use holdfast_domain::{Command, Event, InstanceCommand, NodeHealth};
use holdfast_golden::assert_wording;
use holdfast_os::Clock as _;
use holdfast_server::encryption::{Keyring, Source};
use holdfast_types::{
    ByteSize, Digest, DurationMs, EventId, Generation, InstanceId, NodeId, Timestamp, VolumeId,
    plan::{Lease, NodeRole},
    volume::{Backup, Condition, Handover, NodeVolumes, Proof, Snapshot, TaskResult, Usage, VolumeReport},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const DATA: &str = "/v1/orgs/main/apps/shop/envs/prod/volumes/data";
const STORE: &str = "s3://backups/main";
const HOUR: DurationMs = DurationMs::from_secs(3600);

const fn mib(count: u64) -> ByteSize {
    ByteSize::from_mib(count)
}

/// `shop` with one replica and these volumes.
fn shop_with(image: &str, volumes: Value) -> ApplyRequest {
    let mut request = shop(image);
    request.manifest.processes.values_mut().for_each(|process| process.replicas = 1);
    request.manifest.volumes = serde_json::from_value(volumes).expect("volumes");
    request
}

fn ready() -> VolumeReport {
    VolumeReport { sequence: 1, condition: Condition::Ready, size: mib(100), ..VolumeReport::default() }
}

/// A server with a master key, two nodes with room, `shop`, and the detached volume `data` on node one.
struct VolumeFixture {
    api: TestServer,
    data: VolumeId,
}

impl VolumeFixture {
    async fn start() -> Self {
        let api = TestServer::with_master_key().await;
        let first = shop_with(IMAGE, json!([]));
        api.write(routes::APPLY, MAIN_ORG, &first).await.expect("applied");
        let mut fixture = Self { api, data: VolumeId::from_u128(0) };
        fixture.lease(NODE_ONE, mib(1000), None).await;
        fixture.lease(NODE_TWO, mib(1000), None).await;
        let request = json!({ "name": "data", "size": "100Mi", "node": "one" });
        fixture.data = fixture.create(request).await.expect("created").result.volume.expect("its id");
        fixture
    }

    async fn lease(&self, node: &str, room: ByteSize, usage: Option<Usage>) {
        let usage = usage.map(|usage| (self.data, usage)).into_iter().collect();
        let volumes = Some(NodeVolumes { room, unsupported: None, usage, pairs: Default::default() });
        let lease = Lease { volumes, ..lease(NodeRole::Agent, Generation::ZERO) };
        self.api.node(node).renew(&lease).await.expect("renewed");
    }

    async fn report(&self, node: &str, volume: VolumeId, report: VolumeReport) {
        self.api.node(node).report_volumes(&[(volume, report)].into()).await.expect("reported");
    }

    /// Node one reports `data`.
    async fn report_data(&self, report: VolumeReport) {
        self.report(NODE_ONE, self.data, report).await;
    }

    async fn create(&self, body: Value) -> Result<Receipt, Problem> {
        let body = serde_json::from_value(body).expect("a request");
        self.api.write(routes::VOLUME_CREATE, SHOP_PROD, &body).await.map_err(into_problem)
    }

    /// A write to `data`.
    async fn write<I: Serialize + DeserializeOwned>(
        &self,
        operation: Write<I>,
        body: Value,
    ) -> Result<Receipt, Problem> {
        let body = serde_json::from_value(body).expect("a request");
        self.api.write(operation, &[&"main", &"shop", &"prod", &"data"], &body).await.map_err(into_problem)
    }

    async fn row(&self, volume: &str) -> VolumeRow {
        self.api.owner().read(routes::VOLUME, &[&"main", &"shop", &"prod", &volume]).await.expect("a volume")
    }

    async fn list(&self, query: VolumesQuery) -> Vec<VolumeRow> {
        self.api.owner().rows_with(routes::VOLUMES, MAIN_ORG, &query).await.expect("volumes")
    }

    /// Sets a store without trying it.
    async fn set_store(&self, body: Value) -> Result<Receipt, Problem> {
        let body =
            BackupStoreRequest { skip_check: true, ..serde_json::from_value(body).expect("a request") };
        self.api.write(routes::BACKUP_STORE_SET, MAIN_ORG, &body).await.map_err(into_problem)
    }

    /// Sets a store, then reports and returns a verified backup taken now.
    async fn back_up(&self) -> Backup {
        self.set_store(json!({ "url": STORE, "password": "first-password" })).await.expect("set");
        let at = self.api.clock.now();
        let backup = Backup {
            wal: None,
            id: "ab".repeat(32),
            repository: format!("{STORE}/{}", self.data),
            at,
            size: mib(100),
            added: mib(1),
            took: DurationMs::from_secs(2),
            content: Digest::from_sha256([1; 32]),
            proof: Some(Proof { at, restored_in: DurationMs::from_secs(41), with_command: false }),
        };
        self.report_data(VolumeReport { sequence: 5, backups: vec![backup.clone()], ..ready() }).await;
        backup
    }

    async fn lose(&self, node: NodeId) -> Timestamp {
        self.api.set_health(node, NodeHealth::Offline).await;
        self.api.core.state().volumes.all[&self.data].offline.expect("offline")
    }

    async fn explain(&self, path: &str, body: &Value) -> Result<Explained, Problem> {
        self.api.owner().explain_act(path, self.api.id(), body).await.map_err(into_problem)
    }

    async fn confirm(&self, path: &str, explained: &Explained, body: &Value) -> Result<ActDone, Problem> {
        let confirmation = Some((explained.token.as_str(), ConfirmedBy::Script));
        self.api.owner().run_act(path, self.api.id(), confirmation, body).await.map_err(into_problem)
    }

    /// Previews an action and confirms it with all required acknowledgements.
    async fn act(&self, path: &str, mut body: Value) -> Explained {
        body["reason"] = "a test".into();
        let explained = self.explain(path, &body).await.expect("explained");
        body["acknowledge"] = explained.overrides.iter().map(|each| each.type_this.clone()).collect();
        self.confirm(path, &explained, &body).await.expect("done");
        explained
    }

    /// Places the instance that has `data`, as the rollout does.
    async fn place(&self) -> InstanceId {
        let core = &self.api.core;
        let env = self.api.env();
        let deploy = core.state().envs[&env].target().expect("a deploy");
        let allocate =
            InstanceCommand::AllocateReplica { env, process: name("web"), replica: 0, deploy, node: ONE };
        self.api.submit(Command::Instance(allocate)).await;
        core.state().writer(self.data).expect("a writer")
    }

    async fn attach(&self) -> Receipt {
        self.write(routes::VOLUME_ATTACH, json!({ "process": "web", "path": "/data" }))
            .await
            .expect("attached")
    }
}

/// The password of the repository with this name. It must never change: existing repositories have it.
fn derived(org_password: &str, name: &str) -> String {
    let mut salt = name.as_bytes().to_vec();
    let mut bytes = [0u8; 64];
    salt.resize(64, 0);
    let params = scrypt::Params::new(15, 8, 1).expect("valid");
    scrypt::scrypt(org_password.as_bytes(), &salt, &params, &mut bytes).expect("derived");
    holdfast_types::hex::encode(bytes)
}

/// Why an image is refused, without the answer of its registry.
fn without_reason(problem: &Problem) -> &str {
    problem.detail.split(": ").next().expect("a cause")
}

#[track_caller]
fn assert_has(lines: &[String], parts: &[&str]) {
    for part in parts {
        assert!(lines.iter().any(|line| line.contains(part)), "{part:?} in {lines:#?}");
    }
}

#[tokio::test]
async fn volume_shows_state_usage_and_last_verified_backup() {
    let fixture = VolumeFixture::start().await;
    let row = fixture.row("data").await;
    assert_eq!(
        (row.id, row.state, row.node.as_str(), row.used),
        (fixture.data, VolumeState::Creating, "one", None)
    );
    assert_wording!("no proven backup", row.proven);
    let backup = fixture.back_up().await;
    fixture.api.clock.advance(DurationMs::from_secs(6 * 3600));
    let usage = Usage {
        database: None,
        used: mib(91),
        free: mib(9),
        growth_per_day: Some(mib(3)),
        activity: Some("é".repeat(9000)),
        ..Usage::default()
    };
    fixture.lease(NODE_ONE, mib(900), Some(usage)).await;
    let row = fixture.row(&fixture.data.to_string()).await;
    assert_eq!((row.state, row.used, &row.backups), (VolumeState::Detached, Some(mib(91)), &vec![backup]));
    assert!(row.proven.contains("6 h") && row.proven.contains("41 s"), "{row:?}");
    assert_wording!("proven backup", row.proven);
    assert_eq!(row.full_at, Some(fixture.api.clock.now().plus(DurationMs::from_secs(3 * 24 * 3600))));
    assert_eq!(
        row.activity.as_ref().map(|text| text.chars().count()),
        Some(holdfast_types::limits::DETAIL_CHARS)
    );
    assert_eq!(
        row.problems.iter().map(|it| &it.hint).collect::<Vec<_>>(),
        ["holdfast volumes grow data --size SIZE"]
    );

    let of = |app: &str| VolumesQuery { app: Some(name(app)), limit: Some(1), ..VolumesQuery::default() };
    fixture.create(json!({ "name": "more", "size": "16Mi" })).await.expect("created");
    let listed = fixture.list(of("shop")).await;
    assert_eq!(row.recovery_points.len(), 1, "only the row of one volume has them");
    let row = VolumeRow { recovery_points: Vec::new(), ..row };
    assert_eq!((listed.len(), &listed[0]), (2, &row));
    assert_eq!(fixture.list(of("other")).await, []);
    let status = fixture.api.owner().read(routes::ENV, SHOP_PROD).await.expect("a status");
    assert_eq!(status.volumes, listed);
    let figures = fixture.api.figures().await;
    let age = format!("holdfast_volume_proven_age_seconds{{volume=\"{}\"}} 21600\n", fixture.data);
    assert!(
        figures.contains(&age) && figures.contains("holdfast_volumes{state=\"detached\"} 1\n"),
        "{figures}"
    );
    assert!(!figures.contains("shop"), "metrics are public");

    let condition = Condition::Damaged("bad superblock".into());
    let damaged = VolumeReport { sequence: 9, condition, backups: row.backups, ..ready() };
    fixture.report_data(damaged).await;
    let row = fixture.row("data").await;
    assert_eq!(row.state, VolumeState::Damaged);
    assert_wording!("damaged volume", row.problems[0].what);
    assert_wording!("hint for a damaged volume", row.problems[0].hint);
}

#[tokio::test]
async fn volume_is_limited_to_free_space_and_never_shrinks() {
    let fixture = VolumeFixture::start().await;
    let code = |answer: Result<Receipt, Problem>| answer.expect_err("refused").code;
    assert_eq!(code(fixture.create(json!({ "name": "data", "size": "16Mi" })).await), Code::NameTaken);
    assert_eq!(
        code(fixture.create(json!({ "name": "b", "size": "901Mi", "node": "one" })).await),
        Code::NoRoom
    );
    assert_eq!(code(fixture.create(json!({ "name": "b", "size": "2Gi" })).await), Code::NoRoom);
    assert_eq!(
        code(fixture.create(json!({ "name": "b", "size": "16Mi", "node": "three" })).await),
        Code::NotFound
    );
    assert_eq!(code(fixture.write(routes::VOLUME_GROW, json!({ "size": "50Mi" })).await), Code::Conflict);
    assert_eq!(code(fixture.write(routes::VOLUME_GROW, json!({ "size": "1001Mi" })).await), Code::NoRoom);
    fixture.write(routes::VOLUME_GROW, json!({ "size": "1000Mi" })).await.expect("it fits");
    assert_eq!(fixture.row("data.0").await.size, mib(1000));
}

#[tokio::test]
async fn usage_does_not_wake_planner_and_expires_with_lease() {
    let fixture = VolumeFixture::start().await;
    let using = |used| Some(Usage { used: mib(used), ..Usage::default() });
    fixture.lease(NODE_ONE, mib(900), using(1)).await;
    let changed = fixture.api.core.heartbeats().changed();
    fixture.lease(NODE_ONE, mib(800), using(2)).await;
    assert_eq!(fixture.row("data").await.used, Some(mib(2)));
    assert!(!changed.has_changed().expect("it runs"));
    fixture.api.clock.advance(HOUR);
    assert_eq!(fixture.row("data").await.used, None);
}

#[tokio::test]
async fn volume_task_is_idempotent_and_result_keyed_by_number() {
    let fixture = VolumeFixture::start().await;
    fixture.report_data(ready()).await;
    let client = fixture.api.owner();
    let id = fixture.api.id();
    let body = serde_json::from_value(json!({ "task": "snapshot" })).expect("a request");
    for _ in 0..2 {
        let receipt =
            client.write(routes::VOLUME_TASK, &[&"main", &"shop", &"prod", &"data"], id, &body).await;
        assert_eq!(receipt.expect("requested").result.task, Some(1));
    }
    assert_eq!(fixture.row("data").await.tasks.len(), 1);
    let snapshot =
        Snapshot { number: 1, at: START, before_release: None, point: None, size: mib(1), pause: HOUR };
    let results = BTreeMap::from([(1, TaskResult::Snapshot(1))]);
    let report = VolumeReport { sequence: 2, snapshots: vec![snapshot], results: results.clone(), ..ready() };
    fixture.report_data(report).await;
    let row = fixture.row("data").await;
    assert_eq!((row.tasks.len(), row.results, row.snapshots.len()), (0, results, 1));
    let second = fixture.write(routes::VOLUME_TASK, json!({ "task": { "delete_snapshot": 1 } })).await;
    assert_eq!(second.expect("requested").result.task, Some(2));
}

#[tokio::test]
async fn attach_and_detach_deploy_pinned_image_and_show_downtime() {
    let fixture = VolumeFixture::start().await;
    fixture.report_data(ready()).await;
    fixture.api.registry.off.store(true, std::sync::atomic::Ordering::SeqCst);
    let attach =
        |process, path| fixture.write(routes::VOLUME_ATTACH, json!({ "process": process, "path": path }));
    assert_eq!(attach("db", "/data").await.expect_err("no such process").code, Code::NoSuchProcess);
    assert_eq!(attach("web", "data").await.expect_err("not absolute").code, Code::InvalidManifest);
    let attached = fixture.attach().await.result;
    assert_eq!((attached.release_number, attached.image), (Some(2), Some(pinned(IMAGE))));
    assert_eq!(attach("web", "/other").await.expect_err("it is attached").code, Code::Conflict);
    assert_eq!(fixture.row("data").await.state, VolumeState::Attached);

    let instance = fixture.place().await;
    let handover = Some(Handover { to: instance, at: START, gap: DurationMs::from_ms(320) });
    fixture.report_data(VolumeReport { sequence: 2, handover, ..ready() }).await;
    let row = fixture.row("data").await;
    assert_eq!((row.state, row.attachment.and_then(|it| it.instance)), (VolumeState::InUse, Some(instance)));
    let deploy = attached.deploy.expect("a deploy to follow");
    let deploy = fixture.api.owner().read(routes::DEPLOY_ONE, &[&"main", &"shop", &"prod", &deploy]).await;
    let step = holdfast_api::DeployStep::HandedOver {
        volume: "data".into(),
        gap: holdfast_types::DurationMs::from_ms(320),
    };
    assert!(deploy.expect("a deploy").steps.contains(&step));

    let detached = fixture.write(routes::VOLUME_DETACH, Value::Null).await.expect("detached").result;
    let release = &fixture.api.core.state().releases[&detached.release.expect("a release")];
    assert_eq!((release.manifest.volumes.len(), release.images.main()), (0, &pinned(IMAGE)));
    assert!(detached.deploy.is_some());
    assert_eq!(fixture.row("data").await.id, fixture.data, "nothing is deleted");
}

#[tokio::test]
async fn plan_shows_volume_changes() {
    let fixture = VolumeFixture::start().await;
    fixture.attach().await;
    let volume = |name: &str, size| json!({ "name": name, "process": "web", "path": format!("/{name}"), "size": size });
    let plan = async |image, volumes| {
        fixture.api.owner().plan(&name("main"), &shop_with(image, volumes)).await.expect("a plan")
    };
    let same = plan(IMAGE, json!([volume("data", "100Mi")])).await;
    assert_eq!((same.changes, same.warnings), (vec![], vec![]));
    let grown = plan(IMAGE, json!([volume("data", "200Mi")])).await;
    assert_eq!(grown.changes.iter().map(|it| &it.path).collect::<Vec<_>>(), ["volumes.data.size"]);
    assert_has(&grown.warnings, &["100Mi", "200Mi"]);
    assert_wording!("plan with a larger volume", grown.warnings.join("\n"));
    let mut aliased = shop_with(IMAGE, json!([volume("data", "100Mi")]));
    aliased.manifest.processes.values_mut().for_each(|process| process.aliases = ["www".to_owned()].into());
    let aliased = fixture.api.owner().plan(&name("main"), &aliased).await.expect("a plan");
    assert!(
        aliased.changes.len() == 1 && !aliased.warnings.iter().any(|line| line.contains("is down")),
        "{aliased:?}"
    );
    let newer = plan("registry.test/shop:2", json!([volume("data", "50Mi")])).await;
    assert_has(&newer.warnings, &["100Mi"]);
    assert_wording!("plan with a new image and a smaller volume", newer.warnings.join("\n"));
    let renamed = plan(IMAGE, json!([volume("date", "100Mi")])).await;
    assert_wording!("plan with a renamed volume", renamed.warnings.join("\n"));
}

#[tokio::test]
async fn lost_node_restore_shows_data_loss_and_needs_confirmation() {
    let fixture = VolumeFixture::start().await;
    let backup = fixture.back_up().await;
    fixture.attach().await;
    fixture.place().await;
    fixture.api.clock.advance(HOUR);
    let lost = fixture.lose(ONE).await;
    let row = fixture.row("data").await;
    assert_eq!((row.state, row.node_online), (VolumeState::NodeLost, false));
    assert!(row.problems[0].hint.ends_with("holdfast volumes restore data --to NODE"), "{row:?}");
    let confirm_lost = fixture.explain("/v1/nodes/one/confirm-lost", &json!({})).await.expect("explained");
    assert_has(&confirm_lost.will, &[" 0 ", "shop/prod/data"]);
    assert_wording!("confirming a lost node", confirm_lost.will.join("\n"));

    let path = format!("{DATA}/restore");
    let body = json!({ "to": "two", "reason": "it burnt" });
    assert!(fixture.explain(&path, &json!({})).await.expect_err("where to?").detail.contains("--to"));
    let explained = fixture.explain(&path, &body).await.expect("explained");
    assert_has(&explained.irreversible, &[&backup.at.to_string(), &lost.to_string()]);
    assert_wording!("losses of a restore", explained.irreversible.join("\n"));
    assert_eq!(
        (&explained.facts["lost_from"], &explained.facts["lost_to"]),
        (&json!(backup.at), &json!(lost))
    );
    let silent = fixture.confirm(&path, &explained, &body).await.expect_err("nothing is acknowledged");
    assert_eq!(silent.code, Code::AcknowledgementRequired);
    let body = json!({ "to": "two", "reason": "it burnt", "acknowledge": ["one is off"] });
    fixture.confirm(&path, &explained, &body).await.expect("done");

    let new = fixture.row("data").await.replaced_by.expect("a restore under way");
    assert_eq!(fixture.row(&new.to_string()).await.state, VolumeState::Restoring);
    fixture.report(NODE_TWO, new, ready()).await;
    let row = fixture.row("data").await;
    let old = fixture.row(&fixture.data.to_string()).await;
    assert_eq!((row.id, row.node.as_str(), row.last_proven()), (new, "two", Some(&backup)));
    assert_eq!((old.state, old.attachment), (VolumeState::Fenced, None));
    let fenced = fixture.api.node(NODE_ONE).backup_store(fixture.data).await.expect_err("it is fenced");
    assert_eq!(fenced.code(), Some(Code::NotFound));
    let audit = fixture.api.audit_rows().await;
    let done = audit.iter().find(|row| row.act.as_deref() == Some("volume.restore_started"));
    let confirmation = done.and_then(|row| row.confirmation.clone()).expect("who confirmed");
    assert_eq!(confirmation.acknowledged, ["partial_view_removes_nothing"]);
}

#[tokio::test]
async fn restore_reads_only_the_explained_source() {
    let fixture = VolumeFixture::start().await;
    let path = format!("{DATA}/restore");
    assert_eq!(fixture.explain(&path, &json!({})).await.expect_err("no backup").code, Code::NoProvenBackup);
    let first = fixture.back_up().await;
    for (body, code) in [
        (json!({ "snapshot": 1, "backup": "ab" }), Code::InvalidRequest),
        (json!({ "foreign": true }), Code::InvalidRequest),
        (json!({ "snapshot": 1 }), Code::NotFound),
        (json!({ "backup": "cd" }), Code::NotFound),
        (json!({ "repository": "s3://key:secret@bucket/x" }), Code::InvalidValue),
    ] {
        assert_eq!(fixture.explain(&path, &body).await.expect_err("refused").code, code, "{body}");
    }
    let explained = fixture.explain(&path, &json!({})).await.expect("explained");
    assert_has(&explained.will, &["abababab"]);
    assert_eq!(explained.overrides, []);
    let second = Backup { id: "cd".repeat(32), at: first.at.plus(HOUR), ..first.clone() };
    fixture.report_data(VolumeReport { sequence: 6, backups: vec![first, second], ..ready() }).await;
    let stale = fixture.confirm(&path, &explained, &json!({})).await.expect_err("another backup");
    assert_eq!(stale.code, Code::ConfirmationStale);

    // After the loss of a whole cluster, no volume with this name exists.
    let path = DATA.replace("data", "old") + "/restore";
    let body = json!({ "repository": "/mnt/x", "size": "50Mi" });
    let explained = fixture.act(&path, body).await;
    assert_wording!("restore from a repository", explained.will.join("\n"));
    assert_eq!(fixture.row("old").await.state, VolumeState::Restoring);
}

#[tokio::test]
async fn deleting_volume_without_verified_backup_requires_force() {
    let fixture = VolumeFixture::start().await;
    fixture.report_data(ready()).await;
    let disabled = fixture.act("/v1/nodes/one/disable", json!({})).await;
    let stays =
        disabled.will.iter().find(|line| line.contains("shop/prod/data")).expect("the volume is named");
    assert_wording!("volume of a disabled node", stays);
    let refused = fixture.explain("/v1/nodes/one/remove", &json!({})).await.expect_err("it has a volume");
    assert!(refused.detail.contains("shop/prod/data"), "{refused:?}");
    assert_wording!("node with a volume", refused.detail);
    let path = format!("{DATA}/delete");
    assert_eq!(fixture.explain(&path, &json!({})).await.expect_err("no backup").code, Code::NoProvenBackup);
    let forced = fixture.act(&path, json!({ "force": true, "purge": true })).await;
    assert_wording!("losses of a forced deletion", forced.irreversible.join("\n"));
    assert_eq!(
        (&*forced.overrides[0].invariant, &*forced.overrides[0].type_this),
        ("volume_has_proven_copy", "lose data")
    );
    assert_eq!(fixture.list(VolumesQuery::default()).await[0].state, VolumeState::Deleting);
}

#[tokio::test]
async fn backups_outlive_their_volume_and_its_environment() {
    let fixture = VolumeFixture::start().await;
    let backup = fixture.back_up().await;
    assert_eq!(fixture.act(&format!("{DATA}/delete"), json!({ "purge": true })).await.overrides, []);
    fixture.report_data(VolumeReport { sequence: 9, condition: Condition::Deleted, ..ready() }).await;
    let deleted = fixture.act("/v1/orgs/main/apps/shop/envs/prod/delete", json!({})).await;
    assert_wording!("deleting an environment with backups", deleted.will.join("\n"));
    assert_eq!(fixture.list(VolumesQuery::default()).await, []);
    let rows = fixture.list(VolumesQuery { deleted: true, ..VolumesQuery::default() }).await;
    assert_eq!((rows[0].state, &rows[0].backups), (VolumeState::Deleted, &vec![backup.clone()]));

    fixture.api.apply(IMAGE).await;
    let api = &fixture.api;
    let restore = DATA.replace("data", &fixture.data.to_string()) + "/restore";
    let on = vec!["org:main".parse().expect("a scope")];
    let of_org = holdfast_api::TokenRequest { on, ..token_request(holdfast_api::TokenRole::Owner) };
    let secret = api.write(routes::TOKEN_CREATE, &[], &of_org).await.expect("made").result.secret;
    let explain = api.bare("POST", &format!("{restore}?explain")).bearer_auth(secret.expect("a secret"));
    assert_eq!(problem(explain.request_id(api.id()).json(&json!({}))).await.0, 403, "it needs the cluster");
    fixture.act(&restore, json!({})).await;
    assert_eq!(fixture.row("data").await.source, Some(backup));
}

#[tokio::test]
async fn volume_is_isolated_from_other_orgs_and_nodes() {
    let fixture = VolumeFixture::start().await;
    let api = &fixture.api;
    let id = fixture.data;
    assert_eq!(api.node(NODE_ONE).backup_store(id).await.expect("its own"), None);
    fixture.back_up().await;
    let store = api.node(NODE_ONE).backup_store(id).await.expect("its own").expect("a store");
    assert_eq!(store.repository, format!("{STORE}/{id}"));
    assert_eq!(api.node(NODE_TWO).backup_store(id).await.expect_err("not its").code(), Some(Code::NotFound));
    let before = fixture.row("data").await;
    fixture
        .report(NODE_TWO, id, VolumeReport { sequence: 99, condition: Condition::Deleted, ..ready() })
        .await;
    fixture.lease(NODE_TWO, mib(1), Some(Usage::default())).await;
    assert_eq!(fixture.row("data").await, before);

    let foreign = api.client(FOREIGN);
    let mut theirs = shop(IMAGE);
    theirs.manifest.routes.clear();
    foreign.write(routes::APPLY, &[&"other"], api.id(), &theirs).await.expect("applied");
    assert_eq!(foreign.rows(routes::VOLUMES, &[&"other"]).await.expect("a list"), []);
    let shown = foreign.read(routes::VOLUME, &[&"other", &"shop", &"prod", &id]).await;
    assert_eq!(shown.expect_err("not theirs").code(), Some(Code::NotFound));
    for act in ["restore", "delete"] {
        let path = format!("/v1/orgs/other/apps/shop/envs/prod/volumes/{id}/{act}");
        let explained = foreign.explain_act(&path, api.id(), &json!({})).await;
        assert_eq!(explained.expect_err("not theirs").code(), Some(Code::NotFound));
    }
    assert_eq!(code(foreign.read(routes::BACKUP_STORE, &[&"other"]).await), Code::NotFound);
    let events = all_events(&foreign).await;
    assert!(!events.iter().any(|event| event.kind.starts_with("volume.")), "{events:?}");
}

#[tokio::test]
async fn developer_cannot_set_host_path_or_endpoint() {
    let fixture = VolumeFixture::start().await;
    let api = &fixture.api;
    let developer = api.client_with(TokenRole::Developer).await;
    let store = BackupStoreRequest { url: Some("/etc".into()), ..BackupStoreRequest::default() };
    let set = developer.write(routes::BACKUP_STORE_SET, MAIN_ORG, api.id(), &store).await;
    assert_eq!(set.expect_err("an operator's").code(), Some(Code::Forbidden));
    let restore =
        developer.explain_act(&format!("{DATA}/restore"), api.id(), &json!({ "repository": "/etc" })).await;
    assert_eq!(restore.expect_err("an operator's").code(), Some(Code::Forbidden));
}

#[tokio::test]
async fn volume_gives_nothing_of_a_closed_image() {
    const CLOSED: &str = "oci:/closed:1";
    let fixture = VolumeFixture::start().await;
    fixture.report_data(ready()).await;
    let api = &fixture.api;
    let secret = api.create_token(TokenRole::Developer).await.secret;
    let post = |path: &str, body: Value| {
        let request = api.bare("POST", path).bearer_auth(&secret).request_id(api.id());
        request.header("content-type", "application/json").body(body.to_string())
    };
    let refused = async |path: &str, body: Value| {
        let (status, refusal) = problem(post(path, body)).await;
        assert_eq!(status, 403, "{path}: {refusal:?}");
        assert_wording!("image cannot be pulled", without_reason(&refusal));
    };
    let apply = "/v1/orgs/main/apply";
    let env = DATA.trim_end_matches("/volumes/data");
    let mounted = json!([{ "name": "data", "process": "web", "path": "/app", "size": "100Mi" }]);
    let own = json!(shop_with("registry.test/own:1", mounted.clone()));
    assert!(post(apply, own.clone()).fetch().await.status().is_success());
    let exposed = refusal(api.write(routes::APPLY, MAIN_ORG, &shop_with(CLOSED, mounted.clone())).await);
    assert_wording!("volume would be exposed", exposed.detail);

    api.write(routes::APPLY, MAIN_ORG, &shop_with(CLOSED, json!([]))).await.expect("an owner may");
    refused(&format!("{DATA}/attach"), json!({ "process": "web", "path": "/app" })).await;

    api.write(routes::APPLY, MAIN_ORG, &shop_with(CLOSED, mounted.clone())).await.expect("an owner may");
    for action in ["copy-out", "copy-in", "detach"] {
        refused(&format!("{DATA}/{action}"), Value::Null).await;
    }
    refused(apply, own.clone()).await;
    refused(&format!("{env}/deploy"), json!({ "image": "registry.test/own:2" })).await;
    refused(&format!("{env}/rollback"), json!({ "release": "2" })).await;

    // Also while the source of the earlier release cannot be asked.
    for image in [IMAGE, CLOSED] {
        api.write(routes::APPLY, MAIN_ORG, &shop_with(image, mounted.clone())).await.expect("an owner may");
    }
    api.registry.off.store(true, std::sync::atomic::Ordering::SeqCst);
    let (_, refusal) = problem(post(&format!("{env}/rollback"), json!({ "release": "5" }))).await;
    assert_wording!("image cannot be pulled", without_reason(&refusal));
    api.registry.off.store(false, std::sync::atomic::Ordering::SeqCst);

    api.write(routes::APPLY, MAIN_ORG, &shop_with(IMAGE, mounted)).await.expect("an owner may");
    assert!(post(apply, own).fetch().await.status().is_success());
    let (_, back) = problem(post(&format!("{env}/rollback"), json!({ "release": "4" }))).await;
    assert_wording!("rollback would expose a volume", back.detail);
    // A developer's own image needs no registry.
    api.registry.off.store(true, std::sync::atomic::Ordering::SeqCst);
    assert!(post(&format!("{DATA}/detach"), Value::Null).fetch().await.status().is_success());
}

#[tokio::test]
async fn store_password_is_generated_once_and_survives_updates() {
    let fixture = VolumeFixture::start().await;
    let store = async || {
        fixture.api.node(NODE_ONE).backup_store(fixture.data).await.expect("its own").expect("a store")
    };
    for body in [
        json!({}),
        json!({ "url": "s3://key:secret@bucket" }),
        json!({ "url": STORE, "password": "two\nlines" }),
        json!({ "url": STORE, "credentials": { "AWS_WEB_IDENTITY_TOKEN_FILE": "/etc/shadow" } }),
        json!({ "url": STORE, "credentials": { "AWS_ACCESS_KEY_ID": "alone" } }),
        json!({ "url": STORE, "credentials": { "AWS_ENDPOINT": "http://s3.test" } }),
    ] {
        assert_eq!(
            fixture.set_store(body.clone()).await.expect_err("refused").code,
            Code::InvalidValue,
            "{body}"
        );
    }
    fixture.set_store(json!({ "url": "relative" })).await.expect_err("not absolute");
    let first = json!({
        "AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "AWS_SESSION_TOKEN": "c", "AWS_REGION": "north",
    });
    let body = json!({ "url": STORE, "credentials": first });
    let (one, other) = tokio::join!(fixture.set_store(body.clone()), fixture.set_store(body));
    let generated: Vec<String> =
        [one, other].into_iter().filter_map(|it| it.expect("set").result.secret).collect();
    let password = derived(&generated[0], &fixture.data.to_string());
    assert_eq!((generated.len(), &store().await.password), (1, &password));

    let second = json!({ "credentials": { "AWS_ACCESS_KEY_ID": "d", "AWS_SECRET_ACCESS_KEY": "e" } });
    assert_eq!(fixture.set_store(second).await.expect("set").result.secret, None);
    let store = store().await;
    assert_eq!((store.repository.clone(), &store.password), (format!("{STORE}/{}", fixture.data), &password));
    assert_eq!(
        json!(store.variables),
        json!({ "AWS_ACCESS_KEY_ID": "d", "AWS_SECRET_ACCESS_KEY": "e", "AWS_REGION": "north" })
    );
}

#[tokio::test]
async fn store_opens_after_master_key_rotation() {
    let fixture = VolumeFixture::start().await;
    fixture.back_up().await;
    key_file(fixture.api.key_dir(), &[KEYS[1], KEYS[0]]);
    fixture.api.owner().start(routes::MASTER_KEY_ROTATE, &[]).await.expect("rotated");
    let only_new = Keyring::new(Source::File(key_file(fixture.api.key_dir(), &KEYS[1..]))).await;
    for (env, key) in fixture.api.core.state().secrets.keys() {
        only_new.open(env, key).await.expect("the old key is not needed");
    }
    let store = fixture.api.node(NODE_ONE).backup_store(fixture.data).await.expect("it opens");
    assert_eq!(store.expect("a store").password, derived("first-password", &fixture.data.to_string()));
}

#[tokio::test]
async fn unknown_volumes_are_reported_before_creating_empty_one() {
    let mut fixture = VolumeFixture::start().await;
    let seen = async |fixture: &VolumeFixture, volume: &str| {
        fixture.lease(NODE_ONE, mib(1000), Some(Usage::default())).await;
        let volumes = json!([{ "name": volume, "process": "web", "path": "/data", "size": "100Mi" }]);
        let owner = fixture.api.owner();
        let plan = owner.plan(&name("main"), &shop_with(IMAGE, volumes)).await.expect("a plan");
        let nodes = owner.rows(routes::NODES, &[]).await.expect("nodes");
        let texts = nodes.into_iter().filter_map(|node| node.unknown_volumes).chain(plan.warnings);
        texts.filter(|text| text.contains(&fixture.data.to_string())).count()
    };
    assert_eq!(seen(&fixture, "new").await, 0, "the log knows it");
    fixture.data = VolumeId::from_u128(7);
    assert_eq!((seen(&fixture, "data").await, seen(&fixture, "new").await), (1, 2));
}

#[tokio::test]
async fn restore_lists_other_volumes_blocking_its_process() {
    let fixture = VolumeFixture::start().await;
    fixture.back_up().await;
    fixture.create(json!({ "name": "wal", "size": "100Mi", "node": "one" })).await.expect("created");
    let volume =
        |name| json!({ "name": name, "process": "web", "path": format!("/{name}"), "size": "100Mi" });
    let api = &fixture.api;
    let both = shop_with(IMAGE, json!([volume("data"), volume("wal")]));
    api.write(routes::APPLY, MAIN_ORG, &both).await.expect("applied");
    for (to, cause) in [("one", "restore beside another volume"), ("two", "restore away from another volume")]
    {
        let explained = fixture.explain(&format!("{DATA}/restore"), &json!({ "to": to })).await;
        assert_wording!(cause, explained.expect("explained").will.join("\n"));
    }
}

#[tokio::test]
async fn replacing_used_store_is_guarded_and_leaks_no_secrets() {
    let fixture = VolumeFixture::start().await;
    let api = &fixture.api;
    fixture.back_up().await;
    let credentials = json!({ "AWS_ACCESS_KEY_ID": "the-key-id", "AWS_SECRET_ACCESS_KEY": "the-secret-key" });
    let same =
        json!({ "url": format!("{STORE}/"), "password": "first-password", "credentials": credentials });
    let mut seen = vec![json!(fixture.set_store(same).await.expect("nothing becomes unreadable"))];
    for body in [
        json!({ "password": "second-password" }),
        json!({ "url": "/mnt/backups" }),
        json!({ "credentials": { "AWS_ENDPOINT": "https://s3.test" } }),
    ] {
        let refused = fixture.set_store(body).await.expect_err("backups depend on it");
        assert_eq!(refused.hint.as_deref(), Some("holdfast volumes store set URL --replace"));
        seen.push(json!(refused));
    }
    let change =
        json!({ "store": { "password": "second-password", "credentials": credentials, "skip_check": true } });
    let explained = fixture.act("/v1/orgs/main/backup-store/replace", change).await;
    assert_wording!("losses of a new password", explained.irreversible.join("\n"));
    assert_eq!(explained.overrides[0].invariant, "backups_stay_readable");
    let store = api.node(NODE_ONE).backup_store(fixture.data).await.expect("its own").expect("a store");
    assert_eq!(store.password, derived("second-password", &format!("{}.1", fixture.data)));

    let shown = api.client(VIEWER).read(routes::BACKUP_STORE, MAIN_ORG).await.expect("a store");
    assert_eq!((shown.url.as_str(), shown.backups), (STORE, 1));
    let events = all_events(&api.owner()).await;
    let set = events.iter().rfind(|event| event.kind == "volume.store_set").expect("an event");
    assert_eq!(set.data["store_set"]["sealed"], "[sealed]");
    // The confirmation and its request are journaled before the action runs.
    let audit = api.owner().read_with(routes::AUDIT, &[], &AuditQuery::default()).await.expect("a page");
    assert!(json!(audit).to_string().contains("\"password\":\"[redacted]\""), "{audit:?}");
    let log = api.core.events(EventId::ZERO, 1000).expect("the log");
    let stored: Vec<u8> = log.iter().flat_map(holdfast_domain::codec::encode).collect();
    let all = json!([seen, explained, shown, events, audit, String::from_utf8_lossy(&stored)]).to_string();
    for secret in ["first-password", "second-password", "the-key-id", "the-secret-key"] {
        assert!(!all.contains(secret), "{secret} in {all}");
    }
}

#[tokio::test]
async fn request_hash_does_not_leak_store_secrets() {
    let fixture = VolumeFixture::start().await;
    fixture.set_store(json!({ "url": STORE })).await.expect("set");
    let hash = || {
        let log = fixture.api.core.events(EventId::ZERO, 1000).expect("the log");
        let mut hashes = log.into_iter().filter_map(|envelope| match envelope.event {
            Event::RequestDecided { body, .. } => Some(body),
            _ => None,
        });
        hashes.next_back().expect("a request")
    };
    let mut hashes = Vec::new();
    for text in ["one", "other"] {
        let store = json!({ "password": text, "skip_check": true, "credentials": { "AWS_ACCESS_KEY_ID": text, "AWS_SECRET_ACCESS_KEY": text } });
        fixture.act("/v1/orgs/main/backup-store/replace", json!({ "store": store })).await;
        let of_replace = hash();
        fixture.set_store(store).await.expect("set");
        hashes.push((of_replace, hash()));
    }
    assert_eq!(hashes[0], hashes[1]);
}

#[tokio::test]
async fn volume_without_inodes_is_nearly_full() {
    let fixture = VolumeFixture::start().await;
    let usage = Usage { used: mib(25), free: mib(75), inodes_used: 6400, ..Usage::default() };
    fixture.lease(NODE_ONE, mib(900), Some(usage)).await;
    let problems = fixture.row("data").await.problems;
    assert!(problems[0].what.contains("100 %"), "{problems:?}");
    assert_wording!("no free inodes", problems[0].what);
}

#[tokio::test]
async fn full_volume_has_one_figure_everywhere() {
    let fixture = VolumeFixture::start().await;
    fixture.report_data(ready()).await;
    // Half of the size is held back, as for the WAL of a database.
    let usage = Usage { used: mib(45), free: ByteSize::from_bytes(4096), ..Usage::default() };
    fixture.lease(NODE_ONE, mib(900), Some(usage)).await;

    let figure = "45.0 MiB of 45.0 MiB (100 %)";
    let row = fixture.row("data").await;
    assert_eq!(row.usage().as_deref(), Some(figure));
    assert!(row.problems[0].what.contains("100 %"), "{row:?}");

    let owner = crate::http_api::console::Visitor::new(&fixture.api, OWNER).await;
    let page = owner.page("/apps/shop/prod").await;
    assert!(page.contains(figure) && !page.contains("of 100 MiB"), "{page}");
}

#[tokio::test]
async fn volume_in_use_grows_with_a_restart_of_its_process() {
    let fixture = VolumeFixture::start().await;
    fixture.report_data(ready()).await;
    let volumes = json!([{ "name": "data", "process": "web", "path": "/data", "size": "100Mi" }]);
    fixture.api.write(routes::APPLY, MAIN_ORG, &shop_with(IMAGE, volumes)).await.expect("applied");
    let grow_error = Some("it is in use".to_owned());
    fixture.report_data(VolumeReport { sequence: 2, grow_error, ..ready() }).await;

    for grows_when_idle in [true, false] {
        fixture.lease(NODE_ONE, mib(900), Some(Usage { grows_when_idle, ..Usage::default() })).await;
        let problems = fixture.row("data").await.problems;
        assert_eq!(problems[0].hint == "holdfast restart web", grows_when_idle, "{problems:?}");
    }
}

#[tokio::test]
async fn volume_is_created_before_its_app() {
    let fixture = VolumeFixture::start().await;
    for (size, is_created) in [("2Gi", false), ("16Mi", true)] {
        let body = serde_json::from_value(json!({ "name": "data", "size": size })).expect("a request");
        let created = fixture.api.write(routes::VOLUME_CREATE, &[&"main", &"blog", &"prod"], &body).await;
        let app = fixture.api.owner().read(routes::APP, &[&"main", &"blog"]).await;
        assert_eq!((created.is_ok(), app.is_ok()), (is_created, is_created), "{size}");
    }
}
