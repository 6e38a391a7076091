//! Helper processes: roles of this program that run beside the agent and outlive it, such as the resolver.
//!
//! Each has a directory below `/run` with its process id. A later agent finds the process there, takes it over, and
//! replaces it if it runs another release.

use crate::{detached, pidfd::Process, start_and_reconcile_limits::AGENT_RECONCILE};
use holdfast_types::StopSignal;
use std::{
    fs::{File, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::{
    runtime::{Builder, Runtime},
    signal::unix::{SignalKind, signal},
};

/// The user and group `nobody` on every Linux.
pub const NOBODY: u32 = 65534;

/// The group of helpers. Other programs run as `nobody` too, so it is one that neither Debian nor systemd gives out
/// (Debian Policy 9.2.2, <https://systemd.io/UIDS-GIDS/>).
const HELPER_GROUP: u32 = 65532;

/// The file with the process id.
const PID: &str = "pid";

/// One helper process.
#[derive(Debug)]
pub struct Helper {
    /// The subcommand that runs the helper.
    pub role: &'static str,
    pub directory: PathBuf,
    pub program: PathBuf,
}

impl Helper {
    /// Creates its directory, which only root and the helper's group can read: its files name tenants.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn prepare(&self) -> io::Result<()> {
        std::fs::create_dir_all(&self.directory)?;
        if rustix::process::geteuid().is_root() {
            std::os::unix::fs::chown(&self.directory, None, Some(HELPER_GROUP))?;
        }
        std::fs::set_permissions(&self.directory, Permissions::from_mode(0o750))
    }

    /// The running process, whichever agent started it.
    pub fn find(&self) -> Option<Process> {
        let pid = std::fs::read_to_string(self.directory.join(PID)).ok()?.trim().parse().ok()?;
        let process = Process::hold(pid).ok()?;
        // Checked after the process is held: from then on its id cannot be reused.
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let own = self.directory.as_os_str().as_encoded_bytes();
        line.split(|byte| *byte == 0).any(|word| word == own).then_some(process)
    }

    /// Starts it with these standard streams.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn start(&self, input: Stdio, output: Stdio) -> io::Result<Process> {
        self.prepare()?;
        let log = File::create(self.directory.join("log"))?;
        let mut command = detached::command(&self.program);
        command.arg(self.role).arg(&self.directory).stdin(input).stdout(output).stderr(log);
        // The helper allocates little: 6 MB resident instead of 14 (measured at rest).
        command.envs([("MIMALLOC_ALLOW_THP", "0"), ("MIMALLOC_PURGE_DELAY", "0")]);
        let mut child = command.spawn()?;
        let pid = child.id().ok_or(io::ErrorKind::NotFound)?.cast_signed();
        // Reaps it if it ends while this agent runs.
        tokio::spawn(async move { child.wait().await });
        std::fs::write(self.directory.join(PID), pid.to_string())?;
        Process::hold(pid)
    }

    /// Ends it and removes its directory. Only for an agent without instances.
    pub fn stop(&self) {
        if let Some(process) = self.find() {
            process.signal(StopSignal::TERM);
        }
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

/// Whether a process runs the same executable as this one, and not that of another release.
pub fn is_same_program(process: &Process) -> bool {
    let Some(program) = program_inode(&process.pid().to_string()) else { return false };
    program_inode("self") == Some(program)
}

/// Returns the device and the inode of the executable of a process, given its name in `/proc`.
fn program_inode(process: &str) -> Option<(u64, u64)> {
    let metadata = std::fs::metadata(format!("/proc/{process}/exe")).ok()?;
    Some((metadata.dev(), metadata.ino()))
}

/// Prepares this process for its role: it works in its directory and without root privileges.
///
/// # Errors
/// It was not started as a helper process.
pub fn enter(directory: &Path) -> io::Result<Runtime> {
    std::env::set_current_dir(directory)?;
    if rustix::process::geteuid().is_root() {
        // SAFETY: plain calls; the C library applies them to all threads.
        let dropped = unsafe {
            libc::setgroups(0, std::ptr::null()) == 0
                && libc::setgid(HELPER_GROUP) == 0
                && libc::setuid(NOBODY) == 0
        };
        if !dropped {
            return Err(io::Error::last_os_error());
        }
    }
    Builder::new_current_thread().enable_all().build()
}

/// Waits until this helper process is to end: it is told to, another has replaced it, or its directory is gone.
///
/// # Errors
/// Signals cannot be received.
pub async fn stop_requested() -> io::Result<()> {
    let own = std::process::id().to_string();
    let mut terminate = signal(SignalKind::terminate())?;
    loop {
        tokio::select! {
            _ = terminate.recv() => return Ok(()),
            () = tokio::time::sleep(Duration::from(AGENT_RECONCILE)) => {}
        }
        let is_current = std::fs::read_to_string(PID).is_ok_and(|pid| pid == own);
        if !is_current {
            return Ok(());
        }
    }
}
