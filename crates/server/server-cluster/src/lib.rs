//! A server as a member of its cluster. [`Cluster`] opens the replicated log, admits other members and answers their
//! requests; [`peer`] has the connections between members.

pub mod announcement_limit;
pub mod clock_warnings;
pub mod log_sizes;
mod member;
pub mod peer;
pub mod releases;
mod sealed_box;
mod settings;

pub use member::{
    Cluster, LEADER_TRANSFER_TIMEOUT, Leader, PEER_HEALTH_REPORT_TIMEOUT, ReadJournalError, Services,
    join::{Invitation, JoinError, Joined, Joiner, ServerToken, join},
    listen_for_others::{OpenToOthersError, ServeApi, peer_port},
    open_log::OpenError,
    postgres::{copy_log, use_database},
    repair::RepairProgress,
    report::MemberReport,
    rpc_handler::MemberViewsError,
    rpc_messages::{Forwarded, HttpRequest, HttpResponse},
    upgrades::{ReleaseSettings, Versions},
};
pub use peer::JoinRefusal;
pub use settings::{InvalidSettings, Settings, SettingsError};
