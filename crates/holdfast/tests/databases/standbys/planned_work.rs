//! Deploys, drains, moves, restores and upgrades of a database with a standby.

use super::fixture::{PairCluster, manifest};
use crate::{
    databases::fixture::{Shop as _, time},
    volumes::volume_cluster::assert_contains,
};
use holdfast_testkit::{Hosts, Outcome, now_ms, postgres_image};

const AUTOMATIC: &str = "standby = 'automatic'\n";

#[test]
fn new_cap_and_drain_switch_over_unless_unlogged_tables_have_rows() -> Outcome {
    let cluster = PairCluster::start(AUTOMATIC)?;
    let first = cluster.wait_safe()?;
    cluster.wait_archived()?;
    let began = now_ms();

    cluster.hosts.deploy(&manifest(18, &format!("{AUTOMATIC}memory = '384Mi'")))?;
    let second = cluster.wait_safe()?;
    assert_eq!((second.primary, second.epoch), (first.standby, 2));
    assert_eq!(cluster.sql("prod", "show shared_buffers")?, "96MB");

    cluster.run(&["nodes", "drain", &Hosts::name(second.primary), "--no-wait"])?;
    let third = cluster.wait("the switchover", || cluster.safe_roles().filter(|roles| roles.epoch == 3))?;
    assert_eq!((third.primary, third.standby), (second.standby, second.third()));
    cluster.run(&["nodes", "activate", &Hosts::name(second.primary)])?;

    // This time is two promotions after the first base backup.
    let switched_at = now_ms();
    cluster.wait_archived()?;
    assert!(
        cluster.restorable()?.last().is_some_and(|(from, _)| *from <= began),
        "{:?}",
        cluster.restorable()
    );
    cluster.check_restore(switched_at)?;

    cluster.sql("prod", "create unlogged table carts as select generate_series(1, 100) as id")?;
    cluster.hosts.deploy(&manifest(18, &format!("{AUTOMATIC}memory = '320Mi'")))?;
    assert_eq!(cluster.wait_safe()?.epoch, 3);
    assert_eq!(cluster.sql("prod", "select count(*) from carts; show shared_buffers")?, "100\n80MB");

    cluster.run(&["move", "--volume", "db", "--to", &Hosts::name(third.third()), "--yes"])?;
    assert_eq!(cluster.wait_safe()?.primary, third.third());
    assert_eq!(cluster.sql("prod", "select count(*) from carts")?, "100");

    let explanation = || cluster.hosts.cli(&["db", "promote", "--explain"]).ok();
    cluster.wait("the warning", || {
        explanation().filter(|it| it.stdout.contains("It has unlogged rows or sequences"))
    })?;
    cluster.guarded(&["db", "promote"])?.executed()?;
    assert_eq!(cluster.sql("prod", "select count(*) from carts")?, "0");
    cluster.wait_writing(&[0, 1, 2])?;
    cluster.check_rows()
}

#[test]
fn move_switches_over_and_unlogged_rows_hold_up_a_drain() -> Outcome {
    let cluster = PairCluster::start(&format!("{AUTOMATIC}settings = {{ wal_level = 'logical' }}"))?;
    let first = cluster.wait_safe()?;
    cluster.run(&["move", "--volume", "db", "--to", &Hosts::name(first.standby), "--yes"])?;
    let second = cluster.wait_safe()?;
    assert_eq!((second.primary, second.epoch), (first.standby, 2));

    let deletion = cluster.hosts.cli(&["envs", "delete", "prod", "--explain"])?.stdout;
    assert_contains(
        &deletion,
        &["the standby of db", "a former primary of db", "successor has every commit"],
    );

    cluster.sql("prod", "create unlogged sequence tickets; select nextval('tickets')")?;
    cluster.superuser("select 1 from pg_create_logical_replication_slot('search', 'pgoutput')")?;
    cluster.run(&["nodes", "drain", &Hosts::name(second.primary), "--no-wait"])?;
    let says_why = |notes: &String| {
        notes.contains("would reset the unlogged data and drop the logical replication slots of db")
    };
    cluster.wait("the reason", || Some(cluster.hosts.run(&["nodes"]).ok()?.stderr).filter(says_why))?;
    cluster.wait_writing(&[second.standby, second.third()])?;
    assert_eq!(cluster.wait_safe()?, second);
    assert_eq!(cluster.sql("prod", "select nextval('tickets')")?, "2");
    cluster.check_rows()
}

#[test]
fn upgrade_and_restore_make_a_new_standby_and_removal_leaves_nothing() -> Outcome {
    let cluster = PairCluster::with_manifest(&manifest(17, AUTOMATIC))?;
    cluster.wait_safe()?;
    cluster.guarded(&["db", "promote"])?.executed()?;
    cluster.wait_safe()?;

    cluster.guarded(&["db", "upgrade", "--to", "18", "--image", &postgres_image(18)])?.executed()?;
    cluster.hosts.deploy(&manifest(18, AUTOMATIC))?;
    let upgraded = cluster.wait_safe()?;
    assert_contains(&cluster.superuser_on(upgraded.standby, "select version()")?, &["PostgreSQL 18"]);
    cluster.check_rows()?;

    cluster.wait_archived()?;
    cluster.run(&["volumes", "verify", "db"])?;
    cluster.sql("prod", "create table kept ()")?;
    let before_drop = now_ms() + 1;
    cluster.sql("prod", "drop table kept")?;
    cluster.wait_archived()?;
    cluster.guarded(&["db", "restore", "--at", &time(before_drop), "--in-place"])?.executed()?;
    cluster.wait_writing(&[0, 1, 2])?;
    cluster.wait_safe()?;

    // The new password reaches the standby.
    cluster.run(&["db", "rotate-password"])?;
    cluster.wait_safe()?;
    cluster.guarded(&["db", "promote"])?.executed()?;
    cluster.run(&[
        "exec",
        "client",
        "--",
        "sh",
        "-c",
        "psql $DATABASE_URL -c 'insert into kept default values'",
    ])?;

    cluster.wait_safe()?;
    cluster.hosts.deploy(&manifest(18, ""))?;
    let left =
        "select current_setting('synchronous_standby_names'), pg_read_file('pg_hba.conf') ~ '# holdfast',
        (select count(*) from pg_replication_slots where slot_name ^@ 'standby')";
    cluster.wait("the standby's traces to go", || cluster.superuser(left).ok().filter(|it| it == "|f|0"))?;
    cluster
        .wait("its volume to go", || cluster.run(&["volumes"]).ok().filter(|it| !it.contains("standby")))
        .map(drop)
}
