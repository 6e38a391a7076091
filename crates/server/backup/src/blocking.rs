//! Runs compression, encryption and reads of the log outside the threads of tasks.

use holdfast_log::wal::EntriesError;

/// Runs blocking work on another thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, EntriesError> + Send + 'static,
) -> Result<T, EntriesError> {
    tokio::task::spawn_blocking(work).await.expect("reading and sealing do not panic")
}
