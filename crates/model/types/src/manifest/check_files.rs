//! Checks of `files`.

use super::{File, Manifest, Process, Volume, check::Errors};
use crate::{Name, secret_file};

/// Files of a process.
const FILES: usize = 32;
/// The text of all files of a process. The plan of a node has it once for each instance.
const FILES_BYTES: usize = 128 << 10;

impl Manifest {
    pub(super) fn check_files(&self, errors: &mut Errors) {
        for (name, process) in self.workloads() {
            self.check_folders(name, process, errors);

            let path = format!("{}.files", self.workload_path(name));
            let files = &process.files;
            if files.len() > FILES {
                errors.add(path, format!("expected at most {FILES} files"));
                continue;
            }
            let bytes: usize = files.iter().map(|file| file.content.len()).sum();
            if bytes > FILES_BYTES {
                let problem =
                    format!("too large: {bytes} bytes (maximum {FILES_BYTES}); put large files in the image");
                errors.add(&path, problem);
            }

            for index in 0..files.len() {
                if let Some(problem) = self.file_problem(name, process, index) {
                    errors.add(format!("{path}[{index}].path"), problem);
                }
            }
        }
    }

    /// Says why the file with this index cannot be at its path, if it cannot.
    fn file_problem(&self, name: &Name, process: &Process, index: usize) -> Option<String> {
        let file = &process.files[index];
        if let Some(problem) = File::path_problem(&file.path) {
            return Some(problem);
        }
        if let Some(earlier) =
            process.files[..index].iter().find(|other| Volume::overlap(&other.path, &file.path))
        {
            return Some(format!("an earlier file is at {}; choose another path", earlier.path));
        }

        for (_, mount_path) in self.mounts_of(name) {
            if !Volume::overlap(mount_path, &file.path) {
                continue;
            }

            // A file may be inside the volume if it belongs to a folder that is declared at the volume's path and has
            // no `source`. The files of that folder are not mounted, but copied into the empty volume.
            let folder = process.folders.iter().find(|folder| folder.path == mount_path);
            let is_copied = folder.is_some_and(|folder| {
                let contains_file = folder.below(&file.path).is_some();
                folder.source.is_none() && contains_file
            });
            if !is_copied {
                return Some(format!(
                    "a volume is at {mount_path}, and a file cannot be in one; choose a path beside it"
                ));
            }
        }
        None
    }
}

impl File {
    /// Says why no file can be at this path, and what to do instead. Returns `None` for a valid path.
    pub fn path_problem(path: &str) -> Option<String> {
        if !path.starts_with('/') || path == "/" {
            return Some("expected the absolute path of a file, as in \"/etc/app.ini\"".to_owned());
        }
        // Many images read passwords from files in `/run/secrets`.
        let is_beside_secrets =
            path.starts_with("/run/secrets/") && !Volume::overlap(secret_file::PATH, path);
        // The file's path is checked as if that directory, which no volume may use, had another name.
        let path = if is_beside_secrets { path.replacen("secrets", "private", 1) } else { path.to_owned() };
        Volume::path_problem(&path)
    }
}
