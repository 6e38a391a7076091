//! The images of a release: each pinned to a digest, with the little that Holdfast uses of its configuration.

mod defaults;

use crate::{
    Digest, Name,
    manifest::{Folder, Health, Manifest},
    registry::Repository,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// An image by its digest, and where to get it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct PinnedImage {
    /// What was asked for, as written: `registry/name:tag` or `oci:/absolute/path[:tag]`.
    pub reference: String,
    /// The digest of the image manifest. What runs is this and nothing else.
    pub digest: Digest,
}

impl Folder {
    /// The pushed image whose only layer has the files. There is none until `source` has been sent.
    pub fn layer(&self) -> Option<PinnedImage> {
        let reference = self.source.as_ref()?;
        let (_, digest) = Repository::of(reference)?;
        Some(PinnedImage { reference: reference.clone(), digest: digest.parse().ok()? })
    }
}

/// What an image's configuration says about running it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageDefaults {
    /// The TCP ports of `EXPOSE`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub ports: BTreeSet<u16>,
    /// The paths of `VOLUME`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub volumes: BTreeSet<String>,
    /// The check that the image declares with `HEALTHCHECK`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// Whether its variables or its command show a program that sizes itself by its memory cap, such as the JVM.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub sizes_itself: bool,
}

/// An image as its registry had it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedImage {
    pub pinned: PinnedImage,
    pub defaults: ImageDefaults,
}

impl From<PinnedImage> for ResolvedImage {
    fn from(pinned: PinnedImage) -> Self {
        Self { pinned, defaults: ImageDefaults::default() }
    }
}

/// The image of each process and task of a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pins {
    /// The app's image or, if nothing runs that, the first of `own`.
    main: Arc<ResolvedImage>,
    /// The images of the processes and tasks that name their own.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    own: BTreeMap<Name, Arc<ResolvedImage>>,
    /// The pushed images that hold folders, each with the process or task that gets it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    layers: Vec<(Name, Arc<ResolvedImage>)>,
}

impl From<PinnedImage> for Pins {
    /// For a manifest in which everything runs the app's image.
    fn from(pinned: PinnedImage) -> Self {
        Self { main: Arc::new(pinned.into()), own: BTreeMap::new(), layers: Vec::new() }
    }
}

impl Pins {
    /// Asks `pin` for each of [`Manifest::images`].
    pub fn new(manifest: &Manifest, mut pin: impl FnMut(Option<&Name>, &str) -> Arc<ResolvedImage>) -> Self {
        let own =
            manifest.images().filter_map(|(name, reference)| Some((name?.clone(), pin(name, reference))));
        let own: BTreeMap<_, _> = own.collect();
        let main = match own.values().next() {
            Some(first) if !manifest.runs_app_image() => first.clone(),
            _ => pin(None, &manifest.image.reference),
        };
        let mut layers = Vec::new();
        for (name, workload) in manifest.workloads() {
            let pinned = workload.folders.iter().filter_map(Folder::layer);
            layers.extend(pinned.map(|layer| (name.clone(), Arc::new(ResolvedImage::from(layer)))));
        }
        Self { main, own, layers }
    }

    /// The images that hold the folders of a process or task.
    pub fn layers_of<'a>(&'a self, workload: &'a Name) -> impl Iterator<Item = &'a PinnedImage> {
        self.layers.iter().filter(move |(name, _)| name == workload).map(|(_, layer)| &layer.pinned)
    }

    /// The image of a process or task or, without a name, the one that stands for the release.
    pub fn get(&self, workload: Option<&Name>) -> &Arc<ResolvedImage> {
        workload.and_then(|name| self.own.get(name)).unwrap_or(&self.main)
    }

    /// The image that a process or task runs.
    pub fn of(&self, workload: &Name) -> &PinnedImage {
        &self.get(Some(workload)).pinned
    }

    /// The image that stands for the release where only one is shown: the app's, if anything runs that.
    pub fn main(&self) -> &PinnedImage {
        &self.main.pinned
    }

    /// Whether everything runs the app's image.
    pub fn is_single(&self) -> bool {
        self.own.is_empty()
    }

    /// All images, also those that hold folders; one may come more than once.
    pub fn all(&self) -> impl Iterator<Item = &ResolvedImage> {
        let layers = self.layers.iter().map(|(_, layer)| layer);
        std::iter::once(&self.main).chain(self.own.values()).chain(layers).map(Arc::as_ref)
    }

    /// The image of each process and task; empty if all run the app's.
    pub fn by_workload(&self, manifest: &Manifest) -> BTreeMap<Name, PinnedImage> {
        if self.is_single() {
            return BTreeMap::new();
        }
        manifest.workloads().map(|(name, _)| (name.clone(), self.of(name).clone())).collect()
    }
}
