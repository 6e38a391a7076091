//! Restores from the page of a volume in the console.

use super::{DATA, HOUR, VolumeFixture, mib, ready};
use crate::http_api::{
    console::{Visitor, hidden},
    test_server::*,
};
use holdfast_api::TokenRole;
use holdfast_types::volume::{Origin, Snapshot, VolumeReport};
use reqwest::StatusCode;
use serde_json::json;

const ACTION: &str = "restore-snapshot";

/// Reports the snapshots 1 and 2 of `data`, and returns the path of its page.
async fn report_snapshots(fixture: &VolumeFixture) -> String {
    let snapshots = [1, 2].map(|number| Snapshot {
        number,
        at: START,
        before_release: None,
        point: None,
        size: mib(1),
        pause: HOUR,
    });
    fixture.report_data(VolumeReport { sequence: 2, snapshots: snapshots.into(), ..ready() }).await;
    format!("/apps/shop/prod/volumes/{}", fixture.data)
}

#[tokio::test]
async fn snapshot_is_restored_after_explanation_and_typed_name() {
    let fixture = VolumeFixture::start().await;
    let path = report_snapshots(&fixture).await;
    let visitor = Visitor::new(&fixture.api, OWNER).await;
    let page = visitor.page(&format!("{path}?row=1&open={ACTION}")).await;
    assert!(page.contains("<option value=\"1\" selected>"), "the link of a row chooses its snapshot: {page}");
    assert!(!page.contains("restore-database"), "only a database is restored to a time: {page}");

    let volume = fixture.data.to_string();
    let request_id = hidden(&page, ACTION, "request_id");
    let fields = [
        ("request_id", request_id.as_str()),
        ("app", "shop"),
        ("env", "prod"),
        ("volume", &volume),
        ("name", "data"),
        ("snapshot", "1"),
        ("reason", "a dropped table"),
    ];
    let head = fixture.api.head();
    let (status, explanation) = visitor.post(ACTION, &fields).await;
    assert_eq!((status, fixture.api.head()), (StatusCode::OK, head), "{explanation}");

    // The page has the sentences that the command line prints.
    let request = json!({ "snapshot": 1, "reason": "a dropped table" });
    let explained = fixture.explain(&format!("{DATA}/restore"), &request).await.expect("explained");
    assert!(explained.irreversible[0].starts_with("You lose"), "{explained:?}");
    for sentence in explained.will.iter().chain(&explained.irreversible) {
        assert!(explanation.contains(sentence), "{sentence}: {explanation}");
    }

    let token = hidden(&explanation, ACTION, "confirm");
    let confirmed = [&fields[..], &[("explained", "yes"), ("confirm", &token)]].concat();
    let (_, page) = visitor.post(ACTION, &[&confirmed[..], &[("typed", "other")]].concat()).await;
    assert!(page.contains("type data to confirm") && fixture.api.head() == head, "{page}");

    let (status, page) = visitor.post(ACTION, &[&confirmed[..], &[("typed", "data")]].concat()).await;
    assert!(status == StatusCode::OK && page.contains("href=\"/apps/shop/prod\""), "{page}");
    let new = fixture.row(&volume).await.replaced_by.expect("a restore has begun");
    let origin = fixture.api.core.state().volumes.all[&new].origin.clone();
    assert_eq!(origin, Origin::Snapshot { volume: fixture.data, number: 1 });
}

#[tokio::test]
async fn restore_is_offered_only_to_roles_that_may_restore() {
    let fixture = VolumeFixture::start().await;
    let path = report_snapshots(&fixture).await;
    let volume = fixture.data.to_string();

    for (role, may_restore) in
        [(TokenRole::Viewer, false), (TokenRole::Developer, false), (TokenRole::Operator, true)]
    {
        let visitor = Visitor::new(&fixture.api, &fixture.api.create_token(role).await.secret).await;
        let page = visitor.page(&path).await;
        assert_eq!(page.contains(ACTION), may_restore, "{role}: {page}");

        let request_id = fixture.api.id().to_string();
        let fields = [
            ("request_id", request_id.as_str()),
            ("app", "shop"),
            ("env", "prod"),
            ("volume", &volume),
            ("snapshot", "1"),
            ("reason", "a test"),
        ];
        let expected = if may_restore { StatusCode::OK } else { StatusCode::FORBIDDEN };
        assert_eq!(visitor.post(ACTION, &fields).await.0, expected, "{role}");
    }
}
