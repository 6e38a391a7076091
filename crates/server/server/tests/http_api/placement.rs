//! Labels, placement rules and drains through the API.

use crate::http_api::test_server::*;
use holdfast_api::{EnrolRequest, NodeClient, NodeRow, NodeSettings, routes};
use holdfast_golden::assert_wording;
use holdfast_types::{Labels, plan::NodeRole};

fn labels(text: &str) -> Labels {
    text.split_whitespace().map(|label| holdfast_types::parse_label(label).expect("a label")).collect()
}

async fn row(api: &TestServer, called: &str) -> NodeRow {
    let rows = api.owner().rows(routes::NODES, &[]).await.expect("nodes");
    rows.into_iter().find(|row| row.name == name(called)).expect("listed")
}

#[tokio::test]
async fn labels_are_set_at_enrolment_and_editable() {
    let api = TestServer::start().await;
    let request = serde_json::json!({
        "join_token": JOIN, "name": "three", "roles": [NodeRole::Agent], "capacity": capacity(),
        "labels": { "zone": "a", "disk": "hdd" },
    });
    let request: EnrolRequest = serde_json::from_value(request).expect("a request");
    NodeClient::enrol(&pinned_url(api.address), api.id(), &request).await.expect("enrolled");
    assert_eq!(row(&api, "three").await.labels, labels("zone=a disk=hdd"));
    let change = NodeSettings {
        labels: labels("gpu=yes"),
        remove_labels: vec![name("disk")],
        ..NodeSettings::default()
    };
    api.client(VIEWER)
        .write(routes::NODE_SETTINGS, &[&"three"], api.id(), &change)
        .await
        .expect_err("a viewer");
    api.write(routes::NODE_SETTINGS, &[&"three"], &change).await.expect("changed");
    assert_eq!(row(&api, "three").await.labels, labels("zone=a gpu=yes"));
}

#[tokio::test]
async fn plan_shows_rule_changes_and_warns_if_unsatisfiable() {
    let api = TestServer::with_shop().await;
    let mut request = shop(IMAGE);
    let rules = &mut request.manifest.processes.get_mut("web").expect("declared").placement;
    rules.require = labels("disk=ssd");
    rules.one_per_host = true;
    let plan = api.owner().plan(&name("main"), &request).await.expect("a plan");
    let paths: Vec<&str> = plan.changes.iter().map(|change| change.path.as_str()).collect();
    assert_eq!(paths, ["processes.web.placement.require.disk", "processes.web.placement.one_per_host"]);
    assert_wording!("no node has the label", plan.warnings[0]);
}

#[tokio::test]
async fn plan_shows_a_new_key() {
    let api = TestServer::with_shop().await;
    let mut request = shop(IMAGE);
    request.manifest.processes.get_mut("web").expect("declared").user = Some("app".into());
    let plan = api.owner().plan(&name("main"), &request).await.expect("a plan");
    assert_eq!(plan.changes.iter().map(|change| &change.path).collect::<Vec<_>>(), ["processes.web.user"]);
}

#[tokio::test]
async fn explain_lists_nodes_only_to_those_who_may_list_them() {
    let api = TestServer::with_shop().await;
    api.place(ONE).await;
    assert!(!api.owner().read(routes::EXPLAIN, SHOP_PROD).await.expect("explained").placement.is_empty());
    let viewer = api.client(VIEWER);
    assert!(viewer.read(routes::EXPLAIN, SHOP_PROD).await.expect("explained").placement.is_empty());
}

#[tokio::test]
async fn a_stuck_drain_is_listed_explained_and_counted() {
    let api = TestServer::with_shop().await;
    let instance = api.place(TWO).await;
    assert!(api.figures().await.contains("\nholdfast_drains_stuck 0\n"));
    api.order(routes::NODE_DRAIN, &[&"two"]).await.expect("draining");
    let drain = row(&api, "two").await.drain.expect("it drains");
    assert_eq!(drain.left, 1, "{drain:?}");
    assert_wording!("drain of an offline node", drain.stuck[0]);
    assert!(api.figures().await.contains("\nholdfast_drains_stuck 1\n"));
    let explained = api.owner().read(routes::EXPLAIN, SHOP_PROD).await.expect("explained");
    let first = &explained.placement[0];
    assert_eq!(
        (first.instances.as_slice(), first.why.as_str()),
        (&[instance][..], "takes no instances (draining)")
    );
}
