//! Starts instances with `conmon`, their monitor.
//!
//! Each instance has a monitor, which keeps running when the agent ends. It writes the output of the instance to files (see
//! `crates/host/agent-logs/src/store.rs`), and its exit status. See `docs/internals/runtime.md`.
//!
//! ```text
//!  agent ──starts──▶ conmon ──runs──▶ runc create ──▶ init (waits)      sends the process id over a pipe
//!  agent ─────────────────── reads runc's pipe ────▶ init executes the program of the instance
//!                    conmon ◀── output, exit status
//! ```

use super::{ExitCode, user_namespaces};
use holdfast_agent_host::{
    command::{AGENT_COMMAND_TIMEOUT, detail},
    detached,
    paths::{AgentPaths, InstancePaths},
    preflight::Tools,
};
use holdfast_types::{ByteSize, InstanceId, run::Attached};
use serde::Deserialize;
use std::{
    io,
    os::fd::{AsRawFd, OwnedFd},
    process::Stdio,
    time::Duration,
};
use tokio::{io::AsyncReadExt, net::unix::pipe};

/// The runtime did not create the instance.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CreateError {
    /// The monitor failed.
    #[error("conmon: {0}")]
    Monitor(String),
    /// `runc` failed.
    #[error("{0}")]
    Refused(String),
}

impl From<io::Error> for CreateError {
    fn from(error: io::Error) -> Self {
        Self::Monitor(error.to_string())
    }
}

/// The message of `conmon` over its pipe: the process id, or -1 and the error.
#[derive(Deserialize)]
struct Created {
    data: i32,
    #[serde(default)]
    message: String,
}

/// Creates the container of a prepared bundle, and returns the id of its first process, which waits until the container
/// is started.
///
/// The monitor begins a new log file by itself at `log_limit`. An `attached` run has no log: see `attach.rs`.
pub(crate) async fn create(
    tools: &Tools,
    paths: &AgentPaths,
    id: InstanceId,
    log_limit: ByteSize,
    attached: Option<Attached>,
) -> Result<i32, CreateError> {
    let (reader, writer) = io::pipe()?;
    let mut monitor = spawn(tools, paths, id, log_limit, attached, OwnedFd::from(writer))?;
    // This task reaps the monitor, which ends with its instance.
    let waiting = tokio::spawn(async move { monitor.wait().await });

    let mut reader = pipe::Receiver::from_owned_fd(OwnedFd::from(reader))?;
    let Ok(line) = tokio::time::timeout(Duration::from(AGENT_COMMAND_TIMEOUT), read_line(&mut reader)).await
    else {
        return Err(CreateError::Monitor(format!("no answer within {}", AGENT_COMMAND_TIMEOUT)));
    };
    let line = line?;

    let Ok(created) = serde_json::from_slice::<Created>(&line) else {
        let status = tokio::time::timeout(Duration::from_secs(1), waiting).await;
        return Err(CreateError::Monitor(format!("ended without a message: {status:?}")));
    };
    match created.data {
        pid if pid > 0 => Ok(pid),
        _ => Err(CreateError::Refused(detail(created.message.trim_start_matches("runc create failed: ")))),
    }
}

/// Reads the monitor's message, which is one line. The pipe stays open as long as the monitor runs.
async fn read_line(reader: &mut pipe::Receiver) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    let mut chunk = [0; 4096];
    while !line.contains(&b'\n') && line.len() < 64 << 10 {
        match reader.read(&mut chunk).await? {
            0 => break,
            count => line.extend_from_slice(&chunk[..count]),
        }
    }
    Ok(line)
}

/// Starts conmon, which creates an instance's container and monitors it. conmon writes the result of the creation to
/// `pipe`.
fn spawn(
    tools: &Tools,
    paths: &AgentPaths,
    id: InstanceId,
    log_limit: ByteSize,
    attached: Option<Attached>,
    pipe: OwnedFd,
) -> io::Result<tokio::process::Child> {
    let instance_paths = paths.instance(id);
    let bundle = &instance_paths.bundle;
    let name = id.to_string();
    let max_size = log_limit.bytes().to_string();
    let pipe_fd = pipe.as_raw_fd();
    let log = format!("--log-path=k8s-file:{}", instance_paths.log.display());
    let streams: &[&str] = match attached {
        None => &[&log],
        Some(Attached::Pipes) => &["--log-path=none", "--stdin"],
        Some(Attached::Terminal) => &["--log-path=none", "--terminal"],
    };

    let mut command = detached::command(&tools.conmon);
    command
        .args(["--api-version", "1", "--sync", "--cid", &name, "--cuuid", &name, "--name", &name])
        .arg("--runtime")
        .arg(&tools.runc)
        .arg("--bundle")
        .arg(bundle)
        .arg("--persist-dir")
        .arg(bundle)
        .arg("--container-pidfile")
        .arg(bundle.join("pid"))
        .args(streams)
        .args(["--log-size-max", &max_size, "--no-sync-log", "--full-attach"])
        // Linux allows only 200 keyrings per user, and containers cannot use keys anyway.
        .arg("--no-new-keyring")
        .args(["--runtime-arg", "--root", "--runtime-arg"])
        .arg(&paths.runtime)
        .args(["--runtime-arg", "--log", "--runtime-arg"])
        .arg(bundle.join("runc.log"))
        .env("_OCI_SYNCPIPE", pipe_fd.to_string())
        .current_dir(bundle)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    user_namespaces::allow_setting_limits(&mut command, &paths.exposed_root(id));

    // SAFETY: between fork and exec only `fcntl` is called, which is async-signal-safe.
    unsafe { command.pre_exec(move || keep_open_across_exec(pipe_fd)) };
    let child = command.spawn();
    drop(pipe);
    child
}

fn keep_open_across_exec(fd: std::os::fd::RawFd) -> io::Result<()> {
    // SAFETY: the call touches no memory, and the parent keeps the descriptor open until after the fork.
    if unsafe { libc::fcntl(fd, libc::F_SETFD, 0) } == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Waits up to a second for the exit status, which the monitor writes after the instance has ended. `None` if the monitor
/// was killed too.
pub(crate) async fn exit_code(own: &InstancePaths) -> Option<ExitCode> {
    let path = &own.exit;
    let mut waited = Duration::ZERO;
    let pause = Duration::from_millis(2);
    while waited < Duration::from_secs(1) {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        if let Ok(status) = text.trim().parse() {
            return Some(ExitCode(status));
        }
        tokio::time::sleep(pause).await;
        waited += pause;
    }
    None
}
