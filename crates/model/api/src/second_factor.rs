//! The second factor of logins by password: its setup, its changes, and the orgs that require it.
//!
//! A login that lacks its second factor is refused with the code `unauthenticated`, which clients of version 1.0 can show.
//! The `path` of the problem names the missing field: see [`LoginStep`].

use crate::{Code, Password, Problem};
use holdfast_types::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a login needs after the right password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginStep {
    /// A code of the user's second factor.
    Code,
    /// The setup of a second factor, because an org requires one.
    Enrolment,
}

impl LoginStep {
    /// The field of the login's request that is missing or wrong.
    pub const fn field(self) -> &'static str {
        match self {
            Self::Code => "code",
            Self::Enrolment => "enrolment",
        }
    }

    /// The step that the refusal of a login asks for.
    pub fn asked_by(problem: &Problem) -> Option<Self> {
        if problem.code != Code::Unauthenticated {
            return None;
        }
        [Self::Code, Self::Enrolment].into_iter().find(|step| problem.path.as_deref() == Some(step.field()))
    }
}

/// The request for the secret of a new second factor. It changes nothing until a login confirms the factor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EnrolmentRequest {
    /// The name of the user.
    pub name: String,
    /// The password of that user.
    pub password: Password,
}

/// A second factor that is not confirmed yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Enrolment {
    /// To be sent as `enrolment` in the next login, together with the first code.
    pub id: String,
    /// The secret in Base32, for typing it into an authenticator app.
    pub secret: Password,
    /// The `otpauth:` URI with the secret, for a QR code.
    pub uri: Password,
}

/// The password and a code, with which users change their own second factor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SecondFactorProof {
    /// The user's password.
    pub password: Password,
    /// A code of the authenticator app, or a recovery code.
    pub code: Password,
}

/// The second factor of the caller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SecondFactorStatus {
    /// Whether logins by password ask for a code.
    pub enabled: bool,
    /// The number of recovery codes that have not been used.
    pub recovery_codes_left: u64,
    /// An org that requires a second factor of the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub required_by: Option<Name>,
}

/// Make an org require a second factor, or end that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SecondFactorRequirement {
    /// Whether each user with a role in the org needs a second factor to log in by password.
    pub required: bool,
}

/// A code that another server of the cluster has checked, for the leader to record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckedCode {
    /// The user and the code, in a form that only servers use.
    pub credential: serde_json::Value,
}
