//! Files and directories that users name: opened safely, read within limits, replaced in one step.

pub mod directory;
pub mod replace;

use holdfast_os::RealDisk;
use std::{
    io::{self, Read},
    path::{Path, PathBuf},
};

/// The directory with this name in the user's cache. It may not exist yet.
pub fn cache_dir(name: &str) -> Option<PathBuf> {
    let base = match path_variable("XDG_CACHE_HOME") {
        Some(base) => base,
        None => std::env::home_dir()?.join(".cache"),
    };
    Some(base.join("holdfast").join(name))
}

/// The path in a variable of this process; none if the variable is empty or not set.
pub fn path_variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Reads at most `max` bytes.
///
/// # Errors
/// `FileTooLarge` if there is more, or the system refused.
pub fn read_to_limit(from: impl Read, max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max {
        let why = format!("larger than {}B", holdfast_types::ByteSize::from_bytes(max));
        Err(io::Error::new(io::ErrorKind::FileTooLarge, why))
    } else {
        Ok(bytes)
    }
}

/// Reads a file that a user names, or standard input for `-`.
///
/// # Errors
/// As for [`read_to_limit`] and [`directory::open_named`].
pub fn read(path: &Path, max: u64) -> io::Result<Vec<u8>> {
    if path.as_os_str() == "-" {
        read_to_limit(io::stdin().lock(), max)
    } else {
        read_to_limit(directory::open_named(path)?, max)
    }
}

/// Like [`read`], for a text.
///
/// # Errors
/// As for [`read`], or it is not UTF-8.
pub fn read_text(path: &Path, max: u64) -> io::Result<String> {
    let bytes = read(path, max)?;
    String::from_utf8(bytes).map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is not UTF-8"))
}

/// An error in a TOML text, with its position. The parser's own message quotes the line, which may have a secret.
pub fn toml_error(text: &str, error: &toml::de::Error) -> String {
    let Some(before) = error.span().and_then(|span| text.get(..span.start)) else {
        return error.message().to_owned();
    };
    let column = before.chars().rev().take_while(|letter| *letter != '\n').count() + 1;
    format!("line {}, column {column}: {}", before.split('\n').count(), error.message())
}

/// Creates or replaces a file that only its owner can read. A crash leaves the old or the new content.
///
/// # Errors
/// It is a mount point, or the system refused.
pub fn replace_private(path: &Path, text: &str) -> io::Result<()> {
    path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    std::fs::create_dir_all(parent(path))?;
    holdfast_os::replace_file(&RealDisk, path, text.as_bytes()).map_err(|error| match error.source.kind() {
        // Written in place it could be lost in a crash.
        io::ErrorKind::ResourceBusy => io::Error::other("it is a mount point: mount its directory instead"),
        _ => error.source,
    })
}

/// The directory of a file.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
