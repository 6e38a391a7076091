//! Collects the next batch for a receiver. Each instance gets a limited share of it.

use super::Entry;
use crate::{
    cursor::{Cursor, LogSource, Step},
    lines::{Line, LineJoiner},
    store::{ListedLog, Position, Store, Writer, origin},
};
use holdfast_api::LogStream;
use holdfast_rt::{Clock, SystemClock};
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
    fn of(&mut self, writer: Writer) -> &mut BTreeMap<InstanceId, Offset> {
        match writer {
            Writer::Monitor => &mut self.instances,
            Writer::Edge => &mut self.access,
        }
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

/// Collects batches.
pub(super) struct Collector {
    store: Arc<Store>,
    /// How much was delivered.
    pub(super) offsets: Offsets,
    /// The version of each log that was read to its end.
    finished: HashMap<(InstanceId, Writer), (u64, u64)>,
    /// The last log in the previous batch. The next one starts with its successor.
    last: Option<(InstanceId, Writer)>,
}

impl Collector {
    pub(super) fn new(store: Arc<Store>, offsets: Offsets) -> Self {
        Self { store, offsets, finished: HashMap::new(), last: None }
    }

    /// The next batch.
    pub(super) fn batch(&mut self) -> Batch {
        let mut batch = Batch::default();
        let mut offsets = self.offsets.clone();
        let mut listed = self.store.ids();
        offsets.instances.retain(|id, _| listed.iter().any(|one| one.id == *id));
        offsets.access.retain(|id, _| listed.iter().any(|one| one.id == *id));
        if !offsets.has_begun {
            for one in listed.iter().filter(|one| one.env.is_some()) {
                offsets.of(one.writer).insert(one.id, Offset { done: true, ..Offset::default() });
            }
            offsets.has_begun = true;
        }
        listed.sort_by_key(|one| {
            (self.last.is_some_and(|last| (one.id, one.writer) <= last), one.id, one.writer)
        });
        let mut size = 0;
        for ListedLog { id, writer, env, version } in listed {
            let offset = offsets.of(writer).get(&id).copied().unwrap_or_default();
            if offset.done || env.is_none() && self.finished.get(&(id, writer)) == Some(&version) {
                continue;
            }
            if size >= BATCH {
                break;
            }
            self.last = Some((id, writer));
            match self.take(id, writer, env, offset.next, &mut batch) {
                Ok(ReadProgress { text, next, step }) => {
                    size += text;
                    let done = step == Step::Ended && env.is_some();
                    offsets.of(writer).insert(id, Offset { next, done });
                    if step == Step::Idle {
                        self.finished.insert((id, writer), version);
                    }
                }
                Err(error) => {
                    tracing::debug!(instance = %id, %error, "its log cannot be read; retrying")
                }
            }
        }
        batch.offsets = (offsets != self.offsets).then_some(offsets);
        batch
    }

    /// Reads the share of one log, starting at `from`.
    fn take(
        &self,
        id: InstanceId,
        writer: Writer,
        env: Option<EnvId>,
        from: Position,
        batch: &mut Batch,
    ) -> io::Result<ReadProgress> {
        let nothing = ReadProgress { text: 0, next: from, step: Step::Idle };
        let Some(log) = self.store.find(id, env) else { return Ok(nothing) };
        let Some(found) = origin(&log.dir) else { return Ok(nothing) };
        let origin = Arc::new(found);
        let is_gone = log.instance.is_none();
        let source = LogSource { store: Arc::clone(&self.store), id, env };
        let mut cursor = Cursor::open(source, log.of(writer), from, None)?;
        let mut joiner = LineJoiner::default();
        let entry = |line: Line| Entry { instance: id, origin: Arc::clone(&origin), line };
        if cursor.has_gap() {
            batch.gaps += 1;
            batch.entries.push(entry(missing()));
        }
        let mut text = 0;
        let mut next = cursor.position();
        loop {
            let step = cursor.step(&mut |after, record| {
                if let Some(line) = joiner.join(record) {
                    text += line.text.len() + 64;
                    batch.entries.push(entry(line));
                }
                // The next batch must not start in the middle of a line.
                if joiner.is_empty() {
                    next = after;
                }
            })?;
            if step == Step::Ended && is_gone {
                batch.entries.extend(joiner.flush().map(entry));
                next = cursor.position();
            }
            if step != Step::More || text >= SHARE {
                return Ok(ReadProgress { text, next, step });
            }
        }
    }
}

struct ReadProgress {
    text: usize,
    /// The position after it.
    next: Position,
    step: Step,
}

/// The line about a gap.
fn missing() -> Line {
    let text = "holdfast: lines are missing here: they were removed before delivery to this receiver";
    let at = SystemClock.now().as_ms() * 1_000_000;
    Line { at, stream: LogStream::Stderr, text: text.into(), ends: true }
}
