//! Rejections: a rule forbids a command. Nothing has happened then.

use crate::{
    config::ConfigRefusal,
    microvms::MicrovmRefusal,
    routes::{owners::NameRefusal, ports::PortRefusal, server_names::HostRefusal},
    secrets::SecretRefusal,
};
use holdfast_types::{Name, RequestId, manifest::ValidationError};

/// The rule that forbids a command, with what the caller needs to go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("{what} does not exist")]
    NotFound { what: String },
    #[error("{0}")]
    Manifest(#[from] ValidationError),
    #[error("{0}")]
    Data(#[from] crate::adopted_data::DataRefusal),
    #[error("{route} already belongs to another environment")]
    RouteTaken { route: String },
    #[error("the name {name} is taken by another {what}")]
    NameTaken { what: &'static str, name: Name },
    #[error("this environment has no process {process}; it has {known}")]
    NoSuchProcess { process: Name, known: String },
    #[error("{what}: at most {limit}")]
    TooMany { what: String, limit: u64 },
    #[error("{what} is {is}, so it cannot {cannot}")]
    LifeCycle { what: String, is: String, cannot: &'static str },
    #[error("node {node} has {free} of free memory, and the instance needs {wanted}")]
    NoMemory { node: String, free: holdfast_types::ByteSize, wanted: holdfast_types::ByteSize },
    #[error(
        "no host has the free memory to give {process} a cap of {wanted}; to free some, run: holdfast memory fit"
    )]
    NoRoomForCap { process: Name, wanted: holdfast_types::ByteSize },
    #[error(
        "no node has {wanted} of free memory for a new instance of {process} while the old ones run; to free some, run: holdfast memory fit; to stop them first, set strategy = \"recreate\" under [deploy]"
    )]
    NoRoomBeside { process: Name, wanted: holdfast_types::ByteSize },
    #[error(
        "{process} keeps room for the loss of one host (spare_host), and this leaves too little: {why}; add a node, free memory, or remove spare_host"
    )]
    NoSpareHost { process: String, why: String },
    #[error(
        "a second instance of {process} would get an empty volume {volume}, and clients would reach either set of data. \
         Keep one instance, or share the volume with mounts. If each instance is meant to have its own data, first apply \
         per_replica = true in that volume (in a Compose file: x-holdfast: {{ per_replica: true }})"
    )]
    SplitData { process: Name, volume: Name },
    #[error(
        "volume {volume} keeps {data} of {process}, and a second instance would start without that data. Keep one \
         instance. If {process} can do without it, first run: holdfast volumes detach {volume}"
    )]
    SplitAdoptedData { process: Name, volume: Name, data: String },
    #[error("request {0} was voided and will not run")]
    Voided(RequestId),
    #[error("request id {0} was used before with a different body; use a new id")]
    RequestReused(RequestId),
    #[error(
        "request {request} is too old: it was made at {made}, and requests made before {horizon} are refused",
        made = request.time()
    )]
    RequestExpired { request: RequestId, horizon: holdfast_types::Timestamp },
    #[error(
        "request {request} was made at {made}, which is in the future: the server's time is {now}",
        made = request.time()
    )]
    RequestAhead { request: RequestId, now: holdfast_types::Timestamp },
    #[error(
        "too many writes within {}, most of them by this token",
        holdfast_types::limits::VERDICT_RETENTION_MIN
    )]
    Crowded,
    #[error(transparent)]
    Exhausted(#[from] crate::allowances::Exhausted),
    #[error("{what} is not valid: it {why}")]
    Invalid { what: String, why: &'static str },
    #[error("the token is no longer valid")]
    TokenDead,
    #[error("the join secret expired at {end}; the server's time is {now}")]
    JoinExpired { end: holdfast_types::Timestamp, now: holdfast_types::Timestamp },
    #[error(
        "this join token allows {allowed}; change the flags of join, or create another: holdfast nodes join-token"
    )]
    JoinLimit { allowed: String },
    #[error("the role, password or identity of {0} changed while the request was processed; send it again")]
    AuthorityMoved(Name),
    #[error("this is the last owner of the org: add another owner first")]
    LastOwner,
    #[error("this cluster already exists")]
    Begun,
    #[error(
        "this stays off until the upgrade to Holdfast {0} is finalised; upgrade every host, then run: holdfast upgrade finalise"
    )]
    NotUpgraded(holdfast_types::upgrade::ProgramVersion),
    #[error("it has changed since the preview: {what}")]
    Moved { what: String },
    #[error("{what} is not empty: deleting it needs a confirmation")]
    Unconfirmed { what: String },
    #[error(transparent)]
    Config(#[from] ConfigRefusal),
    #[error(transparent)]
    Secrets(#[from] SecretRefusal),
    #[error(transparent)]
    Port(#[from] PortRefusal),
    #[error(transparent)]
    Host(#[from] HostRefusal),
    #[error(transparent)]
    Image(#[from] crate::images::ImageRefusal),
    #[error(transparent)]
    Git(#[from] crate::git::GitRefusal),
    #[error(transparent)]
    Quota(#[from] crate::quotas::QuotaRefusal),
    #[error(transparent)]
    Microvm(#[from] MicrovmRefusal),
    #[error(transparent)]
    Name(#[from] NameRefusal),
    #[error(transparent)]
    Preview(#[from] crate::previews::PreviewRefusal),
    #[error(transparent)]
    Range(#[from] crate::RangeRefusal),
    #[error(transparent)]
    Run(#[from] crate::runs::RunRefusal),
    #[error(transparent)]
    Undelete(#[from] crate::undelete::UndeleteRefusal),
    #[error(transparent)]
    Volume(#[from] crate::volumes::VolumeRefusal),
}

impl Rejection {
    /// The problem code on the wire.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NotFound { .. } => "not_found",
            Self::Manifest(_) => "invalid_manifest",
            Self::RouteTaken { .. } => "route_taken",
            Self::NameTaken { .. } => "name_taken",
            Self::NoSuchProcess { .. } => "no_such_process",
            Self::TooMany { .. } => "too_many",
            Self::LifeCycle { .. }
            | Self::NoMemory { .. }
            | Self::NoRoomForCap { .. }
            | Self::NoRoomBeside { .. }
            | Self::NoSpareHost { .. }
            | Self::SplitData { .. }
            | Self::SplitAdoptedData { .. }
            | Self::Microvm(MicrovmRefusal::SharedVolume { .. })
            | Self::Data(_)
            | Self::Range(_)
            | Self::Run(_)
            | Self::LastOwner
            | Self::Begun
            | Self::NotUpgraded(_) => "conflict",
            Self::Voided(_) => "request_voided",
            Self::RequestReused(_) => "request_id_reused",
            Self::RequestExpired { .. } => "request_expired",
            Self::RequestAhead { .. } => "request_ahead",
            Self::Crowded | Self::Exhausted(_) => "rate_limited",
            Self::Invalid { .. } => "invalid_request",
            Self::TokenDead | Self::JoinExpired { .. } | Self::AuthorityMoved(_) => "unauthenticated",
            Self::JoinLimit { .. } | Self::Git(_) | Self::Microvm(MicrovmRefusal::NotOperator(_)) => {
                "forbidden"
            }
            Self::Moved { .. } => "confirmation_stale",
            Self::Unconfirmed { .. } => "confirmation_required",
            Self::Config(refusal) => refusal.code(),
            Self::Secrets(refusal) => refusal.code(),
            Self::Image(refusal) => refusal.code(),
            Self::Preview(refusal) => refusal.code(),
            Self::Quota(refusal) => refusal.code(),
            Self::Port(refusal) => refusal.code(),
            Self::Host(refusal) => refusal.code(),
            Self::Name(refusal) => refusal.code(),
            Self::Undelete(refusal) => refusal.code(),
            Self::Volume(refusal) => refusal.code(),
        }
    }

    /// The field of a manifest, or the place in a schema, that is wrong.
    pub fn path(&self) -> Option<String> {
        match self {
            Self::Manifest(error) => Some(error.path.clone()),
            Self::Port(PortRefusal::Reserved { index, .. }) => Some(format!("routes[{index}].listen")),
            Self::Host(HostRefusal::Reserved { index, .. }) => Some(format!("routes[{index}].host")),
            Self::Config(ConfigRefusal::InvalidSchema(error)) => Some(error.location.clone()),
            _ => None,
        }
    }

    /// How long the caller has to wait until the same command may succeed, if that is known.
    pub const fn retry_after(&self) -> Option<holdfast_types::DurationMs> {
        match self {
            Self::Exhausted(exhausted) => Some(exhausted.wait),
            _ => None,
        }
    }

    /// Whether the command may succeed later: this server has to read schemas before it can decide.
    pub const fn is_undecided(&self) -> bool {
        matches!(self, Self::Config(ConfigRefusal::Unread))
    }
}
