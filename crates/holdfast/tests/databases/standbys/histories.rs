//! Faults that have cost the users of other systems their commits or their service.

use super::fixture::{PairCluster, Roles};
use holdfast_testkit::{Outcome, Traffic, net::Direction, now_ms, pause};
use std::time::Duration;

/// Longer than a failover takes to begin, by far.
const WRONG_PROMOTION_WAIT: Duration = Duration::from_secs(10);

/// Starts a pair on hosts 2 and 1, so that the commands on host 0 work while both are off.
fn start() -> Outcome<(PairCluster, Roles)> {
    let cluster = PairCluster::start("")?;
    cluster.run(&["nodes", "label", "h1", "db=yes"])?;
    cluster.hosts.deploy(&super::fixture::manifest(18, "standby = 'automatic'"))?;
    let roles = cluster.wait_safe()?;
    assert_eq!((roles.primary, roles.standby), (2, 1));
    Ok((cluster, roles))
}

/// cloudnative-pg 7407: a primary that had lost its network went on taking writes beside its successor.
#[test]
fn isolated_primary_acknowledges_nothing() -> Outcome {
    let (cluster, roles) = start()?;
    cluster.hosts.cut(roles.primary, Traffic::All, Direction::Both);
    let cut_at = now_ms();
    cluster.wait_writing(&[roles.standby, roles.third()])?;

    assert!(cluster.instance(roles.primary, "db").is_some(), "it still runs, beside a client");
    assert_eq!(cluster.writer.first_written(roles.primary, cut_at), None);
    cluster.hosts.heal();
    cluster.wait_writing(&[0, 1, 2])?;
    cluster.check_rows()
}

/// cloudnative-pg 1688: a replica that had missed commits was the first to return, and became the primary.
#[test]
fn stale_standby_that_returns_first_is_not_promoted() -> Outcome {
    let (mut cluster, roles) = start()?;
    cluster.hosts.kill(roles.standby)?;
    cluster.wait_writing(&[roles.primary, roles.third()])?;
    cluster.hosts.kill(roles.primary)?;
    let cut_at = now_ms();

    cluster.hosts.start(roles.standby)?;
    cluster.wait_state("shop", "db", "node_lost")?;
    pause("a promotion that must not come", WRONG_PROMOTION_WAIT)?;
    assert_eq!(cluster.writer.first_written(roles.third(), cut_at), None);

    cluster.hosts.start(roles.primary)?;
    cluster.wait_writing(&[0, 1, 2])?;
    assert_eq!(cluster.wait_safe()?.epoch, 1);
    cluster.check_rows()
}

/// pg_auto_failover 682: after the loss of the primary and a standby, a node was promoted that might have lacked commits.
#[test]
fn only_the_standby_with_every_commit_takes_over_after_both_were_lost() -> Outcome {
    let (mut cluster, roles) = start()?;
    cluster.hosts.cut(roles.primary, Traffic::All, Direction::Both);
    cluster.hosts.kill(roles.standby)?;
    cluster.hosts.kill(roles.primary)?;
    let cut_at = now_ms();
    pause("a promotion that must not come", WRONG_PROMOTION_WAIT)?;
    assert_eq!(cluster.writer.first_written(roles.third(), cut_at), None);

    cluster.hosts.heal();
    cluster.hosts.start(roles.standby)?;
    cluster.wait_writing(&[roles.standby, roles.third()])?;
    assert_eq!(cluster.wait_safe()?.primary, roles.standby);
    cluster.check_rows()
}

/// pg_auto_failover 1032: a primary's host was paging for minutes, woke up after the promotion, and took writes again.
#[test]
fn primary_that_wakes_up_after_the_promotion_acknowledges_nothing() -> Outcome {
    let (cluster, roles) = start()?;
    let agent = cluster.hosts.role_process(roles.primary, "agent")?;
    let processes = cluster.processes(roles.primary);
    processes.iter().for_each(|process| process.kill(libc::SIGSTOP));
    let stopped_at = now_ms();
    let has_failed_over = cluster.wait_writing(&[roles.standby, roles.third()]);

    // Its agent wakes up last, so nothing stops PostgreSQL.
    for process in processes.iter().filter(|process| process.pid != agent.pid) {
        process.kill(libc::SIGCONT);
    }
    has_failed_over?;
    pause("a commit that must not come", WRONG_PROMOTION_WAIT)?;
    assert!(cluster.instance(roles.primary, "db").is_some(), "it runs again, beside a client");
    assert_eq!(cluster.writer.first_written(roles.primary, stopped_at), None);

    agent.kill(libc::SIGCONT);
    cluster.wait_writing(&[0, 1, 2])?;
    cluster.check_rows()
}

/// patroni 3468: a standby returned for a moment and was lost again, and commits then waited for it for ever.
#[test]
fn standby_that_flaps_stalls_commits_only_once() -> Outcome {
    let (cluster, roles) = start()?;
    let cut = || cluster.hosts.cut_between(roles.primary, roles.standby, Traffic::Overlay, Direction::Both);
    let is_synchronous =
        || cluster.superuser("show synchronous_standby_names").is_ok_and(|names| !names.is_empty());
    cut();
    cluster.wait_writing(&[roles.primary, roles.third()])?;
    cluster.wait_unsafe("may lack commits")?;

    // It is lost again just when commits begin to wait for it.
    cluster.hosts.heal();
    cluster.wait("it to join", || is_synchronous().then_some(()))?;
    cut();
    cluster.wait_writing(&[roles.primary, roles.third()])?;
    cluster.wait_unsafe("may lack commits")?;

    for _ in 0..3 {
        cluster.hosts.heal();
        pause("the next loss", Duration::from_secs(4))?;
        assert!(!is_synchronous());
        cut();
        pause("the next return", Duration::from_secs(4))?;
    }
    cluster.hosts.heal();
    assert_eq!(cluster.wait_safe()?, roles);
    cluster.check_rows()
}
