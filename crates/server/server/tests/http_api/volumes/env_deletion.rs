//! Apps and environments are deleted with their volumes.

use super::*;

const APP: &str = "/v1/orgs/main/apps/shop/delete";

#[tokio::test]
async fn each_unproven_volume_of_an_app_is_acknowledged() {
    let fixture = VolumeFixture::start().await;
    let backup = fixture.back_up().await;
    for name in ["cache", "uploads"] {
        fixture.create(json!({ "name": name, "size": "100Mi", "node": "one" })).await.expect("created");
    }
    let mut body = json!({ "reason": "a test" });
    let explained = fixture.explain(APP, &body).await.expect("explained");
    let mut texts: Vec<&str> = explained.overrides.iter().map(|each| each.type_this.as_str()).collect();
    texts.sort_unstable();
    assert_eq!(texts, ["lose cache", "lose uploads"]);
    body["acknowledge"] = json!(["lose cache"]);
    let refused = fixture.confirm(APP, &explained, &body).await.expect_err("one is missing");
    assert_eq!(refused.code, Code::AcknowledgementRequired);
    body["acknowledge"] = json!(texts);
    fixture.confirm(APP, &explained, &body).await.expect("deleted");

    let rows = fixture.list(VolumesQuery { deleted: true, ..VolumesQuery::default() }).await;
    assert_eq!(rows.iter().map(|row| row.state).collect::<Vec<_>>(), [VolumeState::Deleted; 3]);
    fixture.api.apply(IMAGE).await;
    fixture.act(&(DATA.replace("data", &fixture.data.to_string()) + "/restore"), json!({})).await;
    assert_eq!(fixture.row("data").await.source, Some(backup));
}

#[tokio::test]
async fn service_needs_the_scope_for_volumes_to_delete_their_app() {
    let fixture = VolumeFixture::start().await;
    let api = &fixture.api;
    let scopes = serde_json::from_value(json!(["confirm:apps.delete"])).expect("scopes");
    let request = holdfast_api::TokenRequest { scopes, ..token_request(TokenRole::Operator) };
    let token = api.write(routes::TOKEN_CREATE, &[], &request).await.expect("created");
    let service = api.client(&token.result.secret.expect("a secret"));
    assert_eq!(code(service.explain_act(APP, api.id(), &json!({})).await), Code::Forbidden);
}
