//! The flags that put the log of a server on PostgreSQL, and how they are stored.

use crate::{
    failure::Failure,
    roles::process::{self, error_chain},
};
use clap::Args;
use holdfast_log::cluster::postgres::{Standby, Target};
use holdfast_server::cluster::{Settings, use_database};
use std::{
    ffi::OsString,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
};

const EXAMPLE: &str = "--log postgres://holdfast@db.example/holdfast?sslmode=verify-full";

/// A database. The URL is parsed later, because clap would repeat it in an error.
#[derive(Clone, Debug, Args)]
pub struct DatabaseArgs {
    /// The PostgreSQL database of the log, as in postgres://USER@HOST,HOST/DATABASE?sslmode=verify-full
    #[arg(long, value_name = "URL")]
    pub log: Option<String>,
    /// A file with the password of that database, read for each connection
    #[arg(long, value_name = "FILE")]
    pub log_password_file: Option<PathBuf>,
}

impl DatabaseArgs {
    pub fn is_given(&self) -> bool {
        self.log.is_some() || self.log_password_file.is_some()
    }

    /// The `stored` database with the given changes. A new URL without a password keeps the stored one.
    pub fn target(&self, stored: Option<Target>) -> Result<Option<Target>, Failure> {
        let parsed = self.log.as_deref().map(|url| Target::from_input(url, stored.as_ref())).transpose();
        let parsed =
            parsed.map_err(|why| Failure::usage(format!("invalid URL of the database: {why}"), EXAMPLE))?;
        let Some(mut target) = parsed.or(stored.clone()) else {
            return if self.is_given() { Err(no_database()) } else { Ok(None) };
        };

        if let Some(stored) = stored {
            target.standby = stored.standby;
            let url_names_password_file = target.url().contains("passfile=");
            target.password_file = if url_names_password_file { None } else { stored.password_file };
        }
        if let Some(file) = &self.log_password_file {
            target.password = None;
            target.password_file = Some(std::path::absolute(file).map_err(failure)?);
        }
        Ok(Some(target))
    }
}

#[derive(Clone, Debug, Args)]
pub struct StandbyArgs {
    /// How the database is replicated: synchronous (an alert fires while it is not), provider, or none
    #[arg(long, value_name = "HOW", value_parser = standby)]
    log_standby: Option<Standby>,
}

impl StandbyArgs {
    pub fn apply(&self, mut target: Option<Target>) -> Result<Option<Target>, Failure> {
        if let Some(standby) = self.log_standby {
            let database = target.as_mut().ok_or_else(no_database)?;
            database.standby = standby;
        }
        Ok(target)
    }
}

fn standby(text: &str) -> Result<Standby, &'static str> {
    serde_json::from_value(text.into()).map_err(|_| "must be synchronous, provider or none")
}

pub(crate) fn no_database() -> Failure {
    Failure::usage("no database is named, and this server uses none", EXAMPLE)
}

/// An error that says what to do.
pub fn failure(error: impl std::error::Error + 'static) -> Failure {
    Failure::cannot_start(error_chain(&error), None)
}

pub(crate) fn stored(data_dir: &Path) -> Result<Settings, Failure> {
    Ok(Settings::load(data_dir).map_err(failure)?.unwrap_or_default())
}

/// Stores the database of `holdfast up`. If the command line has a password, the program is then started again without.
pub fn prepare(data_dir: &Path, database: &DatabaseArgs, standby: &StandbyArgs) -> Result<(), Failure> {
    if !database.is_given() && standby.log_standby.is_none() {
        return Ok(());
    }

    let mut settings = stored(data_dir)?;
    let had_database = settings.postgres.is_some();
    let target = database.target(settings.postgres.take())?;
    settings.postgres = standby.apply(target)?;

    match holdfast_os::block_on(&process::runtime()?, use_database(data_dir, &settings)) {
        Ok(()) => {}
        // Deployed apps must start also without the database, and on a full disk.
        Err(error) if had_database => {
            let why = error_chain(&error);
            tracing::error!(%why, "the flags of the database are not applied; using its stored settings");
        }
        Err(error) => return Err(failure(error)),
    }

    match (&database.log, settings.postgres) {
        (Some(given_url), Some(target)) => restart_with_url(given_url, target.url()),
        _ => Ok(()),
    }
}

/// Replaces this process by one whose command line has `clean_url` in place of `given_url`. Returns if that changes
/// nothing.
fn restart_with_url(given_url: &str, clean_url: &str) -> Result<(), Failure> {
    let mut line: Vec<OsString> = Vec::new();
    for word in std::env::args_os() {
        match word.to_str() {
            Some(text) => line.push(text.replace(given_url, clean_url).into()),
            None => line.push(word),
        }
    }
    if std::env::args_os().eq(line.iter().cloned()) {
        return Ok(());
    }

    let error = std::process::Command::new("/proc/self/exe").arg0(&line[0]).args(&line[1..]).exec();
    Err(failure(error))
}
