//! From PostgreSQL 17 to 18, whose images have different versions of glibc.

use super::{
    fixture::{Shop as _, manifest},
    ordinary_use::INDEX_WITH_SEARCH_PATH,
    writer::Writer,
};
use crate::volumes::volume_cluster::{VolumeCluster, assert_contains, assert_refused};
use holdfast_testkit::{Outcome, now_ms, postgres_image};

#[test]
fn upgrade_keeps_every_row_and_a_failed_one_changes_nothing() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    cluster.hosts.deploy(&(manifest(17) + "extensions = ['vector']\n"))?;
    let superuser = |statement| cluster.run(&["db", "shell", "--superuser", "-c", statement]);
    superuser("alter system set lock_timeout = '77s'")?;
    cluster.sql("prod", "create table words (word text collate \"en_US\" primary key, v vector(1)); insert into words values ('a', '[3]')")?;
    cluster.sql("prod", INDEX_WITH_SEARCH_PATH)?;
    let index_file = || cluster.sql("prod", "select pg_relation_filenode('words_pkey')");
    let old_index = index_file()?;
    let writer = Writer::start(&cluster)?;
    assert_refused(&cluster.hosts.apply(&manifest(18), &[])?, &["holdfast db upgrade db --to 18"]);
    let upgrade = || cluster.guarded(&["db", "upgrade", "--to", "18", "--image", &postgres_image(18)]);

    cluster.sql("prod", "create table obstacle (p regproc)")?;
    let started = cluster.sql("prod", "select pg_postmaster_start_time()")?;
    assert_refused(&upgrade()?, &["the rehearsal", "public.obstacle.p"]);
    assert_eq!(cluster.sql("prod", "drop table obstacle; select pg_postmaster_start_time()")?, started);

    upgrade()?.executed()?;
    writer.wait_written(&cluster, 1)?;
    writer.check(&cluster, "prod", now_ms(), u64::MAX)?;
    assert_contains(
        &cluster.sql("prod", "select version(); table words; show lock_timeout")?,
        &["PostgreSQL 18", "a|[3]", "77s"],
    );
    let as_written = "select prosecdef, proconfig is null from pg_proc where proname = 'plain'";
    assert_eq!(cluster.sql("prod", as_written)?, "f|t", "the function is confined only during pg_upgrade");
    let new_index = index_file()?;
    assert_ne!(new_index, old_index, "the index is rebuilt for the new glibc");
    assert_contains(&cluster.run(&["volumes"])?, &["fenced"]);

    // As if the next image had yet another glibc.
    superuser("update pg_collation set collversion = '2.0' where collname = 'en_US'")?;
    cluster.hosts.deploy(&manifest(18))?;
    assert_ne!(index_file()?, new_index);
    assert_refused(&cluster.hosts.cli(&["rollback", "--yes"])?, &["no rollback crosses an upgrade"]);
    assert_refused(&cluster.hosts.apply(&manifest(17), &[])?, &["cannot go back"]);
    cluster.wait_archived()
}
