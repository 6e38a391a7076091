//! The outcome of requests.

use crate::{AuditRow, Code, Outcome};
use holdfast_types::{EventId, RequestId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RequestVerdict {
    /// The request took effect.
    Executed,
    /// The request was refused and had no effect.
    Refused,
    /// The request was voided and will never run.
    Voided,
    /// The request is older than the horizon: it will never run, and whether it ran is no longer known.
    Expired,
    /// The server has not seen the request, which may still arrive.
    NotSeen,
}

impl RequestVerdict {
    /// Whether the request was executed, as far as this tells.
    pub const fn outcome(self) -> Outcome {
        match self {
            Self::Executed => Outcome::Executed,
            Self::Refused | Self::Voided => Outcome::NotExecuted,
            Self::Expired | Self::NotSeen => Outcome::Unknown,
        }
    }
}

/// The state of a request according to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RequestState {
    /// The id of the request that was looked up.
    pub request_id: RequestId,
    /// The verdict on the request, as far as the server knows it.
    pub state: RequestVerdict,
    /// The outcome that the state implies.
    pub outcome: Outcome,
    /// Whether the state is final. Only *not seen* is not final.
    #[serde(rename = "final")]
    pub is_final: bool,
    /// The event of the verdict; for an executed request, the last event it caused.
    pub event: Option<EventId>,
    /// Why it was refused or voided.
    pub reason: Option<String>,
    /// The code it was refused with.
    pub code: Option<Code>,
    /// The time at which the verdict was written to the log.
    pub at: Option<Timestamp>,
    /// Refused, denied, failed or abandoned attempts from the members' journals, if the caller may read the audit log.
    /// They do not decide the outcome.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attempts: Vec<AuditRow>,
    /// Members whose journals could not be read, or not far enough back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unread: Vec<String>,
}
