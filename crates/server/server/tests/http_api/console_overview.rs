//! The overview never says that all is well when it is not, and shows a user only the user's own apps.

use crate::http_api::{
    certificates::certificate, config, console::Visitor, scopes::secret_on, test_server::*,
};
use holdfast_api::{ApplyRequest, Check, DraftRequest, Fault, NodeFault, ScaleRequest, TokenRole, routes};
use holdfast_domain::{
    Actor, Alert, Command, DeployCommand, DeployFailure, InstanceCommand,
    config::{Reviewers, Settings},
    plan,
    state::InstanceState,
    volumes::VolumeCommand,
};
use holdfast_golden::{assert_wording, element_text};
use holdfast_os::Clock as _;
use holdfast_types::{
    ByteSize, DurationMs, EnvId, InstanceId, InstanceNote, InstanceUsage, NoteKind,
    env_fault::{EnvFault, Symptom},
    plan::{Change, Lease, NodeRole, Reason, Transition},
    run::{Outcome, RunEnd},
    volume::{Condition, NodeVolumes, VolumeReport},
};
use serde_json::json;
use std::time::Duration;

const WORKERS_KILLED: &str = "killed for memory";
/// The notice that nothing needs attention.
const ALL_WELL: &str = "class=\"notice ok\"";
const LAST: &str = "/apps/last/prod";
const LAST_PROD: [&(dyn std::fmt::Display + Sync); 3] = [&"main", &"last", &"prod"];

/// A server whose planner and nodes the test plays.
struct Fixture {
    api: TestServer,
    /// The app `last`, which also has a volume and a task.
    last: EnvId,
}

fn request(app: &str, image: &str) -> ApplyRequest {
    let mut manifest = json!({
        "schema": 1, "app": app, "image": { "ref": image },
        "processes": { "web": { "memory": "16Mi", "ports": [{ "name": "http", "port": 80 }] } },
        "routes": [{ "host": format!("{app}.test"), "process": "web", "port": "http", "mode": "tls" }],
    });
    if app == "last" {
        manifest["processes"]["db"] = json!({ "memory": "16Mi" });
        manifest["volumes"] = json!([{ "name": "data", "process": "db", "path": "/data", "size": "100Mi" }]);
        manifest["tasks"] = json!({ "report": { "memory": "16Mi", "command": ["/report"] } });
    }
    ApplyRequest::new(name("prod"), serde_json::from_value(manifest).expect("a manifest"))
}

impl Fixture {
    /// Healthy apps: `app-1`, `app-2`, … and `last`.
    async fn with_apps(count: usize) -> Self {
        let mut fixture = Self { api: TestServer::audited().await, last: EnvId::from_u128(0) };
        fixture.renew(|_| {}).await;
        let api = &fixture.api;
        let owner = fixture.api.owner();
        for app in (1..count).map(|index| format!("app-{index}")).chain(["last".to_owned()]) {
            owner.write(routes::APPLY, MAIN_ORG, api.id(), &request(&app, IMAGE)).await.expect("applied");
        }
        fixture.last = owner.read(routes::ENV, &LAST_PROD).await.expect("a status").id;
        let all: Vec<EnvId> = fixture.api.core.state().envs.keys().copied().collect();
        fixture.settle(&all, Outcome::Succeeded).await;
        fixture
    }

    /// Lets time pass, and renews all leases with the newest plans. The instances of `last` use the most memory.
    async fn renew(&self, edit: impl Fn(&mut Lease)) {
        self.api.clock.advance(DurationMs::from_secs(3));
        let state = self.api.core.state();
        self.api.renew(NODE_ONE, NodeRole::Edge, state.edge_generation).await;
        for (node, secret) in [(ONE, NODE_ONE), (TWO, NODE_TWO)] {
            let mut agent = lease(NodeRole::Agent, state.plan_generation(node).expect("a node"));
            agent.volumes = Some(NodeVolumes {
                room: ByteSize::from_mib(1000),
                unsupported: None,
                usage: [].into(),
                pairs: Default::default(),
            });
            for (id, instance) in state.instances_on(node) {
                let memory_bytes = if instance.env == self.last { 12 << 20 } else { 11 << 20 };
                let usage =
                    InstanceUsage { memory_bytes, memory_limit_bytes: 16 << 20, ..InstanceUsage::default() };
                agent.usage.insert(id, usage);
            }
            edit(&mut agent);
            self.api.node(secret).renew(&agent).await.expect("renewed");
        }
    }

    async fn report(&self, instance: InstanceId, changes: Vec<Change>) {
        let state = self.api.core.state();
        let at = self.api.clock.now();
        let node = state.instances[&instance].node;
        let reported = state.instances[&instance].report;
        let numbered = changes.into_iter().zip(reported + 1..);
        let transitions =
            numbered.map(|(change, sequence)| Transition { instance, sequence, at, change }).collect();
        let command = Command::Instance(InstanceCommand::Report { node, transitions });
        self.api.core.submit(command, Actor::Node(node), None).await;
    }

    /// Plans, and reports as agents do, until these environments are as declared. Runs end with `outcome`.
    async fn settle(&self, envs: &[EnvId], outcome: Outcome) {
        let core = &self.api.core;
        for _ in 0..100 {
            self.renew(|_| {}).await;
            let before = core.state();
            let (observed, now) = core.observed();
            for env in envs {
                for step in plan::rollout(&core.state(), *env, &observed, now) {
                    core.submit(step.command, Actor::System, None).await;
                }
                self.play_agents(*env, outcome).await;
            }
            let is_declared = |env: &EnvId| plan::explain(&before, *env, &observed, now).is_empty();
            if core.state().head == before.head && envs.iter().all(is_declared) {
                return;
            }
        }
        let (observed, now) = core.observed();
        panic!("not as declared: {:#?}", plan::explain(&core.state(), self.last, &observed, now));
    }

    async fn play_agents(&self, env: EnvId, outcome: Outcome) {
        let state = self.api.core.state();
        for (volume, found) in
            state.volumes.of_env(env).filter(|(_, it)| it.report.condition == Condition::Creating)
        {
            let report = VolumeReport {
                sequence: 1,
                condition: Condition::Ready,
                size: found.size,
                ..Default::default()
            };
            let node = found.node;
            let report = Box::new(report);
            self.api.submit(Command::Volume(VolumeCommand::Report { node, volume, report })).await;
        }
        for (id, instance) in state.instances_of(env) {
            let changes = match instance.state {
                InstanceState::Allocated if instance.is_run => {
                    vec![Change::Booting, Change::Ended(RunEnd::new(outcome, "its output"))]
                }
                InstanceState::Allocated | InstanceState::Preparing => vec![Change::Booting, Change::Ready],
                InstanceState::Booting => vec![Change::Ready],
                InstanceState::Draining if instance.released => vec![Change::Stopped],
                InstanceState::Stopped => vec![Change::Collected],
                _ => continue,
            };
            self.report(id, changes).await;
        }
    }

    /// The instance of the process `web` of `last`.
    fn web(&self) -> InstanceId {
        let state = self.api.core.state();
        let found = state.replicas_of(self.last).find(|(_, it)| it.is_live() && it.process.as_str() == "web");
        found.expect("it runs").0
    }

    async fn kill_worker_of_web(&self, text: &str) {
        let web = self.web();
        let note = InstanceNote::new(NoteKind::WorkersKilled, text);
        self.renew(|lease| lease.notes = [(web, vec![note.clone()])].into()).await;
    }

    async fn scale(&self, replicas: u32) {
        let request = ScaleRequest { process: name("web"), replicas, others: Default::default() };
        self.api.write(routes::SCALE, &LAST_PROD, &request).await.expect("scaled");
    }

    async fn run_task(&self, outcome: Outcome) -> InstanceId {
        let request = serde_json::from_value(json!({ "name": "report" })).expect("a request");
        self.api.write(routes::RUN_START, &LAST_PROD, &request).await.expect("started");
        self.settle(&[self.last], outcome).await;
        self.api.core.state().runs.of(self.last).next_back().expect("a run").0
    }

    async fn alert_of_volume(&self, text: Option<&str>) {
        let volume = self.api.core.state().volumes.of_env(self.last).next().expect("a volume").0;
        let alert = Alert::VolumeUnproven;
        let text = text.map(str::to_owned);
        self.api.submit(Command::Volume(VolumeCommand::Alert { volume, alert, text })).await;
    }

    /// Asserts that what needs attention is about `last` and has these texts, and that its row has the verdict of `status`.
    /// Returns the text of the items.
    async fn assert_shown(&self, visitor: &Visitor<'_>, texts: &[&str]) -> String {
        let page = visitor.page("/").await;
        let list = attention(&page);
        assert!(!list.contains(ALL_WELL) && list.contains(">last/prod<") && !list.contains("app-"), "{list}");
        assert!(texts.iter().all(|text| list.contains(text)), "{texts:?}: {list}");
        let health = self.api.owner().read(routes::ENV, &LAST_PROD).await.expect("a status").verdict.health;
        let row = rows(&page).into_iter().find(|row| row.contains(">last/prod<")).expect("its row");
        assert!(row.contains(&format!(">{health}<")), "{health}: {row}");
        element_text(list, &["<ul>"])
    }

    async fn assert_recovers(&self, visitor: &Visitor<'_>) {
        self.settle(&[self.last], Outcome::Succeeded).await;
        let page = visitor.page("/").await;
        assert!(page.contains(ALL_WELL), "{}", attention(&page));
    }
}

fn attention(page: &str) -> &str {
    page.split("id=\"attention\"").nth(1).and_then(|rest| rest.split("id=\"apps\"").next()).expect("the list")
}

fn rows(page: &str) -> Vec<&str> {
    page.split("<th scope=\"row\">").skip(1).collect()
}

#[tokio::test]
async fn overview_shows_eight_faults_of_the_last_of_300_apps() {
    let fixture = Fixture::with_apps(300).await;
    let api = &fixture.api;
    let last = fixture.last;
    let visitor = &Visitor::new(api, &secret_on(api, TokenRole::Viewer, &["org:main"]).await).await;
    let whole = visitor.get("/?sort=memory").await.text().await.expect("a page");
    assert!(
        whole.len() < 200_000 && whole.contains(ALL_WELL),
        "{} bytes: {}",
        whole.len(),
        attention(&whole)
    );
    assert!(rows(&whole).len() == 300 && rows(&whole)[0].contains("24 MiB of 32 MiB"), "{}", rows(&whole)[0]);

    let crash = Change::Crashed { reason: Reason::Exited, detail: "exit status 3".into(), restarts: 1 };
    fixture.report(fixture.web(), vec![crash]).await;
    fixture
        .assert_shown(visitor, &[">crashing<", "exit status 3", &format!("{LAST}/logs?process=web")])
        .await;
    fixture.assert_recovers(visitor).await;

    fixture.report(fixture.web(), vec![Change::Unready { detail: "status 500".into() }]).await;
    fixture.assert_shown(visitor, &[">down<", "status 500"]).await;
    fixture.assert_recovers(visitor).await;

    fixture.kill_worker_of_web(&format!("a worker was {WORKERS_KILLED}")).await;
    let reason = fixture.assert_shown(visitor, &[WORKERS_KILLED]).await;
    assert_wording!("killed worker", reason);
    fixture.assert_recovers(visitor).await;

    api.write(routes::APPLY, MAIN_ORG, &request("last", "registry.test/last:2")).await.expect("applied");
    let deploy = api.core.state().envs[&last].latest.expect("a deploy");
    let failure = DeployFailure::Attempts { reason: Reason::ImageNotFound, detail: "no such image".into() };
    api.submit(Command::Deploy(DeployCommand::Fail { deploy, failure })).await;
    fixture
        .assert_shown(visitor, &[">deploy failed<", "no such image", &format!("{LAST}/deploys/{deploy}")])
        .await;
    api.write(routes::APPLY, MAIN_ORG, &request("last", IMAGE)).await.expect("applied");
    fixture.assert_recovers(visitor).await;

    let run = fixture.run_task(Outcome::Failed).await;
    fixture.assert_shown(visitor, &[">task failed<", &format!("{LAST}/runs/{run}")]).await;
    fixture.run_task(Outcome::Succeeded).await;
    fixture.assert_recovers(visitor).await;

    fixture.alert_of_volume(Some("is overdue for verification")).await;
    let volume = api.core.state().volumes.of_env(last).next().expect("a volume").0;
    fixture.assert_shown(visitor, &[">unproven<", &format!("{LAST}/volumes/{volume}")]).await;
    fixture.alert_of_volume(None).await;
    fixture.assert_recovers(visitor).await;

    fixture.scale(0).await;
    fixture.assert_shown(visitor, &[">down<", "holdfast scale web=1"]).await;
    fixture.scale(2).await;
    let reason = fixture.assert_shown(visitor, &[">degraded<"]).await;
    assert!(reason.contains(" 1 ") && reason.contains(" 2 "), "{reason}");
    assert_wording!("too few instances", reason);
    fixture.assert_recovers(visitor).await;

    // One cause in all apps is one item per host.
    fixture.renew(|lease| lease.pressure = Some(Reason::DiskFull)).await;
    let page = visitor.page("/").await;
    assert!(
        page.contains(">300 degraded<") && attention(&page).matches("<li>").count() == 2,
        "{}",
        attention(&page)
    );
}

#[tokio::test]
async fn deploy_without_progress_needs_attention() {
    let fixture = Fixture::with_apps(1).await;
    let api = &fixture.api;
    api.write(routes::APPLY, MAIN_ORG, &request("last", "registry.test/last:2")).await.expect("applied");
    let visitor = Visitor::new(api, &secret_on(api, TokenRole::Viewer, &["org:main"]).await).await;
    assert!(visitor.page("/").await.contains(ALL_WELL));
    api.clock.advance(DurationMs::from_secs(600));
    fixture.renew(|_| {}).await;
    fixture.assert_shown(&visitor, &[">still deploying<"]).await;
}

#[tokio::test]
async fn user_of_one_environment_sees_no_other_on_the_overview() {
    let fixture = Fixture::with_apps(3).await;
    let api = &fixture.api;
    let secret = secret_on(api, TokenRole::Viewer, &["env:main/app-1/prod"]).await;
    let digest = async |secret: &str| {
        api.client(secret).read(routes::STATUS_DIGEST, MAIN_ORG).await.expect("a digest")
    };
    let before = (digest(&secret).await, digest(OWNER).await);
    fixture.kill_worker_of_web(WORKERS_KILLED).await;
    assert!(digest(&secret).await == before.0 && digest(OWNER).await != before.1);
    let page = Visitor::new(api, &secret).await.page("/").await;
    assert!(rows(&page).len() == 1 && page.contains(">1 healthy<") && page.contains(ALL_WELL), "{page}");
    assert!(!page.contains("last/prod") && !page.contains("last.test") && !page.contains("app-2"), "{page}");
    let paged = api.owner().rows_with(routes::STATUS, MAIN_ORG, &[("limit", 2)]).await.expect("rows");
    assert_eq!(paged.iter().map(|row| row.app.as_str()).collect::<Vec<_>>(), ["app-1", "app-2", "last"]);
}

#[tokio::test]
async fn problems_stay_within_the_callers_scopes() {
    let fixture = Fixture::with_apps(2).await;
    let api = &fixture.api;
    let faults = async |secret: &str| {
        let list = api.client(secret).read(routes::PROBLEMS, MAIN_ORG).await.expect("a list");
        (list.problems, list.forbidden)
    };
    let tenant = secret_on(api, TokenRole::Viewer, &["env:main/app-1/prod"]).await;
    fixture.kill_worker_of_web(WORKERS_KILLED).await;
    let (problems, forbidden) = faults(&tenant).await;
    assert!(problems.is_empty() && forbidden.contains(&Check::Nodes), "{problems:#?}");
    let (problems, forbidden) = faults(OWNER).await;
    let is_killed = |fault: &Fault| {
        matches!(fault, Fault::Environment { env, fault: EnvFault::Symptom { symptom: Symptom::WorkersKilled, .. }, .. }
            if env.app.as_str() == "last")
    };
    assert!(problems.iter().any(|row| is_killed(&row.fault)) && forbidden.is_empty(), "{problems:#?}");

    // A tenant learns of a host only through the verdict on its own environment.
    fixture.renew(|lease| lease.pressure = Some(Reason::DiskFull)).await;
    let (problems, _) = faults(&tenant).await;
    let [row] = &problems[..] else { panic!("{problems:#?}") };
    assert!(matches!(row.fault, Fault::Infrastructure { .. }), "{row:#?}");
    assert_eq!(row.affects, ["app-1/prod".parse().expect("a label")]);
    let (problems, _) = faults(OWNER).await;
    let pressed = problems
        .iter()
        .filter(|row| matches!(row.fault, Fault::Host { state: NodeFault::UnderPressure(_), .. }));
    assert_eq!(pressed.count(), 2, "{problems:#?}");
}

#[tokio::test]
async fn open_page_learns_of_a_verdict_that_has_no_event() {
    let fixture = Fixture::with_apps(1).await;
    let visitor = Visitor::new(&fixture.api, OWNER).await;
    let head = fixture.api.head();
    let mut stream = visitor.get(&format!("/live?after={head}&status=true")).await;
    // The stream may take its first digest after the first note.
    for round in 0..40 {
        fixture.kill_worker_of_web(&format!("{round} {WORKERS_KILLED}")).await;
        if let Ok(line) = tokio::time::timeout(Duration::from_millis(500), stream.chunk()).await {
            assert_eq!(line.expect("bytes").expect("a line"), "data: status\n\n");
            return;
        }
    }
    panic!("the page was not notified");
}

#[tokio::test]
async fn overview_lists_hosts_certificates_and_reviews() {
    let api = TestServer::with_master_key().await;
    let owner = Visitor::new(&api, OWNER).await;
    let page = owner.page("/").await;
    assert_wording!("no apps", element_text(&page, &["aria-label=\"First steps\"", "<h2>"]));
    api.apply_to("prod", IMAGE, Some("shop.example")).await;
    api.write(routes::CERTIFICATE_UPLOAD, MAIN_ORG, &certificate("shop.example", 2026))
        .await
        .expect("uploaded");
    // A week before it ends.
    api.clock.advance(DurationMs::from_secs(34 * 86_400));
    api.set_health(TWO, holdfast_domain::NodeHealth::Offline).await;
    let direct = Some(false);
    let approvals = Some(1);
    let reviewers = Some(Reviewers::by_role());
    let settings = Settings { direct, approvals, reviewers, four_eyes: Some(false), ..Settings::default() };
    api.submit(config::namespace_command(ORG, "shop", settings)).await;
    let draft = DraftRequest { title: "<b>larger pool".into(), edits: vec![config::set("pool", 40)] };
    api.write(routes::DRAFT, config::SHOP, &draft).await.expect("drafted");
    let change = *api.core.state().config.changes.keys().next().expect("a change");
    api.order(routes::CHANGE_SUBMIT, &[&"main", &change]).await.expect("submitted");

    let page = Visitor::new(&api, OWNER).await.page("/").await;
    let review = format!("/changes/{change}");
    for text in
        [">offline<", "/nodes/two", ">expiring<", "&lt;b&gt;larger pool", &review, "the log has no backup"]
    {
        assert!(attention(&page).contains(text), "{text}: {}", attention(&page));
    }
    assert!(page.contains(">cannot tell<"), "this server has no cluster to read: {}", attention(&page));
}

#[tokio::test]
async fn list_has_every_fault_that_is_the_cause_of_an_incident() {
    let fixture = Fixture::with_apps(1).await;
    let mut request = request("last", IMAGE);
    let process = request.manifest.processes[&name("web")].clone();
    for index in 0..6 {
        request.manifest.processes.insert(name(&format!("worker-{index}")), process.clone());
    }
    fixture.api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    fixture.settle(&[fixture.last], Outcome::Succeeded).await;

    let note = InstanceNote::new(NoteKind::WorkersKilled, WORKERS_KILLED);
    fixture
        .renew(|lease| lease.notes = lease.usage.keys().map(|id| (*id, vec![note.clone()])).collect())
        .await;

    let list = fixture.api.owner().read(routes::PROBLEMS, MAIN_ORG).await.expect("a list");
    let symptoms = list
        .problems
        .iter()
        .filter(|row| matches!(row.fault, Fault::Environment { fault: EnvFault::Symptom { .. }, .. }));
    assert_eq!(symptoms.count(), request.manifest.processes.len(), "{list:#?}");
}
