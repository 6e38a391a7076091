//! The backup of the log that an upgrade begins with.
//!
//! It is on the leader's own disk, so it needs no store, and a store that is down does not block the way back from a bad
//! version. It protects against that version, and not against the loss of the machine.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_backup::{BackupDestination, Key, Live, Reuse};
use holdfast_log::Log;
use holdfast_os::{RealDisk, SystemClock};
use holdfast_server_core::Core;
use holdfast_types::limits;
use std::{
    error::Error,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::Arc,
};

/// How many of these backups are kept.
const KEPT: NonZeroUsize = NonZeroUsize::new(5).expect("it is not zero");

/// Backs up the log of a data directory, and reads the backup back. Returns the directory of the backups. Their key is
/// the file `key` beside that directory.
///
/// # Errors
/// The log cannot be read, or the disk cannot be written.
pub async fn make(
    core: &Core,
    log: Arc<dyn Log>,
    data_dir: &Path,
) -> Result<PathBuf, Box<dyn Error + Send + Sync>> {
    let dir = data_dir.join("upgrade-backups").join(core.cluster_id());
    let store = BackupDestination::open(&dir.to_string_lossy())?;
    let key_file = dir.with_file_name("key");
    if !key_file.exists() {
        let bytes = [core.random().u128(), core.random().u128()].map(u128::to_le_bytes).concat();
        holdfast_os::replace_file(&RealDisk, &key_file, STANDARD.encode(bytes).as_bytes())?;
    }
    let key = Key::from_file(&key_file)?;
    let source = Arc::new(Live::new(log, Arc::new(RealDisk), &data_dir.join("log")));
    holdfast_backup::backup(&store, &key, source, &SystemClock, Reuse::Objects).await?;
    holdfast_backup::prune(&store, &key, &SystemClock, KEPT, limits::BACKUP_GRACE).await?;
    Ok(dir)
}
