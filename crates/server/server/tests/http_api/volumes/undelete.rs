//! Who may list, bring back and purge what was deleted.

use super::*;
use crate::http_api::{console::Visitor, scopes::secret_on, test_server::user_request};
use holdfast_api::{
    Client, DeletedRow, LoginRequest, OwnTokenRequest, Password, RevealRequest, SecretText, SecretsRequest,
    UndeleteRequest,
};
use holdfast_types::{SecretKey, volume::DesiredVolume};

const APP: &str = "/v1/orgs/main/apps/shop/delete";
const PURGE: &str = "/v1/orgs/main/purge";

impl VolumeFixture {
    async fn deleted_rows(&self, client: &Client) -> Vec<DeletedRow> {
        client.rows(routes::DELETED, MAIN_ORG).await.expect("listed")
    }

    async fn undelete_as(
        &self,
        client: &Client,
        target: &str,
        new_name: Option<&str>,
    ) -> Result<Receipt, Problem> {
        let request =
            UndeleteRequest { target: target.to_owned(), name: new_name.map(name), ..Default::default() };
        client.write(routes::UNDELETE, MAIN_ORG, self.api.id(), &request).await.map_err(into_problem)
    }

    async fn undelete(&self, target: &str) -> Result<Receipt, Problem> {
        self.undelete_as(&self.api.owner(), target, None).await
    }

    async fn operator_of(&self, scope: &str) -> Client {
        self.api.client(&secret_on(&self.api, TokenRole::Operator, &[scope]).await)
    }

    /// The token that `holdfast login` would save for a user.
    async fn log_in(&self, user: &str) -> Client {
        let login = LoginRequest::new(user, Password::new(PASSWORD));
        let session = self.api.owner().login(&login, None).await.expect("logged in");
        let request =
            OwnTokenRequest { name: name("cli"), role: None, expires_in: DurationMs::from_secs(86_400) };
        let receipt = session.create_token(self.api.id(), &request).await.expect("created");
        self.api.client(&receipt.result.secret.expect("a secret"))
    }

    /// What the plan of its node asks of `data`.
    fn planned(&self) -> DesiredVolume {
        self.api.core.state().volumes.all[&self.data].planned()
    }
}

#[tokio::test]
async fn app_comes_back_with_its_secrets_and_volume() {
    let fixture = VolumeFixture::start().await;
    let api = &fixture.api;
    let key: SecretKey = "PASSWORD".parse().expect("a name");
    let secrets =
        SecretsRequest { secrets: [(key.clone(), SecretText::new("old"))].into(), ..Default::default() };
    api.write(routes::SECRETS_SET, SHOP_PROD, &secrets).await.expect("set");

    let explained = fixture.act(APP, json!({})).await;
    assert_has(&explained.will, &["kept for 48 hours", "holdfast undelete shop"]);
    let rows = fixture.deleted_rows(&api.client(VIEWER)).await;
    assert_eq!((rows[0].label(), rows[0].size, rows[0].release), ("shop/prod".to_owned(), mib(100), Some(1)));
    assert_eq!(rows[0].kept_until, rows[0].deleted.plus(DurationMs::from_secs(48 * 3600)));

    // A new app of that name has no secrets, and no way to the files of the old one.
    api.apply(IMAGE).await;
    assert_eq!(api.owner().read(routes::SECRETS, SHOP_PROD).await.expect("read").secrets, []);
    let copy = format!("{}/copy-out?path=/", DATA.replace("data", &fixture.data.to_string()));
    let (status, refused) = problem(api.bare("POST", &copy).bearer_auth(OWNER)).await;
    assert!(status == 409 && refused.detail.contains("is deleted"), "{refused:?}");
    assert_eq!(fixture.undelete("shop").await.expect_err("the name is taken").code, Code::NameTaken);

    fixture.act(APP, json!({})).await;
    let ambiguous = fixture.undelete("shop").await.expect_err("it was deleted twice");
    assert!(ambiguous.detail.contains(&rows[0].id), "{ambiguous:?}");
    let receipt = fixture.undelete(&rows[0].id).await.expect("undeleted");
    assert!(receipt.result.deploy.is_some(), "{receipt:?}");

    assert_eq!(fixture.row("data").await.id, fixture.data);
    let reader = service_request(TokenRole::Developer, &["secrets:reveal"]);
    let reader = api.write(routes::TOKEN_CREATE, &[], &reader).await.expect("created").result.secret;
    let reader = api.client(&reader.expect("a secret"));
    let revealed =
        reader.write(routes::SECRETS_REVEAL, SHOP_PROD, api.id(), &RevealRequest { name: key }).await;
    assert_eq!(revealed.expect("revealed").result.secret.as_deref(), Some("old"));
}

#[tokio::test]
async fn role_from_after_the_deletion_brings_nothing_back() {
    let fixture = VolumeFixture::start().await;
    let earlier = fixture.operator_of("env:main/shop/prod").await;
    let of_staging = fixture.operator_of("env:main/shop/staging").await;
    let developer = fixture.api.client_with(TokenRole::Developer).await;
    fixture.act(APP, json!({})).await;
    let later = fixture.operator_of("app:main/shop").await;

    assert_eq!(fixture.deleted_rows(&of_staging).await, []);
    for (client, code) in
        [(&of_staging, Code::NotFound), (&developer, Code::Forbidden), (&later, Code::Forbidden)]
    {
        assert_eq!(fixture.undelete_as(client, "shop", None).await.expect_err("refused").code, code);
    }

    let elsewhere = fixture.undelete_as(&earlier, "shop", Some("staging")).await;
    assert_eq!(elsewhere.expect_err("it has no role there").code, Code::Forbidden);
    fixture.undelete_as(&earlier, "shop", None).await.expect("it was an operator before");
}

#[tokio::test]
async fn purge_needs_an_owner_or_a_fresh_login() {
    let fixture = VolumeFixture::start().await;
    let api = &fixture.api;
    fixture.report_data(ready()).await;
    api.add_user("ann", TokenRole::Operator).await;
    let stale = fixture.log_in("ann").await;
    let script = api.client_with(TokenRole::Admin).await;
    api.clock.advance(holdfast_server::REAUTHENTICATION_TTL);

    let delete = format!("{DATA}/delete");
    let at_deletion = [(APP, json!({ "purge": true })), (&delete, json!({ "purge": true, "force": true }))];
    for (path, body) in &at_deletion {
        assert_eq!(code(stale.explain_act(path, api.id(), body).await), Code::LoginRequired);
        assert_eq!(code(script.explain_act(path, api.id(), body).await), Code::Forbidden);
        fixture.explain(path, body).await.expect("an owner may");
    }

    fixture.act(&delete, json!({ "force": true })).await;
    assert_eq!(fixture.planned(), DesiredVolume::Active);
    let body = json!({ "target": "shop/prod/data" });
    assert_eq!(code(stale.explain_act(PURGE, api.id(), &body).await), Code::LoginRequired);
    assert_eq!(code(script.explain_act(PURGE, api.id(), &body).await), Code::Forbidden);

    let request = user_request("invented", TokenRole::Operator);
    script.write(routes::MEMBER_ADD, &[], api.id(), &request).await.expect("added");
    let invented = fixture.log_in("invented").await;
    assert_eq!(code(invented.explain_act(PURGE, api.id(), &body).await), Code::Forbidden);

    let fresh = fixture.log_in("ann").await;
    let explained = fresh.explain_act(PURGE, api.id(), &body).await.expect("explained");
    let confirmation = Some((explained.token.as_str(), ConfirmedBy::Script));
    fresh.run_act::<ActDone>(PURGE, api.id(), confirmation, &body).await.expect("purged");
    assert_eq!(fixture.planned(), DesiredVolume::Deleted);
    assert_eq!(fixture.undelete("shop/prod/data").await.expect_err("it is gone").code, Code::NotFound);
}

#[tokio::test]
async fn deletion_with_a_purge_keeps_nothing() {
    let fixture = VolumeFixture::start().await;
    let explained = fixture.act(APP, json!({ "purge": true })).await;

    assert_has(&explained.irreversible, &["cannot be brought back"]);
    assert_eq!(fixture.planned(), DesiredVolume::Deleted);
    assert_eq!(fixture.deleted_rows(&fixture.api.owner()).await, []);
}

#[tokio::test]
async fn namespace_of_a_deleted_app_is_not_deleted() {
    let api = TestServer::with_master_key().await;
    let create = serde_json::from_value(json!({ "path": "shared" })).expect("a request");
    api.write(routes::NAMESPACE_CREATE, MAIN_ORG, &create).await.expect("created");
    let mut request = shop(IMAGE);
    request.manifest.config.namespaces.push("shared".parse().expect("a path"));
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("applied");
    let fixture = VolumeFixture { api, data: VolumeId::from_u128(0) };
    fixture.act(APP, json!({})).await;

    let path = "/v1/orgs/main/config/shared/delete";
    let refused =
        refusal(fixture.api.owner().run_act::<ActDone>(path, fixture.api.id(), None, &json!({})).await);
    assert!(refused.detail.contains("the deleted shop/prod needs shared"), "{refused:?}");
}

#[tokio::test]
async fn console_lists_and_undeletes() {
    let fixture = VolumeFixture::start().await;
    fixture.act(APP, json!({})).await;
    let id = fixture.deleted_rows(&fixture.api.owner()).await.remove(0).id;

    let owner = Visitor::new(&fixture.api, OWNER).await;
    let page = owner.page("/apps").await;
    assert!(page.contains("Recently deleted") && page.contains(&id), "{page}");
    owner.submit("/apps", "undelete", &[("target", &id)]).await;
    assert_eq!(fixture.row("data").await.id, fixture.data);
}
