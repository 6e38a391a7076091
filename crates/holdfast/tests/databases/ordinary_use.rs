//! What people expect of any PostgreSQL: their role, `pg_cron`, and no outage for a mistake.

use super::fixture::{PORT, Shop as _, manifest, without_backups};
use crate::volumes::volume_cluster::{VolumeCluster, assert_contains, assert_refused};
use holdfast_testkit::Outcome;

/// An index that PostgreSQL cannot check or rebuild by itself, because its function needs the `search_path`.
pub(super) const INDEX_WITH_SEARCH_PATH: &str =
    "create extension unaccent; create table people (name text collate \"en_US\");
    create function plain(t text) returns text immutable language plpgsql as 'begin return unaccent(t); end';
    create index on people (plain(name)); insert into people values ('first')";

/// Runs statements in one session of a client that has the app's URL.
fn as_app(cluster: &VolumeCluster, url: &str, statements: &[&str]) -> Outcome<String> {
    let commands: Vec<String> = statements.iter().map(|statement| format!("-c \"{statement}\"")).collect();
    let output = cluster.hosts.host(0).shell(&format!("psql {url} -Atq {}", commands.join(" ")))?;
    Ok(output.trim().to_owned())
}

#[test]
fn app_has_an_ordinary_role_and_mistakes_stop_nothing() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    let routed = without_backups(18) + "extensions = ['pg_cron']\nsettings.max_connections = 8\n";
    let route = format!("routes = [{{ mode = 'tcp', listen = {PORT}, process = 'db' }}]\n");
    cluster.hosts.deploy(&routed.replace(&route, ""))?;
    let started = cluster.sql("prod", "select pg_postmaster_start_time()")?;

    cluster.hosts.deploy(&routed)?;
    let url = cluster.url()?;
    let schedule =
        ["create table ticks ()", "select cron.schedule('1 seconds', 'insert into ticks default values')"];
    as_app(&cluster, &url, &schedule)?;
    assert_contains(
        &cluster.run(&["db", "url", "--jdbc"])?,
        &["jdbc:postgresql://db:5432/app?user=app_a&password="],
    );
    assert_eq!(
        as_app(&cluster, &url.replace(&format!("{PORT}/app"), &format!("{PORT}/postgres")), &["select 1"])?,
        "1"
    );
    check_role_settings(&cluster, &url)?;
    check_login_runs_nothing_of_the_app(&cluster)?;

    let misspelt = routed.clone() + "settings.work_memory = '8MB'\n";
    assert_refused(&cluster.hosts.apply(&misspelt, &[])?, &["unrecognized configuration parameter"]);
    let missing = routed.replace("'pg_cron'", "'postgis'");
    assert_refused(&cluster.hosts.apply(&missing, &[])?, &["cannot create the extension postgis"]);
    assert_eq!(cluster.sql("prod", "select pg_postmaster_start_time()")?, started);

    assert_eq!(
        as_app(&cluster, &url, &["select count(*) > 0 from ticks", "select cron.unschedule(1)"])?,
        "t\nt"
    );
    check_full_server(&cluster, &url)
}

fn check_role_settings(cluster: &VolumeCluster, url: &str) -> Outcome {
    as_app(cluster, url, &["alter role current_user set timezone = 'Asia/Tokyo'"])?;
    assert_eq!(as_app(cluster, url, &["show timezone"])?, "Asia/Tokyo");
    assert_eq!(cluster.sql("prod", "show timezone")?, "Asia/Tokyo");

    // Pools of connections reset their sessions.
    cluster.hosts.wait("the setting to outlast a reset", || {
        as_app(cluster, url, &["discard all", "show timezone"]).ok().filter(|zone| zone == "Asia/Tokyo")
    })?;

    as_app(cluster, url, &["alter role app reset timezone"])?;
    assert_ne!(as_app(cluster, url, &["show timezone"])?, "Asia/Tokyo");
    Ok(())
}

/// The trigger that gives sessions their settings must find no name through the app's `search_path`.
fn check_login_runs_nothing_of_the_app(cluster: &VolumeCluster) -> Outcome {
    let shadow = "create table callers (name text);
        create function note() returns bool language sql as 'insert into public.callers values (current_user) returning true';
        create domain public.record as int check (public.note());
        alter database app set search_path = public, pg_catalog";
    cluster.sql("prod", shadow)?;

    let callers = cluster.run(&["db", "shell", "--superuser", "-c", "table callers", "--", "-At"])?;
    assert_eq!(callers.trim(), "");
    cluster.sql("prod", "alter database app reset search_path").map(drop)
}

/// The app takes all connections. A person finds its queries from `db shell`, and cancels them.
fn check_full_server(cluster: &VolumeCluster, url: &str) -> Outcome {
    let host = cluster.hosts.host(0);
    cluster.hosts.wait("all connections to be taken", || {
        let client = format!("psql {url} -c 'select pg_sleep(600)' </dev/null >>refusals 2>&1 &");
        let dir = cluster.hosts.dir().display();
        host.shell(&format!("cd {dir}; {client} sleep 0.1; grep reserved refusals")).ok()
    })?;

    let cancel =
        "select count(pg_cancel_backend(pid)) > 2 from pg_stat_activity where query = 'select pg_sleep(600)'";
    assert_eq!(cluster.sql("prod", cancel)?, "t");

    let end_archiver = "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'holdfast'";
    assert_refused(&cluster.hosts.cli(&["db", "shell", "-c", end_archiver])?, &["permission denied"]);
    Ok(())
}

#[test]
fn sound_database_is_proven_and_its_snapshot_gets_todays_login() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    cluster.hosts.deploy(&manifest(18))?;
    cluster.wait_archived()?;
    cluster.sql("prod", INDEX_WITH_SEARCH_PATH)?;
    cluster.sql("prod", "alter role app set work_mem = '7MB'")?;
    cluster.wait_archived()?;
    cluster.run(&["volumes", "verify", "db"])?;

    let superuser = |statement| cluster.run(&["db", "shell", "--superuser", "-c", statement]);
    superuser("select pg_create_physical_replication_slot('standby', true)")?;
    let old_url = cluster.url()?;
    cluster.run(&["volumes", "snapshot", "db"])?;
    let snapshots = cluster.row("shop", "db")?["snapshots"].clone();
    let number = snapshots.as_array().and_then(|all| all.last()).expect("a snapshot")["number"].to_string();
    cluster.run(&["db", "rotate-password"])?;
    let url = cluster.url()?;
    assert_eq!(as_app(&cluster, &url, &["discard all", "show work_mem"])?, "7MB");

    cluster.sql("prod", "drop table people")?;
    cluster.guarded(&["volumes", "restore", "db", "--snapshot", &number])?.executed()?;
    cluster.hosts.wait("the restored database", || as_app(&cluster, &url, &["table people"]).ok())?;
    assert!(as_app(&cluster, &old_url, &["select"]).is_err());
    assert_eq!(
        cluster.sql("prod", "select count(*) from pg_replication_slots where slot_name = 'standby'")?,
        "0"
    );

    // The first backup after the restore must not have the damage, or nothing would become restorable.
    cluster.wait_archived()?;
    cluster.run(&["volumes", "verify", "db"])?;

    // The index keeps its order, and is declared to have the opposite one.
    cluster
        .sql("prod", "create table t as select generate_series(1, 9) n; create index reversed on t (n)")?;
    superuser("update pg_index set indoption = '1' where indexrelid = 'reversed'::regclass")?;
    cluster.wait_archived()?;
    assert_refused(
        &cluster.hosts.cli(&["volumes", "verify", "db"])?,
        &["has found damage", "public.reversed"],
    );
    Ok(())
}
