//! One-way and two-way partitions: rows D, H1 and H2 of the failure model.

use crate::hosts::{
    instances::{AAAA, Instance},
    multi_host_cluster::{MultiHostCluster, assert_none_failed},
};
use crate::runbooks::page::Page;
use holdfast_testkit::{Outcome, Site, Traffic, net::Direction};
use std::{collections::BTreeSet, net::IpAddr};

#[test]
fn fm_d_partitioned_scheduler_reschedules_nothing() -> Outcome {
    let fixture = MultiHostCluster::serving("8s")?;
    let all = fixture.ready_on(&[0, 1, 2])?;
    for direction in [Direction::In, Direction::Out, Direction::Both] {
        fixture.hosts.cut(0, Traffic::Control, direction);
        [1, 2].into_iter().try_for_each(|index| fixture.wait_state(index, "offline"))?;
        let hosts = &fixture.hosts;
        let note = "2 of 3 nodes are silent at once";
        hosts.wait(note, || hosts.cli(&["nodes"]).ok()?.stderr.contains(note).then_some(()))?;
        fixture.wait_full_strength(&[0, 1, 2])?;
        fixture.hosts.heal();
        [1, 2].into_iter().try_for_each(|index| fixture.wait_state(index, "active"))?;
        assert_eq!(fixture.hosts.instances("demo")?.len(), Site::REPLICAS, "cut {direction:?}");
        assert_eq!(fixture.ready_on(&[0, 1, 2])?, all, "cut {direction:?}");
    }
    assert_none_failed(&fixture.take()?, "the cuts");
    Ok(())
}

#[test]
fn fm_h1_host_serves_during_control_plane_partition() -> Outcome {
    let fixture = MultiHostCluster::serving("6s")?;
    fixture.deploy_unique(1)?;

    // With capacity elsewhere, the instance is replaced. Its host's edge learns that only after healing.
    let old = fixture.ready_on(&[1])?;
    fixture.hosts.cut(1, Traffic::Control, Direction::Both);
    let replaced = fixture.hosts.wait("a replacement", || {
        fixture.ready_on(&[0, 2]).ok().filter(|ready| ready.len() == Site::REPLICAS)
    })?;
    fixture.wait_answers_from(0, &replaced)?;
    fixture.wait_answers_from(1, &old)?;
    fixture.hosts.heal();
    fixture.wait_full_strength(&[0, 2])?;
    fixture.hosts.wait("the old instance to stop", || (fixture.hosts_of("demo") == [0, 2]).then_some(()))?;
    assert_none_failed(&fixture.take()?, "cut both ways");

    // Without capacity elsewhere, the instance stays in the routes of all edges.
    fixture.hosts.deploy(&fixture.manifest("v2", "placement.one_per_host = true\n"))?;
    fixture.wait_spread()?;
    let own = fixture.ready_on(&[1])?;
    let running = fixture.hosts.running(1);
    for direction in [Direction::In, Direction::Out] {
        fixture.hosts.cut(1, Traffic::Control, direction);
        fixture.wait_state(1, "offline")?;
        Site::EDGES.into_iter().try_for_each(|edge| fixture.wait_answers_from(edge, &own))?;
        assert_eq!(fixture.hosts_of("cron"), [1], "a unique process is neither stopped nor started again");
        fixture.hosts.heal();
        fixture.wait_state(1, "active")?;
        assert_none_failed(&fixture.take()?, &format!("cut {direction:?}"));
    }
    assert_eq!(fixture.hosts.running(1), running, "nothing was restarted");
    Ok(())
}

#[test]
fn fm_h2_edges_avoid_unreachable_hosts() {
    cut_the_overlay(&mut Page::read("overlay-partition")).expect("all steps");
}

fn cut_the_overlay(page: &mut Page) -> Outcome {
    // The lease never expires, so the edges must avoid the host on their own.
    let fixture = MultiHostCluster::serving("1h")?;
    let vars = [("NODE", "h2")];
    let all = fixture.ready_on(&[0, 1, 2])?;
    let reachable = fixture.ready_on(&[0, 1])?;
    let behind = fixture.ready_on(&[2])?.pop_first().expect("each host has an instance");
    let instances =
        (0..3).map(|index| Instance::find(&fixture.hosts, "demo", index)).collect::<Outcome<Vec<_>>>()?;
    let wait_named = |hosts: usize| {
        let wanted: BTreeSet<IpAddr> = instances[..hosts].iter().map(|one| one.address.into()).collect();
        fixture.hosts.wait(&format!("the internal name to lead to {wanted:?}"), || {
            (instances[0].resolve("all.web.internal", AAAA) == wanted).then_some(())
        })
    };
    for direction in [Direction::In, Direction::Out, Direction::Both] {
        wait_named(3)?;
        fixture.hosts.cut(2, Traffic::Overlay, direction);
        Site::EDGES.into_iter().try_for_each(|edge| fixture.wait_steady(edge, 30))?;
        fixture.take()?;
        Site::EDGES.into_iter().try_for_each(|edge| fixture.wait_answers_from(edge, &reachable))?;
        let tally = fixture.take()?;
        assert_none_failed(&tally, &format!("cut {direction:?}"));
        assert_eq!(tally.answers_from(&behind), 0, "the cut has no effect");
        wait_named(2)?;
        let service = instances[0].resolve("web", AAAA).pop_first().expect("a service address");
        let answers = || (0..30).all(|_| instances[0].get(service).is_ok());
        fixture.hosts.wait("the service address to avoid the host", || answers().then_some(()))?;
        if direction == Direction::Both {
            fixture.hosts.wait("the cause to be named", || {
                page.output("look", &fixture.hosts, &vars).contains("UDP").then_some(())
            })?;
            assert!(page.output("host", &fixture.hosts, &vars).contains("51820"));
            fixture.hosts.wait("the status of the app to name the link", || {
                let status = fixture.hosts.cli(&["status", "--app", "demo", "--json"]).ok()?.json().ok()?;
                let link = serde_json::json!({ "kind": "link_down", "nodes": ["h0", "h2"] });
                let is_named =
                    status["verdict"]["lines"].as_array()?.iter().any(|line| line["fault"] == link);
                (status["verdict"]["health"] == "degraded" && is_named).then_some(())
            })?;
        }
        fixture.hosts.heal();
        assert_eq!(fixture.wait_full_strength(&[0, 1, 2])?, all, "nothing is replaced");
    }

    // The link stays down, so the operator moves the instances.
    fixture.hosts.cut(2, Traffic::Overlay, Direction::Both);
    page.run("drain", &fixture.hosts, &vars);
    fixture.wait_full_strength(&[0, 1])?;
    fixture.hosts.heal();
    fixture.wait_linked()?;
    page.run("over", &fixture.hosts, &vars);
    Ok(())
}
