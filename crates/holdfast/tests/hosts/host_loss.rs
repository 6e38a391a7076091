//! Hosts that lose power: rows F1 and A+ of the failure model.

use crate::hosts::multi_host_cluster::{MultiHostCluster, assert_none_failed};
use crate::runbooks::page::Page;
use holdfast_testkit::{Hosts, Outcome, Site, Traffic, get_plain, net::Direction};
use std::time::Duration;

#[test]
fn fm_f1_dead_host_is_replaced_and_rejoins_safely() {
    lose_a_host(&mut Page::read("host-lost")).expect("all steps");
}

fn lose_a_host(page: &mut Page) -> Outcome {
    let mut fixture = MultiHostCluster::serving("6s")?;
    let vars = [("NODE", "h2"), ("APP", "demo")];
    fixture.deploy_unique(2)?;
    let before = fixture.hosts.instances("demo")?;
    let old = fixture.ready_on(&[2])?.pop_first().expect("each host has an instance");
    assert_none_failed(&fixture.take()?, "before the loss");

    fixture.hosts.kill(2)?;
    fixture.wait_full_strength(&[0, 1])?;
    fixture.take()?;
    let addresses: Vec<_> = before.iter().map(|row| &row["address"]).collect();
    let mut new = fixture.hosts.instances("demo")?;
    new.retain(|row| before.iter().all(|old| old["id"] != row["id"]));
    assert!(new.len() == 1 && !addresses.contains(&&new[0]["address"]), "{new:?}");
    assert!(page.output("look", &fixture.hosts, &vars).contains("offline"));
    page.run("over", &fixture.hosts, &vars);

    assert_eq!(fixture.hosts_of("cron"), [0; 0], "a unique process waits for the confirmation");
    page.run("confirm", &fixture.hosts, &vars);
    fixture.hosts.wait("the unique process to run elsewhere", || fixture.hosts_of("cron").pop())?;

    // Worst case: the host restarts its stored plan, and is reachable from the edges but not the server.
    fixture.hosts.cut(2, Traffic::Control, Direction::Both);
    fixture.hosts.start(2)?;
    let address = before.iter().find(|row| row["id"] == old).and_then(|row| row["address"].as_str());
    let address = format!("[{}]:8080", address.expect("an address"));
    fixture.hosts.wait("its old instance to answer an edge's host", || {
        fixture.hosts.host(0).inside(|| get_plain(&address, "/", Duration::from_secs(1))).ok()
    })?;
    Site::EDGES.into_iter().try_for_each(|edge| fixture.wait_steady(edge, 60))?;

    // Usual case: the host returns with its old plan, and reaches the server after a few attempts.
    fixture.hosts.kill(2)?;
    fixture.hosts.heal();
    let source = fixture.hosts.host(2).address();
    let first = "tcp flags syn limit rate 1/hour burst 8 packets";
    fixture
        .hosts
        .host(0)
        .nft(&format!("add rule inet cut in ip saddr {source} {first} reject with tcp reset"));
    fixture.hosts.start(2)?;
    fixture.hosts.wait("its old instances to be removed", || {
        let node = fixture.hosts.node(2).ok()?;
        (node["state"] == "active" && node["instances"].is_null()).then_some(())
    })?;
    let metrics = fixture.hosts.host(2).inside(|| get_plain("127.0.0.1:7073", "/metrics", Hosts::TIMEOUT))?;
    let metrics = String::from_utf8_lossy(&metrics.body).into_owned();
    // An agent that acts on its stored plan first counts the instances as crashed, then starts them.
    for counter in ["holdfast_agent_crashes_total 0", "holdfast_agent_starts_total 0"] {
        assert!(metrics.lines().any(|line| line == counter), "it ran its old plan: {metrics}");
    }
    let tally = fixture.take()?;
    assert_none_failed(&tally, "after the replacement");
    assert_eq!(tally.answers_from(&old), 0, "an instance that was replaced got requests");

    for step in ["drain", "activate", "disable", "remove", "over"] {
        page.run(step, &fixture.hosts, &vars);
    }
    assert!(fixture.hosts.node(2).is_err() && fixture.hosts.node(1).is_ok());
    assert_none_failed(&fixture.take()?, "the removal");
    Ok(())
}

#[test]
fn fm_a2_hosts_reconnect_after_power_cut_without_server() -> Outcome {
    let mut fixture = MultiHostCluster::serving("10s")?;
    fixture.deploy_unique(2)?;
    let all = fixture.ready_on(&[0, 1, 2])?;
    let without_server = fixture.ready_on(&[1, 2])?;
    fixture.hosts.kill_all()?;
    assert!((0..3).all(|index| fixture.hosts.running(index).is_empty()));

    [2, 1].into_iter().try_for_each(|index| fixture.hosts.start(index))?;
    fixture.wait_answers_from(1, &without_server)?;
    fixture.wait_steady(1, 60)?;
    fixture.hosts.wait("the unique process", || (fixture.hosts_of("cron") == [2]).then_some(()))?;

    fixture.hosts.start(0)?;
    assert_eq!(fixture.wait_full_strength(&[0, 1, 2])?, all, "nothing is replaced");
    assert_eq!(fixture.hosts_of("cron"), [2]);
    fixture.wait_linked()
}

#[test]
#[ignore = "a long run"]
fn fm_f1_host_with_one_way_partition_is_replaced() -> Outcome {
    let fixture = MultiHostCluster::serving("6s")?;
    for direction in [Direction::In, Direction::Out] {
        let old = fixture.ready_on(&[2])?.pop_first().expect("each host has an instance");
        fixture.hosts.cut(2, Traffic::All, direction);
        fixture.wait_full_strength(&[0, 1])?;
        fixture.take()?;
        assert_eq!(fixture.hosts.running(2).len(), 1, "the partitioned instance keeps running");
        fixture.hosts.heal();
        fixture.wait_empty(2)?;
        fixture.wait_state(2, "active")?;
        let tally = fixture.take()?;
        assert_none_failed(&tally, &format!("after the cut {direction:?}"));
        assert_eq!(tally.answers_from(&old), 0, "an instance that was replaced got requests");
        if direction == Direction::In {
            fixture.wait_linked()?;
            fixture.hosts.run(&["restart", "--app", "demo"])?;
            fixture.wait_spread()?;
        }
    }
    Ok(())
}
