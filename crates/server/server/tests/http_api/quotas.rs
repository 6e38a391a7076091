//! Quotas through the API.

use crate::http_api::test_server::*;
use holdfast_api::{Code, QuotaRequest, routes};
use holdfast_types::quota::Resource::{self, Instances, Memory, PidsLimit};

fn request(holder: &str, resource: Resource, limit: Option<u64>) -> QuotaRequest {
    QuotaRequest { name: name(holder), limits: [(resource, limit)].into() }
}

#[tokio::test]
async fn quotas_are_listed_and_refuse_plan_and_scale() {
    let api = TestServer::with_shop().await;
    let owner = api.owner();
    api.write(routes::ORG_QUOTA_SET, &[], &request("main", Memory, Some(1 << 30))).await.expect("set");
    api.write(routes::APP_QUOTA_SET, MAIN_ORG, &request("shop", Instances, Some(2))).await.expect("set");
    let rows = owner.rows(routes::QUOTAS, MAIN_ORG).await.expect("quotas");
    assert_eq!((&rows[0].app, rows[0].used[&Memory], rows[0].limits[&Memory]), (&None, 128 << 20, 1 << 30));
    assert_eq!((rows[1].used[&Instances], rows[1].limits[&Instances]), (2, 2));
    assert_eq!(owner.read(routes::APP_QUOTA, &[&"main", &"shop"]).await.expect("a row"), rows[1]);

    let mut staging = shop(IMAGE);
    staging.env = name("staging");
    staging.manifest.routes.clear();
    assert_eq!(code(owner.plan(&name("main"), &staging).await), Code::QuotaExceeded);
    assert_eq!(code(scale(&owner, api.id(), 3).await), Code::QuotaExceeded);
    api.write(routes::APP_QUOTA_SET, MAIN_ORG, &request("shop", Instances, None)).await.expect("unset");
    scale(&owner, api.id(), 3).await.expect("no limit");

    api.write(routes::ORG_QUOTA_SET, &[], &request("main", PidsLimit, Some(100))).await.expect("set");
    let plan = owner.plan(&name("main"), &staging).await.expect("a plan");
    let pids = plan.changes.iter().find(|change| change.path == "processes.web.pids_limit");
    assert_eq!(pids.and_then(|change| change.after.as_deref()), Some("100"));
}

#[tokio::test]
async fn owner_of_another_org_sets_no_quota() {
    let api = TestServer::start().await;
    let foreign = api.client(FOREIGN);
    let request = request("main", Instances, Some(0));
    foreign.write(routes::ORG_QUOTA_SET, &[], api.id(), &request).await.expect_err("not its org");
    assert!(api.core.state().quotas.is_empty());
}
