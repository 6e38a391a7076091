//! `holdfast volumes`

pub mod backup_store;
pub(super) mod copy;
mod restore;
mod show;
mod snapshot_backup_verify;

use super::{
    confirm::{self, Action, OptionalReasonArgs, quoted},
    short_ids::IdArg,
    write_progress::{self, PollError},
};
use crate::{
    args::{OptionalVerb, declarations::Uses},
    context::{Context, EnvironmentName, WAIT_DEFAULT},
    failure::Failure,
    output::{self, Progress},
};
use clap::{Args, Subcommand};
use holdfast_api::{
    Code, VolumeAttachRequest, VolumeGrowRequest, VolumeRequest, VolumeRow, VolumeState, VolumesQuery,
    operation::Act, routes,
};
use holdfast_types::{ByteSize, EventId, Name, VolumeId, limits, volume::Task};
use std::fmt::Display;

#[derive(Debug, Subcommand)]
pub enum VolumesVerb {
    /// List the volumes of the org
    #[command(add = Uses::READ | Uses::ENV)]
    List {
        /// Also list deleted volumes, whose backups can still be restored
        #[arg(long, short)]
        all: bool,
    },
    /// Show a volume with its snapshots and backups
    #[command(add = Uses::READ | Uses::ENV)]
    Show(VolumeArg),
    /// Create an empty volume
    ///
    /// The app need not be deployed yet. You do not need this command for a volume in a manifest, because the first
    /// deploy creates that volume.
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Create {
        /// The name of the new volume
        name: Name,
        /// Its size, as in 10Gi
        #[arg(long)]
        size: ByteSize,
        /// Its node [default: one that has room]
        #[arg(long)]
        node: Option<String>,
    },
    /// Make a volume larger
    #[command(add = Uses::WRITE | Uses::ENV)]
    Grow {
        #[command(flatten)]
        volume: VolumeArg,
        /// The new size, as in 20Gi
        #[arg(long)]
        size: ByteSize,
    },
    /// Mount a volume in a process, with a deploy
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Attach {
        #[command(flatten)]
        volume: VolumeArg,
        /// The process
        #[arg(long, value_parser = crate::commands::process_name::parse)]
        process: Name,
        /// Where it is mounted
        #[arg(long)]
        path: String,
    },
    /// Give the data that an app has written outside of volumes a volume, with a restart
    ///
    /// `holdfast status` names such data. To undo it, detach the volume.
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Adopt {
        /// The process [default: all that have such data]
        #[arg(value_parser = crate::commands::process_name::parse)]
        process: Option<Name>,
    },
    /// Unmount a volume, with a deploy; its data is kept
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Detach(VolumeArg),
    /// Take a snapshot, which stays on the volume's node
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Snapshot {
        #[command(flatten)]
        volume: VolumeArg,
        /// Delete this snapshot instead
        #[arg(long, value_name = "NUMBER")]
        delete: Option<u32>,
    },
    /// Make a backup now
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Backup(VolumeArg),
    /// Test the newest backup by restoring it to a temporary copy
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Verify(VolumeArg),
    /// Replace a volume with a snapshot or a backup. The old copy is kept, but can no longer be written
    #[command(add = Uses::WRITE | Uses::ENV | Uses::WAIT)]
    Restore(Box<restore::RestoreArgs>),
    /// Copy files into a volume that is not in use
    #[command(add = Uses::SERVER | Uses::ENV)]
    CopyIn(copy::CopyIn),
    /// Copy files out of a volume as they are at one moment, or out of a snapshot or a backup
    #[command(add = Uses::READ | Uses::ENV)]
    CopyOut(copy::CopyOut),
    /// Delete a volume and its snapshots
    ///
    /// For 48 hours, `holdfast undelete` can bring it back. Its backups stay.
    #[command(add = Uses::WRITE | Uses::ENV)]
    Delete {
        #[command(flatten)]
        volume: VolumeArg,
        /// Delete the volume even if none of its backups has passed a test restore
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        purge: super::delete::PurgeArgs,
        #[command(flatten)]
        why: OptionalReasonArgs,
    },
    /// Let a container have a volume that a microVM has written; the host's kernel then mounts it
    #[command(add = Uses::WRITE | Uses::ENV)]
    Trust {
        #[command(flatten)]
        volume: VolumeArg,
        #[command(flatten)]
        why: OptionalReasonArgs,
    },
    /// Manage where volumes are backed up to
    #[command(add = Uses::READ | Uses::ORG)]
    Store(OptionalVerb<backup_store::StoreVerb>),
}

#[derive(Debug, Args)]
pub struct VolumeArg {
    /// The volume: NAME, NAME.REPLICA or an id
    #[arg(value_name = "VOLUME")]
    name: String,
}

impl VolumeArg {
    async fn resolve(self, context: &Context) -> Result<Target<'_>, Failure> {
        Target::typed(context, self.name).await
    }
}

/// Runs a subcommand of `volumes`.
pub async fn run(context: &Context, verb: Option<VolumesVerb>) -> Result<(), Failure> {
    match verb.unwrap_or(VolumesVerb::List { all: false }) {
        VolumesVerb::List { all } => {
            let app = context.typed.app.clone();
            let env = context.typed.env.clone();
            let query = VolumesQuery { app, env, deleted: all, ..VolumesQuery::default() };
            let rows = context.rows_with(routes::VOLUMES, &[&context.org], &query).await?;
            output::rows(context.form, &rows, context.client.time());
            Ok(())
        }
        VolumesVerb::Show(volume) => {
            let target = volume.resolve(context).await?;
            let row = context.read(routes::VOLUME, &target.path()).await?;
            context.form.print(&row, || show::print(context, &row));
            Ok(())
        }

        VolumesVerb::Create { name, size, node } => create(context, VolumeRequest { name, size, node }).await,
        VolumesVerb::Grow { volume, size } => {
            let target = volume.resolve(context).await?;
            let done =
                context.write(routes::VOLUME_GROW, &target.path(), &VolumeGrowRequest { size }).await?;
            write_progress::print_receipt(context, done).await
        }
        VolumesVerb::Attach { volume, process, path } => {
            let target = volume.resolve(context).await?;
            let request = VolumeAttachRequest { process, path };
            let done = context.write(routes::VOLUME_ATTACH, &target.path(), &request).await?;
            if !note_adoption(context, &done.receipt) {
                context
                    .form
                    .note("Add the volume to your manifest too, or the next apply detaches it again.");
            }
            write_progress::finish(context, Some(&target.env), done).await
        }
        VolumesVerb::Adopt { process } => {
            let env = context.environment()?;
            let done =
                context.write(routes::ADOPT, &env.names(), &holdfast_api::AdoptRequest { process }).await?;
            note_adoption(context, &done.receipt);
            write_progress::finish(context, Some(&env), done).await
        }
        VolumesVerb::Detach(volume) => {
            let target = volume.resolve(context).await?;
            let done = context.write(routes::VOLUME_DETACH, &target.path(), &()).await?;
            note_adoption(context, &done.receipt);
            write_progress::finish(context, Some(&target.env), done).await
        }

        VolumesVerb::Snapshot { volume, delete: None } => run_task(context, volume, Task::Snapshot).await,
        VolumesVerb::Snapshot { volume, delete: Some(number) } => {
            run_task(context, volume, Task::DeleteSnapshot(number)).await
        }
        VolumesVerb::Backup(volume) => run_task(context, volume, Task::Backup).await,
        VolumesVerb::Verify(volume) => run_task(context, volume, Task::Verify).await,
        VolumesVerb::Restore(args) => restore::run(context, *args).await,
        VolumesVerb::CopyIn(args) => copy::run_in(context, args).await,
        VolumesVerb::CopyOut(args) => copy::run_out(context, args).await,
        VolumesVerb::Store(OptionalVerb { verb }) => backup_store::run(context, verb).await,

        VolumesVerb::Delete { volume, force, purge, why } => {
            let target = volume.resolve(context).await?;
            let force_flag = if force { " --force" } else { "" };
            let flags = format!("{force_flag}{}", purge.flag());
            let mut action = target.action("delete", &flags, routes::VOLUME_DELETE, &why);
            action.body["force"] = force.into();
            confirm::run(context, purge.add_to(action), why.confirm).await
        }
        VolumesVerb::Trust { volume, why } => {
            let target = volume.resolve(context).await?;
            let flags = "";
            let action = target.action("trust", flags, routes::VOLUME_TRUST, &why);
            confirm::run(context, action, why.confirm).await
        }
    }
}

async fn run_task(context: &Context, volume: VolumeArg, task: Task) -> Result<(), Failure> {
    let target = volume.resolve(context).await?;
    snapshot_backup_verify::run(&target, task).await
}

async fn create(context: &Context, request: VolumeRequest) -> Result<(), Failure> {
    let target = Target::new(context, request.name.to_string())?;
    let done = context.write(routes::VOLUME_CREATE, &target.env.names(), &request).await?;
    let event = done.receipt.event;
    let wait = context.wait;
    write_progress::print_receipt(context, done).await?;
    if wait { target.wait_created(event).await } else { Ok(()) }
}

/// The volume that a command is about.
pub(super) struct Target<'a> {
    context: &'a Context,
    env: EnvironmentName,
    name: String,
}

impl<'a> Target<'a> {
    fn new(context: &'a Context, name: String) -> Result<Self, Failure> {
        Ok(Self { context, env: context.environment()?, name })
    }

    pub(super) fn in_env(context: &'a Context, env: EnvironmentName, name: String) -> Self {
        Self { context, env, name }
    }

    /// The volume that the user has named, also by a short id.
    async fn typed(context: &'a Context, name: String) -> Result<Self, Failure> {
        let Ok(id) = name.parse::<IdArg<VolumeId>>() else { return Self::new(context, name) };
        let known = async {
            let query = VolumesQuery { deleted: true, ..VolumesQuery::default() };
            let rows = context.rows_with(routes::VOLUMES, &[&context.org], &query).await?;
            Ok(rows.iter().map(|row| row.id).collect())
        };
        Self::new(context, id.resolve("holdfast volumes list --all", known).await?.to_string())
    }

    pub(super) fn path(&self) -> [&(dyn Display + Sync); 4] {
        [&self.env.org, &self.env.app, &self.env.env, &self.name]
    }

    fn words(&self, verb: &str) -> String {
        let EnvironmentName { org, app, env } = &self.env;
        format!("volumes {verb} {} --org {org} --app {app} --env {env}", quoted(&self.name))
    }

    /// The command line with this verb.
    fn command(&self, verb: &str) -> String {
        format!("holdfast {}", self.words(verb))
    }

    fn action<I>(&self, verb: &str, flags: &str, operation: Act<I>, why: &OptionalReasonArgs) -> Action {
        let command = format!("{}{flags}", self.words(verb));
        Action::for_request(&command, operation.filled(&self.path()), &why.reason)
            .named(output::id(&self.name))
    }

    /// Polls the volume until `finished` returns a result for it. Each read is at least as new as `event`.
    async fn poll_until<T>(
        &self,
        event: EventId,
        finished: impl Fn(VolumeRow) -> Option<T>,
    ) -> Result<T, Failure> {
        let deadline = self.context.deadline(WAIT_DEFAULT);
        let client = self.context.client.clone().at_least(event);
        let mut progress = Progress::new(self.context.form);
        let read_volume = async || client.read(routes::VOLUME, &self.path()).await;

        let why = loop {
            let row = match write_progress::retry_until(&read_volume, deadline, &mut progress).await {
                Ok(row) => row,
                Err(PollError::Failed(error)) => break error.to_string(),
                Err(PollError::NoAnswer) => break "no answer".to_owned(),
            };
            let activity = row.activity.clone().unwrap_or_else(|| row.state.to_string());
            if let Some(result) = finished(row) {
                return Ok(result);
            }

            if write_progress::is_out_of_time(deadline) {
                break activity;
            }
            progress.show(&activity);
            tokio::time::sleep(limits::WAIT_POLL.into()).await;
        };

        let what = format!("the work on the volume goes on; timed out waiting for it to finish: {why}");
        Err(failure_after_write(Code::StillGoing, what, self.command("show")))
    }

    /// Waits until the volume that replaces this one is filled. This one keeps the name until then.
    pub(super) async fn wait_replaced(&self, event: EventId) -> Result<(), Failure> {
        let new = self.poll_until(event, |row| Some(row.replaced_by.unwrap_or(row.id))).await?;
        Self::in_env(self.context, self.env.clone(), new.to_string()).wait_created(event).await
    }

    /// Waits until the attempt to promote the standby of the volume `primary` has ended. Returns the node of the new primary.
    pub(super) async fn wait_promoted(
        &self,
        event: EventId,
        primary: holdfast_types::VolumeId,
    ) -> Result<String, Failure> {
        let outcome = self.poll_until(event, |row| {
            if row.id != primary {
                return Some(Ok(row.node));
            }
            match row.database.and_then(|database| database.standby) {
                Some(standby) if standby.is_being_promoted => None,
                standby => Some(Err(standby.and_then(|standby| standby.last_abandonment))),
            }
        });

        outcome.await?.map_err(|why| {
            let why = why.map(|why| format!(", because {why}")).unwrap_or_default();
            let what =
                format!("the promotion was abandoned{why}. The primary stays, and nothing is tried again");
            failure_after_write(Code::VolumeFailed, what, format!("holdfast db{}", self.env.flags()))
        })
    }

    /// Waits until its database answers, unless that is stopped.
    pub(super) async fn wait_answering(&self, event: EventId) -> Result<(), Failure> {
        let status =
            self.context.client.read(routes::ENV, &self.env.names()).await.map_err(Failure::of_read)?;
        let is_wanted =
            status.processes.iter().any(|row| row.process.as_str() == self.name && row.desired > 0);
        if !is_wanted {
            return Ok(());
        }
        self.poll_until(event, |row| row.database?.size.map(drop)).await
    }

    /// The time up to which its restored database has every commit, if the server knows it.
    pub(super) async fn restored_to(
        &self,
        event: EventId,
    ) -> Result<Option<holdfast_types::Timestamp>, Failure> {
        self.poll_until(event, |row| Some(row.database.and_then(|database| database.restored_to))).await
    }

    /// Waits until its node has created or restored it.
    pub(super) async fn wait_created(&self, event: EventId) -> Result<(), Failure> {
        let row = self
            .poll_until(event, |row| match row.state {
                VolumeState::Creating | VolumeState::Restoring => None,
                _ => Some(row),
            })
            .await?;

        let has_failed =
            matches!(row.state, VolumeState::Failed | VolumeState::Damaged | VolumeState::NodeLost);
        if has_failed && let Some(problem) = row.problems.into_iter().next() {
            return Err(failure_after_write(Code::VolumeFailed, problem.what, problem.hint));
        }

        // A volume is in use from when an instance is planned for it, which is before the app runs.
        let state = if row.state == VolumeState::InUse { "ready".to_owned() } else { row.state.to_string() };
        let id = output::handle(row.id);
        self.context.form.note(&format!("The volume {} ({id}) is {state} on {}.", row.name, row.node));
        Ok(())
    }
}

/// Returns whether a write has made or undone an adoption. Prints its summary then, unless that is printed as its result.
fn note_adoption(context: &Context, receipt: &holdfast_api::Receipt) -> bool {
    let is_adoption = receipt.events.iter().any(|event| event.kind.starts_with("data."));
    if is_adoption && receipt.result.deploy.is_some() {
        context.form.note(&context.advice(receipt.result.summary.as_deref().unwrap_or_default()));
    }
    is_adoption
}

/// The failure of what an executed request has started.
fn failure_after_write(code: Code, what: String, next: String) -> Failure {
    holdfast_api::Problem::new(code, what)
        .with_outcome(holdfast_api::Outcome::Executed)
        .with_hint(next)
        .into()
}
