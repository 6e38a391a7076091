//! `vars`: variables that are no secrets. They are stored and rolled out together with the secrets of their environment.

use super::secrets::{self, ProcessArgs, SecretArgument};
use crate::{args::declarations::Uses, context::Context, failure::Failure, output};
use clap::Subcommand;
use holdfast_api::{SecretText, SecretsRequest, VariableOptions, routes, shell::quoted};
use holdfast_types::{SecretKey, passwords::has_password};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

#[derive(Debug, Subcommand)]
pub enum VarsVerb {
    /// List the variables that were set with this command or as secrets, and the processes that get them
    #[command(add = Uses::READ | Uses::ENV)]
    List,
    /// Set variables, and replace the instances that get them; they override the manifest
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Set {
        /// The variables, as in LOG_LEVEL=debug. Everyone who may read the environment sees their values
        #[arg(value_name = "NAME=VALUE", required_unless_present = "from")]
        pairs: Vec<SecretArgument>,
        /// Read variables from a file with a NAME='value' per line, or from standard input for -. It must have no password
        #[arg(long, value_name = "FILE", conflicts_with = "pairs")]
        from: Option<PathBuf>,
        #[command(flatten)]
        processes: ProcessArgs,
    },
    /// Remove variables; the values of the manifest apply again
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Unset {
        /// The names of the variables
        #[arg(required = true, value_name = "NAME")]
        names: Vec<SecretKey>,
    },
}

/// Lists, sets or removes the environment variables of an app. They are stored with its secrets, but marked as plain.
pub async fn run(context: &Context, verb: Option<VarsVerb>) -> Result<(), Failure> {
    let env = context.environment()?;
    match verb.unwrap_or(VarsVerb::List) {
        VarsVerb::List => {
            let status = context.read(routes::SECRETS, &env.names()).await?;
            let variables = &status.variables;
            context.form.print(variables, || output::table_of(variables, context.client.time()));
            Ok(())
        }
        VarsVerb::Set { pairs, from, processes } => {
            let values = match from {
                Some(path) => values_in(&path)?,
                None => values_of(pairs)?,
            };
            let options = VariableOptions {
                plain: true,
                processes: processes.process.into_iter().collect(),
                build_only: false,
            };
            secrets::set(context, &env, values, options).await
        }
        VarsVerb::Unset { names } => {
            let request = SecretsRequest { unset: names.into_iter().collect(), ..SecretsRequest::default() };
            secrets::change(context, &env, request).await
        }
    }
}

/// The variables of a file that has no password. Nobody reads every line of such a file before importing it.
fn values_in(path: &Path) -> Result<BTreeMap<SecretKey, SecretText>, Failure> {
    let values = secrets::read_dotenv(path)?;
    let passwords = values.iter().filter(|(name, value)| has_password(name.as_str(), value.reveal()));
    let names: Vec<&str> = passwords.map(|(name, _)| name.as_str()).collect();
    if names.is_empty() {
        return Ok(values);
    }

    Err(Failure::usage(
        format!("viewers see variables, and this file has passwords: {}; nothing was sent", names.join(", ")),
        format!("holdfast secrets set --from {}", quoted(&path.to_string_lossy())),
    ))
}

fn values_of(pairs: Vec<SecretArgument>) -> Result<BTreeMap<SecretKey, SecretText>, Failure> {
    let values = pairs.into_iter().map(|pair| Some((pair.name?, SecretText::new(pair.value?))));
    values.collect::<Option<BTreeMap<_, _>>>().ok_or_else(|| {
        Failure::usage(
            "expected NAME=VALUE, with a name of letters, digits and underscores",
            "holdfast vars set LOG_LEVEL=debug",
        )
    })
}
