//! Requests: each has one verdict, which is kept until the horizon has passed it.

pub(crate) mod decide;
pub(crate) mod state;

use holdfast_types::{AppId, DeployId, EnvId, NodeId, ReleaseId, RequestId, Timestamp, TokenId};
use serde::{Deserialize, Serialize};

/// Verdicts remembered, about 100 MB. Beyond that the oldest are evicted early, and request ids of their age are
/// refused. If there are twice as many regardless, a principal with more than its share must wait.
pub const VERDICTS: usize = 500_000;
/// The longest text in a verdict. Verdicts are charged to no allowance, and a text may repeat what the request contained.
const VERDICT_TEXT_BYTES: usize = 1024;

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The command was done; the events before this one with the same request are what it did.
    Executed(Done),
    /// A rule refused it.
    Refused {
        /// The problem code, as on the wire.
        code: String,
        /// The answer, word for word unless it was very long.
        text: String,
        /// The field of the request that is wrong, if one is.
        path: Option<String>,
    },
    /// The request may never run.
    Voided,
}

impl Verdict {
    /// The verdict as it is stored, with each text cut to [`VERDICT_TEXT_BYTES`].
    pub(crate) fn bounded(self) -> Self {
        match self {
            Self::Executed(done) => Self::Executed(Done { summary: bounded(done.summary), ..done }),
            Self::Refused { code, text, path } => {
                Self::Refused { code, text: bounded(text), path: path.map(bounded) }
            }
            Self::Voided => Self::Voided,
        }
    }
}

/// What an executed request made. A repeated request gets the same answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// A few words that say what was done.
    pub summary: String,
    /// The app it concerned.
    pub app: Option<AppId>,
    /// The environment it concerned.
    pub env: Option<EnvId>,
    /// The release it made or chose.
    pub release: Option<ReleaseId>,
    /// The deploy it started.
    pub deploy: Option<DeployId>,
    /// The token it made or revoked.
    pub token: Option<TokenId>,
    /// The node it enrolled or changed.
    pub node: Option<NodeId>,
    /// The number of instances that the process had, if it scaled one.
    pub scaled_from: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestCommand {
    /// `request` may never run.
    Void { request: RequestId },
    /// From the reconciler: requests made before `to` are refused. Ignored if `to` is in the future.
    MoveHorizon { to: Timestamp },
}

fn bounded(text: String) -> String {
    if text.len() <= VERDICT_TEXT_BYTES {
        return text;
    }
    let end = text.floor_char_boundary(VERDICT_TEXT_BYTES - '…'.len_utf8());
    format!("{}…", &text[..end])
}
