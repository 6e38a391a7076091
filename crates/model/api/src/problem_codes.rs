//! Every way in which a call can fail: one closed set of codes, one shape (RFC 9457).
//!
//! A code is a promise: scripts branch on it, so its word, status and exit code never change, and
//! each has a page under `docs/errors/`. What differs from case to case is in `detail` and `hint`.

use holdfast_types::RequestId;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, fmt, str::FromStr};

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The request took effect and is durable.
    Executed,
    /// The request had no effect and never will.
    NotExecuted,
    /// The outcome is not known yet: look up the request by its id.
    Unknown,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Executed => "executed",
            Self::NotExecuted => "not_executed",
            Self::Unknown => "unknown",
        })
    }
}

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $text:literal, $status:literal, $exit:literal, $title:literal;)*) => {
        /// The machine-readable problem code.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum Code {
            $($(#[$doc])* #[serde(rename = $text)] $name,)*
        }

        impl Code {
            /// Every code, in the order of the documentation.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// The name of the code in the API, as in `not_found`.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// The HTTP status it is sent with.
            pub const fn status(self) -> u16 {
                match self { $(Self::$name => $status,)* }
            }

            /// What the command line exits with, unless the outcome says more.
            pub const fn exit_code(self) -> u8 {
                match self { $(Self::$name => $exit,)* }
            }

            /// A short title for people.
            pub const fn title(self) -> &'static str {
                match self { $(Self::$name => $title,)* }
            }

            /// The page of the code under `docs/errors/`, in Markdown.
            pub const fn page(self) -> &'static str {
                match self { $(Self::$name => include_str!(concat!("../../../../docs/errors/", $text, ".md")),)* }
            }
        }
    };
}

impl JsonSchema for Code {
    fn schema_name() -> Cow<'static, str> {
        "Code".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let words: Vec<&str> = Self::ALL.iter().map(|code| code.as_str()).collect();
        json_schema!({ "description": "The machine-readable problem code.", "type": "string", "enum": words })
    }
}

codes! {
    /// The request cannot be read: bad JSON, a missing header, a value out of range.
    InvalidRequest = "invalid_request", 400, 2, "The request cannot be read";
    /// The manifest breaks a rule; `path` says where.
    InvalidManifest = "invalid_manifest", 422, 2, "The manifest is invalid";
    /// The request id is neither a ULID nor a UUIDv7, or is missing on a write.
    InvalidRequestId = "invalid_request_id", 400, 2, "The request id is not a ULID or UUIDv7";
    /// The request id was used before, for something else.
    RequestIdReused = "request_id_reused", 422, 5, "The request id belongs to another request";
    /// The request id is older than the horizon.
    RequestExpired = "request_expired", 410, 5, "The request id is too old";
    /// The request id is from too far ahead of the server's clock.
    RequestAhead = "request_ahead", 400, 5, "The request id is from the future";
    /// The request was voided and may never run.
    RequestVoided = "request_voided", 409, 5, "The request was voided";
    /// No token, or one that is unknown, expired or revoked.
    Unauthenticated = "unauthenticated", 401, 3, "Authentication required";
    /// The token does not allow this.
    Forbidden = "forbidden", 403, 3, "Not allowed";
    /// A session must log in again before it creates a token, a user or a role.
    LoginRequired = "login_required", 403, 3, "Log in again";
    /// A provider login timed out, was already completed, or started in another browser.
    LoginExpired = "login_expired", 400, 3, "The login has expired";
    /// The provider refused the login, or its identity claims are invalid.
    LoginRefused = "login_refused", 403, 3, "The provider refused the login";
    /// The provider authenticated the identity, but no user is linked to it.
    LoginUnlinked = "login_unlinked", 403, 3, "No user is linked to this identity";
    /// The provider is unreachable, or its response is invalid.
    ProviderUnavailable = "provider_unavailable", 503, 6, "The login provider is unavailable";
    /// The resource does not exist, or is not visible to this token.
    NotFound = "not_found", 404, 4, "Not found";
    /// The resource's current state does not allow the operation.
    Conflict = "conflict", 409, 5, "Not possible in the present state";
    /// The name is in use.
    NameTaken = "name_taken", 409, 5, "The name is taken";
    /// Another environment owns the host name or port.
    RouteTaken = "route_taken", 409, 5, "The route belongs to another environment";
    /// The registry or layout has no such image.
    ImageNotFound = "image_not_found", 422, 4, "No such image";
    /// The registry or layout could not be reached.
    ImageUnavailable = "image_unavailable", 503, 6, "The image's source cannot be reached";
    /// The registry requires a login, or rejected the stored one.
    RegistryUnauthorized = "registry_unauthorized", 422, 3, "The registry refuses the login";
    /// The image is not what its digest says, or breaks a limit.
    ImageInvalid = "image_invalid", 422, 5, "The image is not valid";
    /// The app has no process of that name.
    NoSuchProcess = "no_such_process", 404, 4, "No such process";
    /// The node, or every node, lacks the room for a volume.
    NoRoom = "no_room", 409, 5, "No room for the volume";
    /// The volume has no backup that was restored and checked.
    NoProvenBackup = "no_proven_backup", 409, 5, "The volume has no proven backup";
    /// The org or the app would exceed a quota or a ceiling.
    QuotaExceeded = "quota_exceeded", 409, 5, "A quota is exceeded";
    /// A limit is reached.
    TooMany = "too_many", 429, 5, "A limit is reached";
    /// Too many requests; `Retry-After` says when to retry.
    RateLimited = "rate_limited", 429, 6, "Too many requests";
    /// The request body is larger than the limit.
    BodyTooLarge = "body_too_large", 413, 2, "The request is too large";
    /// The format requested by the `Accept` header or the query is not available.
    NotAcceptable = "not_acceptable", 406, 2, "The requested format is not available";
    /// `If-Match` does not match the current state.
    PreconditionFailed = "precondition_failed", 412, 5, "The resource has changed";
    /// A guarded act came without its token: it must be explained first.
    ConfirmationRequired = "confirmation_required", 428, 5, "Confirmation required";
    /// What the explanation showed has changed since.
    ConfirmationStale = "confirmation_stale", 409, 5, "The preview is out of date";
    /// The token is wrong, used, expired, or bound to another caller or request.
    ConfirmationInvalid = "confirmation_invalid", 409, 5, "The confirmation is not valid";
    /// An invariant that the act overrides is not acknowledged as asked.
    AcknowledgementRequired = "acknowledgement_required", 422, 5, "A risk must be acknowledged";
    /// Namespaces would inherit from each other in a circle.
    InheritanceCycle = "inheritance_cycle", 409, 5, "Inheritance would form a cycle";
    /// A value is not of its kind, or larger than one may be.
    InvalidValue = "invalid_value", 422, 2, "The value is invalid";
    /// A key does not have the expected version.
    VersionConflict = "version_conflict", 409, 5, "Version conflict";
    /// The namespace takes no direct writes.
    ReviewRequired = "review_required", 409, 5, "Review required";
    /// Values violate the schema of their namespace.
    SchemaViolated = "schema_violated", 422, 5, "The schema is violated";
    /// The schema is invalid; `path` says where.
    InvalidSchema = "invalid_schema", 422, 2, "The schema is invalid";
    /// The base of a change has moved, or the change was edited after it was reviewed.
    BaseMoved = "base_moved", 409, 5, "The change or its base was modified";
    /// The four-eyes rule forbids approving one's own change.
    FourEyes = "four_eyes", 403, 5, "Another user must approve the change";
    /// The caller is not a reviewer of the namespace.
    NotAReviewer = "not_a_reviewer", 403, 3, "The caller is not a reviewer";
    /// The caller is not a writer of the namespace.
    NotAWriter = "not_a_writer", 403, 3, "The caller is not a writer of this namespace";
    /// The change has fewer approvals than it needs.
    ApprovalsMissing = "approvals_missing", 409, 5, "Approvals are missing";
    /// The master key is missing, or the secrets fail authentication.
    SecretsSealed = "secrets_sealed", 503, 6, "Secrets cannot be decrypted";
    /// The event is written, but the view did not reach it in time.
    NotVisibleYet = "not_visible_yet", 503, 6, "Written, not yet visible";
    /// The contacted server's log did not reach that event in time.
    EventAhead = "event_ahead", 412, 6, "This server does not have that event yet";
    /// The server cannot take it now; it was certainly not executed.
    Unavailable = "unavailable", 503, 6, "Not available now";
    /// An invariant cannot be proven; `detail` names it. Nothing has changed.
    Denied = "denied", 409, 5, "Invariant violation";
    /// A majority of the members is unreachable, so the current state is unknown.
    NoQuorum = "no_quorum", 503, 6, "No quorum";
    /// The request may or may not have been executed.
    UnknownOutcome = "unknown_outcome", 504, 7, "The outcome is not known";
    /// The disk of the server is full; it was not executed.
    StorageFull = "storage_full", 507, 6, "The server's disk is full";
    /// The server has reached its limit of streams.
    StreamLimit = "stream_limit", 503, 6, "Too many open streams";
    /// A fault of the server itself.
    Internal = "internal", 500, 1, "The server failed";
    /// Command line only: the request was executed, and the deploy that it started failed.
    DeployFailed = "deploy_failed", 409, 1, "The deploy failed";
    /// Command line only: the request was executed, and what a node was to do with a volume failed.
    VolumeFailed = "volume_failed", 409, 1, "The volume operation failed";
    /// Command line only: the request was executed, and the run that it started did not succeed.
    RunFailed = "run_failed", 409, 1, "The run did not succeed";
    /// Command line only: the request was executed, but did not finish before the timeout.
    StillGoing = "still_going", 504, 7, "Not finished yet";
    /// Command line only: an image could not be built, or read from its engine or folder.
    BuildFailed = "build_failed", 409, 1, "The build failed";
    /// Command line only: a role cannot start on this machine.
    CannotStart = "cannot_start", 503, 1, "The process cannot start";
}

impl Code {
    /// What a problem of this code says about the outcome, unless it is known better.
    pub const fn outcome(self) -> Outcome {
        match self {
            Self::NotVisibleYet
            | Self::DeployFailed
            | Self::VolumeFailed
            | Self::RunFailed
            | Self::StillGoing => Outcome::Executed,
            Self::UnknownOutcome | Self::Internal => Outcome::Unknown,
            _ => Outcome::NotExecuted,
        }
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Code {
    type Err = UnknownCode;
    fn from_str(text: &str) -> Result<Self, UnknownCode> {
        Self::ALL
            .iter()
            .copied()
            .find(|code| code.as_str() == text)
            .ok_or_else(|| UnknownCode(text.to_owned()))
    }
}

/// A word that is not a code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a problem code")]
pub struct UnknownCode(pub String);

/// An RFC 9457 problem, with media type `application/problem+json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[error("{title}: {detail}")]
pub struct Problem {
    /// Where the code is explained: `docs/errors/CODE.md`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The title of the code, which is the same for all problems with that code.
    pub title: String,
    /// The HTTP status of the response that carries the problem.
    pub status: u16,
    /// What happened in this case, and why.
    pub detail: String,
    /// The machine-readable problem code.
    pub code: Code,
    /// The id of the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_id: Option<RequestId>,
    /// The outcome of the request.
    pub outcome: Outcome,
    /// What to do next, ideally one command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The path in the input, as keys joined by dots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Seconds to wait before retrying; also in the `Retry-After` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_s: Option<u64>,
    /// Where and why the JSON of the request's body cannot be read, if that is the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_error: Option<Box<BodyError>>,
}

/// An error in the JSON of a request's body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BodyError {
    /// The line, counted from 1.
    pub line: usize,
    /// The column, counted from 1.
    pub column: usize,
    /// The message of the parser.
    pub message: String,
}

impl Problem {
    /// The problem of a request whose body cannot be read.
    pub fn of_body(error: &serde_json::Error) -> Self {
        let line = error.line();
        let column = error.column();
        let text = error.to_string();
        let message =
            text.strip_suffix(&format!(" at line {line} column {column}")).unwrap_or(&text).to_owned();
        let problem = Self::new(Code::InvalidRequest, format!("the body cannot be read: {text}"));
        let body_error = Some(Box::new(BodyError { line, column, message }));
        Self { body_error, ..problem.with_path(format!("line {line}, column {column}")) }
    }

    /// The media type of a problem.
    pub const MEDIA_TYPE: &'static str = "application/problem+json";

    /// A problem with the status, title and outcome of its code.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        Self {
            kind: format!("docs/errors/{code}.md"),
            title: code.title().to_owned(),
            status: code.status(),
            detail: detail.into(),
            code,
            request_id: None,
            outcome: code.outcome(),
            hint: None,
            path: None,
            retry_after_s: None,
            body_error: None,
        }
    }

    /// Sets the request id.
    #[must_use]
    pub fn with_request(self, request_id: RequestId) -> Self {
        Self { request_id: Some(request_id), ..self }
    }

    /// Sets the hint, which tells the user what to do next.
    #[must_use]
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Sets the path in the input.
    #[must_use]
    pub fn with_path(self, path: impl Into<String>) -> Self {
        Self { path: Some(path.into()), ..self }
    }

    /// Overrides the outcome implied by the code.
    #[must_use]
    pub fn with_outcome(self, outcome: Outcome) -> Self {
        Self { outcome, ..self }
    }

    /// What the command line exits with: the outcome decides first, then the code.
    pub const fn exit_code(&self) -> u8 {
        match self.outcome {
            Outcome::Unknown => 7,
            Outcome::Executed | Outcome::NotExecuted => self.code.exit_code(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_unique_and_round_trip() {
        for code in Code::ALL {
            assert_eq!(code.as_str().parse(), Ok(*code));
            let json = serde_json::to_string(code).expect("a word");
            assert_eq!(json, format!("\"{code}\""));
            assert_eq!(serde_json::from_str::<Code>(&json).expect("its own word"), *code);
            assert!((400..600).contains(&code.status()), "{code}");
            assert!((1..=7).contains(&code.exit_code()), "{code}");
            assert_eq!(Code::ALL.iter().filter(|other| other.as_str() == code.as_str()).count(), 1, "{code}");
        }
        assert!("no_such_code".parse::<Code>().is_err());
    }

    #[test]
    fn an_unknown_outcome_exits_with_seven_whatever_the_code() {
        assert_eq!(Problem::new(Code::Internal, "x").exit_code(), 7);
        assert_eq!(Problem::new(Code::Internal, "x").with_outcome(Outcome::NotExecuted).exit_code(), 1);
        assert_eq!(Problem::new(Code::RouteTaken, "x").exit_code(), 5);
    }
}
