//! `envs` and `status`

use super::delete::{self, DeleteArgs};
use crate::{
    context::Context,
    failure::Failure,
    output::{self, ago},
};
use clap::Subcommand;
use holdfast_api::{EnvStatus, routes};

#[derive(Debug, Subcommand)]
pub enum EnvsVerb {
    /// List the environments of the app
    List,
    /// Delete an environment with its instances, routes and volumes; a preview without confirmation, and with its backups
    Delete(DeleteArgs),
}

pub async fn run(context: &Context, verb: Option<EnvsVerb>) -> Result<(), Failure> {
    let org = &context.org;
    let app = &context.app()?;
    match verb.unwrap_or(EnvsVerb::List) {
        EnvsVerb::List => context.list(routes::ENVS, &[org, app]).await,
        EnvsVerb::Delete(DeleteArgs { name, why }) => {
            let command = format!("envs delete {name} --app {app} --org {org}");
            delete::run(context, &command, routes::ENV_DELETE, &[org, app, &name], why).await
        }
    }
}

/// Shows the status of the environment or, if no app is selected, a row for each environment of the org.
pub async fn status(context: &Context) -> Result<(), Failure> {
    let Ok(env) = context.environment() else {
        context.list(routes::STATUS, &[&context.org]).await?;
        context.form.note("For the details of one: holdfast status --app APP --env ENV");
        return Ok(());
    };
    let status = context.read(routes::ENV, &env.names()).await?;
    context.form.print(&status, || print_status(context, &status));
    Ok(())
}

fn print_status(context: &Context, status: &EnvStatus) {
    let now = context.client.time();
    output::line(&format!("{}/{} in {}, as of event {}", status.app, status.env, status.org, status.event));
    if let Some(at) = status.expires {
        output::line(&format!("preview, expires {} (in {})", output::time(at), at.since(now).roughly()));
    }
    if let Some(release) = &status.release {
        let number = release.number;
        let main = &release.image;
        if release.images.is_empty() {
            output::line(&format!("release {number}  {}  {}", main.reference, main.digest));
        } else {
            output::line(&format!("release {number}"));
        }
        for (name, image) in &release.images {
            output::line(&format!("  {name}  {}  {}", image.reference, image.digest));
        }
    }
    if let Some(deploy) = &status.deploy {
        let since = ago(deploy.ended.unwrap_or(deploy.started), now);
        let reason = deploy.reason.as_deref().map_or(String::new(), |reason| format!(": {reason}"));
        output::line(&format!("deploy {}  {} {since} ago{reason}", deploy.id, deploy.state));
        if let Some(way_back) = &deploy.way_back {
            output::line(&format!("  to go back: {}", context.advice(way_back)));
        }
    }
    output::line("");
    output::table_of(&status.processes, now);
    if !status.routes.is_empty() {
        output::line("");
        output::table_of(&status.routes, now);
    }
    if !status.volumes.is_empty() {
        output::line("");
        output::table_of(&status.volumes, now);
    }
    output::line("");
    verdict_lines(context, status).iter().for_each(|line| output::line(line));
    if !status.notes.is_empty() {
        output::line("notes:");
        status.notes.iter().for_each(|note| output::line(&format!("  {}", context.advice(note))));
    }
}

/// The server's verdict, with its reasons and their next steps.
pub fn verdict_lines(context: &Context, status: &EnvStatus) -> Vec<String> {
    let mut lines = vec![status.verdict.summary.clone()];
    for (index, why) in status.why.iter().enumerate() {
        let next = status.verdict.lines.get(index).and_then(|line| line.next.as_ref());
        lines.push(format!("  {why}"));
        lines.extend(next.map(|next| format!("    next: {next}")));
    }
    lines.iter().map(|line| context.advice_about(Some(&status.app), line)).collect()
}
