//! Runs a probe or another command of the app in a container, with the user and environment of its process.
//!
//! `runc exec` starts it in a new process group, which is killed as a whole after the timeout.

use crate::{
    process::command::AGENT_COMMAND_TIMEOUT,
    tenant::{Slot, Tenant, TenantPool},
};
use holdfast_types::{DurationMs, limits};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};
use std::{
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    process::Stdio,
    sync::{Arc, LazyLock},
    time::Duration,
};
use tokio::{
    io::AsyncReadExt,
    net::unix::pipe,
    process::{Child, Command},
    time::{sleep, timeout},
};

/// `exec` probes that an agent starts at once; the others wait their turn. A program that has started holds no slot: it
/// runs within the limits of its instance, which has one probe at a time.
const PROBE_EXECS: usize = 8;
/// How long the runtime may take around an `exec` probe, besides the probe's own bound.
const PROBE_EXEC_OVERHEAD_TIMEOUT: DurationMs = DurationMs::from_secs(5);
/// Between checks whether the runtime has started the program.
const START_CHECK: Duration = Duration::from_millis(5);
/// How long to wait for the end of the output after the program has ended.
const OUTPUT_WAIT: Duration = Duration::from_millis(50);

static SLOTS: LazyLock<TenantPool> = LazyLock::new(|| TenantPool::new("starting probes", PROBE_EXECS));

/// Which part of a long output is kept.
#[derive(Clone, Copy)]
enum Keep {
    Start,
    End,
}

/// How long a program may take to start, and then to run.
#[derive(Clone, Copy)]
struct Timeouts {
    start: DurationMs,
    run: Duration,
}

/// Runs a probe with this command of the runtime, which writes the process id into `pid_file`.
///
/// # Errors
/// The program could not be started, has failed, or did not end in time. The message has the start of its output.
pub(crate) async fn run(
    tenant: &Tenant,
    runtime: Command,
    pid_file: &Path,
    limit: Duration,
) -> Result<(), String> {
    let slot = SLOTS.take(tenant.holders()).await;
    let timeouts = Timeouts { start: PROBE_EXEC_OVERHEAD_TIMEOUT, run: limit };
    supervise("the probe", runtime, pid_file, timeouts, Keep::Start, Some(slot)).await
}

/// The same for another command, called `name` in errors. These have the end of its output, where the cause usually is.
pub(crate) async fn run_command(
    name: &str,
    runtime: Command,
    pid_file: &Path,
    limit: DurationMs,
) -> Result<(), String> {
    let timeouts = Timeouts { start: AGENT_COMMAND_TIMEOUT, run: limit.into() };
    supervise(name, runtime, pid_file, timeouts, Keep::End, None).await
}

async fn supervise(
    name: &str,
    mut runtime: Command,
    pid_file: &Path,
    timeouts: Timeouts,
    keep: Keep,
    start_slot: Option<Slot>,
) -> Result<(), String> {
    let Timeouts { start: start_limit, run: limit } = timeouts;
    let broken = |error: std::io::Error| format!("{name} could not be started: {error}");
    let _ = std::fs::remove_file(pid_file);
    // A runtime that was killed while it wrote that file has left this one, and the next would refuse to run.
    let unfinished = format!(".{}", pid_file.file_name().unwrap_or_default().display());
    let _ = std::fs::remove_file(pid_file.with_file_name(unfinished));
    let (reader, writer) = std::io::pipe().map_err(broken)?;
    let output = Output::collect(OwnedFd::from(reader), keep).map_err(broken)?;
    runtime.stdin(Stdio::null()).kill_on_drop(true);
    runtime.stdout(writer.try_clone().map_err(broken)?).stderr(writer);
    let child = runtime.spawn().map_err(broken)?;
    drop(runtime);
    let mut running = Running { child, pid_file: pid_file.to_owned() };
    // The timeout of the probe does not include the start, which can be slow on a busy host.
    let started = async {
        loop {
            match running.child.try_wait() {
                Ok(None) if running.program().is_none() => sleep(START_CHECK).await,
                _ => return,
            }
        }
    };
    if timeout(Duration::from(start_limit), started).await.is_err() {
        return Err(format!("the runtime has not started {name} within {start_limit}"));
    }
    drop(start_slot);
    match timeout(limit, running.child.wait()).await {
        Err(_) => {
            running.kill();
            Err(format!("{name} did not end within {limit:?} and was killed{}", output.end().await))
        }
        Ok(Err(error)) => Err(broken(error)),
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => {
            let code = status.code().map_or_else(|| status.to_string(), |code| format!("exit status {code}"));
            Err(format!("{name} ended with {code}{}", output.end().await))
        }
    }
}

/// A running probe. It is killed when this is dropped.
struct Running {
    child: Child,
    pid_file: PathBuf,
}

impl Running {
    fn program(&self) -> Option<Pid> {
        let pid = std::fs::read_to_string(&self.pid_file).ok()?.trim().parse().ok()?;
        Pid::from_raw(pid).filter(|pid| pid.as_raw_nonzero().get() > 1)
    }

    /// Kills it if the runtime still waits for it, because only then its process id cannot be reused.
    fn kill(&mut self) {
        if let (Ok(None), Some(program)) = (self.child.try_wait(), self.program()) {
            let _ = kill_process_group(program, Signal::KILL);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A part of a program's output. The rest is read and dropped, so that the program is never blocked.
struct Output(Arc<Mutex<Vec<u8>>>, tokio::task::JoinHandle<()>);

impl Output {
    fn collect(reader: OwnedFd, keep: Keep) -> std::io::Result<Self> {
        let mut reader = pipe::Receiver::from_owned_fd(reader)?;
        let collected = Arc::new(Mutex::new(Vec::new()));
        let text = Arc::clone(&collected);
        let reading = tokio::spawn(async move {
            let mut chunk = [0; 1024];
            while let Ok(count @ 1..) = reader.read(&mut chunk).await {
                let mut text = text.lock();
                text.extend_from_slice(&chunk[..count]);
                match keep {
                    Keep::Start => text.truncate(limits::DETAIL_CHARS * 4),
                    Keep::End => {
                        let excess = text.len().saturating_sub(limits::VOLUME_ERROR_BYTES * 2 / 3);
                        text.drain(..excess);
                    }
                }
            }
        });
        Ok(Self(collected, reading))
    }

    /// The output, formatted as the end of a message.
    async fn end(mut self) -> String {
        // Another process of the program may keep the pipe open.
        let _ = timeout(OUTPUT_WAIT, &mut self.1).await;
        let text = self.0.lock();
        let text = String::from_utf8_lossy(&text).trim().replace('\n', "; ");
        if text.is_empty() { text } else { format!(": {text}") }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        self.1.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenant::tests::take_all;

    const LONG: Duration = Duration::from_secs(3600);
    const PATIENCE: Duration = Duration::from_secs(60);

    /// Probes with a shell in the place of the runtime.
    async fn probe(app: &str, pid_file: PathBuf, program: &str) -> Result<(), String> {
        let mut runtime = Command::new("sh");
        runtime.args(["-c", &format!("echo $$ > \"$0\"; exec {program}")]).arg(&pid_file).process_group(0);
        run(&Tenant::new("probes", app, "prod"), runtime, &pid_file, LONG).await
    }

    #[tokio::test]
    async fn slow_probes_hold_up_no_others() {
        let dir = tempfile::tempdir().expect("a directory");
        let files: Vec<_> = (0..=PROBE_EXECS).map(|number| dir.path().join(number.to_string())).collect();
        let slow = files.iter().map(|file| probe("slow", file.clone(), "sleep 3600"));
        let quick = async {
            while !files.iter().all(|file| file.exists()) {
                sleep(START_CHECK).await;
            }
            let _starting = take_all(&SLOTS, &Tenant::new("probes", "slow", "prod"));
            probe("quick", dir.path().join("quick"), "true").await
        };
        tokio::select! {
            ended = futures_util::future::join_all(slow) => panic!("{ended:?}"),
            result = timeout(PATIENCE, quick) => assert_eq!(result, Ok(Ok(()))),
        }
    }
}
