//! The server's endpoints about itself, such as metrics and the API spec.

use crate::http_api::{config, test_server::*};
use holdfast_api::{Code, routes};
use holdfast_domain::{
    Event,
    config::{Author, ConfigEvent, Put, VersionedEdit},
};
use holdfast_server::Core;
use std::{fs, path::Path, sync::Arc};

#[tokio::test]
async fn rebuilt_view_equals_live_view() {
    let api = TestServer::with_shop().await;
    let instance = api.place(ONE).await;
    let views = api.owner().rows(routes::VIEWS, &[]).await.expect("views");
    assert!(views.len() == 2 && views.iter().all(|view| view.quarantined.is_none()), "{views:?}");
    for view in views {
        let rebuilt = api.owner().start(routes::VIEW_REBUILD, &[&view.name]).await.expect("rebuilt");
        assert!(rebuilt.equal && rebuilt.events > 10, "{rebuilt:?}");
        assert_eq!(rebuilt.before, rebuilt.after);
    }
    let missing = api.owner().start(routes::VIEW_REBUILD, &[&"nothing"]).await.expect_err("no such view");
    assert_eq!(missing.code(), Some(Code::NotFound));
    assert!(api.core.state().instances.contains_key(&instance));
}

/// Makes the config view panic halfway through an event: the version of its second key overflows. The state ignores
/// the event, because the namespace is deleted.
async fn panic_config_view(api: &TestServer) {
    config::create_namespace(api, "gone").await;
    let gone = api.owner().read(routes::NAMESPACE, &[&"main", &"gone"]).await;
    let namespace = gone.expect("created").id;
    let edit = |key: &str, base: u32| VersionedEdit { key: config::key(key), base, put: Put::Delete };
    let edits = vec![edit("a", 0), edit("b", u32::MAX)];
    let deleted = ConfigEvent::NamespaceDeleted { namespace, confirmed: None };
    let written =
        ConfigEvent::Written { namespace, by: Author::Platform, release: 1, edits, note: "".into() };
    api.inject(vec![Event::Config(deleted), Event::Config(written)]).await;
    let row = api.core.with_views(|views| views.config().namespaces[&namespace].clone());
    assert!(row.deleted.is_some() && row.keys.is_empty(), "only whole events: {row:?}");
}

#[tokio::test]
async fn panicked_view_is_quarantined_and_others_continue() {
    let api = TestServer::start().await;
    config::create_namespace(&api, "shop").await;
    panic_config_view(&api).await;
    let event = api.apply(IMAGE).await.event;
    let views = api.owner().at_least(event).rows(routes::VIEWS, &[]).await.expect("views");
    let [apps, stopped] = &views[..] else { panic!("{views:?}") };
    assert!(apps.quarantined.is_none() && apps.checkpoint >= event, "{apps:?}");
    let why = format!("the view panicked at event {}", stopped.checkpoint.next());
    assert_eq!(stopped.quarantined.as_ref(), Some(&why));
    let ready = api.owner().read(routes::HEALTH_READY, &[]).await.expect("ready");
    assert_eq!(ready.reason, Some(format!("view config is quarantined: {why}")));
    assert!(api.figures().await.contains("holdfast_view_quarantined{view=\"config\"} 1"));
    assert_eq!(code(api.owner().rows(routes::PUBLICATIONS, config::SHOP).await), Code::Unavailable);

    // A rebuild and a start replay the same event.
    let rebuilt = api.owner().start(routes::VIEW_REBUILD, &[&"config"]).await.expect("an answer");
    assert_eq!((rebuilt.equal, rebuilt.quarantined), (false, Some(why)));
    assert!(api.owner().start(routes::VIEW_REBUILD, &[&"apps"]).await.expect("rebuilt").equal);
    let opened = Core::open(api.log.clone(), api.clock.clone(), Arc::new(holdfast_os::OsRandom));
    let (restarted, _driver) = opened.expect("it starts");
    let checkpoints = restarted.with_views(|views| [views.checkpoint("apps"), views.checkpoint("config")]);
    assert_eq!(checkpoints, [Some(api.head()), Some(stopped.checkpoint)]);
}

#[tokio::test]
async fn health_version_and_whoami_identify_server_and_caller() {
    let api = TestServer::start().await;
    let ready = api.owner().read(routes::HEALTH_READY, &[]).await.expect("ready");
    assert!(ready.ready && ready.reason.is_none());
    assert_eq!((ready.role.as_str(), ready.epoch.get()), ("leader", 1));
    assert_eq!(api.owner().read(routes::VERSION, &[]).await.expect("a version").cluster, "test-cluster");
    let live = api.bare("GET", routes::HEALTH_LIVE.path()).fetch().await;
    assert_eq!(live.status(), 200);
    let who = api.client(FOREIGN).read(routes::WHOAMI, &[]).await.expect("known");
    assert_eq!((who.org, who.expires), (Some(name("other")), None));
}

#[tokio::test]
async fn metrics_use_prometheus_text_format() {
    let api = TestServer::with_shop().await;
    let text = api.figures().await;
    let mut kinds = std::collections::BTreeSet::new();
    for line in text.lines() {
        if let Some(kind) = line.strip_prefix("# TYPE ") {
            assert!(kinds.insert(kind.split(' ').next().expect("a name").to_owned()), "{line} twice");
        }
        if line.starts_with('#') {
            continue;
        }
        let (name, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("{line}"));
        value.parse::<f64>().unwrap_or_else(|_| panic!("{line}"));
        let name = name.split('{').next().expect("a name");
        let of = ["_bucket", "_sum", "_count"].iter().find_map(|end| name.strip_suffix(end));
        assert!(kinds.contains(name) || of.is_some_and(|of| kinds.contains(of)), "{line} has no type");
    }
    let head = api.head();
    assert!(text.contains(&format!("\nholdfast_log_head_event {head}\n")), "{text}");
    let applied =
        "holdfast_http_requests_total{method=\"POST\",path=\"/v1/orgs/{org}/apply\",status=\"200\"} 1";
    assert!(text.contains(applied), "{text}");
    assert!(!text.contains("shop"), "metrics are public and name no app");
    for line in [
        "holdfast_leads 1",
        "holdfast_leader_changes_total 1",
        "holdfast_instances{state=\"allocated\"} 0",
        "holdfast_deploys{state=\"failed\"} 0",
        "holdfast_deploy_overdue_seconds 0",
        "holdfast_commands_total{outcome=\"executed\"} 1",
        "holdfast_nodes{state=\"active\",health=\"reachable\"} 2",
    ] {
        assert!(text.contains(&format!("\n{line}\n")), "{line}: {text}");
    }
    // An agent and an edge on one node, an agent on the other; none has made contact yet.
    assert_eq!(text.matches("\nholdfast_lease_age_seconds{").count(), 3, "{text}");
}

/// Arbitrary requests add no metric lines beyond those of the declared routes.
#[tokio::test]
async fn requests_do_not_grow_metric_cardinality() {
    let api = TestServer::start().await;
    let lines = async || {
        let text = api.figures().await;
        text.lines().filter(|line| !line.starts_with('#')).count()
    };
    lines().await;
    let before = lines().await;
    for nth in 0..200 {
        for method in ["GET", "POST", "DELETE", "PUT", "BREW"] {
            let request = api.bare(method, &format!("/v1/nothing-{nth}?x={nth}")).bearer_auth("hf_nobody");
            request.fetch().await;
        }
        let path = format!("/v1/orgs/org-{nth}/apps/app-{nth}/envs/env-{nth}");
        api.bare("GET", &path).bearer_auth(OWNER).fetch().await;
    }
    let after = lines().await;
    assert!(after <= before + 12, "{before} lines before, {after} after a thousand requests");
}

/// `UPDATE_OPENAPI=1` regenerates the documented spec.
#[tokio::test]
async fn documented_api_spec_matches_served_spec() {
    let api = TestServer::start().await;
    let served: serde_json::Value = api.bare("GET", routes::OPENAPI.path()).fetch_json().await;
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/openapi.json");
    if std::env::var_os("UPDATE_OPENAPI").is_some() {
        let text = serde_json::to_string_pretty(&served).expect("JSON");
        fs::write(&path, text + "\n").expect("docs can be written");
    }
    let copy = fs::read_to_string(&path).expect("docs/openapi.json; UPDATE_OPENAPI=1 makes it");
    let copy: serde_json::Value = serde_json::from_str(&copy).expect("JSON");
    assert!(copy == served, "docs/openapi.json is not what is served; UPDATE_OPENAPI=1 writes it anew");
}

#[tokio::test]
async fn every_api_spec_path_has_a_handler() {
    let api = TestServer::start().await;
    for path in routes::ALL.iter().map(|operation| operation.path) {
        let response = api.bare("OPTIONS", path).fetch().await;
        // An unmounted path is not found; a mounted one names its allowed methods.
        assert_eq!(response.status(), 405, "{path}");
        let allow = response.headers()["allow"].to_str().expect("text").to_owned();
        for method in allow.split(", ") {
            let request = api.bare(method, path).bearer_auth("hf_nobody");
            let status = request.fetch().await.status();
            assert!(status != 404 && status != 405 && status != 500, "{method} {path}: {status}");
        }
    }
}
