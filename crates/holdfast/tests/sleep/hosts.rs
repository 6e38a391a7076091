//! Waking without a server: through the edge of another host after a power cut, and in a microVM.

use super::{REQUEST_TIMEOUT, add, stack};
use crate::support::{PROGRAM, new_platform, temp_dir, wait_until};
use holdfast_testkit::{
    Database, Hosts, Manifest, Outcome, Role, Traffic, get_blocking, image::build_healthy,
    microvm::first_qemu, net::Direction,
};
use std::path::Path;

#[test]
fn edge_on_another_host_wakes_a_stack_after_a_power_cut() -> Outcome {
    let dir = temp_dir();
    let layout = dir.path().join("image");
    Database::Postgres.build(&layout)?;
    let mut hosts = Hosts::new(Path::new(PROGRAM), &dir.path().join("hosts"), 2)?;
    hosts.add_flags(0, &["--without-agent", "--node-lease", "2m"]);
    hosts.start_all()?;
    hosts.deploy(&stack("shop", &layout, "1s"))?;
    hosts.wait("the stack to sleep", || hosts.running(1).is_empty().then_some(()))?;
    hosts.host(0).inside(|| add(80, "shop", "before"));

    hosts.kill(1)?;
    hosts.cut(0, Traffic::Control, Direction::In);
    hosts.start(1)?;
    let agent = "ss -Hltn sport = :7074";
    hosts.wait("the agent to go on without a server", || {
        hosts.host(1).shell(agent).ok().filter(|found| !found.is_empty())
    })?;
    assert_eq!(hosts.running(1), [], "a boot wakes nothing");
    hosts.host(0).inside(|| add(80, "shop", "after"));
    Ok(())
}

#[test]
fn tls_route_wakes_a_microvm_without_a_server() -> Outcome {
    let dir = temp_dir();
    let layout = dir.path().join("image");
    let authority = build_healthy(&layout, "shop.example")?;
    let mut platform = new_platform(dir.path());
    platform.allow_microvms();
    platform.start()?;
    let image = format!("oci:{}:v1", layout.display());
    let manifest =
        Manifest { image: &image, host: "shop.example", tcp: platform.tcp_port(), replicas: 1 }.text();
    let manifest =
        manifest.replace("cpu = 0.1", "runtime = \"microvm\"").replace("grace = \"5s\"", "grace = \"2m\"");
    platform.apply(&format!("sleep_after = \"2s\"\n{manifest}"))?.executed()?;
    wait_until("the guest to end", || platform.running().is_empty());
    platform.kill_hard(Role::Server);
    let route = platform.routes("shop.example", authority.der())?.tls;
    assert_eq!(get_blocking(&route, "/version", REQUEST_TIMEOUT)?.body, b"v1\n");
    assert!(first_qemu(&platform.running()).is_some());
    Ok(())
}
