//! The commands and the SQL for the serving database. A dump is restored beside the app's database, as `app_import`.
//!
//! The superuser never runs code of the dump. It creates the extensions while the new database is empty and closed to the
//! app. Afterwards it only changes catalogs, with a fixed search path. Whatever reads a table runs as the role `app_import`,
//! since even planning a query can call the functions of an index.

use crate::{
    plan::{Creator, Plan},
    platforms,
    quoting::{array, identifier, literal},
    report::{LeftOut, Report, Table},
    throwaway::COUNT_ROWS,
};
use serde::Deserialize;

/// The settings of every session. The owner of a database can set others for all who connect to it.
const SESSION_OPTIONS: &str = "PGOPTIONS=-c search_path=pg_catalog,pg_temp -c role=none -c statement_timeout=0 \
    -c transaction_timeout=0 -c lock_timeout=0 -c idle_session_timeout=0 -c idle_in_transaction_session_timeout=0 \
    -c default_transaction_read_only=off -c client_min_messages=error -c local_preload_libraries= -c client_encoding=UTF8";
/// The file with the entries that are restored.
const LIST_FILE: &str = "/tmp/holdfast-import.list";

/// The query whose answer is the [`crate::Target`]. It runs as [`Session::Server`].
pub const TARGET_QUERY: &str = include_str!("sql/target.sql");
/// Exchanges the names of the databases. It runs as [`Session::Server`], and waits for the sessions of the app.
pub const EXCHANGE: &str = include_str!("sql/exchange.sql");
/// Ends those sessions while [`EXCHANGE`] waits. It runs as [`Session::Server`].
pub const END_SESSIONS: &str = include_str!("sql/end_sessions.sql");
/// Removes the new database, if there is one.
const DROP_STAGED: &str = "update pg_database set datistemplate = false where datname = 'app_import';
drop database if exists app_import with (force);\n";

/// Who runs SQL, and in which database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Session {
    /// The superuser, in the database `postgres`.
    Server,
    /// The superuser, in the new database.
    Staged,
    /// The role `app_import`, in the new database.
    Importer,
}

/// The answer to [`Plan::settings_query`].
#[derive(Debug, Default, Deserialize)]
pub struct AppliedSettings {
    of_dump: Vec<SettingResult>,
    /// The names of those that only the replaced database had.
    kept: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct SettingResult {
    name: String,
    error: Option<String>,
}

impl Session {
    /// The command that runs the SQL on its standard input, and prints the result.
    pub fn command(self) -> Vec<String> {
        let [user, database] = match self {
            Self::Server => ["--username=postgres", "--dbname=postgres"],
            Self::Staged => ["--username=postgres", "--dbname=app_import"],
            Self::Importer => ["--username=app_import", "--dbname=app_import"],
        };
        let command = ["env", SESSION_OPTIONS, "psql", "-XAtqw", "--set=ON_ERROR_STOP=1", user, database];
        command.map(String::from).into()
    }
}

/// Analyses the restored tables. It runs as [`Session::Importer`], and its answer is a list of each [`Table`].
pub fn finish_query() -> String {
    format!("{COUNT_ROWS}{}", include_str!("sql/finish.sql"))
}

/// The command that stores the list of a [`crate::Selection`] on its standard input.
pub fn store_list_command() -> Vec<String> {
    ["/bin/sh", "-c", "cat >\"$0\"", LIST_FILE].map(String::from).into()
}

/// The command that restores the archive on its standard input. It has a connection of its own, so nothing in the archive can
/// be a command of psql.
pub fn restore_command() -> Vec<String> {
    let command = [
        "env",
        SESSION_OPTIONS,
        "pg_restore",
        "--username=app_import",
        "--dbname=app_import",
        "--no-password",
        "--format=custom",
        "--exit-on-error",
        "--no-owner",
        "--no-acl",
        "--no-tablespaces",
        "--use-list",
        LIST_FILE,
    ];
    command.map(String::from).into()
}

impl Plan {
    /// Creates the new database, and the roles of policies. It runs as [`Session::Server`].
    pub fn create_database(&self) -> String {
        let mut sql = format!("{DROP_STAGED}{}", include_str!("sql/create_database.sql"));
        for role in &self.new_roles {
            // The app can take the role, as an API in front of the database does for each request.
            sql +=
                &format!("create role {0} nologin; grant {0} to app with inherit false;\n", identifier(role));
        }
        sql
    }

    /// Undoes [`Self::create_database`]. It runs as [`Session::Server`].
    pub fn discard_database(&self) -> String {
        let mut sql = DROP_STAGED.to_owned();
        for role in &self.new_roles {
            sql += &format!("drop role if exists {};\n", identifier(role));
        }
        sql
    }

    /// Returns the SQL that creates the extensions in the staging database, before the dump is restored into it. The
    /// SQL must be run as [`Session::Staged`].
    pub fn create_extensions(&self) -> String {
        let mut sql = String::new();
        for extension in &self.extensions {
            let name = identifier(&extension.name);
            let schema = identifier(&extension.schema);
            if extension.schema != "pg_catalog" {
                sql += &format!("create schema if not exists {schema} authorization app_import;\n");
            }
            if let Some(extra_schema) = platforms::second_schema(&extension.name) {
                sql += &format!("create schema if not exists {extra_schema} authorization app_import;\n");
            }

            // `set role none` selects the session's own user, which is the superuser.
            let role = match extension.creator {
                Creator::Superuser => "none",
                Creator::Importer => "app_import",
            };
            sql += &format!(
                "set role {role}; create extension if not exists {name} schema {schema}; reset role;\n"
            );
        }

        // Also create the extensions that the manifest declares. The exception is pg_cron, which can exist only in the
        // database named `app`. It is created later, when the staging database has been renamed to `app`.
        sql += "set search_path = public;\n";
        for name in &self.declared_extensions {
            if name != platforms::CRON {
                sql += &format!("create extension if not exists {} cascade;\n", identifier(name));
            }
        }

        // Some extensions keep data in their own tables and sequences, which `extconfig` lists. Grant the importer the
        // right to restore that data. `\gexec` makes psql run each generated `grant`.
        sql + &format!(
            "reset search_path;
select format('grant %s on %s to app_import', case relkind when 'S' then 'update' else 'insert' end, pg_class.oid::regclass)
from pg_extension join pg_class on pg_class.oid = any (extconfig) where extname = any ({}) \\gexec\n",
            array(platforms::EXTENSIONS_WITH_ROWS)
        )
    }

    /// Applies the settings of the dump. It runs as [`Session::Importer`], and its answer is [`AppliedSettings`].
    pub fn settings_query(&self) -> String {
        let mut sql = "create temporary table settings (name text, value text, error text);\n".to_owned();
        for setting in &self.settings {
            let (name, value) = setting.split_once('=').unwrap_or((setting, ""));
            sql += &format!("insert into settings values ({}, {});\n", literal(name), literal(value));
        }
        sql + include_str!("sql/settings.sql")
    }

    /// Gives all that was restored to the role `app`. It runs as [`Session::Staged`].
    ///
    /// It fails if the archive has removed a declared extension, or has taken the schema of `pg_cron`. The superuser would
    /// later create that extension among the objects of the dump.
    pub fn hand_over(&self) -> String {
        let declared = array(&self.declared_extensions);
        format!(
            "do $$ begin
    if exists (select unnest({declared}) except select extname from pg_extension except select 'pg_cron')
        or 'pg_cron' = any ({declared}) and to_regnamespace('cron') is not null
    then
        raise 'the dump has replaced an extension that the database declares';
    end if;
end $$;\n{}",
            include_str!("sql/hand_over.sql")
        )
    }

    /// The report of a finished import. `left_out` is what the load and the table of contents have left out.
    pub fn report(&self, tables: Vec<Table>, settings: AppliedSettings, left_out: Vec<LeftOut>) -> Report {
        let mut report = Report {
            tables,
            settings: Vec::new(),
            kept_settings: settings.kept,
            new_roles: self.new_roles.iter().cloned().collect(),
            source_locale: self.locale.clone(),
            left_out: [self.left_out.clone(), left_out].concat(),
        };
        for SettingResult { name, error } in settings.of_dump {
            match error {
                None => report.settings.push(name),
                Some(error) => report.left_out.push(LeftOut::Setting { name, error }),
            }
        }
        report
    }
}
