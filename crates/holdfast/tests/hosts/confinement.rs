//! Networks, internal processes and previews, across two hosts.

use super::instances::{A, AAAA, Instance};
use crate::apps::large_tempdir;
use holdfast_testkit::{Hosts, Outcome, build_busybox, program};
use std::{net::TcpListener, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(5);

/// `proxy` and `web` are on the first host, and `db` and `cache` share a network with `web` alone.
fn manifest(image: &str) -> String {
    let process = |name: &str, host: u8, sandbox: &str| {
        format!(
            "[processes.{name}]\nmemory = '32Mi'\nstop_grace = '100ms'\nports = [8080]\nplacement.require.host = '{host}'\n\
             command = ['httpd', '-f', '-p', '8080']\nsandbox = {{ {sandbox} }}\n"
        )
    };
    [
        format!("app = 'shop'\nimage.ref = '{image}'\ndeploy.stable = '100ms'\n"),
        "environments.preview = { sleep_after = false }\n".to_owned(),
        process("proxy", 0, "networks = ['front']"),
        process("web", 0, "networks = ['front', 'back']"),
        process("cache", 0, "networks = ['back']"),
        process("db", 1, "networks = ['back'], internal = true, read_only = true, capabilities = []"),
    ]
    .concat()
}

/// Whether an instance reaches a process, by its service and by its instance, with IPv4 and IPv6.
fn reaches(from: Instance, process: &str) -> Vec<bool> {
    let names = [format!("{process}.internal"), format!("all.{process}.internal")];
    let addresses =
        names.iter().flat_map(|name| [A, AAAA].into_iter().flat_map(|kind| from.resolve(name, kind)));
    addresses.map(|address| from.connect((address, 8080), TIMEOUT).is_ok()).collect()
}

#[test]
fn sandboxes_and_previews_reach_only_what_they_may() -> Outcome {
    let dir = large_tempdir();
    let mut hosts = Hosts::new(&program(), dir.path(), 2)?;
    hosts.add_flags(1, &["--roles", "agent", "--label", "host=1"]);
    hosts.start_all()?;
    hosts.run(&["nodes", "label", "h0", "host=0"])?;
    let manifest = manifest(&build_busybox(&hosts.dir().join("image"))?);
    hosts.deploy(&manifest)?;
    let proxy = Instance::of_process(&hosts, "prod", "proxy")?;
    let web = Instance::of_process(&hosts, "prod", "web")?;
    let db = Instance::of_process(&hosts, "prod", "db")?;

    hosts.wait("web to reach the other host", || (reaches(web, "db") == [true; 4]).then_some(()))?;
    hosts.wait("db to reach the other host", || (reaches(db, "web") == [true; 4]).then_some(()))?;
    assert_eq!(reaches(proxy, "web"), [true; 4]);
    for (from, to) in [(proxy, "db"), (proxy, "cache"), (db, "proxy")] {
        assert_eq!(reaches(from, to), [false; 4], "to {to}");
    }

    let script = "touch /file; grep CapBnd /proc/self/status";
    let inside = hosts.cli(&["exec", "--app", "shop", "db", "--", "sh", "-c", script])?;
    assert!(inside.stderr.contains("Read-only") && inside.stdout.contains("0000000000000000"), "{inside:?}");

    // The client's machine is in the private network of the hosts.
    let listener = hosts.client().inside(|| TcpListener::bind("0.0.0.0:0")).expect("a service");
    let neighbour = (hosts.client().address(), listener.local_addr().expect("bound").port());
    hosts.apply(&manifest, &["--env", "pr-1", "--expires", "1h"])?.executed()?;
    let preview = Instance::of_process(&hosts, "pr-1", "web")?;
    assert_eq!([web, db, preview].map(|from| from.connect(neighbour, TIMEOUT).is_ok()), [true, false, false]);
    Ok(())
}
