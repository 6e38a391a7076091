//! The ways in which PostgreSQL acknowledges a commit that its standby lacks, or fails to take over.

use super::fixture::{PairCluster, manifest};
use crate::{
    databases::{fixture::Shop as _, writer::inside},
    volumes::volume_cluster::assert_contains,
};
use holdfast_testkit::{Outcome, Stamp, pause};
use std::{fs, io::Read as _, net::TcpStream, thread, time::Duration};

const AUTOMATIC: &str = "standby = 'automatic'\n";

/// The process of the database on a host that has this text in its title.
fn find_backend(cluster: &PairCluster, host: usize, title: &str) -> Outcome<Stamp> {
    let has_title = |process: &Stamp| {
        fs::read_to_string(format!("/proc/{}/cmdline", process.pid)).is_ok_and(|it| it.contains(title))
    };
    cluster.wait(title, || cluster.instance(host, "db")?.processes.into_iter().find(has_title))
}

#[test]
fn standby_is_eligible_only_while_commits_really_wait_for_it() -> Outcome {
    let cluster = PairCluster::start(AUTOMATIC)?;
    let roles = cluster.wait_safe()?;

    // Holdfast does not simply put the setting back, since commits have passed meanwhile.
    cluster.superuser("alter system set synchronous_standby_names = ''")?;
    cluster.superuser("select pg_reload_conf()")?;
    cluster.wait_unsafe("a superuser has changed")?;

    // With a checkpointer that does not read the setting, the standby shows as synchronous and no commit waits.
    let checkpointer = find_backend(&cluster, roles.primary, "checkpointer")?;
    checkpointer.kill(libc::SIGSTOP);
    let sync_state = || cluster.superuser("select sync_state from pg_stat_replication").ok();
    cluster.wait("the setting", || sync_state().filter(|state| state == "sync"))?;
    pause("a proof that must not come", Duration::from_secs(4))?;
    assert_eq!(cluster.safe_roles(), None);
    checkpointer.kill(libc::SIGCONT);
    assert_eq!(cluster.wait_safe()?, roles);
    cluster.check_rows()
}

#[test]
fn standby_follows_a_higher_limit_and_admits_no_client() -> Outcome {
    let mut cluster = PairCluster::start(AUTOMATIC)?;
    let roles = cluster.wait_safe()?;
    let instances = cluster.hosts.instances("shop")?;
    let standby =
        instances.iter().find(|row| row["detail"].as_str().is_some_and(|it| it.contains("a standby")));
    let address = standby.and_then(|row| row["address"].as_str()).expect("ps shows the standby");
    for login in ["app_a dbname=app", "holdfast dbname=postgres", "holdfast replication=true"] {
        let conninfo = format!("host={address} user={login}");
        let refused =
            cluster.hosts.cli(&["exec", "client", "--", "psql", "-w", &conninfo, "-c", "show port"])?;
        assert_contains(&refused.stderr, &["pg_hba.conf"]);
    }

    // Files that bypass the WAL would make the two differ.
    let volumes = cluster.hosts.json(&["volumes"])?;
    for volume in volumes.as_array().expect("a list") {
        let target = format!("{}:/", volume["id"].as_str().expect("an id"));
        let refused = cluster.hosts.cli(&["volumes", "copy-in", "holdfast.toml", &target])?;
        assert_contains(&refused.stderr, &["its database has a standby"]);
    }

    // The standby knows nothing of this setting, and pauses its replay when the primary starts with it.
    cluster.superuser("alter system set max_connections = 150")?;
    find_backend(&cluster, roles.primary, "listen_addresses")?.kill(libc::SIGINT);
    let limit = || cluster.superuser_on(roles.standby, "show max_connections").ok();
    cluster.wait("the standby to have the limit", || limit().filter(|limit| limit == "150"))?;

    cluster.superuser("alter system reset max_connections")?;
    cluster.hosts.deploy(&manifest(18, &format!("{AUTOMATIC}settings.max_connections = 50")))?;
    cluster.wait("the standby to be replaced", || {
        let own = cluster.superuser_on(
            roles.standby,
            "select setting from pg_file_settings where name = 'max_connections' and applied",
        );
        own.ok().filter(|limit| limit == "50")
    })?;
    let roles = cluster.wait_safe()?;
    cluster.hosts.kill(roles.primary)?;
    cluster.wait_writing(&[roles.standby, roles.third()])?;
    cluster.check_rows()?;
    assert_eq!(cluster.sql("prod", "select pg_is_in_recovery()")?, "f");
    Ok(())
}

#[test]
fn quota_counts_an_outdated_standby_and_the_snapshots_of_a_former_primary() -> Outcome {
    let cluster = PairCluster::start("standby = 'manual'")?;
    cluster.wait_safe()?;
    cluster.run(&["quotas", "set", "--app", "shop", "--memory", "2000Mi", "--volume-space", "10Gi"])?;
    cluster.run(&["volumes", "snapshot", "db"])?;
    cluster.guarded(&["db", "promote"])?.executed()?;
    cluster.wait_safe()?;
    assert_contains(&cluster.run(&["quotas", "--app", "shop"])?, &["1120Mi of 2000Mi", "3Gi of 10Gi"]);

    // The agent cannot look at this primary any more, so the standby is not restarted with the smaller cap.
    let rename = "alter view pg_catalog.pg_stat_replication rename to other";
    cluster.run(&["db", "shell", "--superuser", "-c", rename, "--", "--dbname=postgres"])?;
    cluster.hosts.deploy(&manifest(18, "standby = 'manual'\nmemory = '256Mi'\nsettings.work_mem = '2MB'"))?;
    assert_contains(&cluster.run(&["quotas", "--app", "shop"])?, &["864Mi of 2000Mi"]);
    Ok(())
}

#[test]
fn switchover_ends_logins_under_way_and_a_standby_promoted_by_hand_is_replaced() -> Outcome {
    let cluster = PairCluster::start(AUTOMATIC)?;
    let roles = cluster.wait_safe()?;

    // This connection has the rules of admission from before the switchover, and could log in during it.
    let primary = cluster.instance(roles.primary, "db").expect("it runs").main();
    let connect = async { TcpStream::connect("127.0.0.1:5432").ok() };
    let mut login =
        thread::spawn(move || inside(primary, connect)).join().expect("no panic").expect("a connection");

    // The promotion waits for the standby's agent, so the primary stays in its hand-over.
    let agent = cluster.hosts.role_process(roles.standby, "agent")?;
    agent.kill(libc::SIGSTOP);
    let promotion = cluster.guarded(&["db", "promote", "--no-wait"]);
    login.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout");
    let read = login.read(&mut [0]);
    agent.kill(libc::SIGCONT);
    promotion?.executed()?;
    assert_eq!(read.ok(), Some(0), "the server has closed the connection");

    let roles = cluster.wait("the promotion", || cluster.safe_roles().filter(|roles| roles.epoch == 2))?;
    cluster.superuser_on(roles.standby, "select pg_promote(false)")?;
    let is_replaced = |events: &String| events.contains("a superuser has promoted it");
    cluster.wait("its replacement", || cluster.run(&["events"]).ok().filter(is_replaced))?;
    assert_eq!(cluster.wait_safe()?.primary, roles.primary);
    cluster.check_rows()
}
