//! The forms in which apps expect the address of their database, other than a plain URL.

use crate::{code_files::File, source::lines};
use std::collections::BTreeMap;

/// The beginnings of such names, as in `DB_HOST` and `PGHOST`. A beginning stands before the shorter ones that it has.
const PREFIXES: [&str; 9] =
    ["POSTGRESQL_", "POSTGRES_", "DATABASE_", "DJANGO_DB_", "SQL_", "PG_", "DB_", "PG", "DB"];

/// A part of the address of a PostgreSQL database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PostgresPart {
    /// The name of its host.
    Host,
    /// The number of its port.
    Port,
    /// The name of the app's role.
    User,
    /// The password of that role.
    Password,
    /// The name of the database.
    Database,
}

/// A change to the URL of a database that an app's library needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UrlForm {
    /// It names this driver for SQLAlchemy, as in `postgresql+asyncpg://`.
    Driver(&'static str),
    /// It turns TLS off. In node-postgres, that overrides the option `ssl` in the code.
    WithoutTls,
}

impl UrlForm {
    /// Changes a URL that begins with `postgresql://`, and has no query.
    pub fn apply(self, url: &str) -> String {
        match self {
            Self::Driver(driver) => url.replacen("://", &format!("+{driver}://"), 1),
            Self::WithoutTls => format!("{url}?sslmode=disable"),
        }
    }
}

/// The note for an app that [`demands_tls`].
pub(crate) const TLS_NOTE: &str = "the code demands TLS of its database, which a database beside the app does not offer; \
    remove that option to get such a database, or give the app the URL of one that you rent";

/// Whether code demands TLS in a way that no URL overrides.
pub(crate) fn demands_tls(files: &[File]) -> bool {
    let mut code = files.iter().flat_map(|file| lines(&file.text)).filter(|line| line.contains("require"));
    code.any(|line| {
        let text = line.replace([' ', '"', '\''], "");
        let is_example = text.contains("://") || text.contains(".replace(");
        !is_example
            && (text.contains("sslmode=require")
                || text.contains("ssl:require,")
                || text.contains("ssl:require}"))
    })
}

/// The part that each of these variables stands for. The result is empty unless one of them is for the host, because an
/// app without such a variable cannot be led to its database.
pub(crate) fn postgres_parts(names: impl IntoIterator<Item = String>) -> BTreeMap<String, PostgresPart> {
    let mut parts = BTreeMap::new();
    for name in names {
        if let Some(part) = part_of(&name) {
            parts.insert(name, part);
        }
    }

    if !parts.values().any(|part| *part == PostgresPart::Host) {
        parts.clear();
    }
    parts
}

fn part_of(name: &str) -> Option<PostgresPart> {
    let name = name.strip_prefix("PROD_").unwrap_or(name);
    match PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix))? {
        "HOST" | "HOSTNAME" | "SERVER" => Some(PostgresPart::Host),
        "PORT" => Some(PostgresPart::Port),
        "USER" | "USERNAME" => Some(PostgresPart::User),
        "PASSWORD" | "PASS" => Some(PostgresPart::Password),
        "NAME" | "DB" | "DATABASE" | "DBNAME" | "DB_NAME" => Some(PostgresPart::Database),
        _ => None,
    }
}
