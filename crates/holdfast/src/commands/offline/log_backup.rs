//! `holdfast cluster backup`, `restore` and `drill`: backups of a log, without a server.
//!
//! A restore writes into an empty directory under a new identity. It changes nothing that exists, so it needs no
//! confirmation.

use super::{guarded::hex, log_inspect::each_event};
use crate::{
    args::{KeyArgs, time_spec::time_of as parse_time},
    commands::cluster::args::BackupArgs,
    failure::Failure,
    output::{self, Form},
    roles::{process, server::warn_without_master_key},
};
use clap::Args;
use holdfast_api::Code;
use holdfast_backup::{
    BackupDestination, BackupError, Directory, Id, Key, NewIdentity, ObjectError, RepairError, RestoreError,
    Restored, Reuse, To, VerifyError,
};
use holdfast_domain::{codec, view};
use holdfast_log::{Record, wal};
use holdfast_os::{Clock as _, Disk, OsRandom, Random as _, RealDisk, SystemClock};
use holdfast_types::{DurationMs, Epoch, EventId, Index, NodeId, Timestamp, limits};
use serde::Serialize;
use serde_json::json;
use std::{
    error::Error,
    fs,
    io::ErrorKind,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    sync::Arc,
};

/// How long a backup of a running server waits for the commit index to cover all durable entries.
const COMMIT_INDEX_FLUSH_TIMEOUT: DurationMs = DurationMs::from_secs(5);
/// The command that separates the backups of several clusters.
const REPAIR: &str = "holdfast cluster repair-backups --to PLACE --key-file KEY";

#[derive(Clone, Debug, Args)]
pub struct RestoreArgs {
    /// The backups: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "PLACE")]
    pub from: String,
    #[command(flatten)]
    pub key: KeyArgs,
    /// The new data directory; it must be empty or not exist
    #[arg(long, value_name = "DIR")]
    pub into: PathBuf,
    /// The backup to restore [default: the latest]
    #[arg(long, value_name = "ID")]
    pub backup: Option<Id>,
    /// Restore up to this event [default: the last archived event]
    #[arg(long, value_name = "N")]
    pub to_event: Option<EventId>,
    /// Restore up to this time, as in 2026-11-20T09:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "to_event")]
    pub to_time: Option<Timestamp>,
}

#[derive(Clone, Debug, Args)]
pub struct DrillArgs {
    /// The backups: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "PLACE")]
    pub from: String,
    #[command(flatten)]
    pub key: KeyArgs,
    /// A directory with space for the whole log [default: the directory for temporary files]
    #[arg(long, value_name = "DIR")]
    pub scratch: Option<PathBuf>,
}

impl KeyArgs {
    /// Reads the key.
    pub async fn read(&self) -> Result<Key, Failure> {
        let create = "openssl rand -base64 32 > backup.key && chmod 600 backup.key";
        let key = match (&self.key_file, &self.key_command) {
            (Some(file), _) => Key::from_file(file),
            (None, Some(command)) => Key::from_command("sh", &["-c".to_owned(), command.clone()]).await,
            (None, None) => {
                let what = "backups are encrypted: give --key-file FILE or --key-command COMMAND";
                return Err(Failure::usage(what, create));
            }
        };
        key.map_err(|error| Failure::usage(process::error_chain(&error), create))
    }
}

/// `holdfast cluster backup --to`
pub async fn backup(args: BackupArgs, form: Form) -> Result<(), Failure> {
    let to = args.to.as_deref().expect("without a destination the server makes the backup");
    if args.list && !args.key.is_given() {
        return list(&open_existing(to)?, form).await;
    }
    let key = args.key.read().await?;
    match args.verify {
        _ if args.list => list_with_owners(&open_existing(to)?, &key, form).await,
        Some(id) => verify(&open_existing(to)?, &key, id, form).await,
        None => create(&open(to)?, &key, &args, form).await,
    }
}

/// Backs up the log in a data directory and, with `--keep`, deletes old backups.
async fn create(store: &BackupDestination, key: &Key, args: &BackupArgs, form: Form) -> Result<(), Failure> {
    crate::prerelease_data::check(&args.data_dir)?;
    let log_dir = args.data_dir.join("log");
    if !log_dir.is_dir() {
        let what =
            format!("{} is not the data directory of a server: it has no log/", args.data_dir.display());
        return Err(Failure::new(Code::NotFound, what, "name it with --data-dir DIR"));
    }

    // Only committed entries are backed up, so give a running server time to mark its last entries as committed.
    let uncommitted_tail = wait_until_committed(&log_dir).await?;
    let source = Arc::new(Directory::new(Arc::new(RealDisk), &log_dir));
    let reuse = if args.whole { Reuse::Nothing } else { Reuse::Objects };
    let backup = match holdfast_backup::backup(store, key, source, &SystemClock, reuse).await {
        Ok(backup) => backup,
        Err(BackupError::Object(error)) => return Err(object_failure(&error)),
        Err(error) => return Err(failed(&error, "holdfast log verify --data-dir DIR")),
    };

    let json = json!({
        "id": backup.id.to_string(), "event": backup.head.event, "index": backup.head.index,
        "epoch": backup.head.epoch, "chain": hex(&backup.head), "snapshot": backup.snapshot,
        "sent_bytes": backup.sent.bytes, "reused_bytes": backup.reused.bytes, "took_ms": backup.took.as_ms(),
    });
    form.result(&json, || {
        let id = backup.id;
        let event = backup.head.event;
        let took = backup.took;
        let sent = backup.sent.bytes;
        let reused = backup.reused.bytes;
        format!("{id}\nup to event {event}, verified in {took}; {sent} bytes sent, {reused} reused")
    });

    if let Some(tail) = uncommitted_tail
        && tail > backup.head.index
    {
        output::note(&format!(
            "the log ends at entry {tail}; entries after {} may not be committed, and are not in the backup",
            backup.head.index
        ));
    }

    match args.keep {
        Some(keep) => prune(store, key, keep, backup.id).await,
        None => Ok(()),
    }
}

/// Deletes all but the newest `keep` backups, after `new_backup` was made.
async fn prune(
    store: &BackupDestination,
    key: &Key,
    keep: NonZeroUsize,
    new_backup: Id,
) -> Result<(), Failure> {
    let result = holdfast_backup::prune(store, key, &SystemClock, keep, limits::BACKUP_GRACE).await;
    let pruned = result.map_err(|error| {
        let text = format!("the backup {new_backup} is complete, but not all old ones were deleted");
        Failure::local(format!("{text}: {}", process::error_chain(&error)))
    })?;

    let kept = pruned.kept.len();
    let deleted = pruned.removed.len();
    let bytes = pruned.objects.bytes;
    output::note(&format!("{kept} backups kept, {deleted} deleted with {bytes} bytes"));
    Ok(())
}

/// Waits until the present end of the log is marked as committed, which a server does from time to time. If the time
/// runs out, returns the index of that end.
async fn wait_until_committed(dir: &Path) -> Result<Option<Index>, Failure> {
    let tail = log_position(dir)?.tail.index;
    let deadline = tokio::time::Instant::now() + COMMIT_INDEX_FLUSH_TIMEOUT.into();
    while log_position(dir)?.committed.index < tail {
        if tokio::time::Instant::now() > deadline {
            return Ok(Some(tail));
        }
        tokio::time::sleep(limits::WAIT_POLL.into()).await;
    }
    Ok(None)
}

fn log_position(dir: &Path) -> Result<wal::Position, Failure> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    wal::position(&disk, dir).map_err(|error| failed(&error, "holdfast log verify --data-dir DIR"))
}

/// Lists the backups by their names. Their clusters are known only with the key. But a destination is marked before the
/// first backup and not again, so a mark after the last backup is from another cluster.
async fn list(store: &BackupDestination, form: Form) -> Result<(), Failure> {
    let listed = holdfast_backup::list(store).await.map_err(|error| object_failure(&error))?;
    print_list(form, listed.iter().map(|row| (row.id, None)));
    let last = listed.iter().map(|row| row.written).max();
    if let (Ok(owner), Some(last)) = (store.owner().await, last)
        && owner.since > last
    {
        let cluster = owner.cluster;
        let since = output::time(owner.since);
        output::note(&format!(
            "note: cluster {cluster} has claimed {store} at {since}, after its last backup: another cluster may have taken \
             it. --list with the key shows the cluster of each backup"
        ));
    }
    Ok(())
}

/// Lists the backups with the cluster of each, which the key proves.
async fn list_with_owners(store: &BackupDestination, key: &Key, form: Form) -> Result<(), Failure> {
    let all = holdfast_backup::survey(store, key).await.map_err(|error| object_failure(&error))?;
    print_list(form, all.iter().map(|row| (row.id, Some(row.origin.to_string()))));
    let is_shared = match holdfast_backup::plan_repair(store, key, None).await {
        Ok(parting) => !parting.is_done(),
        // Other errors mean another key.
        Err(error) => matches!(error, RepairError::Several { .. }),
    };
    if is_shared {
        output::note(&format!(
            "note: {store} has backups of several clusters, or is claimed by another: {REPAIR}"
        ));
    }
    Ok(())
}

/// A row of the list.
#[derive(Serialize)]
struct ListRow {
    id: String,
    event: EventId,
    index: Index,
    at: Timestamp,
    #[serde(skip_serializing_if = "Option::is_none")]
    of: Option<String>,
}

/// Prints backups, each with its cluster if that is known.
fn print_list(form: Form, backups: impl Iterator<Item = (Id, Option<String>)>) {
    let mut rows = Vec::new();
    for (id, cluster) in backups {
        rows.push(ListRow {
            id: id.to_string(),
            event: id.event(),
            index: id.index(),
            at: id.time(),
            of: cluster,
        });
    }

    let mut headings = vec!["BACKUP", "EVENT", "CREATED"];
    if rows.iter().any(|row| row.of.is_some()) {
        headings.push("CLUSTER");
    }
    output::list(form, &rows, &headings, "no backups", |row| {
        let mut cells = vec![row.id.clone(), row.event.to_string(), output::time(row.at)];
        cells.extend(row.of.clone());
        cells
    });
}

async fn verify(store: &BackupDestination, key: &Key, id: Option<Id>, form: Form) -> Result<(), Failure> {
    let verified = holdfast_backup::verify(store, key, id).await.map_err(|error| verify_failure(&error))?;
    let json = json!({
        "id": verified.id.to_string(), "event": verified.head.event, "reach": verified.reach.event,
        "chain": hex(&verified.head), "objects": verified.read.objects, "bytes": verified.read.bytes,
    });
    form.result(&json, || {
        let id = verified.id;
        let objects = verified.read.objects;
        let bytes = verified.read.bytes;
        let last = verified.reach.event;
        format!("{id}\nall {objects} objects are intact, {bytes} bytes; a restore can go up to event {last}")
    });
    Ok(())
}

/// Runs `holdfast cluster restore`: restores a backup into an empty directory, as the log of a new cluster.
pub async fn restore(args: RestoreArgs, form: Form) -> Result<(), Failure> {
    let store = open_existing(&args.from)?;
    let key = args.key.read().await?;
    let to = match (args.to_event, args.to_time) {
        (Some(event), _) => To::Event(event),
        (None, Some(time)) => To::Time(time),
        (None, None) => To::Last,
    };

    // Remember whether the directory has existed, so that a failed restore removes only what it has created.
    let dir_existed = require_empty(&args.into)?;
    let dir = process::data_dir(&args.into)?;
    let log = dir.join("log");
    let identity = NewIdentity {
        cluster: format!("{:032x}", OsRandom.u128()),
        node: NodeId::from_parts(SystemClock.now(), OsRandom.u128()),
    };

    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let result =
        holdfast_backup::restore(&store, &key, args.backup, disk, &log, to, &identity, record_time).await;
    let restored = match result {
        Ok(restored) => restored,
        Err(error) => {
            // Remove the incomplete log. This is safe because the directory was empty before.
            let _best_effort = fs::remove_dir_all(&log);
            if !dir_existed {
                let _best_effort = fs::remove_dir(&dir);
            }
            return Err(restore_failure(&error));
        }
    };

    // Replay the log to check that all its events can be applied.
    let mut replay = Replay::default();
    each_event(&log, EventId::ZERO, |id, epoch, bytes| replay.add(id, epoch, bytes))?;

    // A log that contains events of the newer format must be marked with that format's version.
    if let Some(format) = replay.newest_format {
        let marking_result = wal::raise_version(&RealDisk, &log, format);
        if let Err(error) = marking_result {
            output::note(&format!(
                "note: the log will be marked with its format only at its first start: {error}"
            ));
        }
    }

    print_restored(form, &args.into, &identity, &restored, &replay);
    warn_without_master_key(&args.into);
    if let Some(last) = restored.inside_batch_to {
        output::note(&format!(
            "the requested event is inside a batch that ends with event {last}: the log ends before that batch"
        ));
    }

    // Fail only now if the replay has found an error, so that the user still sees what was restored.
    replay.check()
}

/// The time of the event in a record, if that can be decoded.
fn record_time(record: &Record) -> Option<Timestamp> {
    let envelope = codec::decode(record.id, record.epoch, &record.bytes).ok()?;
    Some(envelope.at)
}

fn print_restored(form: Form, into: &Path, identity: &NewIdentity, restored: &Restored, replay: &Replay) {
    let Restored { from, source_cluster: of, head, end, fingerprint, .. } = restored;
    let NewIdentity { cluster, node } = identity;
    let json = json!({
        "from": from.to_string(), "of": of, "cluster": cluster, "node": node, "event": head.event,
        "index": head.index, "chain": hex(head), "epoch": end.epoch, "snapshot": restored.snapshot,
        "inside_batch_to": restored.inside_batch_to, "fingerprint": fingerprint.to_string(),
        "views": replay.rows(),
    });
    let into = into.display();
    form.result(&json, || {
        let event = head.event;
        let index = head.index;
        let chain = hex(head);
        let epoch = end.epoch;
        format!(
            "{into} has the log of cluster {of} up to event {event}, entry {index}, chain {chain}\n\
             the new cluster is {cluster}, in epoch {epoch}\nfingerprint of all events: {fingerprint}\n{}",
            replay.table()
        )
    });
    form.note(&format!("start it: holdfast server --data-dir {into}"));
}

/// Restores a backup in a scratch directory and replays it, to prove that it can be used.
pub async fn drill(args: DrillArgs, form: Form) -> Result<(), Failure> {
    let store = open_existing(&args.from)?;
    let key = args.key.read().await?;
    let scratch = args.scratch.unwrap_or_else(std::env::temp_dir);

    // Apply each restored event to an empty state, as a server would.
    let mut replay = Replay::default();
    let drilled = holdfast_backup::drill(
        &store,
        &key,
        Arc::new(RealDisk),
        &scratch,
        &SystemClock,
        |record: &Record| replay.add(record.id, record.epoch, &record.bytes),
    )
    .await
    .map_err(|error| restore_failure(&error))?;
    replay.check()?;

    let json = json!({
        "from": drilled.from.to_string(), "event": drilled.event, "took_ms": drilled.took.as_ms(),
        "fingerprint": drilled.fingerprint.to_string(), "bytes": drilled.read.bytes, "views": replay.rows(),
    });
    form.result(&json, || {
        let from = drilled.from;
        let event = drilled.event;
        let took = drilled.took;
        let fingerprint = &drilled.fingerprint;
        let table = replay.table();
        format!(
            "{from}\nrestored up to event {event} and replayed in {took}\nfingerprint of all events: {fingerprint}\n{table}"
        )
    });
    Ok(())
}

/// Refuses a directory that has any content. Returns whether the directory exists.
fn require_empty(dir: &Path) -> Result<bool, Failure> {
    match fs::read_dir(dir).map(|mut inside| inside.next().is_none()) {
        Ok(true) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(Failure::local(format!("cannot use {}: {error}", dir.display()))),
        Ok(false) => {
            let what = format!("{} is not empty, and a restore overwrites nothing", dir.display());
            Err(Failure::new(Code::Conflict, what, "--into DIR with one that is empty"))
        }
    }
}

fn open(location: &str) -> Result<BackupDestination, Failure> {
    BackupDestination::open(location)
        .map_err(|error| Failure::usage(process::error_chain(&error), "a directory, or s3://BUCKET/PREFIX"))
}

/// Opens an existing destination, so that a typing error does not create a directory.
pub fn open_existing(location: &str) -> Result<BackupDestination, Failure> {
    if location.contains("://") || Path::new(location).is_dir() {
        return open(location);
    }
    let next = "name the directory or bucket that holds the backups";
    Err(Failure::new(Code::NotFound, format!("there is no directory {location}"), next))
}

/// The views, computed from every event, for comparison with those of a server.
#[derive(Default)]
struct Replay {
    views: view::Views,
    error: Option<String>,
    /// The newest format that an event needs, if Holdfast 1.0 cannot read it.
    newest_format: Option<u32>,
}

#[derive(Serialize)]
struct ViewRow {
    name: &'static str,
    event: EventId,
    fingerprint: String,
}

impl Replay {
    fn add(&mut self, id: EventId, epoch: Epoch, bytes: &[u8]) {
        match codec::decode(id, epoch, bytes) {
            Ok(envelope) => {
                let format = envelope.event.feature().map(holdfast_domain::Feature::format);
                self.newest_format = self.newest_format.max(format);
                self.views.apply(&envelope);
            }
            Err(error) => {
                self.error.get_or_insert_with(|| error.to_string());
            }
        }
    }

    /// Sorted by name, as a server lists them.
    fn rows(&self) -> Vec<ViewRow> {
        let mut rows = Vec::new();
        for name in view::NAMES {
            let Some(bytes) = self.views.fingerprint(name) else { continue };
            let Some(event) = self.views.checkpoint(name) else { continue };
            let fingerprint = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            rows.push(ViewRow { name, event, fingerprint });
        }
        rows.sort_by_key(|row| row.name);
        rows
    }

    fn table(&self) -> String {
        let mut rows = Vec::new();
        for ViewRow { name, event, fingerprint } in self.rows() {
            rows.push(vec![name.to_owned(), event.to_string(), fingerprint]);
        }
        output::columns(&["VIEW", "EVENT", "FINGERPRINT"], &rows).trim_end().to_owned()
    }

    /// Fails if an event cannot be decoded or applied.
    fn check(&self) -> Result<(), Failure> {
        let quarantine = view::NAMES.iter().find_map(|name| self.views.quarantined(name));
        let error = self.error.clone().or(quarantine.map(|quarantine| quarantine.fault.to_string()));
        let Some(why) = error else { return Ok(()) };
        let what = format!("every record is intact, but not every event can be applied: {why}");
        Err(Failure::local(what).with_hint("use the Holdfast that wrote it, or a newer one"))
    }
}

pub fn failed(error: &dyn Error, hint: &str) -> Failure {
    Failure::local(process::error_chain(error)).with_hint(hint)
}

fn object_failure(error: &ObjectError) -> Failure {
    match error {
        ObjectError::OtherKey { .. } => failed(error, "--key-file FILE with the key of that id"),
        ObjectError::OtherCluster { .. } | ObjectError::Claimed { .. } => {
            Failure::new(Code::Conflict, error.to_string(), "--to with another directory or prefix")
        }
        ObjectError::Prerelease { .. } => {
            Failure::new(Code::Conflict, error.to_string(), "name another directory or prefix")
        }
        ObjectError::Overtaken { .. } | ObjectError::Mixed { .. } => {
            Failure::new(Code::Conflict, error.to_string(), REPAIR)
        }
        ObjectError::Damaged { .. } | ObjectError::Missing { .. } => failed(
            error,
            "--backup ID with an older one (holdfast cluster backup --list --to PLACE --key-file KEY), or --to-event with an earlier event",
        ),
        _ => failed(error, "check the store, and run the same command again"),
    }
}

pub fn verify_failure(error: &VerifyError) -> Failure {
    match error {
        VerifyError::Object(error) => object_failure(error),
        VerifyError::None { .. } => {
            Failure::new(Code::NotFound, error.to_string(), "check the directory or prefix")
        }
        VerifyError::Ends { .. } => {
            failed(error, "holdfast cluster backup --list --to PLACE --key-file KEY, and an older one")
        }
    }
}

fn restore_failure(error: &RestoreError) -> Failure {
    match error {
        RestoreError::Backup(error) => verify_failure(error),
        RestoreError::Broken { reached, .. } => {
            failed(error, &format!("--to-event {reached}, or --backup ID with another one"))
        }
        RestoreError::Beyond { ends, .. } => {
            Failure::new(Code::NotFound, error.to_string(), format!("--to-event {ends}, or without it"))
        }
        _ => failed(error, "delete what was written, check the disk, and restore again"),
    }
}
