//! The images that a manifest names, and what they supply where it is silent.

use super::{Manifest, Port, Process, ValidationError, check::invalid};
use crate::{
    Name,
    image::{ImageDefaults, Pins},
    secret_reference,
};
use std::{collections::BTreeMap, path::Path};

/// Bytes of an image reference.
const REFERENCE_BYTES: usize = 512;

impl Manifest {
    /// Whether a process or task has no image of its own.
    pub fn runs_app_image(&self) -> bool {
        self.workloads().any(|(_, workload)| workload.image.is_none())
    }

    /// The references to pin: the app's if anything runs it, then those of processes and tasks, with their names.
    pub fn images(&self) -> impl Iterator<Item = (Option<&Name>, &str)> {
        let app = self.runs_app_image().then_some((None, self.image.reference.as_str()));
        let own = self.workloads().filter_map(|(name, own)| Some((Some(name), own.image.as_deref()?)));
        app.into_iter().chain(own)
    }

    /// The key of one of [`Self::images`].
    pub fn image_path(&self, workload: Option<&Name>) -> String {
        match workload {
            None => "image.ref".to_owned(),
            Some(name) => format!("{}.image", self.workload_path(name)),
        }
    }

    /// What each process and each task runs, to change it.
    pub fn workloads_mut(&mut self) -> impl Iterator<Item = (&Name, &mut Process)> {
        self.processes.iter_mut().chain(self.tasks.iter_mut().map(|(name, task)| (name, &mut task.process)))
    }

    pub(super) fn check_images(&self) -> Result<(), ValidationError> {
        let without = self.workloads().find(|(_, workload)| workload.image.is_none());
        if let Some((name, _)) = without.filter(|_| self.image.reference.is_empty()) {
            let problem =
                format!("{name} has no image: set its `image`, or `ref` in [image] for the whole app");
            return invalid(self.image_path(Some(name)), problem);
        }
        match self.images().find(|(_, reference)| !(1..=REFERENCE_BYTES).contains(&reference.len())) {
            Some((name, _)) => {
                invalid(self.image_path(name), format!("expected 1 to {REFERENCE_BYTES} characters"))
            }
            None => Ok(()),
        }
    }

    /// The manifest as it runs: every route has its port, and a process that runs its image's own command and declares
    /// no check has the image's. Stored releases are completed by this function, so its result must never change.
    ///
    /// # Errors
    /// A route names no port, and there is not exactly one to take.
    pub fn with_image_defaults(&self, images: &Pins) -> Result<Self, ValidationError> {
        let mut manifest = self.clone();
        for (name, process) in &mut manifest.processes {
            if process.health.is_none() && process.command.is_empty() && process.args.is_empty() {
                process.health = images.get(Some(name)).defaults.health.clone();
                // An image cannot ask for secrets.
                let words = process.health.iter_mut().flat_map(|health| &mut health.command);
                words.for_each(|word| *word = secret_reference::escape(word));
            }
        }
        for (index, route) in manifest.routes.iter_mut().enumerate() {
            let Some(name) = &route.process else { continue };
            let (Some(declared), Some(process)) =
                (self.processes.get(name), manifest.processes.get_mut(name))
            else {
                continue;
            };
            let port = match &route.port {
                Some(port) => port.clone(),
                None => only_port(name, declared, &images.get(Some(name)).defaults)
                    .map_err(|problem| ValidationError { path: format!("routes[{index}].port"), problem })?,
            };
            let number = process.port_number(&port).filter(|_| process.port(&port).is_none());
            let named = process.ports.iter().find(|it| Some(it.port) == number).map(|it| it.name.clone());
            // A number that the user wrote declares the port. One from `EXPOSE` does not: readiness never waits for it.
            if let Some(number) = number.filter(|_| named.is_none() && route.port.is_some()) {
                process.ports.push(Port { name: port.clone(), port: number, protocol: None });
            }
            route.port = Some(named.unwrap_or(port));
        }
        Ok(manifest)
    }

    /// Where it loses or splits data with these images and instance counts.
    pub fn data_warnings(&self, images: &Pins, replicas: &BTreeMap<Name, u32>) -> Vec<String> {
        let mut warnings = Vec::new();
        for (name, process) in &self.processes {
            let mounts =
                || self.mounts_of(name).map(|(_, path)| path).chain(process.tmpfs.keys().map(String::as_str));
            let is_lost = |path: &&String| !mounts().any(|mount| Path::new(path).starts_with(mount));
            warnings.extend(images.get(Some(name)).defaults.volumes.iter().filter(is_lost).map(|path| {
                format!(
                    "the image of {name} keeps data in {path} (VOLUME), which is lost when an instance ends: mount a \
                     volume there, or a tmpfs if it may be lost"
                )
            }));
            warnings.extend(replicas.get(name).and_then(|count| self.scale_warning(name, *count)));
        }
        warnings
    }

    /// The warning for several instances of a process with volumes.
    pub fn scale_warning(&self, process: &Name, replicas: u32) -> Option<String> {
        let names: Vec<&str> = self.volumes_of(process).map(|volume| volume.name.as_str()).collect();
        (replicas > 1 && !names.is_empty()).then(|| {
            format!(
                "each of the {replicas} instances of {process} has its own volume {}: a new one starts empty, and \
                 none sees the files of another",
                names.join(", ")
            )
        })
    }
}

/// The port of a route that names none; else the problem.
fn only_port(name: &Name, process: &Process, image: &ImageDefaults) -> Result<Name, String> {
    let declared: Vec<String> = process.ports.iter().map(|port| port.name.to_string()).collect();
    let exposed: Vec<String> = image.ports.iter().map(u16::to_string).collect();
    let list = |ports: &[String]| if ports.is_empty() { "none".to_owned() } else { ports.join(", ") };
    match (&declared[..], &exposed[..]) {
        ([only], _) | (_, [only]) => Ok(only.parse().expect("a name or a number is a name")),
        _ => Err(format!(
            "set the port of {name}, by name or number: it declares {}, and its image exposes {}",
            list(&declared),
            list(&exposed)
        )),
    }
}
