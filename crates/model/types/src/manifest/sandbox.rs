//! What a process gives up of the rights that every instance has.

use super::{Manifest, check::Errors, is_default};
use crate::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The capabilities of root in an instance: the usual ones of container engines, without raw sockets and device files.
/// Without a device controller, a device file could give access to the disks of the host.
#[rustfmt::skip]
pub const CAPABILITIES: [&str; 12] = [
    "CHOWN", "DAC_OVERRIDE", "FSETID", "FOWNER", "SETGID", "SETUID", "SETFCAP", "SETPCAP", "NET_BIND_SERVICE",
    "SYS_CHROOT", "KILL", "AUDIT_WRITE",
];
/// The networks of one process.
const NETWORKS_MAX: usize = 32;

/// Restrictions of a process or a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Sandbox {
    /// Whether it can write only to its volumes and its `tmpfs` directories.
    #[serde(skip_serializing_if = "is_default")]
    pub read_only: bool,
    /// The capabilities that root keeps, as in `["CHOWN"]`; absent means all twelve that instances get.
    #[serde(skip_serializing_if = "is_default")]
    pub capabilities: Option<BTreeSet<String>>,
    /// Two processes that both name networks reach each other only if they share one.
    #[serde(skip_serializing_if = "is_default")]
    pub networks: BTreeSet<Name>,
    /// Whether it can connect only to other instances, and not to the internet or to other machines.
    #[serde(skip_serializing_if = "is_default")]
    pub internal: bool,
}

impl Sandbox {
    /// The capabilities of root, without the prefix `CAP_`.
    pub fn kept_capabilities(&self) -> impl Iterator<Item = &'static str> {
        CAPABILITIES.into_iter().filter(|name| self.keeps(name))
    }

    /// Whether an init could still stop the program. It cannot signal one that has changed its user.
    pub fn suits_init(&self) -> bool {
        self.keeps("KILL") || !self.keeps("SETUID")
    }

    /// The part that an instance is started with. Networks change while it runs.
    #[must_use]
    pub fn of_instance(&self) -> Self {
        Self { networks: BTreeSet::new(), ..self.clone() }
    }

    fn keeps(&self, capability: &str) -> bool {
        self.capabilities.as_ref().is_none_or(|kept| kept.contains(capability))
    }

    /// `path` is that of its process or task.
    pub(super) fn check(&self, path: &str, errors: &mut Errors) {
        for name in self.capabilities.iter().flatten().filter(|name| !CAPABILITIES.contains(&name.as_str())) {
            let problem = format!("no instance gets {name:?}; expected some of {}", CAPABILITIES.join(", "));
            errors.add(format!("{path}.sandbox.capabilities"), problem);
        }
        if self.networks.len() > NETWORKS_MAX {
            errors
                .add(format!("{path}.sandbox.networks"), format!("expected at most {NETWORKS_MAX} entries"));
        }
    }
}

impl Manifest {
    /// The pairs of processes and tasks that share no network. The smaller name comes first.
    pub fn separated_workloads(&self) -> BTreeSet<(Name, Name)> {
        let mut members: Vec<_> = self.workloads().map(|(name, it)| (name, &it.sandbox.networks)).collect();
        members.retain(|(_, networks)| !networks.is_empty());

        let mut pairs = BTreeSet::new();
        for (name, networks) in &members {
            for (other, other_networks) in &members {
                if name < other && networks.is_disjoint(other_networks) {
                    pairs.insert(((*name).clone(), (*other).clone()));
                }
            }
        }
        pairs
    }
}
