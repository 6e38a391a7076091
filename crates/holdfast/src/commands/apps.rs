//! `apps`

use super::{
    confirm::{self, Action},
    delete::{DeleteArgs, PurgeArgs},
};
use crate::{args::declarations::Uses, context::Context, failure::Failure, output};
use clap::Subcommand;
use holdfast_api::routes;
use holdfast_types::Name;

#[derive(Debug, Subcommand)]
pub enum AppsVerb {
    /// List the apps of the org
    #[command(add = Uses::READ | Uses::ORG)]
    List,
    /// Show an app
    #[command(add = Uses::READ | Uses::ORG)]
    Show {
        /// The app
        name: Name,
    },
    /// Delete an app with its environments, instances, routes and volumes
    ///
    /// For 48 hours, `holdfast undelete` can bring it back. Backups stay.
    #[command(add = Uses::WRITE | Uses::ORG)]
    Delete {
        #[command(flatten)]
        args: DeleteArgs,
        #[command(flatten)]
        purge: PurgeArgs,
    },
}

pub async fn run(context: &Context, verb: Option<AppsVerb>) -> Result<(), Failure> {
    let org = &context.org;
    match verb.unwrap_or(AppsVerb::List) {
        AppsVerb::List => context.list(routes::APPS, &[org]).await,
        AppsVerb::Show { name } => {
            let app = context.read(routes::APP, &[org, &name]).await?;
            let now = context.client.time();
            context.form.print(&app, || output::table_of(std::slice::from_ref(&app), now));
            Ok(())
        }
        AppsVerb::Delete { args: DeleteArgs { name, why }, purge } => {
            let command = format!("apps delete {name}{} --org {org}", purge.flag());
            let path = routes::APP_DELETE.filled(&[org, &name]);
            let action = Action::for_request(&command, path, &why.reason).named(&name);
            confirm::run(context, purge.add_to(action), why.confirm).await
        }
    }
}
