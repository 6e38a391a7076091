//! `db export`. The programs of the database's own image do the work, so their versions always fit.

use super::{DatabaseArg, failed};
use crate::{commands::exec, context::Context, failure::Failure, files};
use clap::Args;
use holdfast_types::Name;
use std::{
    io,
    path::{Path, PathBuf},
};
use tokio::fs::File;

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

fn about(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::local(format!("{}: {error}", path.display()))
}

pub(super) async fn run(context: &Context, args: ExportArgs) -> Result<(), Failure> {
    let (name, _) = args.database.find(context).await?;
    let format = match args.output.as_ref().map_or(Some("sql"), |path| path.extension()?.to_str()) {
        Some("sql") => "--format=plain",
        Some("gz") => "--compress=gzip",
        _ => "--format=custom",
    };
    if format != "--format=custom" && args.arguments.is_empty() {
        warn_of_settings(context, &name).await?;
    }

    let command = ["pg_dump", "--no-owner", "--no-acl", "--no-subscriptions", format].map(String::from);
    let command = command.into_iter().chain(args.arguments).collect();
    let check = |code| if code == 0 { Ok(()) } else { Err(failed("the export is incomplete")) };
    let Some(path) = &args.output else {
        return check(exec::piped(context, &name, command, tokio::io::empty(), tokio::io::stdout()).await?);
    };
    if path.metadata().is_ok_and(|found| !found.is_file()) {
        return Err(Failure::usage(
            format!("{} is not a regular file", path.display()),
            "name a file, or leave out --output",
        ));
    }
    // An earlier dump of this name stays until the new one is whole.
    let new = tempfile::NamedTempFile::new_in(files::parent(path)).map_err(about(path))?;
    let file = File::from(new.reopen().map_err(about(path))?);
    check(exec::piped(context, &name, command, tokio::io::empty(), file).await?)?;
    new.as_file().sync_all().map_err(about(path))?;
    new.persist(path).map_err(|failed| about(path)(failed.error))?;
    context.form.note(&format!("✓ Exported {name} to {}", path.display()));
    Ok(())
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
