//! Why a command about configuration is rejected.

use super::{schema::SchemaError, value::InvalidValue};
use holdfast_types::{ConfigKey, EventId, NamespacePath};

/// A key whose version is not the expected one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mismatch {
    pub key: ConfigKey,
    /// The version that was wanted; zero for none.
    pub wanted: u32,
    /// The version that is there; zero for none.
    pub found: u32,
}

fn listed(mismatches: &[Mismatch]) -> String {
    let mut texts = Vec::new();
    for Mismatch { key, wanted, found } in mismatches {
        texts.push(format!("{key} is {}, not {}", version_text(*found), version_text(*wanted)));
    }
    texts.join("; ")
}

fn version_text(number: u32) -> String {
    if number == 0 { "absent".to_owned() } else { format!("version {number}") }
}

fn now(event: &Option<EventId>) -> String {
    match event {
        Some(event) => format!("event {event} set it last"),
        None => "it has no value".to_owned(),
    }
}

/// The rule that forbids a command about configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigRefusal {
    #[error("{0} already exists")]
    PathTaken(NamespacePath),
    #[error("{path} has no parent: create {front} first")]
    NoParent { path: NamespacePath, front: NamespacePath },
    #[error("inheritance would form a cycle: {0}")]
    Cycle(String),
    #[error("{children} would be left without {path}: delete them first, or let them inherit from another")]
    Inherited { path: NamespacePath, children: String },
    #[error("the manifest of {env} uses {path}: deploy {env} without it, or delete {env} first")]
    Named { path: NamespacePath, env: String },
    #[error(
        "the deleted {label} needs {path} to come back. Wait until it expires, or give it up with: holdfast undelete {env} \
         --purge"
    )]
    NamedByDeleted { path: NamespacePath, label: String, env: holdfast_types::EnvId },
    #[error("the value of {key} is not valid: {why}")]
    InvalidValue { key: ConfigKey, why: InvalidValue },
    #[error("{}", listed(.0))]
    Versions(Vec<Mismatch>),
    #[error("{what} has changed: {}", now(.event))]
    OtherState { what: String, event: Option<EventId> },
    #[error("{path} does not allow direct writes: draft a change and have it reviewed")]
    ReviewOnly { path: NamespacePath },
    #[error("the schema of {path} forbids it: {violations}")]
    Violates { path: NamespacePath, violations: String },
    #[error("existing values violate the schema: {violations}")]
    Breaks { violations: String },
    #[error("existing values violate the schema of {path}, which would apply to them: {violations}")]
    BreaksBelow { path: NamespacePath, violations: String },
    #[error("this server is still reading schemas; try again")]
    Unread,
    #[error("the schema is not valid: {0}")]
    InvalidSchema(#[from] SchemaError),
    #[error("the change is at revision {now}, not {seen}: review it again")]
    OtherRevision { seen: u32, now: u32 },
    #[error("the hash does not match revision {revision}: review it again")]
    OtherContent { revision: u32 },
    #[error("values it is based on have changed: {}; rebase it, check the difference and submit it again", listed(.0))]
    BaseMoved(Vec<Mismatch>),
    #[error("{path} requires four eyes: authors cannot approve their own changes")]
    OwnChange { path: NamespacePath },
    #[error("{path} requires four eyes: only users can approve, and this token belongs to no user")]
    NoMember { path: NamespacePath },
    #[error("only reviewers of {path} may {what}: {reviewers}")]
    NotAReviewer { path: NamespacePath, what: &'static str, reviewers: String },
    #[error("only writers of {path} may {what}: {writers}")]
    NotAWriter { path: NamespacePath, what: &'static str, writers: String },
    #[error("only reviewers and writers of {path} may comment")]
    TakesNoPart { path: NamespacePath },
    #[error("only its authors and reviewers of {path} may withdraw the change")]
    NotTheAuthor { path: NamespacePath },
    #[error("it has {has} of {needed} approvals")]
    TooFewApprovals { needed: u8, has: u8 },
    #[error("release {release} of {path} is still being rolled out: finish or abort it first")]
    GoesOut { path: NamespacePath, release: u32 },
    #[error("no release of {path} is being rolled out")]
    NothingGoesOut { path: NamespacePath },
    #[error("the rollout of {path} is at {now}, not at {seen}: check its status and try again")]
    OtherStage { path: NamespacePath, seen: String, now: String },
}

impl ConfigRefusal {
    /// The problem code on the wire.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::PathTaken(_) => "name_taken",
            Self::NoParent { .. } => "not_found",
            Self::Cycle(_) => "inheritance_cycle",
            Self::Inherited { .. } | Self::Named { .. } | Self::NamedByDeleted { .. } => "conflict",
            Self::InvalidValue { .. } => "invalid_value",
            Self::Versions(_) => "version_conflict",
            Self::OtherState { .. } => "precondition_failed",
            Self::ReviewOnly { .. } => "review_required",
            Self::Violates { .. } | Self::Breaks { .. } | Self::BreaksBelow { .. } => "schema_violated",
            Self::Unread => "unavailable",
            Self::InvalidSchema(_) => "invalid_schema",
            Self::OtherRevision { .. } | Self::OtherContent { .. } | Self::BaseMoved(_) => "base_moved",
            Self::OwnChange { .. } | Self::NoMember { .. } => "four_eyes",
            Self::NotAReviewer { .. } | Self::TakesNoPart { .. } | Self::NotTheAuthor { .. } => {
                "not_a_reviewer"
            }
            Self::NotAWriter { .. } => "not_a_writer",
            Self::TooFewApprovals { .. } => "approvals_missing",
            Self::GoesOut { .. } | Self::OtherStage { .. } => "conflict",
            Self::NothingGoesOut { .. } => "not_found",
        }
    }
}
