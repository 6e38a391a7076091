//! Process 1 of the container that holds QEMU. It has the output, signals and exit code of the app in the guest.
//!
//! Each of its threads may find the end: the app's exit, QEMU's, or a guest that is silent. The first one counts. The
//! shim then stores why, and exits, which kills QEMU. The guest has synced its volumes before it reports an exit.

use crate::{
    check, context, lock,
    protocol::{self, App, Cause, Command, Failure, Reply, Request, Sample, Status},
    shared::archive,
};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::inotify,
    termios,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    convert::Infallible,
    fs::{self, File},
    io::{self, BufRead, BufReader, BufWriter, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    os::{
        fd::AsFd,
        unix::{
            fs::MetadataExt,
            net::UnixStream,
            process::{CommandExt, ExitStatusExt},
        },
    },
    path::{Path, PathBuf},
    process::Stdio,
    sync::{Mutex, OnceLock},
    thread,
    time::{Duration, SystemTime},
};

/// The directory in memory that the shim shares with the agent. It has the next four files.
pub const DIR: &str = "/vm";
/// A [`Machine`] in JSON. The shim removes it.
pub const MACHINE: &str = "machine";
/// A tar archive for [`protocol::FILES`]. The shim removes it.
pub const FILES: &str = "files.tar";
/// A [`Status`] in JSON.
pub const STATUS: &str = "status";
/// QEMU's monitor.
pub const QMP: &str = "qmp";
/// The configuration files of the instance, if it has any.
pub const CONFIG: &str = "/config";
/// The image of the scratch disk.
pub const SCRATCH: &str = "/var/tmp/scratch";
/// The signal that the app gets as SIGKILL. Its volumes are then synced, which a kill of QEMU would not do.
pub const KILL: i32 = libc::SIGSTKFLT;
/// How long a guest may take to start its app.
pub const BOOT_TIMEOUT: Duration = Duration::from_secs(120);
/// A guest that sends no sample for so long hangs.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// The wait before configuration is sent again after an error, and between checks that the app has started.
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 2, tv_nsec: 0 };
/// The part of a line of the console that is read at once.
const LINE_BYTES: u64 = 1024;
/// The exit code if the guest has failed; that of a kill.
const FAILED: i32 = 128 + libc::SIGKILL;

/// What the shim runs.
#[derive(Debug, Serialize, Deserialize)]
pub struct Machine {
    /// QEMU and its arguments. It has the console on its standard output.
    pub qemu: Vec<String>,
    /// The images that may grow, by QEMU's id of their drive.
    pub volumes: BTreeMap<String, PathBuf>,
    pub app: Box<App>,
    /// Whether the app gets the shim's standard input, or its terminal.
    pub is_attached: bool,
}

static STATE: Mutex<Option<Status>> = Mutex::new(None);
/// The guest's connection, for writing.
static CONTROL: OnceLock<Mutex<TcpStream>> = OnceLock::new();
/// The connection of the app, once that has started.
static STARTED: OnceLock<TcpStream> = OnceLock::new();

/// Runs the machine in [`DIR`], and exits with the code of its app.
pub fn run() -> ! {
    let Err(error) = supervise();
    end(Err(error.into()))
}

fn supervise() -> io::Result<Infallible> {
    let signals = block(1..=libc::SIGRTMAX())?;
    let Machine { qemu, volumes, app, is_attached } = serde_json::from_slice(&read_and_remove(MACHINE)?)?;
    let terminal = make_raw()?;
    let listener = context("listening for the guest", TcpListener::bind(protocol::HOST))?;

    // Each of these threads may end the shim.
    let (child, console) = start_qemu(&qemu)?;
    thread::spawn(move || end(Err(watch_qemu(child, console))));
    thread::spawn(limit_boot_time);
    let command = Command { has_input: is_attached, terminal, ..Command::default() };
    thread::spawn(move || end(run_app(listener, volumes, app, command)));

    loop {
        // SAFETY: the set is initialized, and no details are asked for.
        let signal = unsafe { libc::sigwaitinfo(&raw const signals, std::ptr::null_mut()) };
        // An error means that the guest has ended.
        let _ = match signal {
            -1 | libc::SIGCHLD | libc::SIGPIPE | libc::SIGCONT => continue,
            libc::SIGWINCH if terminal.is_some() => resize(),
            _ => pass_signal(signal),
        };
    }
}

/// Starts QEMU, and returns it with the pipe that has its console and its errors.
fn start_qemu(qemu: &[String]) -> io::Result<(std::process::Child, io::PipeReader)> {
    let (console, writer) = io::pipe()?;
    let mut command = std::process::Command::new(&qemu[0]);
    command.args(&qemu[1..]).stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
    // A host that shuts down signals every process. The app gets that from the shim, and QEMU must not end first.
    // SAFETY: only system calls are made.
    unsafe { command.pre_exec(|| block([libc::SIGTERM, libc::SIGINT, libc::SIGHUP]).map(drop)) };
    let child = context(&qemu[0], command.spawn())?;
    Ok((child, console))
}

/// Ends the shim unless the app has started within [`BOOT_TIMEOUT`].
fn limit_boot_time() {
    thread::sleep(BOOT_TIMEOUT);
    if STARTED.get().is_none() {
        end(Err(Cause::Hang.with(format!("its microVM has not booted within {BOOT_TIMEOUT:?}"))));
    }
}

/// Sends a signal to the app. Before the app has started, it ends the shim instead.
fn pass_signal(signal: i32) -> io::Result<()> {
    let (Some(_), Some(control)) = (STARTED.get(), CONTROL.get()) else {
        end(Err(Cause::Killed.with("it was stopped while its microVM booted")))
    };
    let signal = if signal == KILL { libc::SIGKILL } else { signal };
    protocol::send(&*lock(control), &Request::Signal(signal))
}

/// Blocks exactly these signals.
fn block(signals: impl IntoIterator<Item = i32>) -> io::Result<libc::sigset_t> {
    // SAFETY: zeros are an empty set, which outlives the calls.
    unsafe {
        let mut set = std::mem::zeroed();
        for signal in signals {
            libc::sigaddset(&raw mut set, signal);
        }
        check(libc::sigprocmask(libc::SIG_SETMASK, &raw const set, std::ptr::null_mut())).map(|()| set)
    }
}

/// Reads and removes a file that holds secrets.
fn read_and_remove(name: &str) -> io::Result<Vec<u8>> {
    let path = Path::new(DIR).join(name);
    let bytes = context(name, fs::read(&path))?;
    fs::remove_file(path).map(|()| bytes)
}

/// Leaves the handling of keys to the guest's terminal. Returns the size of the shim's, if it has one.
fn make_raw() -> io::Result<Option<(u16, u16)>> {
    let Ok(mut settings) = termios::tcgetattr(io::stdin()) else { return Ok(None) };
    settings.make_raw();
    termios::tcsetattr(io::stdin(), termios::OptionalActions::Now, &settings)?;
    let size = termios::tcgetwinsize(io::stdin())?;
    Ok(Some((size.ws_row, size.ws_col)))
}

fn resize() -> io::Result<()> {
    let size = termios::tcgetwinsize(io::stdin())?;
    let Some(app) = STARTED.get() else { return Ok(()) };
    protocol::send(app, &Request::Resize(size.ws_row, size.ws_col))
}

/// Changes the status, and replaces its file. It is locked until the result is dropped.
fn update(change: impl FnOnce(&mut Status)) -> impl Sized {
    let mut state = lock(&STATE);
    let status = state.get_or_insert_default();
    change(status);
    let new = Path::new(DIR).join("status.new");
    let path = Path::new(DIR).join(STATUS);
    let bytes = serde_json::to_vec(status).expect("it is plain data");
    let _the_next_one_may_fit = fs::write(&new, bytes).and_then(|()| fs::rename(new, path));
    state
}

/// How the app has ended.
struct Exit {
    code: u8,
    /// The sample after the end.
    last: Option<Box<Sample>>,
}

fn end(how: Result<Exit, Failure>) -> ! {
    let code = how.as_ref().map_or(FAILED, |exit| i32::from(exit.code));
    let _so_that_nothing_replaces_it = update(|status| match how {
        Ok(Exit { last: Some(last), .. }) => status.sample = *last,
        Ok(Exit { last: None, .. }) => {}
        Err(failure) => {
            // For the log, or the client of a run. A reader that is stuck must not hold up the end.
            let _ = rustix::io::ioctl_fionbio(io::stderr(), true);
            let _ = rustix::io::write(io::stderr(), format!("holdfast: {failure}\n").as_bytes());
            status.failure = Some(failure);
        }
    });
    std::process::exit(code)
}

/// Reads the guest's console until QEMU exits, and returns the reason for the exit. A kernel panic also ends QEMU.
fn watch_qemu(mut qemu: std::process::Child, console: io::PipeReader) -> Failure {
    let mut console = BufReader::new(console);
    let mut line = Vec::new();
    let mut last_line = String::new();
    let mut panic = None;
    loop {
        let read = console.by_ref().take(LINE_BYTES).read_until(b'\n', &mut line);
        let has_line = read.is_ok_and(|length| length > 0);
        if !has_line {
            break;
        }

        let text = String::from_utf8_lossy(&line).trim().to_owned();
        if let Some((_, why)) = text.split_once("Kernel panic - not syncing: ") {
            // If the kernel panics because init has exited, init has printed the real reason on the previous line.
            let why = if why.starts_with("Attempted to kill init") { &last_line } else { why };
            panic.get_or_insert(why.to_owned());
        } else if !text.is_empty() {
            last_line = text;
        }
        line.clear();
    }

    let exit = qemu.wait();
    if let Some(why) = panic {
        return Cause::Panic.with(format!("the kernel of its microVM has panicked: {why}"));
    }
    let status = match exit {
        Ok(status) => status,
        Err(error) => return error.into(),
    };
    match status.signal() {
        Some(signal) => Cause::Killed.with(format!("its QEMU was killed by signal {signal}")),
        None => Cause::Other.with(format!("its QEMU has ended with {status}: {last_line}")),
    }
}

/// Sends the app's files to the guest, starts the app, and relays its input and output until it exits.
fn run_app(
    listener: TcpListener,
    volumes: BTreeMap<String, PathBuf>,
    app: Box<App>,
    command: Command,
) -> Result<Exit, Failure> {
    // A thread keeps measuring the guest. It ends the whole shim when the guest stops answering.
    let control = accept_guest(listener)?;
    thread::spawn(move || {
        let Err(error) = take_samples(control, &volumes);
        let failure = match error.kind() {
            io::ErrorKind::WouldBlock => {
                Cause::Hang.with(format!("its microVM has not answered for {SILENCE_TIMEOUT:?}"))
            }
            _ => error.into(),
        };
        end(Err(failure))
    });

    send_archive(protocol::FILES.into(), |to| {
        let archive = read_and_remove(FILES)?;
        to.write_all(&archive)
    })?;
    if Path::new(CONFIG).exists() {
        context("its configuration", follow_config())?;
    }

    // The first reply says whether the app has started.
    let has_input = command.has_input;
    let has_terminal = command.terminal.is_some();
    let stream = open(&Request::Start(app, command))?;
    let mut stdout = unbuffered(&io::stdout())?;
    let mut stderr = unbuffered(&io::stderr())?;
    let mut replies = BufReader::new(stream.try_clone()?);
    match protocol::relay(&mut replies, &mut stdout, &mut stderr)? {
        Reply::Failed(failure) => return Err(failure),
        reply => reply.into_result()?,
    }
    STARTED.get_or_init(|| stream);
    update(|status| status.is_started = true);

    if has_terminal {
        resize()?;
    }
    if has_input {
        // The app's own program has an empty name, unlike the commands that run beside it.
        let mut input = open(&Request::Input(String::new()))?;
        thread::spawn(move || {
            io::copy(&mut io::stdin(), &mut input).and_then(|_| input.shutdown(Shutdown::Write))
        });
    }

    let mut last_sample = None;
    loop {
        match protocol::relay(&mut replies, &mut stdout, &mut stderr)? {
            Reply::Sample(sample) => last_sample = Some(sample),
            Reply::Exited(code) => return Ok(Exit { code, last: last_sample }),
            other => other.into_result()?,
        }
    }
}

/// Accepts the guest's one connection, and stores it as [`CONTROL`].
fn accept_guest(listener: TcpListener) -> io::Result<TcpStream> {
    let (control, _) = listener.accept()?;
    drop(listener);
    control.set_nodelay(true)?;
    control.set_read_timeout(Some(SILENCE_TIMEOUT))?;
    control.set_write_timeout(Some(SILENCE_TIMEOUT))?;
    let writer = control.try_clone()?;
    CONTROL.get_or_init(|| Mutex::new(writer));
    Ok(control)
}

/// Opens a standard stream again, without the buffer of the standard library.
fn unbuffered(stream: &dyn AsFd) -> io::Result<File> {
    stream.as_fd().try_clone_to_owned().map(File::from)
}

fn open(request: &Request) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(protocol::GUEST)?;
    stream.set_nodelay(true)?;
    protocol::send(&stream, request).map(|()| stream)
}

fn answer(mut stream: &TcpStream) -> io::Result<Reply> {
    protocol::relay(&mut stream, &mut io::sink(), &mut io::sink())
}

/// Sends the archive that `pack` writes.
fn send_archive(to: PathBuf, pack: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
    let stream = open(&Request::Put(to))?;
    let mut writer = BufWriter::new(&stream);
    pack(&mut writer).and_then(|()| writer.flush())?;
    stream.shutdown(Shutdown::Write)?;
    answer(&stream)?.into_result()
}

/// The size of the journal on a guest's scratch disk.
const JOURNAL_BYTES: u64 = 8 << 20;

/// Stores and answers samples, and tells QEMU of images that have grown.
fn take_samples(control: TcpStream, volumes: &BTreeMap<String, PathBuf>) -> io::Result<Infallible> {
    let mut sizes = BTreeMap::new();
    loop {
        // While it starts its app, a guest on a busy host can be silent for long. The boot has a limit of its own.
        let mut polled = [PollFd::new(&control, PollFlags::IN)];
        while STARTED.get().is_none() && poll(&mut polled, Some(&POLL_INTERVAL)) != Ok(1) {}
        let Reply::Sample(sample) = answer(&control)? else { continue };

        // The host's limit would show in the guest only as errors of its disk, when it writes back. A margin is for
        // the guest's inodes and journal, and the host's extents.
        let room = rustix::fs::statvfs(SCRATCH).map(|space| space.f_bavail * space.f_frsize)?;
        let scratch_limit =
            ((room + fs::metadata(SCRATCH)?.blocks() * 512) / 8 * 7).saturating_sub(JOURNAL_BYTES);
        let tick = Request::Tick { now: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(), scratch_limit };
        if let Some(control) = CONTROL.get() {
            protocol::send(&*lock(control), &tick)?;
        }
        update(|status| status.sample = *sample);

        for (drive, image) in volumes {
            let size = fs::metadata(image)?.len();
            // After an error the next sample repeats it.
            if sizes.get(drive) != Some(&size) && grow(drive, size).is_ok() {
                sizes.insert(drive, size);
            }
        }
    }
}

fn grow(drive: &str, size: u64) -> io::Result<()> {
    let monitor = UnixStream::connect(Path::new(DIR).join(QMP))?;
    monitor.set_read_timeout(Some(SILENCE_TIMEOUT))?;
    let resize = serde_json::json!({"execute": "block_resize", "arguments": {"device": drive, "size": size}});
    writeln!(&monitor, r#"{{"execute": "qmp_capabilities"}} {resize}"#)?;

    // The first answer is that to the capabilities. Other lines are the greeting and events.
    let lines = BufReader::new((&monitor).take(LINE_BYTES * 8)).lines().map_while(Result::ok);
    let mut answers = lines.filter(|line| line.starts_with(r#"{"return"#) || line.starts_with(r#"{"error"#));
    match answers.nth(1) {
        Some(line) if line.starts_with(r#"{"return"#) => Ok(()),
        _ => Err(io::ErrorKind::Other.into()),
    }
}

/// Sends the configuration, and from then on each new version, in the order in which the agent writes it: first all of
/// its files, then the link.
fn follow_config() -> io::Result<()> {
    // A host limits the watchers of a user, and all shims have the same one. Without one the shim polls.
    let watcher = inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK).ok();
    let watcher =
        watcher.filter(|watcher| inotify::add_watch(watcher, CONFIG, inotify::WatchFlags::MOVED_TO).is_ok());

    let mut sent = BTreeMap::new();
    while let Err(error) = send_config(&mut sent) {
        if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::Interrupted) {
            return Err(error);
        }
    }

    thread::spawn(move || {
        loop {
            let is_current = send_config(&mut sent).is_ok();
            let Some(watcher) = &watcher else {
                let _ = poll(&mut [], Some(&POLL_INTERVAL));
                continue;
            };
            let timeout = if is_current { None } else { Some(&POLL_INTERVAL) };
            let _ = poll(&mut [PollFd::new(watcher, PollFlags::IN)], timeout);
            let _ = rustix::io::read(watcher, &mut [0; 4096]);
        }
    });
    Ok(())
}

fn send_config(sent: &mut BTreeMap<String, String>) -> io::Result<()> {
    for entry in fs::read_dir(CONFIG)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') {
            continue;
        }
        let target = fs::read_link(Path::new(CONFIG).join(&name))?.to_string_lossy().into_owned();
        if sent.get(&name) == Some(&target) {
            continue;
        }

        let dir_in_guest = Path::new(protocol::CONFIG).join(&target);
        send_archive(dir_in_guest, |to| archive::pack(&File::open(CONFIG)?, target.as_ref(), to))?;
        // The agent removes a version only after it has left it, so this one was whole.
        if fs::read_link(Path::new(CONFIG).join(&name))? != Path::new(&target) {
            return Err(io::ErrorKind::Interrupted.into());
        }

        let stream = open(&Request::Link { name: name.clone(), target: target.clone() })?;
        answer(&stream)?.into_result()?;
        sent.insert(name, target);
    }
    Ok(())
}
