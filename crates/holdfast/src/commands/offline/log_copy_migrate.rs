//! The log on PostgreSQL: the flags that name a database, `log copy` and `log migrate`.

use super::guarded::{hex, position_json};
use crate::{
    failure::Failure,
    output::Form,
    roles::{
        database::{DatabaseArgs, StandbyArgs, failure, no_database, stored},
        offline_log::position,
    },
};
use clap::Args;
use holdfast_log::cluster::postgres::{self, SCHEMA_VERSION, Target};
use holdfast_server::cluster::copy_log;
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub struct CopyArgs {
    /// The data directory of a server
    #[arg(long, env = "HOLDFAST_DATA_DIR", default_value = ".holdfast", value_name = "DIR")]
    data_dir: PathBuf,
    /// The URL of a PostgreSQL database, or `embedded`
    #[arg(long, value_name = "URL")]
    to: String,
    /// A file with the password of that database, read for each connection
    #[arg(long, value_name = "FILE")]
    log_password_file: Option<PathBuf>,
    #[command(flatten)]
    standby: StandbyArgs,
}

#[derive(Debug, Args)]
pub struct MigrateArgs {
    /// The data directory of a server, whose database is used without --log
    #[arg(long, env = "HOLDFAST_DATA_DIR", default_value = ".holdfast", value_name = "DIR")]
    data_dir: PathBuf,
    #[command(flatten)]
    database: DatabaseArgs,
    /// Give this role the rights that servers need, and no others
    #[arg(long, value_name = "ROLE")]
    grant: Option<String>,
}

/// `holdfast log copy`
pub async fn copy(args: CopyArgs, form: Form) -> Result<(), Failure> {
    let CopyArgs { data_dir, to, log_password_file, standby } = args;
    crate::prerelease_data::check(&data_dir)?;
    let to = match &*to {
        "embedded" => None,
        _ => DatabaseArgs { log: Some(to), log_password_file }.target(stored(&data_dir)?.postgres)?,
    };
    let to = standby.apply(to)?;
    let name = to.as_ref().map_or("embedded".to_owned(), Target::to_string);
    let (end, waiting) = copy_log(&data_dir, to).await.map_err(failure)?;
    form.result(&json!({ "log": name, "end": position_json(&end), "waiting": waiting }), || {
        format!("the log of this server is {name}\nit ends at {}, chain {}", position(&end), hex(&end))
    });
    form.note(&match &waiting[..] {
        [] => "when this is done on every server, start them".to_owned(),
        names => format!("no server can write until the same is done on: {}", names.join(", ")),
    });
    Ok(())
}

/// `holdfast log migrate`
pub async fn migrate(args: MigrateArgs, form: Form) -> Result<(), Failure> {
    crate::prerelease_data::check(&args.data_dir)?;
    let stored = if args.database.log.is_some() { None } else { stored(&args.data_dir)?.postgres };
    let target = args.database.target(stored)?.ok_or_else(no_database)?;
    let before = postgres::migrate(&target, args.grant.as_deref()).await.map_err(failure)?;
    form.result(&json!({ "before": before, "version": SCHEMA_VERSION }), || {
        let how = if before == SCHEMA_VERSION { ", as before" } else { "" };
        format!("the schema of {target} has version {SCHEMA_VERSION}{how}")
    });
    Ok(())
}
