//! What a mounted folder becomes. Its name and its content never decide whether it is a volume; only the mounts do.
//!
//! A folder that a service may write to is a volume, which its files fill once. Any other folder is read-only. A few small
//! text files are listed in the manifest, where passwords in them become secrets. Anything else is sent as a layer.

use super::{Extras, FILE_ENDINGS, Item, ProjectFile, has_ending, is_directory, path_below};
use crate::{
    Entry, Translator, name_of,
    passwords::has_word,
    pasted,
    project::{Project, text_of},
    toml_tree::{Key, Toml},
    translated_service::Source,
    yaml::Node,
};
use holdfast_dockerfile::resolve;
use std::collections::BTreeSet;

/// The files that the folders of one service list in the manifest. The rest of what a process may have is for single files.
const FILES_MAX: usize = 24;
/// The total size of those files, in bytes.
const FILES_BYTES_MAX: usize = 96 << 10;
/// The empty directories that one folder lists.
const DIRECTORIES_MAX: usize = 32;
/// The levels of directories in a folder that is listed.
const DEPTH_MAX: usize = 8;
/// The longest path within a folder that is listed, in bytes.
const PATH_BYTES_MAX: usize = 128;
/// A folder with only these files is empty. They keep it in a repository, and databases refuse to start beside them.
const PLACEHOLDERS: &str = ".gitkeep .gitignore .keep";

/// The mounted paths that are volumes if they are folders, relative to the project's folder.
pub(crate) type VolumeFolders = BTreeSet<String>;

/// The content of a small folder.
#[derive(Default)]
struct Listing {
    files: Vec<ProjectFile>,
    empty_directories: Vec<String>,
}

impl Listing {
    const fn is_empty(&self) -> bool {
        self.files.is_empty() && self.empty_directories.is_empty()
    }

    fn bytes(&self) -> usize {
        self.files.iter().map(|file| file.text.len()).sum()
    }
}

/// Returns whether `path` is inside `directory`, and is not that directory itself.
fn is_strictly_below(path: &str, directory: &str) -> bool {
    path_below(path, directory).is_some_and(|rest| !rest.is_empty())
}

impl Translator<'_> {
    /// Translates a bind mount of the project's directory `path`, and adds its files to `extras`.
    ///
    /// Returns the source of a volume if any service writes to the directory. Returns `None` if the directory stays
    /// read-only, or if it is not mounted because it contains the build `context`.
    pub(super) fn mount_directory(
        &mut self,
        project: &Project,
        item: &Item,
        path: String,
        context: Option<&str>,
        extras: &mut Extras,
    ) -> Option<Source> {
        let at = &item.node.at;
        let contains_build_context = context.is_some_and(|context| path_below(context, &path).is_some());
        if contains_build_context {
            let text = format!("{path} is not mounted: the image is built from it, and must have its files");
            self.note(at, text);
            return None;
        }

        // If `path` is inside a larger folder that becomes a volume, use that whole folder as `root`. This service may
        // be the first to start, and must then fill the whole volume.
        let volume_root = self.volume_folder(project, &path);
        let root = volume_root.as_deref().unwrap_or(&path);

        // A small folder of text files is written into the manifest. Any other folder is sent as an image layer.
        let mut listing = Listing::default();
        let root_depth = 0;
        let fits_in_manifest = self.add_to_listing(root, root_depth, extras, &mut listing).is_some();
        let is_empty = fits_in_manifest && listing.is_empty();
        if fits_in_manifest {
            self.add_listed(item, root, listing, extras);
        } else {
            let text = format!(
                "{root} is sent as a layer, because it is large or not only text; passwords in its files do not \
                 become secrets"
            );
            self.note(at, text);
            let table = Toml::table([("path", Toml::text(&item.target)), ("source", Toml::text(root))]);
            extras.folders.push(Key::new("", table, at));
        }

        // A folder that no service writes to stays read-only, and needs no volume.
        let volume_root = volume_root?;
        extras.volume_targets.push(item.target.clone());
        if !is_empty {
            let text = format!(
                "{volume_root} becomes a volume, which its files fill once; if the app only reads them, mount it \
                 with :ro, so that every apply delivers your changes"
            );
            self.note(at, text);
        }
        Some(Source::Folder(path))
    }

    /// Pasted text has no files, so its folders are empty volumes. A mount that only makes sense with files is refused.
    pub(super) fn mount_pasted_directory(
        &mut self,
        project: &Project,
        item: &Item,
        path: String,
        extras: &mut Extras,
    ) -> Option<Source> {
        let at = &item.node.at;
        let is_file = has_ending(FILE_ENDINGS, &path) && !is_directory(&item.node);
        if is_file || path == "." || self.volume_folder(project, &path).is_none() {
            return self.ok_or_refuse(at, Err(pasted::no_mount(&item.source)));
        }
        let text = format!(
            "{path} becomes a volume that starts empty; if the folder has files that the app needs, {}",
            pasted::USE_APPLY
        );
        self.note(at, text);
        self.add_listed(item, &path, Listing::default(), extras);
        extras.volume_targets.push(item.target.clone());
        Some(Source::Folder(path))
    }

    /// Refuses a file that is mounted into a folder which is a volume. It would pass for a file of that folder.
    pub(super) fn refuse_files_in_volumes(&mut self, extras: &Extras) {
        for (path, at) in &extras.single_files {
            if let Some(volume) =
                extras.volume_targets.iter().find(|volume| path_below(path, volume).is_some())
            {
                let text = format!(
                    "a volume is at {volume}, and a file cannot be mounted in one; move the file into that folder, or \
                     mount the folder with :ro"
                );
                self.refuse(at, text);
            }
        }
    }

    /// Adds the mounted folder `item` to `extras`, together with the text of each file in `listing`. `root` is the
    /// folder's path in the project.
    fn add_listed(&mut self, item: &Item, root: &str, listing: Listing, extras: &mut Extras) {
        let at = &item.node.at;
        let target = &item.target;

        // An empty, writable folder inside another writable mount needs no mount of its own. Files that the app writes
        // there end up in the outer volume.
        let is_empty_and_writable = listing.is_empty() && !item.is_read_only;
        let is_in_writable_mount =
            extras.writable_targets.iter().any(|outer| is_strictly_below(target, outer));
        if is_empty_and_writable && is_in_writable_mount {
            return;
        }

        // This mount hides the files that an outer folder has at the same path, so drop those files.
        extras.files.retain(|(path, _)| path_below(path, target).is_none());

        let mut table = vec![("path", Toml::text(target))];
        if !listing.empty_directories.is_empty() {
            let paths =
                listing.empty_directories.iter().map(|path| Toml::Text(mounted_path(path, root, target)));
            table.push(("directories", Toml::List(paths.collect())));
        }
        extras.folders.push(Key::new("", Toml::table(table), at));
        extras.listed_files += listing.files.len();
        extras.listed_bytes += listing.bytes();

        // `add_project_file` also appends each file to `single_files`. That list is only for files that are mounted on
        // their own, so restore its length afterwards.
        let single_file_count = extras.single_files.len();
        for file in listing.files {
            let path = mounted_path(&file.path, root, target);
            self.add_project_file(at, &path, file, extras);
        }
        extras.single_files.truncate(single_file_count);
    }

    /// Adds the file or directory at `path` to `listing`, recursively. `depth` is 0 for the mounted folder itself.
    ///
    /// Returns `None` if the folder cannot be written into the manifest, because it is unreadable, too large or too
    /// deep, or has a file that is not text.
    fn add_to_listing(
        &mut self,
        path: &str,
        depth: usize,
        extras: &Extras,
        listing: &mut Listing,
    ) -> Option<()> {
        let is_mounted_folder = depth == 0;
        match self.read(path).ok()? {
            // As in Compose, a mounted folder that does not exist counts as empty.
            Entry::Missing if is_mounted_folder => return Some(()),
            // A missing entry inside the folder is a dangling link.
            Entry::Missing => return None,
            Entry::File { bytes, is_executable } => {
                let text = text_of(path, bytes).ok().filter(|text| !text.contains('\0'))?;
                listing.files.push(ProjectFile { path: path.to_owned(), text, is_executable });
            }
            // A directory that has only placeholder files counts as empty.
            Entry::Directory(names) if names.iter().all(|name| has_word(PLACEHOLDERS, name)) => {
                if !is_mounted_folder {
                    listing.empty_directories.push(path.to_owned());
                }
            }
            Entry::Directory(_) if depth == DEPTH_MAX => return None,
            Entry::Directory(names) => {
                for name in names.iter().filter(|name| !crate::UNSENT_NAMES.contains(&name.as_str())) {
                    let child_path = resolve("", &format!("{path}/{name}"));
                    if child_path.len() > PATH_BYTES_MAX || name.contains(char::is_control) {
                        return None;
                    }
                    self.add_to_listing(&child_path, depth + 1, extras, listing)?;
                }
            }
        }

        // The limits on files apply to all folders of the service together, and `extras` counts the earlier folders.
        let fits = extras.listed_files + listing.files.len() <= FILES_MAX
            && extras.listed_bytes + listing.bytes() <= FILES_BYTES_MAX
            && listing.empty_directories.len() <= DIRECTORIES_MAX;
        fits.then_some(())
    }

    /// The outermost folder at or above a path that is a volume.
    fn volume_folder(&mut self, project: &Project, path: &str) -> Option<String> {
        if self.volume_folders.is_none() {
            self.volume_folders = Some(self.find_volume_folders(project));
        }
        let outer = self.volume_folders.iter().flatten().filter(|outer| path_below(path, outer).is_some());
        outer.min_by_key(|outer| (*outer != ".", outer.len())).cloned()
    }

    /// Returns the bind-mounted folders that must become volumes.
    ///
    /// A folder must become a volume if a service mounts it writable. A read-only folder must become a volume too if
    /// another service writes to a directory inside it, so that the reader sees those writes.
    fn find_volume_folders(&mut self, project: &Project) -> VolumeFolders {
        // Each entry of these sets is a mounted path and the index of the service that mounts it.
        let mut writable = BTreeSet::new();
        let mut read_only = BTreeSet::new();
        for (index, (name, service)) in project.services.iter().enumerate() {
            let context = service.get("build").map(build_context);
            for node in service.items_of("volumes") {
                let Some(item) = self.read_item(project, &name_of(name), node) else { continue };

                let is_path = item.source.starts_with('.')
                    || item.source.contains('/')
                    || node.text_of("type") == Some("bind");
                let path = resolve(&item.node.at.directory, &item.source);
                let contains_build_context =
                    context.as_ref().is_some_and(|context| path_below(context, &path).is_some());
                if !is_path || contains_build_context {
                    continue;
                }

                if item.is_read_only {
                    read_only.insert((path, index));
                } else {
                    writable.insert((path, index));
                }
            }
        }

        let mut folders: VolumeFolders = writable.iter().map(|(path, _)| path.clone()).collect();
        for (path, reader_index) in read_only {
            // `writable` is sorted by path, so the paths below `path` form one range that starts at `prefix`.
            let prefix = format!("{path}/");
            let range_start = (prefix.clone(), 0);
            let mut writable_below =
                writable.range(range_start..).take_while(|(inner_path, _)| inner_path.starts_with(&prefix));

            // Only directories count, because a mounted file is always read-only.
            let has_other_writer = writable_below
                .any(|(inner_path, writer_index)| *writer_index != reader_index && !self.is_file(inner_path));
            if has_other_writer {
                folders.insert(path);
            }
        }
        folders
    }

    fn is_file(&mut self, path: &str) -> bool {
        matches!(self.read(path), Ok(Entry::File { .. }))
    }
}

/// The path in the instance of what is at `path` in the folder `root`, which is mounted at `target`.
fn mounted_path(path: &str, root: &str, target: &str) -> String {
    format!("{target}/{}", path_below(path, root).unwrap_or_default())
}

/// The context of a `build`, relative to the project's folder.
fn build_context(build: &Node) -> String {
    let context = build.get("context").unwrap_or(build);
    resolve(&context.at.directory, context.text().unwrap_or("."))
}
