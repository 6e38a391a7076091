//! The gates behind which all that an earlier version cannot read or enforce waits (docs/internals/upgrades.md).
//!
//! The log has a format, which rises when a person finalises an upgrade. Until then a server must write nothing that the
//! older version cannot read, and must fold events as that version does. A new cluster begins with the newest format.
//!
//! Each minor version has one [`Feature`]. Other code asks for that constant, never for a number.
//!
//! Each variant or field that is added to a stored type of the last release gets an item in the last section. The item
//! begins with its name in backticks, and says which code asks the gate. `crates/dev/tidy/tests/frozen_shapes.rs` fails
//! without that item.
//!
//! # What version 1.0 lacks
//!
//! - `VolumeChange::Damage`: `volumes/agent_reports.rs` and `volumes/cluster_recovery.rs` leave it out while the gate is closed.
//! - `VolumeChange::Replayed`: `volumes/agent_reports.rs` leaves it out while the gate is closed.
//! - `Replay.stops_at_known`: it follows from those two changes, and a recovery replaces it by a time while the gate is closed.
//! - `Event::Undelete`: [`Event::feature`]. Until then [`State::would_keep`] is false, so a deletion keeps nothing.
//! - `Volume.renamed_from`: [`Event::feature`] asks for it in a new release. Only such a release renames a volume.
//! - `NewRun.skips_entrypoint`: [`Event::feature`]. Version 1.0 would give the command to the entry point.
//! - `DeployFailure::Answers`: [`Event::feature`]. Until then edges are not asked for answers, and no deploy is judged by them.
//! - `DeployFailure::WrongPort`: [`Event::feature`]. Until then `plan/wrong_ports.rs` lets such a deploy wait for its deadline.
//! - `DeployPolicy.check_answers`: [`Event::feature`] asks for it in a new release that turns it off.
//! - `Event::SecondFactor`: [`Event::feature`]. A server asks the gate too, before it shows the secret of a new factor.
//! - `Event::Incident`: [`Event::feature`]. Until then `alert_routing.rs` sends the alerts that version 1.0 sends.
//! - `GitChange::Identified`: [`Event::feature`]. Until then pushes act as the maker of their connection.
//! - `GitChange::Requested`: [`Event::feature`]. Only a connection with tokens needs grants.
//! - `GitChange::Granted`: [`Event::feature`].
//! - `GitChange::GrantRevoked`: [`Event::feature`].
//! - `GitChange::SubmodulesSet`: [`Event::feature`]. Until then all submodules on the same host get the credentials.
//! - `GitChange::ConnectedWithOptions`: [`Event::feature`]. A builder of version 1.0 would take other files.
//! - `GitSource.files`: only `GitChange::ConnectedWithOptions` stores it.
//! - `GitSource.port`: only `GitChange::ConnectedWithOptions` stores it.
//! - `Recipients::Builds`: [`Event::feature`] asks for it in a new version of secrets.
//! - `VersionDetails::Copied`: [`Event::feature`]. Until then a copy counts as a value of the connection's maker.
//! - `ChannelKind::Email`: [`Event::feature`] asks for it in a new channel.
//! - `ChannelKind::Ntfy`: the same.
//! - `ChannelKind::Heartbeat`: the same.
//! - `WebhookEvent::ChannelLimited`: [`Event::feature`].
//! - `WebhookEvent::CommitProven`: [`Event::feature`]. It is written only while a heartbeat channel exists.
//! - `VolumePlan.job_memory`: `volumes/mounts.rs` leaves it out while the gate is closed.
//! - `VolumePlan.is_of_preview`: the same.
//! - `VolumePlan.keeps_backup_base`: the same. An agent of version 1.0 would never remove such a snapshot.
//! - `BackupPolicy.keep_hourly`: [`Event::feature`] asks for it in a new release.
//! - `VolumeEvent::MoveTargetCreated`: [`Event::feature`]. A request for a move asks the gate before it lists anything.
//! - `VolumeEvent::Move`: [`Event::feature`].
//! - `VolumeEvent::MoveSourceDeleted`: [`Event::feature`].
//! - `VolumeChange::MoveHashed`: `volumes/agent_reports.rs` records it only after a move.
//! - `Origin::Move`: only `VolumeEvent::MoveTargetCreated` stores it.
//! - `VolumePlan.sending`: only a move sets it.
//! - `VolumePlan.receiving`: the same.
//! - `EdgeRoute.is_paused`: the same.
//! - `Database.standby`: [`Event::feature`] asks for it in a new release.
//! - `VolumeEvent::StandbyCreated`: [`Event::feature`].
//! - `VolumeEvent::Pair`: [`Event::feature`].
//! - `Origin::Standby`: only `VolumeEvent::StandbyCreated` stores it.
//! - `VolumePlan.replication`: only those two events set it.
//! - `RemoteInstance.is_deposed`: only a promotion sets it.
//! - `EdgePlan.deposed`: the same.
//! - `ArchiveReport.sequel`: `volumes/agent_reports.rs` leaves it out while the gate is closed.
//! - `Origin::Backup.sequels`: it follows from that field.
//! - `Event::Maintenance`: [`Event::feature`]. A server asks the gate too, before it makes the key of the link.
//! - `Role::Visitor`: [`Event::feature`] asks for it in each event that has a role.
//! - `Route.login`: [`Event::feature`] asks for it in a new release. Only a release gives a route its rules and options.
//! - `Route.public_paths`: the same.
//! - `Route.while_asleep`: the same.
//! - `RouteRules.login`: the same.
//! - `RouteRules.public_paths`: the same.
//! - `RouteRules.while_asleep`: the same.
//! - `HttpOptions.compress`: the same. Edges compress nothing while the gate is closed, because no route could turn it off.
//! - `EdgePlan.has_1_1_defaults`: `node_plans.rs` leaves it out while the gate is closed.
//! - `EdgePlan.login`: only a route with a login sets it.
//! - `EdgePlan.maintenance`: only `Event::Maintenance` sets it.
//!
//! # What version 1.1 lacks
//!
//! - `VolumeEvent::Point`: [`Event::feature`]. Until then `volumes/env_points.rs` finds no volumes for a point.
//! - `VolumeChange::PointFailed`: `volumes/agent_reports.rs` leaves it out while the gate is closed.
//! - `VolumePlan.points`: only `VolumeEvent::Point` sets it.
//! - `Volume.per_replica`: [`Event::feature`] asks for it in a new release.
//! - `Process.pull`: [`Event::feature`] asks for it in a new release. Until then `deploys/release_draft.rs` leaves it out.
//! - `PrimaryPlan.keeps_slots`: `volumes/standby/state.rs` leaves it out while the gate is closed.
//! - `PrimaryStatus.has_logical_slots`: an agent reports it only under such a plan.
//! - `Link::KeepsSlots`: the same.
//! - `Volume.grows`: [`Event::feature`] asks for it in a new release. Until then `deploys/release_draft.rs` leaves it out.
//! - `Snapshot.point`: only a plan with `VolumePlan.points` makes an agent set it.
//! - `Event::Data`: [`Event::feature`]. Until then a deploy that would lose data outside of volumes is refused.
//! - `Change::Wrote`: [`Event::feature`]. An agent reports it only after the answer to its lease has asked for it.
//! - `Process.disposable`: [`Event::feature`] asks for it in a new release.
//! - `Mount.adopted`: only `Event::Data` sets it.
//! - `VolumePlan.filled_from`: the same.
//! - `Event::Rights`: [`Event::feature`]. Until then tokens are revoked one by one, and roles outlive their apps.
//! - `EdgeRoute.is_unlisted`: `node_plans.rs` leaves it out while the gate is closed.
//! - `Event::DeployReopens`: [`Event::feature`].
//! - `Process.hidden`: [`Event::feature`] asks for it in a new release. Until then `deploys/release_draft.rs` leaves it out.
//! - `Process.sandbox`: the same.
//! - `InstanceSpec.sandbox`: it follows from that field.
//! - `NodePlan.confinement`: `network/confinement.rs` leaves it out while the gate is closed.

use crate::{
    decide::Rejection,
    event::{Event, Role},
    state::State,
};
use holdfast_types::{manifest, plan::Change, upgrade::ProgramVersion};

/// All that a minor version has added, and that older versions cannot read, cannot enforce, or would fold differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feature {
    /// The first format that has the feature.
    pub(crate) since_format: u8,
    /// The first version that reads that format.
    since_version: ProgramVersion,
}

impl Feature {
    /// The events, plans, backups and roles that are new in version 1.1.
    pub const V1_1: Self = Self { since_format: 2, since_version: ProgramVersion::new(1, 1, 0) };
    /// The events, plans and defaults that are new in version 1.2.
    pub const V1_2: Self = Self { since_format: 3, since_version: ProgramVersion::new(1, 2, 0) };

    /// The first format that has the feature.
    pub const fn format(self) -> u32 {
        self.since_format as u32
    }
}

impl Event {
    /// What a server needs to read this event; `None` if version 1.0 reads it.
    ///
    /// An old kind of event needs a feature too if it carries something new, such as a role or a field of a manifest.
    pub fn feature(&self) -> Option<Feature> {
        if self.is_new_in_1_2() {
            return Some(Feature::V1_2);
        }

        match self {
            // Version 1.0 does not check the number in this event. It has to stop here, and not at some later event.
            Self::FormatRaised { format: 2.. } => Some(Feature::V1_1),
            Self::Volume(event) if event.refines_history() || event.is_of_move() => Some(Feature::V1_1),
            Self::Volume(event) if event.is_of_standby() => Some(Feature::V1_1),
            Self::ReleaseCreated { manifest, .. }
                if manifest.databases().any(|(_, it)| it.standby.is_some()) =>
            {
                Some(Feature::V1_1)
            }
            Self::Undelete(_) => Some(Feature::V1_1),
            Self::Run(event) if event.is_new_in_1_1() => Some(Feature::V1_1),
            Self::DeployFailed { failure, .. } if failure.is_new_in_1_1() => Some(Feature::V1_1),
            Self::ReleaseCreated { manifest, .. } if !manifest.deploy.check_answers => Some(Feature::V1_1),
            Self::SecondFactor(_) => Some(Feature::V1_1),
            Self::Incident(_) => Some(Feature::V1_1),
            Self::Webhook(event) if event.is_new_in_1_1() => Some(Feature::V1_1),
            Self::Git(event) if event.change.is_new_in_1_1() => Some(Feature::V1_1),
            Self::Secrets(event) if event.marks_for_builds() || event.keeps_authors() => Some(Feature::V1_1),
            Self::ReleaseCreated { manifest, .. } if manifest.volumes.iter().any(is_volume_new_in_1_1) => {
                Some(Feature::V1_1)
            }
            Self::Maintenance(_) => Some(Feature::V1_1),
            Self::ReleaseCreated { manifest, .. }
                if manifest.routes.iter().any(manifest::Route::is_new_in_1_1) =>
            {
                Some(Feature::V1_1)
            }
            Self::RouteRulesSet { rules, .. } if rules.is_new_in_1_1() => Some(Feature::V1_1),
            Self::RouteHttpOptionsSet { http, .. } if !http.compress => Some(Feature::V1_1),
            Self::TokenCreated { role: Role::Visitor, .. }
            | Self::UserAdded { role: Role::Visitor, .. }
            | Self::UserRoleChanged { role: Role::Visitor, .. } => Some(Feature::V1_1),
            Self::RolesSet { roles, .. } if roles.values().any(|role| *role == Role::Visitor) => {
                Some(Feature::V1_1)
            }
            _ => None,
        }
    }

    fn is_new_in_1_2(&self) -> bool {
        match self {
            Self::FormatRaised { format } => *format >= Feature::V1_2.format(),
            Self::Volume(event) if event.is_of_point() => true,
            Self::Data(_) | Self::Rights(_) | Self::InstanceChanged { change: Change::Wrote(_), .. } => true,
            Self::DeployReopens { .. } => true,
            Self::ReleaseCreated { manifest, .. } => manifest.is_new_in_1_2(),
            _ => false,
        }
    }
}

fn is_volume_new_in_1_1(volume: &manifest::Volume) -> bool {
    volume.renamed_from.is_some() || volume.backup.as_ref().is_some_and(|policy| policy.keep_hourly.is_some())
}

impl State {
    /// Whether this cluster may use a feature yet.
    pub const fn supports(&self, feature: Feature) -> bool {
        self.format >= feature.format()
    }

    /// Rejects a command that needs a feature which this cluster may not use yet.
    ///
    /// # Errors
    /// [`Rejection::NotUpgraded`].
    pub const fn require(&self, feature: Feature) -> Result<(), Rejection> {
        if self.supports(feature) { Ok(()) } else { Err(Rejection::NotUpgraded(feature.since_version)) }
    }

    /// Rejects events that this cluster may not write yet.
    ///
    /// # Errors
    /// [`Rejection::NotUpgraded`].
    pub fn require_features_of(&self, events: &[Event]) -> Result<(), Rejection> {
        for feature in events.iter().filter_map(Event::feature) {
            self.require(feature)?;
        }
        Ok(())
    }

    /// The oldest version that understands all that this cluster may use.
    pub const fn required_version(&self) -> ProgramVersion {
        if self.supports(Feature::V1_2) {
            Feature::V1_2.since_version
        } else if self.supports(Feature::V1_1) {
            Feature::V1_1.since_version
        } else {
            ProgramVersion::new(1, 0, 0)
        }
    }
}
