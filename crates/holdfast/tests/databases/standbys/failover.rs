//! A host of the pair is lost.

use super::fixture::{PairCluster, manifest};
use crate::{
    databases::fixture::{Shop as _, without_backups},
    volumes::volume_cluster::{VolumeCluster, assert_contains, assert_refused},
};
use holdfast_testkit::{Cli, Hosts, Outcome, Receiver, Traffic, net::Direction, now_ms, pause, program};
use std::{net::TcpListener, time::Duration};

const AUTOMATIC: &str = "standby = 'automatic'";
const STARTED: &str = "select pg_postmaster_start_time()";

/// Creates a channel for failovers, whose receiver is on the client's machine.
fn listen_for_failovers(hosts: &Hosts) -> Outcome<Receiver> {
    let client = hosts.client();
    let listener = client.inside(|| TcpListener::bind((client.address(), 0))).expect("a port");
    let receiver = Receiver::start(listener)?;

    let mut create = hosts.program(0, program());
    create.args(["channels", "create", "ops", "--kind", "webhook", "--alert", "volume.failed_over"]);
    Cli::run(&mut create, &receiver.url())?.executed()?;
    Ok(receiver)
}

fn allow_receiver(hosts: &mut Hosts) {
    for host in 0..hosts.count() {
        hosts.add_flags(host, &["--egress-allow", "10.77.0.0/24"]);
    }
}

#[test]
fn fm_f3_database_survives_its_host_and_loses_no_commit() -> Outcome {
    let mut cluster = PairCluster::with_hosts(&manifest(18, ""), allow_receiver)?;
    let receiver = listen_for_failovers(&cluster.hosts)?;
    let started = cluster.sql("prod", STARTED)?;
    cluster.hosts.deploy(&manifest(18, AUTOMATIC))?;
    let first = cluster.wait_safe()?;
    assert_eq!(cluster.sql("prod", STARTED)?, started, "a standby is added without a restart");
    assert_contains(&cluster.run(&["db"])?, &["on h2, epoch 1", "safe now, and automatic"]);
    cluster.wait_archived()?;

    let listeners = [cluster.listen(0)?, cluster.listen(1)?];
    let cut_at = now_ms();
    cluster.hosts.kill(first.primary)?;
    cluster.wait_writing(&[0, 1])?;
    println!(
        "no commit for {} ms after the loss of the primary's host",
        cluster.writer.longest_pause(cut_at)
    );
    for listener in listeners {
        cluster.wait("an idle connection to be broken", || listener.is_finished().then_some(()))?;
        assert_eq!(listener.join().expect("no panic"), Some(()));
    }
    cluster.check_rows()?;

    // Both the base backup and this time lie in the archive of the lost host, and the fork follows it at once.
    let second = cluster.wait_safe()?;
    assert_eq!((second.primary, second.standby, second.epoch), (first.standby, first.third(), 2));
    cluster.wait_archived()?;
    let resumed_at = cluster.writer.first_written(0, cut_at + 1000).expect("it has written");
    assert_eq!(cluster.restorable()?.len(), 1, "the archive has no gap");
    cluster.check_restore(resumed_at + 50)?;

    let switched_at = now_ms();
    assert_contains(&cluster.guarded(&["db", "promote"])?.executed()?.stderr, &["serves on"]);
    cluster.wait_writing(&[0, 1])?;
    println!("no commit for {} ms in the switchover", cluster.writer.longest_pause(switched_at));

    let messages = receiver.messages();
    assert_eq!(messages.len(), 1, "a switchover is no alert: {messages:?}");
    assert_contains(&messages[0].to_string(), &["shop/prod: the database db has failed over from h2 to h"]);
    cluster.check_rows()
}

#[test]
#[ignore = "a long run"]
fn database_in_a_microvm_survives_its_host() -> Outcome {
    let manifest = manifest(18, &format!("{AUTOMATIC}\nruntime = 'microvm'"));
    let mut cluster = PairCluster::with_hosts(&manifest, |hosts| {
        (0..hosts.count()).for_each(|host| hosts.allow_microvms(host));
    })?;
    let roles = cluster.wait_safe()?;

    cluster.hosts.kill(roles.primary)?;
    cluster.wait_writing(&[roles.standby, roles.third()])?;
    cluster.check_rows()?;
    assert_eq!(cluster.wait_safe()?.primary, roles.standby);
    Ok(())
}

#[test]
fn one_server_cannot_have_a_standby() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    let refused = cluster.hosts.apply(&(without_backups(18) + AUTOMATIC), &[])?;
    assert_refused(&refused, &["cannot have a standby", "three of them are voting servers"]);
    Ok(())
}

#[test]
fn primary_goes_on_alone_and_is_not_replaced_by_a_stale_standby() -> Outcome {
    let mut cluster = PairCluster::start(AUTOMATIC)?;
    let roles = cluster.wait_safe()?;

    let cut_at = now_ms();
    cluster.hosts.cut_between(roles.primary, roles.standby, Traffic::Overlay, Direction::Both);
    cluster.wait_unsafe("may lack commits")?;
    cluster.wait_writing(&[roles.primary, roles.third()])?;
    println!("no commit for {} ms after the loss of the standby", cluster.writer.longest_pause(cut_at));
    assert_contains(&cluster.hosts.cli(&["status"])?.stdout, &["would not survive the loss of its host"]);

    // The incident of the broken link may include it.
    cluster.wait("the incident", || {
        let mut shown = ["1", "2"].into_iter().flat_map(|number| cluster.run(&["incidents", "show", number]));
        shown.find(|incident| incident.contains("would not survive the loss of its host"))
    })?;

    cluster.hosts.kill(roles.primary)?;
    cluster.wait_state("shop", "db", "node_lost")?;
    assert_refused(
        &cluster.hosts.cli(&["db", "promote", "--explain"])?,
        &["cannot fail over safely", "may lack commits"],
    );
    assert_contains(&cluster.hosts.cli(&["status"])?.stdout, &["holdfast db restore"]);

    cluster.hosts.heal();
    cluster.hosts.start(roles.primary)?;
    cluster.wait_writing(&[0, 1, 2])?;
    assert_eq!(cluster.wait_safe()?.epoch, 1);
    cluster.check_rows()
}

#[test]
fn manual_standby_waits_for_a_person_and_the_old_primary_acknowledges_nothing() -> Outcome {
    let cluster = PairCluster::start("standby = 'manual'")?;
    let roles = cluster.wait_safe()?;

    // The old primary goes on running, with a client on its own host.
    cluster.hosts.cut(roles.primary, Traffic::All, Direction::Both);
    cluster.wait("the advice", || {
        cluster.hosts.cli(&["status"]).ok().filter(|it| it.stdout.contains("holdfast db promote db"))
    })?;
    let cut_at = now_ms();
    cluster.wait_state("shop", "db", "node_lost")?;
    assert_eq!(cluster.pair().expect("a pair").1.epoch, 1);

    cluster.guarded(&["db", "promote", "db"])?.executed()?;
    cluster.wait_writing(&[roles.standby, roles.third()])?;

    // It also reaches its former standby again, and still has its old plan.
    cluster.hosts.heal();
    cluster.hosts.cut(roles.primary, Traffic::Control, Direction::Both);
    pause("the old primary to reach the others", Duration::from_secs(5))?;
    if cluster.instance(roles.primary, "db").is_some() {
        assert_eq!(cluster.writer.first_written(roles.primary, cut_at), None);
    }

    cluster.hosts.heal();
    cluster.wait_writing(&[0, 1, 2])?;
    assert_contains(&cluster.hosts.cli(&["status"])?.stdout, &["The former primary of db is kept on h2"]);
    cluster.check_rows()
}

#[test]
fn pair_serves_without_a_control_plane_also_after_a_power_cut() -> Outcome {
    let mut cluster = PairCluster::start(AUTOMATIC)?;
    let roles = cluster.wait_safe()?;
    cluster.hosts.kill_all()?;
    for host in [roles.primary, roles.standby] {
        cluster.hosts.start(host)?;
    }

    // The two servers are a majority, so they are kept apart.
    for host in [roles.primary, roles.standby] {
        cluster.hosts.host(host).nft("add rule inet cut in tcp dport { 7070, 7071 } drop");
        cluster.hosts.kill_role(host, "server")?;
    }
    cluster.wait_writing(&[roles.primary, roles.standby])?;

    cluster.hosts.heal();
    cluster.hosts.start(roles.third())?;
    cluster.wait_writing(&[0, 1, 2])?;
    assert_eq!(cluster.wait_safe()?, roles);
    cluster.check_rows()
}

#[test]
fn standby_that_is_removed_while_the_primary_is_lost_can_still_take_over() -> Outcome {
    let mut cluster = PairCluster::start("standby = 'manual'")?;
    let roles = cluster.wait_safe()?;
    cluster.hosts.kill(roles.primary)?;
    cluster.wait_state("shop", "db", "node_lost")?;

    let deletion = cluster.hosts.cli(&["apps", "delete", "shop", "--explain"])?.stdout;
    assert_contains(&deletion, &["it may be the only copy of the last commits", "lose vol_"]);

    let applied = cluster.hosts.apply(&manifest(18, ""), &["--no-wait"])?.executed()?;
    assert_contains(&(applied.stdout + &applied.stderr), &["no longer survives the loss of its host"]);
    cluster.wait("the advice", || {
        cluster.hosts.cli(&["status"]).ok().filter(|it| it.stdout.contains("holdfast db promote db"))
    })?;

    // The manifest no longer declares the standby, and it still counts.
    cluster.run(&["quotas", "set", "--app", "shop", "--memory", "2000Mi", "--volume-space", "10Gi"])?;
    assert_contains(&cluster.run(&["quotas", "--app", "shop"])?, &["1120Mi of 2000Mi", "2Gi of 10Gi"]);

    cluster.guarded(&["db", "promote", "db"])?.executed()?;
    cluster.wait_writing(&[roles.standby, roles.third()])?;
    cluster.check_rows()
}

#[test]
fn stopped_database_that_loses_its_primary_is_advised_to_start() -> Outcome {
    let mut cluster = PairCluster::start(AUTOMATIC)?;
    let roles = cluster.wait_safe()?;
    cluster.run(&["stop"])?;
    cluster.wait_unsafe("is not running")?;
    cluster.hosts.kill(roles.primary)?;

    let advises_start = |text: &String| text.contains("can take over when it runs: holdfast start");
    cluster.wait("the advice", || cluster.run(&["db"]).ok().filter(advises_start))?;
    cluster.run(&["start", "--no-wait"])?;
    cluster.wait_writing(&[roles.standby, roles.third()])?;
    cluster.check_rows()
}
