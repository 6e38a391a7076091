//! `db promote`

use super::DatabaseArg;
use crate::{
    commands::{
        confirm::{self, Action, OptionalReasonArgs},
        volumes::Target,
    },
    context::Context,
    failure::Failure,
};
use clap::Args;
use holdfast_api::routes;

#[derive(Debug, Args)]
pub struct PromoteArgs {
    #[command(flatten)]
    database: DatabaseArg,
    #[command(flatten)]
    why: OptionalReasonArgs,
}

pub(super) async fn run(context: &Context, args: PromoteArgs) -> Result<(), Failure> {
    let (name, primary) = args.database.find(context).await?;
    let env = context.environment()?;
    let database = Target::in_env(context, env.clone(), name.to_string());

    let command = format!("db promote {name}{}", env.flags());
    let path = routes::DATABASE_PROMOTE.filled(&database.path());
    let action = Action::for_request(&command, path, &args.why.reason).named(&name);
    let Some(event) = confirm::act(context, action, args.why.confirm).await? else { return Ok(()) };
    if !context.wait {
        return Ok(());
    }

    let node = database.wait_promoted(event, primary.id).await?;
    database.wait_answering(event).await?;
    context.form.note(&format!("✓ The database {name} serves on {node}."));

    let standby = primary.database.and_then(|database| database.standby);
    if standby.is_some_and(|standby| standby.mode.is_some()) {
        context.form.note("It is not protected until it has a new standby: see holdfast db");
    }
    Ok(())
}
