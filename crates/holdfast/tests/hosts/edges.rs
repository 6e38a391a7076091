//! One edge of two fails: row E1 of the failure model.

use crate::hosts::multi_host_cluster::{MultiHostCluster, assert_none_failed};
use crate::runbooks::page::Page;
use holdfast_testkit::{Outcome, Traffic, net::Direction};

#[test]
fn fm_e1_other_edges_and_deploys_survive_edge_loss() {
    lose_an_edge(&mut Page::read("edge-down")).expect("all steps");
}

fn lose_an_edge(page: &mut Page) -> Outcome {
    let mut fixture = MultiHostCluster::new("6s")?;
    fixture.hosts.add_flags(1, &["--roles", "edge"]);
    fixture.serve()?;
    let data = fixture.hosts.data(1).display().to_string();
    let url = fixture.hosts.url();
    let vars = [("NODE", "h1"), ("DATA", data.as_str()), ("SERVER", url.as_str())];
    fixture.hosts.wait("its address in the records", || {
        page.output("dns", &fixture.hosts, &vars).contains("A 10.77.0.2").then_some(())
    })?;

    fixture.hosts.kill(1)?;
    fixture.wait_state(1, "offline")?;
    assert!(page.output("look", &fixture.hosts, &vars).contains("demo.example"));
    let records = page.output("dns", &fixture.hosts, &vars);
    assert!(records.contains("A 10.77.0.1") && !records.contains("A 10.77.0.2"), "{records}");

    // Cut off from the server, the edge restores its routes and tunnel from disk.
    fixture.hosts.cut(1, Traffic::Control, Direction::Both);
    page.run("start", &fixture.hosts, &vars);
    fixture.hosts.start(1)?;
    fixture.wait_answers_from(1, &fixture.ready_on(&[0, 2])?)?;
    fixture.hosts.heal();
    fixture.wait_state(1, "active")?;

    // A deploy does not wait for an edge that is cut off, which catches up afterwards.
    for (direction, version) in [(Direction::In, "v2"), (Direction::Out, "v1"), (Direction::Both, "v2")] {
        fixture.hosts.cut(1, Traffic::All, direction);
        fixture.wait_state(1, "offline")?;
        fixture.hosts.deploy(&fixture.manifest(version, ""))?;
        fixture.hosts.heal();
        fixture.wait_full_strength(&[0, 2])?;
    }
    for step in ["drain", "activate", "over"] {
        page.run(step, &fixture.hosts, &vars);
    }
    fixture.load(0).settle()?;
    assert_none_failed(&fixture.load(0).take(), "at the other edge");
    Ok(())
}
