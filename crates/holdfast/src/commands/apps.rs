//! `apps`

use super::delete::{self, DeleteArgs};
use crate::{context::Context, failure::Failure, output};
use clap::Subcommand;
use holdfast_api::routes;
use holdfast_types::Name;

#[derive(Debug, Subcommand)]
pub enum AppsVerb {
    /// List the apps of the org
    List,
    /// Show an app
    Show {
        /// The app
        name: Name,
    },
    /// Delete an app with its environments, instances, routes and volumes; backups stay
    Delete(DeleteArgs),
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
        AppsVerb::Delete(DeleteArgs { name, why }) => {
            let command = format!("apps delete {name} --org {org}");
            delete::run(context, &command, routes::APP_DELETE, &[org, &name], why).await
        }
    }
}
