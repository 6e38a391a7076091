//! Incidents: which problem has which alert, and who sees and silences an incident.

use crate::http_api::{console::Visitor, scopes::secret_on, test_server::*};
use holdfast_api::{Client, Code, Fault, IncidentsQuery, SilenceRequest, TokenRole, routes};
use holdfast_domain::{
    Command, State,
    incidents::{IncidentCommand, LASTING, Problem, Report, Survey},
};
use holdfast_resources_cluster::incidents::findings;
use holdfast_types::{
    AlertKind, DurationMs, EnvId, Generation, InstanceId, Timestamp,
    plan::{Change, NodeRole, Reason, Transition},
};
use serde_json::{Value, json};

/// What the leader makes of a list with these faults, each with the environments that it affects.
fn survey(state: &State, faults: &[(Value, &[&str])]) -> Survey {
    let org = state.org_names[&name("main")];
    let mut survey = Survey::default();
    for (fault, affects) in faults {
        let fault: Fault = serde_json::from_value(fault.clone()).expect("a fault");
        let mut row = holdfast_api::ProblemRow::from(fault);
        row.affects = affects.iter().map(|label| label.parse().expect("a label")).collect();
        findings::add(state, org, &row, &mut survey);
    }
    survey
}

fn of_env(env: &str, health: &str, fault: Value) -> Value {
    json!({ "kind": "environment", "env": env, "health": health, "fault": fault })
}

fn of_host(state: Value) -> Value {
    json!({ "kind": "host", "name": "one", "state": state })
}

fn process_down(env: &str, detail: &str) -> Value {
    let fault = json!({ "kind": "process", "process": "web", "desired": 1, "ready": 0, "has_crashed": true,
        "detail": detail });
    of_env(env, "down", fault)
}

fn of_volume(state: &str) -> Value {
    let fault = json!({ "kind": "volume", "name": "data", "volume": null, "state": state, "detail": "why" });
    of_env("shop/prod", "degraded", fault)
}

fn of_task(outcome: &str) -> Value {
    let fault = json!({ "kind": "task", "task": "report", "run": InstanceId::from_u128(1), "outcome": outcome,
        "is_scheduled": true, "detail": "why" });
    of_env("shop/prod", "degraded", fault)
}

#[tokio::test]
async fn each_lasting_condition_keeps_the_name_of_its_alert() {
    let api = TestServer::with_shop().await;
    let state = api.core.state();
    let cases = [
        (process_down("shop/prod", "why"), AlertKind::AppDown),
        (of_task("failed"), AlertKind::TaskFailed),
        (of_task("missed"), AlertKind::TaskMissed),
        (of_task("unknown"), AlertKind::TaskUnknown),
        (of_volume("damaged"), AlertKind::VolumeDamaged),
        (of_volume("on_offline_node"), AlertKind::VolumeNodeLost),
        (of_volume("nearly_full"), AlertKind::VolumeNearlyFull),
        (of_volume("backup_failed"), AlertKind::VolumeBackupFailed),
        (of_volume("unproven"), AlertKind::VolumeUnproven),
        (of_host(json!({ "offline": { "hold": null } })), AlertKind::NodeOffline),
        (of_host(json!({ "silent": "edge" })), AlertKind::EdgeDown),
        (of_host(json!({ "under_pressure": "disk_full" })), AlertKind::DiskPressure),
        (of_host(json!({ "link_down": { "peer": "two", "detail": "why" } })), AlertKind::OverlayPartition),
        (
            of_host(json!({ "drain_stuck": { "left": 1, "parallel": 1, "stuck": ["why"] } })),
            AlertKind::DrainStuck,
        ),
        (json!({ "kind": "member", "name": "one", "state": "disk_full" }), AlertKind::ServerUnhealthy),
        (
            json!({ "kind": "log_backup", "state": { "failing": { "step": "backup", "detail": "why" } } }),
            AlertKind::BackupFailed,
        ),
        (
            json!({ "kind": "certificate", "name": "shop.example", "state": "expired", "error": null }),
            AlertKind::CertificateExpiring,
        ),
        (
            json!({ "kind": "memory", "env": "shop/prod", "process": "web", "state": { "cap_reached": "64Mi" } }),
            AlertKind::MemoryCapReached,
        ),
    ];

    for (fault, alert) in cases {
        let survey = survey(&state, &[(fault.clone(), &[])]);
        let finding = survey.findings().next().expect("a finding");
        assert_eq!((finding.problem.alerts.first(), finding.delay), (Some(&alert), LASTING), "{fault}");
    }
}

#[tokio::test]
async fn advice_a_stop_and_one_crash_are_no_findings() {
    let api = TestServer::with_shop().await;
    let route = json!({ "http": { "host": "shop.example", "path": "/" } });
    let scaled_to_zero = json!({ "kind": "route_unreachable", "route": route, "cause": { "scaled_to_zero": { "process": "web" } } });
    let one_crash = json!({ "kind": "process", "process": "web", "desired": 1, "ready": 1, "has_crashed": true, "detail": "why" });
    let faults: [(Value, &[&str]); 5] = [
        (of_env("shop/prod", "degraded", one_crash), &[]),
        (json!({ "kind": "log_backup", "state": "disabled" }), &[]),
        (json!({ "kind": "no_channel" }), &[]),
        (of_host(json!("emulates_microvms")), &[]),
        (of_env("shop/prod", "down", scaled_to_zero), &[]),
    ];
    assert_eq!(survey(&api.core.state(), &faults).findings().count(), 0);
}

#[tokio::test]
async fn commands_of_a_finding_name_its_environment() {
    let api = TestServer::with_shop().await;
    let survey = survey(&api.core.state(), &[(process_down("shop/prod", "try holdfast restart"), &[])]);
    let line = &survey.findings().next().expect("a finding").problem.lines[0];
    assert!(line.contains("holdfast restart --app shop --env prod"), "{line}");
}

#[tokio::test]
async fn finding_leaves_out_what_the_app_has_answered() {
    let api = TestServer::with_shop().await;
    let instance = api.place(ONE).await;
    let detail = "GET /: status 500 (the row of a customer)";
    let change = Change::Crashed { reason: Reason::HealthLost, detail: detail.to_owned(), restarts: 1 };
    let transitions = vec![Transition { instance, sequence: 1, at: Timestamp::from_ms(1), change }];
    api.renew(NODE_ONE, NodeRole::Agent, Generation::ZERO).await;
    api.node(NODE_ONE).report(transitions).await.expect("reported");

    let survey = survey(&api.core.state(), &[(process_down("shop/prod", detail), &[])]);
    assert_eq!(
        survey.findings().next().expect("a finding").problem.lines,
        ["shop/prod is down: web is not ready: an instance stopped passing its health check"]
    );
}

/// Opens incident 1 about a lost host that has taken `shop/prod` down, and only affects `shop/staging`.
async fn with_lost_host() -> TestServer {
    let api = TestServer::with_shop().await;
    api.apply_to("staging", IMAGE, None).await;
    let state = api.core.state();

    let host = of_host(json!({ "offline": { "hold": "a sentence for operators" } }));
    let survey =
        survey(&state, &[(host, &["shop/prod", "shop/staging"]), (process_down("shop/prod", "why"), &[])]);
    let now = api.core.now();
    let problems =
        survey.findings().map(|finding| Problem { since: now, ..finding.problem.clone() }).collect();
    let failed_requests = vec![(env_named(&state, "prod"), 700), (env_named(&state, "staging"), 3)];

    api.submit(Command::Incident(IncidentCommand::Open(Report {
        problems,
        gone: Vec::new(),
        failed_requests,
    })))
    .await;
    api
}

fn env_named(state: &State, env: &str) -> EnvId {
    *state.envs.iter().find(|(_, record)| record.name == name(env)).expect("an environment").0
}

async fn silence(
    api: &TestServer,
    client: &Client,
) -> Result<holdfast_api::Receipt, holdfast_api::ClientError> {
    let request = SilenceRequest { duration: DurationMs::from_secs(3600) };
    client.write(routes::INCIDENT_SILENCE, &[&"main", &1], api.id(), &request).await
}

#[tokio::test]
async fn user_of_one_environment_sees_only_its_part_of_a_lost_host() {
    let api = with_lost_host().await;

    let whole = api.owner().read(routes::INCIDENT, &[&"main", &1]).await.expect("an incident");
    assert_eq!((whole.row.summary.as_str(), whole.row.failed_requests), ("Host one: it is offline", 703));
    assert_eq!(whole.details, ["shop/prod is down: web is not ready: why"]);
    assert!(whole.changes.iter().any(|change| change.kind == "deploy.started"), "{whole:?}");

    let staging = api.client(&secret_on(&api, TokenRole::Developer, &["env:main/shop/staging"]).await);
    let part = staging.read(routes::INCIDENT, &[&"main", &1]).await.expect("an incident");
    assert_eq!(part.row.summary, "shop/staging has a problem outside the app: Host one (offline)");
    assert_eq!(part.row.failed_requests, 3);
    let text = serde_json::to_string(&part).expect("JSON");
    assert!(!text.contains("prod") && !text.contains("operators"), "{text}");
    assert_eq!(code(silence(&api, &staging).await), Code::Forbidden);

    let other = api.client(&secret_on(&api, TokenRole::Developer, &["env:main/shop/other"]).await);
    assert!(other.rows(routes::INCIDENTS, MAIN_ORG).await.expect("rows").is_empty());
    assert_eq!(code(other.read(routes::INCIDENT, &[&"main", &1]).await), Code::NotFound);
    assert_eq!(code(silence(&api, &other).await), Code::NotFound);
}

#[tokio::test]
async fn event_of_a_lost_host_names_no_app() {
    let api = with_lost_host().await;
    let events = all_events(&api.owner()).await;
    let opened = events.iter().find(|event| event.kind == "incident.opened").expect("an event");

    let text = serde_json::to_string(opened).expect("JSON");
    assert!(text.contains("Host one") && !text.contains("shop") && !text.contains("env_"), "{text}");
}

#[tokio::test]
async fn list_of_one_environment_has_its_own_figures() {
    let api = with_lost_host().await;
    for (env, failed_requests) in [("prod", vec![700]), ("staging", vec![3]), ("other", Vec::new())] {
        let query = IncidentsQuery { app: Some(name("shop")), env: Some(name(env)), ..Default::default() };
        let rows = api.owner().rows_with(routes::INCIDENTS, MAIN_ORG, &query).await.expect("rows");
        assert_eq!(rows.iter().map(|row| row.failed_requests).collect::<Vec<_>>(), failed_requests, "{env}");
    }
}

#[tokio::test]
async fn console_leads_from_the_app_to_the_logs_of_that_time_and_silences() {
    let api = with_lost_host().await;
    let visitor = Visitor::new(&api, OWNER).await;
    assert!(visitor.page("/apps/shop/prod").await.contains("href=\"/incidents/1\""));

    let page = visitor.page("/incidents/1").await;
    for tab in ["logs", "graphs"] {
        assert!(page.contains(&format!("/apps/shop/prod/{tab}?since=")), "{page}");
    }

    let fields = [("incident", "1"), ("from_page", "/incidents/1"), ("duration", "1h")];
    let (status, page) = visitor.send("/incidents/1", "silence-incident", &fields).await;
    assert!(status.is_success(), "{page}");
    assert!(api.core.state().incidents.all[&1].silenced_until.is_some());
}
