//! Deleted environments and volumes that can be brought back.

use crate::pagination::{Cell, Column, Listed};
use holdfast_types::{ByteSize, Name, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A deleted environment or volume that is kept. A deleted app has a row for each of its environments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeletedRow {
    /// The id of the environment or the volume, as in `env_…` or `vol_…`.
    pub id: String,
    /// The name of the app.
    pub app: Name,
    /// The name of the environment.
    pub env: Name,
    /// The name of the volume; absent for an environment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// The number of the release that an environment comes back with, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u32>,
    /// The sum of the sizes of the volumes that are kept.
    pub size: ByteSize,
    /// The time of the deletion.
    pub deleted: Timestamp,
    /// The earliest time at which it is purged. Time in which the cluster has no leader is added.
    pub kept_until: Timestamp,
}

impl DeletedRow {
    /// `APP/ENV` for an environment, and `APP/ENV/NAME` for a volume.
    pub fn label(&self) -> String {
        match &self.volume {
            Some(volume) => format!("{}/{}/{volume}", self.app, self.env),
            None => format!("{}/{}", self.app, self.env),
        }
    }
}

impl Listed for DeletedRow {
    const EMPTY: &'static str = "no deleted app, environment or volume is kept";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Name", |row, _| Cell::text(row.label())),
        ("Kind", |row, _| Cell::text(if row.volume.is_some() { "volume" } else { "environment" })),
        ("Volumes", |row, _| if row.size.bytes() == 0 { Cell::None } else { Cell::text(row.size) }),
        ("Deleted", |row, _| Cell::Ago(row.deleted)),
        ("Kept until", |row, _| Cell::Time(row.kept_until)),
        ("Id", |row, _| Cell::id(&row.id)),
    ];
}

/// Bring back a deleted app, environment or volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UndeleteRequest {
    /// `APP`, `APP/ENV`, `APP/ENV/VOLUME`, or the id of an environment or a volume.
    pub target: String,
    /// Another name for the environment or the volume. An environment then leaves out the routes that are taken, and its
    /// schedules and deploys from Git are paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<Name>,
    /// Leave out the routes whose host names or ports another environment has taken.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_taken_routes: bool,
}

/// Remove a deleted app, environment or volume for good.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PurgeRequest {
    /// `APP`, `APP/ENV`, `APP/ENV/VOLUME`, or the id of an environment or a volume.
    pub target: String,
    /// The reason, recorded in the log.
    #[serde(default)]
    pub reason: String,
    /// The acknowledgement text from the explanation, for each invariant that the act overrides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acknowledge: Vec<String>,
}
