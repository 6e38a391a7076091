//! Environments that stop while they get no requests: their part of a node's plan, and how an edge wakes them
//! (docs/internals/resources.md).
//!
//! An edge sends requests to such an environment only while it has a *hold*: a connection to the agent. The edge sends the
//! id of the environment as a big-endian `u128`. The agent sends one [`WakeAnswer`] at once, and another whenever the
//! answer changes. The environment stays awake until the edge closes the connection.
//!
//! Since version 1.1 an edge sends [`REQUEST_MARK`] in place of the id, and then a [`WakeRequest`]: its length as a
//! big-endian `u16`, and its JSON.

use crate::{ByteSize, DurationMs, EnvId, InstanceId, Name, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// Announces a [`WakeRequest`]. No environment has this id.
pub const REQUEST_MARK: u128 = u128::MAX;
/// The characters of each text in a [`WakeCause`].
const CAUSE_CHARS_MAX: usize = 120;

/// How long an instance may take to become ready when its environment wakes. After that it counts as down.
pub const WAKE_TIMEOUT: DurationMs = DurationMs::from_secs(120);

/// What happens to an instance when its environment gets no requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum WhenIdle {
    /// Nothing of its release sleeps.
    #[default]
    NothingSleeps,
    /// Other processes sleep, and this one goes on.
    StaysAwake,
    /// The instance stops, or it is a run beside instances that do. Its memory comes from the pool of its node.
    Sleeps,
}

/// The environments of a node that may sleep, and the memory in which they wake.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SleepPlan {
    /// Each org's part of the pool. The parts and the caps of all other instances fit into the node together.
    pub parts: BTreeMap<Name, ByteSize>,
    pub envs: BTreeMap<EnvId, SleepingEnv>,
}

/// An environment that may sleep.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SleepingEnv {
    pub org: Name,
    /// How long it stays awake after its last request. Absent while it must stay awake, as during a deploy.
    pub after: Option<DurationMs>,
    /// What its instances take of the pool while it is awake. The two instances of a hand-over count once.
    pub memory: ByteSize,
    /// Whether one of the instances is a run, which nothing interrupts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_run: bool,
    /// A preview makes room for its org's other environments, even while it is in use.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_preview: bool,
    /// The instances whose memory comes from the pool.
    pub instances: BTreeMap<InstanceId, WakeOrder>,
}

/// The processes that wake before an instance does, and that stop after it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WakeOrder {
    /// All processes that it depends on, also through others.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub depends_on: BTreeSet<Name>,
    /// Those of them that need not become ready.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub needs_only_started: BTreeSet<Name>,
}

/// An environment that is not awake, as the lease of its agent reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SleepState {
    Asleep,
    /// The environment is asleep, and was lately needed while its org's part of the pool was full.
    PoolFull,
}

/// What an edge asks of an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WakeRequest {
    /// Wakes an environment, and keeps it awake while the connection is open.
    Hold { env: EnvId, cause: WakeCause },
    /// Asks for one [`WakeAnswer`], and changes nothing.
    Query { env: EnvId },
}

/// The last time that an environment woke.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Wake {
    /// The time by the clock of its host.
    pub at: Timestamp,
    /// What has woken it.
    pub cause: WakeCause,
}

/// What has woken an environment. As text it continues the words "woken by".
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WakeCause {
    /// An HTTP request.
    Request {
        /// The method, such as `GET`.
        method: String,
        /// The host and the path, without the query.
        target: String,
        /// The address of the client.
        client: String,
        /// The header `User-Agent`; empty if there was none.
        user_agent: String,
    },
    /// A connection to a TLS or TCP route.
    Connection {
        /// The host name or port of the route.
        route: String,
        /// The address of the client.
        client: String,
    },
    /// A request or a connection whose details are not known, or not shown.
    Visitor,
    /// `exec`, `shell` or `port-forward`.
    Session,
    /// A deploy, or a run of a task.
    Deploy,
}

impl WakeCause {
    /// Shortens the texts that a client has chosen, and replaces what a terminal could take for a command.
    #[must_use]
    pub fn bounded(self) -> Self {
        match self {
            Self::Request { method, target, client, user_agent } => Self::Request {
                method: printable(&method),
                target: printable(&target),
                client: printable(&client),
                user_agent: printable(&user_agent),
            },
            Self::Connection { route, client } => {
                Self::Connection { route: printable(&route), client: printable(&client) }
            }
            other => other,
        }
    }
}

fn printable(text: &str) -> String {
    let mut shown = String::new();
    for character in text.chars().take(CAUSE_CHARS_MAX) {
        shown.push(if character == ' ' || character.is_ascii_graphic() { character } else { '?' });
    }
    shown
}

impl fmt::Display for WakeCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Request { method, target, client, user_agent } if user_agent.is_empty() => {
                write!(f, "{method} {target} from {client}")
            }
            Self::Request { method, target, client, user_agent } => {
                write!(f, "{method} {target} from {client} ({user_agent:?})")
            }
            Self::Connection { route, client } => write!(f, "a connection to {route} from {client}"),
            Self::Visitor => f.write_str("a visitor"),
            Self::Session => f.write_str("exec, shell or port-forward"),
            Self::Deploy => f.write_str("a deploy or a task"),
        }
    }
}

/// What an agent tells an edge about the environment that it holds. Each answer is one byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum WakeAnswer {
    /// Requests have to wait.
    Waking = b'w',
    /// Requests may be sent. This is also the answer for an environment that does not sleep on this node.
    Awake = b'a',
    /// The pool has no room for the environment now.
    PoolFull = b'f',
    /// The environment sleeps, or is falling asleep. Only a [`WakeRequest::Query`] gets this answer.
    Asleep = b's',
}

impl WakeAnswer {
    /// The answer that a byte stands for, if any.
    pub fn from_byte(byte: u8) -> Option<Self> {
        [Self::Waking, Self::Awake, Self::PoolFull, Self::Asleep]
            .into_iter()
            .find(|answer| *answer as u8 == byte)
    }
}

/// The abstract Unix socket at which the agent with this [network](crate::access_log::node_network) takes holds from its
/// own machine. Edges on other hosts use [`WAKE_PORT`](crate::limits::WAKE_PORT). The name contains the format's version.
pub fn wake_socket(network: u64) -> String {
    format!("\0holdfast-wake-1-{network:016x}")
}
