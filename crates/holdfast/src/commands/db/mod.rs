//! `db`: the databases of an environment

mod export;
mod import;
mod login;
mod promote;
mod restore;
pub mod upgrade;

use super::exec;
use crate::{
    args::declarations::{GlobalFlag, Uses},
    context::Context,
    failure::Failure,
    output,
};
use clap::{Args, Subcommand};
use holdfast_api::{Code, VolumeRow, VolumeState, VolumesQuery, routes};
use holdfast_types::Name;

/// The instance names a role that acts as `app`, and that may use the reserved connections. One of version 1.0 has none.
const APP_PSQL: &str = r#"exec psql --username="${HOLDFAST_PG_SHELL_ROLE:-app}" "$@""#;
/// The app can read the statements of other sessions, and those of a superuser may hold passwords.
const SUPERUSER_PSQL: &str = r#"PGOPTIONS='-c track_activities=off -c pg_stat_statements.track=none' exec psql --username=postgres "$@""#;

#[derive(Debug, Subcommand)]
pub enum DbVerb {
    /// Show each database, and the times that it can be restored to
    #[command(add = Uses::READ | Uses::ENV)]
    List,
    /// Open psql in a database, as the app's role
    #[command(add = Uses::CONNECTION | GlobalFlag::Json | Uses::ENV)]
    Shell {
        #[command(flatten)]
        database: DatabaseArg,
        /// Connect as the superuser
        #[arg(long)]
        superuser: bool,
        /// Run these statements and exit
        #[arg(long, short, value_name = "SQL")]
        command: Option<String>,
        /// More arguments for psql
        #[arg(last = true, value_name = "ARG")]
        arguments: Vec<String>,
    },
    /// Print the URL that the app connects with, including its password
    #[command(add = Uses::SERVER | Uses::ENV)]
    Url {
        #[command(flatten)]
        database: DatabaseArg,
        /// Print it in the form of Java's JDBC driver
        #[arg(long)]
        jdbc: bool,
    },
    /// Write a dump of a database
    #[command(add = Uses::CONNECTION | GlobalFlag::Json | Uses::ENV)]
    Export(export::ExportArgs),
    /// Replace the content of a database by a dump
    ///
    /// If the import fails, the database stays as it was.
    #[command(add = Uses::CONNECTION | GlobalFlag::Json | Uses::ENV)]
    Import(import::ImportArgs),
    /// Give the app a new password, without a failed request
    #[command(add = Uses::SERVER | Uses::ENV)]
    RotatePassword(DatabaseArg),
    /// Make the standby of a database its primary
    ///
    /// It is refused unless the standby has every acknowledged commit. A primary that serves hands over first.
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Promote(promote::PromoteArgs),
    /// Restore a database to an earlier time, as a copy or in its place
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Restore(restore::RestoreArgs),
    /// Upgrade a database to a higher major version of PostgreSQL
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Upgrade(upgrade::UpgradeArgs),
}

#[derive(Debug, Args)]
pub struct DatabaseArg {
    /// The database [default: the only one]
    #[arg(value_name = "DATABASE")]
    name: Option<Name>,
}

/// Runs `db`.
pub async fn run(context: &Context, verb: Option<DbVerb>) -> Result<(), Failure> {
    match verb.unwrap_or(DbVerb::List) {
        DbVerb::List => list(context).await,
        DbVerb::Shell { database, superuser, command, arguments } => {
            let (name, _) = database.find(context).await?;
            let start = if superuser { SUPERUSER_PSQL } else { APP_PSQL };
            let mut psql =
                ["/bin/sh", "-c", start, "psql", "--set=ON_ERROR_STOP=1"].map(String::from).to_vec();
            psql.extend(arguments);
            psql.extend(command.map(|sql| format!("--command={sql}")));
            exec::in_process(context, name, psql).await
        }
        DbVerb::Url { database, jdbc } => {
            let form = if jdbc { login::UrlForm::Jdbc } else { login::UrlForm::Libpq };
            let (name, _) = database.find(context).await?;
            login::url(context, &name, form).await
        }
        DbVerb::Export(args) => export::run(context, args).await,
        DbVerb::Import(args) => import::run(context, args).await,
        DbVerb::RotatePassword(database) => {
            let (name, _) = database.find(context).await?;
            login::rotate(context, &name).await
        }
        DbVerb::Promote(args) => promote::run(context, args).await,
        DbVerb::Restore(args) => restore::run(context, args).await,
        DbVerb::Upgrade(args) => upgrade::run(context, args).await,
    }
}

/// The volumes of an app's databases in the present environment. An old copy, a standby, or a restore under way is not
/// among them.
async fn databases(context: &Context, app: Name) -> Result<Vec<VolumeRow>, Failure> {
    let query = VolumesQuery { app: Some(app), env: Some(context.env.clone()), ..VolumesQuery::default() };
    let mut rows = context.rows_with(routes::VOLUMES, &[&context.org], &query).await?;
    rows.retain(|row| {
        row.database.is_some()
            && !matches!(row.state, VolumeState::Fenced | VolumeState::Deleting | VolumeState::Standby)
    });
    let pending: Vec<_> = rows.iter().filter_map(|row| row.replaced_by).collect();
    rows.retain(|row| !pending.contains(&row.id));
    Ok(rows)
}

const HOW_TO_ADD: &str = "add [databases.db] with engine = \"postgres\" and version = 18 to holdfast.toml";

impl DatabaseArg {
    /// Returns the name and the volume of the database that the user has named. Without a name, the environment must
    /// have only one database, or only one that is attached.
    async fn find(&self, context: &Context) -> Result<(Name, VolumeRow), Failure> {
        let env = context.environment()?;
        let all = databases(context, env.app.clone()).await?;
        if all.is_empty() {
            // The list is also empty if the user may not see the environment. In that case this read fails and says so.
            context.read(routes::ENV, &env.names()).await?;
        }

        let candidates: Vec<&VolumeRow> = match &self.name {
            Some(name) => all.iter().filter(|row| row.name == name.as_str()).collect(),
            None if all.len() == 1 => all.iter().collect(),
            None => all.iter().filter(|row| row.state != VolumeState::Detached).collect(),
        };
        if let [row] = candidates[..]
            && let Ok(name) = row.name.parse()
        {
            return Ok((name, row.clone()));
        }

        // No single database matches, so explain why.
        if all.is_empty() {
            return Err(Failure::new(Code::NotFound, format!("{env} has no database"), HOW_TO_ADD));
        }
        let names: Vec<&str> = all.iter().map(|row| row.name.as_str()).collect();
        let hint = format!("name one of: {}", names.join(", "));
        match &self.name {
            Some(name) => Err(Failure::new(Code::NotFound, format!("{env} has no database {name}"), hint)),
            None => Err(Failure::usage(format!("{env} has several databases"), hint)),
        }
    }
}

async fn list(context: &Context) -> Result<(), Failure> {
    let env = context.environment()?;
    let rows = databases(context, env.app.clone()).await?;
    context.form.print(&serde_json::json!({ "rows": rows }), || {
        if rows.is_empty() {
            output::line(&format!("{env} has no database. To get one, {HOW_TO_ADD}."));
        }
        for row in &rows {
            let unused = if row.state == VolumeState::Detached {
                " (no release uses it; its data is kept, and you can use it again by declaring it in holdfast.toml)"
            } else {
                ""
            };
            output::line(&format!("{} of {env}{unused}", row.name));
            for (label, text) in row.database_facts(context.client.time()) {
                output::line(&format!("  {:<11}{text}", label.to_lowercase()));
            }
            for problem in &row.problems {
                output::line(&format!("  problem    {}", problem.what));
                output::line(&format!("  next       {}", context.advice(&problem.hint)));
            }
        }
    });
    Ok(())
}

/// The failure of a program in a database's instance, which has printed why.
fn failed(what: impl Into<String>) -> Failure {
    Failure::new(
        Code::VolumeFailed,
        what,
        "correct the cause that is printed above, and run the command again",
    )
}
