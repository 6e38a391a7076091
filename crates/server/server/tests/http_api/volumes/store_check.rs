//! A store is tried when it is set, and the cluster's store serves orgs without one.

use super::*;
use holdfast_golden::assert_wording;
use holdfast_restic::Repository;
use holdfast_types::volume::BackupStore;
use std::path::Path;

impl VolumeFixture {
    async fn try_store(&self, body: Value) -> Result<Receipt, Problem> {
        let body: BackupStoreRequest = serde_json::from_value(body).expect("a request");
        self.api.write(routes::BACKUP_STORE_SET, MAIN_ORG, &body).await.map_err(into_problem)
    }
}

/// Leaves a proven backup of `shop/prod/orders` in a store, as another cluster would. Returns its repository.
async fn back_up_elsewhere(store: &Path, password: &str) -> String {
    let volume = VolumeId::from_u128(77);
    let runtime = tokio::runtime::Handle::current();
    let url = format!("{}/{volume}", store.display());
    let access = BackupStore { url: url.clone(), password: password.to_owned(), variables: BTreeMap::new() };
    let work = move || {
        let image = tempfile::NamedTempFile::new().expect("a file");
        image.as_file().set_len(16 << 20).expect("an empty image");
        let cancel = tokio_util::sync::CancellationToken::new();
        let repository = Repository::open_or_init(&access.url, &access, runtime, cancel).expect("created");
        let at = Timestamp::from_ms(1_700_000_000_000);
        let source = holdfast_restic::Source {
            wal: None,
            image: image.path(),
            cluster: "lost",
            volume,
            label: "main/shop/prod/orders",
            at,
            rate: None,
            is_guest_written: false,
        };
        let backup = repository.back_up(&source, &|_, _| ()).expect("backed up");
        let proof = Proof { at, restored_in: HOUR, with_command: false };
        repository.store_proof(&backup.id, Some(proof)).expect("stored");
    };
    tokio::task::spawn_blocking(work).await.expect("it ends");
    url
}

#[tokio::test]
async fn store_that_cannot_work_is_refused() {
    let fixture = VolumeFixture::start().await;
    let dir = tempfile::tempdir().expect("a directory");
    let closed = json!({ "AWS_ENDPOINT": "https://127.0.0.1:1" });
    let missing = dir.path().join("missing").display().to_string();
    for (body, text) in [
        (json!({ "url": missing }), missing.as_str()),
        (json!({ "url": STORE, "credentials": closed }), STORE),
    ] {
        let refused = fixture.try_store(body).await.expect_err(text);
        assert!(refused.code == Code::InvalidValue && refused.detail.contains(text), "{refused:?}");
    }
    assert!(fixture.api.core.state().volumes.stores.is_empty());
    fixture.try_store(json!({ "url": dir.path() })).await.expect("it works");
    assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 0, "the probe is deleted");
}

#[tokio::test]
async fn backups_of_a_lost_cluster_need_their_password_and_are_named() {
    let fixture = VolumeFixture::start().await;
    let dir = tempfile::tempdir().expect("a directory");
    let repository = back_up_elsewhere(dir.path(), "right").await;
    let owner = fixture.api.owner();
    for (cause, body) in [
        ("generated password", json!({ "url": dir.path() })),
        ("wrong password", json!({ "url": dir.path(), "password": "wrong" })),
    ] {
        let refused = fixture.try_store(body).await.expect_err("it does not open them");
        assert_wording!(cause, refused.detail);
    }
    let set = fixture.try_store(json!({ "url": dir.path(), "password": "right" })).await.expect("set");
    assert_has(&set.result.warnings, &[repository.as_str()]);
    let rows = owner.rows(routes::BACKUP_STORE_VOLUMES, MAIN_ORG).await.expect("listed");
    assert_eq!((rows[0].label.as_str(), rows[0].backups), ("main/shop/prod/orders", 1));
    assert_eq!(rows[0].proven, rows[0].newest);

    let problems = async || {
        let store = owner.read(routes::BACKUP_STORE, MAIN_ORG).await.expect("a store");
        store.problems.into_iter().filter(|problem| problem.hint.contains(&repository)).count()
    };
    fixture.create(json!({ "name": "orders", "size": "100Mi" })).await.expect("created");
    assert_eq!(problems().await, 1, "it was created empty");
    fixture.try_store(json!({})).await.expect("set again");
    assert_eq!(problems().await, 0);
}

#[tokio::test]
async fn recovery_key_is_shown_once_and_given_to_no_node() {
    let fixture = VolumeFixture::start().await;
    let dir = tempfile::tempdir().expect("a directory");
    let api = &fixture.api;
    let url = dir.path().display().to_string();
    let request = BackupStoreRequest { url: Some(url.clone()), ..BackupStoreRequest::default() };
    let key = api.write(routes::BACKUPS_SET, &[], &request).await.expect("set").result.secret.expect("a key");
    assert_eq!(api.write(routes::BACKUPS_SET, &[], &request).await.expect("set").result.secret, None);

    let access = api.node(NODE_ONE).backup_store(fixture.data).await.expect("its own").expect("a store");
    assert_eq!(access.repository, format!("{url}/volumes/{}", fixture.data));
    assert_eq!(access.password, derived(&key, &fixture.data.to_string()));
    assert!(!json!([json!(access), json!(all_events(&api.owner()).await)]).to_string().contains(&key));
    let status = api.owner().read(routes::BACKUPS, &[]).await.expect("the status");
    let loss =
        status.losses.iter().find(|line| line.contains("shop/prod/data")).expect("the volume is named");
    assert_wording!("volume without a backup", loss);

    let moved = BackupStoreRequest { url: Some("/elsewhere".into()), ..request };
    let refused =
        api.write(routes::BACKUPS_SET, &[], &moved).await.map_err(into_problem).expect_err("guarded");
    assert_eq!(refused.hint.as_deref(), Some("holdfast backups enable URL --replace"));
}
