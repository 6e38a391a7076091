//! Apps.

use crate::pagination::{Cell, Column, Listed};
use holdfast_types::{AppId, Name, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An app of an org, with the names of its environments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AppRow {
    /// The id of the app, as in `app_…`.
    pub id: AppId,
    /// The org that the app belongs to.
    pub org: Name,
    /// The name of the app, which is unique in its org.
    pub name: Name,
    /// The time at which the app was created.
    pub created: Timestamp,
    /// The names of the app's environments.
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

    fn wide_columns(_: &[Self]) -> &'static [&'static str] {
        &["Id"]
    }
}
