//! Releases share the text of equal files, in memory and in snapshots.
//!
//! A snapshot has each text once, in a table. In the releases that follow the table, the content of a file is the index
//! of its text, in decimal digits.

use super::releases::Release;
use holdfast_types::{ReleaseId, manifest::File};
use imbl::OrdMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

type Releases = OrdMap<ReleaseId, Arc<Release>>;

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    texts: Vec<Arc<str>>,
    releases: Vec<(ReleaseId, Release)>,
}

impl Release {
    /// The texts of the files that its instances get.
    pub(super) fn file_texts(&self) -> Vec<Arc<str>> {
        let files = self.manifest.workloads().flat_map(|(_, process)| &process.files);
        files.map(|file| Arc::clone(&file.content)).collect()
    }

    /// Makes its files share their text with each other, and with equal ones among `known`.
    pub(super) fn share_files(&mut self, mut known: BTreeSet<Arc<str>>) {
        for file in self.files_mut() {
            let shared = known.get(&file.content).unwrap_or(&file.content).clone();
            file.content = Arc::clone(&shared);
            known.insert(shared);
        }
    }

    /// The files of both of its manifests.
    fn files_mut(&mut self) -> Vec<&mut File> {
        let mut files = Vec::new();
        for manifest in std::iter::once(&mut self.manifest).chain(self.declared.as_mut()) {
            for (_, process) in manifest.workloads_mut() {
                files.extend(process.files.iter_mut());
            }
        }
        files
    }
}

pub(crate) fn serialize<S: Serializer>(releases: &Releases, to: S) -> Result<S::Ok, S::Error> {
    let mut stored = Stored::default();
    let mut indexes = BTreeMap::<Arc<str>, usize>::new();
    for (id, release) in releases {
        let mut release = Release::clone(release);
        for file in release.files_mut() {
            let next = stored.texts.len();
            let index = *indexes.entry(Arc::clone(&file.content)).or_insert(next);
            if index == next {
                stored.texts.push(Arc::clone(&file.content));
            }
            file.content = index.to_string().into();
        }
        stored.releases.push((*id, release));
    }
    stored.serialize(to)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Releases, D::Error> {
    let Stored { texts, releases } = Stored::deserialize(from)?;
    let mut all = Releases::new();
    for (id, mut release) in releases {
        for file in release.files_mut() {
            let index = file.content.parse::<usize>().ok();
            let Some(text) = index.and_then(|index| texts.get(index)) else {
                return Err(de::Error::custom(
                    "a file of a release names a text that the snapshot does not have",
                ));
            };
            file.content = Arc::clone(text);
        }
        all.insert(id, Arc::new(release));
    }
    Ok(all)
}
