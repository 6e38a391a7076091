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
    /// Restore the volume's snapshot in the recovery point from before this release
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["snapshot", "backup", "repository"])]
    before_release: Option<u32>,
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

/// Restores a volume from a snapshot or a backup after a confirmation, and waits until the data is restored.
pub(super) async fn run(context: &Context, args: RestoreArgs) -> Result<(), Failure> {
    let flags = args.flags();
    let RestoreArgs { volume, snapshot, before_release, backup, repository, foreign, to, size, why } = args;
    let target = volume.resolve(context).await?;

    let mut action = target.action("restore", &flags, routes::VOLUME_RESTORE, &why);
    let request = VolumeRestoreRequest {
        at: None,
        snapshot,
        before_release,
        backup,
        replay_wal: false,
        repository,
        foreign,
        to,
        size,
        reason: why.reason,
        acknowledge: Vec::new(),
    };
    action.body = json!(request);

    let Some(event) = confirm::act(context, action, why.confirm).await? else { return Ok(()) };
    if !context.wait {
        return Ok(());
    }

    // The restore creates a new volume with the old name. `target` may hold an id, which keeps pointing at the old
    // volume. So read the volume once to learn its name, and then wait by that name.
    let name = target.poll_until(event, |row| Some(row.name)).await?;
    let by_name = Target::new(context, name)?;
    by_name.wait_replaced(event).await?;

    let wait_command = context.advice(&by_name.env.wait_converged());
    context
        .form
        .note(&format!("A process that uses it may still be starting. To wait for it, run: {wait_command}"));
    Ok(())
}

impl RestoreArgs {
    /// The options of this restore as they are typed, for the command that confirms it.
    fn flags(&self) -> String {
        let options = [
            ("snapshot", self.snapshot.map(|number| number.to_string())),
            ("before-release", self.before_release.map(|number| number.to_string())),
            ("backup", self.backup.clone()),
            ("repository", self.repository.clone()),
            ("to", self.to.clone()),
            ("size", self.size.map(|size| size.to_string())),
        ];

        let mut flags = String::new();
        for (name, value) in options {
            if let Some(value) = value {
                flags.push_str(&format!(" --{name} {}", quoted(&value)));
            }
        }
        if self.foreign {
            flags.push_str(" --foreign");
        }
        flags
    }
}
