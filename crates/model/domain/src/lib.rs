//! What the platform means, as plain functions over plain data.
//!
//! A [`Command`] is decided by [`decide()`] against a [`State`], which gives [`Event`]s or a [`Rejection`].
//! [`State::apply`] folds events and never fails; [`plan`] finds what is still missing; [`view`] keeps history for
//! the API. There is no I/O, no clock, no randomness and no hash order here: time and fresh ids come in through
//! [`Context`], so the same log gives the same state on every machine.
//!
//! ```text
//!   Command ──decide(State)──▶ Events ──log──▶ State::apply ──▶ plan ──▶ more Commands
//!                                        └──▶ views
//! ```
//!
//! # Resources
//! Each resource has a file, or a folder if it is long, with its commands, events, decisions and state:
//! `access`, `apps`, `certificates`, `cluster`, `config`, `deploys`, `incidents`, `instances`, `log_backups`,
//! `memory_caps`, `microvms`, `node_loss`, `nodes`, `previews`, `quotas`, `registries`, `requests`, `routes`, `runs`, `secrets`,
//! `tokens`, `undelete`, `upgrades`, `users`, `volumes`, `webhooks`.
//!
//! To add one, copy `registries.rs`, the smallest, and name it in five places:
//! - `lib.rs`: the module and its public types
//! - `decide/command.rs`: its commands, as a variant of [`Command`]
//! - `event.rs`: its events, as a variant of [`Event`], and a row in `Event::describe`
//! - `decide/mod.rs`: a row in `dispatch`
//! - `state.rs`: a field of [`State`], and a row in [`State::apply`]
//!
//! Servers of an earlier release cannot read new events. Name them in [`Event::feature`], so that they wait until the
//! upgrade is finalised.

pub mod adopted_data;
mod alert_kinds;
mod alert_routing;
pub mod allowances;
mod apps;
mod bytes;
mod certificate_expiry;
pub mod certificates;
mod cluster;
pub mod codec;
pub mod config;
mod confirmation;
pub mod copies;
mod countdown;
mod credential_origins;
mod decide;
mod deploys;
pub mod ended_rights;
mod environments;
mod event;
mod event_class;
mod event_scopes;
mod feature_gates;
pub mod git;
pub mod images;
pub mod incidents;
mod instances;
#[doc(hidden)]
pub mod internals;
mod lifetimes;
mod log_backups;
pub mod maintenance;
pub mod memory_caps;
pub mod microvms;
mod network;
mod node_loss;
pub mod node_plans;
mod nodes;
mod observed;
mod orgs_and_roles;
pub mod placement;
pub mod plan;
mod preview_roles;
pub mod previews;
pub mod quotas;
pub mod registries;
mod requests;
pub mod routes;
pub mod runs;
mod sealed;
mod secret_versions;
pub mod secrets;
mod short_list;
mod sleep;
pub mod state;
mod tokens;
pub mod undelete;
pub mod upgrades;
mod users;
pub mod view;
pub mod volumes;
pub mod webhooks;

pub use alert_kinds::Alert;
pub use apps::{AppCommand, decide::deletion_events};
pub use cluster::{ClusterCommand, NewMember, SpentRequests};
pub use config::decide::{approvals, author_of, can_approve};
pub use confirmation::{Confirmation, Confirmed, Content};
pub use countdown::Countdown;
pub use credential_origins::ended_by_grant;
pub use decide::{Command, Context, Decision, Handled, Rejection, decide, handle};
pub use deploys::{
    DeployCommand, DeployFailure, Restrictions,
    kept_images::KeptImage,
    recent_changes::{Author, ChangeTarget, RecentChange, RecentChanges, Reopening},
    release_draft::Draft,
    stops::{StopEvent, Stopped},
};
pub use event::DeployKind;
pub use event::{Actor, Envelope, Event, Role, Roles, Subject};
pub use feature_gates::Feature;
pub use instances::InstanceCommand;
pub use lifetimes::Lifetime;
pub use log_backups::BackupNote;
pub use network::prefixes::{Addressing, RangeRefusal};
pub use network::{hosts, overlay};
pub use node_loss::{SchedulerCommand, SchedulerEvent};
pub use nodes::{
    NodeChanges, NodeCommand, NodeHealth,
    access::{JoinLimits, NodeEvent},
    decide::PARTIAL_VIEW_REMOVES_NOTHING,
};
pub use orgs_and_roles::AccessCommand;
pub use requests::{Done, RequestCommand, Verdict};
pub use routes::{openings::Opening, ports::Ports};
pub use sleep::MemorySource;
pub use state::State;
pub use tokens::{NewToken, TokenCommand};
pub use users::{UserCommand, second_factor};

// Limits that tests and benchmarks go by.
pub use certificates::CHALLENGE_TTL;
pub use cluster::adoption::ADOPTED_LOGS;
pub use cluster::decide::ADDRESS_CHARS;
pub use config::CONFIG_SCHEMA_BYTES;
pub use config::decide::CONFIG_REQUIRED_CHECKS_MAX;
pub use config::decide::CONFIG_SCHEMA_COMPILE_BYTES;
pub use config::decide::CONFIG_SCHEMA_TOTAL_STEPS;
pub use confirmation::ACTION_NAME_CHARS;
pub use deploys::retention::{NEWEST_RELEASES_KEPT, SERVED_RELEASES_KEPT};
pub use node_loss::move_limits::MOVE_WINDOW;
pub use nodes::access::DELETED_EXPOSURES_KEPT;
pub use plan::PLACEMENT_RETRY;
pub use plan::PLAN_STEPS;
pub use requests::VERDICTS;
pub use sealed::SECRET_SEAL_OVERHEAD_BYTES;
pub use secret_versions::SECRET_VERSIONS;
pub use tokens::{ENDED_TOKENS_KEPT, TOKEN_SWEEP_INTERVAL};
pub use users::decide::PASSWORD_HASH_BYTES;
pub use volumes::retention::SPENT_VOLUMES_KEPT;
pub use webhooks::WEBHOOK_SUSPEND_AFTER;
