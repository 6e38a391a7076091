//! Operators who fit memory caps, and set them by hand.

use super::{sim_hosts::SimHosts, workload::pick};
use holdfast_domain::{Command, memory_caps::CapCommand};
use holdfast_types::{ByteSize, manifest::Manifest};

/// Turns the caps of a manifest into defaults. The process `db` sizes itself, so a new cap replaces its instances.
pub(super) fn declare_defaults(manifest: &mut Manifest) {
    for (name, process) in &mut manifest.processes {
        process.default_memory = process.memory.take();
        if name.as_str() == "db" {
            process.env.insert("PGDATA".to_owned(), "/data".to_owned());
        }
    }
}

impl SimHosts {
    /// No cap is above that of the manifest, because the hosts of a round are sized for that.
    pub(super) fn change_cap(&self) -> Option<(String, Command)> {
        let state = &self.control.state;
        let (&env, found) = pick(&state.envs, &self.random)?;
        let (name, process) = pick(&state.release_of(found.target())?.manifest.processes, &self.random)?;
        let size = ByteSize::from_bytes(process.cap().bytes() / 4 * (1 + self.random.below(3)));
        let command = match self.random.below(4) {
            0 => CapCommand::Set { env, caps: [(name.clone(), None)].into() },
            1 => CapCommand::Set { env, caps: [(name.clone(), Some(size))].into() },
            _ => CapCommand::Fit { env, caps: [(name.clone(), size)].into() },
        };
        Some((format!("{command:?}"), Command::Cap(command)))
    }
}
