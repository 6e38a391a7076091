//! A database that refuses new clients is not healthy, and is not restarted for that.

use super::fixture::{Shop as _, without_backups};
use crate::volumes::volume_cluster::VolumeCluster;
use holdfast_testkit::Outcome;

/// The server process, which accepts connections. Its children go on serving while it is frozen.
const POSTMASTER: &str = r#"$(head -n 1 "$PGDATA/postmaster.pid")"#;

fn wait_for_status(cluster: &VolumeCluster, text: &str) -> Outcome {
    cluster.hosts.wait(text, || cluster.run(&["status"]).ok()?.contains(text).then_some(()))
}

#[test]
fn database_that_refuses_new_clients_is_not_healthy() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    cluster.hosts.deploy(&(without_backups(18) + "settings.max_connections = 6\n"))?;
    let started = cluster.sql("prod", "select pg_postmaster_start_time()")?;
    let superuser = |statement| cluster.run(&["db", "shell", "--superuser", "-c", statement]);

    // Three connections are reserved, and the agent has one.
    let url = cluster.url()?;
    let dir = cluster.hosts.dir().display();
    cluster.hosts.wait("all connections to be taken", || {
        let client = format!("psql {url} -c 'select pg_sleep(600)' </dev/null >>refusals 2>&1 &");
        cluster.hosts.host(0).shell(&format!("cd {dir}; {client} sleep 0.1; grep reserved refusals")).ok()
    })?;
    wait_for_status(&cluster, "of 6 connections are in use")?;

    superuser("alter database app connection limit 0")?;
    superuser("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'app_a'")?;
    wait_for_status(&cluster, "the database app has reached its connection limit of 0")?;

    superuser("alter database app connection limit -1; alter role app_a connection limit 0")?;
    wait_for_status(&cluster, "login role has reached its connection limit of 0")?;

    superuser("alter role app_a nologin connection limit -1")?;
    wait_for_status(&cluster, "may not connect")?;

    superuser("alter role app_a login")?;
    wait_for_status(&cluster, "is healthy")?;

    cluster.run(&["exec", "db", "--", "sh", "-c", &format!("kill -STOP {POSTMASTER}")])?;
    wait_for_status(&cluster, "does not answer new connections")?;
    cluster.run(&["exec", "db", "--", "sh", "-c", &format!("kill -CONT {POSTMASTER}")])?;
    wait_for_status(&cluster, "is healthy")?;

    assert_eq!(cluster.sql("prod", "select pg_postmaster_start_time()")?, started);
    Ok(())
}
