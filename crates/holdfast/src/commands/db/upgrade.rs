//! `db upgrade`, which `apply` also offers for a higher `version`

use super::{DatabaseArg, databases};
use crate::{
    commands::{
        confirm::{self, Action, ConfirmArgs, OptionalReasonArgs, quoted},
        volumes::Target,
    },
    context::{Context, EnvironmentName},
    failure::Failure,
    images,
};
use clap::Args;
use holdfast_api::{DatabaseUpgradeRequest, routes};
use holdfast_types::{Name, manifest::Manifest};

#[derive(Debug, Args)]
pub struct UpgradeArgs {
    #[command(flatten)]
    database: DatabaseArg,
    /// The new major version, as in 18
    #[arg(long, value_name = "VERSION")]
    to: u32,
    /// The image with that version [default: the official one, if the database runs that now]
    #[arg(long, value_name = "REF")]
    image: Option<String>,
    #[command(flatten)]
    why: OptionalReasonArgs,
}

pub(super) async fn run(context: &Context, args: UpgradeArgs) -> Result<(), Failure> {
    let (name, _) = args.database.find(context).await?;
    let env = context.environment()?;
    let image = match &args.image {
        Some(image) => Some(images::send_typed(context, &env.app, image).await?),
        None => None,
    };
    let request =
        DatabaseUpgradeRequest { version: args.to, image, reason: args.why.reason, acknowledge: Vec::new() };
    if upgrade(context, &env, &name, request, args.why.confirm).await? {
        context.form.note(&format!("  Now write version = {} in holdfast.toml, and deploy that.", args.to));
    }
    Ok(())
}

/// Asks a person to upgrade each database that a manifest gives a higher version.
pub async fn offer(context: &Context, env: &EnvironmentName, manifest: &Manifest) -> Result<(), Failure> {
    let rows = databases(context, env.app.clone()).await?;
    for (name, wanted) in manifest.databases() {
        let present = rows.iter().find(|row| row.name == name.as_str()).and_then(|row| row.database.as_ref());
        if present.is_some_and(|present| present.version < wanted.version) {
            let image = manifest.processes[name].image.clone();
            let request = DatabaseUpgradeRequest {
                version: wanted.version,
                image,
                reason: String::new(),
                acknowledge: Vec::new(),
            };
            upgrade(context, env, name, request, ConfirmArgs::default()).await?;
        }
    }
    Ok(())
}

/// Returns whether the upgrade was seen to finish.
async fn upgrade(
    context: &Context,
    env: &EnvironmentName,
    name: &Name,
    request: DatabaseUpgradeRequest,
    args: ConfirmArgs,
) -> Result<bool, Failure> {
    let target = Target::in_env(context, env.clone(), name.to_string());
    let image = request.image.as_ref().map(|image| format!(" --image {}", quoted(image))).unwrap_or_default();
    let command = format!("db upgrade {name} --to {}{image}{}", request.version, env.flags());
    let path = routes::DATABASE_UPGRADE.filled(&target.path());
    let mut action = Action::for_request(&command, path, &request.reason).named(name);
    action.body = serde_json::json!(request);

    let Some(event) = confirm::act(context, action, args).await? else { return Ok(false) };
    if !context.wait {
        return Ok(false);
    }

    target.wait_replaced(event).await?;
    target.wait_answering(event).await?;
    context.form.note(&format!("✓ The database {name} runs PostgreSQL {}", request.version));
    Ok(true)
}
