//! `undelete`

use super::{
    confirm::{self, Action, OptionalReasonArgs, quoted},
    deploy_result, write_progress,
};
use crate::{
    args::{Global, declarations::Enables},
    context::{Context, EnvironmentName},
    failure::Failure,
    output,
};
use clap::Args;
use holdfast_api::{DeletedRow, Receipt, UndeleteRequest, routes};
use holdfast_types::{DeployId, Name};

#[derive(Debug, Args)]
pub struct UndeleteArgs {
    /// APP, APP/ENV, APP/ENV/VOLUME, or an id from the list [default: list what can be brought back]
    #[arg(value_name = "NAME")]
    target: Option<String>,
    /// Bring the environment or the volume back under this name, beside the one that has its name now
    #[arg(long = "as", value_name = "NAME", requires = "target")]
    name: Option<Name>,
    /// Leave out the routes whose host names or ports another environment has taken
    #[arg(long, requires = "target")]
    skip_taken_routes: bool,
    /// Do not bring it back, but remove it for good and free its disk space; needs an owner or a fresh login
    #[arg(long, requires = "target", conflicts_with_all = ["name", "skip_taken_routes"])]
    #[arg(add = Enables::Confirmation)]
    purge: bool,
    #[command(flatten)]
    why: OptionalReasonArgs,
}

/// A deploy that an undelete has started.
struct StartedDeploy {
    env: EnvironmentName,
    id: DeployId,
}

/// Runs `holdfast undelete`. Without a target, lists what was deleted. With a target, restores it and waits for its
/// deploys, or removes it for good if `--purge` is given.
pub async fn run(context: &Context, global: &Global, args: UndeleteArgs) -> Result<(), Failure> {
    let org = &context.org;
    let mut rows = context.rows(routes::DELETED, &[org]).await?;
    let Some(target) = &args.target else {
        rows.retain(|row| global.app.as_ref().is_none_or(|app| *app == row.app));
        output::rows(context.form, &rows, context.client.time());
        if !rows.is_empty() {
            context.form.note("To bring one back: holdfast undelete NAME");
        }
        return Ok(());
    };
    let target = full_name(context, &rows, target);

    if args.purge {
        let command = format!("undelete {} --purge --org {org}", quoted(&target));
        let path = routes::PURGE.filled(&[org]);
        let mut action = Action::for_request(&command, path, &args.why.reason).named(&target);
        action.body["target"] = target.into();
        return confirm::run(context, action, args.why.confirm).await;
    }

    let request = UndeleteRequest { target, name: args.name, skip_taken_routes: args.skip_taken_routes };
    let done = context.write(routes::UNDELETE, &[org], &request).await?;

    // A restored app starts a deploy for each of its environments. The receipt names one of these deploys.
    let deploys = started_deploys(org, &rows, &request, &done.receipt);
    let id_in_receipt = done.receipt.result.deploy;
    let Some(first) = deploys.iter().find(|deploy| Some(deploy.id) == id_in_receipt) else {
        return write_progress::finish(context, None, done).await;
    };

    let summary = output::sentence(done.receipt.result.summary.as_deref().unwrap_or_default());
    context.form.note(&summary);
    let receipt = done.receipt.clone();
    write_progress::finish(context, Some(&first.env), done).await?;

    if context.wait {
        for other in deploys.iter().filter(|deploy| deploy.id != first.id) {
            wait_for(context, other, &receipt).await?;
        }
    }
    Ok(())
}

/// The whole name of a deleted environment or volume of the selected app, if the user has typed only its last part.
fn full_name(context: &Context, rows: &[DeletedRow], target: &str) -> String {
    let Ok(selected) = context.environment() else { return target.to_owned() };
    if rows.iter().any(|row| row.app.as_str() == target) {
        return target.to_owned();
    }

    let as_volume = format!("{}/{}/{target}", selected.app, selected.env);
    let as_env = format!("{}/{target}", selected.app);
    for label in [as_volume, as_env] {
        if rows.iter().any(|row| row.label() == label) {
            return label;
        }
    }
    target.to_owned()
}

/// The deploys in a receipt. Each follows the event that brings its environment back.
fn started_deploys(
    org: &Name,
    rows: &[DeletedRow],
    request: &UndeleteRequest,
    receipt: &Receipt,
) -> Vec<StartedDeploy> {
    let mut deploys = Vec::new();
    let mut current = None;
    for event in &receipt.events {
        if let Some(row) = rows.iter().find(|row| row.id == event.subject) {
            current = Some(row);
        }

        let (Some(row), Ok(id)) = (current, event.subject.parse()) else { continue };
        let name = request.name.as_ref().unwrap_or(&row.env);
        let env = EnvironmentName { org: org.clone(), app: row.app.clone(), env: name.clone() };
        deploys.push(StartedDeploy { env, id });
    }
    deploys
}

async fn wait_for(context: &Context, deploy: &StartedDeploy, receipt: &Receipt) -> Result<(), Failure> {
    let StartedDeploy { env, id } = deploy;
    let ended = write_progress::deploy_to_end(context, env, *id, receipt.event).await;
    let row = ended.map_err(|ended| ended.into_write_failure(receipt, &env.wait_deploy(*id)))?;
    if let Some(failure) = deploy_result::failure(context, env, &row).await {
        return Err(failure);
    }

    context.form.note(&format!("✓ {env} is back too"));
    Ok(())
}
