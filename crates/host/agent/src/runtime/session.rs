//! Commands of users in containers: with a terminal or pipes of their own, and killed with all that they have started.
//!
//! ```text
//!  agent ──forks──▶ monitor ──runs──▶ runc exec --detach ──▶ command      in a control group below that of the container
//!                   monitor ◀── exit status ──────────────────────┘
//! ```
//! Only a detached `runc` hands over the terminal, and does not wait for background processes that hold the output. It
//! leaves the command to the nearest subreaper, which is the monitor. The agent must not be one: a process that it failed
//! to reap would keep its container from ending.

use super::{Execution, ExitCode, SessionStreams};
use async_trait::async_trait;
use holdfast_agent_host::{cgroup, command::detail, detached};
use holdfast_api::exec::Terminal;
use holdfast_guest::shared::program_check::{self, Unrunnable};
use rustix::{
    fs::{MemfdFlags, Mode, OFlags},
    net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags},
};
use serde_json::{Value, json};
use std::{
    fs::File,
    io::{self, IoSliceMut, Write as _},
    mem::MaybeUninit,
    os::{
        fd::{AsRawFd, OwnedFd, RawFd},
        unix::net::UnixListener,
    },
    path::{Path, PathBuf},
    process::Stdio,
};
use tokio::{
    io::AsyncReadExt as _,
    net::unix::pipe,
    process::{Child, Command},
};

/// The command of a session.
pub(super) struct Session {
    monitor: Option<Child>,
    streams: Option<SessionStreams>,
    /// The session's control group.
    group: PathBuf,
}

/// The process of `config.json` in a bundle, with another command. `root` is that of the container. Blocks.
///
/// # Errors
/// The file cannot be read, or the command is [`Unrunnable`].
pub(super) fn process(
    bundle: &Path,
    root: &Path,
    command: &[String],
    terminal: Option<&Terminal>,
) -> io::Result<Value> {
    let mut config: Value = serde_json::from_slice(&std::fs::read(bundle.join("config.json"))?)?;
    let mut process = config["process"].take();
    let mut env: Vec<String> = serde_json::from_value(process["env"].take())?;
    let program = command.first().ok_or(io::ErrorKind::InvalidInput)?;

    let path = env.iter().find_map(|pair| pair.strip_prefix("PATH=")).unwrap_or_default();
    let cwd = Path::new(process["cwd"].as_str().unwrap_or("/"));

    // The program is checked here, because `runc` exits with 255 if it cannot run it, like a command that has failed.
    program_check::check(root, program, cwd, path).map_err(io::Error::other)?;

    process["args"] = json!(command);
    if let Some(Terminal { term, size }) = terminal {
        env.retain(|pair| !pair.starts_with("TERM="));
        env.push(format!("TERM={term}"));
        process["terminal"] = json!(true);
        process["consoleSize"] = json!({"height": size.rows, "width": size.columns});
    }
    process["env"] = json!(env);
    Ok(process)
}

impl Session {
    /// Starts `process` in the container `id`, in the new control group `group`. `runc` is a prepared `runc exec`
    /// command, to which this adds the remaining options and the container's id.
    ///
    /// # Errors
    /// `runc` has not started the process.
    pub(super) async fn start(
        mut runc: Command,
        id: &str,
        bundle: &Path,
        process: &Value,
        group: PathBuf,
    ) -> io::Result<Self> {
        std::fs::create_dir(&group)?;
        let mut session = Self { monitor: None, streams: None, group };

        // Pass the description of the process in an in-memory file, because its variables hold secrets.
        let mut file = File::from(rustix::fs::memfd_create("process", MemfdFlags::CLOEXEC)?);
        file.write_all(process.to_string().as_bytes())?;
        runc.args(["--detach", "--process"]).arg(path_of(&file));

        let (errors, stderr) = open_pipe()?;
        let (start_reader, start_writer) = open_pipe()?;
        let has_terminal = process["terminal"] == true;
        let ends = if has_terminal {
            let (listener, socket) = listen(bundle)?;
            runc.arg("--console-socket").arg(path_of(&socket)).stdin(Stdio::null()).stdout(Stdio::null());
            Ends::Terminal { listener, _socket: socket }
        } else {
            let (stdin, input) = open_pipe()?;
            let (output, stdout) = open_pipe()?;
            runc.stdin(stdin).stdout(stdout);
            Ends::Pipes { input, output }
        };

        let start_writer_fd = start_writer.as_raw_fd();
        runc.arg(id).stderr(stderr);
        // SAFETY: between fork and exec only system calls are made, and nothing is allocated or freed.
        unsafe { runc.pre_exec(move || fork_monitor(start_writer_fd)) };
        session.monitor = Some(runc.spawn()?);
        // Close the agent's copies of the child's pipe ends. The reads below would otherwise never see their end.
        drop((runc, start_writer));

        // The monitor writes one byte once the command runs. If `runc` fails, the pipe ends without it.
        let mut errors = pipe::Receiver::from_owned_fd(errors)?;
        let mut start_signal = pipe::Receiver::from_owned_fd(start_reader)?;
        let has_started = start_signal.read(&mut [0]).await? > 0;
        drop(start_signal);
        if !has_started {
            let mut text = [0; 4096];
            let length = errors.read(&mut text).await?;
            return Err(refusal(&String::from_utf8_lossy(&text[..length]), process));
        }

        session.streams = Some(ends.into_streams(errors)?);
        Ok(session)
    }

    /// Ends all of its processes: at once, before they can take the end of their streams for that of their input.
    fn end(&self) {
        cgroup::kill(&self.group);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(cgroup::destroy(self.group.clone()));
        }
    }
}

#[async_trait]
impl Execution for Session {
    async fn wait(&mut self) -> io::Result<ExitCode> {
        let status = self.monitor.as_mut().ok_or(io::ErrorKind::NotFound)?.wait().await?;
        self.end();
        status.code().map(ExitCode).ok_or_else(|| io::Error::other("its monitor was killed"))
    }

    fn take_streams(&mut self) -> Option<SessionStreams> {
        self.streams.take()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.end();
    }
}

/// The agent's ends of standard input and output, before the command has started.
enum Ends {
    Pipes { input: OwnedFd, output: OwnedFd },
    Terminal { listener: UnixListener, _socket: OwnedFd },
}

impl Ends {
    fn into_streams(self, errors: pipe::Receiver) -> io::Result<SessionStreams> {
        let (input, output, errors, terminal) = match self {
            Self::Pipes { input, output } => (input, output, Some(errors), None),
            Self::Terminal { listener, .. } => {
                let terminal = receive_terminal(&listener)?;
                (terminal.try_clone()?, terminal.try_clone()?, None, Some(terminal))
            }
        };
        [&input, &output].into_iter().try_for_each(|end| rustix::io::ioctl_fionbio(end, true))?;
        Ok(SessionStreams {
            input: Box::new(pipe::Sender::from_owned_fd_unchecked(input)?),
            output: Box::new(pipe::Receiver::from_owned_fd_unchecked(output)?),
            errors: errors.map(|errors| Box::new(errors) as _),
            resize: terminal.map(|terminal| Box::new(move |size| super::resize(&terminal, size)) as _),
        })
    }
}

/// A pipe that a user other than root can open again, as `/dev/stdout`.
fn open_pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    let (reader, writer) = io::pipe()?;
    rustix::fs::fchmod(&reader, Mode::from_raw_mode(0o666))?;
    Ok((reader.into(), writer.into()))
}

/// The path at which other processes of root find an open file of this one.
fn path_of(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()).into()
}

/// A socket without a name, and the file by which it is reached. The path of a bundle may be too long for a socket.
fn listen(bundle: &Path) -> io::Result<(UnixListener, OwnedFd)> {
    let dir = File::open(bundle)?;
    let path = path_of(&dir).join(format!("console-{}", dir.as_raw_fd()));
    let _left_by_an_earlier_agent = std::fs::remove_file(&path);
    let listener = UnixListener::bind(&path)?;
    listener.set_nonblocking(true)?;
    let socket = rustix::fs::open(&path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    std::fs::remove_file(&path)?;
    Ok((listener, socket))
}

/// The terminal that `runc` has sent before it started the command.
fn receive_terminal(listener: &UnixListener) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
    let (connection, _) = listener.accept()?;
    rustix::net::recvmsg(connection, &mut [IoSliceMut::new(&mut [0; 64])], &mut control, flags)?;

    let terminal = match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(mut files)) => files.next(),
        _ => None,
    };
    terminal.ok_or_else(|| io::Error::other("runc has sent no terminal"))
}

/// The error for what `runc` has printed.
fn refusal(text: &str, process: &Value) -> io::Error {
    if text.contains("exec: ") && text.contains("permission denied") {
        let program = process["args"][0].as_str().unwrap_or_default().to_owned();
        return io::Error::other(Unrunnable::NotExecutable { program });
    }
    io::Error::other(detail(text))
}

/// Forks a second time, from a `pre_exec` hook. The new child returns and executes `runc`. The calling process never
/// returns: it stays behind to monitor the command.
///
/// The monitor writes a byte to `on_start` if `runc` succeeds. It exits with the command's exit code, or with 128 plus
/// the number of the signal that killed the command.
fn fork_monitor(on_start: RawFd) -> io::Result<()> {
    detached::detach()?;
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;

    // SAFETY: this process has one thread.
    let runc = unsafe { libc::fork() };
    if runc < 0 {
        return Err(io::Error::last_os_error());
    }
    if runc == 0 {
        // The command inherits this score, so the kernel kills it before the app when memory runs out.
        let score =
            rustix::fs::open(c"/proc/self/oom_score_adj", OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
        rustix::io::write(&score, b"1000")?;
        return Ok(());
    }

    // The name is only for the output of `ps`, so a failure does not matter.
    let _ = rustix::thread::set_name(c"exec-monitor");
    let mut status = 0;
    // SAFETY: plain system calls. No code that owns one of the closed files runs again.
    unsafe {
        libc::signal(libc::SIGPIPE, libc::SIG_IGN);

        // The monitor keeps only `on_start` open, as descriptor 0.
        libc::dup2(on_start, 0);
        libc::syscall(libc::SYS_close_range, 1, libc::c_uint::MAX, 0);

        let has_runc_succeeded = libc::waitpid(runc, &raw mut status, 0) == runc && status == 0;
        if has_runc_succeeded {
            libc::write(0, c"1".as_ptr().cast(), 1);
        }
        libc::close(0);

        // `runc` has exited, so this process has inherited the command as its subreaper. Wait for it to end.
        while libc::wait(&raw mut status) > 0 {}
        libc::_exit(if libc::WIFEXITED(status) {
            libc::WEXITSTATUS(status)
        } else {
            128 + libc::WTERMSIG(status)
        })
    }
}
