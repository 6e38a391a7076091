//! What the templates share to keep SQLite databases across deploys.

use crate::{code_files::File, source::Source, syntax::is_word};

/// The name of the volume.
pub(crate) const VOLUME: &str = "data";
/// The directory of that volume, unless the database has a directory of its own.
pub(crate) const DIRECTORY: &str = "/app/sqlite";
/// The label in which an image of Node.js lists its kept files, as in `a.db:link,data/b.db:directory,c.db:DB_URL:file:`.
pub(crate) const LABEL: &str = "holdfast.sqlite";

const ENDINGS: [&str; 4] = [".db", ".db3", ".sqlite", ".sqlite3"];
pub(crate) const SCHEMES: [&str; 3] = ["sqlite://", "sqlite:", "file:"];
/// The texts, in lower case, by which code or its library changes a database.
const WRITES: [&str; 8] =
    ["insert", "create table", ".commit(", "create_all", "create_tables", ".create(", ".save(", ".to_sql("];

/// The value of [`LABEL`] in the deployed image.
pub(crate) fn deployed_files<'a>(source: &Source<'a>) -> Option<&'a str> {
    source.settings.deployed.as_ref()?.labels.get(LABEL).map(String::as_str)
}

/// The path in a text such as `file:data/shop.db?mode=rwc`, if it is that of an SQLite database.
pub fn database_path(text: &str) -> Option<&str> {
    let without_scheme = SCHEMES.iter().find_map(|scheme| text.strip_prefix(scheme)).unwrap_or(text);
    let path = without_scheme.split('?').next()?;
    let is_database = ENDINGS.iter().any(|ending| path.ends_with(ending) && path != *ending);
    if is_database && is_word(path) && !path.contains("..") { Some(path) } else { None }
}

/// Whether the code seems to change its database. One that it only reads is content, which each deploy should replace.
pub(crate) fn is_written(files: &[File]) -> bool {
    files.iter().any(|file| {
        let text = file.text.to_ascii_lowercase();
        WRITES.iter().any(|write| text.contains(write))
    })
}

/// Whether a directory of the project can become a volume, which would hide later changes of other files in it.
pub(crate) fn has_only_databases(source: &Source<'_>, directory: &str) -> bool {
    let names = source.list(directory);
    let mut stems = names.iter().map(|name| name.trim_end_matches("-wal").trim_end_matches("-shm"));
    stems.all(|stem| stem.starts_with('.') || database_path(stem).is_some())
}
