//! Edges while hosts come and go. The loss of one is row E1 of the failure model.

use crate::apps::large_tempdir;
use crate::hosts::multi_host_cluster::{MultiHostCluster, assert_none_failed};
use crate::runbooks::page::Page;
use holdfast_testkit::{Hosts, Outcome, Traffic, build_busybox, net::Direction, program};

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

#[test]
fn first_instance_of_a_new_host_stays_out_of_closed_routes() -> Outcome {
    let dir = large_tempdir();
    let mut hosts = Hosts::new(&program(), dir.path(), 2)?;
    let image = build_busybox(&hosts.dir().join("image"))?;
    hosts.add_flags(1, &["--label", "age=new"]);
    hosts.start(0)?;
    hosts.wait_ready(0)?;
    hosts.deploy(&format!(
        r#"schema = 1
        app = "admin"
        image.ref = "{image}"
        deploy.stable = "200ms"
        routes = [
            {{ process = "web", port = "http", mode = "tcp", listen = 10080, allow_from = ["10.77.0.0/24"] }},
            {{ process = "web", port = "http", mode = "tcp", listen = 10081 }},
        ]
        [processes.web]
        memory = "32Mi"
        command = ["httpd", "-f", "-p", "8080", "-h", "/"]
        ports = [{{ name = "http", port = 8080 }}]"#
    ))?;
    assert_eq!(hosts.get(&hosts.target(0, 10080), "/")?.status, 200);

    let get = format!("wget -qO- http://{}", hosts.host(0).address());
    let waiting = format!(
        r#"schema = 1
        app = "visitor"
        image.ref = "{image}"
        [processes.worker]
        memory = "32Mi"
        command = ["sh", "-c", "echo closed=$({get}:10080) open=$({get}:10081); exec sleep 600"]
        placement.require.age = "new""#
    );
    hosts.apply(&waiting, &["--no-wait"])?.executed()?;
    hosts.start(1)?;
    let logs = hosts.wait("the first requests of the instance", || {
        Some(hosts.run(&["logs", "--app", "visitor"]).ok()?.stdout).filter(|logs| logs.contains("open="))
    })?;
    assert!(logs.contains("closed= open=hello"), "{logs}");
    Ok(())
}
