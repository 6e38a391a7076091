//! The images that a manifest names.

use super::{Manifest, Process, ValidationError, check::invalid};
use crate::Name;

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

    /// The image reference of a process or task.
    pub fn reference_of<'a>(&'a self, workload: &'a Process) -> &'a str {
        workload.image.as_deref().unwrap_or(&self.image.reference)
    }

    /// What each process and each task runs, to change it.
    pub fn workloads_mut(&mut self) -> impl Iterator<Item = (&Name, &mut Process)> {
        self.processes.iter_mut().chain(self.tasks.iter_mut().map(|(name, task)| (name, &mut task.process)))
    }

    pub(super) fn check_images(&self) -> Result<(), ValidationError> {
        let without_image = self.workloads().find(|(_, workload)| workload.image.is_none());
        if self.image.reference.is_empty()
            && let Some((name, _)) = without_image
        {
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

    /// The warning for several instances of a process whose volumes do not say `per_replica`, as version 1.1 allowed.
    pub fn scale_warning(&self, process: &Name, replicas: u32) -> Option<String> {
        let names: Vec<&str> = self.single_volumes_of(process).map(|volume| volume.name.as_str()).collect();
        (replicas > 1 && !names.is_empty()).then(|| {
            format!(
                "each of the {replicas} instances of {process} has its own volume {}: a new one starts empty, and \
                 none sees the files of another",
                names.join(", ")
            )
        })
    }
}
