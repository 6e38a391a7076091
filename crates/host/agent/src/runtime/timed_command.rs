//! Runs a probe or another command of the app in its instance, with a timeout, and keeps a part of its output.

use crate::runtime::{Execution, ExitCode, Streams};
use holdfast_agent_host::{
    command::AGENT_COMMAND_TIMEOUT,
    tenant::{Slot, Tenant, TenantPool},
};
use holdfast_types::{DurationMs, limits};
use parking_lot::Mutex;
use std::{
    io,
    os::fd::OwnedFd,
    sync::{Arc, LazyLock},
    time::Duration,
};
use tokio::{io::AsyncReadExt, net::unix::pipe, time::timeout};

/// `exec` probes that an agent starts at once; the others wait their turn. A program that has started holds no slot: it
/// runs within the limits of its instance, which has one probe at a time.
const PROBE_EXECS: usize = 8;
/// How long the runtime may take around an `exec` probe, besides the probe's own bound.
const PROBE_EXEC_OVERHEAD_TIMEOUT: DurationMs = DurationMs::from_secs(5);
/// How long to wait for the end of the output after the program has ended.
const OUTPUT_WAIT: Duration = Duration::from_millis(50);

static SLOTS: LazyLock<TenantPool> = LazyLock::new(|| TenantPool::new("starting probes", PROBE_EXECS));

/// A command has not succeeded. `output` is a part of what it printed, formatted as the end of a message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("{name} could not be started: {error}")]
    Io { name: String, error: io::Error },
    #[error("the runtime has not started {name} within {limit}")]
    StartTimedOut { name: String, limit: DurationMs },
    #[error("{name} did not end within {limit:?} and was killed{output}")]
    TimedOut { name: String, limit: Duration, output: String },
    #[error("{name} ended with {code}{output}")]
    Failed { name: String, code: ExitCode, output: String },
}

impl CommandError {
    fn io(name: &str, error: io::Error) -> Self {
        Self::Io { name: name.to_owned(), error }
    }
}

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

/// Runs a probe. `start` starts it with the given streams.
///
/// # Errors
/// The program could not be started, has failed, or did not end in time. The message has the start of its output.
pub(crate) async fn run<F: Future<Output = io::Result<Box<dyn Execution>>>>(
    tenant: &Tenant,
    start: impl FnOnce(Streams) -> F,
    limit: Duration,
) -> Result<(), CommandError> {
    let slot = SLOTS.take(tenant.holders()).await;
    let timeouts = Timeouts { start: PROBE_EXEC_OVERHEAD_TIMEOUT, run: limit };
    supervise("the probe", start, timeouts, Keep::Start, Some(slot)).await
}

/// Runs a command other than a probe, called `name` in errors. These have the end of its output, where the cause usually is.
pub(crate) async fn run_command<F: Future<Output = io::Result<Box<dyn Execution>>>>(
    name: &str,
    start: impl FnOnce(Streams) -> F,
    limit: DurationMs,
) -> Result<(), CommandError> {
    let timeouts = Timeouts { start: AGENT_COMMAND_TIMEOUT, run: limit.into() };
    supervise(name, start, timeouts, Keep::End, None).await
}

/// As [`run_command`], for a program that names its cause first and then quotes its input. Errors have the start of its output.
pub(crate) async fn run_step<F: Future<Output = io::Result<Box<dyn Execution>>>>(
    name: &str,
    start: impl FnOnce(Streams) -> F,
    limit: DurationMs,
) -> Result<(), CommandError> {
    let timeouts = Timeouts { start: AGENT_COMMAND_TIMEOUT, run: limit.into() };
    supervise(name, start, timeouts, Keep::Start, None).await
}

/// Starts a command and waits for it to end, with separate timeouts for the start and the run. `start_slot` is released
/// once the command has started. An error includes the part of the output that `keep` selects.
async fn supervise<F>(
    name: &str,
    start: impl FnOnce(Streams) -> F,
    timeouts: Timeouts,
    keep: Keep,
    start_slot: Option<Slot>,
) -> Result<(), CommandError>
where
    F: Future<Output = io::Result<Box<dyn Execution>>>,
{
    let (reader, writer) = io::pipe().map_err(|error| CommandError::io(name, error))?;
    let output = Output::collect(reader.into(), keep).map_err(|error| CommandError::io(name, error))?;
    let stdout = writer.try_clone().map_err(|error| CommandError::io(name, error))?;
    let streams = Streams::Pipes { stdin: None, stdout: stdout.into(), stderr: writer.into() };

    // The start has its own timeout, because it can be slow on a busy host.
    let Ok(started) = timeout(timeouts.start.into(), start(streams)).await else {
        return Err(CommandError::StartTimedOut { name: name.to_owned(), limit: timeouts.start });
    };
    let mut execution = started.map_err(|error| CommandError::io(name, error))?;
    drop(start_slot);

    // Dropping the execution kills a program that still runs.
    let ended = timeout(timeouts.run, execution.wait()).await;
    drop(execution);

    match ended {
        Ok(Ok(code)) if code.is_success() => Ok(()),
        Ok(Ok(code)) => Err(CommandError::Failed { name: name.to_owned(), code, output: output.end().await }),
        Ok(Err(error)) => Err(CommandError::io(name, error)),
        Err(_) => Err(CommandError::TimedOut {
            name: name.to_owned(),
            limit: timeouts.run,
            output: output.end().await,
        }),
    }
}

/// A part of a program's output. The rest is read and dropped, so that the program is never blocked.
struct Output {
    collected: Arc<Mutex<Vec<u8>>>,
    reading: tokio::task::JoinHandle<()>,
}

impl Output {
    fn collect(reader: OwnedFd, keep: Keep) -> io::Result<Self> {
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
        Ok(Self { collected, reading })
    }

    /// The output, formatted as the end of a message.
    async fn end(mut self) -> String {
        // Another process of the program may keep the pipe open.
        let _ = timeout(OUTPUT_WAIT, &mut self.reading).await;
        let bytes = self.collected.lock();
        let text = String::from_utf8_lossy(&bytes).trim().replace('\n', "; ");
        if text.is_empty() { text } else { format!(": {text}") }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        self.reading.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::ExitCode;
    use futures_util::FutureExt as _;
    use holdfast_testkit::shares::take_all;

    /// A program that runs for this long.
    struct Sleep(Duration);

    #[async_trait::async_trait]
    impl Execution for Sleep {
        async fn wait(&mut self) -> io::Result<ExitCode> {
            tokio::time::sleep(self.0).await;
            Ok(ExitCode(0))
        }
    }

    async fn probe(app: &str, seconds: u64) -> Result<(), String> {
        let program: Box<dyn Execution> = Box::new(Sleep(Duration::from_secs(seconds)));
        run(&Tenant::new("probes", app, "prod"), |_| async { Ok(program) }, Duration::from_secs(7200))
            .await
            .map_err(|error| error.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn slow_probes_hold_up_no_others() {
        let mut slow =
            Box::pin(futures_util::future::join_all((0..=PROBE_EXECS).map(|_| probe("slow", 3600))));
        assert_eq!(slow.as_mut().now_or_never(), None);
        assert_eq!(SLOTS.used(), 0, "programs that have started hold no slots");
        let _starting = take_all(&SLOTS, Tenant::new("probes", "slow", "prod").holders());
        assert_eq!(timeout(Duration::from_secs(60), probe("quick", 0)).await, Ok(Ok(())));
    }
}
