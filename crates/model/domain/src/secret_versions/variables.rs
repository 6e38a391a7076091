//! Values that users give to processes as variables, without a change to the manifest.
//!
//! They are stored and rolled out like every other secret. A node gets each one as the variable
//! `NAME = "${secrets.NAME}"`, so agents do not tell them from the references of a manifest.

use holdfast_types::{Name, SecretKey, image::Pins, manifest::Manifest, registry::without_version};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How a value becomes a variable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Variable {
    /// Whether everyone who may read the environment may read the value.
    pub is_plain: bool,
    /// The processes and tasks that get the variable.
    pub recipients: Recipients,
}

/// The processes and tasks that get a variable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Recipients {
    /// The user chose none, because the app had one image. Images that are added later do not get the variable.
    App(OwnImage),
    /// The user chose these.
    Only(BTreeSet<Name>),
    /// Only builds get the secret. No instance does, and no manifest may refer to it.
    Builds,
}

/// The only image of an app when a variable was set. Both fields are empty if the app was not deployed yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnImage {
    /// Its reference, without tag and digest.
    pub repository: String,
    /// The processes and tasks that ran it. They tell which image is the app's own if the repository does not.
    pub workloads: BTreeSet<Name>,
}

/// The parts of a release, or of a planned one, that decide who gets a variable.
#[derive(Clone, Copy)]
pub struct Workloads<'a> {
    /// The manifest of the release.
    pub manifest: &'a Manifest,
    /// The images of the release.
    pub images: &'a Pins,
    /// [`Manifest::secret_names`] of the manifest.
    pub secret_names: &'a BTreeMap<Name, BTreeSet<SecretKey>>,
}

impl Workloads<'_> {
    /// The names of all processes and tasks. Databases get no variables, and do not count here.
    pub fn names(&self) -> BTreeSet<Name> {
        self.manifest.app_workloads().map(|(name, _)| name.clone()).collect()
    }

    /// Whether all processes and tasks run the same image.
    pub fn has_one_image(&self) -> bool {
        let mut images = self.manifest.app_workloads().map(|(name, _)| self.images.of(name));
        let first = images.next();
        images.all(|image| Some(image) == first)
    }

    /// What a variable remembers of an app that has one image.
    pub fn own_image(&self) -> OwnImage {
        let workloads = self.names();
        let repository = workloads.first().map_or("", |name| self.repository(name)).to_owned();
        OwnImage { repository, workloads }
    }

    /// The reference of a workload's image, without tag and digest.
    fn repository(&self, workload: &Name) -> &str {
        without_version(&self.images.of(workload).reference)
    }

    /// Whether a workload runs a later version of an app's own image.
    fn runs_own_image(&self, own: &OwnImage, process: &Name) -> bool {
        if own.workloads.is_empty() {
            return self.has_one_image();
        }

        let names: Vec<&Name> = self.manifest.app_workloads().map(|(name, _)| name).collect();
        let of_repository: Vec<&Name> =
            names.iter().copied().filter(|name| self.repository(name) == own.repository).collect();
        if of_repository.is_empty() {
            // The app has moved to another registry, or is built now.
            return names
                .iter()
                .any(|other| own.workloads.contains(*other) && self.have_same_image(other, process));
        }

        // All images that are pushed to the cluster for one app have the same repository.
        let is_only_image = of_repository.iter().all(|other| self.have_same_image(other, process));
        is_only_image
            || of_repository
                .iter()
                .any(|other| own.workloads.contains(*other) && self.have_same_image(other, process))
    }

    fn have_same_image(&self, workload: &Name, other: &Name) -> bool {
        self.images.of(workload) == self.images.of(other)
    }

    /// Whether the manifest generates a secret or refers to it, also as the password of a route, and so says where it goes.
    pub fn places(&self, name: &SecretKey) -> bool {
        self.manifest.secrets.generate.contains(name)
            || self.secret_names.values().any(|names| names.contains(name))
            || self.manifest.route_passwords().contains(name)
    }

    /// Whether a process or task gets the value of this name as a variable.
    pub fn receives_variable(&self, name: &SecretKey, variable: &Variable, process: &Name) -> bool {
        if self.manifest.route_passwords().contains(name)
            || self.manifest.databases().any(|(database, _)| database == process)
        {
            return false;
        }
        match &variable.recipients {
            Recipients::Only(chosen) => chosen.contains(process),
            Recipients::App(own) => !self.places(name) && self.runs_own_image(own, process),
            Recipients::Builds => false,
        }
    }

    /// All processes and tasks that get the value of this name as a variable.
    pub fn recipients(&self, name: &SecretKey, variable: &Variable) -> Vec<Name> {
        self.names().into_iter().filter(|process| self.receives_variable(name, variable, process)).collect()
    }
}
