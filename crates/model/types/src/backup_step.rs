//! The steps of the backups of the log.

use crate::named_enum;

named_enum! {
    /// What keeps a log restorable, each part on its own schedule.
    #[derive(schemars::JsonSchema)]
    pub enum BackupStep {
        /// Making a whole backup and reading it back.
        Backup = "backup",
        /// Sending the log as it grows.
        Archive = "archive",
        /// Taking old backups away.
        Prune = "prune",
        /// Restoring the last backup aside and folding it.
        Drill = "drill",
        /// Copying pushed images.
        Images = "images",
    }
}
