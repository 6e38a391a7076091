//! Volumes that a microVM has written.

use super::{DATA, VolumeFixture, ready, shop_with};
use crate::http_api::test_server::*;
use holdfast_api::{ApplyRequest, Code, TokenRequest, TokenRole, routes};
use holdfast_domain::{Command, InstanceCommand};
use holdfast_golden::assert_wording;
use holdfast_os::Clock as _;
use holdfast_types::{
    DurationMs,
    manifest::Runtime,
    plan::{Change, Transition},
};
use serde_json::json;

fn with_data(runtime: Runtime) -> ApplyRequest {
    let mut request =
        shop_with(IMAGE, json!([{ "name": "data", "process": "web", "path": "/data", "size": "100Mi" }]));
    request.manifest.processes.values_mut().for_each(|process| process.runtime = runtime);
    request
}

/// `data` is in a microVM that has started.
async fn written() -> VolumeFixture {
    let fixture = VolumeFixture::start().await;
    let api = &fixture.api;
    let request = with_data(Runtime::Microvm);
    fixture.report_data(ready()).await;
    let plan = api.owner().plan(&name("main"), &request).await.expect("a plan");
    assert_wording!("plan that moves a volume to a microVM", plan.warnings.join("\n"));
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    let instance = fixture.place().await;
    let at = api.clock.now();
    let transitions = vec![Transition { instance, sequence: 1, at, change: Change::Booting }];
    api.submit(Command::Instance(InstanceCommand::Report { node: ONE, transitions })).await;
    fixture
}

#[tokio::test]
async fn only_an_operator_of_the_cluster_trusts_a_volume() {
    let fixture = written().await;
    let api = &fixture.api;
    let path = format!("{DATA}/trust");
    let back = with_data(Runtime::Container);
    assert!(fixture.row("data").await.is_guest_written);
    let refused = refusal(api.owner().plan(&name("main"), &back).await);
    assert!(refused.detail.contains("holdfast volumes trust data"), "{refused:?}");

    let on = vec!["org:main".parse().expect("a scope")];
    let request = TokenRequest { on, ..token_request(TokenRole::Owner) };
    let secret = api.write(routes::TOKEN_CREATE, &[], &request).await.expect("created").result.secret;
    let of_org = api.client(&secret.expect("a secret"));
    assert_eq!(code(of_org.explain_act(&path, api.id(), &json!({})).await), Code::Forbidden);

    let explained = fixture.act(&path, json!({})).await;
    assert_eq!(explained.overrides[0].type_this, "trust data");
    assert_wording!("trusting a volume", explained.will.join("\n"));
    assert!(fixture.row("data").await.is_trusted);
    api.write(routes::APPLY, MAIN_ORG, &back).await.expect("applied");
}

#[tokio::test]
async fn restore_of_a_guest_warns_of_a_node_without_microvms() {
    let fixture = written().await;
    fixture.api.clock.advance(DurationMs::from_secs(1));
    fixture.back_up().await;
    let path = format!("{DATA}/restore");
    let body = json!({ "to": "two" });
    let explained = fixture.explain(&path, &body).await.expect("explained");
    assert_wording!("restore on a node without microVMs", explained.will.join("\n"));
}
