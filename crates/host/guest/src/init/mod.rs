//! Process 1 of a guest. It starts the app as a container runtime would, and serves the requests of the host.
//!
//! The app has namespaces and a control group of its own. So it cannot reach the link to the host, the kernel kills it
//! and not the init at its memory limit, and its program is process 1 as in a container.
//!
//! Namespaces belong to threads: each request has one, and what starts a process runs in a further one.

mod command;
pub(crate) mod disks;
mod layer;
mod mounts;
mod network;
mod samples;

use crate::{
    check, context, lock,
    protocol::{self, App, Command, Failure, Frame, Reply, Request, Sample},
    shared::{
        archive::{self, Owners},
        layer::Finding,
        program_check::{self, Unrunnable},
    },
};
use command::{Group, Running};
use disks::Disk;
use rustix::{
    event::{PollFd, PollFlags, Timespec},
    process::{Pid, PidfdFlags, Resource, Rlimit},
    thread::{ThreadNameSpaceType, UnshareFlags},
};
use std::{
    collections::{BTreeMap, VecDeque},
    convert::Infallible,
    fs::{self, File},
    io::{self, BufReader},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    os::fd::{AsFd, OwnedFd},
    path::Path,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread::{self, Thread},
    time::{Duration, Instant},
};

const APP_GROUP: &str = "/sys/fs/cgroup/app";
/// How long the connections of the host and of the app may take to deliver their rest after the app's end.
const LINGER: Duration = Duration::from_secs(1);
/// How long the processes of a session may take to end after their kill, or a port of the app to accept.
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Below `/proc/sys`.
const SETTINGS: [(&str, &str); 11] = [
    // A kernel sizes these by its memory, so an app that runs on a host would meet them. Its limit is its control group.
    ("vm/overcommit_memory", "1"),
    ("kernel/threads-max", "4194304"),
    ("fs/file-max", "16777216"),
    ("fs/epoll/max_user_watches", "16777216"),
    ("fs/inotify/max_user_watches", "524288"),
    ("net/ipv4/tcp_mem", "268435456 268435456 268435456"),
    ("net/ipv4/tcp_max_orphans", "262144"),
    // An operator can raise this for containers, but not here. Elasticsearch insists on it.
    ("vm/max_map_count", "1048576"),
    // As in a container. They would give the app most of the kernel to attack, and a way to raise its limits.
    ("user/max_user_namespaces", "0"),
    // An NMI from QEMU's monitor is a panic, for drills.
    ("kernel/panic_on_unrecovered_nmi", "1"),
    ("kernel/unknown_nmi_panic", "1"),
];
/// The limits of the init, which commands inherit. The kernel sizes the first two by its memory.
const LIMITS: [(Resource, Option<u64>); 3] =
    [(Resource::Nproc, None), (Resource::Sigpending, None), (Resource::Nofile, Some(1 << 20))];

struct Guest {
    scratch: Disk,
    started: OnceLock<Started>,
    /// The commands that run, by name. Each has its input until that has ended.
    commands: Mutex<BTreeMap<String, Option<Arc<Input>>>>,
    /// [`Sample::data`].
    data: Mutex<Option<Vec<Finding>>>,
    /// When the samples were sent that the shim has not answered yet. TCP bounds their number.
    unanswered: Mutex<VecDeque<Instant>>,
    sampler: OnceLock<Thread>,
    /// The number of the host's open connections.
    connections: AtomicUsize,
}

/// The input of a command, and the connection that it was started on.
struct Input {
    pipe: File,
    connection: TcpStream,
}

struct Started {
    app: &'static App,
    pid: Pid,
    process: OwnedFd,
    at: Instant,
    volumes: BTreeMap<String, Disk>,
}

/// Boots the guest, and serves the host.
///
/// # Errors
/// The guest cannot work. The kernel panics when the init ends, and the shim reports the last line of the console.
pub fn run() -> io::Result<Infallible> {
    boot()?;
    context("the link to the host", network::open_control())?;

    // The threads below use both until the guest ends.
    let guest: &'static Guest =
        Box::leak(Box::new(Guest::new(Disk::layer("scratch", disks::SCRATCH.as_ref())?)));
    // The host sends the configuration again.
    let _the_disk_is_new = fs::remove_dir_all(protocol::CONFIG);
    let listener = TcpListener::bind(protocol::GUEST)?;
    let control = context("the shim", TcpStream::connect(protocol::HOST))?;
    let control: &'static TcpStream = Box::leak(Box::new(control));
    control.set_nodelay(true)?;

    let sampler = thread::spawn(|| guest.send_samples(control).expect("the shim outlives the guest"));
    guest.sampler.get_or_init(|| sampler.thread().clone());
    thread::spawn(|| guest.follow(control).expect("the shim outlives the guest"));
    thread::spawn(|| guest.keep_disks());

    loop {
        let Ok((stream, _)) = listener.accept() else { continue };
        // Without memory for a thread, the host sees its connection end.
        let _ = thread::Builder::new().spawn(move || guest.serve_and_report(&stream));
    }
}

/// Mounts the kernel's file systems, applies the settings and limits, and loads the modules.
fn boot() -> io::Result<()> {
    let file_systems =
        [("proc", "/proc"), ("sysfs", "/sys"), ("devtmpfs", "/dev"), ("cgroup2", "/sys/fs/cgroup")];
    for (kind, mount_point) in file_systems {
        disks::mount(kind, mount_point, kind, c"")?;
    }
    for (name, value) in SETTINGS {
        context(name, fs::write(Path::new("/proc/sys").join(name), value))?;
    }
    for (resource, limit) in LIMITS {
        rustix::process::setrlimit(resource, Rlimit { current: limit, maximum: limit })?;
    }

    let mut modules = Vec::new();
    for entry in fs::read_dir("/modules")? {
        modules.push(entry?.path());
    }
    modules.sort();
    for path in modules {
        context(path.display(), rustix::system::finit_module(File::open(&path)?, c"", 0))?;
        fs::remove_file(path)?;
    }

    // Freed memory goes back to the host in pieces from 64 KiB, not 2 MiB. Linux 6.1 resets this when it finds the balloon.
    fs::write("/sys/module/page_reporting/parameters/page_reporting_order", "4")
}

fn request(mut from: &TcpStream) -> io::Result<Request> {
    match protocol::read(&mut from, protocol::TO_GUEST_BYTES)? {
        Frame::Message(payload) => protocol::parse(&payload),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

fn unshare(what: UnshareFlags) -> io::Result<()> {
    // SAFETY: the table of open files is never among them.
    check(unsafe { libc::unshare(what.bits().cast_signed()) })
}

/// Runs something that changes the namespaces of its thread.
fn on_own_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        thread::Builder::new().spawn_scoped(scope, work)?.join().expect("a panic ends the program")
    })
}

impl Guest {
    fn new(scratch: Disk) -> Self {
        Self {
            scratch,
            started: OnceLock::new(),
            commands: Mutex::default(),
            data: Mutex::default(),
            unanswered: Mutex::default(),
            sampler: OnceLock::new(),
            connections: AtomicUsize::new(0),
        }
    }

    /// Serves one connection of the host, counts it meanwhile, and tells the host of a failure.
    fn serve_and_report(&self, stream: &TcpStream) {
        self.connections.fetch_add(1, Relaxed);
        if let Err(failure) = self.serve(stream) {
            let _the_host_has_left = protocol::send(stream, &Reply::Failed(failure));
        }
        self.connections.fetch_sub(1, Relaxed);
    }

    fn started_app(&self) -> io::Result<&Started> {
        self.started.get().ok_or_else(|| io::Error::other("the instance is starting; try again"))
    }

    fn serve(&self, stream: &TcpStream) -> Result<(), Failure> {
        stream.set_nodelay(true)?;
        let served = match request(stream)? {
            Request::Put(dir) => put(stream, &dir),
            Request::Link { name, target } => {
                link(&name, &target).and_then(|()| protocol::send(stream, &Reply::Done))
            }
            Request::Start(app, command) => return self.run_app(stream, Box::leak(app), &command),
            Request::Exec(command) => self.exec(stream, self.started_app()?, &command),
            Request::Input(name) => {
                self.feed(stream, &name);
                Ok(())
            }
            Request::Connect(to) => connect(stream, self.started_app()?, to),
            Request::Freeze(volume) => {
                let volumes = &self.started_app()?.volumes;
                let disk = volumes.get(&volume).ok_or(io::Error::from(io::ErrorKind::NotFound))?;
                freeze(stream, disk)
            }
            Request::Ready => layer::open()?.mark_ready().and_then(|()| protocol::send(stream, &Reply::Done)),
            Request::Resize(..) | Request::Signal(_) | Request::Tick { .. } => {
                Err(io::ErrorKind::InvalidData.into())
            }
        };
        Ok(served?)
    }

    /// Mounts the disks, runs the app until it exits, and sends its last measurements and exit code to the host.
    fn run_app(&self, stream: &TcpStream, app: &'static App, command: &Command) -> Result<(), Failure> {
        let volumes = layer::prepare(app)?;
        let (mut running, tcp_tables) = start_app(app, command)?;
        let pid = running.pid;
        let started_at = Instant::now();
        let process = rustix::process::pidfd_open(pid, PidfdFlags::empty()).map_err(io::Error::from)?;
        let started = self.started.get_or_init(|| Started { app, pid, process, at: started_at, volumes });
        self.register(stream, command, &mut running)?;
        if let Some(sampler) = self.sampler.get() {
            sampler.unpark();
        }

        // Relay the app's output until it exits. The survivors are the names of the processes that outlive it.
        let mut survivors = Vec::new();
        let code = running.relay_until_exit(stream, |pid| {
            let (code, survivor_names) = command::wait_for_app(pid);
            survivors = survivor_names;
            code
        })?;

        // What cannot be moved now stays in the layer, and is moved by the next start.
        let _ = layer::finish(app);
        let last_sample = Sample { survivors, data: Some(layer::find_data(app)), ..self.sample() };
        if app.keep.is_some() {
            let _it_has_its_journal = rustix::fs::syncfs(&self.scratch.top);
        }

        // Freeze the volumes to flush them, because QEMU is killed next. Freezing fails if the host has already frozen
        // the volume, but then the volume is flushed already.
        for disk in started.volumes.values() {
            let _ = disks::freeze(&disk.top);
        }
        self.wait_for_unsent_data(&tcp_tables);
        protocol::send(stream, &Reply::Sample(Box::new(last_sample)))?;
        Ok(protocol::send(stream, &Reply::Exited(code))?)
    }

    /// Waits at most [`LINGER`] for the connections of the host and of the app to deliver their rest.
    fn wait_for_unsent_data(&self, tcp_tables: &[File; 2]) {
        let ended = Instant::now();
        // The app's own connections stay open: the one that it was started on, and one for input.
        let has_input = lock(&self.commands).values().any(Option::is_some);
        let own_connections = 1 + usize::from(has_input);
        loop {
            let is_busy = self.connections.load(Relaxed) > own_connections
                || tcp_tables.iter().any(network::is_sending);
            if !is_busy || ended.elapsed() >= LINGER {
                return;
            }
            thread::sleep(LINGER / 100);
        }
    }

    /// Lists a command, and tells the host that it has started.
    fn register(&self, stream: &TcpStream, command: &Command, running: &mut Running) -> io::Result<()> {
        let input = running.input.take().zip(stream.try_clone().ok());
        let input = input.map(|(pipe, connection)| Arc::new(Input { pipe, connection }));
        lock(&self.commands).insert(command.name.clone(), input);
        // If the host has left, the command is killed when it is attended.
        protocol::send(stream, &Reply::Done).or(Ok(()))
    }

    fn exec(&self, stream: &TcpStream, started: &Started, command: &Command) -> io::Result<()> {
        let group = Group::open(command)?;
        let running = on_own_thread(|| start_beside_app(started, command, group));
        let ended = running.and_then(|mut running| {
            self.register(stream, command, &mut running)?;
            let code = running.relay_until_exit(stream, command::wait);
            lock(&self.commands).remove(&command.name);
            code
        });

        let sent = match ended {
            Ok(code) => protocol::send(stream, &Reply::Exited(code)),
            Err(error) => match Unrunnable::of(&error) {
                Some(why) => protocol::send(stream, &Reply::Unrunnable(why.clone())),
                None => Err(error),
            },
        };

        if command.is_session {
            remove_session_group(&command.name);
        }
        sent
    }

    /// Passes the input of a command. One whose client has vanished is killed, and must not see the end of its input.
    fn feed(&self, mut stream: &TcpStream, name: &str) {
        let Some(input) = lock(&self.commands).get(name).cloned().flatten() else { return };
        // With the socket's own type this is a `splice`, which keeps the pipe locked while it waits for input.
        let copied = io::copy(&mut stream as &mut dyn io::Read, &mut &input.pipe);
        let mut polled = [PollFd::new(&input.connection, PollFlags::RDHUP)];
        let is_input_whole =
            copied.is_ok() && rustix::event::poll(&mut polled, Some(&Timespec::default())) == Ok(0);
        if is_input_whole && let Some(listed_input) = lock(&self.commands).get_mut(name) {
            *listed_input = None;
        }
        drop(input);
        let _not_wanted = io::copy(&mut stream, &mut io::sink());
    }
}

/// Moves this thread into the namespaces of the app, checks the program of a command, and starts it.
fn start_beside_app(started: &Started, command: &Command, group: Group) -> io::Result<Running> {
    unshare(UnshareFlags::FS)?;
    let namespaces = ThreadNameSpaceType::MOUNT
        | ThreadNameSpaceType::NETWORK
        | ThreadNameSpaceType::HOST_NAME_AND_NIS_DOMAIN_NAME
        | ThreadNameSpaceType::INTER_PROCESS_COMMUNICATION
        | ThreadNameSpaceType::CONTROL_GROUP
        | ThreadNameSpaceType::PROCESS_ID;
    rustix::thread::move_into_thread_name_spaces(started.process.as_fd(), namespaces)?;

    let process = &started.app.process;
    let program = command.args.first().map_or("", String::as_str);
    let path = process.env.iter().find_map(|pair| pair.strip_prefix("PATH=")).unwrap_or_default();
    program_check::check("/".as_ref(), program, &process.cwd, path).map_err(io::Error::other)?;
    command::start(started.app, command, group)
}

/// Removes the control group of a session, as soon as its killed processes have ended.
fn remove_session_group(name: &str) {
    let group = Path::new(APP_GROUP).join(name);
    let ended = Instant::now();
    while fs::remove_dir(&group).is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy)
        && ended.elapsed() < SESSION_TIMEOUT
    {
        thread::sleep(SESSION_TIMEOUT / 200);
    }
}

/// Starts the app in namespaces and a control group of its own. Also returns its [`network::open_tables`].
fn start_app(app: &'static App, command: &Command) -> io::Result<(Running, [File; 2])> {
    // With `cpu` all threads of the app weigh as much as one of the init, so that a busy guest is not silent.
    fs::write("/sys/fs/cgroup/cgroup.subtree_control", "+cpu +memory +pids")?;
    fs::create_dir(APP_GROUP)?;
    fs::write(Path::new(APP_GROUP).join("memory.max"), app.memory.to_string())?;
    fs::write(Path::new(APP_GROUP).join("pids.max"), app.pids.to_string())?;
    let group = Group::open(command)?;
    on_own_thread(|| {
        context("its network", network::enter(app.network, &app.sysctl))?;
        let tables = network::open_tables()?;
        unshare(UnshareFlags::FS | UnshareFlags::NEWNS | UnshareFlags::NEWUTS | UnshareFlags::NEWIPC)?;
        rustix::system::sethostname(app.hostname.as_bytes())?;
        mounts::enter(&app.mounts)?;
        context("its working directory", mounts::make_dirs(&app.process.cwd))?;
        if app.is_root_read_only {
            context("its root", mounts::protect_root())?;
        }
        Ok((command::start(app, command, group)?, tables))
    })
}

fn put(stream: &TcpStream, dir: &Path) -> io::Result<()> {
    let mut from = BufReader::new(stream);
    let unpacked = archive::unpack(&mut from, &File::open("/")?, dir, Owners::Archive);
    io::copy(&mut from, &mut io::sink()).and(unpacked)?;
    protocol::send(stream, &Reply::Done)
}

/// Points the link of a configuration at a new version, and removes all versions but that and the one before. The
/// agent does the same for a container, in `config_files/tree.rs`.
fn link(name: &str, target: &str) -> io::Result<()> {
    let dir = Path::new(protocol::CONFIG);
    let prefix = format!(".{name}@");
    let new = dir.join(format!("{prefix}new"));
    let previous = fs::read_link(dir.join(name)).unwrap_or_default();
    let _it_is_usually_missing = fs::remove_file(&new);
    std::os::unix::fs::symlink(target, &new)?;
    fs::rename(new, dir.join(name))?;

    for entry in fs::read_dir(dir)? {
        let file_name = entry?.file_name();
        let is_in_use = file_name == target || file_name == previous;
        if !is_in_use && file_name.to_string_lossy().starts_with(&prefix) {
            fs::remove_dir_all(dir.join(file_name))?;
        }
    }
    Ok(())
}

fn freeze(mut stream: &TcpStream, disk: &Disk) -> io::Result<()> {
    let dir = &disk.top;
    let _turn = lock(&disk.freezes);
    // What is written out now is not written while writers wait.
    rustix::fs::syncfs(dir)?;
    context("freezing the volume", disks::freeze(dir))?;
    let _until_the_host_leaves =
        protocol::send(stream, &Reply::Done).and_then(|()| io::copy(&mut stream, &mut io::sink()));
    disks::thaw(dir)
}

/// Passes a connection in both directions. If one side is reset, so is the other.
fn connect(host: &TcpStream, started: &Started, to: SocketAddr) -> io::Result<()> {
    rustix::thread::move_into_thread_name_spaces(started.process.as_fd(), ThreadNameSpaceType::NETWORK)?;
    let app = TcpStream::connect_timeout(&to, SESSION_TIMEOUT)?;
    if app.local_addr()? == app.peer_addr()? {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    app.set_nodelay(true)?;
    protocol::send(host, &Reply::Done)?;

    thread::scope(|scope| {
        if thread::Builder::new().spawn_scoped(scope, || pass(host, &app)).is_ok() {
            pass(&app, host);
        }
    });
    Ok(())
}

/// Copies one direction of a connection to its end. After an error it resets both sides.
fn pass(mut from: &TcpStream, mut to: &TcpStream) {
    let passed = io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Write));
    if passed.is_err() {
        // Dissolving a connection resets it at once, and wakes the other thread.
        let _ = rustix::net::connect_unspec(from);
        let _ = rustix::net::connect_unspec(to);
    }
}
