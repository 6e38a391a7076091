//! `db export`. The programs of the database's own image do the work, so their versions always fit.

use super::{DatabaseArg, failed};
use crate::{commands::exec, context::Context, failure::Failure, files};
use clap::Args;
use holdfast_types::Name;
use std::{
    ffi::OsStr,
    io,
    path::{Path, PathBuf},
};
use tempfile::NamedTempFile;
use tokio::{fs::File, io::AsyncWrite};

#[derive(Debug, Args)]
pub struct ExportArgs {
    #[command(flatten)]
    database: DatabaseArg,
    /// The file to write: SQL if its name ends in .sql or .sql.gz, and otherwise the compressed format of pg_restore [default: SQL on
    /// standard output]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// More arguments for pg_dump, as in --table orders
    #[arg(last = true, value_name = "ARG")]
    arguments: Vec<String>,
}

/// Writes a dump of a database to standard output or to a file. The extension of the file selects the format.
pub(super) async fn run(context: &Context, args: ExportArgs) -> Result<(), Failure> {
    let (name, _) = args.database.find(context).await?;
    let extension = match &args.output {
        Some(path) => path.extension().and_then(OsStr::to_str),
        None => Some("sql"),
    };
    let format = match extension {
        Some("sql") => "--format=plain",
        Some("gz") => "--compress=gzip",
        _ => "--format=custom",
    };

    // An SQL dump lacks the settings of the database, unless the user's own arguments for `pg_dump` include them.
    let is_sql = format != "--format=custom";
    if is_sql && args.arguments.is_empty() {
        warn_of_settings(context, &name).await?;
    }

    let mut command =
        ["pg_dump", "--no-owner", "--no-acl", "--no-subscriptions", format].map(String::from).to_vec();
    command.extend(args.arguments);

    let Some(path) = &args.output else { return dump(context, &name, command, tokio::io::stdout()).await };
    if path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
        let what = format!("{} is not a regular file", path.display());
        return Err(Failure::usage(what, "name a file, or leave out --output"));
    }

    // Write to a temporary file and rename it, so that a failed dump does not overwrite an earlier one.
    let temporary = NamedTempFile::new_in(files::parent(path)).map_err(|error| unwritable(path, &error))?;
    let file = temporary.reopen().map_err(|error| unwritable(path, &error))?;
    dump(context, &name, command, File::from(file)).await?;
    temporary.as_file().sync_all().map_err(|error| unwritable(path, &error))?;
    temporary.persist(path).map_err(|failed| unwritable(path, &failed.error))?;

    context.form.note(&format!("✓ Exported {name} to {}", path.display()));
    Ok(())
}

async fn dump(
    context: &Context,
    database: &Name,
    command: Vec<String>,
    output: impl AsyncWrite + Unpin,
) -> Result<(), Failure> {
    match exec::piped(context, database, command, tokio::io::empty(), output).await? {
        0 => Ok(()),
        _ => Err(failed("the export is incomplete")),
    }
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::local(format!("{}: {error}", path.display()))
}

/// `pg_dump` writes the settings of a database into SQL only together with `CREATE DATABASE`.
async fn warn_of_settings(context: &Context, database: &Name) -> Result<(), Failure> {
    let query = "select string_agg(split_part(setting, '=', 1), ', ')
        from pg_db_role_setting join pg_database on pg_database.oid = setdatabase, unnest(setconfig) setting
        where datname = 'app' and setrole = 0";
    let command = ["psql", "-XAtqw", "--command=set search_path = pg_catalog", "--command", query];

    let mut names = Vec::new();
    exec::piped(context, database, command.map(String::from).into(), tokio::io::empty(), &mut names).await?;

    let names = String::from_utf8_lossy(&names);
    if !names.trim().is_empty() {
        context.form.note(&format!(
            "An export as SQL lacks the settings of the database: {}. To include them, export with --output FILE.dump",
            names.trim()
        ));
    }
    Ok(())
}
