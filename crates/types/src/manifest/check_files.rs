//! Checks of `files`.

use super::{File, Manifest, Volume, check::Errors};
use crate::secret_file;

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
            for (index, file) in files.iter().enumerate() {
                let overlaps = |other: &str| Volume::overlap(other, &file.path);
                let problem = File::path_problem(&file.path).or_else(|| {
                    let earlier = files[..index].iter().find(|other| overlaps(&other.path))?;
                    Some(format!("an earlier file is at {}; choose another path", earlier.path))
                });
                // Such a file is not mounted: it is copied into the empty volume.
                let fills = |at: &str| {
                    let folder = process.folders.iter().find(|folder| folder.path == at);
                    folder.is_some_and(|folder| folder.source.is_none() && folder.below(&file.path).is_some())
                };
                let problem = problem.or_else(|| {
                    let (_, at) = self.mounts_of(name).find(|(_, at)| overlaps(at) && !fills(at))?;
                    Some(format!("a volume is at {at}, and a file cannot be in one; choose a path beside it"))
                });
                if let Some(problem) = problem {
                    errors.add(format!("{path}[{index}].path"), problem);
                }
            }
        }
    }
}

impl File {
    /// Why no file can be at this path, with the way on; none if one can.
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
