//! Collects the next batch for a receiver. Each instance gets a limited share of it.

use super::Entry;
use crate::{
    cursor::{Cursor, LogSource, Step},
    lines::{Line, LineJoiner},
    store::{ListedLog, LogStore, Origin, Position, Writer, origin},
};
use holdfast_api::LogStream;
use holdfast_os::{Clock, SystemClock};
use holdfast_types::{EnvId, InstanceId};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, HashMap},
    io,
    path::Path,
    sync::Arc,
};

/// The size of a batch.
const BATCH: usize = 1 << 20;
/// The share of one instance.
const SHARE: usize = 512 << 10;
/// What each line counts besides its text.
const LINE_OVERHEAD: usize = 64;

/// How much of each log was delivered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Offsets {
    instances: BTreeMap<InstanceId, Offset>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    access: BTreeMap<InstanceId, Offset>,
    /// False before the first batch. Logs of instances that were deleted before that are not delivered.
    #[serde(default)]
    has_begun: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Offset {
    /// The position after the last accepted line.
    next: Position,
    /// Whether the instance is deleted and its whole log was delivered.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    done: bool,
}

impl Offsets {
    fn for_writer(&mut self, writer: Writer) -> &mut BTreeMap<InstanceId, Offset> {
        // Lifecycle lines are not delivered, so they have no offsets.
        if writer == Writer::Edge { &mut self.access } else { &mut self.instances }
    }

    /// Reads a file. If it is missing or damaged, nothing was delivered.
    pub(super) fn read(path: &Path) -> Self {
        std::fs::read(path).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
    }

    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        let new = path.with_extension("tmp");
        std::fs::write(&new, serde_json::to_vec(self)?)?;
        std::fs::rename(new, path)
    }
}

/// The lines that are sent together.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) entries: Vec<Entry>,
    /// The offsets after it; `None` if nothing has changed.
    pub(super) offsets: Option<Offsets>,
    /// The number of gaps in it.
    pub(super) gaps: u64,
}

impl Batch {
    fn push(&mut self, instance: InstanceId, origin: &Arc<Origin>, line: Line) {
        self.entries.push(Entry { instance, origin: Arc::clone(origin), line });
    }
}

/// Collects batches.
pub(super) struct Collector {
    store: Arc<LogStore>,
    /// How much was delivered.
    pub(super) offsets: Offsets,
    /// The version of each log that was read to its end.
    fully_read_versions: HashMap<(InstanceId, Writer), (u64, u64)>,
    /// The last log in the previous batch. The next one starts with its successor.
    last_read_log: Option<(InstanceId, Writer)>,
}

impl Collector {
    pub(super) fn new(store: Arc<LogStore>, offsets: Offsets) -> Self {
        Self { store, offsets, fully_read_versions: HashMap::new(), last_read_log: None }
    }

    /// Collects the next batch of undelivered lines. Reads one log after the other until the batch is full.
    pub(super) fn batch(&mut self) -> Batch {
        let mut batch = Batch::default();
        let mut offsets = self.offsets.clone();
        let mut logs = self.store.list_versions();

        // Forget the offsets of logs that no longer exist.
        offsets.instances.retain(|id, _| logs.iter().any(|log| log.id == *id));
        offsets.access.retain(|id, _| logs.iter().any(|log| log.id == *id));

        // A new receiver does not get the logs of instances that were deleted before its first batch.
        if !offsets.has_begun {
            for log in logs.iter().filter(|log| log.is_archived()) {
                offsets.for_writer(log.writer).insert(log.id, Offset { done: true, ..Offset::default() });
            }
            offsets.has_begun = true;
        }

        // The logs take turns: this batch starts with the log that follows the last log of the previous batch.
        logs.sort_by_key(|log| (log.id, log.writer));
        if let Some(last) = self.last_read_log {
            let start = logs.partition_point(|log| (log.id, log.writer) <= last);
            logs.rotate_left(start);
        }

        let mut size = 0;
        for log in logs {
            let ListedLog { id, writer, env, version } = log;
            let offset = offsets.for_writer(writer).get(&id).copied().unwrap_or_default();
            // A log has nothing new if an earlier batch has read this very version of it to the end.
            let is_unchanged =
                !log.is_archived() && self.fully_read_versions.get(&(id, writer)) == Some(&version);
            if offset.done || is_unchanged {
                continue;
            }
            if size >= BATCH {
                break;
            }

            self.last_read_log = Some((id, writer));
            match self.read_share(id, writer, env, offset.next, &mut batch) {
                Ok(ReadProgress { size: added, next, step }) => {
                    size += added;
                    let done = step == Step::Ended && log.is_archived();
                    offsets.for_writer(writer).insert(id, Offset { next, done });
                    // `Idle` means that the log has no more lines for now.
                    if step == Step::Idle {
                        self.fully_read_versions.insert((id, writer), version);
                    }
                }
                Err(error) => {
                    tracing::debug!(instance = %id, %error, "its log cannot be read; retrying")
                }
            }
        }

        if offsets != self.offsets {
            batch.offsets = Some(offsets);
        }
        batch
    }

    /// Adds the lines of one log to a batch, starting at `from`. Stops at the end of the log or after [`SHARE`] bytes.
    fn read_share(
        &self,
        id: InstanceId,
        writer: Writer,
        env: Option<EnvId>,
        from: Position,
        batch: &mut Batch,
    ) -> io::Result<ReadProgress> {
        let no_progress = ReadProgress { size: 0, next: from, step: Step::Idle };
        let Some(log) = self.store.find(id, env) else { return Ok(no_progress) };
        let Some(origin) = origin(&log.dir).map(Arc::new) else { return Ok(no_progress) };
        let is_instance_deleted = log.instance.is_none();

        let source = LogSource { store: Arc::clone(&self.store), id, env };
        let mut cursor = Cursor::open(source, log.for_writer(writer), from, None)?;
        if cursor.has_gap() {
            batch.gaps += 1;
            batch.push(id, &origin, gap_line());
        }

        let mut joiner = LineJoiner::default();
        let mut size = 0;
        let mut next = cursor.position();
        loop {
            let step = cursor.step(&mut |record_end, record| {
                if let Some(line) = joiner.join(record) {
                    size += line.text.len() + LINE_OVERHEAD;
                    batch.push(id, &origin, line);
                }
                // Advance only between lines, so that the next batch does not start in the middle of a line.
                if joiner.is_empty() {
                    next = record_end;
                }
            })?;

            // A deleted instance will never finish its incomplete lines, so send them as they are.
            if step == Step::Ended && is_instance_deleted {
                for line in joiner.flush() {
                    batch.push(id, &origin, line);
                }
                next = cursor.position();
            }
            if step != Step::More || size >= SHARE {
                return Ok(ReadProgress { size, next, step });
            }
        }
    }
}

struct ReadProgress {
    /// What the lines that were read count towards the size of the batch.
    size: usize,
    /// The position after those lines.
    next: Position,
    step: Step,
}

/// The line about a gap.
fn gap_line() -> Line {
    let text = "holdfast: lines are missing here: they were removed before delivery to this receiver";
    let at = SystemClock.now().as_ms() * 1_000_000;
    Line { at, stream: LogStream::Stderr, text: text.into(), ends: true, event: None }
}
