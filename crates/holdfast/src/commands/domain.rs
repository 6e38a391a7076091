//! `holdfast domain`: the domain below which HTTP routes without a host get their names.

use super::write_progress;
use crate::{args::declarations::Uses, context::Context, failure::Failure, output};
use clap::Subcommand;
use holdfast_api::{AppDomain, routes};
use holdfast_types::HostName;

#[derive(Debug, Subcommand)]
pub enum DomainVerb {
    /// Print the domain
    #[command(add = Uses::READ)]
    Show,
    /// Generate host names below this domain, from each app's next apply
    ///
    /// All names below it are then reserved, so choose one that has no others.
    #[command(add = Uses::WRITE)]
    Set {
        /// The domain, as in apps.example.com
        #[arg(value_parser = HostName::from_input)]
        name: HostName,
    },
    /// Generate host names below localhost again
    #[command(add = Uses::WRITE)]
    Unset,
}

/// Runs `domain`.
pub async fn run(context: &Context, verb: Option<DomainVerb>) -> Result<(), Failure> {
    let domain = match verb.unwrap_or(DomainVerb::Show) {
        DomainVerb::Show => {
            let current = context.read(routes::DOMAIN, &[]).await?;
            context.form.print(&current, || output::line(current.domain.as_str()));
            return Ok(());
        }
        DomainVerb::Set { name } => name,
        DomainVerb::Unset => HostName::localhost(),
    };
    let records = if domain.is_local() { "" } else { "; holdfast dns prints the records to set" };
    let done = context.write(routes::DOMAIN_SET, &[], &AppDomain { domain }).await?;
    write_progress::print_receipt(context, done).await?;
    context
        .form
        .note(&format!("Your apps keep their current names until their next holdfast apply{records}"));
    Ok(())
}
