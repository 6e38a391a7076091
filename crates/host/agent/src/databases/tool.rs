//! Runs PostgreSQL on the temporary copy of a volume, in an instance that has no network.

use super::{
    findings::{self, Integrity},
    instance::without_memory_settings,
    script_run::{ScriptRun, run_script},
    sequels::{self, ContinuedWal},
    wal_reader::{Target, WalError, WalReader},
};
use crate::{
    runtime::one_off::{OneOff, OneOffError},
    volume_jobs::{Archive, Failed, background, progress},
    volumes::{Volume, job_memory::Work},
};
use holdfast_agent_host::tenant::Tenant;
use holdfast_types::{
    database::{DatabaseServer, Replay, VOLUME_PATH, WalStart},
    manifest::Runtime,
    plan::InstanceSpec,
    volume::Mount,
};
use holdfast_volume_pool::Image;
use std::{os::fd::OwnedFd, path::PathBuf, sync::Arc};
use tokio_util::sync::CancellationToken;

/// The script of a database, with one image, on the [`Image::Aside`] of a volume.
#[derive(Clone, Copy)]
pub(super) struct Tool<'a> {
    pub(super) volume: &'a Arc<Volume>,
    /// The volume whose image and settings it runs with.
    pub(super) model_volume: &'a Volume,
    pub(super) cancel: &'a CancellationToken,
}

impl From<WalError> for Failed {
    fn from(error: WalError) -> Self {
        match error {
            WalError::Broken(end) => Self::Wal(end, error.to_string()),
            WalError::Store(_) | WalError::TooShort(_) => Self::Other(error.to_string()),
        }
    }
}

/// Works with the WAL after a base backup, in the background.
pub(super) async fn with_wal<T: Send + 'static>(
    archive: &Archive,
    base: WalStart,
    work: impl FnOnce(WalReader<'_>) -> Result<T, WalError> + Send + 'static,
) -> Result<T, Failed> {
    let sequels = archive.sequels.clone();
    let done = archive.repository.call(move |repository| {
        let mut store = ContinuedWal::new(repository, base.series);
        for (sequel, repository) in &sequels {
            store.continue_in(repository.opened(), sequel);
        }
        match WalReader::open(&store, base).and_then(work) {
            Err(WalError::Store(error)) => Err(error),
            done => Ok(done),
        }
    });
    Ok(done.await??)
}

impl Tool<'_> {
    /// Runs the database's script with `arguments` on a copy of the volume. `name` names this step in error messages.
    ///
    /// # Errors
    /// [`Failed::Content`] if PostgreSQL has found corruption in the copy, and [`Failed::Other`] for any other failure.
    pub(super) async fn run(
        self,
        name: &'static str,
        arguments: &[&str],
        stdin: Option<OwnedFd>,
    ) -> Result<(), Failed> {
        let Self { volume, model_volume, cancel } = self;
        let context = &volume.context;
        let aside = Image::Aside(volume.id);
        let server = model_volume.plan.borrow().database.clone().ok_or("the volume holds no database")?;
        let DatabaseServer { database, image, restricted_pull, memory, runtime } = *server;

        // Use a microVM if the database runs in one, a guest has written the copy, or the plan requires it.
        let is_guest = runtime == Runtime::Microvm
            || context.pool.is_marked(aside)
            || volume.plan.borrow().microvm.is_some();

        // The instance only idles, and the script is executed inside it.
        let tool = volume.tool(aside, name, &["sleep", "infinity"]);
        let spec = InstanceSpec {
            image,
            restricted_pull,
            memory,
            user: Some("postgres".to_owned()),
            database: Some(Box::new(database)),
            volumes: vec![Mount::new(volume.id, VOLUME_PATH)],
            microvm: if is_guest { tool.spec.microvm } else { None },
            ..tool.spec.clone()
        };

        let images = context.images.for_tenant(Tenant::of(&spec));
        let access = holdfast_agent_images::Access::of(&spec);
        let pull = images.ensure_as(&spec.image, access, context.secrets.login(tool.id, &spec));
        let pulled = cancel.run_until_cancelled(pull).await.ok_or("cancelled")?;
        let image = pulled.map_err(|error| error.to_string())?;

        let verify_timeout = volume.plan.borrow().backup.as_ref().and_then(|policy| policy.verify_timeout);
        let is_proof = arguments[0] == "prove";
        let limit = if is_proof { verify_timeout.unwrap_or(tool.limit) } else { tool.limit };

        // A microVM gets the copy as a disk image, and a container gets it mounted.
        let owned_volume = Arc::clone(volume);
        let data = background(move || -> Result<PathBuf, Failed> {
            let pool = &owned_volume.context.pool;
            grow_aside(&owned_volume)?;
            if is_guest {
                pool.give_to_guest(aside)?;
                Ok(pool.image_path(aside))
            } else {
                Ok(pool.mount(aside)?)
            }
        });
        let data = data.await?;
        let mut one_off = OneOff { spec, image, data, limit, ..tool };

        let work = if is_proof { Work::Proof } else { Work::Preparation };
        let run = match volume.reserve(&one_off.spec, work, cancel).await {
            Ok(reservation) => {
                // The database's memory settings may not fit into a smaller reservation.
                if reservation.memory() < memory {
                    without_memory_settings(&mut one_off.spec);
                }
                run_script(&context.one_offs, one_off, reservation, arguments, stdin, cancel).await
            }
            Err(error) => ScriptRun { findings: Default::default(), ended: Err(error) },
        };

        match judge(name, run) {
            Err(Failed::Other(why)) if is_proof => {
                Err(Failed::Other(format!("the proof is incomplete, and says nothing about damage: {why}")))
            }
            judged => judged,
        }
    }

    /// Runs the script's `restore` or `prove`, and feeds it the archived WAL, if any is to be replayed.
    pub(super) async fn replay(
        self,
        verb: &str,
        archive: &Archive,
        wal: Option<(WalStart, Target)>,
    ) -> Result<(), Failed> {
        const NAME: &str = "the recovery of PostgreSQL";
        let Some((base, target)) = wal else { return self.run(NAME, &[verb, "0/0"], None).await };

        let (input, output) = std::io::pipe().map_err(|error| error.to_string())?;
        let own = Arc::clone(self.volume);
        let send = with_wal(archive, base, move |mut wal| {
            wal.send(target.cut, output, progress(&own, "replaying its WAL"))
        });
        let promotions = archive.sequels.iter().map(|(sequel, _)| sequel);
        let timelines = sequels::timeline_arguments(base.timeline, promotions, target.cut);
        let position = target.record.to_string();
        let mut arguments = vec![verb, &position];
        arguments.extend(timelines.iter().map(String::as_str));
        let (sent, ran) = tokio::join!(send, self.run(NAME, &arguments, Some(input.into())));
        sent.and(ran)
    }
}

/// Grows the copy to the planned size: the volume may have grown since its backup, and the WAL may need that room.
fn grow_aside(volume: &Volume) -> Result<(), holdfast_volume_pool::Error> {
    let pool = &volume.context.pool;
    let aside = Image::Aside(volume.id);
    let size = volume.plan.borrow().size;
    match pool.unmount(aside).and_then(|()| pool.grow(aside, size)) {
        Err(holdfast_volume_pool::Error::Shrink { .. }) => Ok(()),
        grown => grown,
    }
}

/// Tells damage from a run that says nothing about the data.
fn judge(name: &str, run: ScriptRun) -> Result<(), Failed> {
    match (findings::verdict(&run.findings), run.ended) {
        (Integrity::Sound, Ok(())) => Ok(()),
        (Integrity::Damaged(what), _) => Err(Failed::Content(format!("{name} has found damage: {what}"))),
        (Integrity::Unchecked(why), Ok(())) => Err(Failed::Other(format!("{name} could not check {why}"))),
        (_, Err(OneOffError::NotRun(why))) => Err(Failed::Other(format!("{name} could not run: {why}"))),
        (_, Err(OneOffError::Failed(why))) => Err(Failed::Other(why)),
    }
}

/// Finds where the replay after a backup ends; `None` if no WAL is replayed.
pub(super) async fn find_target(
    archive: &Archive,
    base: Option<WalStart>,
    replay: Option<Replay>,
) -> Result<Option<(WalStart, Target)>, Failed> {
    // PostgreSQL would answer a time before the backup with the data of the backup.
    let until = replay.and_then(|replay| replay.until);
    if until.is_some_and(|until| base.is_none_or(|base| until < base.finished)) {
        return Err("that time is not after the base backup".into());
    }

    let (Some(base), Some(replay)) = (base, replay) else { return Ok(None) };
    let target = with_wal(archive, base, move |mut wal| wal.target(replay)).await?;
    Ok(Some((base, target)))
}

/// Makes the copy into the volume.
pub(super) async fn adopt(volume: &Arc<Volume>) -> Result<(), Failed> {
    Ok(volume.run_blocking(|volume| volume.context.pool.create_from_aside(volume.id)).await?)
}
