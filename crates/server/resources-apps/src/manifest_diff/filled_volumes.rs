//! A folder fills its volume only once, so a plan says when a change of the folder will not reach the app.

use holdfast_types::{
    Name,
    manifest::{File, Folder, Manifest, Process},
};
use std::collections::BTreeSet;

/// One warning for each volume of the manifest `before` whose folder has other content in `after`.
pub fn warnings(before: &Manifest, after: &Manifest) -> Vec<String> {
    let mut changed = BTreeSet::<&Name>::new();
    for (name, process) in after.workloads() {
        for folder in &process.folders {
            let Some(volume) = after.volume_filled_by(name, folder) else { continue };
            let is_mounted = before.mounts_of(name).any(|(old, _)| old.name == volume.name);
            if !is_mounted {
                continue;
            }

            let Some(earlier) = before.workload(name) else { continue };
            let empty = Folder { path: folder.path.clone(), source: None, directories: BTreeSet::new() };
            let old = earlier.folders.iter().find(|old| old.path == folder.path).unwrap_or(&empty);
            if old != folder || files_in(earlier, old) != files_in(process, folder) {
                changed.insert(&volume.name);
            }
        }
    }
    changed.into_iter().map(warning).collect()
}

fn warning(volume: &Name) -> String {
    format!(
        "the folder that fills the volume {volume} has changed, but a volume that has files is not filled again, \
         so the app will not see the change. If the app only reads the folder, mount it read-only (:ro in a \
         Compose file): then every apply delivers it"
    )
}

fn files_in<'a>(process: &'a Process, folder: &Folder) -> Vec<&'a File> {
    process.files.iter().filter(|file| folder.below(&file.path).is_some()).collect()
}
