//! What every role's process needs: a runtime, shutdown signals, a data directory.

pub use holdfast_egress::error_chain;

use crate::failure::Failure;
use std::{
    cell::Cell,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// This program, even after its file was replaced or removed.
pub const EXECUTABLE: &str = "/proc/self/exe";

/// The log filter of roles. The consensus library logs every heartbeat that fails; this program logs once that a member
/// is unreachable.
pub const LOG_FILTER: &str = "info,openraft=error";

/// How often a thread of a runtime returns its free memory to the kernel.
const MEMORY_RETURN_INTERVAL: Duration = Duration::from_secs(10);
/// How long a thread for blocking work waits for more. Such threads take turns, so with tokio's ten seconds a few regular
/// checks keep dozens of them alive after a burst, each with its own free memory.
const BLOCKING_THREAD_IDLE: Duration = Duration::from_millis(600);

/// The runtime of a role.
pub fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    build(tokio::runtime::Builder::new_multi_thread())
}

/// Starts a thread with a runtime of its own for each core, or none if there is only one core. A connection of the edge stays on
/// one of them: threads that steal each other's tasks cost it more (docs/internals/runtime.md).
pub fn edge_workers() -> Result<Vec<tokio::runtime::Handle>, Failure> {
    match std::thread::available_parallelism().map_or(1, usize::from) {
        1 => Ok(Vec::new()),
        cores => (0..cores).map(|_| start_edge_worker()).collect(),
    }
}

fn start_edge_worker() -> Result<tokio::runtime::Handle, Failure> {
    let runtime = single_thread()?;
    let handle = runtime.handle().clone();
    let thread = std::thread::Builder::new().name("edge worker".into());
    thread.spawn(move || runtime.block_on(std::future::pending::<()>())).map_err(no_threads)?;
    Ok(handle)
}

/// A runtime on the calling thread.
pub fn single_thread() -> Result<tokio::runtime::Runtime, Failure> {
    build(tokio::runtime::Builder::new_current_thread())
}

fn build(mut builder: tokio::runtime::Builder) -> Result<tokio::runtime::Runtime, Failure> {
    builder.thread_keep_alive(BLOCKING_THREAD_IDLE).on_thread_park(return_free_memory);
    builder.enable_all().build().map_err(no_threads)
}

fn no_threads(error: impl std::fmt::Display) -> Failure {
    Failure::cannot_start(format!("cannot start threads: {error}"), None)
}

/// Returns the free memory of this thread, and of threads that have ended, if that is due. By itself mimalloc does so only
/// while a thread allocates, so a role that has become idle would keep what its last burst of work has needed.
fn return_free_memory() {
    thread_local!(static RETURNED: Cell<Instant> = Cell::new(Instant::now()));
    if RETURNED.get().elapsed() >= MEMORY_RETURN_INTERVAL {
        RETURNED.set(Instant::now());
        // SAFETY: any thread may call this, and it frees nothing that is in use.
        unsafe { libmimalloc_sys::mi_collect(true) };
    }
}

/// Makes the C library return large buffers to the kernel as soon as they are freed. zstd takes its windows from that
/// library, which would otherwise keep over 2 MB for each thread that has ever read or written an archived segment.
pub fn return_large_buffers() {
    // This is the library's initial threshold. Setting it keeps the library from raising it (mallopt(3)).
    // SAFETY: the call only sets a parameter of the allocator, under the allocator's own lock.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 128 << 10);
    }
}

/// Is cancelled at the first SIGTERM or SIGINT. A second SIGINT ends the process immediately. A second SIGTERM does
/// not: a role gets one from the service manager that stops all processes of a service, and one from `up`.
pub fn shutdown_signal() -> Result<CancellationToken, Failure> {
    let mut term = listen_for(SignalKind::terminate())?;
    let mut int = listen_for(SignalKind::interrupt())?;

    let shutdown = CancellationToken::new();
    let cancel = shutdown.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = term.recv() => {}
            _ = int.recv() => {}
        }
        tracing::info!("stopping");
        cancel.cancel();

        int.recv().await;
        tracing::warn!("interrupted again; exiting immediately");
        std::process::exit(1);
    });
    Ok(shutdown)
}

fn listen_for(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::cannot_start(format!("cannot receive signals: {error}"), None))
}

/// Creates a data directory and gives its absolute path. Refuses one that this version cannot read.
pub fn data_dir(dir: &Path) -> Result<PathBuf, Failure> {
    crate::prerelease_data::check(dir)?;
    std::fs::create_dir_all(dir).and_then(|()| dir.canonicalize()).map_err(|error| {
        let what = format!("the data directory {} cannot be used: {error}", dir.display());
        let next = "name another with --data-dir, or run this as a user who may write there";
        Failure::cannot_start(what, Some(next))
    })
}
