//! The repositories of a deleted preview are removed from the store.

use super::*;
use holdfast_api::ActRequest;
use holdfast_server_storage::backups::preview_backups::remove;
use std::fs;

#[tokio::test]
async fn repositories_of_a_deleted_preview_are_removed() {
    let fixture = VolumeFixture::start().await;
    let api = &fixture.api;
    let dir = tempfile::tempdir().expect("a directory");
    let store = dir.path().join("store");
    fixture.set_store(json!({ "url": store })).await.expect("set");
    let mut request = ApplyRequest { env: name("pr-1"), expires: Some(HOUR), ..shop_with(IMAGE, json!([])) };
    request.manifest.routes.clear();
    api.write(routes::APPLY, MAIN_ORG, &request).await.expect("a preview");
    let body = json!({ "name": "data", "size": "100Mi", "node": "two" });
    let body: holdfast_api::VolumeRequest = serde_json::from_value(body).expect("a request");
    let created = api.write(routes::VOLUME_CREATE, &[&"main", &"shop", &"pr-1"], &body).await;
    let volume = created.expect("created").result.volume.expect("its id");
    let path = routes::ENV_DELETE.filled(&["main", "shop", "pr-1"]);
    let deleted: Result<ActDone, _> =
        api.owner().run_act(&path, api.id(), None, &ActRequest::default()).await;
    deleted.expect("deleted");

    remove(&api.core, volume).await.expect_err("the store is not mounted");
    assert_eq!(api.core.state().volumes_with_expired_backups().len(), 1);
    let own = [volume.to_string(), format!("{volume}.1"), format!("{ONE}/{volume}")].map(|it| store.join(it));
    let of_prod = store.join(fixture.data.to_string());
    for repository in own.iter().chain([&of_prod]) {
        fs::create_dir_all(repository.join("data/00")).expect("a folder");
        fs::write(repository.join("data/00/pack"), "data").expect("a file");
    }
    remove(&api.core, volume).await.expect("removed");
    assert!(own.iter().all(|repository| !repository.exists()));
    assert!(api.core.state().volumes_with_expired_backups().is_empty());
    remove(&api.core, fixture.data).await.expect_err("production is not a preview");
    assert!(of_prod.join("data/00/pack").exists());
}
