//! Snapshots of the state and the views, both at the same event.
//!
//! ```text
//!   version byte | hash of the source code | state (postcard) | views (postcard; absent while one is quarantined)
//! ```
//! A snapshot only saves time. What it lacks, or what this build cannot read, is replayed from the log.

use super::{Core, StartError, replay};
use holdfast_domain::{State, view::Views};
use holdfast_log::{Log, SnapshotError};
use holdfast_types::EventId;
use std::{
    io::{self, Write as _},
    sync::atomic::Ordering,
};

/// The version of the layout above.
const VERSION: u8 = 1;
/// Differs between builds whose state or views may differ; see `build.rs`.
const SOURCE_HASH: &str = env!("SNAPSHOT_SOURCE_HASH");
/// Events between two snapshots of a small state. A start replays about this many at most.
const INTERVAL_MIN: u64 = 5_000;
/// Events between two snapshots of a large state.
const INTERVAL_MAX: u64 = 50_000;
/// Between those bounds, snapshots write this many bytes for each event.
const BYTES_PER_EVENT: u64 = 1024;

/// Why a snapshot was not saved. The text includes the cause.
#[derive(Debug, thiserror::Error)]
pub enum SaveSnapshotError {
    /// The state and the views could not be brought to the same event.
    #[error("{}", with_cause(.0))]
    Replay(StartError),
    /// The log could not store the snapshot.
    #[error("{}", with_cause(.0))]
    Write(SnapshotError),
}

/// What a server starts from. The default is the start of the log.
#[derive(Default)]
pub(super) struct Snapshot {
    pub(super) state: State,
    /// The views at the head of the state, unless they have to be rebuilt.
    pub(super) views: Option<Views>,
    /// The size of the stored form.
    pub(super) bytes: u64,
}

impl Core {
    /// Writes a snapshot of the current state and views, and returns its event. Blocks.
    ///
    /// # Errors
    /// The snapshot could not be written. The log continues without it.
    pub fn save_snapshot(&self) -> Result<EventId, SaveSnapshotError> {
        let result = self.write_snapshot();
        let failure = result.as_ref().err().map(ToString::to_string);
        if let Some(why) = &failure {
            tracing::error!(%why, "the snapshot failed; the log continues without it");
        }
        *self.0.snapshot_error.lock() = failure;
        result
    }

    /// The number of events between two snapshots. It grows with their size and with the number of remembered
    /// requests, so that a large or busy server does not write snapshots all day.
    pub(super) fn snapshot_interval(&self) -> u64 {
        let by_size = self.0.snapshot_bytes.load(Ordering::Relaxed) / BYTES_PER_EVENT;
        by_size.clamp(INTERVAL_MIN, INTERVAL_MAX).max(self.state().requests.len() as u64)
    }

    fn write_snapshot(&self) -> Result<EventId, SaveSnapshotError> {
        let (state, views) = self.state_and_views().map_err(SaveSnapshotError::Replay)?;
        let head = state.head;

        let core = self.clone();
        let write = Box::new(move |to: &mut dyn io::Write| -> io::Result<()> {
            let mut counted = CountingWriter { to, bytes: 0 };
            encode(&state, &views, &mut counted)?;
            core.0.snapshot_bytes.store(counted.bytes, Ordering::Relaxed);
            Ok(())
        });
        self.0.log.save_snapshot(head, write).map_err(SaveSnapshotError::Write)?;
        Ok(head)
    }

    /// Copies of the state and the views at one event. They follow the log separately, so either may be ahead.
    fn state_and_views(&self) -> Result<(State, Views), StartError> {
        let (mut views, viewed) = self.with_views(|views| (views.clone(), *self.0.views_head.borrow()));
        let mut state = self.state().as_ref().clone();

        let log = self.0.log.as_ref();
        let head = state.head.max(viewed).min(log.head().event);
        replay(log, state.head, head, |page| page.iter().for_each(|event| state.apply(event)))?;
        replay(log, viewed, head, |page| views.apply_all(page))?;
        Ok((state, views))
    }
}

/// The newest usable snapshot that is not ahead of `head`, the committed end of the log.
pub(super) fn load(log: &dyn Log, head: EventId) -> Snapshot {
    let (at, bytes) = match log.load_snapshot() {
        Ok(Some(stored)) => stored,
        Ok(None) => return Snapshot::default(),
        Err(error) => {
            tracing::warn!(%error, "no usable snapshot; replaying the whole log");
            return Snapshot::default();
        }
    };
    if at > head {
        tracing::warn!(%at, %head, "the snapshot is newer than the committed log; replaying the whole log");
        return Snapshot::default();
    }

    let Some(snapshot) = decode(&bytes).filter(|snapshot| snapshot.state.head == at) else {
        tracing::warn!(%at, "the snapshot is of another version of Holdfast; replaying the whole log");
        return Snapshot::default();
    };
    if snapshot.views.is_none() {
        tracing::warn!(%at, "the snapshot has no usable views; rebuilding them from the whole log");
    }
    snapshot
}

/// Lets postcard write to a stream, so that a snapshot is never in memory as a whole.
/// Postcard writes most values byte by byte, so the stream has a buffer.
struct WriteFlavor<'a>(io::BufWriter<&'a mut dyn io::Write>);

impl postcard::ser_flavors::Flavor for WriteFlavor<'_> {
    type Output = ();
    type PushError = io::Error;
    type FinalizeError = io::Error;

    fn try_extend(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)
    }

    fn try_push(&mut self, byte: u8) -> io::Result<()> {
        self.0.write_all(&[byte])
    }

    fn finalize(mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn write_value(value: &impl serde::Serialize, to: &mut dyn io::Write) -> io::Result<()> {
    postcard::serialize_with_flavor(value, WriteFlavor(io::BufWriter::new(to))).map_err(|error| match error {
        postcard::SerializerError::PushError(error) | postcard::SerializerError::FinalizeError(error) => {
            error
        }
        other => io::Error::other(other),
    })
}

fn encode(state: &State, views: &Views, to: &mut dyn io::Write) -> io::Result<()> {
    to.write_all(&[VERSION])?;
    to.write_all(SOURCE_HASH.as_bytes())?;
    write_value(state, to)?;
    if let Some(rows) = views.rows_at(state.head) {
        write_value(&rows, to)?;
    }
    Ok(())
}

/// Reads what [`encode`] wrote in this build.
fn decode(bytes: &[u8]) -> Option<Snapshot> {
    let body = bytes.strip_prefix(&[VERSION])?.strip_prefix(SOURCE_HASH.as_bytes())?;
    let (state, rest) = postcard::take_from_bytes::<State>(body).ok()?;
    let views = postcard::from_bytes(rest).ok().map(|rows| Views::from_rows(rows, state.head));
    Some(Snapshot { state, views, bytes: bytes.len() as u64 })
}

fn with_cause(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}

struct CountingWriter<'a> {
    to: &'a mut dyn io::Write,
    bytes: u64,
}

impl io::Write for CountingWriter<'_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let written = self.to.write(data)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_of_other_source_code_is_not_read() {
        let mut bytes = Vec::new();
        encode(&State::default(), &Views::new(), &mut bytes).expect("written to memory");
        assert!(decode(&bytes).is_some_and(|snapshot| snapshot.views.is_some()));
        bytes[1] ^= 1;
        assert!(decode(&bytes).is_none());
    }
}
