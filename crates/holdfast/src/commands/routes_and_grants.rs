//! `holdfast routes`: routes, and grants of host names to other environments.

use super::write_progress;
use crate::{args::declarations::Uses, context::Context, failure::Failure};
use clap::Subcommand;
use holdfast_api::{RouteGrant, RouteGrantWithdrawal, routes};
use holdfast_types::{HostPattern, ParseError, PathPrefix, manifest::EnvLabel};

#[derive(Debug, Subcommand)]
pub enum RoutesVerb {
    /// List the routes of the org
    #[command(add = Uses::READ | Uses::ORG)]
    List,
    /// List the grants that this environment has given
    #[command(add = Uses::READ | Uses::ENV)]
    Grants,
    /// Let another environment route a host name that this one owns, a wildcard over it, or a name below its wildcard
    #[command(add = Uses::WRITE | Uses::ENV)]
    Grant {
        /// The host as the other environment's route has it; with a path, only that path and those below it
        #[arg(value_name = "HOST[/PATH]", value_parser = route_of)]
        route: (HostPattern, PathPrefix),
        /// The other environment, which need not exist yet
        #[arg(long, value_name = "APP/ENV")]
        to: EnvLabel,
    },
    /// Withdraw the grants for a host, and remove the other environment's routes that needed them
    #[command(add = Uses::WRITE | Uses::ENV)]
    Withdraw {
        /// The host of the grants, without a path
        host: HostPattern,
        /// The other environment
        #[arg(long, value_name = "APP/ENV")]
        from: EnvLabel,
    },
}

fn route_of(text: &str) -> Result<(HostPattern, PathPrefix), ParseError> {
    let (host, path) = text.find('/').map_or((text, "/"), |index| text.split_at(index));
    Ok((host.parse()?, path.parse()?))
}

/// Runs `routes`.
pub async fn run(context: &Context, verb: Option<RoutesVerb>) -> Result<(), Failure> {
    let done = match verb.unwrap_or(RoutesVerb::List) {
        RoutesVerb::List => return context.list(routes::ROUTES, &[&context.org]).await,
        RoutesVerb::Grants => {
            let owner = context.environment()?;
            return context.list(routes::ROUTE_GRANTS, &owner.names()).await;
        }
        RoutesVerb::Grant { route: (host, path), to: EnvLabel { app, env } } => {
            let owner = context.environment()?;
            let request = RouteGrant { host, path, app, env };
            context.write(routes::ROUTE_GRANT, &owner.names(), &request).await?
        }
        RoutesVerb::Withdraw { host, from: EnvLabel { app, env } } => {
            let owner = context.environment()?;
            let request = RouteGrantWithdrawal { host, app, env };
            context.write(routes::ROUTE_GRANT_WITHDRAW, &owner.names(), &request).await?
        }
    };
    write_progress::print_receipt(context, done).await
}
