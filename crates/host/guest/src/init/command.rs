//! The app's program and other commands: their start, their streams and their end.

use super::{APP_GROUP, mounts};
use crate::{
    check, context,
    protocol::{self, App, Command, Frame, Process, Request},
    shared::programs,
};
use rustix::{
    event::{PollFd, PollFlags},
    fs::Mode,
    process::{Pid, Resource, Rlimit, Signal},
    pty::OpenptFlags,
    termios::Winsize,
    thread::{CapabilitySet, UnshareFlags},
};
use std::{
    fs::{self, File},
    io::{self, Read, Write},
    net::TcpStream,
    os::{
        fd::OwnedFd,
        unix::{fs::fchown, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::Stdio,
};

/// The most output in one frame.
const CHUNK_BYTES: usize = 32 << 10;

/// A command that has started.
pub(super) struct Running {
    pub(super) pid: Pid,
    pub(super) input: Option<File>,
    /// The command's output or terminal, and its error output.
    outputs: [Option<File>; 2],
    /// The control group of a session.
    pub(super) session: Option<PathBuf>,
}

/// The control group that a command joins. It is opened before the thread leaves the init's root.
pub(super) struct Group {
    procs: File,
    session: Option<PathBuf>,
}

impl Group {
    pub(super) fn open(command: &Command) -> io::Result<Self> {
        if !command.is_session {
            let procs = File::create(Path::new(APP_GROUP).join("cgroup.procs"))?;
            return Ok(Self { procs, session: None });
        }
        let session = Path::new(APP_GROUP).join(&command.name);
        fs::create_dir(&session)?;
        let procs = File::create(session.join("cgroup.procs"))?;
        Ok(Self { procs, session: Some(session) })
    }
}

/// Starts `command`, or the app's own program if the command has no arguments. The calling thread must be in the app's
/// namespaces.
pub(super) fn start(app: &'static App, command: &Command, group: Group) -> io::Result<Running> {
    let Process { user, env, cwd, .. } = &app.process;
    let is_app = command.args.is_empty();
    let args = if is_app { &app.process.args } else { &command.args };

    let mut child = std::process::Command::new(&args[0]);
    child.args(&args[1..]).current_dir(cwd).env_clear().env("HOME", home(user.uid));
    child.envs(env.iter().filter_map(|pair| pair.split_once('=')));
    if let Some(term) = &command.term {
        child.env("TERM", term);
    }
    let (input, outputs) = open_streams(&mut child, command, user.uid)?;

    let Group { procs, session } = group;
    let setup = ChildSetup {
        app,
        procs,
        is_app,
        is_session: command.is_session,
        has_terminal: command.terminal.is_some(),
    };
    // SAFETY: the closure allocates, which the C library allows after a fork, and takes no other lock.
    unsafe { child.pre_exec(move || setup.apply()) };

    // The app gets a new PID namespace, in which the next child of this thread becomes process 1.
    if is_app {
        super::unshare(UnshareFlags::NEWPID)?;
    }
    let spawned = context(&args[0], child.spawn())?;
    Ok(Running { pid: Pid::from_child(&spawned), input, outputs, session })
}

/// What a new process does between its fork and the start of its program.
struct ChildSetup {
    app: &'static App,
    /// The list of processes of the control group that it joins.
    procs: File,
    is_app: bool,
    is_session: bool,
    has_terminal: bool,
}

impl ChildSetup {
    fn apply(&self) -> io::Result<()> {
        // Zero means the calling process.
        (&self.procs).write_all(b"0")?;
        rustix::process::setsid()?;
        if self.has_terminal {
            rustix::process::ioctl_tiocsctty(rustix::stdio::stdout())?;
        }
        if self.is_app {
            super::unshare(UnshareFlags::NEWCGROUP)?;
            mounts::mount_proc(&self.app.read_only)?;
        }
        if self.is_session {
            fs::write("/proc/self/oom_score_adj", "1000")?;
        }
        confine(&self.app.process)
    }
}

fn home(uid: u32) -> String {
    let passwd = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let uid = uid.to_string();
    let row = passwd.lines().find(|row| row.split(':').nth(2) == Some(&uid));
    row.and_then(|row| row.split(':').nth(5)).unwrap_or("/").to_owned()
}

/// Gives a command its streams, and returns the other ends. Its user can open them again, as `/dev/stdout`.
fn open_streams(
    child: &mut std::process::Command,
    command: &Command,
    uid: u32,
) -> io::Result<(Option<File>, [Option<File>; 2])> {
    if let Some((rows, columns)) = command.terminal {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let terminal = File::from(rustix::pty::openpt(flags)?);
        rustix::pty::unlockpt(&terminal)?;
        resize(&terminal, rows, columns);
        let inside = rustix::pty::ioctl_tiocgptpeer(&terminal, flags)?;
        fchown(&inside, Some(uid), None)?;
        child.stdin(inside.try_clone()?).stdout(inside.try_clone()?).stderr(inside);
        return Ok((Some(terminal.try_clone()?), [Some(terminal), None]));
    }

    let [stdin, input] = open_pipe()?;
    let [output, stdout] = open_pipe()?;
    let [errors, stderr] = open_pipe()?;
    let stdin = if command.has_input { stdin.into() } else { Stdio::null() };
    child.stdin(stdin).stdout(stdout).stderr(stderr);
    Ok((command.has_input.then_some(input), [Some(output), Some(errors)]))
}

/// Returns the reading and the writing end of a pipe that any user can open again.
fn open_pipe() -> io::Result<[File; 2]> {
    let (reader, writer) = io::pipe()?;
    rustix::fs::fchmod(&reader, Mode::from_raw_mode(0o666))?;
    Ok([OwnedFd::from(reader).into(), OwnedFd::from(writer).into()])
}

fn resize(terminal: &File, rows: u16, columns: u16) {
    let size = Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    let _it_is_closed = rustix::termios::tcsetwinsize(terminal, size);
}

/// Sets the limits and the user of this process. A program of root then has the bounding set, and others have none.
fn confine(Process { user, capabilities, rlimits, .. }: &Process) -> io::Result<()> {
    for limit in rlimits {
        let resource = if limit.r#type == "RLIMIT_NOFILE" { Resource::Nofile } else { Resource::Core };
        rustix::process::setrlimit(
            resource,
            Rlimit { current: Some(limit.soft), maximum: Some(limit.hard) },
        )?;
    }
    for (name, capability) in CapabilitySet::all().iter_names() {
        let is_allowed =
            capabilities.bounding.iter().any(|allowed| allowed.strip_prefix("CAP_") == Some(name));
        if !is_allowed {
            rustix::thread::remove_capability_from_bounding_set(capability)?;
        }
    }
    // SAFETY: the list outlives the call.
    unsafe {
        check(libc::setgroups(user.additional_gids.len(), user.additional_gids.as_ptr()))?;
        check(libc::setgid(user.gid))?;
        check(libc::setuid(user.uid))?;
    }
    Ok(rustix::thread::set_no_new_privs(true)?)
}

impl Running {
    /// Sends its output until `wait` has returned and no output is left, and returns its exit code. It is killed if the
    /// connection ends.
    pub(super) fn relay_until_exit(
        mut self,
        stream: &TcpStream,
        wait: impl FnOnce(Pid) -> u8 + Send,
    ) -> io::Result<u8> {
        let (ended, on_end) = io::pipe()?;
        let pid = self.pid;
        let session = self.session.clone();
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| {
                let code = wait(pid);
                kill_session(session.as_deref());
                drop(on_end);
                code
            });

            let sent = self.send_output(stream, &ended);
            if sent.is_err() && !waiter.is_finished() {
                kill_session(session.as_deref());
                let _it_has_ended = rustix::process::kill_process_group(pid, Signal::KILL);
            }
            let code = waiter.join().expect("a panic ends the program");
            sent.map(|()| code)
        })
    }

    /// Sends the command's output to the host, and handles requests to resize its terminal. Returns when `ended` signals
    /// the command's exit and no output is waiting.
    fn send_output(&mut self, mut stream: &TcpStream, ended: &io::PipeReader) -> io::Result<()> {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let mut polled = vec![PollFd::new(stream, PollFlags::IN), PollFd::new(ended, PollFlags::IN)];
            polled.extend(self.outputs.iter().flatten().map(|output| PollFd::new(output, PollFlags::IN)));
            rustix::io::retry_on_intr(|| rustix::event::poll(&mut polled, None))?;
            let is_ready: Vec<bool> = polled.iter().map(|entry| !entry.revents().is_empty()).collect();
            let has_request = is_ready[0];
            let has_ended = is_ready[1];
            let ready_outputs = &is_ready[2..];

            if has_request {
                let request = super::request(stream)?;
                if let Request::Resize(rows, columns) = request
                    && let Some(terminal) = &self.outputs[0]
                {
                    resize(terminal, rows, columns);
                }
            }

            // Do not wait for the outputs to close, because a background process may keep them open.
            if has_ended && !ready_outputs.contains(&true) {
                return Ok(());
            }

            // `ready_outputs` has one flag for each output that is still open, in the same order.
            let mut ready_outputs = ready_outputs.iter();
            for (output, to_frame) in self.outputs.iter_mut().zip([Frame::Stdout, Frame::Stderr]) {
                let Some(file) = output else { continue };
                if ready_outputs.next() != Some(&true) {
                    continue;
                }
                match file.read(&mut chunk) {
                    Ok(length @ 1..) => {
                        let frame = to_frame(chunk[..length].into());
                        stream.write_all(&protocol::encode(&frame))?;
                    }
                    // The output has ended. A pipe signals this with a length of zero, and a terminal with an error.
                    _ => *output = None,
                }
            }
        }
    }
}

/// Kills all processes in the control group of a session, if the command has one.
fn kill_session(group: Option<&Path>) {
    if let Some(group) = group {
        let _ = fs::write(group.join("cgroup.kill"), "1");
    }
}

/// Waits for a command, and returns its exit code.
pub(super) fn wait(pid: Pid) -> u8 {
    wait_traced(pid, || {})
}

/// Waits for the app. Also returns the names of its processes that still ran when the first one ended: the kernel then
/// kills them, which is how a program that goes into the background ends.
pub(super) fn wait_for_app(pid: Pid) -> (u8, Vec<String>) {
    let mut survivors = Vec::new();
    trace(libc::PTRACE_SEIZE, pid, libc::PTRACE_O_TRACEEXIT);
    let code = wait_traced(pid, || {
        let list = fs::read_to_string(Path::new(APP_GROUP).join("cgroup.procs")).unwrap_or_default();
        let others =
            list.lines().filter_map(|line| line.parse().ok()).filter(|other| *other != pid.as_raw_pid());
        survivors = others.filter_map(programs::name).take(protocol::SAMPLE_ITEMS).collect();
    });
    (code, survivors)
}

fn wait_traced(pid: Pid, mut on_exit: impl FnMut()) -> u8 {
    let mut status = 0;
    loop {
        // SAFETY: `status` outlives the call.
        match check(unsafe { libc::waitpid(pid.as_raw_pid(), &raw mut status, libc::__WALL) }) {
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::Interrupted, "it is a child"),
            Ok(()) if libc::WIFEXITED(status) => return libc::WEXITSTATUS(status) as u8,
            Ok(()) if libc::WIFSIGNALED(status) => return 128 + libc::WTERMSIG(status) as u8,
            Ok(()) if programs::is_fault_signal(status) => {
                trace(libc::PTRACE_DETACH, pid, libc::WSTOPSIG(status))
            }
            Ok(()) => {
                let event = status >> 16;
                if event == libc::PTRACE_EVENT_EXIT {
                    on_exit();
                }
                // A stop without an event is that of a signal, which is passed on.
                let signal = if event == 0 { libc::WSTOPSIG(status) } else { 0 };
                trace(libc::PTRACE_CONT, pid, signal);
            }
        }
    }
}

fn trace(request: libc::c_uint, pid: Pid, data: i32) {
    // SAFETY: none of the requests reads or writes memory of this process. They fail if the other one has ended.
    unsafe { libc::ptrace(request, pid.as_raw_pid(), 0, libc::c_long::from(data)) };
}

#[cfg(test)]
#[cfg(target_arch = "x86_64")]
mod tests {
    use super::*;

    #[test]
    fn traced_process_1_ends_at_a_fault() {
        let (reader, mut writer) = io::pipe().expect("a pipe");
        crate::init::unshare(UnshareFlags::NEWPID).expect("tests run as root");
        // SAFETY: the child makes one system call, and never returns.
        let child = unsafe { libc::fork() };
        if child == 0 {
            let _until_it_is_traced = (&reader).read_exact(&mut [0]);
            // SAFETY: the instruction only raises SIGILL.
            unsafe { std::arch::asm!("ud2", options(noreturn)) }
        }
        let pid = Pid::from_raw(child).expect("a child");
        trace(libc::PTRACE_SEIZE, pid, libc::PTRACE_O_TRACEEXIT);
        writer.write_all(b"x").expect("sent");
        assert_eq!(i32::from(wait(pid)), 128 + libc::SIGILL);
    }
}
