//! How an event is stored: one byte of format version, then postcard.
//!
//! Postcard numbers enum variants by their place, which is why [`Event`] only ever grows at its
//! end. A later format gets the next version byte and a `migrate` beside this reader.

use crate::event::{Actor, Envelope, Event};
use holdfast_types::{Epoch, EventId, RequestId, RoleScope, Timestamp};

const VERSION: u8 = 1;

/// An event that cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Written by a newer Holdfast.
    #[error("event {id} has format version {version}; this Holdfast reads up to {VERSION}")]
    Newer { id: EventId, version: u8 },
    /// No version of Holdfast writes these bytes.
    #[error("event {id} cannot be decoded")]
    Malformed {
        id: EventId,
        #[source]
        source: postcard::Error,
    },
}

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
    bytes.push(VERSION);
    let stored = Stored(*at, *actor, *request, *cause, *sequence, event, scope.as_ref());
    postcard::serialize_with_flavor(&stored, VecFlavor(bytes))
        .expect("an event has no type that postcard refuses")
}

/// Room for most events; the others grow.
const ENCODE_BUFFER_BYTES: usize = 384;

/// Writes into a vector with what is in it before. Postcard's own way to do that goes through an iterator for each
/// byte, of which ids have many: half of the time that an event took.
struct VecFlavor(Vec<u8>);

impl postcard::ser_flavors::Flavor for VecFlavor {
    type Output = Vec<u8>;

    fn try_extend(&mut self, data: &[u8]) -> postcard::Result<()> {
        self.0.extend_from_slice(data);
        Ok(())
    }

    fn try_push(&mut self, data: u8) -> postcard::Result<()> {
        self.0.push(data);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<Vec<u8>> {
        Ok(self.0)
    }
}

/// Reads what [`encode`] wrote.
///
/// # Errors
/// A newer format, or bytes that are no event.
pub fn decode(id: EventId, epoch: Epoch, bytes: &[u8]) -> Result<Envelope, Error> {
    let Some((&VERSION, body)) = bytes.split_first() else {
        return Err(Error::Newer { id, version: bytes.first().copied().unwrap_or(0) });
    };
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
        if from.is_human_readable() {
            return T::deserialize(from);
        }
        serde_json::from_str(&String::deserialize(from)?).map_err(de::Error::custom)
    }
}
