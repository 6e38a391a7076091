//! Reads the SQL of a dump before it is loaded: whether it is whole, what it expects to exist, and which statements may fail.

use crate::{
    lexer::{Item, Lexer},
    platforms,
    refusal::Refusal,
    statement::{CopyTarget, Kind, Statement, connected_database},
};
use std::collections::{BTreeMap, BTreeSet};

/// The database into which a dump goes until it connects to another.
pub(crate) const FIRST_DATABASE: &str = "postgres";
/// The names of databases, roles, extensions and columns that are kept of one dump.
const NAMES_MAX: usize = 20_000;
/// The statements of one dump whose failure can be tolerated. A later one fails the import if it fails.
const TOLERANCES_MAX: usize = 1_000_000;

/// Whether a dump shows that it is whole. One that shows the opposite is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completeness {
    /// It ends with the comment that `pg_dump` writes last.
    Proven,
    /// It may have been cut between two statements.
    Unknown,
}

/// Which errors of a statement leave the result as the dump means it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tolerance {
    /// All of them: what the statement is about is not imported.
    Any,
    /// All of them, but the report names the error.
    Reported,
    /// The object that it drops does not exist.
    Undefined,
    /// The schema that it creates exists.
    DuplicateSchema,
}

/// What a dump does in one of its databases.
#[derive(Debug, Default)]
pub(crate) struct Database {
    pub(crate) has_content: bool,
    pub(crate) locale: Option<String>,
    /// The extensions that the dump creates.
    pub(crate) extensions: BTreeSet<String>,
    /// The schemas of those extensions. Some platforms have them in every database, and do not dump them.
    pub(crate) extension_schemas: BTreeSet<String>,
    /// The schemas of extensions that are left out.
    pub(crate) left_out_schemas: BTreeSet<&'static str>,
    /// The tables in those schemas that the dump has rows for. Without a table, psql would read the rows as SQL.
    pub(crate) stand_ins: Vec<CopyTarget>,
}

/// What is known of a dump before it is loaded.
#[derive(Debug)]
pub struct Outline {
    /// The extensions in the manifest of the database.
    pub(crate) declared_extensions: Vec<String>,
    pub(crate) databases: BTreeMap<String, Database>,
    pub(crate) roles: BTreeSet<String>,
    /// The database that the dump connects to, by the line on which it does.
    pub(crate) connections: BTreeMap<u64, String>,
    /// By the line on which the statement ends.
    pub(crate) tolerances: BTreeMap<u64, Tolerance>,
    completeness: Completeness,
}

/// The database of a dump that is imported.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    pub(crate) outline: &'a Outline,
    pub(crate) name: &'a str,
    pub(crate) database: &'a Database,
}

/// Makes the [`Outline`] of a script that arrives in chunks.
#[derive(Debug)]
pub struct OutlineReader {
    lexer: Lexer,
    outline: Outline,
    /// The dumps that have begun and not ended. `pg_dumpall` puts one dump for each database inside its own.
    open_dumps: usize,
    /// The line on which the last statement ended; 0 before the first.
    last_line: u64,
    /// The names in the outline, apart from those of roles.
    name_count: usize,
}

impl Outline {
    pub const fn completeness(&self) -> Completeness {
        self.completeness
    }

    /// The databases that can be imported, at least one. Empty ones count only if all are empty.
    pub fn choices(&self) -> Vec<String> {
        let mut names = Vec::new();
        for (name, database) in &self.databases {
            if database.has_content {
                names.push(name.clone());
            }
        }

        if names.is_empty() {
            names.push(self.database_at(u64::MAX).to_owned());
        }
        names
    }

    /// Chooses the database to import.
    ///
    /// # Errors
    /// The name is not one of [`Self::choices`].
    pub fn source(&self, name: &str) -> Result<Source<'_>, Refusal> {
        match self.databases.get_key_value(name) {
            Some((name, database)) if self.choices().contains(name) => {
                Ok(Source { outline: self, name, database })
            }
            _ => Err(Refusal::NoSuchDatabase(name.to_owned())),
        }
    }

    /// The database that the dump is connected to on a line.
    pub(crate) fn database_at(&self, line: u64) -> &str {
        self.connections.range(..=line).next_back().map_or(FIRST_DATABASE, |(_, name)| name)
    }
}

impl Source<'_> {
    /// Whether the rest of the dump, from this line on, is about other databases.
    pub(crate) fn has_ended_at(&self, line: u64) -> bool {
        let mut later_connections = self.outline.connections.range(line..);
        self.outline.database_at(line) != self.name && later_connections.all(|(_, name)| name != self.name)
    }
}

impl OutlineReader {
    /// Begins to read a dump for a database whose manifest declares these extensions.
    pub fn new(declared_extensions: Vec<String>) -> Self {
        let outline = Outline {
            declared_extensions,
            databases: BTreeMap::from([(FIRST_DATABASE.to_owned(), Database::default())]),
            roles: BTreeSet::new(),
            connections: BTreeMap::new(),
            tolerances: BTreeMap::new(),
            completeness: Completeness::Unknown,
        };
        Self { lexer: Lexer::default(), outline, open_dumps: 0, last_line: 0, name_count: 0 }
    }

    /// Reads the next bytes. Its memory grows with the size of one chunk, and not with that of the dump.
    ///
    /// # Errors
    /// The dump is not text, or names too much.
    pub fn read(&mut self, chunk: &[u8]) -> Result<(), Refusal> {
        let items = self.lexer.read(chunk)?;
        self.add(items)
    }

    /// Ends the dump.
    ///
    /// # Errors
    /// The dump has no statement, or shows that it was cut.
    pub fn finish(mut self) -> Result<Outline, Refusal> {
        let items = self.lexer.finish()?;
        self.add(items)?;

        if self.open_dumps > 0 {
            return Err(Refusal::MissingTrailer);
        }
        if self.last_line == 0 {
            return Err(Refusal::Empty);
        }
        Ok(self.outline)
    }

    fn add(&mut self, items: Vec<Item>) -> Result<(), Refusal> {
        for item in items {
            match item {
                Item::Comment(text) => self.add_comment(&text),
                Item::Command { text, line } => self.add_command(&text, line),
                Item::Statement { tokens, line } => self.add_statement(Statement(&tokens), line),
            }
            if self.name_count + self.outline.roles.len() > NAMES_MAX {
                return Err(Refusal::TooManyNames(NAMES_MAX));
            }
        }
        Ok(())
    }

    fn add_comment(&mut self, text: &str) {
        match text {
            "PostgreSQL database dump" | "PostgreSQL database cluster dump" => self.open_dumps += 1,
            "PostgreSQL database dump complete" | "PostgreSQL database cluster dump complete" => {
                self.open_dumps = self.open_dumps.saturating_sub(1);
                self.outline.completeness = Completeness::Proven;
            }
            // This may be the start of a second dump, cut in its first comment. With --verbose a time follows the end.
            _ if !text.is_empty() && !text.starts_with("Completed on ") => {
                self.outline.completeness = Completeness::Unknown;
            }
            _ => {}
        }
    }

    fn add_command(&mut self, text: &str, line: u64) {
        if !text.starts_with("unrestrict ") {
            self.outline.completeness = Completeness::Unknown;
        }

        if let Some(name) = connected_database(text) {
            self.ensure_database(&name);
            self.outline.connections.insert(line, name);
            self.name_count += 1;
        }
    }

    fn add_statement(&mut self, statement: Statement<'_>, line: u64) {
        self.outline.completeness = Completeness::Unknown;
        self.outline.roles.extend(statement.roles().into_iter().map(str::to_owned));

        let tolerance = self.record_statement(statement, line);
        if line == self.last_line {
            // An error names only the line, so it could be that of either statement.
            self.outline.tolerances.remove(&line);
        } else if let Some(tolerance) = tolerance
            && self.outline.tolerances.len() < TOLERANCES_MAX
        {
            self.outline.tolerances.insert(line, tolerance);
        }
        self.last_line = line;
    }

    /// Records a statement of the dump in the outline. Returns which of the statement's errors the import can tolerate,
    /// or `None` if the statement must succeed.
    fn record_statement(&mut self, statement: Statement<'_>, line: u64) -> Option<Tolerance> {
        let database_name = self.outline.database_at(line).to_owned();
        let database = self.ensure_database(&database_name);

        let is_in_left_out_schema =
            statement.subject_schema().is_some_and(|schema| database.left_out_schemas.contains(schema));
        if is_in_left_out_schema {
            // The rows of this schema are not imported, but a `COPY` still needs a stand-in table. After a failed
            // `COPY`, psql reads the rows as SQL.
            if let Some(target) = statement.copy_target() {
                let table_and_column_names = 1 + target.columns.len();
                database.stand_ins.push(target);
                self.name_count += table_and_column_names;
            }
            return Some(Tolerance::Any);
        }

        match statement.kind() {
            Kind::Privileges | Kind::ServerComment => Some(Tolerance::Any),
            Kind::Database(name) => {
                if let Some(locale) = statement.locale() {
                    self.ensure_database(name).locale = Some(locale.to_owned());
                }
                Some(Tolerance::Any)
            }
            Kind::DatabaseSetting(name) => {
                // Only the name of the database is recorded, and not the setting.
                self.ensure_database(name);
                Some(Tolerance::Reported)
            }
            Kind::Unsupported => Some(Tolerance::Reported),
            // Before the dump has created anything, there is nothing to drop, so any error is harmless.
            Kind::Drop if !database.has_content => Some(Tolerance::Any),
            Kind::Drop => Some(Tolerance::Undefined),
            Kind::CreateSchema => Some(Tolerance::DuplicateSchema),
            Kind::CreateExtension { name, schema } => self.record_extension(&database_name, name, schema),
            Kind::Content => {
                database.has_content = true;
                None
            }
            Kind::Other => None,
        }
    }

    fn record_extension(&mut self, connected: &str, name: &str, schema: Option<&str>) -> Option<Tolerance> {
        self.name_count += 2;
        let left_out_schemas = platforms::schemas_left_out_with(name, &self.outline.declared_extensions);
        let database = self.ensure_database(connected);
        database.extensions.insert(name.to_owned());

        let Some(left_out_schemas) = left_out_schemas else {
            database.extension_schemas.extend(schema.map(str::to_owned));
            return None;
        };
        database.left_out_schemas.extend(left_out_schemas);
        Some(Tolerance::Any)
    }

    fn ensure_database(&mut self, name: &str) -> &mut Database {
        if !self.outline.databases.contains_key(name) {
            self.name_count += 1;
        }
        self.outline.databases.entry(name.to_owned()).or_default()
    }
}
