//! Commands in running containers.
//!
//! `runc exec` starts one in a new process group, writes its process id into a file, and waits for it.

use super::{Execution, ExitCode};
use async_trait::async_trait;
use rustix::process::{Pid, Signal, kill_process_group};
use std::{io, os::unix::process::ExitStatusExt as _, path::PathBuf, time::Duration};
use tokio::process::{Child, Command};

/// Between checks whether `runc` has started the program.
const START_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// A running `runc exec`.
pub(super) struct RuncExec {
    runc: Child,
    pid_file: PathBuf,
}

impl RuncExec {
    /// Runs `runc`, and waits until it has written `pid_file` or has ended.
    pub(super) async fn start(mut runc: Command, pid_file: PathBuf) -> io::Result<Self> {
        let _ = std::fs::remove_file(&pid_file);
        // A `runc` that was killed while it wrote that file has left this one, and the next would refuse to run.
        let unfinished = format!(".{}", pid_file.file_name().unwrap_or_default().display());
        let _ = std::fs::remove_file(pid_file.with_file_name(unfinished));
        let mut exec = Self { runc: runc.kill_on_drop(true).spawn()?, pid_file };
        // Closes this process's copies of the streams.
        drop(runc);
        while exec.runc.try_wait()?.is_none() && exec.program().is_none() {
            tokio::time::sleep(START_CHECK_INTERVAL).await;
        }
        Ok(exec)
    }

    fn program(&self) -> Option<Pid> {
        let pid = std::fs::read_to_string(&self.pid_file).ok()?.trim().parse().ok()?;
        Pid::from_raw(pid).filter(|pid| pid.as_raw_nonzero().get() > 1)
    }
}

#[async_trait]
impl Execution for RuncExec {
    async fn wait(&mut self) -> io::Result<ExitCode> {
        let status = self.runc.wait().await?;
        Ok(ExitCode(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default())))
    }
}

impl Drop for RuncExec {
    fn drop(&mut self) {
        // Only while `runc` waits for the program can its process id not be reused.
        if let (Ok(None), Some(program)) = (self.runc.try_wait(), self.program()) {
            let _ = kill_process_group(program, Signal::KILL);
        }
        let _ = std::fs::remove_file(&self.pid_file);
    }
}
