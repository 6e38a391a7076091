//! MicroVMs through the API: what nodes can run, what a plan says, and the operator's requirement.

use crate::http_api::test_server::*;
use holdfast_api::{MicrovmsRequest, routes};
use holdfast_golden::assert_wording;
use holdfast_types::{
    ByteSize, Generation,
    manifest::Runtime,
    microvm::Support,
    plan::{Lease, NodeRole},
};

async fn report(api: &TestServer, node: &str, support: Support) {
    let lease = Lease { microvms: Some(support), ..lease(NodeRole::Agent, Generation::ZERO) };
    api.node(node).renew(&lease).await.expect("renewed");
}

fn requirement(required: bool) -> MicrovmsRequest {
    let env = Some("shop/prod".parse().expect("a label"));
    MicrovmsRequest { org: name("main"), env, required, allow_emulation: false }
}

#[tokio::test]
async fn plan_shows_overhead_and_why_no_node_can() {
    let api = TestServer::with_shop().await;
    report(&api, NODE_ONE, Support::Unavailable("no /dev/kvm".into())).await;
    let mut request = shop(IMAGE);
    request.manifest.processes.get_mut("web").expect("declared").runtime = Runtime::Microvm;
    let plan = api.owner().plan(&name("main"), &request).await.expect("a plan");
    assert_eq!(plan.changes.iter().map(|change| &change.path).collect::<Vec<_>>(), ["processes.web.runtime"]);
    let cost = &plan.warnings[0];
    let waits = &plan.warnings[1];
    assert!(cost.contains("274Mi") && cost.contains("64Mi") && cost.contains("210Mi"), "{cost}");
    assert_wording!("memory of a microVM", cost);
    assert!(waits.contains("/dev/kvm"), "{waits}");
    assert_wording!("no node runs microVMs", waits);

    report(&api, NODE_TWO, Support::Emulated).await;
    let plan = api.owner().plan(&name("main"), &request).await.expect("a plan");
    assert_wording!("plan with a node that emulates", plan.warnings.join("\n"));
    let nodes = api.owner().rows(routes::NODES, &[]).await.expect("nodes");
    let texts: Vec<String> = nodes.iter().filter_map(|row| row.microvms_text()).collect();
    assert_eq!(texts, ["no: no /dev/kvm", "emulated"]);
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    let status = api.owner().read(routes::ENV, SHOP_PROD).await.expect("a status");
    assert_eq!(status.processes[0].microvm_overhead, Some(ByteSize::from_mib(210)));
}

#[tokio::test]
async fn requirement_is_audited_and_names_remaining_containers() {
    let api = TestServer::audited().await;
    api.apply(IMAGE).await;
    let container = api.place(ONE).await;
    let foreign = api.client(FOREIGN).write(routes::MICROVMS_SET, &[], api.id(), &requirement(true)).await;
    foreign.expect_err("it does not operate the cluster");
    let receipt = api.write(routes::MICROVMS_SET, &[], &requirement(true)).await.expect("set");
    assert!(
        receipt.result.warnings[0].contains("shop/prod") && receipt.result.warnings[0].contains(" 1 "),
        "{receipt:?}"
    );
    assert_wording!("instances in containers", receipt.result.warnings[0]);
    assert!(format!("{:?}", api.audit_rows().await).contains("microvms.required"));
    let status = api.owner().read(routes::ENV, SHOP_PROD).await.expect("a status");
    assert_eq!(status.notes, receipt.result.warnings[..1]);
    let rows = api.client(VIEWER).rows(routes::MICROVMS, MAIN_ORG).await.expect("requirements");
    assert_eq!(rows.len(), 1);
    let placed_before = rows[0].placed_before.as_deref().expect("a container");
    assert!(receipt.result.warnings[0].contains(placed_before), "{rows:?}");
    assert_wording!("placed before the requirement", placed_before);
    let plan = api.owner().plan(&name("main"), &shop(IMAGE)).await.expect("a plan");
    assert_wording!("plan under a requirement", plan.warnings.join("\n"));

    api.place(ONE).await;
    let instances = api.owner().rows(routes::INSTANCES, SHOP_PROD).await.expect("instances");
    assert!(instances.len() == 2 && instances.iter().all(|row| row.is_microvm == (row.id != container)));
    api.write(routes::MICROVMS_SET, &[], &requirement(false)).await.expect("cleared");
    assert!(api.owner().rows(routes::MICROVMS, MAIN_ORG).await.expect("requirements").is_empty());
}

#[tokio::test]
async fn requirement_warns_if_no_node_meets_it() {
    let api = TestServer::with_shop().await;
    report(&api, NODE_ONE, Support::Emulated).await;
    for (allow_emulation, count) in [(true, 0), (false, 1)] {
        let env = Some("shop/test".parse().expect("a label"));
        let request = MicrovmsRequest { env, allow_emulation, ..requirement(true) };
        let warnings = api.write(routes::MICROVMS_SET, &[], &request).await.expect("set").result.warnings;
        assert_eq!(warnings.len(), count, "{warnings:?}");
        if let Some(warning) = warnings.first() {
            assert_wording!("no node meets the requirement", warning);
        }
    }
}
