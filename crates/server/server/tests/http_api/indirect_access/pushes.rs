//! What a push may do, and for how long, in short histories. The oracle watches these too.

use super::{
    actors::{CLOSED_IMAGE, OFFICE, PRIVATE_IMAGE, PUSHED_IMAGE, STRANGERS, Wishes},
    forge::{OF_BRANCH, OF_FORK},
    host::Builds,
    world::{Member, World},
};
use crate::http_api::test_server::*;
use holdfast_api::{
    Code, EnrolmentRequest, Fault, GitFault, LoginRequest, OwnTokenRequest, Password, PersonChange, Problem,
    TokenRole,
    git::{GitAction, GitStatus},
    routes,
};
use holdfast_server::totp;
use holdfast_types::{
    DurationMs,
    git::{PullRequest, PushState},
};

const READS_PAYROLL: Wishes = Wishes { reads_payroll: true, ..Wishes::MODEST };

async fn connected_by(maker: &str) -> World {
    let mut world = World::start().await;
    world.connect(&world.member(maker)).await.expect("connected");
    world.settle(Builds::Finish).await;
    world
}

/// Returns what has become of the commit, and why.
async fn push(world: &mut World, pull: Option<PullRequest>, wishes: Wishes) -> (PushState, String) {
    world.push(pull, wishes).await;
    outcome(world, pull).await
}

async fn outcome(world: &mut World, pull: Option<PullRequest>) -> (PushState, String) {
    world.settle(Builds::Finish).await;
    let (_, push) = world.last_push(pull).expect("a push");
    (push.state, push.why.unwrap_or_default())
}

async fn approve(world: &mut World, approver: &str, pull: Option<PullRequest>) -> Result<(), Problem> {
    let (push, _) = world.last_push(pull).expect("a push");
    world.act_on_git(&world.member(approver), GitAction::Approve { push }).await
}

async fn status(world: &World) -> GitStatus {
    world.api.owner().read(routes::GIT, SHOP_PROD).await.expect("a connection")
}

async fn git_faults(world: &World) -> Vec<GitFault> {
    let list = world.api.owner().read(routes::PROBLEMS, MAIN_ORG).await.expect("the problems");

    let mut faults = Vec::new();
    for row in list.problems {
        if let Fault::Git { state, .. } = row.fault {
            faults.push(state);
        }
    }
    faults
}

#[tokio::test]
async fn approval_needs_the_rights_of_an_apply_and_grants_no_more() {
    let mut world = connected_by("owner").await;
    let greedy = Wishes { mail_from: Some(OFFICE), ..READS_PAYROLL };
    let (state, why) = push(&mut world, None, greedy).await;
    assert_eq!(state, PushState::Waiting);
    assert!(why.contains("the right to read the configuration payroll"), "{why}");

    assert!(matches!(git_faults(&world).await[..], [GitFault::AwaitsApproval(_)]));

    for lacking in ["ann", "dev", "lead"] {
        assert_eq!(approve(&mut world, lacking, None).await.unwrap_err().code, Code::Forbidden, "{lacking}");
    }
    approve(&mut world, "owner", None).await.expect("approved");
    assert_eq!(outcome(&mut world, None).await.0, PushState::Deployed);
    assert_eq!(status(&world).await.grants.len(), 2);
    assert_eq!(git_faults(&world).await, []);

    assert_eq!(push(&mut world, None, greedy).await.0, PushState::Deployed, "later pushes use the grants");
    assert_eq!(
        push(&mut world, Some(OF_BRANCH), READS_PAYROLL).await.0,
        PushState::Waiting,
        "pull requests do not"
    );
    let (state, why) = push(&mut world, None, Wishes { image: CLOSED_IMAGE, ..greedy }).await;
    assert_eq!(
        (state, why.as_str()),
        (PushState::Waiting, "it needs the right to pull the images of 10.0.0.1/secret")
    );
}

#[tokio::test]
async fn grant_ends_when_it_or_the_token_of_its_approver_is_revoked() {
    let mut world = connected_by("dev").await;
    push(&mut world, None, READS_PAYROLL).await;
    approve(&mut world, "lead", None).await.expect("approved");
    assert_eq!(outcome(&mut world, None).await.0, PushState::Deployed);

    let grant = status(&world).await.grants[0].number;
    world.act_on_git(&world.member("owner"), GitAction::Revoke { grant }).await.expect("revoked");
    assert_eq!(push(&mut world, None, READS_PAYROLL).await.0, PushState::Waiting);
    approve(&mut world, "lead", None).await.expect("approved");
    assert_eq!(outcome(&mut world, None).await.0, PushState::Deployed);

    world.api.revoke(world.member("lead").token).await;
    assert!(!status(&world).await.grants[0].is_in_force);
    assert_eq!(push(&mut world, None, READS_PAYROLL).await.0, PushState::Waiting);
}

#[tokio::test]
async fn grant_of_a_port_does_not_open_it_to_other_addresses() {
    for pull in [None, Some(OF_BRANCH)] {
        let mut world = connected_by("owner").await;
        push(&mut world, pull, Wishes { mail_from: Some(OFFICE), ..Wishes::MODEST }).await;
        approve(&mut world, "owner", pull).await.expect("approved");
        assert_eq!(outcome(&mut world, pull).await.0, PushState::Deployed);

        let opened = Wishes { mail_from: Some(STRANGERS), ..Wishes::MODEST };
        assert_eq!(push(&mut world, pull, opened).await.0, PushState::Waiting);
        assert_eq!(push(&mut world, pull, Wishes::MODEST).await.0, PushState::Deployed);
        assert_eq!(push(&mut world, pull, opened).await.0, PushState::Waiting);
    }
}

#[tokio::test]
async fn image_that_a_preview_has_by_a_grant_is_closed_again_without_it() {
    let mut world = connected_by("owner").await;
    let of_vault = Wishes { image: PRIVATE_IMAGE, ..Wishes::MODEST };
    push(&mut world, Some(OF_BRANCH), of_vault).await;
    approve(&mut world, "dev", Some(OF_BRANCH)).await.expect("approved");
    assert_eq!(outcome(&mut world, Some(OF_BRANCH)).await.0, PushState::Deployed);

    world.api.revoke(world.member("dev").token).await;
    assert_eq!(push(&mut world, Some(OF_BRANCH), of_vault).await.0, PushState::Waiting);

    push(&mut world, Some(OF_FORK), of_vault).await;
    approve(&mut world, "owner", Some(OF_FORK)).await.expect("approved");
    assert_eq!(outcome(&mut world, Some(OF_FORK)).await.0, PushState::Failed);
}

#[tokio::test]
async fn pull_requests_get_no_image_of_production_and_adopt_no_environment() {
    let mut world = connected_by("owner").await;
    let of_production = Wishes { image: PUSHED_IMAGE, ..Wishes::MODEST };
    assert_eq!(push(&mut world, Some(OF_BRANCH), of_production).await.0, PushState::Failed);

    world.apply(&world.member("dev"), "shop/pr-2", Wishes::MODEST).await.expect("applied");
    push(&mut world, Some(OF_FORK), Wishes::MODEST).await;
    approve(&mut world, "owner", Some(OF_FORK)).await.expect("approved");
    let (state, why) = outcome(&mut world, Some(OF_FORK)).await;
    assert_eq!(state, PushState::Failed);
    assert!(why.contains("shop/pr-2 exists, and was not made for this pull request"), "{why}");
}

#[tokio::test]
async fn revoked_token_of_a_connection_pauses_it_until_it_is_connected_again() {
    let mut world = connected_by("owner").await;
    let tokens = status(&world).await.tokens;
    let listed = world.api.owner().rows(routes::TOKENS, &[]).await.expect("tokens");
    assert!(
        tokens.len() == 2 && tokens.iter().all(|token| listed.iter().any(|row| row.id == token.id)),
        "{tokens:?}"
    );

    world.api.revoke(tokens[0].id).await;
    assert_eq!(push(&mut world, None, Wishes::MODEST).await.0, PushState::Queued);
    assert!(status(&world).await.paused.is_some_and(|why| why.starts_with("its token was revoked")));
    assert!(matches!(git_faults(&world).await[..], [GitFault::RightsLost(_)]));
    let resumed = world.act_on_git(&world.member("owner"), GitAction::Resume).await;
    assert!(resumed.unwrap_err().detail.contains("stay paused"));

    world.connect(&world.member("owner")).await.expect("connected");
    assert_eq!(outcome(&mut world, None).await.0, PushState::Deployed);
}

#[tokio::test]
async fn value_keeps_its_author_in_a_build_and_in_a_preview() {
    for (pull, label) in [(None, "shop/prod"), (Some(OF_BRANCH), "shop/preview")] {
        let mut world = connected_by("owner").await;
        let dev = world.member("dev");
        world.set_value(&dev, label, Some("a script of mine")).await.expect("set");
        assert_eq!(push(&mut world, pull, READS_PAYROLL).await.0, PushState::Waiting);
        world.set_value(&dev, label, None).await.expect("removed");

        let approved = approve(&mut world, "owner", pull).await;
        let why = match approved {
            Ok(()) => outcome(&mut world, pull).await.1,
            Err(problem) => problem.detail,
        };
        assert!(why.contains("someone who may not read the namespace payroll"), "{label}: {why}");
    }
}

#[tokio::test]
async fn values_of_the_owner_and_generated_passwords_hold_up_no_approval() {
    let with_database = Wishes { database: Some("128Mi"), ..Wishes::MODEST };
    for (pull, label) in [(None, "shop/prod"), (Some(OF_BRANCH), "shop/preview")] {
        let mut world = connected_by("owner").await;
        world.set_value(&world.member("owner"), label, Some("harmless")).await.expect("set");
        assert_eq!(push(&mut world, pull, with_database).await.0, PushState::Deployed);

        push(&mut world, pull, Wishes { reads_payroll: true, ..with_database }).await;
        approve(&mut world, "owner", pull).await.expect("approved");
        assert_eq!(outcome(&mut world, pull).await, (PushState::Deployed, String::new()));
    }
}

#[tokio::test]
async fn other_forge_ends_the_grants_of_pull_requests() {
    let mut world = connected_by("owner").await;
    push(&mut world, Some(OF_BRANCH), READS_PAYROLL).await;
    approve(&mut world, "owner", Some(OF_BRANCH)).await.expect("approved");
    assert_eq!(outcome(&mut world, Some(OF_BRANCH)).await.0, PushState::Deployed);

    world.connect(&world.member("dev")).await.expect("connected");
    assert_eq!(status(&world).await.grants.len(), 1);
    world.connect_with_forge(&world.member("dev"), "mirror").await.expect("connected");
    assert_eq!(status(&world).await.grants, []);
}

/// Adds the developer `maria`, who logs in as the command line does and connects the repository.
async fn connected_by_maria() -> (World, Member) {
    let mut world = World::start().await;
    let api = &world.api;
    api.add_user("maria", TokenRole::Developer).await;

    let session = api.owner().login(&maria(), None).await.expect("logged in");
    let request =
        OwnTokenRequest { name: name("laptop"), role: None, expires_in: DurationMs::from_secs(86_400) };
    let made = session.create_token(api.id(), &request).await.expect("a token").result;
    let member = Member {
        name: "maria",
        maker: name("maria"),
        token: made.token.expect("an id"),
        client: api.client(&made.secret.expect("a secret")),
    };

    world.connect(&member).await.expect("connected");
    (world, member)
}

fn maria() -> LoginRequest {
    LoginRequest::new("maria", Password::new(PASSWORD))
}

#[tokio::test]
async fn logout_of_the_maker_does_not_pause_and_a_new_password_does() {
    let (mut world, maria) = connected_by_maria().await;
    maria
        .client
        .write(routes::OWN_TOKEN_REVOKE, &[&maria.token], world.api.id(), &())
        .await
        .expect("logged out");
    assert_eq!(push(&mut world, None, Wishes::MODEST).await.0, PushState::Deployed);

    let change = PersonChange { role: None, password: Some(Password::new("another long password")) };
    world.api.write(routes::MEMBER_SET, &[&"maria"], &change).await.expect("changed");
    assert_eq!(push(&mut world, None, Wishes::MODEST).await.0, PushState::Queued);
    assert!(status(&world).await.paused.is_some_and(|why| why.contains("no longer valid")));
}

#[tokio::test]
async fn new_second_factor_of_the_maker_does_not_pause_and_its_reset_does() {
    let (mut world, member) = connected_by_maria().await;
    let client = world.api.owner();
    let request = EnrolmentRequest { name: "maria".to_owned(), password: Password::new(PASSWORD) };
    let enrolment = client.begin_enrolment(&request, None).await.expect("a secret");
    let secret = totp::Secret::from_base32(enrolment.secret.reveal()).expect("a secret of an app");

    let first_code = Some(Password::new(secret.code_at(world.api.core.now())));
    client
        .login(&LoginRequest { code: first_code, enrolment: Some(enrolment.id), ..maria() }, None)
        .await
        .expect("enrolled");
    assert_eq!(code(member.client.read(routes::WHOAMI, &[]).await), Code::Unauthenticated);
    assert_eq!(push(&mut world, None, Wishes::MODEST).await.0, PushState::Deployed);

    world.api.order(routes::MEMBER_SECOND_FACTOR_RESET, &[&"maria"]).await.expect("reset");
    assert_eq!(push(&mut world, None, Wishes::MODEST).await.0, PushState::Queued);
}
