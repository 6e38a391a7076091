//! A database that gets another name.

use super::fixture::{Shop as _, manifest, time};
use crate::volumes::volume_cluster::{VolumeCluster, assert_refused};
use holdfast_testkit::{Outcome, now_ms};

#[test]
fn renamed_database_keeps_its_rows_its_login_and_its_archive() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    cluster.hosts.deploy(&manifest(18))?;
    cluster.wait_archived()?;
    cluster.sql("prod", "create table t as select 1 n")?;
    let before_rename = now_ms() + 1;
    let url = cluster.url()?;
    let count = || cluster.hosts.host(0).shell(&format!("psql {url} -Atc 'select count(*) from t'")).ok();

    let renamed = manifest(18).replace("databases.db", "databases.main").replace("'db'", "'main'");
    let refused = cluster.hosts.apply(&renamed, &[])?;
    assert_refused(&refused, &["add renamed_from = \"db\" to [databases.main]"]);

    cluster.hosts.deploy(&(renamed + "renamed_from = \"db\"\n"))?;
    cluster.sql("prod", "insert into t values (2)")?;
    assert_eq!(cluster.hosts.wait("the old login under the new name", count)?.trim(), "2");

    let restore = ["db", "restore", "main", "--at", &time(before_rename)];
    cluster.hosts.wait("a restore to before the rename", || cluster.run(&restore).ok())?;
    assert_eq!(cluster.sql("prod-restored", "table t")?, "1");

    cluster.run(&["rollback", "--yes"])?;
    assert_eq!(cluster.hosts.wait("the old name", count)?.trim(), "2");
    cluster.wait_archived()
}
