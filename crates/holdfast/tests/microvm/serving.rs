//! A microVM among containers, and a node that cannot run one.

use super::{Fixture, httpd, in_microvm, is_guest};
use crate::support::{CliExt as _, eventually, wait_until};
use holdfast_testkit::{
    Outcome, Platform,
    microvm::{is_emulated, qemu_of},
    net::{Host, Net},
    oci::{Fake, FaultyResponse},
};

const HEALTH: &str =
    "health = { type = 'http', path = '/index.html', interval = '1s', timeout = '30s', grace = '2m' }";

#[test]
fn guest_serves_and_is_isolated_like_a_container() -> Outcome {
    let net = Net::new(2)?;
    let host = net.host(0);
    let outside = net.host(1);
    host.shell(&format!("ip route add default via {}", outside.address()))?;
    host.inside(|| {
        let fixture = Fixture::start(Platform::allow_microvms);
        fixture.apply("blog", &httpd("web", "[::]")).success();
        deploy_with_task(&fixture);
        fixture.wait_file("/index.html", "hello\n");
        fixture.sh(&is_guest()).success();
        let stat = |process| fixture.exec("shop", process, "id; stat -c '%a %u %g %Y' /index.html").success();
        assert_eq!(stat("web").stdout, stat("peer").stdout);
        assert_connections(&fixture, host, outside);
        fixture.assert_health_is_checked();
        assert_reported(&fixture);
    });
    Ok(())
}

/// The task needs names and the network from its first instant, and keeps to its sandbox.
fn deploy_with_task(fixture: &Fixture) {
    let web = in_microvm(&fixture.web());
    let peer = httpd("peer", "[::]");
    let is_guest = is_guest();
    let manifest = format!(
        "{web}{HEALTH}
        {peer}
        [tasks.migrate]
        runtime = 'microvm'
        memory = '32Mi'
        when = 'deploy'
        depends_on = ['peer']
        sandbox = {{ read_only = true, capabilities = [] }}
        command = ['sh', '-c', '{is_guest} && ! touch /file && grep -q CapBnd..0*$ /proc/self/status && wget -qO- http://peer:8080/index.html']"
    );
    let applied = fixture.apply("shop", &manifest).success().combined();
    assert!(applied.contains("sandbox.capabilities = []"), "{applied}");
    let runs = fixture.platform.json(&["tasks", "runs", "migrate"]);
    assert!(runs[0]["state"] == "succeeded" && runs[1].is_null(), "{runs}");
    let id = runs[0]["id"].as_str().expect("an id");
    wait_until("its output", || fixture.platform.run(&["tasks", "logs", id]).stdout.contains("hello"));
}

fn assert_connections(fixture: &Fixture, host: &Host, outside: &Host) {
    let [(_own, own), (_remote, remote)] = [host, outside].map(|machine| {
        let address = machine.address().to_string();
        let server =
            machine.inside(|| Fake::start_at(&address, None, |_| FaultyResponse::Bytes("hello\n".into())));
        let address = format!("{address}:{}", server.port);
        (server, address)
    });
    let [guest, peer, stranger] = [("shop", "web"), ("shop", "peer"), ("blog", "web")];
    let ipv6 = |(app, process): (&str, &str)| {
        format!("[{}]:8080", fixture.row(app, process)["address"].as_str().expect("an address"))
    };
    let ipv4 = |(app, process): (&str, &str)| {
        format!("{}:8080", fixture.exec(app, process, "hostname -i").success().stdout.trim())
    };
    let get = |(app, process): (&str, &str), address: &str| {
        fixture.exec(app, process, &format!("wget -qO- 'http://{address}/index.html'"))
    };
    for (from, to) in [
        (peer, "web:8080".to_owned()),
        (peer, ipv6(guest)),
        (peer, ipv4(guest)),
        (guest, "peer:8080".to_owned()),
        (guest, ipv6(peer)),
        (guest, ipv4(peer)),
        (guest, "localhost:8080".to_owned()),
        (guest, remote),
    ] {
        let output = get(from, &to);
        assert_eq!(output.stdout, "hello\n", "from {from:?} to {to}: {output:?}");
    }
    for (from, to) in [
        (stranger, ipv6(guest)),
        (stranger, ipv4(guest)),
        (guest, ipv6(stranger)),
        (guest, ipv4(stranger)),
        (guest, own),
    ] {
        let output = get(from, &to);
        assert!(output.stderr.contains("can't connect"), "from {from:?} to {to}: {output:?}");
    }
}

fn assert_reported(fixture: &Fixture) {
    let row = eventually("the usage of the guest", || {
        let row = fixture.row("shop", "web");
        let figures = ["memory_bytes", "cpu_ms", "received_bytes", "sent_bytes"];
        figures.iter().all(|name| row["usage"][*name].as_u64() > Some(0)).then_some(row)
    });
    assert!(row["usage"]["memory_bytes"].as_u64() <= row["usage"]["memory_limit_bytes"].as_u64(), "{row}");
    assert!(row["is_microvm"] == true && row["restarts"] == 0, "{row}");
    assert!(qemu_of(row["id"].as_str().expect("an id")).is_some());
    let status = fixture.platform.cli(&["status"]).expect("holdfast starts");
    status.stdout_has(&["microvm +"]);
    assert_eq!(status.stdout.contains("emulated"), is_emulated(), "{status:?}");
    fixture.platform.run(&["nodes", "list", "--wide"]).stdout_has(&[if is_emulated() {
        "emulated"
    } else {
        "kvm"
    }]);
}

#[test]
fn container_serves_on_if_no_node_can_run_its_successor() {
    let fixture = Fixture::start(|platform| platform.run_agent_with(&["--microvm-dir", "/nonexistent"]));
    fixture.apply("shop", &fixture.web()).success();
    fixture.wait_file("/index.html", "hello\n");
    let before = fixture.platform.running()[0].main();
    wait_until("the node to know", || {
        fixture.platform.json(&["nodes", "list"]).to_string().contains("unavailable")
    });
    let failed = fixture.apply("shop", &format!("deploy.deadline = '3s'\n{}", in_microvm(&fixture.web())));
    assert!(failed.code != 0 && failed.combined().contains("cannot run microVMs"), "{failed:?}");
    fixture.wait_file("/index.html", "hello\n");
    assert!(before.runs() && fixture.platform.running().len() == 1);
}
