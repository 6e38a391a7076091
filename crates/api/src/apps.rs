//! Apps.

use crate::pagination::{Cell, Column, Listed};
use holdfast_types::{AppId, Name, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AppRow {
    /// Its id.
    pub id: AppId,
    /// The org it belongs to.
    pub org: Name,
    /// Its name.
    pub name: Name,
    /// When it was created.
    pub created: Timestamp,
    /// Its environments.
    pub envs: Vec<Name>,
}

impl Listed for AppRow {
    const EMPTY: &'static str = "no apps yet; deploy one with: holdfast apply";
    const COLUMNS: &'static [Column<Self>] = &[
        ("App", |app, _| Cell::text(&app.name)),
        ("Environments", |app, _| {
            Cell::Environments(app.envs.iter().map(|env| (app.name.clone(), env.clone())).collect())
        }),
        ("Created", |app, _| Cell::Time(app.created)),
        ("Id", |app, _| Cell::id(app.id)),
    ];
}
