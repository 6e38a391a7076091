//! The default interval of backups of the log, and the bounds of their store.

use crate::DurationMs;

/// The default interval of automatic backups.
pub const BACKUP_INTERVAL: DurationMs = DurationMs::from_secs(24 * 3600);
/// Objects younger than this are not pruned: a backup that runs has not named them yet.
pub const BACKUP_GRACE: DurationMs = DurationMs::from_secs(24 * 3600);
/// Objects in a store of backups.
pub const BACKUP_OBJECTS: usize = 4 << 20;
/// Characters in one text field of a backup event: a destination, a name, a reason.
pub const BACKUP_TEXT_CHARS: usize = 400;
