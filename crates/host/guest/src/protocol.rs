//! What the host and a guest say to each other, over TCP on a link that the app cannot see.
//!
//! The guest opens one connection, on which it sends a [`Sample`] at least each second. The host opens one for each
//! [`Request`], so TCP keeps the streams apart and makes a fast writer wait. A frame is a kind, a length of four bytes
//! in little-endian order, and a message in JSON or a piece of output.
//!
//! A guest may send anything: its frames have at most [`FROM_GUEST_BYTES`], and [`Status::parse`] bounds every field.
//! Guests outlive upgrades of the agent, so messages only ever gain fields with defaults.

use crate::shared::{
    layer::{FINDINGS_MAX, Finding, Keep, adopted::Adopted},
    program_check::Unrunnable,
    volume_root::Owners,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read, Write},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4},
    path::PathBuf,
    time::Duration,
};

/// Where the shim listens.
pub const HOST: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(169, 254, 0, 1), 7000);
/// Where the guest listens.
pub const GUEST: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(169, 254, 0, 2), 7000);
/// The guest's interface on that link.
pub const CONTROL_MAC: &str = "52:54:00:00:00:01";
/// The interface that the app has as `eth0`.
pub const APP_MAC: &str = "52:54:00:00:00:02";
/// Where the guest has what [`Request::Put`] has sent of the instance's files; in memory.
pub const FILES: &str = "/files";
/// Where it has the configuration.
pub const CONFIG: &str = "/scratch/config";
/// Where it has the init program for apps.
pub const TINI: &str = "/tini";

/// The length of a frame's kind and length.
pub const HEADER_BYTES: usize = 5;
/// The largest frame from a guest.
pub const FROM_GUEST_BYTES: usize = 64 << 10;
/// The largest frame to a guest. Variables and arguments may hold 2 MiB of secrets, which JSON escapes.
pub const TO_GUEST_BYTES: usize = 16 << 20;
/// The most items of a list in a [`Sample`].
pub const SAMPLE_ITEMS: usize = 128;
/// The most characters of a text in a [`Status`] or a [`Failure`].
const TEXT_CHARS: usize = 300;
/// The largest number in a [`Sample`], so that sums cannot overflow.
const NUMBER_MAX: u64 = 1 << 44;

/// A frame.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame {
    /// A [`Request`] or a [`Reply`].
    Message(Vec<u8>),
    /// Output of a command, or of its terminal.
    Stdout(Vec<u8>),
    Stderr(Vec<u8>),
}

/// From the host. The first on a connection says what that is for, and is answered with [`Reply::Done`] if it works.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Unpack the tar archive that follows into this directory.
    Put(PathBuf),
    /// Point the link `name` in [`CONFIG`] to another version in one step, and remove versions before the last.
    Link {
        /// The name of the link.
        name: String,
        /// The directory of the version.
        target: String,
    },
    /// Start the app. Its output and [`Reply::Exited`] follow.
    Start(Box<App>, Command),
    /// Run a command beside the app, in the same way. It is killed if the connection ends.
    Exec(Command),
    /// What follows is the input of the command with this name. Not answered.
    Input(String),
    /// Connect from the app's network, and pass what follows in both directions.
    Connect(SocketAddr),
    /// Freeze the volume with this [`Volume::id`] until the connection ends.
    Freeze(String),
    /// The app has become ready, so what it writes from now on is not made by its start.
    Ready,
    /// On the connection of a command: the rows and columns of its terminal.
    Resize(u16, u16),
    /// On the guest's connection: a signal for the app.
    Signal(i32),
    /// On the guest's connection: the answer to a sample.
    Tick {
        /// The host's time since 1970.
        now: Duration,
        /// The bytes that the scratch disk may hold.
        scratch_limit: u64,
    },
}

/// From the guest.
#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The request has succeeded, or its command has started.
    Done,
    /// The request has failed.
    Failed(Failure),
    /// The program of a session cannot be run.
    Unrunnable(Unrunnable),
    /// The command has ended with this code, as a shell gives it. All of its output was sent.
    Exited(u8),
    /// The state of the app.
    Sample(Box<Sample>),
}

/// The app of a guest: a part of its OCI runtime specification, with paths of the guest.
#[derive(Debug, Serialize, Deserialize)]
pub struct App {
    pub hostname: String,
    /// The app's program, whose settings other commands get too.
    pub process: Process,
    /// In the order in which they are made.
    pub mounts: Vec<Mount>,
    /// Below `/proc`.
    pub read_only: Vec<PathBuf>,
    /// Whether the app can write only to its mounts.
    #[serde(default)]
    pub is_root_read_only: bool,
    /// Settings of its network namespace.
    pub sysctl: BTreeMap<String, String>,
    /// The app's memory limit in bytes.
    pub memory: u64,
    /// The app's limit of processes and threads.
    pub pids: u32,
    /// In the order of their disks.
    pub volumes: Vec<Volume>,
    /// `None`: it has only its loopback interface.
    pub network: Option<Network>,
    /// What it gets of the files of its last run; `None` if it has only this run.
    #[serde(default)]
    pub keep: Option<Keep>,
}

/// The fields of OCI's `process` that Holdfast sets.
#[derive(Debug, Serialize, Deserialize)]
pub struct Process {
    pub user: User,
    pub args: Vec<String>,
    pub env: Vec<String>,
    pub cwd: PathBuf,
    pub capabilities: Capabilities,
    #[serde(default)]
    pub rlimits: Vec<Rlimit>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    pub additional_gids: Vec<u32>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Capabilities {
    pub bounding: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Rlimit {
    pub r#type: String,
    pub soft: u64,
    pub hard: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Mount {
    pub destination: PathBuf,
    pub r#type: String,
    pub source: PathBuf,
    pub options: Vec<String>,
}

/// A volume of the app.
#[derive(Debug, Serialize, Deserialize)]
pub struct Volume {
    /// What the host calls it.
    pub id: String,
    pub path: String,
    /// Who gets its top directory.
    pub owners: Owners,
    /// The directory in the guest that fills it while it is empty, instead of that of the image.
    pub seed: Option<PathBuf>,
    /// Present if it holds data that was in a layer.
    #[serde(default)]
    pub adopted: Option<Adopted>,
    /// The serial numbers of the disks with the layers that fill it.
    #[serde(default)]
    pub layers: Vec<String>,
}

impl Volume {
    /// Where the guest mounts the volume with this index. The app gets the directory `data` in it.
    pub fn mount_point(index: usize) -> PathBuf {
        format!("/volumes/{index}").into()
    }
}

/// The addresses of the app.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Network {
    /// The guest's own address. The router is `fe80::1`.
    pub ipv6: Ipv6Addr,
    pub ipv4: Ipv4Addr,
    /// The router.
    pub gateway: Ipv4Addr,
}

/// A command and its streams.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Command {
    /// Differs between commands that run at the same time. Empty for the app.
    pub name: String,
    /// Empty for the app.
    pub args: Vec<String>,
    /// Whether a [`Request::Input`] follows. Otherwise its input is empty.
    pub has_input: bool,
    /// All that it starts ends with it, and is killed first at the memory limit.
    pub is_session: bool,
    /// The rows and columns of its terminal, if it has one.
    pub terminal: Option<(u16, u16)>,
    /// The variable `TERM`.
    pub term: Option<String>,
}

/// What a guest says of its app.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    /// Bytes, without cached files that the kernel drops first.
    pub memory: u64,
    /// Bytes, without any caches that the kernel can drop.
    pub needed_memory: u64,
    /// Processes that were killed at the memory limit.
    pub oom_kills: u64,
    /// The state of the guest's scratch disk.
    pub scratch: Space,
    /// The data that the app has written there; `None` until the guest has looked.
    pub data: Option<Vec<Finding>>,
    /// The rows of its TCP listeners, as in `/proc/net/tcp`.
    pub tcp: Vec<String>,
    /// The rows of the kernel's tables of UDP sockets.
    pub udp: Vec<String>,
    /// Names of its main program.
    pub programs: Vec<String>,
    /// Names of the processes that still ran when the first one ended.
    pub survivors: Vec<String>,
    /// [`Command::name`] of those that run.
    pub commands: BTreeSet<String>,
    /// By [`Volume::id`].
    pub volumes: BTreeMap<String, Space>,
}

/// The state of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Space {
    /// Bytes that its files take.
    pub used: u64,
    /// Bytes that can still be written.
    pub free: u64,
    /// Errors that the kernel has found in it.
    pub errors: u64,
    /// The inodes that are used, and those that are free.
    pub inodes: Option<(u64, u64)>,
}

/// Why a request or a guest has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    /// What has failed.
    pub cause: Cause,
    /// For users.
    pub text: String,
}

/// What has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The root disk cannot be mounted.
    RootDisk,
    /// A volume cannot be mounted.
    DamagedVolume,
    /// A volume cannot be prepared.
    Volume,
    /// The guest's kernel has panicked.
    Panic,
    /// The guest does not answer.
    Hang,
    /// QEMU was killed.
    Killed,
    /// Anything else.
    #[serde(other)]
    Other,
}

impl Cause {
    pub(crate) fn with(self, text: impl ToString) -> Failure {
        Failure { cause: self, text: text.to_string() }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Cause::Other.with(error)
    }
}

/// What the shim stores for the agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The app has started.
    pub is_started: bool,
    /// Why the guest has ended, unless that was its app.
    pub failure: Option<Failure>,
    /// The guest's last one.
    pub sample: Sample,
}

impl Status {
    /// Parses a status. Its content comes from the guest and is not trusted, so texts are shortened and lose their control
    /// characters, lists are truncated, and numbers are capped so that their sums cannot overflow.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut status: Self = serde_json::from_slice(bytes).ok()?;
        let Sample {
            memory,
            needed_memory,
            oom_kills,
            scratch,
            data,
            tcp,
            udp,
            programs,
            survivors,
            volumes,
            ..
        } = &mut status.sample;

        data.iter_mut().for_each(|findings| findings.truncate(FINDINGS_MAX));
        for number in [memory, needed_memory, oom_kills]
            .into_iter()
            .chain(data.iter_mut().flatten().map(|it| &mut it.bytes))
        {
            *number = NUMBER_MAX.min(*number);
        }
        for space in volumes.values_mut().chain([scratch]) {
            space.used = NUMBER_MAX.min(space.used);
            space.free = NUMBER_MAX.min(space.free);
        }

        for list in [tcp, udp, programs, survivors] {
            list.truncate(SAMPLE_ITEMS);
            for text in list {
                *text = shorten(text);
            }
        }
        if let Some(failure) = &mut status.failure {
            failure.text = shorten(&failure.text);
        }
        Some(status)
    }
}

impl Reply {
    /// Whether a request has worked.
    ///
    /// # Errors
    /// The [`Failure`] or [`Unrunnable`] that it holds.
    pub fn into_result(self) -> io::Result<()> {
        match self {
            Self::Done => Ok(()),
            Self::Failed(Failure { cause, text }) => Err(io::Error::other(cause.with(shorten(&text)))),
            Self::Unrunnable(why) => Err(io::Error::other(why)),
            Self::Exited(_) | Self::Sample(_) => Err(invalid("an unexpected message")),
        }
    }
}

fn shorten(text: &str) -> String {
    text.chars().filter(|character| !character.is_control()).take(TEXT_CHARS).collect()
}

fn invalid(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the channel of the microVM has {what}"))
}

/// The length of the payload after this header.
///
/// # Errors
/// It is above `limit`.
pub fn length([_, length @ ..]: [u8; HEADER_BYTES], limit: usize) -> io::Result<usize> {
    let length = u32::from_le_bytes(length) as usize;
    if length > limit {
        Err(invalid(format!("a frame of {length} bytes (maximum {limit})")))
    } else {
        Ok(length)
    }
}

/// Reads one frame, and nothing after it.
///
/// # Errors
/// The stream has ended, or the frame is unknown or longer than `limit`.
pub fn read(from: &mut impl Read, limit: usize) -> io::Result<Frame> {
    let mut header = [0; HEADER_BYTES];
    from.read_exact(&mut header)?;
    let mut payload = vec![0; length(header, limit)?];
    from.read_exact(&mut payload)?;
    match header[0] {
        0 => Ok(Frame::Message(payload)),
        1 => Ok(Frame::Stdout(payload)),
        2 => Ok(Frame::Stderr(payload)),
        kind => Err(invalid(format!("a frame of the unknown kind {kind}"))),
    }
}

/// Parses the payload of a message.
///
/// # Errors
/// It is not a `T`.
pub fn parse<T: DeserializeOwned>(payload: &[u8]) -> io::Result<T> {
    serde_json::from_slice(payload).map_err(|_| invalid("an invalid message"))
}

/// Copies a guest's output up to its next message, and returns that. Output that cannot be written is dropped.
///
/// # Errors
/// As [`read`] and [`parse`].
pub fn relay(from: &mut impl Read, stdout: &mut impl Write, stderr: &mut impl Write) -> io::Result<Reply> {
    loop {
        let _reader_has_left = match read(from, FROM_GUEST_BYTES)? {
            Frame::Message(payload) => return parse(&payload),
            Frame::Stdout(bytes) => stdout.write_all(&bytes),
            Frame::Stderr(bytes) => stderr.write_all(&bytes),
        };
    }
}

/// The bytes of a frame.
pub fn encode(frame: &Frame) -> Vec<u8> {
    let (kind, payload) = match frame {
        Frame::Message(payload) => (0, payload),
        Frame::Stdout(payload) => (1, payload),
        Frame::Stderr(payload) => (2, payload),
    };
    [&[kind][..], &(payload.len() as u32).to_le_bytes(), payload].concat()
}

/// Sends a message with one write.
///
/// # Errors
/// The connection has ended.
pub fn send(mut to: impl Write, message: &impl Serialize) -> io::Result<()> {
    to.write_all(&encode(&Frame::Message(serde_json::to_vec(message)?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn relays_output_in_order_up_to_the_next_message() {
        let mut stream = [Frame::Stdout("a".into()), Frame::Stderr("b".into()), Frame::Stdout("c".into())]
            .iter()
            .flat_map(encode)
            .collect::<Vec<u8>>();
        send(&mut stream, &Reply::Exited(3)).expect("written");
        stream.extend(b"rest");
        let mut from = &stream[..];
        let mut out = Vec::new();
        let mut err = Vec::new();
        assert!(matches!(relay(&mut from, &mut out, &mut err), Ok(Reply::Exited(3))));
        assert_eq!((&out[..], &err[..], from), (&b"ac"[..], &b"b"[..], &b"rest"[..]));
    }

    #[test]
    fn refuses_long_frame_before_reading_it() {
        let frame = encode(&Frame::Stdout(vec![0; FROM_GUEST_BYTES + 1]));
        let error = read(&mut &frame[..HEADER_BYTES], FROM_GUEST_BYTES).expect_err("too long");
        assert!(error.to_string().contains("65537") && error.to_string().contains("65536"), "{error}");
    }

    #[test]
    fn status_and_failures_are_bounded() {
        let long = "\n\u{1b}é".repeat(1000);
        let sample = Sample {
            oom_kills: u64::MAX,
            volumes: [("a".into(), Space { used: u64::MAX, free: 1, ..Space::default() })].into(),
            survivors: vec![long.clone(); 1000],
            ..Sample::default()
        };
        let error = Reply::Failed(Cause::Other.with(&long)).into_result().expect_err("it has failed");
        assert_eq!(error.to_string(), "é".repeat(TEXT_CHARS));
        let status = Status { is_started: true, failure: Some(Cause::Panic.with(long)), sample };
        let Status { failure, sample, .. } =
            Status::parse(&serde_json::to_vec(&status).expect("JSON")).expect("valid");
        assert_eq!(failure.expect("kept").text, "é".repeat(TEXT_CHARS));
        assert_eq!(sample.survivors, vec!["é".repeat(TEXT_CHARS); SAMPLE_ITEMS]);
        assert_eq!((sample.oom_kills, sample.volumes["a"].used), (NUMBER_MAX, NUMBER_MAX));
    }

    proptest! {
        #[test]
        fn output_is_never_longer_than_its_stream(frames: Vec<(u8, u8, Vec<u8>)>) {
            let frame = |(kind, length, bytes): (u8, u8, Vec<u8>)| [vec![kind % 4, length % 64, 0, 0, 0], bytes].concat();
            let stream: Vec<u8> = frames.into_iter().flat_map(frame).collect();
            let mut out = Vec::new();
            let mut err = Vec::new();
            let _any = relay(&mut &stream[..], &mut out, &mut err);
            prop_assert!(out.len() + err.len() <= stream.len());
        }
    }
}
