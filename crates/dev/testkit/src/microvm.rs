//! What tests, benchmarks and the demo need to run instances in microVMs, and to find their guests.

use crate::{
    Running, Stamp,
    instances::{is_qemu, pids},
};
use std::{
    env, fs,
    path::{Path, PathBuf},
};

/// The workspace's `target/microvm`, which `scripts/microvm.sh` builds.
pub fn dir() -> PathBuf {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3);
    workspace.expect("this crate is in crates/dev").join("target/microvm")
}

/// Whether guests are emulated. `HOLDFAST_TEST_KVM=1` asks for KVM.
pub fn is_emulated() -> bool {
    env::var_os("HOLDFAST_TEST_KVM").is_none_or(|value| value != "1")
}

/// The flags that let an agent, or `holdfast up`, run microVMs.
pub fn flags() -> Vec<String> {
    let mut flags = vec!["--microvm-dir".to_owned(), dir().display().to_string()];
    flags.extend(is_emulated().then(|| "--emulate-microvms".to_owned()));
    flags
}

/// The process id of the QEMU in the control group of an instance, if one runs.
pub fn qemu_of(instance: &str) -> Option<i32> {
    let is_in_group = |pid: u32| {
        fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|groups| groups.contains(instance))
    };
    pids().into_iter().find(|pid| is_qemu(*pid) && is_in_group(*pid) && crate::alive(*pid))?.try_into().ok()
}

/// The QEMU of the first of these instances that has one.
pub fn first_qemu(instances: &[Running]) -> Option<Stamp> {
    instances.iter().flat_map(|running| &running.processes).copied().find(|process| is_qemu(process.pid))
}
