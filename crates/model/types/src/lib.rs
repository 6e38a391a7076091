//! Types that every other crate uses: ids, counters, names, sizes, limits and the manifest.
//!
//! Nothing here decides anything or does I/O. A value that exists is valid: text from outside is parsed into one of
//! these types or refused with a [`ParseError`].

pub mod access_log;
pub mod advice;
mod alert_kind;
pub mod answers;
mod backoff;
pub mod backup_retention;
mod backup_step;
pub mod build;
pub mod certificate;
mod change_step;
mod config;
pub mod cookie;
mod counter;
pub mod database;
pub mod env_fault;
pub mod env_file;
mod env_health;
mod error_cause;
mod event_kind;
pub mod git;
mod grace_kills;
pub mod hex;
mod id;
pub mod image;
mod instance_note;
mod label;
pub mod layer;
pub mod limits;
#[warn(missing_docs)]
pub mod maintenance;
pub mod manifest;
mod member_role;
pub mod memory_caps;
pub mod microvm;
mod name;
mod named_enum;
pub mod network;
pub mod overlay;
pub mod passwords;
pub mod plan;
pub mod plan_lineage;
mod port;
pub mod project;
pub mod proxy_header;
pub mod quota;
pub mod registry;
mod resource_kind;
mod role_scope;
mod rollout_stages;
mod route;
pub mod run;
pub mod secret_file;
pub mod secret_reference;
pub mod shell;
mod signal;
mod size;
pub mod sleep;
pub mod standby;
mod text_values;
mod time;
mod tls_errors;
pub mod upgrade;
mod usage;
pub mod visit;
pub mod volume;
pub mod volume_move;
pub mod wait;
pub mod web_port;

pub use alert_kind::AlertKind;
pub use backoff::Backoff;
pub use backup_step::BackupStep;
pub use change_step::ChangeStepKind;
pub use config::{ClientId, ConfigKey, LONG_NUMBER, NamespacePath, ValueKind, json_numbers, long_numbers};
pub use counter::{Epoch, EventId, Generation, Index, Term};
pub use env_health::EnvHealth;
pub use error_cause::find_cause;
pub use event_kind::EventKind;
pub use id::{
    AppId, ChangeId, Correlation, DeployId, EnvId, InstanceId, NamespaceId, NodeId, OrgId, PersonId,
    ReleaseId, RequestId, RouteId, TokenId, VolumeId, WebhookId, short_id,
};
pub use instance_note::{InstanceNote, NoteKind};
pub use label::{LabelValue, Labels, ZONE_LABEL, labels_text, parse_label};
pub use member_role::MemberRole;
pub use name::{Digest, HostName, Name, ParseError, SecretKey};
pub use port::PortRange;
pub use resource_kind::ResourceKind;
pub use role_scope::RoleScope;
pub use rollout_stages::{RolloutStage, Stages};
pub use route::{HostPattern, PathPrefix};
pub use signal::StopSignal;
pub use size::{ByteSize, MilliCpu};
pub use time::{DurationMs, Timestamp};
pub use tls_errors::tls_in_words;
pub use usage::InstanceUsage;
