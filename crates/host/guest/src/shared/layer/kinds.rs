//! What the name and the first bytes of a file say about it. These rules know no framework: they are the conventions of all.

use infer::MatcherType;
use std::path::Path;

/// Nothing below these paths is an app's data.
const NEVER_DATA: [&str; 20] = [
    "/bin",
    "/dev",
    "/lib",
    "/lib64",
    "/proc",
    "/sbin",
    "/sys",
    "/usr/bin",
    "/usr/include",
    "/usr/lib",
    "/usr/local/lib",
    "/usr/sbin",
    "/var/lib/apt",
    "/var/lib/dnf",
    "/var/lib/dpkg",
    "/var/lib/nginx",
    "/var/lib/php",
    "/var/lib/rpm",
    "/var/lib/systemd",
    "/var/lock",
];
/// Below these paths only databases count, and what is in a folder for uploads.
const NO_UPLOADS: [&str; 5] = ["/etc", "/usr/local/bin", "/usr/local/etc", "/usr/local/share", "/var/spool"];
/// A volume at one of these paths would hide the system.
const SYSTEM_DIRS: [&str; 9] =
    ["/", "/etc", "/home", "/root", "/usr", "/usr/local", "/usr/share", "/var", "/var/lib"];

/// A directory whose name ends with one of these words is made again or can be done without.
const TEMPORARY_WORDS: [&str; 16] = [
    "cache", "caches", "pycache", "tmp", "temp", "run", "log", "logs", "session", "sessions", "pids",
    "locks", "sockets", "npm", "pki", "git",
];
/// Directories of dependencies.
const DEPENDENCIES: [&str; 6] = ["node_modules", "site-packages", "vendor", ".gradle", ".m2", ".nuget"];
/// What is written into a directory with such a word in its name is an upload.
const UPLOAD_WORDS: [&str; 4] = ["upload", "uploads", "media", "attachments"];
/// What is written into a directory with such a word in its name is an upload, unless it is code.
const DATA_WORDS: [&str; 8] =
    ["avatars", "blobs", "data", "documents", "files", "images", "photos", "storage"];

const TEMPORARY_EXTENSIONS: [&str; 12] =
    ["cache", "lck", "lock", "log", "out", "part", "pid", "sock", "swp", "temp", "tmp", "wal"];
const CODE_EXTENSIONS: [&str; 25] = [
    "beam", "cjs", "class", "conf", "css", "dll", "erb", "htaccess", "htm", "html", "jar", "js", "jsx",
    "map", "mjs", "node", "php", "pl", "py", "pyc", "rb", "sh", "so", "ts", "tsx",
];
const UPLOAD_EXTENSIONS: [&str; 20] = [
    "avif", "csv", "docx", "gif", "heic", "jpeg", "jpg", "mov", "mp3", "mp4", "odt", "pdf", "png", "pptx",
    "svg", "wav", "webm", "webp", "xlsx", "zip",
];

/// The files that a database keeps beside its own: SQLite's three, and DuckDB's.
pub(super) const SIDE_SUFFIXES: [&str; 4] = ["-wal", "-shm", "-journal", ".wal"];
/// The offsets and the bytes by which the files of SQLite, bbolt, LMDB, DuckDB, H2, LiteDB, Redis and Valkey are known.
const DATABASE_MAGIC: [(usize, &[u8]); 8] = [
    (0, b"SQLite format 3\0"),
    (16, &[0xed, 0xda, 0x0c, 0xed]),
    (16, &[0xde, 0xc0, 0xef, 0xbe]),
    (8, b"DUCK"),
    (0, b"H:2,"),
    (32, b"** This is a LiteDB file **"),
    (0, b"REDIS00"),
    (0, b"VALKEY0"),
];
/// The files by which the directories of PostgreSQL, MySQL, MariaDB, MongoDB, LevelDB and RocksDB are known.
const DATABASE_MARKERS: [&str; 5] = ["PG_VERSION", "ibdata1", "aria_log_control", "WiredTiger", "CURRENT"];
/// Small apps keep their records in such a file.
const JSON_DATABASES: [&str; 3] = ["db.json", "data.json", "database.json"];

/// What the directories above a file say about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Zone {
    Plain,
    /// Hidden, or of the system.
    NoUploads,
    Data,
    Uploads,
}

impl Zone {
    /// The zone of the directory at `path` in this one; `None` if it has no data at all.
    pub(super) fn enter(self, path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_string_lossy().to_ascii_lowercase();
        if NEVER_DATA.iter().any(|other| path == Path::new(other)) || is_temporary_dir(&name) {
            return None;
        }

        // Packages put their pictures and documents below `/usr/share`, and nginx has its site there.
        let is_of_package = path.parent() == Some(Path::new("/usr/share")) && name != "nginx";
        Some(if is_upload_dir(&name) {
            Self::Uploads
        } else if name.starts_with(['.', '_'])
            || is_of_package
            || NO_UPLOADS.iter().any(|it| path == Path::new(it))
        {
            Self::NoUploads
        } else if self == Self::Plain && words(&name).any(|word| DATA_WORDS.contains(&word)) {
            Self::Data
        } else {
            self
        })
    }
}

fn words(name: &str) -> impl DoubleEndedIterator<Item = &str> {
    name.split(|character: char| !character.is_ascii_alphanumeric()).filter(|word| !word.is_empty())
}

fn has_extension(name: &str, extensions: &[&str]) -> bool {
    name.rsplit_once('.')
        .is_some_and(|(_, own)| extensions.iter().any(|other| own.eq_ignore_ascii_case(other)))
}

pub(super) fn is_temporary_dir(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    DEPENDENCIES.contains(&name.as_str())
        || words(&name).next_back().is_some_and(|word| TEMPORARY_WORDS.contains(&word))
}

pub(super) fn is_upload_dir(name: &str) -> bool {
    words(&name.to_ascii_lowercase()).next_back().is_some_and(|word| UPLOAD_WORDS.contains(&word))
}

pub(super) fn is_system_dir(path: &Path) -> bool {
    SYSTEM_DIRS.iter().any(|other| path == Path::new(other))
}

/// Whether a name is a date, a number or a piece of a hash, so that its directory has or will have siblings of its kind.
pub(super) fn is_shard(name: &str) -> bool {
    name.len() <= 2 || name.contains(|character: char| character.is_ascii_digit())
}

pub(super) fn is_temporary_file(name: &str) -> bool {
    name.starts_with('.')
        || name.contains(".log.")
        || has_extension(name, &TEMPORARY_EXTENSIONS)
        || SIDE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

/// Whether the name of a database file says that it is a cache, as `cache.sqlite` does.
pub(super) fn is_cache(name: &str) -> bool {
    let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem).to_ascii_lowercase();
    words(&stem).next_back() == Some("cache")
}

pub(super) fn is_pid_file(name: &str) -> bool {
    has_extension(name, &["pid"])
}

pub(super) fn is_code(name: &str) -> bool {
    has_extension(name, &CODE_EXTENSIONS)
}

/// Whether a file is only there so that Git has its directory.
pub(super) fn is_keep_file(name: &str) -> bool {
    matches!(name, ".gitkeep" | ".keep" | ".gitignore" | ".empty")
}

pub(super) fn marks_database_dir(name: &str) -> bool {
    DATABASE_MARKERS.contains(&name) || has_extension(name, &["aof"])
}

pub(super) fn is_json_database(name: &str) -> bool {
    JSON_DATABASES.contains(&name)
}

pub(super) fn is_database(head: &[u8]) -> bool {
    DATABASE_MAGIC
        .iter()
        .any(|(offset, magic)| head.get(*offset..).is_some_and(|rest| rest.starts_with(magic)))
}

/// Whether a file is a picture, a recording, a document or an archive.
pub(super) fn is_media(name: &str, head: &[u8]) -> bool {
    use MatcherType::{Archive, Audio, Book, Doc, Image, Video};
    has_extension(name, &UPLOAD_EXTENSIONS)
        || infer::get(head)
            .is_some_and(|kind| matches!(kind.matcher_type(), Archive | Audio | Book | Doc | Image | Video))
}
