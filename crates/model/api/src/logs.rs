//! Logs of instances: which there are, which part of one to read, and its lines.
//!
//! A log is text as the instance printed it, or, with [`LogsQuery::lines`], one [`LogLine`] as JSON in each line.
//! Logs outlive their instances: `GET …/envs/{env}/logs` lists those that nodes still have.

use crate::log_filter::LogFilter;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use holdfast_types::{EnvId, InstanceId, Name, NodeId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The longest [`LogLine`] as JSON: agents split lines at 1 MiB, and escaping makes a byte up to eight.
const LINE_JSON_BYTES: usize = 9 << 20;

/// The output stream that a line of a log comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LogStream {
    /// The program wrote the line to its standard output.
    #[default]
    Stdout,
    /// The program wrote the line to its standard error.
    Stderr,
    /// The access log: requests that edges have passed to the instance, or have answered with an error of their own.
    Access,
    /// The lifecycle lines, in which the agent says what happened to the instance. No program can write to this stream.
    Holdfast,
}

impl LogStream {
    /// The name of the stream, as queries spell it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
            Self::Access => "access",
            Self::Holdfast => "holdfast",
        }
    }

    /// What its lines begin with where they are shown as text.
    pub const fn mark(self) -> &'static str {
        match self {
            Self::Stdout | Self::Stderr => "",
            Self::Access => "[access] ",
            Self::Holdfast => "[holdfast] ",
        }
    }
}

/// What a lifecycle line says has happened to an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LogEvent {
    /// The program is started.
    Starting,
    /// The program is started because its environment wakes.
    Waking,
    /// The program cannot be started, or cannot be started yet.
    NotStarted,
    /// The instance has become ready.
    Ready,
    /// The instance fails its health check, or was killed for that.
    Unhealthy,
    /// The program has ended, with an exit status or by a signal.
    Exited,
    /// The kernel has killed a process at the memory cap.
    OutOfMemory,
    /// The program is asked to stop because its environment falls asleep.
    Sleeping,
    /// The program is asked to stop for another reason.
    Stopping,
    /// The program has ended after it was asked to stop.
    Stopped,
}

/// The streams that a read includes, unless it names a single one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LogContent {
    /// Only what the program has printed.
    Output,
    /// The output and the access log.
    #[default]
    OutputAndAccess,
    /// The output, the access log and the lifecycle lines. The lifecycle lines do not count towards the tail.
    All,
}

impl LogContent {
    /// The name of the choice, as queries spell it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Output => "output",
            Self::OutputAndAccess => "output_and_access",
            Self::All => "all",
        }
    }

    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Which part of an instance's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogsQuery {
    /// Start with this many of the last lines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tail: Option<u32>,
    /// Keep streaming new output.
    #[serde(default)]
    pub follow: bool,
    /// Send each line as JSON, with its time and stream.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lines: bool,
    /// Only what was printed before the present run began; all of it if the instance does not run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub previous: bool,
    /// Limits the output to lines printed at this time or later, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// Limits the output to lines printed before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// Limits the output to the lines of this stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<LogStream>,
    /// The streams to read if `stream` is absent.
    #[serde(default, skip_serializing_if = "LogContent::is_default")]
    pub content: LogContent,
    /// Limits the output to the lines that match, before `tail` counts them.
    #[serde(default, skip_serializing_if = "LogFilter::is_empty")]
    pub grep: LogFilter,
    /// The environment of an instance that is gone, from the list of logs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub env: Option<EnvId>,
    /// The node that has the log of an instance that is gone, from the list of logs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

/// What an agent is to read, beyond the last lines of an instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogSelect {
    /// The environment that the log must be of.
    pub env: EnvId,
    /// Answer with a [`LogRow`] for each log of the environment instead, as one JSON array.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub list: bool,
    /// The same choice as [`LogsQuery::lines`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lines: bool,
    /// The same choice as [`LogsQuery::previous`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub previous: bool,
    /// The start of the span of time, from [`LogsQuery::since`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// The end of the span of time, from [`LogsQuery::until`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// The stream to read, from [`LogsQuery::stream`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<LogStream>,
    /// The same choice as [`LogsQuery::content`]. Agents of version 1.0 ignore it.
    #[serde(default, skip_serializing_if = "LogContent::is_default")]
    pub content: LogContent,
    /// The filter, from [`LogsQuery::grep`]. Agents of version 1.0 ignore it.
    #[serde(default, skip_serializing_if = "LogFilter::is_empty")]
    #[schemars(with = "String")]
    pub grep: LogFilter,
}

impl LogSelect {
    /// Selects the output and the access log of an instance of this environment, as text.
    pub fn of(env: EnvId) -> Self {
        Self {
            env,
            list: false,
            lines: false,
            previous: false,
            since: None,
            until: None,
            stream: None,
            content: LogContent::default(),
            grep: LogFilter::default(),
        }
    }
}

/// A request to an agent for the log of an instance. The agent responds at the request's own path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogsAsk {
    /// The number to respond with.
    pub ask: u64,
    /// The instance whose log is read.
    pub instance: InstanceId,
    /// Start with this many of the last lines.
    pub tail_lines: u32,
    /// Keep streaming new output.
    pub follow: bool,
    /// Filters. Agents of the first release ignore them and send the last lines as text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub select: Option<LogSelect>,
}

/// A request to an agent for a log whose reader is connected to another server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteLogsAsk {
    /// The request for the log, as the agent gets it.
    pub request: LogsAsk,
    /// The server at which the client waits; see [`crate::exec::Ask::server`].
    pub server: String,
}

/// One line that an instance printed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogLine {
    /// When it was printed, in nanoseconds since 1970, by the clock of its node.
    pub at: u64,
    /// The output stream that the program wrote the line to.
    pub stream: LogStream,
    /// The text, without the line ending. Invalid UTF-8 is replaced.
    pub text: String,
    /// The raw bytes in base64, if they are not valid UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<String>,
    /// The line is unterminated or too long, and continues in the next line of this stream.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
    /// The instance did not print this line: it says why the agent refuses to read the log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_refusal: bool,
    /// What has happened, in a line of the stream `holdfast`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<LogEvent>,
}

impl LogLine {
    /// A complete or partial line of these bytes.
    pub fn of(at: u64, stream: LogStream, text: &[u8], ends: bool) -> Self {
        let (text, bytes) = match std::str::from_utf8(text) {
            Ok(text) => (text.to_owned(), None),
            Err(_) => (String::from_utf8_lossy(text).into_owned(), Some(STANDARD.encode(text))),
        };
        Self { at, stream, text, bytes, partial: !ends, is_refusal: false, event: None }
    }

    /// The bytes of the line as they were printed.
    pub fn bytes(&self) -> Cow<'_, [u8]> {
        let exact = self.bytes.as_ref().and_then(|bytes| STANDARD.decode(bytes).ok());
        exact.map_or(Cow::Borrowed(self.text.as_bytes()), Cow::Owned)
    }
}

/// The lines of a log in JSON. Plain text, such as an agent's refusal, gives lines with the time 0.
pub fn log_lines<E: Send + 'static>(
    bytes: BoxStream<'static, Result<Bytes, E>>,
) -> BoxStream<'static, Result<LogLine, E>> {
    // A final newline ends the last line, if the log has not.
    let final_newline = stream::once(async { Ok(Bytes::from_static(b"\n")) });
    let mut buffer = Vec::new();
    let lines = bytes.chain(final_newline).flat_map(move |chunk| {
        let lines = match chunk {
            Ok(chunk) => take_lines(&mut buffer, &chunk).into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        };
        stream::iter(lines)
    });
    lines.boxed()
}

/// Adds a chunk to the buffer, and takes out the complete lines. A line that is too long is taken as it is.
fn take_lines(buffer: &mut Vec<u8>, chunk: &[u8]) -> Vec<LogLine> {
    let chunk_start = buffer.len();
    buffer.extend_from_slice(chunk);
    let end = match chunk.iter().rposition(|byte| *byte == b'\n') {
        Some(last_newline) => chunk_start + last_newline + 1,
        None if buffer.len() > LINE_JSON_BYTES => buffer.len(),
        None => return Vec::new(),
    };

    let rest = buffer.split_off(end);
    let complete = std::mem::replace(buffer, rest);
    complete.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).map(parse_line).collect()
}

fn parse_line(line: &[u8]) -> LogLine {
    serde_json::from_slice(line).unwrap_or_else(|_| LogLine::of(0, LogStream::Stdout, line, true))
}

/// The log of an instance that a node has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogRow {
    /// The instance that wrote the log.
    pub instance: InstanceId,
    /// The environment of the instance.
    pub env: EnvId,
    /// The process or task of the instance.
    pub process: Name,
    /// The number of the log's release, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u64>,
    /// The node that has it; the server fills it in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The time at which the instance first ran.
    pub began: Timestamp,
    /// The number of times that the instance was started.
    pub runs: u32,
    /// Whether the instance runs now.
    pub running: bool,
    /// Whether the instance no longer exists.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub gone: bool,
    /// Whether the instance ran a user's own command instead of its process; the server fills it in.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_one_off: bool,
    /// The time at which the last run of the instance ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Timestamp>,
    /// The way in which the last run ended, as text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub how: Option<LogEnding>,
    /// For an instance that is gone: the time of the last line of its access log, if that came after its end. Edges log
    /// their own errors there while the app has no instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_request: Option<Timestamp>,
}

impl LogRow {
    /// Whether the log may have lines at or after `since`, and before `until`.
    pub fn overlaps(&self, since: Option<Timestamp>, until: Option<Timestamp>) -> bool {
        let last_line = self.ended.max(self.last_request);
        let has_ended_before = self.gone && last_line < since;
        !has_ended_before && until.is_none_or(|until| self.began < until)
    }
}

/// How a run of an instance ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LogEnding {
    /// The agent stopped the instance.
    Stopped,
    /// The instance was the run of a task, which succeeded.
    Succeeded,
    /// The instance crashed or failed, for this reason.
    Failed(String),
}

impl std::fmt::Display for LogEnding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Stopped => "stopped",
            Self::Succeeded => "succeeded",
            Self::Failed(detail) => detail,
        })
    }
}

/// The logs of an environment that are stored on nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogList {
    /// Whether the environment is asleep. Its programs are stopped then, and write nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_asleep: bool,
    /// The logs, by instance.
    pub rows: Vec<LogRow>,
    /// The nodes that answered.
    pub nodes: Vec<Name>,
    /// Nodes that did not respond. Their logs are missing from the list.
    pub silent: Vec<Name>,
}
