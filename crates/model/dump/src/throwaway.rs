//! The commands and the SQL for the throw-away server, in which the dump is a superuser.

use crate::{
    format::Format,
    outline::{FIRST_DATABASE, Source},
    platforms,
    quoting::{array, identifier, literal},
};

/// The shell functions that the commands call.
const SCRIPT: &str = include_str!("throwaway.sh");
/// The superuser that loads the dump. It is not `postgres`, whose rights the dumps of some platforms take away.
const LOADER: &str = "holdfast_loader";
/// The words that stand where a role can, and are none.
const NOT_ROLES: [&str; 7] =
    ["public", "none", "default", "current_user", "current_role", "session_user", LOADER];
/// Defines the function `pg_temp.rows_of`, and the view `pg_temp.app_tables`.
pub(crate) const COUNT_ROWS: &str = include_str!("sql/count_rows.sql");

/// A step in the throw-away instance. Its files are in the directory that [`Step::command`] is given.
#[derive(Clone, Copy, Debug)]
pub enum Step<'a> {
    /// Creates and runs the server, which preloads these libraries. It does not end.
    Serve { libraries: &'a [&'a str], memory_mib: u64 },
    /// Waits until the server answers.
    AwaitServer,
    /// Stores standard input as the dump.
    Receive,
    /// Prints the first [`Format::HEAD_BYTES`] of the dump.
    Head,
    /// Replaces the dump, which has this format, by what is in it.
    Unpack(Format),
    /// Prints the dump.
    Print,
    /// Runs the SQL on standard input in this database, and prints its result.
    Query { database: &'a str },
    /// Loads the dump, and prints the messages of psql.
    Load,
    /// Replaces the dump by an archive of this database, and prints the table of contents.
    Archive { database: &'a str, options: &'a [String] },
}

impl Step<'_> {
    /// The program and its arguments.
    pub fn command(self, directory: &str) -> Vec<String> {
        let mut command = Vec::from(["/bin/sh", "-c", SCRIPT, "import", directory, LOADER].map(String::from));
        match self {
            Self::Serve { libraries, memory_mib } => {
                command.push("serve".into());
                command.push(format!("--shared_preload_libraries={}", libraries.join(",")));
                command.push(format!("--shared_buffers={}MB", (memory_mib / 8).clamp(8, 1024)));
                command.push(format!("--maintenance_work_mem={}MB", (memory_mib / 8).clamp(8, 1024)));
            }
            Self::AwaitServer => command.push("await_server".into()),
            Self::Receive => command.push("receive".into()),
            Self::Head => command.extend(["head".into(), format!("-c{}", Format::HEAD_BYTES), "dump".into()]),
            Self::Unpack(Format::Sql) => command.push("true".into()),
            Self::Unpack(Format::Gzip) => command.push("unpack_gzip".into()),
            Self::Unpack(Format::Custom) => command.push("unpack_custom".into()),
            Self::Unpack(Format::Tar) => command.push("unpack_tar".into()),
            Self::Unpack(Format::Directory) => command.push("unpack_directory".into()),
            Self::Print => command.extend(["cat".into(), "dump".into()]),
            Self::Query { database } => command.extend(["query".into(), database.into()]),
            Self::Load => command.extend(["load".into(), FIRST_DATABASE.into()]),
            Self::Archive { database, options } => {
                command.extend(["archive".into(), database.into()]);
                command.extend_from_slice(options);
            }
        }
        command
    }
}

impl Source<'_> {
    /// The name of the database in the throw-away server.
    pub const fn name(&self) -> &str {
        self.name
    }

    /// The SQL that creates the roles and databases that the dump expects. It runs in `template1`.
    ///
    /// Each database is a template, so that the dump cannot drop it. The dump could not create it again, if that needs a
    /// locale or a tablespace which the image lacks. `pg_dumpall --clean` takes that mark from `template1`, so an idle
    /// subscription keeps that one from being dropped.
    pub fn prepare_server(&self) -> String {
        let mut roles = Vec::new();
        for role in &self.outline.roles {
            if !NOT_ROLES.contains(&role.as_str()) && !role.starts_with("pg_") && !role.is_empty() {
                roles.push(role);
            }
        }

        format!(
            "select format('create role %I superuser', name) from unnest({roles}) name \\gexec
select format('create database %I template template0', name) from unnest({databases}) name
where name not in (select datname from pg_database) \\gexec
update pg_database set datistemplate = true;
set client_min_messages = error;
create subscription {LOADER} connection '' publication unused with (connect = false, slot_name = none);\n",
            roles = array(roles),
            databases = array(self.outline.databases.keys()),
        )
    }

    /// Returns the SQL that prepares the temporary database for the dump. It creates the schemas, extensions and tables
    /// that the dump uses but does not create itself.
    pub fn prepare_database(&self) -> String {
        let mut statements = vec!["set search_path = public;".to_owned()];

        for schema in &self.database.extension_schemas {
            if !schema.starts_with("pg_") {
                statements.push(format!("create schema if not exists {};", identifier(schema)));
            }
        }

        // A dump of selected tables or schemas has no `CREATE EXTENSION`, so create the manifest's extensions here.
        for extension in &self.outline.declared_extensions {
            let is_created_by_dump = self.database.extensions.contains(extension);
            if !is_created_by_dump && extension != platforms::CRON {
                statements.push(format!("create extension if not exists {} cascade;", identifier(extension)));
            }
        }

        // The dump may copy rows into tables that are not imported. Give each such `COPY` a stand-in table, because
        // psql would otherwise read the rows as SQL.
        for target in &self.database.stand_ins {
            let schema = identifier(&target.schema);
            let columns: Vec<String> = target.columns.iter().map(|name| identifier(name) + " text").collect();
            statements.push(format!("create schema if not exists {schema};"));
            statements.push(format!(
                "create table if not exists {schema}.{} ({});",
                identifier(&target.table),
                columns.join(", ")
            ));
        }
        statements.join("\n")
    }

    /// The query whose answer is the [`crate::Inventory`] of the loaded database.
    pub fn inventory_query(&self) -> String {
        // A dump that connects to no database means its own by whichever name it uses.
        let owners_of_settings = if self.outline.connections.is_empty() {
            array(self.outline.databases.keys())
        } else {
            format!("array[{}]", literal(self.name))
        };
        let inventory = include_str!("sql/inventory.sql");
        format!(
            "{COUNT_ROWS}create temporary view own_names as select unnest({owners_of_settings}) as name;\n{inventory}"
        )
    }
}
