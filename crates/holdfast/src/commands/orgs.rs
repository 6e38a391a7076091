//! `orgs`

use super::write_progress;
use crate::{args::declarations::Uses, context::Context, failure::Failure};
use clap::Subcommand;
use holdfast_api::{OrgRequest, routes};
use holdfast_types::Name;

#[derive(Debug, Subcommand)]
pub enum OrgsVerb {
    /// List orgs
    #[command(add = Uses::READ)]
    List,
    /// Create an org; you get the role on it that you have on the cluster
    #[command(add = Uses::WRITE)]
    Create {
        /// The name of the new org
        name: Name,
    },
}

/// Lists or creates orgs.
pub async fn run(context: &Context, verb: Option<OrgsVerb>) -> Result<(), Failure> {
    let Some(OrgsVerb::Create { name }) = verb else { return context.list(routes::ORGS, &[]).await };
    let done = context.write(routes::ORG_CREATE, &[], &OrgRequest { name: name.clone() }).await?;
    write_progress::print_receipt(context, done).await?;
    context.form.note(&format!("next: holdfast users create NAME --role owner --org {name}"));
    Ok(())
}
