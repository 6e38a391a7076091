//! `volumes restore`

use super::{Target, VolumeArg};
use crate::{
    commands::confirm::{self, OptionalReasonArgs, quoted},
    context::Context,
    failure::Failure,
};
use clap::Args;
use holdfast_api::{VolumeRestoreRequest, routes};
use holdfast_types::ByteSize;
use serde_json::json;

#[derive(Debug, Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    volume: VolumeArg,
    /// Restore this snapshot
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["backup", "repository"])]
    snapshot: Option<u32>,
    /// Restore this backup, or `latest` [default: the last proven one; of a database or a lost or damaged volume, its newest undamaged data]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Restore from a repository that this cluster has no record of
    #[arg(long, value_name = "URL")]
    repository: Option<String>,
    /// Accept a backup that another cluster has made
    #[arg(long, requires = "repository")]
    foreign: bool,
    /// The node of the new volume [default: that of the old one]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// The size of the new volume. It is needed if no volume has this name yet
    #[arg(long)]
    size: Option<ByteSize>,
    #[command(flatten)]
    why: OptionalReasonArgs,
}

/// Has a restore confirmed, and waits until the new volume is filled.
pub(super) async fn run(context: &Context, args: RestoreArgs) -> Result<(), Failure> {
    let RestoreArgs { volume, snapshot, backup, repository, foreign, to, size, why } = args;
    let target = Target::typed(context, volume.name).await?;
    let number = snapshot.map(|number| number.to_string());
    let size_text = size.map(|size| size.to_string());
    let options = [
        ("snapshot", &number),
        ("backup", &backup),
        ("repository", &repository),
        ("to", &to),
        ("size", &size_text),
    ];
    let given =
        options.iter().filter_map(|(name, value)| Some(format!(" --{name} {}", quoted(value.as_ref()?))));
    let flags: String = given.chain(foreign.then(|| " --foreign".to_owned())).collect();
    let mut action = target.action("restore", &flags, routes::VOLUME_RESTORE, &why);
    let reason = why.reason;
    let acknowledge = Vec::new();
    action.body = json!(VolumeRestoreRequest {
        at: None,
        snapshot,
        backup,
        replay_wal: false,
        repository,
        foreign,
        to,
        size,
        reason,
        acknowledge
    });
    let done = confirm::act(context, action, why.confirm).await?;
    let Some(event) = done.filter(|_| context.wait) else { return Ok(()) };
    // An id may be that of a fenced or deleted volume.
    let named = Target::new(context, target.until(event, |row| Some(row.name)).await?)?;
    named.wait_replaced(event).await?;
    let wait = context.advice(&named.env.wait_converged());
    context.form.note(&format!("A process that uses it may still be starting. To wait for it, run: {wait}"));
    Ok(())
}
