//! Exec sessions: a command in an instance, or a connection to one of its ports.
//!
//! A client and an agent each open a WebSocket to one server, which passes their [`Frame`]s on.
//!
//! ```text
//!   client ── Request ──▶ server ── "exec" on the agent's stream ──▶ agent
//!   client ◀── Grant ──── server ── Grant, on the agent's socket ──▶ agent
//!   client ◀── Started, Data, Stderr, Eof, and last Exit or Failed ── agent
//!   client ─── Data, Eof, Resize ───────────────────────────────────▶ agent
//! ```
//! The client closes its socket after the last frame. If it does so earlier, the command is killed.

mod session;

pub use session::{Receiver, Sender, split};

use crate::Problem;
use bytes::Bytes;
use holdfast_types::{InstanceId, Name};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_websockets::{Limits, Message, ServerBuilder, WebSocketStream};

/// The most bytes of a stream in one frame: what a pipe holds.
pub const CHUNK_BYTES: usize = 64 << 10;
/// The largest frame, which also limits the length of a command.
const FRAME_BYTES: usize = CHUNK_BYTES + 1;

/// The first frame of a session, in which the client says what it wants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// The process; by default the only one, or `web`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<Name>,
    /// The instance; by default a ready one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<InstanceId>,
    /// The action that the session runs in the instance.
    pub action: Action,
    /// Gives a command a terminal instead of pipes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terminal: Option<Terminal>,
    /// Whether the server only checks the request and chooses the instance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// What a session does in its instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Runs a program with its arguments.
    Command(Vec<String>),
    /// Runs the shell of the image.
    Shell,
    /// Starts the program of the run that [`Request::instance`] names, once that is prepared.
    Attach,
    /// Connects to a TCP port.
    Port(u16),
    /// Replaces the content of a database by the dump that the client sends. The crate `holdfast-dump` has the messages.
    Import,
}

/// The terminal of a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terminal {
    /// The type of the terminal, for the variable `TERM`.
    pub term: String,
    /// The size of the terminal when the session starts.
    pub size: Size,
}

/// The size of a terminal, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    /// The height of the terminal in rows.
    pub rows: u16,
    /// The width of the terminal in columns.
    pub columns: u16,
}

/// What a server has allowed: one action in one instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The instance that the session was granted for.
    pub instance: InstanceId,
    /// The process that the instance belongs to.
    pub process: Name,
    /// The user or token whose share of the node the session uses.
    pub user: String,
    /// The granted action, from [`Request::action`].
    pub action: Action,
    /// The terminal of the session, from [`Request::terminal`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terminal: Option<Terminal>,
}

/// A request to an agent to fetch a [`Grant`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ask {
    /// The number to fetch it with, once.
    pub ask: u64,
    /// The URLs of the server that the client is connected to, separated by commas, if it does not send this itself.
    pub server: Option<String>,
}

/// A message of a session. Bytes of a stream are a binary message, behind one byte for the stream; all else is JSON text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Frame {
    /// Stream 0: standard input or output, a terminal, or a connection.
    #[serde(skip)]
    Data(Bytes),
    /// Stream 1: standard error.
    #[serde(skip)]
    Stderr(Bytes),
    /// The first frame of a client.
    Request(Request),
    /// The first frame of a server, to both ends.
    Grant(Grant),
    /// The command runs, or the port has accepted the connection.
    Started,
    /// The sender has no more `Data`.
    Eof,
    /// The client's terminal has a new size.
    Resize(Size),
    /// The receiver has taken one frame, so one more may be sent.
    Ack,
    /// The sender is still there.
    Ping,
    /// The last frame: the command has ended with this code, or both sides have closed the connection.
    Exit(u8),
    /// The last frame: the command cannot be run, and a shell would exit with this code.
    Unrunnable {
        /// 127 if it was not found, otherwise 126.
        code: u8,
        /// The reason why the command cannot be run.
        detail: String,
    },
    /// The last frame of a server to an agent: the client has closed its connection, is silent, or has lost its rights.
    Left,
    /// The last frame: the session was refused, or has broken.
    Failed(Box<Problem>),
}

impl From<Problem> for Frame {
    fn from(problem: Problem) -> Self {
        Self::Failed(Box::new(problem))
    }
}

impl Frame {
    /// Encodes the frame as a message of a WebSocket.
    pub fn encode(&self) -> Message {
        match self {
            Self::Data(bytes) => Message::binary([&[0], &bytes[..]].concat()),
            Self::Stderr(bytes) => Message::binary([&[1], &bytes[..]].concat()),
            other => Message::text(serde_json::to_string(other).expect("it is plain data")),
        }
    }

    /// The frame in a message; none if there is no valid one.
    pub fn decode(message: Message) -> Option<Self> {
        if !message.is_binary() {
            return serde_json::from_str(message.as_text()?).ok();
        }
        let bytes = Bytes::from(message.into_payload());
        match bytes.first()? {
            0 => Some(Self::Data(bytes.slice(1..))),
            1 => Some(Self::Stderr(bytes.slice(1..))),
            _ => None,
        }
    }
}

pub(crate) fn frame_limit() -> Limits {
    Limits::default().max_payload_len(Some(FRAME_BYTES))
}

/// The server's end of a connection that has switched to WebSocket.
pub fn accept<S: AsyncRead + AsyncWrite + Unpin>(connection: S) -> WebSocketStream<S> {
    ServerBuilder::new().limits(frame_limit()).serve(connection)
}

/// One end of a session that a server has granted.
#[derive(Debug)]
pub struct Session {
    /// The instance and the action that the server granted.
    pub grant: Grant,
    /// The half that sends frames to the other end.
    pub sender: Sender,
    /// The half that receives frames from the other end.
    pub receiver: Receiver,
}
