//! The log files of instances, from their first run until after they are deleted.
//!
//! The monitor of an instance writes one file. On request, or when that file is very large, it continues in a new one, and
//! the name of the old one is lost. So each file gets a second name before anything is written to it:
//!
//! ```text
//!  instances/ID/log       the current file of the monitor ─┐ hard links
//!  instances/ID/log.tmp   its next file, still empty       ─┤
//!  instances/ID/logs/     00000006.2097152.zst  00000007  00000008  origin.json
//!  instances/ID/logs/access/   00000001.4194304.zst  00000002  current
//!  instances/ID/logs/lifecycle/   00000001  current
//!  logs/ENV/ID/           the directory `logs` of a deleted instance
//! ```
//! Files that the monitor does not write any more are compressed. Their name contains the size of the text.
//!
//! The agent writes the access log, to files of its own: the monitor does not always append, so it would overwrite the
//! lines of another writer. And so requests do not evict what the instance has printed. The lifecycle lines have their
//! own files too, so a flood of output does not evict the line about a crash.
//!
//! Invariants: the newest [`INSTANCE_LOG_RETAINED_BYTES`] of text can always be read, however fast an instance writes. A file
//! that the monitor may still open is never deleted: the monitor would exit, and the instance with it.

use crate::{
    lines::{LineJoiner, Record, lifecycle_record},
    retention::{ArchivedLog, INSTANCE_LOG_RETAINED_BYTES, LOG_ROTATE_BYTES, surplus},
};
use holdfast_agent_host::{
    paths::{AgentPaths, InstancePaths},
    started::Started,
};
use holdfast_api::{LogEnding, LogEvent};
use holdfast_types::{DurationMs, EnvId, InstanceId, Name, Timestamp, plan::InstanceSpec};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, Metadata, OpenOptions},
    io::{self, Read, Seek, SeekFrom, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

/// The interval at which log sizes are checked.
pub const LOG_SIZE_CHECK_INTERVAL: DurationMs = DurationMs::from_ms(500);
/// The interval at which log sizes are checked while an instance prints a lot.
const LOG_BUSY_CHECK_INTERVAL: DurationMs = DurationMs::from_ms(25);
/// The length of time, stream and tag before the text of each record.
const RECORD_HEAD: u64 = 45;
/// The message on the control pipe of the monitor that makes it open a new file.
const REOPEN: &[u8] = b"2 0 0\n";

/// A position in the log of an instance: a file, and an offset in its uncompressed content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub file: u64,
    pub offset: u64,
}

/// The instance that wrote a log, and its runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub org: Name,
    pub app: Name,
    pub env: Name,
    pub env_id: EnvId,
    pub process: Name,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u32>,
    /// Whether routes lead to the instance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_routed: bool,
    pub began: Timestamp,
    pub runs: u32,
    /// The start of the current run; `None` if it has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<Position>,
    /// When the last run began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_began: Option<Timestamp>,
    /// When the last run ended, and how.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<(Timestamp, LogEnding)>,
}

impl Origin {
    fn of(spec: &InstanceSpec, began: Timestamp) -> Self {
        Self {
            org: spec.org.clone(),
            app: spec.app.clone(),
            env: spec.env.clone(),
            env_id: spec.builds_for().unwrap_or(spec.env_id),
            process: spec.process.clone(),
            release: spec.release,
            is_routed: !spec.routed.is_empty(),
            began,
            runs: 0,
            run: None,
            run_began: None,
            ended: None,
        }
    }
}

/// A log file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub number: u64,
    pub path: PathBuf,
    /// The size of the text, if the file is compressed.
    pub uncompressed_size: Option<u64>,
}

/// Who writes a log. An instance has a log of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Writer {
    /// The monitor writes the instance's output.
    Monitor,
    /// Edges send the instance's access log.
    Edge,
    /// The agent writes the lifecycle lines.
    Agent,
}

/// The log of an instance.
#[derive(Clone, Debug)]
pub struct Log {
    pub dir: PathBuf,
    /// The paths of the instance; `None` if it is deleted.
    pub instance: Option<InstancePaths>,
    pub writer: Writer,
}

impl Log {
    /// From the log that [`LogStore::find`] returns, that of this writer.
    pub fn for_writer(self, writer: Writer) -> Self {
        let name = match writer {
            Writer::Monitor => return self,
            Writer::Edge => ACCESS,
            Writer::Agent => LIFECYCLE,
        };
        Self { dir: self.dir.join(name), instance: self.instance.map(|own| side_paths(own, name)), writer }
    }
}

/// The paths of an instance, with those of the log in the subdirectory `name` in place of those of its output.
fn side_paths(own: InstancePaths, name: &str) -> InstancePaths {
    let logs = own.logs.join(name);
    InstancePaths { log: logs.join("current"), log_next: logs.join("next"), logs, ..own }
}

/// An instance that has a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedLog {
    pub id: InstanceId,
    pub writer: Writer,
    /// The instance's environment, if the instance is deleted.
    pub env: Option<EnvId>,
    /// Inode and size of the current file: they change when the instance writes.
    pub version: (u64, u64),
}

impl ListedLog {
    /// Whether its instance is deleted.
    pub(crate) fn is_archived(&self) -> bool {
        self.env.is_some()
    }
}

/// The logs of all instances of an agent.
#[derive(Debug)]
pub struct LogStore {
    pub(crate) paths: AgentPaths,
    /// The inode of each instance's current file. Locked while files are renamed, linked or deleted.
    current: Mutex<BTreeMap<InstanceId, u64>>,
    /// Locked while files are compressed, which can take long. The other lock is not held then.
    compression: Mutex<()>,
    /// Locked while a lifecycle line is written. An app that wakes does not have to wait for the other locks.
    lifecycle: Mutex<()>,
    /// Instances that may have a file to compress.
    rotated: Mutex<BTreeSet<InstanceId>>,
}

/// The log of an instance, with what is known of its runs.
pub struct KnownLog {
    pub instance: InstanceId,
    pub origin: Origin,
    /// Whether the instance is deleted.
    pub gone: bool,
    /// See [`holdfast_api::LogRow::last_request`].
    pub last_request: Option<Timestamp>,
}

impl LogStore {
    pub fn new(paths: AgentPaths) -> Self {
        Self {
            paths,
            current: Mutex::default(),
            compression: Mutex::default(),
            lifecycle: Mutex::default(),
            rotated: Mutex::default(),
        }
    }

    /// Prepares the log file for a new run, and records the run.
    pub fn begin(&self, id: InstanceId, spec: &InstanceSpec, now: Timestamp) -> io::Result<()> {
        let own = self.paths.instance(id);
        let _held = self.current.lock();
        if !own.log.exists() {
            // A next log that exists here is left from an earlier run.
            let _ = fs::remove_file(&own.log_next);
            OpenOptions::new().append(true).create(true).mode(0o600).open(&own.log)?;
        }
        link_files(&own)?;
        end_lines(&own.log)?;
        let written = fs::metadata(&own.log)?;
        let file = parts(&own.logs)?.into_iter().find(|part| is_file(part, &written));
        let mut origin = origin(&own.logs).unwrap_or_else(|| Origin::of(spec, now));
        origin.release = spec.release;
        origin.runs += 1;
        origin.run_began = Some(now);
        origin.run = Some(Position { file: file.map_or(0, |part| part.number), offset: written.len() });
        write_origin(&own.logs, &origin)
    }

    /// Records how the current run of an instance ended.
    pub fn ended(&self, id: InstanceId, how: LogEnding, now: Timestamp) {
        let dir = &self.paths.instance(id).logs;
        let _held = self.current.lock();
        let Some(mut origin) = origin(dir) else { return };
        origin.run = None;
        origin.ended = Some((now, how));
        if let Err(error) = write_origin(dir, &origin) {
            tracing::warn!(instance = %id, %error, "cannot write the exit reason to the instance log");
        }
    }

    /// Adds records to the access log of an instance.
    ///
    /// # Errors
    /// The instance has no log here, or the disk fails.
    pub fn append_access(&self, id: InstanceId, records: &[u8]) -> io::Result<()> {
        let _held = self.current.lock();
        if append(&side_paths(self.paths.instance(id), ACCESS), records)? == Appended::ToNewFile {
            self.rotated.lock().insert(id);
        }
        Ok(())
    }

    /// The instance whose log gets the errors of edges while a route of `env` has no ready instance. That is the newest
    /// one that routes lead to, and one that still exists if there is any.
    pub fn recipient_in(&self, env: EnvId) -> Option<InstanceId> {
        let logs = self.list(Some(env));
        let best = logs.iter().max_by_key(|log| (log.origin.is_routed, !log.gone, log.origin.began))?;
        Some(best.instance)
    }

    /// Adds records to the access log of an instance of `env`, also if the instance is deleted.
    ///
    /// # Errors
    /// The instance has no log here, or the disk fails.
    pub fn append_access_in(&self, env: EnvId, id: InstanceId, records: &[u8]) -> io::Result<()> {
        let own = self.paths.instance(id);
        if own.logs.exists() {
            return self.append_access(id, records);
        }

        // No rotation looks at the logs of deleted instances, so their size is limited here.
        let archived = side_paths(InstancePaths { logs: self.archive_dir(env, id), ..own }, ACCESS);
        let _held = self.current.lock();
        if append(&archived, records)? == Appended::ToNewFile {
            compress(&archived.logs, Some(&archived), INSTANCE_LOG_RETAINED_BYTES.bytes())?;
        }
        Ok(())
    }

    /// Adds a lifecycle line to the log of an instance. Builds get none, and neither do instances without a log.
    pub fn note(&self, id: InstanceId, event: LogEvent, text: &str) {
        let own = self.paths.instance(id);
        if origin(&own.logs).is_none_or(|origin| origin.process.as_str() == holdfast_types::build::RUN_NAME) {
            return;
        }

        let _held = self.lifecycle.lock();
        match append(&side_paths(own, LIFECYCLE), lifecycle_record(event, text).as_bytes()) {
            Ok(Appended::ToCurrentFile) => {}
            Ok(Appended::ToNewFile) => _ = self.rotated.lock().insert(id),
            Err(error) => tracing::debug!(instance = %id, %error, "a lifecycle line cannot be written"),
        }
    }

    /// Prepares the next file of an instance, and makes its monitor use it if the current one is large. Returns whether
    /// the instance should be checked again soon.
    pub fn rotate(&self, id: InstanceId) -> io::Result<bool> {
        let own = self.paths.instance(id);
        let Ok(log) = fs::metadata(&own.log) else { return Ok(false) };
        let has_next = fs::metadata(&own.log_next).is_ok_and(|next| next.nlink() > 1);
        let is_large = log.len() >= LOG_ROTATE_BYTES.bytes();
        let mut current = self.current.lock();
        let is_known = current.get(&id) == Some(&log.ino());
        if is_known && has_next && !is_large {
            return Ok(false);
        }
        if log.nlink() < 2 || !has_next {
            link_files(&own)?;
        }
        if !is_known {
            Self::ensure_origin(&own)?;
            current.insert(id, log.ino());
        }
        self.rotated.lock().insert(id);

        let is_reopening = is_large && reopen(&own);
        Ok(is_reopening || !is_known)
    }

    /// Compresses files that the monitors do not write any more, and deletes the oldest.
    pub fn compress(&self) {
        self.rotated.lock().extend(self.existing_instances());
        self.compress_rotated();
    }

    /// Whether [`LogStore::compress_rotated`] has any work.
    pub(crate) fn has_rotated(&self) -> bool {
        !self.rotated.lock().is_empty()
    }

    /// Compresses the logs that were rotated since the last call.
    pub fn compress_rotated(&self) {
        let rotated = std::mem::take(&mut *self.rotated.lock());
        for id in rotated {
            let own = self.paths.instance(id);
            let _held = self.compression.lock();
            for own in [own.clone(), side_paths(own.clone(), ACCESS), side_paths(own, LIFECYCLE)] {
                if let Err(error) = compress(&own.logs, Some(&own), INSTANCE_LOG_RETAINED_BYTES.bytes()) {
                    tracing::debug!(instance = %id, %error, "its log cannot be compressed; retrying");
                }
            }
        }
    }

    /// Creates the `origin.json` of an instance if it is missing, as after a full disk.
    fn ensure_origin(own: &InstancePaths) -> io::Result<()> {
        if origin(&own.logs).is_some() {
            return Ok(());
        }
        let Some(started) = Started::read(own) else { return Ok(()) };
        let began = fs::metadata(&own.spec).map_or(Timestamp::ZERO, |spec| modified(&spec));
        let run = Some(Position::default());
        write_origin(&own.logs, &Origin { runs: 1, run, ..Origin::of(&started.spec, began) })
    }

    /// Instances that are not deleted.
    pub fn existing_instances(&self) -> Vec<InstanceId> {
        names(&self.paths.instances).into_iter().filter_map(|name| name.parse().ok()).collect()
    }

    /// Moves the log of an instance into the archive and compresses it, so that the instance can be deleted.
    pub fn archive(&self, id: InstanceId, now: Timestamp) -> io::Result<()> {
        let instance = self.paths.instance(id);
        let _compression = self.compression.lock();
        let mut current = self.current.lock();
        current.remove(&id);

        // Make sure that the log directory has the newest files and an `origin.json`.
        if instance.log.exists() {
            link_files(&instance)?;
            Self::ensure_origin(&instance)?;
        }

        // A run that is still recorded as open ends now.
        let Some(mut origin) = origin(&instance.logs) else { return Ok(()) };
        let has_open_run = origin.run.is_some();
        if has_open_run {
            origin.run = None;
            origin.ended = Some((now, LogEnding::Stopped));
        }
        write_origin(&instance.logs, &origin)?;

        let archived = self.archive_dir(origin.env_id, id);
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(self.paths.logs.join(origin.env_id.to_string()))?;
        // An instance with this id may have been archived before.
        if archived.exists() {
            fs::remove_dir_all(&archived)?;
        }

        // Remove the current log file, so that it is not taken for a new log after a crash. Its content is safe,
        // because `link_files` gave it a hard link in `instance.logs`.
        if instance.log.exists() {
            fs::remove_file(&instance.log)?;
        }
        fs::rename(&instance.logs, &archived)?;
        let live_instance = None;
        for dir in log_dirs(&archived) {
            compress(&dir, live_instance, INSTANCE_LOG_RETAINED_BYTES.bytes())?;
        }
        Ok(())
    }

    fn archive_dir(&self, env: EnvId, id: InstanceId) -> PathBuf {
        self.paths.logs.join(env.to_string()).join(id.to_string())
    }

    /// The log of an instance, if it exists and belongs to this environment.
    pub fn find(&self, id: InstanceId, env: Option<EnvId>) -> Option<Log> {
        let own = self.paths.instance(id);
        let _held = self.current.lock();
        if own.log.exists() {
            // Readers find only files that have their second name.
            let _ = link_files(&own);
            let _ = Self::ensure_origin(&own);
            let is_in_env = env.is_none_or(|env| origin(&own.logs).is_some_and(|found| found.env_id == env));
            if !is_in_env {
                return None;
            }
            return Some(Log { dir: own.logs.clone(), instance: Some(own), writer: Writer::Monitor });
        }
        let dir = self.archive_dir(env?, id);
        dir.exists().then_some(Log { dir, instance: None, writer: Writer::Monitor })
    }

    /// Lists the logs of existing and deleted instances. With `env`, lists only the logs of that environment.
    pub fn list(&self, env: Option<EnvId>) -> Vec<KnownLog> {
        let mut logs = Vec::new();
        for instance in self.existing_instances() {
            if let Some(origin) = origin(&self.paths.instance(instance).logs) {
                logs.push(KnownLog { instance, origin, gone: false, last_request: None });
            }
        }

        // The logs of deleted instances are archived in one directory per environment.
        let env_dirs = match env {
            Some(env) => vec![env.to_string()],
            None => names(&self.paths.logs),
        };
        for env_dir in env_dirs {
            let dir = self.paths.logs.join(env_dir);
            for name in names(&dir) {
                if let Ok(instance) = name.parse()
                    && let Some(origin) = origin(&dir.join(&name))
                {
                    let last_request = request_after_end(&dir.join(name), &origin);
                    logs.push(KnownLog { instance, origin, gone: true, last_request });
                }
            }
        }

        if let Some(env) = env {
            logs.retain(|log| log.origin.env_id == env);
        }
        logs
    }

    /// The logs of all instances that external receivers get. Those are their output and their access logs.
    pub fn list_versions(&self) -> Vec<ListedLog> {
        let mut logs = Vec::new();
        for id in self.existing_instances() {
            let output = self.paths.instance(id);
            let access = side_paths(output.clone(), ACCESS);
            for (writer, path) in [(Writer::Monitor, output.log), (Writer::Edge, access.log)] {
                if let Ok(log) = fs::metadata(path) {
                    logs.push(ListedLog { id, writer, env: None, version: (log.ino(), log.len()) });
                }
            }
        }

        for env_name in names(&self.paths.logs) {
            let Ok(env) = env_name.parse::<EnvId>() else { continue };
            for name in names(&self.paths.logs.join(env.to_string())) {
                let Ok(id) = name.parse() else { continue };
                let output = ListedLog { id, writer: Writer::Monitor, env: Some(env), version: (0, 0) };
                logs.push(output);
                if self.archive_dir(env, id).join(ACCESS).exists() {
                    logs.push(ListedLog { writer: Writer::Edge, ..output });
                }
            }
        }
        logs
    }

    /// Deletes logs of deleted instances that are too old or too large. `limit_divisor` divides the size limits.
    pub fn evict(&self, now: Timestamp, limit_divisor: u64) {
        let mut archived = Vec::new();
        for env in names(&self.paths.logs) {
            let dir = self.paths.logs.join(&env);
            for name in names(&dir) {
                let path = dir.join(name);
                let size = log_dirs(&path).iter().map(|dir| size_of_parts(dir)).sum::<u64>() + 4096;
                let ended = fs::metadata(path.join(ORIGIN)).map_or(Timestamp::ZERO, |found| modified(&found));
                let process = origin(&path).map(|origin| origin.process);
                archived.push(ArchivedLog { env: env.clone(), process, path, size, ended });
            }
        }
        for path in surplus(archived, now, limit_divisor) {
            if let Err(error) = fs::remove_dir_all(&path) {
                tracing::warn!(path = %path.display(), %error, "an old log cannot be deleted");
            }
        }
    }
}

const ORIGIN: &str = "origin.json";
const ACCESS: &str = "access";
const LIFECYCLE: &str = "lifecycle";

/// The directory of an instance's output, and those of its other logs.
fn log_dirs(dir: &Path) -> [PathBuf; 3] {
    [dir.to_owned(), dir.join(ACCESS), dir.join(LIFECYCLE)]
}

/// The file that [`append`] has written to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Appended {
    ToCurrentFile,
    /// The file before it can be compressed now.
    ToNewFile,
}

/// Adds records to a log that the agent writes itself. The caller holds the lock of that log.
fn append(own: &InstancePaths, records: &[u8]) -> io::Result<Appended> {
    let has_room =
        fs::metadata(&own.log).is_ok_and(|log| log.nlink() > 1 && log.len() < LOG_ROTATE_BYTES.bytes());
    if !has_room {
        if !own.logs.exists() {
            fs::DirBuilder::new().mode(0o700).create(&own.logs)?;
        }
        let number = parts(&own.logs)?.last().map_or(1, |part| part.number + 1);
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&own.log_next)?;
        // The order matters: readers assume that a numbered file has ended unless it is the current one.
        fs::rename(&own.log_next, &own.log)?;
        fs::hard_link(&own.log, own.logs.join(format!("{number:08}")))?;
    }

    // After a failed write the next records go to a new file, because nothing may follow half a record.
    if let Err(error) = OpenOptions::new().append(true).open(&own.log)?.write_all(records) {
        drop(fs::remove_file(&own.log));
        return Err(error);
    }
    Ok(if has_room { Appended::ToCurrentFile } else { Appended::ToNewFile })
}

/// When the access log in the directory of a deleted instance was last written, if that was after the instance ended.
fn request_after_end(dir: &Path, origin: &Origin) -> Option<Timestamp> {
    let file = fs::metadata(dir.join(ACCESS).join("current")).ok()?;
    let fraction = DurationMs::from_ms(u64::try_from(file.mtime_nsec()).ok()? / 1_000_000);
    let written = modified(&file).plus(fraction);
    let (ended, _) = origin.ended.as_ref()?;
    if written > *ended { Some(written) } else { None }
}

/// Reads the origin of the log in a directory.
pub fn origin(dir: &Path) -> Option<Origin> {
    serde_json::from_slice(&fs::read(dir.join(ORIGIN)).ok()?).ok()
}

fn write_origin(dir: &Path, origin: &Origin) -> io::Result<()> {
    let new = dir.join("origin.tmp");
    fs::write(&new, serde_json::to_vec(origin)?)?;
    fs::rename(new, dir.join(ORIGIN))
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

fn modified(of: &Metadata) -> Timestamp {
    Timestamp::from_ms(u64::try_from(of.mtime()).unwrap_or(0) * 1000)
}

/// The disk space of the log files in a directory; zero if that cannot be read.
fn size_of_parts(dir: &Path) -> u64 {
    let parts = parts(dir).unwrap_or_default();
    parts.iter().map(|part| fs::metadata(&part.path).map_or(0, |metadata| metadata.len())).sum()
}

fn is_file(part: &Part, file: &Metadata) -> bool {
    fs::metadata(&part.path).is_ok_and(|found| found.ino() == file.ino())
}

/// Lists the log files in a directory, the oldest first.
pub fn parts(dir: &Path) -> io::Result<Vec<Part>> {
    let entries = match fs::read_dir(dir) {
        // Most instances have no access log, and those of version 1.0 have no lifecycle lines.
        Err(error)
            if error.kind() == io::ErrorKind::NotFound
                && (dir.ends_with(ACCESS) || dir.ends_with(LIFECYCLE)) =>
        {
            return Ok(Vec::new());
        }
        entries => entries?,
    };

    let mut parts = BTreeMap::new();
    for entry in entries {
        // A name is `NUMBER`, or `NUMBER.SIZE.zst` for a compressed file.
        let name = entry?.file_name();
        let mut words = name.to_str().unwrap_or_default().split('.');
        let Some(number) = words.next().and_then(|word| word.parse().ok()) else { continue };
        let uncompressed_size = match (words.next(), words.next()) {
            (None, _) => None,
            (Some(size), Some("zst")) => size.parse().ok(),
            _ => continue,
        };

        // During compression a plain and a compressed file have the same number. The compressed one is listed.
        let is_compressed = uncompressed_size.is_some();
        let part = Part { number, path: dir.join(&name), uncompressed_size };
        if is_compressed || !parts.contains_key(&number) {
            parts.insert(number, part);
        }
    }
    Ok(parts.into_values().collect())
}

/// Creates the second names of the monitor's current and next file, and the next file itself.
fn link_files(own: &InstancePaths) -> io::Result<()> {
    let dir = &own.logs;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;

    let mut number = parts(dir)?.last().map_or(1, |part| part.number + 1);
    if fs::metadata(&own.log).is_ok_and(|log| log.nlink() < 2) {
        fs::hard_link(&own.log, dir.join(format!("{number:08}")))?;
        number += 1;
    }

    let new = dir.join(format!("{number:08}"));
    let linked = match fs::metadata(&own.log_next) {
        Ok(next) if next.nlink() > 1 => return Ok(()),
        Ok(_) => fs::hard_link(&own.log_next, &new),
        Err(_) => {
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
            fs::hard_link(&new, &own.log_next)
        }
    };
    match linked {
        // The monitor has just used or created it. The next call handles that.
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) => {
            Ok(())
        }
        other => other,
    }
}

/// Completes the last lines of the previous run, so that they are not joined with those of the next one.
fn end_lines(log: &Path) -> io::Result<()> {
    let mut log = OpenOptions::new().read(true).append(true).open(log)?;
    let size = log.metadata()?.len();
    let tail = 64 << 10;
    log.seek(SeekFrom::Start(size.saturating_sub(tail)))?;
    let mut last = Vec::new();
    log.read_to_end(&mut last)?;
    if last.last().is_some_and(|byte| *byte != b'\n') {
        log.write_all(b"\n")?;
    }
    let mut joiner = LineJoiner::default();
    let mut time = String::new();
    for raw in last.split(|byte| *byte == b'\n').skip(usize::from(size > tail)) {
        let Some(record) = Record::parse(raw) else { continue };
        joiner.join(record);
        time =
            String::from_utf8_lossy(raw.split(|byte| *byte == b' ').next().unwrap_or_default()).into_owned();
    }
    joiner.flush().try_for_each(|line| writeln!(log, "{time} {} F ", line.stream.as_str()))
}

/// Makes the monitor continue in the next file. Returns false if there is no monitor.
fn reopen(own: &InstancePaths) -> bool {
    let pipe = OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(own.bundle.join("ctl"));
    pipe.and_then(|mut pipe| pipe.write_all(REOPEN)).is_ok()
}

/// Compresses the log files in `dir`, the newest first, until they hold `limit` bytes of text. Deletes older files.
///
/// `live_instance` is given if an instance still writes to this log. The files that it uses are left alone.
fn compress(dir: &Path, live_instance: Option<&InstancePaths>, limit: u64) -> io::Result<()> {
    let mut candidates = parts(dir)?;
    let mut open_inodes = BTreeSet::new();
    if let Some(instance) = live_instance {
        // Leave out the newest file, because the instance's monitor may be about to switch to it.
        candidates.pop();

        // Find the files that the monitor has open. At any time it may rename `log_next` to `log`. So `log_next` is
        // checked first: if the rename happens in between, the file is then found as `log`.
        for path in [&instance.log_next, &instance.log] {
            if let Ok(metadata) = fs::metadata(path) {
                open_inodes.insert(metadata.ino());
            }
        }
    }

    let mut kept_bytes = 0;
    for part in candidates.into_iter().rev() {
        let metadata = fs::metadata(&part.path)?;
        if open_inodes.contains(&metadata.ino()) {
            continue;
        }
        if kept_bytes >= limit || metadata.len() == 0 {
            fs::remove_file(&part.path)?;
            continue;
        }

        kept_bytes += match part.uncompressed_size {
            Some(text_bytes) => text_bytes,
            None => compress_file(dir, &part, &metadata)?,
        };
    }
    Ok(())
}

fn compress_file(dir: &Path, part: &Part, found: &Metadata) -> io::Result<u64> {
    let new = dir.join("packing.tmp");
    let mut from = File::open(&part.path)?;
    let mut to = zstd::Encoder::new(File::create(&new)?, 1)?;
    let mut size = 0;
    let mut lines = 0;
    let mut chunk = vec![0; 128 << 10];
    loop {
        let count = from.read(&mut chunk)?;
        if count == 0 {
            break;
        }
        to.write_all(&chunk[..count])?;
        size += count as u64;
        lines += chunk[..count].iter().filter(|byte| **byte == b'\n').count() as u64;
    }
    let file = to.finish()?;
    // Readers use it to skip files that are too old.
    file.set_modified(found.modified()?)?;
    let text = size.saturating_sub(lines * RECORD_HEAD);
    fs::rename(new, dir.join(format!("{:08}.{text}.zst", part.number)))?;
    fs::remove_file(&part.path)?;
    Ok(text)
}

/// How long to wait before the next rotation.
pub fn pause(is_busy: bool) -> DurationMs {
    if is_busy { LOG_BUSY_CHECK_INTERVAL } else { LOG_SIZE_CHECK_INTERVAL }
}
