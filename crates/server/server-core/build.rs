//! Gives snapshots a hash of the source code that determines their content.
//!
//! Postcard has no field names, so bytes of another shape can decode without an error and mean something else. A number
//! that people raise by hand would be forgotten, and would miss a fold that changes while its shape stays.

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    path::{Path, PathBuf},
};

/// The code of the state, of the views, of their types, and of the snapshot's layout.
const SOURCES: [&str; 3] = ["../../model/domain/src", "../../model/types/src", "src/writer/snapshot.rs"];

fn main() -> io::Result<()> {
    let mut hasher = DefaultHasher::new();
    for source in SOURCES {
        println!("cargo::rerun-if-changed={source}");
        hash_sources(Path::new(source), &mut hasher)?;
    }
    println!("cargo::rustc-env=SNAPSHOT_SOURCE_HASH={:016x}", hasher.finish());
    Ok(())
}

/// Hashes a Rust file, or all Rust files below a directory in the order of their names.
fn hash_sources(path: &Path, hasher: &mut DefaultHasher) -> io::Result<()> {
    if path.is_dir() {
        let entries = fs::read_dir(path)?.map(|entry| entry.map(|entry| entry.path()));
        let mut children = entries.collect::<io::Result<Vec<PathBuf>>>()?;
        children.sort();
        for child in children {
            hash_sources(&child, hasher)?;
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        fs::read(path)?.hash(hasher);
    }
    Ok(())
}
