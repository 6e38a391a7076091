//! The writable layers that hosts keep, and the adoption of the data in those of running instances.

use crate::pagination::{Cell, Column, Listed};
use holdfast_types::{ByteSize, InstanceId, Name, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The writable layer of an instance that has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptLayerRow {
    /// The instance that has written it.
    pub instance: InstanceId,
    /// The process of that instance.
    pub process: Name,
    /// The number of the release that it ran.
    pub release: u32,
    /// The node that keeps the layer.
    pub node: Name,
    /// What it takes of that node's disk.
    pub size: ByteSize,
    /// When the instance ended.
    pub ended: Timestamp,
    /// When the layer is deleted. It goes earlier if its node is short of room.
    pub kept_until: Timestamp,
}

impl Listed for KeptLayerRow {
    const EMPTY: &'static str = "no layer of an earlier instance is kept";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Instance", |row, _| Cell::id(row.instance)),
        ("Process", |row, _| Cell::text(&row.process)),
        ("Release", |row, _| Cell::text(row.release)),
        ("Node", |row, _| Cell::text(&row.node)),
        ("Size", |row, _| Cell::text(ByteSize::from_mib(row.size.bytes().div_ceil(1 << 20)))),
        ("Ended", |row, _| Cell::Ago(row.ended)),
        ("Kept until", |row, _| Cell::Time(row.kept_until)),
    ];
}

/// Give the data that instances have written outside of volumes a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AdoptRequest {
    /// The process whose data is adopted; absent means all.
    #[serde(default)]
    pub process: Option<Name>,
}
