//! Who may ask for a move or change one, and what the node of a new volume is given.

use super::*;
use holdfast_api::{DrainMoveRequest, DrainPlanQuery, MovePauseRequest, MoveRequest, MoveState};
use holdfast_types::volume_move::Pace;

fn to_two() -> MoveRequest {
    MoveRequest { to: "two".to_owned(), ..MoveRequest::default() }
}

async fn with_ready_volume() -> VolumeFixture {
    let fixture = VolumeFixture::start().await;
    fixture.report_data(ready()).await;
    fixture
}

#[tokio::test]
async fn developer_plans_starts_and_cancels_a_move() {
    let fixture = with_ready_volume().await;
    let api = &fixture.api;
    let developer = api.client_with(TokenRole::Developer).await;

    let plan = developer.read_with(routes::MOVE_PLAN, SHOP_PROD, &to_two().query()).await.expect("planned");
    assert_eq!((plan.moves[0].from.as_str(), plan.moves[0].volumes[0].id), ("one", fixture.data));
    developer.write(routes::MOVE_START, SHOP_PROD, api.id(), &to_two()).await.expect("accepted");
    let row = developer.read(routes::MOVES, SHOP_PROD).await.expect("listed").rows.remove(0);
    assert_eq!(fixture.row(&row.id.to_string()).await.state, VolumeState::Receiving);

    let again = refusal(developer.write(routes::MOVE_START, SHOP_PROD, api.id(), &to_two()).await);
    assert!(again.detail.contains("holdfast move --cancel"), "{again:?}");

    developer
        .write(routes::MOVE_CANCEL, &[&"main", &"shop", &"prod", &row.id], api.id(), &())
        .await
        .expect("cancelled");
    let rows = developer.read(routes::MOVES, SHOP_PROD).await.expect("listed").rows;
    assert_eq!(rows[0].state, MoveState::Abandoned);
}

#[tokio::test]
async fn only_an_operator_lifts_the_pace_or_touches_the_moves_of_a_drain() {
    let fixture = with_ready_volume().await;
    let api = &fixture.api;
    let developer = api.client_with(TokenRole::Developer).await;

    let unlimited = MoveRequest { pace: Pace::Unlimited, ..to_two() };
    assert_eq!(
        code(developer.write(routes::MOVE_START, SHOP_PROD, api.id(), &unlimited).await),
        Code::Forbidden
    );
    let query = DrainPlanQuery::default();
    assert_eq!(code(developer.read_with(routes::DRAIN_PLAN, &[&"one"], &query).await), Code::Forbidden);

    // This operator has no role in the org of the app.
    let operator =
        api.client(&crate::http_api::scopes::secret_on(api, TokenRole::Operator, &["cluster"]).await);
    let of_drain = DrainMoveRequest {
        volume: fixture.data,
        to: "two".to_owned(),
        pace: Pace::Gentle,
        max_pause: None,
        deadline: None,
    };
    assert_eq!(
        code(operator.write(routes::NODE_MOVE_START, &[&"one"], api.id(), &of_drain).await),
        Code::Conflict
    );
    operator.write(routes::NODE_DRAIN, &[&"one"], api.id(), &()).await.expect("drained");
    operator.write(routes::NODE_MOVE_START, &[&"one"], api.id(), &of_drain).await.expect("accepted");
    let id = operator.read(routes::NODE_MOVES, &[&"one"]).await.expect("listed").rows[0].id;

    let path = [&"main" as _, &"shop" as _, &"prod" as _, &id as _];
    let pause = MovePauseRequest { max_pause: DurationMs::from_ms(1) };
    assert_eq!(code(developer.write(routes::MOVE_CANCEL, &path, api.id(), &()).await), Code::Forbidden);
    assert_eq!(
        code(developer.write(routes::MOVE_ALLOW_PAUSE, &path, api.id(), &pause).await),
        Code::Forbidden
    );
    operator.write(routes::NODE_MOVE_CANCEL, &[&"one", &id], api.id(), &()).await.expect("cancelled");
}

#[tokio::test]
async fn target_gets_no_password_of_a_volume_that_may_stay_where_it_is() {
    let fixture = with_ready_volume().await;
    fixture.back_up().await;
    fixture.api.write(routes::MOVE_START, SHOP_PROD, &to_two()).await.expect("accepted");

    let new = fixture.row("data").await.replaced_by.expect("it is being made");
    let access = fixture.api.node(NODE_TWO).backup_store(new).await.expect("its own").expect("a store");
    assert_eq!(access.repository, format!("{STORE}/{new}"));
    assert!(access.source_passwords.is_empty() && access.earlier.is_empty());
}
