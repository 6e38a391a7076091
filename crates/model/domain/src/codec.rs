//! How an event is stored: one byte of format version, then postcard.
//!
//! Postcard numbers enum variants by their place, which is why [`Event`] only ever grows at its
//! end. The version byte is the oldest format that has the event, so an older Holdfast stops at it and says why.

use crate::event::{Actor, Envelope, Event};
use holdfast_types::{Epoch, EventId, RequestId, RoleScope, Timestamp, limits::EVENT_FORMAT};

/// The format of the events that need no feature.
const FIRST_FORMAT: u8 = 1;

/// An event that cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Written by a newer Holdfast.
    #[error("event {id} has format version {version}; this Holdfast reads up to {EVENT_FORMAT}")]
    Newer { id: EventId, version: u8 },
    /// No version of Holdfast writes these bytes.
    #[error("event {id} cannot be decoded")]
    Malformed {
        id: EventId,
        #[source]
        source: PostcardError,
    },
}

/// Why postcard cannot decode a slice of bytes.
pub type PostcardError = postcard::DeserializerError<postcard::UnexpectedEnd, std::convert::Infallible>;

#[derive(serde::Serialize)]
struct Stored<'a>(
    Timestamp,
    Actor,
    Option<RequestId>,
    Option<EventId>,
    u64,
    &'a Event,
    Option<&'a RoleScope>,
);

/// The stored form of an envelope, without id and epoch: the log knows those.
pub fn encode(envelope: &Envelope) -> Vec<u8> {
    let Envelope { at, actor, request, cause, sequence, scope, event, .. } = envelope;
    let mut bytes = Vec::with_capacity(ENCODE_BUFFER_BYTES);
    bytes.push(event.feature().map_or(FIRST_FORMAT, |feature| feature.since_format));
    let stored = Stored(*at, *actor, *request, *cause, *sequence, event, scope.as_ref());
    postcard::serialize_with_flavor(&stored, bytes).expect("an event has no type that postcard refuses")
}

/// Room for most events; the others grow.
const ENCODE_BUFFER_BYTES: usize = 384;

/// Reads what [`encode`] wrote.
///
/// # Errors
/// A newer format, or bytes that are no event.
pub fn decode(id: EventId, epoch: Epoch, bytes: &[u8]) -> Result<Envelope, Error> {
    let (&version, body) = bytes.split_first().unwrap_or((&0, &[]));
    if version < FIRST_FORMAT || u32::from(version) > EVENT_FORMAT {
        return Err(Error::Newer { id, version });
    }

    let (at, actor, request, cause, sequence, event, scope) =
        postcard::from_bytes(body).map_err(|source| Error::Malformed { id, source })?;
    Ok(Envelope { id, epoch, at, actor, request, cause, sequence, scope, event })
}

/// Stores a value as JSON, also where the rest has no field names, so that its type may get new fields.
pub(crate) mod as_text {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de, de::DeserializeOwned, ser};

    pub(crate) fn serialize<T: Serialize, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() {
            return value.serialize(to);
        }
        to.serialize_str(&serde_json::to_string(value).map_err(ser::Error::custom)?)
    }

    pub(crate) fn deserialize<'de, T: DeserializeOwned, D: Deserializer<'de>>(
        from: D,
    ) -> Result<T, D::Error> {
        let text = if from.is_human_readable() {
            serde_json::Value::deserialize(from)?.to_string()
        } else {
            String::deserialize(from)?
        };

        // Each kind of reader gets its own copy of the code for `T`. The API reads slices too, and shares this copy.
        serde_json::from_slice(text.as_bytes()).map_err(de::Error::custom)
    }
}
