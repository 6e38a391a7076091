//! Why a try ends without a certificate.

use crate::HostError;
use holdfast_types::{
    DurationMs,
    certificate::{Cause, Failure},
};

/// Bytes of the message of a failed try.
pub(crate) const ACME_ERROR_BYTES: usize = 2000;

/// A [`Failure`] with what the CA said for programs.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Error {
    pub cause: Cause,
    pub message: String,
    /// The type of the CA's problem document, without `urn:ietf:params:acme:error:`.
    pub problem: Option<String>,
    /// The CA's `Retry-After`.
    pub retry_after: Option<DurationMs>,
    /// Whether this machine does not trust the certificate of the CA's server.
    pub is_untrusted: bool,
}

impl Error {
    pub fn new(cause: Cause, message: impl Into<String>) -> Self {
        Self { cause, message: message.into(), problem: None, retry_after: None, is_untrusted: false }
    }

    /// A problem document, word for word, after `context`.
    pub fn of_problem(cause: Cause, context: &str, problem: &instant_acme::Problem) -> Self {
        let kind = problem.r#type.as_deref().unwrap_or("about:blank");
        let details =
            problem.detail.iter().chain(problem.subproblems.iter().filter_map(|sub| sub.detail.as_ref()));
        let details = details.map(String::as_str).collect::<Vec<_>>().join("; ");
        let problem = Some(kind.trim_start_matches("urn:ietf:params:acme:error:").to_owned());
        Self { problem, ..Self::new(cause, format!("{context}: {details} ({kind})")) }
    }

    pub fn has_problem_type(&self, problem: &str) -> bool {
        self.problem.as_deref() == Some(problem)
    }

    /// As it is stored: one bounded line, which cannot steer a terminal.
    pub fn failure(&self) -> Failure {
        let mut message = self.message.trim().replace(char::is_control, " ");
        message.truncate(message.floor_char_boundary(ACME_ERROR_BYTES));
        Failure { cause: self.cause, message }
    }
}

impl From<HostError> for Error {
    fn from(error: HostError) -> Self {
        Self::new(Cause::Setup, error.0)
    }
}

impl From<instant_acme::Error> for Error {
    fn from(error: instant_acme::Error) -> Self {
        match error {
            instant_acme::Error::Api(problem) => {
                let error = Self::of_problem(Cause::Refused, "the CA refused", &problem);
                if error.has_problem_type("badNonce") {
                    Self { cause: Cause::Unavailable, ..error }
                } else {
                    error
                }
            }
            instant_acme::Error::Other(other) => match other.downcast::<Self>() {
                Ok(own_error) => *own_error,
                Err(other) => unusable_answer(other),
            },
            other => unusable_answer(other),
        }
    }
}

fn unusable_answer(why: impl std::fmt::Display) -> Error {
    Error::new(Cause::Refused, format!("the CA's answer is unusable: {why}"))
}
