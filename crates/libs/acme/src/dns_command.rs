//! The user's program for DNS-01, called as by the `exec` provider of lego:
//!
//! ```text
//! PROGRAM present _acme-challenge.shop.example. VALUE
//! PROGRAM cleanup _acme-challenge.shop.example. VALUE
//! ```
//!
//! `present` adds a TXT record and returns when the zone's name servers serve it; unlike lego, we do not wait for that.
//! `cleanup` removes it, and may be called for a record that is not there. Exit status 0 is success. The program has the
//! server's user and environment. The end of its standard error is shown with a failure, so it must print no secrets.

use crate::error::Error;
use holdfast_types::{DurationMs, certificate::Cause};
use rustix::process::{Pid, Signal, kill_process_group};
use std::{path::Path, process::Stdio, time::Duration};
use tokio::{
    io::AsyncReadExt,
    process::{ChildStderr, Command},
    time::timeout,
};

/// Bytes of the end of the DNS command's standard error that are kept.
const ACME_DNS_COMMAND_STDERR_BYTES: usize = 1000;
/// How long standard error is read after the program has ended. A child of it may keep the pipe open.
const STDERR_DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Clone, Copy)]
pub(crate) enum Action {
    Present,
    Cleanup,
}

/// Kills a program with its children, unless it has ended.
struct KillOnDrop {
    process_group: Option<Pid>,
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if let Some(group) = self.process_group {
            kill_process_group(group, Signal::KILL).ok();
        }
    }
}

/// Runs the user's program to add or remove the TXT record of a name. It is killed after the time `within`.
pub(crate) async fn run(
    program: &Path,
    action: Action,
    name: &str,
    value: &str,
    within: DurationMs,
) -> Result<(), Error> {
    let action = match action {
        Action::Present => "present",
        Action::Cleanup => "cleanup",
    };
    let record = format!("_acme-challenge.{name}.");

    let mut command = Command::new(program);
    command.args([action, &record, value]).process_group(0);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());

    run_to_end(command, within).await.map_err(|failure| {
        Error::new(Cause::DnsCommand, format!("`{} {action} {record}` {failure}", program.display()))
    })
}

/// Runs a command until it exits, and kills its process group if it takes longer than `time_limit`.
///
/// The error says how the command failed, and quotes the end of its standard error.
async fn run_to_end(mut command: Command, time_limit: DurationMs) -> Result<(), String> {
    let mut child = command.spawn().map_err(|error| format!("cannot be started: {error}"))?;
    let process_group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let mut kill_guard = KillOnDrop { process_group };
    let mut stderr = child.stderr.take().expect("it is piped");

    // Standard error is read while the program runs, so that a full pipe does not block it.
    let mut stderr_tail = Vec::new();
    let exit = async {
        tokio::select! {
            status = child.wait() => status,
            () = read_tail(&mut stderr, &mut stderr_tail) => child.wait().await,
        }
    };
    let failure = match timeout(time_limit.into(), exit).await {
        Ok(Ok(status)) => {
            // The program has exited by itself, so the guard must not kill its process group.
            kill_guard.process_group = None;
            if status.success() {
                return Ok(());
            }
            format!("failed ({status})")
        }
        Ok(Err(error)) => format!("failed: {error}"),
        Err(_) => format!("timed out after {time_limit}"),
    };

    // Dropping the guard kills the program if it still runs. Then the rest of its output is read.
    drop(kill_guard);
    let _best_effort = timeout(STDERR_DRAIN_TIMEOUT, read_tail(&mut stderr, &mut stderr_tail)).await;

    let stderr_text = String::from_utf8_lossy(&stderr_tail);
    match stderr_text.trim() {
        "" => Err(failure),
        output => Err(format!("{failure}: {output}")),
    }
}

async fn read_tail(stderr: &mut ChildStderr, tail: &mut Vec<u8>) {
    let mut buffer = [0; 1024];
    while let Ok(count @ 1..) = stderr.read(&mut buffer).await {
        tail.extend_from_slice(&buffer[..count]);
        tail.drain(..tail.len().saturating_sub(ACME_DNS_COMMAND_STDERR_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ACME_ERROR_BYTES;
    use std::{fs, os::unix::fs::PermissionsExt};

    #[tokio::test]
    async fn a_command_that_hangs_is_killed_with_its_children() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("hang");
        fs::write(&program, "#!/bin/sh\nseq 5000 >&2\nsleep 600 &\necho \"child $!\" >&2\nwait\n").unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        let result = run(&program, Action::Present, "shop.example", "value", DurationMs::from_secs(3)).await;
        let error = result.unwrap_err();
        assert!(error.message.contains("3s") && error.message.len() < ACME_ERROR_BYTES, "{error}");
        let stat = format!("/proc/{}/stat", error.message.rsplit_once("child ").unwrap().1);
        let ended = async {
            while fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z")) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(30), ended).await.expect("the child ends");
    }
}
