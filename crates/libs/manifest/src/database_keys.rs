//! The keys of `[databases.NAME]` that are those of a process or of a volume, and their defaults.

/// The keys of a database that belong to its process.
pub const DATABASE_PROCESS_KEYS: [&str; 8] =
    ["image", "pull", "memory", "cpu", "runtime", "placement", "keep_awake", "stop_grace"];
/// The keys of a database that belong to its volume.
pub const DATABASE_VOLUME_KEYS: [&str; 5] = ["size", "grows", "backup", "disposable", "renamed_from"];
/// The memory cap of a database that names none.
pub const DATABASE_MEMORY: &str = "512Mi";
/// The size at which a database starts that names none.
pub const DATABASE_SIZE: &str = "5Gi";
