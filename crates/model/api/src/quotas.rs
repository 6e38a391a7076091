//! Quotas and ceilings of orgs and apps.

use crate::pagination::{Cell, Column, Listed};
use holdfast_types::{
    Name,
    quota::{Amounts, Resource},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Changes limits of an org or an app. Those that it does not name stay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct QuotaRequest {
    /// The org or the app, depending on the operation.
    pub name: Name,
    /// Any of `memory`, `volume_space` and `image_space` in bytes, `instances`, `cpu` in thousandths of a core, and `pids_limit`.
    /// `null` removes a limit.
    pub limits: BTreeMap<Resource, Option<u64>>,
}

/// The use and the limits of an org or an app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaRow {
    /// The app; none for the whole org.
    pub app: Option<Name>,
    /// `memory` and `volume_space` in bytes, and `instances`.
    pub used: Amounts,
    /// The limits that are set: those three, `image_space` in bytes, `cpu` in thousandths of a core, and `pids_limit`.
    pub limits: Amounts,
}

impl QuotaRow {
    fn cell(&self, resource: Resource) -> Cell {
        let used = self.used.get(&resource).map(|amount| resource.text(*amount));
        let limit = self.limits.get(&resource).map(|amount| resource.text(*amount));
        match (used, limit) {
            (Some(used), Some(limit)) => Cell::Text(format!("{used} of {limit}")),
            (used, limit) => Cell::maybe(used.or(limit)),
        }
    }
}

impl Listed for QuotaRow {
    const EMPTY: &'static str = "no quotas";
    const COLUMNS: &'static [Column<Self>] = &[
        ("App", |row, _| Cell::text(row.app.as_ref().map_or("(whole org)", Name::as_str))),
        ("Memory", |row, _| row.cell(Resource::Memory)),
        ("Volume space", |row, _| row.cell(Resource::VolumeSpace)),
        ("Instances", |row, _| row.cell(Resource::Instances)),
        ("Max cpu", |row, _| row.cell(Resource::Cpu)),
        ("Max pids", |row, _| row.cell(Resource::PidsLimit)),
        ("Max images", |row, _| row.cell(Resource::ImageSpace)),
    ];
}
