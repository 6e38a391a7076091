//! What differs when the demo app runs in microVMs. Load and limits allow for emulation, also with KVM.

use super::TIMEOUT;
use holdfast_testkit::{Load, Manifest, Outcome, Platform, Role, Routes, Target, microvm, wait_for};
use serde_json::Value;
use std::{path::Path, time::Duration};

/// Seconds to start both guests. Each takes about 3 s of CPU under emulation; the rest is for a busy machine.
pub(super) const START_S: u64 = 60;
/// The clients of the load on each route.
pub(super) const CLIENTS_PER_ROUTE: u64 = 2;
/// The time between two requests of a client.
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);

/// Starts the platform, with KVM if it works. Returns `kvm` or `emulated`.
pub(super) fn start(platform: &mut Platform) -> Outcome<&'static str> {
    let dir = microvm::dir().display().to_string();
    platform.start_server()?;
    platform.start_edge()?;
    if Path::new("/dev/kvm").exists() {
        println!("   the agent boots a guest to find out whether KVM works");
        platform.run_agent_with(&["--microvm-dir", &dir]);
        platform.start_agent()?;
        let reported = wait_for("the agent to report whether KVM works", TIMEOUT, || support(platform))?;
        println!("   it reports {reported}");
        if reported == "kvm" {
            return Ok("kvm");
        }
        platform.kill_hard(Role::Agent);
    }
    println!("   no working KVM, so microVMs are emulated: that is slow, and promises no isolation");
    platform.run_agent_with(&["--microvm-dir", &dir, "--emulate-microvms"]);
    platform.start_agent()?;
    wait_for("the agent to report that it emulates", TIMEOUT, || {
        (support(platform)? == "emulated").then_some("emulated")
    })
}

/// What `holdfast nodes` says about microVMs, once the agent has reported it.
fn support(platform: &Platform) -> Option<Value> {
    let nodes = platform.cli(&["nodes", "--json"]).ok()?.json().ok()?;
    let agent = nodes.as_array()?.iter().find(|node| node["name"] == Role::Agent.as_str())?;
    Some(agent["microvms"].clone()).filter(|support| !support.is_null())
}

/// The manifest as text, with the runtime and a slower health check.
pub(super) fn manifest(manifest: Manifest<'_>) -> String {
    manifest.text().replace("[processes.web]\n", "[processes.web]\nruntime = \"microvm\"\n").replace(
        r#"interval = "200ms", timeout = "1s", grace = "5s""#,
        r#"interval = "1s", timeout = "5s", grace = "60s""#,
    )
}

pub(super) fn start_load(routes: &Routes, page: &'static str, https: Option<&Target>) -> Outcome<Load> {
    let mut targets = vec![("tls", routes.tls.clone()), ("tcp", routes.tcp.clone())];
    targets.extend(https.map(|target| ("https", target.clone())));
    Load::light(&targets, page, REQUEST_INTERVAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_has_runtime_and_slower_check() {
        let text = manifest(Manifest { image: "demo", host: "demo.example", tcp: 1, replicas: 2 });
        assert!(text.contains("runtime = \"microvm\"") && text.contains("grace = \"60s\""), "{text}");
    }
}
