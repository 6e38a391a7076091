//! `holdfast microvms`: where operators require microVMs.

use super::write_progress;
use crate::{args::declarations::Uses, context::Context, failure::Failure};
use clap::Subcommand;
use holdfast_api::{MicrovmsRequest, routes};
use holdfast_types::manifest::EnvLabel;

#[derive(Debug, Subcommand)]
pub enum MicrovmsVerb {
    /// List the requirements of the org, and the instances that do not meet them yet
    #[command(add = Uses::READ | Uses::ORG)]
    List,
    /// Run every new instance of the org, or with --app and --env of one environment, in a microVM
    ///
    /// Instances that run stay as they are until `holdfast restart` replaces them.
    #[command(add = Uses::WRITE | Uses::ENV)]
    Require {
        /// Accept nodes that emulate microVMs, which promises no isolation
        #[arg(long)]
        allow_emulation: bool,
    },
    /// Remove the requirement of the org, or with --app and --env of one environment
    #[command(add = Uses::WRITE | Uses::ENV)]
    Clear,
}

/// Runs `microvms`. Only typed flags select an environment: a variable or the folder's manifest must not turn the
/// requirement of an org into that of an environment.
pub async fn run(context: &Context, verb: Option<MicrovmsVerb>) -> Result<(), Failure> {
    let (required, allow_emulation) = match verb.unwrap_or(MicrovmsVerb::List) {
        MicrovmsVerb::List => return context.list(routes::MICROVMS, &[&context.org]).await,
        MicrovmsVerb::Require { allow_emulation } => (true, allow_emulation),
        MicrovmsVerb::Clear => (false, false),
    };
    let env = match (context.typed.app.clone(), context.typed.env.clone()) {
        (Some(app), Some(env)) => Some(EnvLabel { app, env }),
        (None, None) => None,
        _ => {
            let what =
                "an environment needs both --app and --env, and the whole org neither; nothing was done";
            return Err(Failure::usage(what, "holdfast help microvms"));
        }
    };
    let request = MicrovmsRequest { org: context.org.clone(), env, required, allow_emulation };
    let done = context.write(routes::MICROVMS_SET, &[], &request).await?;
    write_progress::print_receipt(context, done).await
}
