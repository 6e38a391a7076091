//! Hosts that lose power: rows F1 and A+ of the failure model.

use crate::hosts::scene::{Scene, assert_none_failed};
use crate::runbooks::page::Page;
use holdfast_testkit::{Hosts, Outcome, Site, Traffic, net::Way};

#[test]
fn fm_f1_a_dead_host_is_replaced_and_does_no_harm_when_it_returns() {
    lose_a_host(&mut Page::read("host-lost")).expect("all steps");
}

fn lose_a_host(page: &mut Page) -> Outcome {
    let mut scene = Scene::serving("6s")?;
    let words = [("NODE", "h2"), ("APP", "demo")];
    scene.deploy_unique(2)?;
    let before = scene.hosts.instances("demo")?;
    let old = scene.ready_on(&[2])?.pop_first().expect("each host has an instance");
    assert_none_failed(&scene.take()?, "before the loss");

    scene.hosts.kill(2)?;
    scene.wait_full_strength(&[0, 1])?;
    scene.take()?;
    let addresses: Vec<_> = before.iter().map(|row| &row["address"]).collect();
    let mut new = scene.hosts.instances("demo")?;
    new.retain(|row| before.iter().all(|old| old["id"] != row["id"]));
    assert!(new.len() == 1 && !addresses.contains(&&new[0]["address"]), "{new:?}");
    assert!(page.says("look", &scene.hosts, &words).contains("offline"));
    page.walk("over", &scene.hosts, &words);

    assert_eq!(scene.hosts_of("cron"), [0; 0], "a unique process waits for the confirmation");
    page.walk("confirm", &scene.hosts, &words);
    scene.hosts.wait("the unique process to run elsewhere", || scene.hosts_of("cron").pop())?;

    // The worst return: it starts its stored plan, the edges reach it, and no server corrects it.
    scene.hosts.cut(2, Traffic::Control, Way::Both);
    scene.hosts.start(2)?;
    let address = before.iter().find(|row| row["id"] == old).and_then(|row| row["address"].as_str());
    let address = format!("[{}]:8080", address.expect("an address"));
    scene.hosts.wait("its old instance to answer an edge's host", || {
        scene
            .hosts
            .host(0)
            .inside(|| holdfast_testkit::get_plain(&address, "/", std::time::Duration::from_secs(1)))
            .ok()
    })?;
    Site::EDGES.into_iter().try_for_each(|edge| scene.wait_steady(edge, 60))?;

    // The usual return, still with its old plan: the server answers, though not at the first attempt.
    scene.hosts.kill(2)?;
    scene.hosts.heal();
    let source = scene.hosts.host(2).address();
    let first = "tcp flags syn limit rate 1/hour burst 8 packets";
    scene.hosts.host(0).nft(&format!("add rule inet cut in ip saddr {source} {first} reject with tcp reset"));
    scene.hosts.start(2)?;
    scene.hosts.wait("its old instances to be removed", || {
        let node = scene.hosts.node(2).ok()?;
        (node["state"] == "active" && node["instances"].is_null()).then_some(())
    })?;
    let metrics = scene
        .hosts
        .host(2)
        .inside(|| holdfast_testkit::get_plain("127.0.0.1:7073", "/metrics", Hosts::SOON))?;
    let metrics = String::from_utf8_lossy(&metrics.body).into_owned();
    // An agent that acts on its stored plan first counts the instances as crashed, then starts them.
    for counter in ["holdfast_agent_crashes_total 0", "holdfast_agent_starts_total 0"] {
        assert!(metrics.lines().any(|line| line == counter), "it ran its old plan: {metrics}");
    }
    let tally = scene.take()?;
    assert_none_failed(&tally, "after the replacement");
    assert_eq!(tally.answers_from(&old), 0, "an instance that was replaced got requests");

    for step in ["drain", "activate", "disable", "remove", "over"] {
        page.walk(step, &scene.hosts, &words);
    }
    assert!(scene.hosts.node(2).is_err() && scene.hosts.node(1).is_ok());
    assert_none_failed(&scene.take()?, "the removal");
    Ok(())
}

#[test]
fn fm_a2_hosts_find_each_other_after_a_power_cut_without_a_server() -> Outcome {
    let mut scene = Scene::serving("10s")?;
    scene.deploy_unique(2)?;
    let (all, without_server) = (scene.ready_on(&[0, 1, 2])?, scene.ready_on(&[1, 2])?);
    scene.hosts.kill_all()?;
    assert!((0..3).all(|at| scene.hosts.running(at).is_empty()));

    [2, 1].into_iter().try_for_each(|at| scene.hosts.start(at))?;
    scene.wait_answers_from(1, &without_server)?;
    scene.wait_steady(1, 60)?;
    scene.hosts.wait("the unique process", || (scene.hosts_of("cron") == [2]).then_some(()))?;

    scene.hosts.start(0)?;
    assert_eq!(scene.wait_full_strength(&[0, 1, 2])?, all, "nothing is replaced");
    assert_eq!(scene.hosts_of("cron"), [2]);
    scene.wait_linked()
}

#[test]
fn fm_f1_a_host_that_only_hears_or_only_speaks_is_replaced() -> Outcome {
    let scene = Scene::serving("6s")?;
    for way in [Way::In, Way::Out] {
        let old = scene.ready_on(&[2])?.pop_first().expect("each host has an instance");
        scene.hosts.cut(2, Traffic::All, way);
        scene.wait_full_strength(&[0, 1])?;
        scene.take()?;
        assert_eq!(scene.hosts.running(2).len(), 1, "its instance runs on behind the cut");
        scene.hosts.heal();
        scene.wait_empty(2)?;
        scene.wait_state(2, "active")?;
        let tally = scene.take()?;
        assert_none_failed(&tally, &format!("after the cut {way:?}"));
        assert_eq!(tally.answers_from(&old), 0, "an instance that was replaced got requests");
        if way == Way::In {
            scene.wait_linked()?;
            scene.hosts.cli(&["restart", "--app", "demo"])?.executed()?;
            scene.wait_spread()?;
        }
    }
    Ok(())
}
