//! What nodes are given for backups: invariant `backup_password_has_one_node`.

use super::*;
use holdfast_golden::assert_wording;
use holdfast_types::volume::{BackupStore, RepositoryAccess};

impl VolumeFixture {
    async fn access(&self, node: &str, volume: VolumeId) -> RepositoryAccess {
        self.api.node(node).backup_store(volume).await.expect("its own").expect("a store")
    }

    /// Creates a ready volume on node two.
    async fn other_volume(&self) -> VolumeId {
        let created = self.create(json!({ "name": "other", "size": "100Mi", "node": "two" })).await;
        let id = created.expect("created").result.volume.expect("its id");
        self.report(NODE_TWO, id, ready()).await;
        id
    }

    /// Starts a restore of `data` on node two, and returns the new volume.
    async fn restore_on_two(&self) -> VolumeId {
        self.act(&format!("{DATA}/restore"), json!({ "to": "two" })).await;
        self.row("data").await.replaced_by.expect("a restore under way")
    }

    async fn store_problems(&self) -> Vec<String> {
        let store = self.api.owner().read(routes::BACKUP_STORE, MAIN_ORG).await.expect("a store");
        store.problems.into_iter().map(|problem| problem.what).collect()
    }
}

#[tokio::test]
async fn each_volume_has_its_own_password() {
    let fixture = VolumeFixture::start().await;
    fixture.back_up().await;
    for (node, id) in [(NODE_ONE, fixture.data), (NODE_TWO, fixture.other_volume().await)] {
        let access = fixture.access(node, id).await;
        assert_eq!(access.password, derived("first-password", &id.to_string()));
        assert!(!json!(access).to_string().contains("first-password"));
        assert!(serde_json::from_value::<BackupStore>(json!(access)).is_err(), "old agents keep their copy");
    }
}

#[tokio::test]
async fn restore_elsewhere_gives_the_source_a_new_repository() {
    let fixture = VolumeFixture::start().await;
    let backup = fixture.back_up().await;
    let data = fixture.data;
    let before = fixture.access(NODE_ONE, data).await;
    assert_eq!(before.recorded, [backup.id]);
    let new = fixture.restore_on_two().await;
    assert_eq!(fixture.access(NODE_TWO, new).await.source_passwords, [before.password.as_str()]);

    // Node two keeps what it was given, also if the restore is abandoned.
    fixture.act(&(DATA.replace("data", &new.to_string()) + "/delete"), json!({})).await;
    let after = fixture.access(NODE_ONE, data).await;
    assert_eq!(after.repository, format!("{STORE}/{data}.1"));
    assert_ne!(after.password, before.password);
    let problems = fixture.store_problems().await;
    assert_has(&problems, &["shop/prod/data"]);
    assert_wording!("backup with an old password", problems.join("\n"));

    let new = fixture.restore_on_two().await;
    fixture.report(NODE_TWO, new, ready()).await;
    let own = fixture.access(NODE_TWO, new).await;
    assert_eq!((own.password, own.source_passwords.len()), (derived("first-password", &new.to_string()), 0));
    let earlier: Vec<_> = own.earlier.iter().map(|it| (it.passwords.clone(), it.expired.len())).collect();
    assert_eq!(earlier, [(vec![before.password], 0)], "the history goes on");
    assert_eq!(fixture.row("data").await.earlier_backups.len(), 1);
}

#[tokio::test]
async fn node_cannot_report_backup_of_another_volume() {
    let fixture = VolumeFixture::start().await;
    let backups = vec![fixture.back_up().await];
    let other = fixture.other_volume().await;
    fixture.report(NODE_TWO, other, VolumeReport { sequence: 7, backups, ..ready() }).await;
    assert_eq!(fixture.row("other").await.backups, []);
}

#[tokio::test]
async fn store_warns_until_each_node_has_its_own_key() {
    let fixture = VolumeFixture::start().await;
    fixture.back_up().await;
    let other = fixture.other_volume().await;
    let key = |id: &str| json!({ "AWS_ACCESS_KEY_ID": id, "AWS_SECRET_ACCESS_KEY": id });
    fixture.set_store(json!({ "credentials": key("all") })).await.expect("set");
    assert_wording!("key can delete backups", fixture.store_problems().await.join("\n"));
    assert_eq!(
        fixture.set_store(json!({ "node": "one" })).await.expect_err("no key").code,
        Code::InvalidValue
    );
    for node in ["one", "two"] {
        fixture.set_store(json!({ "node": node, "credentials": key(node) })).await.expect("set");
    }
    let access = fixture.access(NODE_TWO, other).await;
    assert_eq!(access.repository, format!("{STORE}/{TWO}/{other}"));
    assert_eq!(json!(access.variables), key("two"));
    assert_eq!(fixture.store_problems().await, [""; 0]);
}
