//! One edge of two fails: row E1 of the failure model.

use crate::hosts::scene::{Scene, assert_none_failed};
use crate::runbooks::page::Page;
use holdfast_testkit::{Outcome, Traffic, net::Way};

#[test]
fn fm_e1_other_edges_and_deploys_go_on_without_one_edge() {
    lose_an_edge(&mut Page::read("edge-down")).expect("all steps");
}

fn lose_an_edge(page: &mut Page) -> Outcome {
    let mut scene = Scene::new("6s")?;
    scene.hosts.add_flags(1, &["--roles", "edge"]);
    scene.serve()?;
    let data = scene.hosts.data(1).display().to_string();
    let url = scene.hosts.url();
    let words = [("NODE", "h1"), ("DATA", data.as_str()), ("SERVER", url.as_str())];
    scene.hosts.wait("its address in the records", || {
        page.says("dns", &scene.hosts, &words).contains("A 10.77.0.2").then_some(())
    })?;

    scene.hosts.kill(1)?;
    scene.wait_state(1, "offline")?;
    assert!(page.says("look", &scene.hosts, &words).contains("demo.example"));
    let records = page.says("dns", &scene.hosts, &words);
    assert!(records.contains("A 10.77.0.1") && !records.contains("A 10.77.0.2"), "{records}");

    // It has its routes and its tunnel from its disk.
    scene.hosts.cut(1, Traffic::Control, Way::Both);
    page.walk("start", &scene.hosts, &words);
    scene.hosts.start(1)?;
    scene.wait_answers_from(1, &scene.ready_on(&[0, 2])?)?;
    scene.hosts.heal();
    scene.wait_state(1, "active")?;

    // A deploy does not wait for an edge that is cut off, which catches up afterwards.
    for (way, version) in [(Way::In, "v2"), (Way::Out, "v1"), (Way::Both, "v2")] {
        scene.hosts.cut(1, Traffic::All, way);
        scene.wait_state(1, "offline")?;
        scene.hosts.apply(&scene.manifest(version, ""), &[])?.executed()?;
        scene.hosts.heal();
        scene.wait_full_strength(&[0, 2])?;
    }
    for step in ["drain", "activate", "over"] {
        page.walk(step, &scene.hosts, &words);
    }
    scene.load(0).settle()?;
    assert_none_failed(&scene.load(0).take(), "at the other edge");
    Ok(())
}
