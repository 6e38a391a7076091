//! The bytes that the log takes on its disk, by directory.

use holdfast_types::DurationMs;
use parking_lot::Mutex;
use std::{
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::Instant;

/// The interval at which a server's metrics refresh file sizes.
const METRICS_FILE_SIZE_INTERVAL: DurationMs = DurationMs::from_secs(5);
/// Directories of the log; others are counted as `other`.
pub const PARTS: [&str; 6] = ["segments", "archive", "snapshots", "aside", "quarantine", "other"];
/// Maximum depth of directories in a log.
const DEPTH: usize = 4;

/// Bytes by directory of [`PARTS`], with the time of the measurement.
#[derive(Default)]
pub struct LogSizes(Mutex<Option<(Instant, [u64; PARTS.len()])>>);

impl LogSizes {
    /// The sizes below a directory, at most [`METRICS_FILE_SIZE_INTERVAL`] old. Blocks.
    pub fn of(&self, dir: &Path) -> [u64; PARTS.len()] {
        let mut known = self.0.lock();
        let every = Duration::from(METRICS_FILE_SIZE_INTERVAL);
        if let Some((at, sizes)) = *known
            && at.elapsed() < every
        {
            return sizes;
        }
        let mut sizes = [0; PARTS.len()];
        add(&mut sizes, dir.to_owned(), None, DEPTH);
        *known = Some((Instant::now(), sizes));
        sizes
    }
}

/// Adds up file sizes below a directory; files that disappear meanwhile are skipped.
fn add(sizes: &mut [u64; PARTS.len()], dir: PathBuf, part: Option<usize>, depth: usize) {
    let Ok(entries) = std::fs::read_dir(dir) else { return };
    for entry in entries.flatten() {
        let Ok(kind) = entry.metadata() else { continue };
        if kind.is_dir() && depth > 0 {
            let name = entry.file_name();
            let named = PARTS.iter().position(|part| name.to_str() == Some(part));
            add(sizes, entry.path(), part.or(named).or(Some(PARTS.len() - 1)), depth - 1);
        } else if kind.is_file() {
            sizes[part.unwrap_or(0)] += kind.len();
        }
    }
}
