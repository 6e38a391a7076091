//! Finds the data in a layer, and the smallest set of directories and files that holds it.
//!
//! A database is known by its content. An upload is a file that the app has written after its start, and that is a document,
//! or lies in a folder whose name says so, or lies in a folder in which the image has no files.

use super::{
    Starts,
    folder::{DEPTH_MAX, Folder},
    is_unchanged_copy,
    kinds::{self, Zone},
};
use serde::{Deserialize, Serialize};
use std::{
    cell::LazyCell,
    collections::BTreeSet,
    fs::Metadata,
    io::Read as _,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// A search ends after so many entries.
const ENTRIES_MAX: usize = 1_000_000;
/// The first bytes of so many files are read. After that only those of files that consist of whole pages are.
const READ_FILES_MAX: usize = 2000;
const HEAD_BYTES: u64 = 512;
/// A directory of the image with more entries than this counts as having files.
const IMAGE_ENTRIES_MAX: usize = 256;
/// So many directories with data side by side are taken together, even if their parent has code.
const SIBLINGS_MAX: usize = 4;
/// The most findings of a search, and the most files of one finding.
pub const FINDINGS_MAX: usize = 16;
const FILES_MAX: usize = 32;
/// The longest path at which a volume can be.
const PATH_BYTES: usize = 200;

/// Data in a layer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Finding {
    /// The absolute path of its directory.
    pub dir: String,
    /// The names of its files; none if it is the whole directory.
    pub files: BTreeSet<String>,
    /// Whether there is a database among it.
    pub is_database: bool,
    pub bytes: u64,
}

/// What a directory and all below it have.
#[derive(Default)]
struct Summary {
    findings: Vec<Finding>,
    bytes: u64,
    /// There is something that is no data.
    has_other: bool,
    has_code: bool,
    /// There is data that only a volume at a directory above can hold.
    is_homeless: bool,
}

/// The data among the files of one directory.
#[derive(Default)]
struct OwnFiles {
    databases: Finding,
    uploads: Finding,
    is_database_dir: bool,
}

struct Search<'a, F> {
    image: LazyCell<Option<Folder>, F>,
    mounts: &'a [PathBuf],
    starts: Starts,
    entry_count: usize,
    read_count: usize,
}

/// Searches the files that an instance has written. `image` opens its image, which few searches need. `mounts` has the paths
/// at which the instance has something else than its layer.
pub(super) fn find(
    files: &Folder,
    starts: Starts,
    image: impl FnOnce() -> Option<Folder>,
    mounts: &[PathBuf],
) -> Vec<Finding> {
    let mut search = Search { image: LazyCell::new(image), mounts, starts, entry_count: 0, read_count: 0 };
    let mut findings = search.visit(files, Path::new("/"), Zone::Plain).findings;
    findings.sort_by(|one, other| (!one.is_database, &one.dir).cmp(&(!other.is_database, &other.dir)));
    findings.truncate(FINDINGS_MAX);
    findings
}

impl<F: FnOnce() -> Option<Folder>> Search<'_, F> {
    fn visit(&mut self, dir: &Folder, path: &Path, zone: Zone) -> Summary {
        let mut summary = Summary::default();
        let mut own = OwnFiles::default();
        let mut has_image_files = None;

        for entry in dir.entries().into_iter().flatten() {
            self.entry_count += 1;
            if self.entry_count > ENTRIES_MAX {
                break;
            }
            let file_name = entry.file_name();
            let entry_path = path.join(&file_name);
            let Ok(kind) = entry.file_type() else { continue };

            if kind.is_dir() {
                let below = self.visit_below(dir, &entry_path, zone);
                summary.findings.extend(below.findings);
                summary.bytes += below.bytes;
                summary.has_other |= below.has_other;
                summary.has_code |= below.has_code;
                summary.is_homeless |= below.is_homeless;
            } else if kind.is_file()
                && let Ok(metadata) = entry.metadata()
                && metadata.len() > 0
                && !self.mounts.contains(&entry_path)
            {
                summary.bytes += metadata.blocks() * 512;
                let name = file_name.to_string_lossy();
                let file = LayerFile { dir, path, name: &name, metadata: &metadata };
                if !self.sort(&file, zone, &mut has_image_files, &mut own) {
                    summary.has_other = true;
                    summary.has_code |= kinds::is_code(&name);
                }
            }
        }
        self.conclude(path, own, summary)
    }

    fn visit_below(&mut self, parent: &Folder, path: &Path, parent_zone: Zone) -> Summary {
        if !self.mounts.iter().any(|mount| mount == path)
            && path.components().count() < DEPTH_MAX
            && let Some(zone) = parent_zone.enter(path)
            && let Ok(Some(dir)) = parent.below(path.file_name().unwrap_or_default())
        {
            return self.visit(&dir, path, zone);
        }
        Summary { has_other: true, ..Summary::default() }
    }

    /// Adds a file to the data of its directory, and returns whether it is data.
    fn sort(
        &mut self,
        file: &LayerFile<'_>,
        zone: Zone,
        has_image_files: &mut Option<bool>,
        own: &mut OwnFiles,
    ) -> bool {
        let LayerFile { name, metadata, .. } = *file;
        if kinds::marks_database_dir(name) && !is_unchanged_copy(file.dir, name, metadata) {
            own.is_database_dir = true;
            return true;
        }

        let is_code = kinds::is_code(name);
        let is_paged = metadata.len().is_multiple_of(512);
        let head = if !is_code && (is_paged || self.read_count < READ_FILES_MAX) {
            self.head(file)
        } else {
            Vec::new()
        };
        let is_of_users = !self.starts.has_made(metadata);

        if kinds::is_database(&head)
            || (kinds::is_json_database(name) && is_of_users && zone != Zone::NoUploads)
        {
            let has_commits = file.dir.inspect(format!("{name}-wal")).is_some_and(|wal| wal.len() > 0);
            if kinds::is_cache(name) || (is_unchanged_copy(file.dir, name, metadata) && !has_commits) {
                return false;
            }
            own.databases.add(name, metadata);
            return true;
        }

        if !is_of_users || kinds::is_temporary_file(name) {
            return false;
        }
        let looks_like_upload = match zone {
            Zone::NoUploads => false,
            Zone::Uploads => true,
            Zone::Data => !is_code,
            Zone::Plain if is_code => false,
            Zone::Plain => {
                kinds::is_media(name, &head)
                    || (!kinds::is_system_dir(file.path)
                        && !*has_image_files.get_or_insert_with(|| self.has_image_files(file.path)))
            }
        };
        // One upload settles what its directory is, so only the first is compared with the image.
        if !looks_like_upload || (own.uploads.files.is_empty() && is_unchanged_copy(file.dir, name, metadata))
        {
            return false;
        }
        own.uploads.add(name, metadata);
        true
    }

    fn head(&mut self, file: &LayerFile<'_>) -> Vec<u8> {
        self.read_count += 1;
        let mut head = Vec::new();
        if let Ok(opened) = file.dir.read(file.name) {
            let _what_was_read_counts = opened.take(HEAD_BYTES).read_to_end(&mut head);
        }
        head
    }

    /// Decides whether the data in and below a directory is taken as that whole directory.
    fn conclude(&self, path: &Path, own: OwnFiles, mut summary: Summary) -> Summary {
        let OwnFiles { databases, uploads, is_database_dir } = own;
        let has_databases = !databases.files.is_empty();
        let has_own_data = is_database_dir || has_databases || !uploads.files.is_empty();
        if !has_own_data && summary.findings.is_empty() {
            return summary;
        }

        let dir = path.to_string_lossy().into_owned();
        let has_usable_name =
            path.to_str().is_some_and(|text| text.len() <= PATH_BYTES && !text.contains(char::is_control));
        let can_be_volume = has_usable_name
            && !kinds::is_system_dir(path)
            && self.mounts.iter().all(|mount| !mount.starts_with(path));
        let wants_whole = if is_database_dir || !uploads.files.is_empty() || summary.is_homeless {
            true
        } else if has_databases {
            !summary.has_code && !self.has_image_files(path)
        } else {
            self.gathers_uploads(path, &summary)
        };

        if !has_usable_name || (wants_whole && can_be_volume) {
            let is_database =
                is_database_dir || has_databases || summary.findings.iter().any(|it| it.is_database);
            summary.findings =
                vec![Finding { dir, files: BTreeSet::new(), is_database, bytes: summary.bytes }];
            summary.is_homeless = !has_usable_name;
            return summary;
        }

        summary.is_homeless = false;
        for (files, is_database) in [(databases, true), (uploads, false)] {
            if !files.files.is_empty() {
                summary.findings.push(Finding { dir: dir.clone(), is_database, ..files });
            }
        }
        summary
    }

    /// Whether a directory without files of its own is where the uploads below it belong, so that later ones land in it too.
    fn gathers_uploads(&self, path: &Path, summary: &Summary) -> bool {
        let is_child =
            |finding: &&Finding| finding.files.is_empty() && Path::new(&finding.dir).parent() == Some(path);
        let children: Vec<&Finding> = summary.findings.iter().filter(is_child).collect();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if children.len() >= SIBLINGS_MAX || kinds::is_upload_dir(&name) {
            return true;
        }
        if summary.has_other
            || children.is_empty()
            || summary.findings.iter().any(|finding| finding.is_database)
        {
            return false;
        }

        // A directory at the top, or a home, will get other things than uploads.
        let is_general =
            path.parent().is_some_and(|parent| parent == Path::new("/") || parent == Path::new("/home"));
        let has_shards =
            children.iter().any(|child| child.dir.rsplit('/').next().is_some_and(kinds::is_shard));
        (has_shards || !is_general) && !self.has_image_files(path)
    }

    fn has_image_files(&self, path: &Path) -> bool {
        let Some(image) = &*self.image else { return true };
        let Ok(Some(dir)) = image.below(path) else { return false };
        let has_temporary_dir = dir
            .entries()
            .into_iter()
            .flatten()
            .any(|it| kinds::is_temporary_dir(&it.file_name().to_string_lossy()));
        has_temporary_dir
            || dir
                .has_file(IMAGE_ENTRIES_MAX, |file| !kinds::is_keep_file(&file.file_name().to_string_lossy()))
    }
}

/// A file with content in a layer.
#[derive(Clone, Copy)]
struct LayerFile<'a> {
    dir: &'a Folder,
    /// The path of `dir` in the instance.
    path: &'a Path,
    name: &'a str,
    metadata: &'a Metadata,
}

impl Finding {
    fn add(&mut self, name: &str, metadata: &Metadata) {
        self.bytes += metadata.blocks() * 512;
        if self.files.len() < FILES_MAX {
            self.files.insert(name.to_owned());
        }
    }
}
