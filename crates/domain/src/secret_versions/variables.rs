//! Values that users give to processes as variables, without a change to the manifest.
//!
//! They are stored and rolled out like every other secret. A node gets each one as the variable
//! `NAME = "${secrets.NAME}"`, so agents do not tell them from the references of a manifest.

use holdfast_types::{Name, SecretKey, image::Pins, manifest::Manifest};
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
    /// The user chose none, because the app had one image. These are the workloads that it had then. When the app gets
    /// further images, only workloads that share an image with one of these get the variable.
    App(BTreeSet<Name>),
    /// The user chose these.
    Only(BTreeSet<Name>),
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
    /// The names of all processes and tasks.
    pub fn names(&self) -> BTreeSet<Name> {
        self.manifest.workloads().map(|(name, _)| name.clone()).collect()
    }

    /// Whether all processes and tasks run the same image.
    pub fn has_one_image(&self) -> bool {
        let mut images = self.manifest.workloads().map(|(name, _)| self.images.of(name));
        let first = images.next();
        images.all(|image| Some(image) == first)
    }

    /// Whether the manifest generates a secret or refers to it, also as the password of a route, and so says where it goes.
    pub fn places(&self, name: &SecretKey) -> bool {
        self.manifest.secrets.generate.contains(name)
            || self.secret_names.values().any(|names| names.contains(name))
            || self.manifest.route_passwords().contains(name)
    }

    /// Whether a process or task gets the value of this name as a variable.
    pub fn gives(&self, name: &SecretKey, variable: &Variable, process: &Name) -> bool {
        if self.manifest.route_passwords().contains(name) {
            return false;
        }
        match &variable.recipients {
            Recipients::Only(chosen) => chosen.contains(process),
            Recipients::App(known) => {
                let shares_image = |other: &Name| {
                    self.manifest.workload(other).is_some()
                        && self.images.of(other) == self.images.of(process)
                };
                !self.places(name) && (self.has_one_image() || known.iter().any(shares_image))
            }
        }
    }

    /// All processes and tasks that get the value of this name as a variable.
    pub fn recipients(&self, name: &SecretKey, variable: &Variable) -> Vec<Name> {
        self.names().into_iter().filter(|process| self.gives(name, variable, process)).collect()
    }
}
