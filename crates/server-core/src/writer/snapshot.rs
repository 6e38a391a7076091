//! Snapshots of the state: one version byte, then postcard.
//!
//! A snapshot only saves time: one of another version is ignored and the whole log is replayed.

use holdfast_domain::State;
use holdfast_log::Log;
use holdfast_types::EventId;
use std::io;

/// Incremented when the shape of [`State`] differs from that of the last release.
const VERSION: u8 = 1;

/// Writes a state.
///
/// # Errors
/// The writer failed.
pub(crate) fn encode(state: &State, to: &mut dyn io::Write) -> io::Result<()> {
    to.write_all(&[VERSION])?;
    postcard::to_io(state, to).map(|_| ()).map_err(io::Error::other)
}

/// Reads what [`encode`] wrote.
fn decode(bytes: &[u8]) -> Result<State, postcard::Error> {
    match bytes.split_first() {
        Some((&VERSION, body)) => postcard::from_bytes(body),
        _ => Err(postcard::Error::DeserializeBadEncoding),
    }
}

/// The newest usable snapshot; an empty state if there is none.
pub(crate) fn load(log: &dyn Log, head: EventId) -> State {
    let loaded = match log.load_snapshot() {
        Ok(loaded) => loaded,
        Err(error) => {
            tracing::warn!(%error, "no usable snapshot; replaying the whole log");
            None
        }
    };
    let state = loaded.and_then(|(at, bytes)| match decode(&bytes) {
        Ok(state) if state.head == at && at <= head => Some(state),
        Ok(state) if state.head == at => {
            tracing::warn!(%at, %head, "the snapshot is newer than the committed log; replaying the whole log");
            None
        }
        _ => {
            tracing::warn!(%at, "the snapshot has another format; replaying the whole log");
            None
        }
    });
    state.unwrap_or_default()
}
