//! Copies the WAL of a running database to its repository, and measures the database.
//!
//! A replication slot holds the WAL until the store has it, also while no agent runs. PostgreSQL gives the slot up before it
//! fills the disk (`max_slot_wal_keep_size`), and commits never wait for the store. So the archiver has to keep up with a burst:
//! it starts as soon as a whole chunk is waiting, and reads and seals one chunk while the one before is uploaded. Chunks reach
//! the store in order, so that a lost host leaves no hole.

use super::{
    archive_gap::{Backlog, Loss},
    client::{Client, Sample},
    refusals::RefusalMonitor,
};
use crate::{
    volume_jobs::{Failed, POLL, Repository, WhenGone, snapshots_and_commands},
    volumes::{Attachment, Volume, archive_state, job_record::Series},
};
use holdfast_os::{Clock, SystemClock};
use holdfast_restic::{SealedWal, WAL_CHUNK_BYTES_MAX, WalChunk};
use holdfast_types::{
    ByteSize, DurationMs, Timestamp,
    database::{Lsn, WalEnd, WalSequel},
    standby::Replication,
};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

/// How often new WAL is uploaded. With the time of one upload, this is what a lost host can cost.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(4);
const SIZE_INTERVAL: Duration = Duration::from_secs(30);
/// The size is measured after this time already if [`SIZE_WAL_BYTES`] were written, so that it keeps up with the volume's usage.
const SIZE_INTERVAL_MIN: Duration = Duration::from_secs(5);
const SIZE_WAL_BYTES: u64 = 16 << 20;
/// How often the settings of roles are copied while no WAL is written. A change of them writes WAL, so this is only a retry.
const ROLE_SETTINGS_INTERVAL: Duration = Duration::from_secs(10);
/// How often the archiver looks for a burst between its rounds. The smallest volume holds 256 MiB of WAL for the store, so this
/// leaves half of that to a database that writes 500 MiB a second.
const BURST_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// A smaller chunk is replaced by the next one, which includes it. So a quiet database leaves few files.
const CHUNK_BYTES_MIN: usize = 128 << 10;
/// An archive that is further behind is reported.
const LAG_MAX: DurationMs = DurationMs::from_secs(30);
/// How long a database that is to stop waits for its last WAL to be stored.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
const SLOW_STORE: &str = "the store does not answer, or takes it more slowly than the database writes it";

struct Archiver<'a> {
    volume: &'a Arc<Volume>,
    cancel: &'a CancellationToken,
    client: Option<Client>,
    repository: Option<Repository>,
    /// The last chunk that went to that repository.
    last_chunk: Option<ReadChunk>,
    measured: Option<Mark>,
    settings_copied: Option<Mark>,
    backlog: Backlog,
    refusals: &'a RefusalMonitor,
}

/// When a regular step was last done, and the end of the WAL at that time.
#[derive(Clone, Copy)]
struct Mark {
    at: Instant,
    flushed: Lsn,
}

/// A chunk with its bytes.
struct ReadChunk {
    chunk: WalChunk,
    /// Empty once a chunk that is not small has been stored.
    bytes: Arc<Vec<u8>>,
    /// The small chunk that it includes.
    replaces: Option<WalChunk>,
}

/// A chunk that is on its way to the store.
struct Upload {
    end: Lsn,
    task: AbortOnDropHandle<Result<(), Failed>>,
}

/// Runs until it is cancelled. Returns at once for a volume without a database.
pub(crate) async fn run(volume: &Arc<Volume>, cancel: &CancellationToken) {
    if volume.plan.borrow().database.is_none() {
        return;
    }

    let last_error = Mutex::new(None);
    let backlog = Backlog::default();
    let refusals = RefusalMonitor::default();
    let archiver = Archiver {
        volume,
        cancel,
        client: None,
        repository: None,
        last_chunk: None,
        measured: None,
        settings_copied: None,
        backlog,
        refusals: &refusals,
    };
    cancel
        .run_until_cancelled(async {
            tokio::join!(archiver.run(&last_error), report_lag(volume, &last_error), refusals.run(volume))
        })
        .await;

    volume.jobs.database.send_modify(|usage| {
        usage.connections = None;
        usage.refusal = None;
    });
    let series = archive_state::current(volume);
    let _the_lease_has_it_too =
        volume.update(move |record| archive_state::report_end(record, series.as_ref())).await;
}

/// Lets the store take the last WAL of an instance that is about to stop, if it is a database.
pub(crate) async fn drain_instance(attachment: &Attachment) {
    for volume in attachment.volumes() {
        drain(volume).await;
    }
}

/// Waits a moment until the store has all commits of a database that is about to stop or to sleep.
pub(super) async fn drain(volume: &Arc<Volume>) {
    if archive_state::current(volume).is_none() || !volume.is_writer_ready() || volume.blocker().is_some() {
        return;
    }
    let now = SystemClock.now();
    volume.jobs.upload_wanted.notify_one();
    let mut usage = volume.jobs.database.subscribe();
    let stored = usage.wait_for(|usage| usage.archived.is_some_and(|(_, end)| end.at >= now));
    let limit = if volume.record().report.archive.failure.is_some() { POLL } else { DRAIN_TIMEOUT };
    let is_late = timeout(limit, stored).await.is_err();
    let series = archive_state::current(volume);
    let saved = volume.update(move |record| {
        if is_late {
            let why = "the database has stopped before the store took it; it follows with the next start";
            record.report.archive.failure.get_or_insert(why.to_owned());
            archive_state::report_end(record, series.as_ref());
        }
        if record.report.archive.open == series.as_ref().map(|series| series.id) {
            record.jobs.series = series;
        }
    });
    if let Err(error) = saved.await {
        tracing::warn!(volume = %volume.id, %error, "cannot record how far its WAL is archived");
    }
}

/// Records a failure when the WAL archive falls behind, and clears it when the archive has caught up. This runs beside
/// the uploads, so it also notices an upload that hangs.
async fn report_lag(volume: &Arc<Volume>, last_error: &Mutex<Option<String>>) {
    let mut archiving_since = SystemClock.now();
    loop {
        sleep(UPLOAD_INTERVAL).await;
        let now = SystemClock.now();
        let has_backup_policy = volume.plan.borrow().backup.is_some();
        // Time in which the database is down or has no backups does not count as lag.
        if !volume.is_writer_ready() || !has_backup_policy {
            archiving_since = now;
        }

        let archived_at = volume.jobs.database.borrow().archived.map_or(Timestamp::ZERO, |(_, end)| end.at);
        let reported_failure = volume.record().report.archive.failure.clone();
        let is_behind = now.since(archived_at.max(archiving_since)) > LAG_MAX;
        let has_progressed = archived_at > archiving_since;
        let has_recovered = !is_behind && (has_progressed || !has_backup_policy);

        // An error that is already reported is kept, because each change to the report adds an event to the cluster's
        // log. `SLOW_STORE` only stands in for an unknown error, so a real error may replace it.
        let has_reported_error = reported_failure.as_deref().is_some_and(|text| text != SLOW_STORE);
        let failure = if is_behind && !has_reported_error {
            Some(last_error.lock().clone().unwrap_or_else(|| SLOW_STORE.to_owned()))
        } else if has_recovered {
            None
        } else {
            continue;
        };

        if failure != reported_failure {
            // Store the end of the archive too. After a crash, it tells whether a snapshot is newer than the archive.
            let series = archive_state::current(volume);
            let saved = volume.update(move |record| {
                record.report.archive.failure = failure;
                archive_state::report_end(record, series.as_ref());
            });
            // If this fails, the next round tries again.
            let _ = saved.await;
        }
    }
}

impl Archiver<'_> {
    async fn run(mut self, last_error: &Mutex<Option<String>>) {
        loop {
            let began = Instant::now();
            let failed = self.round().await.err();
            *last_error.lock() = failed.as_ref().map(Failed::text);

            match failed {
                None => self.wait_for_round(began + UPLOAD_INTERVAL).await,
                Some(error) => {
                    tracing::debug!(volume = %self.volume.id, %error, "cannot archive the WAL; retrying");
                    sleep_until(began + RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Waits until the next round is due or wanted, or until a whole chunk is waiting.
    async fn wait_for_round(&mut self, due: Instant) {
        loop {
            let mut next_look = due;
            if let (Some(client), Some(last)) = (&mut self.client, &self.last_chunk) {
                // The next round reports a database that does not answer.
                if let Ok(flushed) = client.flushed().await {
                    if flushed.0.saturating_sub(last.chunk.end.0) >= WAL_CHUNK_BYTES_MAX {
                        return;
                    }
                    self.backlog = Backlog::cleared();
                    next_look = due.min(Instant::now() + BURST_PROBE_INTERVAL);
                }
            }

            let is_wanted = timeout_at(next_look, self.volume.jobs.upload_wanted.notified()).await.is_ok();
            if is_wanted || next_look == due {
                return;
            }
        }
    }

    /// Looks at the database, and uploads all WAL that it has now.
    async fn round(&mut self) -> Result<(), Failed> {
        let volume = self.volume;
        let Some(mut client) = self.connect().await? else { return Ok(()) };

        let series = archive_state::current(volume);
        let at = SystemClock.now();
        let sample = client.sample(series.as_ref().map(|series| series.id)).await?;
        volume.jobs.database.send_modify(|usage| usage.connections = Some(sample.connections));
        self.refusals.read_limits(&mut client).await;
        let archived = self.archive(&mut client, series, &sample, at).await;

        let mark = Mark { at: Instant::now(), flushed: sample.flushed };
        if self.measured.is_none_or(|last| is_size_due(last, mark)) {
            self.measured = Some(mark);
            let size = client.size().await.ok().map(ByteSize::from_bytes);
            volume.jobs.database.send_modify(|usage| usage.size = size);
        }

        let are_settings_current = self
            .settings_copied
            .is_some_and(|last| last.flushed == mark.flushed && mark.at - last.at < ROLE_SETTINGS_INTERVAL);
        if !are_settings_current {
            match client.copy_role_settings().await {
                Ok(()) => self.settings_copied = Some(mark),
                Err(error) => {
                    tracing::debug!(volume = %volume.id, %error, "cannot copy the settings of the app's role; retrying");
                }
            }
        }

        self.client = Some(client);
        archived
    }

    /// Takes the connection, or makes a new one; `None` while the database does not run.
    async fn connect(&mut self) -> Result<Option<Client>, Failed> {
        let volume = self.volume;
        if let Some(client) = self.client.take()
            && !client.is_closed()
            && volume.is_writer_ready()
        {
            return Ok(Some(client));
        }

        volume.jobs.database.send_modify(|usage| usage.connections = None);
        self.refusals.forget_limits();
        if !volume.is_writer_ready() {
            return Ok(None);
        }
        let Some(writer) = snapshots_and_commands::writer(volume) else { return Ok(None) };

        let connected = Client::connect(volume, writer).await;
        if let Err(error) = &connected {
            self.backlog.connection_error = Some(error.text());
        }
        connected.map(Some)
    }

    /// Uploads the WAL that the server had flushed when `sample` was taken. Begins or ends the series of archived WAL
    /// if needed. `sampled_at` is a time shortly before the sample was taken.
    async fn archive(
        &mut self,
        client: &mut Client,
        series: Option<Series>,
        sample: &Sample,
        sampled_at: Timestamp,
    ) -> Result<(), Failed> {
        let volume = self.volume;
        // The clock counts whole milliseconds, so round up to get a time after all of the sampled WAL.
        let written = SystemClock.now().plus(DurationMs::from_ms(1));
        if sample.has_old_slots {
            client.drop_old_slots(series.as_ref().map(|series| series.id)).await?;
        }

        let has_backup_policy = volume.plan.borrow().backup.is_some();
        let Some(series) = series else {
            self.last_chunk = None;
            return if has_backup_policy { self.begin_series(client, sample.timeline).await } else { Ok(()) };
        };
        if !has_backup_policy {
            return self.close_series(&series, None).await;
        }

        // The series ends if the server no longer has the WAL that continues it.
        let has_other_history = sample.timeline != series.timeline || sample.flushed < series.end.lsn;
        if has_other_history {
            return self.close_series(&series, Some(Loss::OtherHistory)).await;
        }
        let Some(slot_start) = sample.slot_start else {
            let loss = if sample.has_slot { Loss::SlotInvalidated } else { Loss::SlotDropped };
            return self.close_series(&series, Some(loss)).await;
        };

        // If backups have moved to another repository, `for_backup` closes the series and returns `None`.
        let repository = self.take_repository(client).await?;
        let series_in_repository = archive_state::for_backup(volume, repository.url()).await?;
        if series_in_repository.is_none() {
            self.last_chunk = None;
            return Ok(());
        }

        // Forget the last uploaded chunk if it belongs to another series.
        self.last_chunk.take_if(|last| last.chunk.series != series.id);

        // Continue after the last chunk, or else from the oldest WAL that the replication slot holds.
        let start = self.last_chunk.as_ref().map_or(slot_start.segment_start(), |last| last.chunk.end);
        let end = start.max(sample.flushed);
        let new_wal = WalChunk { series: series.id, start, end, written };
        if let Err(error) = self.upload_all(client, &repository, series.timeline, new_wal).await {
            self.last_chunk = None;
            return Err(error);
        }

        self.repository = Some(repository);
        let archive_end = WalEnd { lsn: end, at: sampled_at };
        volume.jobs.database.send_modify(|usage| usage.archived = Some((series.id, archive_end)));
        Ok(())
    }

    /// Ends a series, and has the next one begun at once. `loss` is `None` if backups were turned off.
    async fn close_series(&mut self, series: &Series, loss: Option<Loss>) -> Result<(), Failed> {
        let reported = self.volume.record().report.archive.failure.clone();
        let gap = loss.map(|loss| self.backlog.explain(loss, reported.as_deref()));
        archive_state::close(self.volume, series.id, series.end, gap).await?;

        self.last_chunk = None;
        self.backlog = Backlog::cleared();
        self.volume.jobs.upload_wanted.notify_one();
        Ok(())
    }

    async fn begin_series(&mut self, client: &mut Client, timeline: u32) -> Result<(), Failed> {
        let repository = self.take_repository(client).await?;
        let last = self.volume.record().report.archive.ends.last_key_value().map_or(0, |(id, _)| *id);
        let id = SystemClock.now().as_ms().max(last + 1);
        let end = WalEnd { lsn: client.create_slot(id).await?.segment_start(), at: Timestamp::ZERO };
        let series = Series { id, timeline, repository: repository.url().to_owned(), end };

        let is_first = last == 0;
        let sequel = if is_first { self.upload_sequel(client, &repository, &series).await? } else { None };
        archive_state::begin(self.volume, series, sequel).await?;
        self.repository = Some(repository);
        self.volume.jobs.upload_wanted.notify_one();
        Ok(())
    }

    /// Stores the WAL between the archive of a former primary and the first series of its promoted standby. Returns `None` if
    /// there is no such archive, or if the WAL of the promotion is gone.
    async fn upload_sequel(
        &mut self,
        client: &mut Client,
        repository: &Repository,
        series: &Series,
    ) -> Result<Option<WalSequel>, Failed> {
        let replication = self.volume.plan.borrow().replication;
        let Some(Replication::Primary(plan)) = replication else { return Ok(None) };
        let Some(archived) = plan.sequel_from else { return Ok(None) };
        let Some(fork) = client.fork(series.timeline).await? else { return Ok(None) };

        // The file with the fork has the name of the new timeline, and a copy of all that precedes the fork.
        let middle = fork.at.segment_start();
        let start = archived.segment_start().clamp(fork.oldest, middle);
        let at = SystemClock.now();
        for (timeline, from, to) in [(fork.parent, start, middle), (series.timeline, middle, series.end.lsn)]
        {
            let range = WalChunk { series: series.id, start: from, end: to, written: at };
            let uploaded = self.upload_all(client, repository, timeline, range).await;
            self.last_chunk = None;
            uploaded?;
        }

        let repository = series.repository.clone();
        Ok(Some(WalSequel {
            repository,
            series: series.id,
            start,
            fork: fork.at,
            timeline: series.timeline,
            at,
        }))
    }

    /// Takes the repository. After an error it is opened again, and gets the whole segment again, since it may be a new one.
    async fn take_repository(&mut self, client: &mut Client) -> Result<Repository, Failed> {
        if let Some(repository) =
            self.repository.take().filter(|repository| repository.is_current(self.volume))
        {
            return Ok(repository);
        }
        self.last_chunk = None;

        let opening = Repository::open_to_write(self.volume, WhenGone::Fail, self.cancel);
        let opened = self.refusals.read_limits_during(client, opening).await;
        if let Err(error) = &opened {
            self.backlog.store_error = Some(error.text());
        }
        opened
    }

    /// Uploads a range of WAL of any length, in chunks.
    async fn upload_all(
        &mut self,
        client: &mut Client,
        repository: &Repository,
        timeline: u32,
        range: WalChunk,
    ) -> Result<(), Failed> {
        let mut upload = None;
        let mut start = range.start;
        while start < range.end {
            let end = Lsn((start.0 + 1).next_multiple_of(WAL_CHUNK_BYTES_MAX)).min(range.end);
            let began = Instant::now();
            let mut read = self.read(client, timeline, WalChunk { start, end, ..range }).await?;
            let sealed = repository.seal_wal(read.chunk, Arc::clone(&read.bytes)).await;
            self.backlog.preparing += began.elapsed();

            self.finish(client, range.series, upload.take()).await?;
            let task = tokio::spawn(store(repository.clone(), sealed, read.replaces));
            upload = Some(Upload { end, task: AbortOnDropHandle::new(task) });

            if read.bytes.len() >= CHUNK_BYTES_MIN {
                read.bytes = Arc::default();
            }
            self.last_chunk = Some(read);
            start = end;
        }
        self.finish(client, range.series, upload).await
    }

    /// Reads a new chunk, and joins it with the last one if that is small.
    async fn read(&mut self, client: &mut Client, timeline: u32, new: WalChunk) -> Result<ReadChunk, Failed> {
        let mut chunk = new;
        let mut bytes = Vec::new();
        let mut replaces = None;
        if let Some(last) = self.last_chunk.take()
            && !last.bytes.is_empty()
            && !new.start.0.is_multiple_of(WAL_CHUNK_BYTES_MAX)
        {
            chunk.start = last.chunk.start;
            bytes = Arc::unwrap_or_clone(last.bytes);
            replaces = Some(last.chunk);
        }

        client.read(timeline, new.start, new.end, &mut bytes).await?;
        Ok(ReadChunk { chunk, bytes: Arc::new(bytes), replaces })
    }

    /// Waits until the store has a chunk, and then lets the database remove that WAL.
    async fn finish(
        &mut self,
        client: &mut Client,
        series: u64,
        upload: Option<Upload>,
    ) -> Result<(), Failed> {
        let Some(Upload { end, task }) = upload else { return Ok(()) };
        let began = Instant::now();
        let stored =
            self.refusals.read_limits_during(client, task).await.map_err(|error| error.to_string())?;
        self.backlog.storing += began.elapsed();

        if let Err(error) = stored {
            self.backlog.store_error = Some(error.text());
            return Err(error);
        }
        client.release(series, end).await
    }
}

fn is_size_due(last: Mark, now: Mark) -> bool {
    let has_written_much = now.flushed.0.saturating_sub(last.flushed.0) >= SIZE_WAL_BYTES;
    now.at - last.at >= if has_written_much { SIZE_INTERVAL_MIN } else { SIZE_INTERVAL }
}

async fn store(repository: Repository, sealed: SealedWal, replaces: Option<WalChunk>) -> Result<(), Failed> {
    let stored = repository.call(move |repository| {
        repository.add_wal(sealed)?;
        let _removed_with_its_backup = replaces.map(|old| repository.remove_wal(old));
        Ok(())
    });
    stored.await
}
