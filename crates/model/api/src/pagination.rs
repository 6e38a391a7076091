//! Lists: their pages, and the columns that people see.

use crate::state_label::StateLabel;
use holdfast_types::{EventId, Name, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt::Display;

/// One page of a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Page<T> {
    /// The rows, in the order of their ids or names.
    pub rows: Vec<T>,
    /// The cursor of the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The parameters of a list: which page to read, and how fresh it must be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageQuery {
    /// The `next` of the page before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The maximum number of rows in the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// Wait until the view has reached this event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_least: Option<EventId>,
}

/// Rows that people see as a table, on the command line and in the web console.
pub trait Listed: Sized + 'static {
    /// The text shown instead of an empty table.
    const EMPTY: &'static str;
    /// The columns, the one that names the row first.
    const COLUMNS: &'static [Column<Self>];

    /// The headings of the columns that the command line shows only with `--wide`, so that these rows fit a terminal.
    fn wide_columns(_rows: &[Self]) -> &'static [&'static str] {
        &[]
    }
}

/// The heading of a column, and its cell in a row at a time.
pub type Column<T> = (&'static str, fn(&T, Timestamp) -> Cell);

/// The content of one cell of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cell {
    /// The cell is empty, and shows a dash.
    None,
    /// The cell shows this text.
    Text(String),
    /// A lifecycle state: the console colours it.
    State(StateLabel),
    /// An id, a digest or an address: the console sets it in a fixed width.
    Id(String),
    /// An absolute time; the console adds how long ago it was.
    Time(Timestamp),
    /// A time of which mostly the distance matters: the command line shows only that.
    Ago(Timestamp),
    /// Environments, each by its app and its name: the console links to their pages.
    Environments(Vec<(Name, Name)>),
}

impl Cell {
    /// Text, or nothing if it is empty.
    pub fn text(value: impl Display) -> Self {
        match value.to_string() {
            text if text.is_empty() => Self::None,
            text => Self::Text(text),
        }
    }

    /// A lifecycle state.
    pub fn state(state: impl Into<StateLabel>) -> Self {
        Self::State(state.into())
    }

    /// An id, a digest or an address.
    pub fn id(value: impl Display) -> Self {
        Self::Id(value.to_string())
    }

    /// Text, if there is some.
    pub fn maybe(value: Option<impl Display>) -> Self {
        value.map_or(Self::None, Self::text)
    }
}
