//! Links that are cut, in one direction and in both: rows D, H1 and H2 of the failure model.

use crate::hosts::{
    instances::{AAAA, Instance},
    scene::{Scene, assert_none_failed},
};
use crate::runbooks::page::Page;
use holdfast_testkit::{Outcome, Site, Traffic, net::Way};
use std::{collections::BTreeSet, net::IpAddr};

#[test]
fn fm_d_a_scheduler_that_is_cut_off_from_most_hosts_moves_nothing() -> Outcome {
    let scene = Scene::serving("8s")?;
    let all = scene.ready_on(&[0, 1, 2])?;
    for way in [Way::In, Way::Out, Way::Both] {
        scene.hosts.cut(0, Traffic::Control, way);
        [1, 2].into_iter().try_for_each(|at| scene.wait_state(at, "offline"))?;
        scene.hosts.wait("the suspicion", || {
            scene.hosts.cli(&["nodes"]).ok()?.stderr.contains("2 of 3 nodes are silent at once").then_some(())
        })?;
        scene.wait_full_strength(&[0, 1, 2])?;
        scene.hosts.heal();
        [1, 2].into_iter().try_for_each(|at| scene.wait_state(at, "active"))?;
        assert_eq!(scene.hosts.instances("demo")?.len(), Site::REPLICAS, "cut {way:?}");
        assert_eq!(scene.ready_on(&[0, 1, 2])?, all, "cut {way:?}");
    }
    assert_none_failed(&scene.take()?, "the cuts");
    Ok(())
}

#[test]
fn fm_h1_a_host_that_is_cut_off_from_the_control_plane_goes_on_serving() -> Outcome {
    let scene = Scene::serving("6s")?;
    scene.deploy_unique(1)?;

    // With room elsewhere its instance is replaced. Its own edge does not learn that until the link is back.
    let old = scene.ready_on(&[1])?;
    scene.hosts.cut(1, Traffic::Control, Way::Both);
    let replaced = scene.hosts.wait("a replacement", || {
        scene.ready_on(&[0, 2]).ok().filter(|ready| ready.len() == Site::REPLICAS)
    })?;
    scene.wait_answers_from(0, &replaced)?;
    scene.wait_answers_from(1, &old)?;
    scene.hosts.heal();
    scene.wait_full_strength(&[0, 2])?;
    scene.hosts.wait("the old instance to stop", || (scene.hosts_of("demo") == [0, 2]).then_some(()))?;
    assert_none_failed(&scene.take()?, "cut both ways");

    // Without room it stays in the routes of all edges.
    scene.hosts.apply(&scene.manifest("v2", "placement.one_per_host = true\n"), &[])?.executed()?;
    scene.wait_spread()?;
    let (own, running) = (scene.ready_on(&[1])?, scene.hosts.running(1));
    for way in [Way::In, Way::Out] {
        scene.hosts.cut(1, Traffic::Control, way);
        scene.wait_state(1, "offline")?;
        Site::EDGES.into_iter().try_for_each(|edge| scene.wait_answers_from(edge, &own))?;
        assert_eq!(scene.hosts_of("cron"), [1], "a unique process is neither stopped nor started again");
        scene.hosts.heal();
        scene.wait_state(1, "active")?;
        assert_none_failed(&scene.take()?, &format!("cut {way:?}"));
    }
    assert_eq!(scene.hosts.running(1), running, "nothing was restarted");
    Ok(())
}

#[test]
fn fm_h2_edges_avoid_hosts_that_they_cannot_reach() {
    cut_the_overlay(&mut Page::read("overlay-partition")).expect("all steps");
}

fn cut_the_overlay(page: &mut Page) -> Outcome {
    // The lease never ends, so whatever helps here is done by the edges alone.
    let scene = Scene::serving("1h")?;
    let words = [("NODE", "h2")];
    let (all, reachable) = (scene.ready_on(&[0, 1, 2])?, scene.ready_on(&[0, 1])?);
    let behind = scene.ready_on(&[2])?.pop_first().expect("each host has an instance");
    let instances = (0..3).map(|at| Instance::find(&scene.hosts, "demo", at)).collect::<Outcome<Vec<_>>>()?;
    let wait_named = |hosts: usize| {
        let wanted: BTreeSet<IpAddr> = instances[..hosts].iter().map(|one| one.address.into()).collect();
        scene.hosts.wait(&format!("the internal name to lead to {wanted:?}"), || {
            (instances[0].resolve("web.internal", AAAA) == wanted).then_some(())
        })
    };
    for way in [Way::In, Way::Out, Way::Both] {
        wait_named(3)?;
        scene.hosts.cut(2, Traffic::Overlay, way);
        Site::EDGES.into_iter().try_for_each(|edge| scene.wait_steady(edge, 30))?;
        scene.take()?;
        Site::EDGES.into_iter().try_for_each(|edge| scene.wait_answers_from(edge, &reachable))?;
        let tally = scene.take()?;
        assert_none_failed(&tally, &format!("cut {way:?}"));
        assert_eq!(tally.answers_from(&behind), 0, "the cut has no effect");
        wait_named(2)?;
        if way == Way::Both {
            scene.hosts.wait("the cause to be named", || {
                page.says("look", &scene.hosts, &words).contains("UDP").then_some(())
            })?;
            assert!(page.says("host", &scene.hosts, &words).contains("51820"));
            scene.hosts.wait("the status of the app to name the link", || {
                let notes = scene.hosts.cli(&["status", "--app", "demo"]).ok()?.stderr;
                notes
                    .lines()
                    .any(|note| note.starts_with("note: h0: ") && note.contains(" h2 "))
                    .then_some(())
            })?;
        }
        scene.hosts.heal();
        assert_eq!(scene.wait_full_strength(&[0, 1, 2])?, all, "nothing is replaced");
    }

    // The link stays down, so the operator moves the instances.
    scene.hosts.cut(2, Traffic::Overlay, Way::Both);
    page.walk("drain", &scene.hosts, &words);
    scene.wait_full_strength(&[0, 1])?;
    scene.hosts.heal();
    scene.wait_linked()?;
    page.walk("over", &scene.hosts, &words);
    Ok(())
}
