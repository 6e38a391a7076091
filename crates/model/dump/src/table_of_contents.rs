//! Chooses the entries of an archive that `pg_restore` restores.
//!
//! This is no guard: an archive can call any SQL a table. The guard is the role that restores it.

use crate::{plan::Plan, platforms, refusal::Refusal, report::LeftOut};

/// The kinds of objects that only a superuser may have, or that belong to the replication of another server.
const LEFT_OUT_KINDS: [&str; 3] = ["EVENT TRIGGER", "PUBLICATION", "SUBSCRIPTION"];

/// The entries to restore, and the others that the report has to name. Each list is a file for `pg_restore --use-list`, with
/// one number on each line. They are restored in this order.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// All entries but the following ones.
    pub objects: String,
    /// The rows of materialized views. They are computed again, so they need the settings of the dump, such as its time zone.
    pub view_rows: String,
    /// The entries that turn policies on. A forced policy would keep the owner of a view from reading its tables.
    pub row_security: String,
    pub left_out: Vec<LeftOut>,
}

/// A line of `pg_restore --list`, as in `215; 1259 16386 TABLE public orders shop`.
struct Entry<'a> {
    id: u32,
    /// The id of the object in the throw-away server.
    oid: u32,
    /// The kind, the schema or a dash, the name and the owner.
    description: &'a str,
}

impl<'a> Entry<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (id, rest) = line.split_once("; ")?;
        let (_catalog, rest) = rest.split_once(' ')?;
        let (oid, description) = rest.split_once(' ')?;
        Some(Self { id: id.parse().ok()?, oid: oid.parse().ok()?, description })
    }

    /// Whether the entry is an object of this kind, a part of one, or the comment on one.
    fn is_about(&self, kind: &str) -> bool {
        self.description.strip_prefix("COMMENT - ").unwrap_or(self.description).starts_with(kind)
    }

    /// The name of an object of this kind, which is in no schema.
    fn name_as(&self, kind: &str) -> Option<&'a str> {
        let name_and_owner = self.description.strip_prefix(kind)?.strip_prefix(" - ")?;
        name_and_owner.rsplit_once(' ').map(|(name, _owner)| name)
    }
}

impl Plan {
    /// Chooses which entries of an archive are restored. `table_of_contents` is the output of `pg_restore --list`.
    ///
    /// # Errors
    /// Fails if a line of that output cannot be parsed.
    pub fn select(&self, table_of_contents: &str) -> Result<Selection, Refusal> {
        let mut selection = Selection::default();
        for line in table_of_contents.lines() {
            let is_comment = line.starts_with(';');
            if is_comment {
                continue;
            }
            let entry = Entry::parse(line).ok_or(Refusal::UnreadableAnswer)?;

            // Extensions and their schemas are created before the restore.
            if self.has_created_schema(&entry) || entry.is_about("EXTENSION") {
                continue;
            }

            if let Some(kind) = LEFT_OUT_KINDS.into_iter().find(|kind| entry.is_about(kind)) {
                // Only the object itself is reported, and not the entries for its parts or its comment.
                if let Some(name) = entry.name_as(kind) {
                    selection
                        .left_out
                        .push(LeftOut::Object { kind: kind.to_lowercase(), name: name.to_owned() });
                }
                continue;
            }

            // Each of these lists is in the format of `pg_restore --use-list`, which needs only the entry's id.
            let list_line = format!("{};\n", entry.id);
            if entry.description.starts_with("MATERIALIZED VIEW DATA ") {
                selection.view_rows += &list_line;
            } else if entry.description.starts_with("ROW SECURITY ") {
                selection.row_security += &list_line;
            } else {
                selection.objects += &list_line;
            }
        }
        Ok(selection)
    }

    /// Whether the entry is a schema that is created with the extensions.
    fn has_created_schema(&self, entry: &Entry<'_>) -> bool {
        let Some(name) = entry.name_as("SCHEMA") else { return false };
        self.created_schemas.contains(&entry.oid)
            || self.extensions.iter().any(|extension| platforms::second_schema(&extension.name) == Some(name))
    }
}
