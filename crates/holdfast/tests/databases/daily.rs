//! Roles, passwords, dumps and previews.

use super::fixture::{Shop as _, without_backups};
use crate::volumes::volume_cluster::{VolumeCluster, assert_contains, assert_refused};
use holdfast_testkit::{Outcome, postgres_image};

#[test]
fn app_keeps_working_through_rotations_and_imports() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    let rest = format!(
        "memory = '256Mi'\nextensions = ['vector', 'pg_stat_statements']\nsettings.max_connections = 33
[processes.client]\nimage = '{}'\ntmpfs = ['/var/lib/postgresql']\nstop_grace = '100ms'
command = ['sh', '-c', 'while sleep 0.2; do psql $DATABASE_URL -Atc \"select session_user\"; done']",
        postgres_image(18)
    );
    cluster.hosts.deploy(&(without_backups(18) + &rest))?;
    assert_eq!(
        cluster.sql("prod", "show is_superuser; show shared_buffers; show max_connections")?,
        "off\n64MB\n33"
    );
    let psql =
        |url: &str, statement: &str| cluster.hosts.host(0).shell(&format!("psql {url} -Atc '{statement}'"));
    let first = cluster.url()?;
    psql(&first, "create table t as select 7 n, null::vector")?;
    let started = cluster.sql("prod", "select pg_postmaster_start_time()")?;
    cluster.run(&["db", "rotate-password"])?;
    // A session from before the rotation may set its own password again.
    let password = first.split([':', '@']).nth(2).expect("a password");
    cluster.run(&["db", "shell", "--superuser", "-c", &format!("alter role app_a password '{password}'")])?;
    assert!(psql(&first, "table t").is_err());
    psql(&cluster.url()?, "alter table t add primary key (n)")?;
    cluster
        .hosts
        .wait("the new login", || cluster.run(&["logs", "client"]).ok().filter(|it| it.contains("app_b")))?;
    let logs = cluster.run(&["logs", "db"])?;
    assert!(
        logs.matches("not permitted to log in").count() == 1 && !logs.contains("authentication failed"),
        "{logs}"
    );
    assert_eq!(cluster.sql("prod", "select pg_postmaster_start_time()")?, started);

    cluster.run(&["db", "export", "--output", "all.sql"])?;
    cluster.sql("prod", "update t set n = 8")?;
    cluster.run(&["db", "import", "all.sql", "--yes"])?;
    assert_eq!(psql(&cluster.url()?, "select n from t")?.trim(), "7");
    cluster.sql("prod", "table pg_stat_statements")?;
    Ok(())
}

#[test]
fn preview_gets_masked_rows_of_staging_without_its_credentials() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    let guide = include_str!("../../../../docs/guides/databases.md");
    let recipe = guide.split("```").find(|block| block.contains("fill-staging")).expect("the recipe");
    let closed = without_backups(18)
        + "extensions = ['vector']\nsettings.max_prepared_transactions = 1\n[environments.preview]\ndatabases.db.copy_from = 'staging'\n"
        + &recipe.trim_start_matches("toml").replace("postgres:18", &postgres_image(18));
    let preview = |manifest: &str| cluster.hosts.apply(manifest, &["--env", "pr-1", "--expires", "1h"]);
    cluster.hosts.apply(&closed, &["--env", "staging"])?.executed()?;
    let open = closed + "databases.db.copy_to_previews = true\n";
    assert_refused(&preview(&open)?, &["staging has to allow that"]);
    cluster.hosts.apply(&open, &["--env", "staging"])?.executed()?;

    let url = cluster.run(&["db", "url", "--env", "staging"])?;
    cluster.run(&[
        "secrets",
        "set",
        &format!("STAGING_URL={}", url.trim().replace("@db", "@db.staging.shop.internal")),
    ])?;
    cluster.hosts.deploy(&open)?;
    cluster
        .sql("prod", "create table customers as select 1 id, 'real' as name, 'real' email, null::vector")?;
    cluster.run(&["tasks", "start", "fill-staging"])?;

    let credentials = "create extension postgres_fdw; create server s foreign data wrapper postgres_fdw;
        create user mapping for app server s options (password 'top-secret'); analyze;
        create subscription s connection 'password=top-secret' publication p with (connect = false); checkpoint";
    cluster.run(&["db", "shell", "--env", "staging", "--superuser", "-c", credentials])?;
    cluster.sql("staging", "begin; insert into customers values (2); prepare transaction 'open'")?;
    let applied = preview(&open)?.executed()?;
    assert_contains(&(applied.stdout + &applied.stderr), &["including deleted rows"]);
    assert_eq!(
        cluster
            .sql("pr-1", "delete from customers returning name; select count(*) from pg_replication_slots")?,
        "Customer 1\n0"
    );
    for (env, is_source) in [("staging", true), ("pr-1", false)] {
        let succeeds = |command: &[&str]| {
            cluster.hosts.cli(&[&["exec", "db", "--env", env, "--"], command].concat()).map(|it| it.code == 0)
        };
        assert_eq!(succeeds(&["grep", "-rq", "top-secret", "/var/lib/postgresql"])?, is_source);
        assert_eq!(succeeds(&["psql", &url.trim().replace("@db", "@localhost"), "-c", "select"])?, is_source);
        assert_eq!(cluster.sql(env, "select count(*) from customers")? == "1", is_source);
    }
    Ok(())
}
