//! What runs instances. The rest of the agent knows only the [`Runtime`] trait.
//!
//! ```text
//!  create ──▶ start ──▶ wait, stop or kill ──▶ exit ──▶ remove
//!                 adopt ──┘ (a later agent)
//! ```
//! A runtime gets all that an instance is made of as [`Parts`]. It does not connect networks, keep logs or fetch anything:
//! the supervisor does that around it. Instances keep running when the agent ends. One of the parts is a reservation of memory,
//! which only [`admission`] gives.
//!
//! [`Containers`] is the implementation with `runc` and `conmon`, and [`MicroVms`] builds on it. `live/conformance.rs` tests
//! what each must do.

pub(crate) mod admission;
mod attach;
pub(crate) mod bind_mounts;
mod bundle;
mod conmon;
mod container;
mod daemon_hints;
mod disk_and_pid_shares;
mod exec;
mod exit_reason;
mod files;
pub(crate) mod folders;
pub(crate) mod layer;
mod listening_ports;
mod microvm;
mod namespace;
mod oci_spec;
pub(crate) mod one_off;
mod orphans;
mod seccomp;
pub(crate) mod secrets_file;
mod session;
pub(crate) mod timed_command;
pub(crate) mod user;
mod user_namespaces;

pub(crate) use bundle::DatabaseSetup;
pub(crate) use container::Containers;
pub(crate) use exit_reason::{Exit, ExitCode};
pub(crate) use holdfast_guest::shared::program_check::Unrunnable;
pub(crate) use listening_ports::{InstanceAddresses, PortError, Ports};
pub use microvm::MicroVmConfig;
pub(crate) use microvm::MicroVms;
pub(crate) use namespace::Namespace;
pub(crate) use user_namespaces::UserNamespaces;
pub use user_namespaces::{UserNamespaceError, WithoutUserNamespaces, check_user_namespaces};

use crate::runtime::secrets_file::SecretsFile;
use async_trait::async_trait;
use bind_mounts::{Access, Bind};
use holdfast_agent_host::{
    cgroup::MemoryNeed,
    command::{ToolError, detail},
    paths::InstancePaths,
};
use holdfast_agent_images::{ImageError, UnpackedImage};
use holdfast_api::exec::{Size, Terminal};
use holdfast_guest::shared::layer::{Finding, Keep};
use holdfast_types::{
    ByteSize, InstanceId, InstanceNote, VolumeId,
    plan::{InstanceSpec, Reason},
};
use rustix::termios::{Winsize, tcsetwinsize};
use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, SocketAddr},
    os::fd::OwnedFd,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};

/// Where an instance has its configuration files.
const CONFIG_DIR: &str = "/run/config";

/// Runs instances. Every operation can be repeated, and cleans up after an interrupted one.
#[async_trait]
pub(crate) trait Runtime: Send + Sync {
    /// All instances that it has, whichever agent started them, and whether each runs.
    ///
    /// # Errors
    /// They are not known. The caller must not assume that there are none.
    async fn list(&self) -> Result<BTreeMap<InstanceId, bool>, ToolError>;

    /// Does ahead of [`Runtime::create`] what may take long. Can be cancelled.
    ///
    /// # Errors
    /// The instance cannot be created now.
    async fn prepare(&self, _spec: &InstanceSpec, _image: &Arc<UnpackedImage>) -> Result<(), StartError> {
        Ok(())
    }

    /// Removes what is left of the previous run, and creates an instance whose program is not started yet. Its output
    /// goes to [`InstancePaths::log`].
    ///
    /// # Errors
    /// It was not created. Call [`Runtime::remove`].
    async fn create(&self, id: InstanceId, parts: Parts) -> Result<Created, StartError>;

    /// Starts the program of a created instance. From now on it counts as a writer of its volumes.
    ///
    /// # Errors
    /// It was not started. Call [`Runtime::remove`].
    async fn start(&self, id: InstanceId, spec: &InstanceSpec) -> Result<(), StartError>;

    /// Takes over an instance that is listed as running.
    ///
    /// # Errors
    /// It has ended.
    fn adopt(&self, id: InstanceId) -> io::Result<()>;

    /// Waits until a created or adopted instance has ended. Returns at once for any other.
    async fn wait(&self, id: InstanceId);

    /// Sends an instance its stop signal, kills it after its grace period, and waits until it has ended. Returns a
    /// message for users if it did not stop cleanly.
    async fn stop(&self, id: InstanceId) -> Option<String>;

    /// Kills an instance, and waits until it has ended.
    async fn kill(&self, id: InstanceId);

    /// Whether the exit code of the last run is stored. It stays until [`Runtime::remove`], also if no agent runs.
    fn has_exit_code(&self, id: InstanceId) -> bool;

    /// How an instance has ended. `survived`: the number of out-of-memory kills that were counted while it ran.
    async fn exit(&self, id: InstanceId, survived: u64) -> Exit;

    /// Ends an instance and removes everything of its last run except its writable layer, the log and
    /// [`holdfast_agent_host::started::Started`].
    ///
    /// # Errors
    /// Something could not be removed. Retry.
    async fn remove(&self, id: InstanceId) -> Result<(), ToolError>;

    /// Deletes the writable layer of an instance that has no run.
    ///
    /// # Errors
    /// Retry.
    async fn remove_layer(&self, id: InstanceId) -> Result<(), ToolError>;

    /// Notes that the program of an instance has become ready: what it writes from now on, a fresh start would not make.
    fn mark_ready(&self, id: InstanceId);

    /// The data that an instance has written outside of volumes; `None` if that cannot be seen now. Blocks on the disk.
    fn find_data(
        &self,
        id: InstanceId,
        spec: &InstanceSpec,
        image: Option<&UnpackedImage>,
    ) -> Option<Vec<Finding>>;

    /// Runs a command in an instance, with the user, variables and working directory of its program. Returns when the
    /// command has started or has failed to; the latter shows in its exit code and output.
    ///
    /// # Errors
    /// The runtime could not try it. For a session: it has not started; the error may hold an [`Unrunnable`].
    async fn exec(&self, id: InstanceId, exec: Exec<'_>) -> io::Result<Box<dyn Execution>>;

    /// Starts the program of an attached run, which [`Runtime::start`] has left to its first client. `size`: that of its
    /// terminal, if it has one.
    ///
    /// # Errors
    /// It has not started.
    async fn attach(&self, id: InstanceId, size: Option<Size>) -> io::Result<Box<dyn Execution>>;

    /// Whether the command that was last run under this name still runs, whichever agent started it.
    fn is_exec_running(&self, id: InstanceId, name: &str) -> bool;

    /// The network namespace of a created or adopted instance, in which it gets its interface.
    ///
    /// # Errors
    /// It has ended.
    fn namespace(&self, id: InstanceId) -> io::Result<Namespace>;

    /// Opens a connection from inside an instance: localhost is that of the instance.
    ///
    /// # Errors
    /// It has ended, or the connection fails.
    async fn connect(&self, id: InstanceId, to: SocketAddr) -> io::Result<TcpStream>;

    /// The ports on which an instance with these addresses listens.
    ///
    /// # Errors
    /// It has ended.
    fn listening(&self, id: InstanceId, own: InstanceAddresses, transport: Transport) -> io::Result<Ports>;

    /// What the current run of an instance uses. Cheap. What cannot be measured is zero.
    fn usage(&self, id: InstanceId) -> Usage;

    /// Measures only [`Usage::cpu_time`].
    fn cpu_time(&self, id: InstanceId) -> Duration;

    /// What a running instance may take of the host's memory, also before it is adopted.
    fn memory_limit(&self, id: InstanceId) -> Option<ByteSize>;

    /// Changes the memory limit of a container, if it exists, also before it is adopted. Blocks.
    ///
    /// # Errors
    /// The old limit may still apply. Retry.
    fn set_memory_limit(&self, id: InstanceId, limit: ByteSize) -> io::Result<()>;

    /// Whether an instance has processes, also before it is adopted.
    fn has_processes(&self, id: InstanceId) -> bool;

    /// Whether an instance that was started with this volume has processes, whichever agent started it. True also if
    /// that cannot be found out.
    fn has_writer(&self, volume: VolumeId) -> bool;

    /// The same, without instances that share the volume.
    fn has_exclusive_writer(&self, volume: VolumeId) -> bool;

    /// Freezes a volume that a guest has mounted; the pool freezes those of the host.
    ///
    /// # Errors
    /// The guest does not do it.
    async fn freeze(&self, _volume: VolumeId) -> io::Result<Frozen> {
        Ok(None)
    }

    /// The state of a volume that a guest has mounted, in the guest's word.
    fn volume_space(&self, _volume: VolumeId) -> Option<holdfast_guest::protocol::Space> {
        None
    }

    /// Notes for users about how an instance was started. They do not change while it runs.
    fn start_notes(&self, id: InstanceId) -> Vec<String>;

    /// Notes for users about the limits that an instance has reached.
    fn limit_notes(&self, id: InstanceId) -> Vec<InstanceNote>;

    /// Moves the limits of scratch space and process ids as their usage changes. Returns the instances whose layers hold
    /// more or less than before. Blocks.
    fn balance(&self) -> Vec<InstanceId>;

    /// Gives back what it holds on the host, unless instances use that.
    fn clean_up(&self);
}

/// The volume is thawed when this is dropped, also if the agent is killed. `None`: no guest has it.
pub(crate) type Frozen = Option<TcpStream>;

/// The runtimes of an agent. They share the host's resources, and neither sees the instances of the other.
#[derive(Clone)]
pub(crate) struct Runtimes {
    /// For the instances of the plan.
    pub(crate) instances: Arc<dyn Runtime>,
    /// For single commands of the agent.
    pub(crate) one_offs: one_off::OneOffs,
}

/// What an instance is made of.
pub(crate) struct Parts {
    /// The cap of `spec` must be within it.
    pub(crate) reservation: admission::Reservation,
    pub(crate) spec: Arc<InstanceSpec>,
    pub(crate) image: Arc<UnpackedImage>,
    pub(crate) layers: folders::Layers,
    pub(crate) secrets: Option<SecretsFile>,
    /// The directory with its configuration files.
    pub(crate) config: Option<PathBuf>,
    pub(crate) volumes: Vec<Bind>,
    pub(crate) access: Access,
    /// What it gets of the files of its last run; `None` if it has only this run.
    pub(crate) keep: Option<Keep>,
    pub(crate) sources: layer::Sources,
    /// The volume whose data a move has brought into its first volume.
    pub(crate) moved_from: Option<VolumeId>,
    /// `None`: it will have only its loopback interface.
    pub(crate) network: Option<NetworkSettings>,
    /// Called when the directory of the instance is prepared, before any output.
    pub(crate) on_prepared: AddFiles,
}

/// Adds files of the caller to the directory of an instance. May block.
pub(crate) type AddFiles = Box<dyn FnOnce(&InstancePaths) -> io::Result<()> + Send>;

/// What an instance must know of its network, besides the address in its specification.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NetworkSettings {
    pub(crate) ipv4: Ipv4Addr,
    pub(crate) nameserver: Ipv4Addr,
}

/// An instance whose program is not started yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Created {
    /// False if it lacks a volume that only the writer may prepare, or only after a snapshot. It only proves that the
    /// instance can be created.
    pub(crate) is_complete: bool,
}

/// A command for a running instance.
pub(crate) struct Exec<'a> {
    /// Differs between commands that run in one instance at the same time. Usable as the name of a file.
    pub(crate) name: &'a str,
    pub(crate) command: &'a [String],
    pub(crate) streams: Streams,
}

/// The standard streams of a command.
pub(crate) enum Streams {
    /// The command's ends of pipes. Without `stdin` its input is empty.
    Pipes { stdin: Option<OwnedFd>, stdout: OwnedFd, stderr: OwnedFd },
    /// The streams of a user's session, with a terminal or pipes: see [`Execution::take_streams`]. All processes that the
    /// command has started end with it, with its [`Execution`], or when another agent adopts the instance. At the memory
    /// limit they are killed first.
    Session(Option<Terminal>),
}

impl Streams {
    /// The same pipes with this input, and with another output if one is given.
    pub(crate) fn redirected(self, stdin: Option<OwnedFd>, output: Option<OwnedFd>) -> Self {
        match self {
            Self::Pipes { stdout, stderr, .. } => {
                Self::Pipes { stdin, stdout: output.unwrap_or(stdout), stderr }
            }
            session => session,
        }
    }
}

/// The caller's ends of the streams of a session.
pub(crate) struct SessionStreams {
    /// Takes at most [`INPUT_BYTES`] at once.
    pub(crate) input: Box<dyn AsyncWrite + Send + Unpin>,
    pub(crate) output: Box<dyn AsyncRead + Send + Unpin>,
    /// Absent or empty with a terminal.
    pub(crate) errors: Option<Box<dyn AsyncRead + Send + Unpin>>,
    /// Present with a terminal.
    pub(crate) resize: Option<Resize>,
}

/// Sets the size of a terminal.
pub(crate) type Resize = Box<dyn Fn(Size) + Send + Sync>;

/// `conmon` drops the rest of a longer packet.
pub(crate) const INPUT_BYTES: usize = 32 << 10;

fn resize(terminal: &OwnedFd, Size { rows, columns }: Size) {
    let _it_is_closed =
        tcsetwinsize(terminal, Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 });
}

/// A command in an instance. If it still runs when this is dropped, it is killed with its process group.
#[async_trait]
pub(crate) trait Execution: Send {
    /// Waits until it has ended. Can be cancelled and called again.
    ///
    /// # Errors
    /// Its end cannot be observed.
    async fn wait(&mut self) -> io::Result<ExitCode>;

    /// The streams of a session, once.
    fn take_streams(&mut self) -> Option<SessionStreams> {
        None
    }

    /// Lets the program of a run go on when this is dropped. Other commands cannot.
    fn detach(&mut self) {}
}

/// Which ports are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    Tcp,
    Udp,
    TcpAndUdp,
}

/// What one run of an instance uses. Counters begin at zero with each run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// Without cached files that the kernel drops first, as `docker stats` counts.
    pub(crate) memory: ByteSize,
    pub(crate) need: MemoryNeed,
    pub(crate) cpu_time: Duration,
    /// From the network, without loopback.
    pub(crate) received: ByteSize,
    /// To the network, without loopback.
    pub(crate) sent: ByteSize,
    /// What it has written over its image.
    pub(crate) scratch: ByteSize,
    /// Processes that the kernel has killed at its memory limit.
    pub(crate) oom_kills: u64,
}

/// An instance could not be started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}: {detail}")]
pub(crate) struct StartError {
    /// The reported reason.
    pub(crate) reason: Reason,
    /// More for users.
    pub(crate) detail: String,
}

impl StartError {
    pub(crate) fn new(reason: Reason, text: &dyn std::fmt::Display) -> Self {
        Self { reason, detail: detail(&text.to_string()) }
    }

    fn io(what: &str, error: &io::Error) -> Self {
        let full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        let reason = if full { Reason::DiskFull } else { Reason::RuntimeFailed };
        Self::new(reason, &format!("{what}: {error}"))
    }

    /// Whether a retry cannot help.
    pub(crate) fn is_final(&self) -> bool {
        matches!(self.reason, Reason::CommandInvalid | Reason::ImageInvalid | Reason::ImageNotFound)
    }
}

impl From<ImageError> for StartError {
    fn from(error: ImageError) -> Self {
        Self::new(error.reason(), &error)
    }
}
