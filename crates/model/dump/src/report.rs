//! What an import has done, and its text.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The locales that sort text as a database of Holdfast does.
const CODE_POINT_LOCALES: [&str; 4] = ["C", "POSIX", "C.UTF-8", "C.utf8"];

/// A table and the number of its rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    pub schema: String,
    pub name: String,
    pub rows: u64,
}

/// Something in a dump that was not imported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeftOut {
    /// Another database in the same dump.
    Database(String),
    /// A schema of the platform that the dump comes from.
    Schema(String),
    /// The rows of a table in such a schema.
    Rows(Table),
    /// An extension of that platform.
    Extension(String),
    /// An event trigger, a publication or a subscription.
    Object { kind: String, name: String },
    /// A setting of the database that the app may not set. Its value may be a secret, so it is not here.
    Setting { name: String, error: String },
    /// The settings of this role.
    RoleSettings(String),
    /// A statement about replication, a security label or a setting, which failed.
    Statement { line: u64, error: String },
}

/// The result of an import. Its names come from the dump, and may have any characters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The tables, as they were counted in the new database.
    pub tables: Vec<Table>,
    /// The names of the settings that the dump gave the database.
    pub settings: Vec<String>,
    /// The names of the settings that the database has kept, because the dump has none of that name.
    pub kept_settings: Vec<String>,
    /// The roles that were created because policies name them.
    pub new_roles: Vec<String>,
    /// The locale of the dumped database, if the dump has it.
    pub source_locale: Option<String>,
    pub left_out: Vec<LeftOut>,
}

impl Table {
    pub(crate) fn full_name(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Database(name) => write!(f, "the database {name}"),
            Self::Schema(name) => write!(f, "the schema {name}"),
            Self::Rows(table) => write!(f, "{} of {}", counted(table.rows, "row"), table.full_name()),
            Self::Extension(name) => write!(f, "the extension {name}"),
            Self::Object { kind, name } => write!(f, "the {kind} {name}"),
            Self::Setting { name, error } => write!(f, "the setting {name}: {error}"),
            Self::RoleSettings(role) => write!(f, "the settings of the role {role}"),
            Self::Statement { line, error } => write!(f, "the statement on line {line}: {error}"),
        }
    }
}

impl Report {
    /// Returns the summary that is printed at the end of an import, line by line.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = table_lines(&self.tables);

        if !self.settings.is_empty() {
            lines.push(format!("Settings from the dump: {}", self.settings.join(", ")));
        }
        if !self.kept_settings.is_empty() {
            lines.push(format!("Settings kept from before the import: {}", self.kept_settings.join(", ")));
        }
        if !self.new_roles.is_empty() {
            lines.push(format!(
                "New roles for its policies, without a login or grants: {}",
                self.new_roles.join(", ")
            ));
        }
        if let Some(locale) = &self.source_locale
            && !CODE_POINT_LOCALES.contains(&locale.as_str())
        {
            lines.push(format!(
                "The original sorted text by the locale {locale}. This database sorts by code point."
            ));
        }

        lines.push("Left out:".to_owned());
        lines.push("  owners and grants, because the role app owns everything".to_owned());
        for left_out in &self.left_out {
            lines.push(format!("  {left_out}"));
        }
        lines
    }
}

/// A line with the totals, and one line for each table.
pub fn table_lines(tables: &[Table]) -> Vec<String> {
    let total = tables.iter().map(|table| table.rows).fold(0, u64::saturating_add);
    let width = total.to_string().len();

    let mut lines = vec![format!("{} with {}", counted(tables.len() as u64, "table"), counted(total, "row"))];
    for table in tables {
        lines.push(format!("  {:>width$}  {}", table.rows, table.full_name()));
    }
    lines
}

fn counted(count: u64, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}
