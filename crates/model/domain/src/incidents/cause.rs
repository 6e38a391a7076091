//! What an incident is about, and what is recorded of each of its problems.

use crate::event::Subject;
use holdfast_types::{AlertKind, EnvId, Name, OrgId, RoleScope, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Names a problem, so that it is recognised in the next list although its figures and words have changed.
///
/// A cause comes before the causes that it can explain. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IncidentCause {
    /// A machine, or one of its roles, is silent. Its server and its host are one cause.
    Machine(Name),
    /// Another problem of the cluster, or of an org, such as a certificate. Only equality of the key matters.
    Shared { org: Option<OrgId>, key: String },
    /// A problem of one environment.
    Env(EnvId, EnvPart),
}

/// The part of an environment that has a problem. Each is a cause of its own, so that an old problem hides no new one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EnvPart {
    /// The volume with this name is full, damaged or out of reach.
    Volume(String),
    /// Processes, routes or answers are not well.
    Serving,
    /// The backups of the volume with this name are not well.
    Backups(String),
    /// This process has reached its lowered memory cap, or one of its workers was killed at its cap.
    Memory(Name),
    /// The last scheduled run of this task has not succeeded.
    Task(Name),
    /// A change has stalled, or waits for a user.
    Waiting,
    /// The database with this name has no standby that could take over.
    Standby(String),
}

/// One problem of an incident. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub cause: IncidentCause,
    /// What a user needs a role on to read the problem. It has the names, also after a deletion.
    pub scope: RoleScope,
    /// When the problem was first seen.
    pub since: Timestamp,
    pub alerts: BTreeSet<AlertKind>,
    /// Whether something has failed or serves no one, as opposed to being at risk.
    pub is_critical: bool,
    /// What the problem is about: `shop/prod`, `Host eu-1`.
    pub subject: String,
    /// The state in a word or two: `offline`. Users of an affected environment see only this and the subject.
    pub status: String,
    /// What was seen, as sentences that begin with the subject. The first is the summary. None quotes the app's output.
    pub lines: Vec<String>,
    /// What to do about it. This follows the problem for as long as its incident is open.
    pub next: Option<String>,
    /// The environments that suffer from a problem which is not their own.
    pub affects: BTreeSet<EnvId>,
}

impl IncidentCause {
    /// The environment, if the problem is one of its own.
    pub const fn env(&self) -> Option<EnvId> {
        match self {
            Self::Env(env, _) => Some(*env),
            Self::Machine(_) | Self::Shared { .. } => None,
        }
    }

    /// The subject of the events of an incident with this root.
    pub(crate) const fn subject(&self) -> Subject {
        match self {
            Self::Env(env, _) => Subject::Environment(*env),
            Self::Shared { org: Some(org), .. } => Subject::Org(*org),
            Self::Machine(_) | Self::Shared { org: None, .. } => Subject::Cluster,
        }
    }

    /// Whether the problem keeps an environment from doing its work.
    pub(crate) const fn is_about_service(&self) -> bool {
        matches!(self, Self::Env(_, EnvPart::Serving | EnvPart::Volume(_)))
    }

    /// Whether another cause is as much a reason for an incident as this root, so that the incident lasts as long as
    /// either. Any other cause in the incident is only an effect.
    pub(crate) fn is_peer_of(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Machine(_), Self::Machine(_)) => true,
            (Self::Env(env, EnvPart::Backups(_)), Self::Env(other_env, EnvPart::Backups(_))) => {
                env == other_env
            }
            _ if self.is_about_service() && other.is_about_service() => self.env() == other.env(),
            _ => self == other,
        }
    }
}

impl Problem {
    /// The name of the app, if the problem is one of its own.
    pub(super) const fn app(&self) -> Option<&Name> {
        match &self.scope {
            RoleScope::Env(_, app, _) | RoleScope::Preview(_, app, _) => Some(app),
            _ => None,
        }
    }

    /// The environments whose requests and exits count for the incident.
    pub(crate) fn envs(&self) -> impl Iterator<Item = EnvId> {
        self.affects.iter().copied().chain(self.own_env())
    }

    /// The environment of the problem, unless the problem has nothing to do with its requests and exits.
    pub(super) const fn own_env(&self) -> Option<EnvId> {
        match self.cause {
            IncidentCause::Env(env, EnvPart::Serving | EnvPart::Volume(_) | EnvPart::Memory(_)) => Some(env),
            _ => None,
        }
    }

    /// Whether this is worse than what was recorded of the same cause.
    pub(crate) fn is_worse_than(&self, recorded: &Self) -> bool {
        let has_become_critical = self.is_critical && !recorded.is_critical;
        has_become_critical || !self.alerts.is_subset(&recorded.alerts)
    }
}
