//! What the status of an environment says about proofs and restores that are held up.

use super::*;

async fn reasons(fixture: &VolumeFixture) -> Vec<String> {
    let explanation = fixture.api.owner().read(routes::EXPLAIN, SHOP_PROD).await.expect("explained");
    explanation.lines.into_iter().map(|line| line.why).collect()
}

#[tokio::test]
async fn proof_that_waits_for_memory_is_a_problem_until_it_runs() {
    let fixture = VolumeFixture::start().await;
    fixture.report_data(ready()).await;
    fixture.attach().await;

    let why = "it needs 128Mi of memory, and the node has only 36Mi free";
    fixture
        .lease(NODE_ONE, mib(1000), Some(Usage { memory_wait: Some(why.to_owned()), ..Usage::default() }))
        .await;
    assert_has(&reasons(&fixture).await, &[why]);
    assert!(json!(fixture.row("data").await).to_string().contains(why));

    fixture.lease(NODE_ONE, mib(1000), Some(Usage::default())).await;
    assert!(reasons(&fixture).await.iter().all(|reason| !reason.contains(why)));
}

#[tokio::test]
async fn failed_restore_that_will_still_replace_the_data_is_a_problem() {
    let fixture = VolumeFixture::start().await;
    fixture.attach().await;
    let backup = fixture.back_up().await;
    fixture.act(&format!("{DATA}/restore"), json!({ "backup": backup.id })).await;

    let state = fixture.api.core.state();
    let (new, _) =
        state.volumes.of_env(fixture.api.env()).find(|(_, volume)| volume.is_pending).expect("a restore");
    let failed =
        VolumeReport { condition: Condition::Failed("the store does not answer".to_owned()), ..ready() };
    fixture.report(NODE_ONE, new, failed).await;
    assert_has(
        &reasons(&fixture).await,
        &["has failed, and is tried again", "It will replace the present data"],
    );
}
