//! Guarded acts: explained first, then confirmed, then run.
//!
//! `POST path?explain` with the whole body answers with an [`Explained`] and its token; the same call with that token
//! in [`routes::CONFIRM`](crate::routes::CONFIRM) runs the act. The token is bound to the caller, to the request (only
//! `acknowledge` may be added to its body), and to the state that was shown.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The effects of a guarded act, and its confirmation token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Explained {
    /// The act and its target, as in `cluster promote three`.
    pub act: String,
    /// The steps that the action will take, in order.
    pub will: Vec<String>,
    /// The objects that the action affects.
    pub touches: Vec<String>,
    /// The effects that cannot be undone.
    pub irreversible: Vec<String>,
    /// The invariants that hold, each with its proof.
    pub invariants: Vec<InvariantProof>,
    /// The invariants that do not hold or are not proven, each to be acknowledged.
    pub overrides: Vec<Override>,
    /// The facts that the explanation is based on: an object, or an array of objects (rows).
    pub facts: serde_json::Value,
    /// The single-use token to send with the same call. Empty if nothing is lost by the act; it then runs without a
    /// token.
    pub token: String,
    /// The remaining lifetime of the token, in milliseconds.
    pub expires_ms: u64,
}

impl Explained {
    /// Whether the facts are rows. Rows add to the sentences, so a person always sees them; single values repeat them.
    pub fn has_rows(&self) -> bool {
        self.facts.as_array().is_some_and(|rows| !rows.is_empty())
    }
}

/// A guarded act on the resource in the path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ActRequest {
    /// Only for the deletion of an app or an environment: keep nothing for an undelete.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub purge: bool,
    /// The reason, recorded in the log.
    #[serde(default)]
    pub reason: String,
    /// The acknowledgement text from the explanation, for each invariant that the act overrides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acknowledge: Vec<String>,
}

/// An invariant that holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InvariantProof {
    /// The name of the invariant that still holds.
    pub name: String,
    /// The evidence that the invariant holds.
    pub proven_by: String,
}

/// An invariant that the act overrides.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Override {
    /// The name of the invariant that the action overrides.
    pub invariant: String,
    /// The exact text to send in `acknowledge`.
    pub type_this: String,
}

impl Override {
    /// Says which rule the action overrides, in a sentence that ends with the name of the invariant.
    pub fn warning(&self) -> String {
        let rule = match self.invariant.as_str() {
            "volume_has_proven_copy" => "the rule that only volumes with a proven backup are deleted",
            "partial_view_removes_nothing" => "the rule that a silent host may still be running",
            "backups_stay_readable" => "the rule that existing backups stay readable",
            "hosts_mount_no_guest_data" => "the rule that hosts do not mount what a microVM has written",
            "published_as_approved" => "the rule that a change needs its approvals",
            "acked_is_durable" => "the rule that acknowledged writes are never lost",
            "one_authority" => "the rule that only one server accepts writes",
            _ => "a safety rule",
        };
        format!("This overrides {rule} ({}).", self.invariant)
    }
}

/// Who confirms, as declared by the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ConfirmedBy {
    /// A person who was shown the explanation and typed the answer.
    Person,
    /// A program that was given the token.
    Script,
}

impl ConfirmedBy {
    /// The value of the header that names this kind of confirmation.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Person => "person",
            Self::Script => "script",
        }
    }
}

impl std::str::FromStr for ConfirmedBy {
    type Err = UnknownConfirmedBy;
    fn from_str(text: &str) -> Result<Self, UnknownConfirmedBy> {
        [Self::Person, Self::Script]
            .into_iter()
            .find(|by| by.as_str() == text)
            .ok_or_else(|| UnknownConfirmedBy(text.to_owned()))
    }
}

/// An unknown kind of confirmation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} must be person or script")]
pub struct UnknownConfirmedBy(pub String);
