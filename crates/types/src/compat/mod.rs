//! Which servers and agents can read a manifest, and its oldest stored shape. Events: `compat` in the domain.
//!
//! `manifest_keys.txt` has every key and enum value of the manifest, with the first format that knows it. A test adds
//! new ones from the type; one that is missing needs the newest format. A new meaning of an old key is a
//! rule in `Need::add`.

mod defaults;
pub mod edge_routes;
pub mod manifest_v1;

pub use defaults::Behaviour;

use crate::{
    Name, limits,
    manifest::{Manifest, RouteMode, Volume},
    plan::Lease,
    registry::Repository,
};
use serde::Serialize;
use serde_json::Value;
use std::{collections::BTreeMap, sync::LazyLock};

/// The format of an agent whose lease names none.
pub const UNSTATED_FORMAT: u32 = 6;
/// The first format with tasks, references to secrets, and images that supply what a manifest leaves out.
pub const STACKS_FORMAT: u32 = 7;
/// The first format whose agents pull from the servers.
const PUSHED_IMAGES_FORMAT: u32 = 9;
/// The processes, and the tasks, that servers before [`LARGE_STACKS_FORMAT`] accept in a manifest.
const SMALL_STACK: usize = 16;
/// The first format with more of them.
const LARGE_STACKS_FORMAT: u32 = 9;
/// The first format with redirects, allowed ranges and UDP routes.
pub const ROUTE_RULES_FORMAT: u32 = 10;
/// Keys of a process that an agent never gets, or gets in a form that all agents read.
const NOT_FOR_AGENTS: [&str; 4] = ["image", "depends_on", "aliases", "placement"];

/// The lines of `manifest_keys.txt`: `processes.*.init`, `routes.*.mode=http`; `routes.*.mode=` marks an enum.
static KEYS: LazyLock<BTreeMap<&str, u32>> = LazyLock::new(|| {
    let lines = include_str!("manifest_keys.txt").lines().filter_map(|line| line.split_once(' '));
    lines.filter_map(|(format, key)| Some((key, format.parse().ok()?))).collect()
});

/// The oldest format that can read something, and why no older one can.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Need {
    pub format: u32,
    /// The key that needs it, as in `processes.web.user`.
    pub path: String,
}

fn format_of(key: &str) -> u32 {
    KEYS.get(key).copied().unwrap_or(limits::EVENT_FORMAT)
}

impl Need {
    /// Whether an agent with this [`Lease::old_format`] reads it.
    pub fn is_met_by(&self, old_format: Option<u32>) -> bool {
        old_format.is_none_or(|format| format >= self.format)
    }

    /// Adds that what is at `path` needs this format.
    pub fn raise(&mut self, format: u32, path: &str) {
        if format > self.format {
            *self = Self { format, path: path.to_owned() };
        }
    }

    /// Adds what a value needs. `key` is its place as [`KEYS`] has it, `path` as users know it.
    fn add(&mut self, key: &str, path: &str, value: &Value) {
        self.raise(format_of(key), path);
        let any = format!("{key}.*");
        match value {
            // Older servers and agents take a reference literally.
            Value::String(text) if text.contains("${secrets.") => self.raise(STACKS_FORMAT, path),
            Value::String(text) if KEYS.contains_key(format!("{key}=").as_str()) => {
                self.raise(format_of(&format!("{key}={text}")), &format!("{path} = {value}"));
            }
            Value::Array(all) => {
                all.iter()
                    .enumerate()
                    .for_each(|(index, one)| self.add(&any, &format!("{path}[{index}]"), one));
            }
            Value::Object(all) => {
                let has_names = KEYS.contains_key(any.as_str());
                for (name, one) in all {
                    let key = if has_names { any.clone() } else { format!("{key}.{name}") };
                    self.add(&key, &format!("{path}.{name}"), one);
                }
            }
            _ => {}
        }
    }
}

impl Manifest {
    /// What a server must read to store this manifest and to mean the same by it.
    pub fn need(&self) -> Need {
        let mut need = Need::default();
        json(self).as_object().into_iter().flatten().for_each(|(key, value)| need.add(key, key, value));
        if self.processes.len().max(self.tasks.len()) > SMALL_STACK {
            need.raise(
                LARGE_STACKS_FORMAT,
                &format!("a manifest with over {SMALL_STACK} processes or tasks"),
            );
        }
        // Format 1 has no keys, and cannot say all that those of format 2 can.
        if need.format <= 2 && manifest_v1::fits(self) {
            need.format = 1;
        }
        need
    }

    /// What an agent must read to run an instance of a process or a task.
    pub fn agent_need(&self, name: &Name) -> Need {
        let mut need = Need::default();
        let mut path = format!("processes.{name}");
        if self.tasks.contains_key(name) {
            path = format!("tasks.{name}");
            need.raise(STACKS_FORMAT, &path);
        }
        let mut process = json(&self.workload(name));
        process
            .as_object_mut()
            .into_iter()
            .for_each(|keys| keys.retain(|key, _| !NOT_FOR_AGENTS.contains(&&**key)));
        need.add("processes.*", &path, &process);
        let own = self.workload(name).and_then(|workload| workload.image.as_ref());
        if Repository::of(own.unwrap_or(&self.image.reference)).is_some() {
            need.raise(PUSHED_IMAGES_FORMAT, "an image that was pushed to the cluster");
        }
        // Older agents relay only declared ports to an app on IPv4.
        let mut routed =
            self.routes.iter().filter(|route| route.leads_to(name)).flat_map(|route| &route.port);
        if routed.any(|port| self.workload(name).is_some_and(|it| it.port(port).is_none())) {
            need.raise(STACKS_FORMAT, &format!("a route to a port that is not in {path}.ports"));
        }
        if self.routes.iter().any(|route| route.leads_to(name) && route.mode() == RouteMode::Udp) {
            need.raise(ROUTE_RULES_FORMAT, &format!("a udp route to {path}"));
        }
        for (volume, _) in self.mounts_of(name) {
            need.add("volumes.*", &format!("volumes.{}", volume.name), &json(volume));
        }
        need
    }
}

impl Volume {
    /// What an agent must read to get its policies in a plan.
    pub fn policy_need(&self) -> Need {
        let mut need = Need::default();
        let name = &self.name;
        need.add("volumes.*.snapshot", &format!("volumes.{name}.snapshot"), &json(&self.snapshot));
        need.add("volumes.*.backup", &format!("volumes.{name}.backup"), &json(&self.backup));
        need
    }
}

impl Lease {
    /// The format that its agent reads, if that is older than the newest.
    pub fn old_format(&self) -> Option<u32> {
        Some(self.format.unwrap_or(UNSTATED_FORMAT)).filter(|format| *format < limits::EVENT_FORMAT)
    }
}

fn json(value: &impl Serialize) -> Value {
    serde_json::to_value(value).expect("the keys of a manifest are texts")
}

#[cfg(test)]
mod tests;
