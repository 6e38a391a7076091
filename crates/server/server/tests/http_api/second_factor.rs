//! The second factor of logins by password, through the API and through the console.

use crate::http_api::{
    console::{Visitor, enter},
    test_server::*,
};
use holdfast_api::{
    Client, ClientError, Code, Enrolment, EnrolmentRequest, LoginRequest, LoginStep, OwnTokenRequest,
    Password, PersonChange, SecondFactorProof, SecondFactorRequirement, Session, TokenRole, routes,
};
use holdfast_os::Clock as _;
use holdfast_server::{CODE_FAILURES, totp};
use holdfast_types::DurationMs;
use reqwest::StatusCode;
use serde_json::json;

/// The authenticator app and the recovery codes of the user ann, and a token from her first login with them.
struct Ann {
    secret: totp::Secret,
    recovery: Vec<String>,
    client: Client,
}

impl Ann {
    async fn enrol(api: &TestServer) -> Self {
        let enrolment = begin(api).await.expect("a secret");
        let secret = totp::Secret::from_base32(enrolment.secret.reveal()).expect("Base32");

        let session = confirm(api, &enrolment, &secret.code_at(api.clock.now())).await.expect("confirmed");
        let recovery = session.answer.recovery_codes.iter().map(|code| code.reveal().to_owned()).collect();
        Self { secret, recovery, client: token_of(api, &session).await }
    }

    /// Waits for the app's next code.
    fn next_code(&self, api: &TestServer) -> String {
        api.clock.advance(totp::STEP);
        self.secret.code_at(api.clock.now())
    }
}

async fn server_with_ann(role: TokenRole) -> TestServer {
    let api = TestServer::with_master_key().await;
    api.add_user("ann", role).await;
    api
}

fn password_only() -> LoginRequest {
    LoginRequest::new("ann", Password::new(PASSWORD))
}

async fn log_in_without_code(api: &TestServer) -> Result<Session, ClientError> {
    api.client("").login(&password_only(), None).await
}

async fn log_in(api: &TestServer, code: &str) -> Result<Session, ClientError> {
    let request = LoginRequest { code: Some(Password::new(code)), ..password_only() };
    api.client("").login(&request, None).await
}

async fn begin(api: &TestServer) -> Result<Enrolment, ClientError> {
    let request = EnrolmentRequest { name: "ann".to_owned(), password: Password::new(PASSWORD) };
    api.client("").begin_enrolment(&request, None).await
}

async fn confirm(api: &TestServer, enrolment: &Enrolment, code: &str) -> Result<Session, ClientError> {
    let enrolment = Some(enrolment.id.clone());
    let request = LoginRequest { code: Some(Password::new(code)), enrolment, ..password_only() };
    api.client("").login(&request, None).await
}

async fn token_of(api: &TestServer, session: &Session) -> Client {
    let request =
        OwnTokenRequest { name: name("login"), role: None, expires_in: DurationMs::from_secs(3600) };
    let receipt = session.create_token(api.id(), &request).await.expect("a token");
    api.client(&receipt.result.secret.expect("a secret"))
}

fn asked_step(result: Result<Session, ClientError>) -> Option<LoginStep> {
    LoginStep::asked_by(&refusal(result))
}

fn proof(password: &str, code: &str) -> SecondFactorProof {
    SecondFactorProof { password: Password::new(password), code: Password::new(code) }
}

/// Six digits that are no code of the present time.
fn wrong_code(api: &TestServer, secret: &totp::Secret) -> String {
    let now = api.clock.now();
    let before = holdfast_types::Timestamp::from_ms(now.as_ms() - totp::STEP.as_ms());
    let right = [before, now, now.plus(totp::STEP)].map(|time| secret.code_at(time));

    (0..4).map(|number| format!("{number:06}")).find(|code| !right.contains(code)).expect("one of four")
}

/// The value of a field in the form of a login's page.
fn field(page: &str, name: &str) -> String {
    let (_, rest) = page.split_once(&format!("name=\"{name}\" value=\"")).unwrap_or_else(|| panic!("{page}"));
    rest.split('"').next().expect("a value").to_owned()
}

#[tokio::test]
async fn enrolment_needs_a_code_and_ends_earlier_logins() {
    let api = server_with_ann(TokenRole::Developer).await;
    let guess = EnrolmentRequest { name: "ann".to_owned(), password: Password::new("a guess at it") };
    assert_eq!(code(api.client("").begin_enrolment(&guess, None).await), Code::Unauthenticated);

    let abandoned = begin(&api).await.expect("a secret");
    let secret = totp::Secret::from_base32(abandoned.secret.reveal()).expect("Base32");
    assert_eq!(
        asked_step(confirm(&api, &abandoned, &wrong_code(&api, &secret)).await),
        Some(LoginStep::Code)
    );
    let browser = Visitor::of(&api, &enter(&api, None, &[("name", "ann"), ("password", PASSWORD)]).await);
    let earlier = token_of(&api, &log_in_without_code(&api).await.expect("nothing has changed")).await;

    let ann = Ann::enrol(&api).await;
    assert_eq!(ann.recovery.len(), 10);
    assert!(browser.is_out().await);
    assert_eq!(code(earlier.read(routes::WHOAMI, &[]).await), Code::Unauthenticated);
    assert!(api.owner().rows(routes::MEMBERS, &[]).await.expect("users")[0].second_factor);

    assert_eq!(code(begin(&api).await), Code::Conflict, "the password does not replace a factor");
    let replacing = confirm(&api, &abandoned, &secret.code_at(api.clock.now())).await;
    assert_eq!(asked_step(replacing), Some(LoginStep::Code));
}

#[tokio::test]
async fn each_code_logs_in_once_and_is_recorded_nowhere() {
    let api = server_with_ann(TokenRole::Developer).await;
    let ann = Ann::enrol(&api).await;
    assert_eq!(asked_step(log_in_without_code(&api).await), Some(LoginStep::Code));
    let confirming = ann.secret.code_at(api.clock.now());
    assert_eq!(asked_step(log_in(&api, &confirming).await), Some(LoginStep::Code));

    let next = ann.next_code(&api);
    for typed in [&next, &ann.recovery[0].to_uppercase()] {
        log_in(&api, typed).await.expect("its first use");
        assert_eq!(asked_step(log_in(&api, typed).await), Some(LoginStep::Code));
    }
    let status = ann.client.read(routes::OWN_SECOND_FACTOR, &[]).await.expect("a status");
    assert_eq!(status.recovery_codes_left, 9);

    let events = all_events(&api.owner()).await;
    let enabled = events.iter().find(|event| event.kind == "user.second_factor_enabled").expect("an event");
    assert_eq!(enabled.data, json!({}));
    let audit = serde_json::to_string(&api.audit_rows().await).expect("JSON").to_lowercase();
    assert!(!audit.contains(&ann.recovery[0]) && !audit.contains(&format!("\"{next}\"")), "{audit}");

    let forged = api.bare("POST", routes::LOGIN_CODE_RECORD.path()).json(&json!({ "credential": {} }));
    assert_eq!(problem(forged).await.0, 403);
}

#[tokio::test]
async fn wrong_codes_block_the_app_but_not_recovery_codes() {
    let api = server_with_ann(TokenRole::Developer).await;
    let ann = Ann::enrol(&api).await;
    let right = ann.next_code(&api);

    for _ in 0..CODE_FAILURES {
        assert_eq!(code(log_in(&api, &wrong_code(&api, &ann.secret)).await), Code::Unauthenticated);
    }

    assert_eq!(code(log_in(&api, &right).await), Code::RateLimited);
    log_in(&api, &ann.recovery[0]).await.expect("a recovery code is too long to guess");
}

#[tokio::test]
async fn code_of_the_app_works_once_while_the_log_hangs() {
    let api = server_with_ann(TokenRole::Operator).await;
    let ann = Ann::enrol(&api).await;
    let next = ann.next_code(&api);
    api.log.hold();

    let (by_app, by_recovery) = tokio::join!(log_in(&api, &next), log_in(&api, &ann.recovery[0]));
    by_app.expect("operators log in during an outage");
    assert_eq!(code(by_recovery), Code::Unavailable);
    assert_eq!(asked_step(log_in(&api, &next).await), Some(LoginStep::Code));

    api.log.release();
}

#[tokio::test]
async fn own_changes_need_the_password_and_a_code() {
    let api = server_with_ann(TokenRole::Owner).await;
    let ann = Ann::enrol(&api).await;
    let reset = ann.client.write(routes::MEMBER_SECOND_FACTOR_RESET, &[&"ann"], api.id(), &()).await;
    assert_eq!(code(reset), Code::Forbidden);
    for wrong in [proof("a guess at it", &ann.recovery[0]), proof(PASSWORD, "aaaa-aaaa-aaaa-aaaa")] {
        let refused = ann.client.write(routes::OWN_SECOND_FACTOR_DISABLE, &[], api.id(), &wrong).await;
        assert_eq!(code(refused), Code::Forbidden);
    }

    let right = proof(PASSWORD, &ann.next_code(&api));
    let renewed = ann.client.write(routes::OWN_RECOVERY_CODES, &[], api.id(), &right).await.expect("renewed");
    let codes = renewed.result.secret.expect("the codes");
    assert_eq!(asked_step(log_in(&api, &ann.recovery[1]).await), Some(LoginStep::Code));

    let right = proof(PASSWORD, codes.split(' ').next().expect("a code"));
    ann.client.write(routes::OWN_SECOND_FACTOR_DISABLE, &[], api.id(), &right).await.expect("switched off");
    log_in_without_code(&api).await.expect("the password is enough");
}

#[tokio::test]
async fn reset_removes_the_factor_and_a_new_password_does_not() {
    let api = server_with_ann(TokenRole::Owner).await;
    let ann = Ann::enrol(&api).await;

    let change = PersonChange { role: None, password: Some(Password::new(PASSWORD)) };
    api.write(routes::MEMBER_SET, &[&"ann"], &change).await.expect("a new password");
    assert_eq!(asked_step(log_in_without_code(&api).await), Some(LoginStep::Code));
    let client = token_of(&api, &log_in(&api, &ann.next_code(&api)).await.expect("the same app")).await;

    let admin = api.client_with(TokenRole::Admin).await;
    let by_admin = admin.write(routes::MEMBER_SECOND_FACTOR_RESET, &[&"ann"], api.id(), &()).await;
    assert_eq!(code(by_admin), Code::Forbidden, "an admin could not set the password of an owner either");
    let browser = Visitor::new(&api, OWNER).await;
    let stale = browser.api("DELETE", &routes::MEMBER_SECOND_FACTOR_RESET.filled(&["ann"]));
    assert_eq!(problem(stale).await.1.code, Code::LoginRequired);

    api.order(routes::MEMBER_SECOND_FACTOR_RESET, &[&"ann"]).await.expect("reset");
    assert_eq!(code(client.read(routes::WHOAMI, &[]).await), Code::Unauthenticated);
    log_in_without_code(&api).await.expect("the password is enough");
}

#[tokio::test]
async fn requirement_leads_to_enrolment_and_keeps_the_factor_on() {
    let api = server_with_ann(TokenRole::Developer).await;
    let required = SecondFactorRequirement { required: true };
    let foreign = api.client(FOREIGN);
    foreign
        .write(routes::SECOND_FACTOR_REQUIRE, &[&"other"], api.id(), &required)
        .await
        .expect("its own org");
    let browser = Visitor::of(&api, &enter(&api, None, &[("name", "ann"), ("password", PASSWORD)]).await);

    api.write(routes::SECOND_FACTOR_REQUIRE, MAIN_ORG, &required).await.expect("required");
    assert!(browser.is_out().await);
    assert_eq!(asked_step(log_in_without_code(&api).await), Some(LoginStep::Enrolment));
    assert_eq!(asked_step(log_in(&api, "123456").await), Some(LoginStep::Enrolment));

    let ann = Ann::enrol(&api).await;
    let right = proof(PASSWORD, &ann.recovery[0]);
    let refused = ann.client.write(routes::OWN_SECOND_FACTOR_DISABLE, &[], api.id(), &right).await;
    assert_eq!(code(refused), Code::Conflict);
}

#[tokio::test]
async fn server_without_master_key_requires_and_enrols_nothing() {
    let api = TestServer::start().await;
    api.add_user("ann", TokenRole::Developer).await;

    assert_eq!(code(begin(&api).await), Code::SecretsSealed);
    let required = SecondFactorRequirement { required: true };
    assert_eq!(
        code(api.write(routes::SECOND_FACTOR_REQUIRE, MAIN_ORG, &required).await),
        Code::SecretsSealed
    );
}

#[tokio::test]
async fn console_leads_through_enrolment_and_asks_again_to_reauthenticate() {
    let api = server_with_ann(TokenRole::Owner).await;
    let required = SecondFactorRequirement { required: true };
    api.write(routes::SECOND_FACTOR_REQUIRE, MAIN_ORG, &required).await.expect("required");
    let password = [("name", "ann"), ("password", PASSWORD)];

    let answer = enter(&api, None, &password).await;
    assert!(!answer.headers().contains_key("set-cookie"));
    let page = answer.text().await.expect("a page");
    assert!(page.contains("QR code") && !page.contains(PASSWORD), "{page}");

    let secret = totp::Secret::from_base32(&field(&page, "secret")).expect("Base32");
    let sealed = field(&page, "sealed_password");
    let enrolment = field(&page, "enrolment");
    let first = secret.code_at(api.clock.now());
    let form =
        [("name", "ann"), ("sealed_password", &*sealed), ("enrolment", &*enrolment), ("code", &*first)];
    let answer = enter(&api, None, &form).await;
    assert!(answer.headers().contains_key("set-cookie"));
    assert_eq!(answer.text().await.expect("a page").matches("<li><code>").count(), 10);

    api.clock.advance(totp::STEP);
    let second = secret.code_at(api.clock.now());
    let form = [("name", "ann"), ("sealed_password", &*sealed), ("code", &*second)];
    let ann = Visitor::of(&api, &enter(&api, None, &form).await);
    assert!(ann.page("/members").await.contains("Unused recovery codes: 10"));

    let answer = enter(&api, Some(&ann), &password).await;
    assert!(!answer.headers().contains_key("set-cookie"));
    assert!(answer.text().await.expect("a page").contains("name=\"code\""));
    assert_eq!(problem(ann.api("POST", routes::TOKEN_CREATE.path())).await.1.code, Code::LoginRequired);

    let of_another = [("name", "bea"), ("sealed_password", &*sealed), ("code", &*second)];
    assert_eq!(enter(&api, None, &of_another).await.status(), StatusCode::BAD_REQUEST);
    api.clock.advance(DurationMs::from_secs(10 * 60));
    assert_eq!(enter(&api, None, &form).await.status(), StatusCode::BAD_REQUEST, "the password has expired");
}
