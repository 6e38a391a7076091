//! Named volumes with a `driver` or `driver_opts`. One that binds a folder is that folder, and any other is refused.

use crate::{Translator, name_of, yaml::Node};
use holdfast_dockerfile::resolve;

/// The folder that a named volume binds.
pub(crate) struct BoundFolder<'a> {
    /// The value of `device`, which has the path.
    pub device: &'a Node,
    pub is_read_only: bool,
}

impl<'a> BoundFolder<'a> {
    /// The folder of the volume with this declaration, if it binds one.
    pub(crate) fn of(declared: &'a Node) -> Option<Self> {
        let options = declared.get("driver_opts")?;
        let flags: Vec<&str> = options.text_of("o")?.split(',').map(str::trim).collect();
        let binds = flags.contains(&"bind") || flags.contains(&"rbind");
        if !binds || has_other_driver(declared) {
            return None;
        }
        Some(Self { device: options.get("device")?, is_read_only: flags.contains(&"ro") })
    }

    /// The path, relative to the project's folder.
    pub(crate) fn path(&self) -> String {
        resolve(&self.device.at.directory, self.device.text().unwrap_or_default())
    }
}

fn has_other_driver(declared: &Node) -> bool {
    declared.text_of("driver").is_some_and(|driver| driver != "local")
}

impl Translator<'_> {
    /// Whether the app has its data in a volume with this `name`, which the folder's volume would not have.
    pub(crate) fn has_volume_instead_of(&self, folder: &BoundFolder<'_>, name: &str) -> bool {
        let name = name_of(name);
        let is_deployed = self.input.deployed.mounts.iter().any(|(volume, ..)| *volume == name);
        is_deployed && name != name_of(&folder.path())
    }

    /// Refuses a volume whose data is in storage that Holdfast cannot mount. The advice must not lose that data.
    pub(crate) fn check_driver(&mut self, declared: &Node, name: &str) {
        let options = declared.get("driver_opts");
        if BoundFolder::of(declared).is_some() || (options.is_none() && !has_other_driver(declared)) {
            return;
        }

        let text = if options.and_then(|options| options.text_of("type")) == Some("tmpfs") {
            format!("{name} is a volume in memory; remove it, and list its path under `tmpfs` of the service")
        } else {
            format!(
                "{name} has its data in storage that Holdfast cannot mount, and would be empty without its driver and \
                 options; to keep the data, {}",
                copy_advice(name)
            )
        };
        self.refuse(&declared.at, text);
    }
}

/// Says how the files of a volume get into the cluster.
pub(crate) fn copy_advice(name: &str) -> String {
    format!(
        "copy it into the project, and mount that folder instead, as in ./{name}:PATH, which fills the volume at the \
         first deploy"
    )
}

#[cfg(test)]
mod tests;
