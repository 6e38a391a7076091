//! `db restore`

use super::DatabaseArg;
use crate::{
    args::{declarations::Enables, time_spec::When},
    commands::{
        confirm::{self, Action, OptionalReasonArgs, quoted},
        volumes::Target,
        write_progress,
    },
    context::{Context, EnvironmentName},
    failure::Failure,
};
use clap::Args;
use holdfast_api::{Code, DatabaseRestoreRequest, VolumeRestoreRequest, VolumeRow, routes};
use holdfast_types::{Name, Timestamp};

#[derive(Debug, Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    database: DatabaseArg,
    /// The time, as in "2026-12-30 14:05:00", or how long ago, as in 10m. A time without an offset is in UTC [default: the
    /// last archived commit]
    #[arg(long, value_name = "TIME")]
    at: Option<When>,
    /// Restore to the moment before the migration of this release, or to the recovery point before it
    #[arg(long, value_name = "NUMBER", conflicts_with = "at")]
    before_release: Option<u32>,
    /// Begin with this base backup, also if it was found damaged, and replay all WAL after it
    #[arg(long, value_name = "ID", conflicts_with_all = ["at", "before_release"])]
    backup: Option<String>,
    /// The new environment that gets the copy [default: ENV-restored]
    #[arg(long, value_name = "ENV")]
    into: Option<Name>,
    /// Replace the app's database, instead of making a copy. The app loses all later writes
    #[arg(long, conflicts_with = "into")]
    #[arg(add = Enables::Confirmation)]
    in_place: bool,
    /// The node of the restored database [default: that of the old one]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    #[command(flatten)]
    why: OptionalReasonArgs,
}

/// Restores a database to an earlier time. By default this creates a copy in another environment. With `--in-place` it
/// replaces the database, after a confirmation.
pub(super) async fn run(context: &Context, args: RestoreArgs) -> Result<(), Failure> {
    let RestoreArgs { database, at, before_release, backup, into, in_place, to, why } = args;
    let (name, volume) = database.find(context).await?;
    let at = match (at, before_release) {
        (Some(when), _) => {
            let time = when.before(context.client.time());
            when.note_zone("--at", time);
            Some(time)
        }
        (None, Some(release)) => archived_time_before(&volume, release),
        (None, None) => None,
    };
    // Without archived WAL for that moment, the release's recovery point is restored.
    let before_release = if at.is_some() { None } else { before_release };
    let env = context.environment()?;
    let target = Target::in_env(context, env.clone(), name.to_string());

    if !in_place {
        let into = match into {
            Some(into) => into,
            None => default_copy_name(&env)?,
        };
        let request = DatabaseRestoreRequest { into, at, backup, before_release, to };
        return restore_as_copy(context, &target, &name, request).await;
    }

    // Rebuild the command line, which a script repeats with a token to confirm the restore.
    let mut command = format!("db restore {name} --in-place");
    if let Some(at) = at {
        command += &format!(" --at {at}");
    }
    if let Some(release) = before_release {
        command += &format!(" --before-release {release}");
    }
    if let Some(backup) = &backup {
        command += &format!(" --backup {}", quoted(backup));
    }
    if let Some(to) = &to {
        command += &format!(" --to {}", quoted(to));
    }
    command += &env.flags();

    let path = routes::VOLUME_RESTORE.filled(&target.path());
    let mut action = Action::for_request(&command, path, &why.reason).named(&name);
    // `--backup` names a base backup. All WAL that was archived after that backup is replayed too.
    let replay_wal = backup.is_some();
    let request = VolumeRestoreRequest {
        at,
        before_release,
        backup,
        replay_wal,
        to,
        reason: why.reason,
        ..Default::default()
    };
    action.body = serde_json::json!(request);

    let Some(event) = confirm::act(context, action, why.confirm).await? else { return Ok(()) };
    if !context.wait {
        return Ok(());
    }

    target.wait_replaced(event).await?;
    target.wait_answering(event).await?;
    let restored_to = target.restored_to(event).await?;
    let time = time_text(restored_to.or(at));
    context.form.note(&format!("✓ The database {name} is restored to {time}"));
    Ok(())
}

fn default_copy_name(env: &EnvironmentName) -> Result<Name, Failure> {
    let name = format!("{}-restored", env.env);
    name.parse().map_err(|_| Failure::usage("the name of the copy would be too long", "name one with --into"))
}

fn time_text(at: Option<Timestamp>) -> String {
    at.map_or("its last archived commit".to_owned(), |at| at.to_string())
}

/// The moment before the migration of a release, if the database is to be restored to it from its archived WAL.
fn archived_time_before(row: &VolumeRow, release: u32) -> Option<Timestamp> {
    let database = row.database.as_ref()?;
    let time = *database.restore_points.get(&release.to_string())?;
    let is_archived = database.restorable.iter().any(|range| (range.from..=range.to).contains(&time));

    // Without a recovery point to go by instead, the server says which times there are.
    let has_point = row
        .snapshots
        .iter()
        .any(|snapshot| snapshot.point.is_some() && snapshot.before_release == Some(release));
    let may_be_archived_soon = !database.restorable.is_empty() && !has_point;
    if is_archived || may_be_archived_soon { Some(time) } else { None }
}

/// Restores a database into a new environment, and waits until the copy accepts connections.
async fn restore_as_copy(
    context: &Context,
    source: &Target<'_>,
    name: &Name,
    request: DatabaseRestoreRequest,
) -> Result<(), Failure> {
    let done = context.write(routes::DATABASE_RESTORE, &source.path(), &request).await?;
    if !context.wait {
        return write_progress::print_receipt(context, done).await;
    }
    if let Some(summary) = &done.receipt.result.summary {
        context.form.note(&context.advice(summary));
    }

    let env = EnvironmentName { env: request.into, ..context.environment()? };
    let copy = Target::in_env(context, env.clone(), name.to_string());
    let delete_command = format!("holdfast envs delete {} --org {} --app {}", env.env, env.org, env.app);
    copy.wait_created(done.receipt.event).await.map_err(|failure| match failure.problem.code {
        Code::VolumeFailed => {
            failure.with_hint(format!("its host tries again until you delete the copy: {delete_command}"))
        }
        _ => failure,
    })?;
    copy.wait_answering(done.receipt.event).await?;

    let restored_to = copy.restored_to(done.receipt.event).await?;
    let time = time_text(restored_to.or(request.at));
    context.form.result(&done.receipt, || {
        format!("✓ {env} has a copy of {name} as of {time}. Your app's database is unchanged.")
    });
    context.form.note(&format!("  To look at it: holdfast db shell{}", env.flags()));
    context.form.note(&format!("  To delete it: {delete_command}"));
    Ok(())
}
