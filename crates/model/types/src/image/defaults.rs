//! What the images of a release supply where its manifest is silent.

use crate::{
    ByteSize, Name,
    image::{ImageDefaults, Pins},
    limits,
    manifest::{Manifest, Port, Process, ValidationError, Volume},
    secret_reference, web_port,
};
use std::{collections::BTreeMap, path::Path};

/// A `VOLUME` in a folder with one of these names holds nothing that has to last.
const TEMPORARY_FOLDERS: [&str; 7] = ["tmp", "temp", "run", "cache", ".cache", "log", "logs"];

/// The size of the `tmpfs` that a read-only process gets for such a folder.
const TEMPORARY_SIZE: ByteSize = ByteSize::from_mib(256);

/// Docker keeps each `VOLUME` of a read-only container writable. Those for temporary files get no volume here, so they
/// get a `tmpfs`. `volumes` has the paths of the volumes that the process mounts.
fn add_tmpfs_for_volumes(process: &mut Process, image: &ImageDefaults, volumes: &[&str]) {
    for path in image.volumes.iter().map(|path| path.trim_end_matches('/')) {
        let mut mounts = volumes.iter().copied().chain(process.tmpfs.keys().map(String::as_str));
        let is_free = !mounts.any(|mount| Volume::overlap(mount, path));
        if is_free && is_temporary(path) && Process::can_have_tmpfs_at(path) {
            process.tmpfs.insert(path.to_owned(), TEMPORARY_SIZE);
        }
    }
}

fn is_temporary(path: &str) -> bool {
    path.split('/').any(|part| TEMPORARY_FOLDERS.contains(&part))
}

impl Manifest {
    /// Returns a copy of the manifest in which missing ports and health checks are filled in from its images.
    ///
    /// This function is also applied to stored releases, so its result for a given input must never change.
    ///
    /// # Errors
    /// Fails if a route names no port and its process does not have exactly one.
    pub fn with_image_defaults(&self, images: &Pins) -> Result<Self, ValidationError> {
        let mut manifest = self.clone();

        for (name, process) in &mut manifest.processes {
            // The image's health check is only meaningful if the process runs the image's own command.
            let runs_image_command =
                process.command.is_empty() && process.args.is_empty() && process.database.is_none();
            if process.health.is_none() && runs_image_command {
                process.health = images.get(Some(name)).defaults.health.clone();

                // The check is escaped, so that an image cannot refer to secrets.
                let Some(health) = &mut process.health else { continue };
                for word in &mut health.command {
                    *word = secret_reference::escape(word);
                }
            }
        }

        for (name, workload) in manifest.workloads_mut().filter(|(_, it)| it.sandbox.read_only) {
            let covered: Vec<&str> = self.mounts_of(name).map(|(_, path)| path).collect();
            add_tmpfs_for_volumes(workload, &images.get(Some(name)).defaults, &covered);
        }

        for (index, route) in manifest.routes.iter_mut().enumerate() {
            let Some(name) = &route.process else { continue };
            let Some(process) = manifest.processes.get_mut(name) else { continue };
            let name_or_number = match &route.port {
                Some(port) => port.clone(),
                // `self.processes` has the ports as the user wrote them. This loop may have added more to `manifest`.
                None => only_port(name, &self.processes[name], &images.get(Some(name)).defaults)
                    .map_err(|problem| ValidationError { path: format!("routes[{index}].port"), problem })?,
            };

            // A route may give its port by name or by number. If the process declares that port, use its name.
            if let Some(declared) = process.port_by_name_or_number(&name_or_number) {
                route.port = Some(declared.name.clone());
                continue;
            }

            // Otherwise declare the port, but only if the user wrote its number. A port that comes from the image's
            // `EXPOSE` stays undeclared, so that the readiness check does not wait for it.
            let is_written_by_user = route.port.is_some();
            if is_written_by_user && let Some(number) = process.port_number(&name_or_number) {
                process.ports.push(Port { name: name_or_number.clone(), port: number, protocol: None });
            }
            route.port = Some(name_or_number);
        }
        Ok(manifest)
    }

    /// Replaces each `${routes.PROCESS.port}`. If neither that process nor its route names a port, the process gets the
    /// one that its image suggests, as if the manifest declared it.
    ///
    /// The result is stored with the release, so this choice may change between versions.
    pub fn fill_ports(&mut self, images: &Pins) {
        for name in self.processes_with_port_reference() {
            self.fill_port(&name, &images.get(Some(&name)).defaults);
        }
    }

    /// The processes with a route whose port a text of the manifest refers to.
    pub fn processes_with_port_reference(&self) -> Vec<Name> {
        let mut names: Vec<Name> = self.processes.keys().cloned().collect();
        names.retain(|name| self.referenced_route(name).is_some() && self.refers_to_port_of(name));
        names
    }

    /// Does what [`Self::fill_ports`] does for one process that runs `image`, and returns its port if that is clear.
    pub fn fill_port(&mut self, name: &Name, image: &ImageDefaults) -> Option<u16> {
        let named_port = self.referenced_route(name)?.port.clone();
        let process = self.processes.get_mut(name)?;
        if named_port.is_none() && process.ports.is_empty() {
            declare_port(process, web_port::of_image(&image.ports));
        }

        // A route whose port is not clear is refused later, with the reason.
        let port = named_port.or_else(|| only_port(name, process, image).ok())?;
        let number = process.port_number(&port)?;
        self.fill_port_reference(name, number);
        Some(number)
    }

    /// The paths that the image of a process declares with `VOLUME`, and that are in none of its volumes. Paths for
    /// temporary files are left out, and so are those in a `tmpfs` or a disposable path.
    pub fn ephemeral_paths<'a>(&self, images: &'a Pins, name: &Name) -> Vec<&'a str> {
        let Some(process) = self.processes.get(name) else { return Vec::new() };
        let mut covered: Vec<&str> = self.mounts_of(name).map(|(_, path)| path).collect();
        covered.extend(process.tmpfs.keys().chain(&process.disposable).map(String::as_str));

        let mut paths = Vec::new();
        for path in &images.get(Some(name)).defaults.volumes {
            let is_covered = covered.iter().any(|outer| Path::new(path).starts_with(outer));
            if !is_covered && !is_temporary(path) {
                paths.push(path.as_str());
            }
        }
        paths
    }

    /// Those of [`Self::ephemeral_paths`] that get a volume when the process has one instance. No volume can have another
    /// mount in it, and a managed database has all the volumes that it needs.
    pub fn image_volume_paths<'a>(&self, images: &'a Pins, name: &Name) -> Vec<&'a str> {
        let Some(process) = self.processes.get(name).filter(|process| process.database.is_none()) else {
            return Vec::new();
        };
        let mut mounts: Vec<&str> = self.mounts_of(name).map(|(_, path)| path).collect();
        let free_count = limits::PROCESS_VOLUMES.saturating_sub(mounts.len());
        mounts.extend(process.folders.iter().map(|folder| folder.path.as_str()));

        let mut paths = Vec::new();
        for path in self.ephemeral_paths(images, name) {
            let path = path.trim_end_matches('/');
            let is_free = mounts.iter().all(|mount| !Volume::overlap(mount, path));
            if is_free && Volume::path_problem(path).is_none() && paths.len() < free_count {
                paths.push(path);
                mounts.push(path);
            }
        }
        paths
    }

    /// Where it loses or splits data with these images and instance counts.
    pub fn data_warnings(&self, images: &Pins, replicas: &BTreeMap<Name, u32>) -> Vec<String> {
        let mut warnings = Vec::new();
        for name in self.processes.keys() {
            warnings.extend(self.ephemeral_paths(images, name).into_iter().map(|path| {
                format!(
                    "the image of {name} keeps data in {path} (VOLUME), which has no volume: mount one there, or \
                     list the path in `disposable`"
                )
            }));
            warnings.extend(replicas.get(name).and_then(|count| self.scale_warning(name, *count)));
        }
        warnings
    }
}

/// Gives a process its only port, which its probe then uses too.
fn declare_port(process: &mut Process, number: u16) {
    let name: Name = number.to_string().parse().expect("a number is a name");
    if let Some(health) = &mut process.health
        && health.lacks_port()
    {
        health.port = Some(name.clone());
    }
    process.ports.push(Port { name, port: number, protocol: None });
}

/// The port of a route that names none; else the problem.
fn only_port(name: &Name, process: &Process, image: &ImageDefaults) -> Result<Name, String> {
    let declared: Vec<String> = process.ports.iter().map(|port| port.name.to_string()).collect();
    let exposed: Vec<String> = image.ports.iter().map(u16::to_string).collect();
    match (&declared[..], &exposed[..]) {
        ([only], _) | (_, [only]) => Ok(only.parse().expect("a name or a number is a name")),
        _ => Err(format!(
            "set the port of {name}, by name or number: it declares {}, and its image exposes {}",
            port_list(&declared),
            port_list(&exposed)
        )),
    }
}

fn port_list(ports: &[String]) -> String {
    if ports.is_empty() { "none".to_owned() } else { ports.join(", ") }
}
