//! Deltas between two versions of a plan, so that a node gets only what has changed (docs/internals/hosts.md).
//!
//! ```text
//!   server:  plan ─▶ Document ─▶ History ── Update::Whole or Update::Delta ──▶ Replica ─▶ Document ─▶ plan  :node
//! ```
//! A delta is made of the JSON text, so it needs no code for any field of a plan.
//!
//! Invariants:
//! - A node acts only on whole plans. A [`Replica`] returns exactly the text that the server had, or an error.
//! - After an error the replica is empty, so the node asks for the whole plan.

mod diff;

use crate::sse::STREAM_MESSAGE_BYTES;
use holdfast_types::Digest;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sha2::{Digest as _, Sha256};
use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock},
};

/// The earlier versions that a [`History`] keeps. A node that is further behind gets the whole document.
const EARLIER_VERSIONS_MAX: usize = 16;
/// The bytes of those versions together. The last one before the newest is kept whatever its size.
const EARLIER_BYTES_MAX: usize = 16 << 20;

/// A JSON text with its SHA-256. Clones share the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document {
    text: Arc<str>,
    digest: Digest,
}

/// How to make a document from an earlier one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    /// The digest of the earlier document.
    base: Digest,
    /// The digest of the result.
    digest: Digest,
    /// The result, from its start to its end.
    pieces: Vec<Piece>,
}

/// A part of a document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
enum Piece {
    /// The bytes of the earlier document from the first offset up to the second.
    Copy(usize, usize),
    /// New text.
    Text(String),
}

/// What a server sends to bring a [`Replica`] up to date.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Update {
    /// The whole JSON text.
    Whole(Arc<str>),
    /// The difference from the document that the replica has.
    Delta(Arc<Delta>),
}

/// Why a delta cannot be applied. The node then asks for the whole document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeltaError {
    /// An update before it was lost, or it has arrived late.
    #[error("a delta is for another version than the one that this node has")]
    OtherBase,
    /// A piece is outside of the base, or the result is too large or has another digest.
    #[error("a delta does not lead to the version that it names")]
    WrongResult,
}

impl Document {
    /// The JSON text of a value, without formatting.
    pub fn of(value: &impl Serialize) -> Self {
        Self::new(serde_json::to_string(value).expect("a plan has no type that JSON refuses").into())
    }

    fn new(text: Arc<str>) -> Self {
        let digest = Digest::from_sha256(Sha256::digest(text.as_bytes()).into());
        Self { text, digest }
    }

    /// The JSON text, which has no line breaks.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The SHA-256 of the text.
    pub fn digest(&self) -> &Digest {
        &self.digest
    }

    /// The value that the text stands for.
    ///
    /// # Errors
    /// The text is not a `T`.
    pub fn parse<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        serde_json::from_str(&self.text)
    }

    /// The update for a replica that has `base`: a delta, unless there is no base or the whole text is shorter.
    pub fn update_from(&self, base: Option<&Self>) -> Update {
        if let Some(base) = base {
            let pieces = diff::pieces(&base.text, &self.text);
            let delta = Delta { base: base.digest.clone(), digest: self.digest.clone(), pieces };
            if delta.encoded_bytes() < self.text.len() {
                return Update::Delta(Arc::new(delta));
            }
        }
        Update::Whole(Arc::clone(&self.text))
    }

    fn patched(&self, delta: &Delta) -> Result<Self, DeltaError> {
        if delta.base != self.digest {
            return Err(DeltaError::OtherBase);
        }

        let mut text = String::with_capacity(self.text.len());
        for piece in &delta.pieces {
            let part = match piece {
                Piece::Copy(start, end) => self.text.get(*start..*end).ok_or(DeltaError::WrongResult)?,
                Piece::Text(new) => new,
            };
            // A node must be able to read each of its plans whole too, or it would be stuck after its next start.
            if text.len() + part.len() > STREAM_MESSAGE_BYTES {
                return Err(DeltaError::WrongResult);
            }
            text.push_str(part);
        }

        let result = Self::new(text.into());
        if result.digest == delta.digest { Ok(result) } else { Err(DeltaError::WrongResult) }
    }
}

impl Delta {
    fn encoded_bytes(&self) -> usize {
        serde_json::to_vec(self).expect("a delta is plain data").len()
    }
}

/// A node's copy of a document of the server.
#[derive(Debug, Default)]
pub struct Replica {
    held: Option<Document>,
}

impl Replica {
    /// The digest of the document that it has.
    pub fn digest(&self) -> Option<&Digest> {
        self.held.as_ref().map(Document::digest)
    }

    /// Applies an update, and returns the new document.
    ///
    /// # Errors
    /// The update is a delta that does not fit. The replica is empty then.
    pub fn apply(&mut self, update: Update) -> Result<&Document, DeltaError> {
        let base = self.held.take();
        let document = match update {
            Update::Whole(text) => Document::new(text),
            Update::Delta(delta) => base.ok_or(DeltaError::OtherBase)?.patched(&delta)?,
        };
        Ok(self.held.insert(document))
    }
}

/// The last versions of a document that many nodes share. Each delta is computed once, for all nodes that need it.
#[derive(Debug)]
pub struct History {
    newest: Document,
    /// The newest first.
    earlier: VecDeque<EarlierVersion>,
}

#[derive(Debug)]
struct EarlierVersion {
    document: Document,
    /// From this version to the newest.
    update: OnceLock<Update>,
}

impl History {
    /// The history in which `newest` follows the versions of `before`.
    pub fn new(newest: Document, before: Option<&Self>) -> Self {
        let mut earlier = VecDeque::new();
        let mut bytes = 0;
        for document in before.into_iter().flat_map(Self::versions) {
            bytes += document.text.len();
            let is_full = earlier.len() == EARLIER_VERSIONS_MAX || bytes > EARLIER_BYTES_MAX;
            if is_full && !earlier.is_empty() {
                break;
            }
            earlier.push_back(EarlierVersion { document: document.clone(), update: OnceLock::new() });
        }
        Self { newest, earlier }
    }

    /// The newest version.
    pub fn newest(&self) -> &Document {
        &self.newest
    }

    /// The update for a replica with this digest. It is the whole document if that version is not kept.
    pub fn update_from(&self, base: Option<&Digest>) -> Update {
        if base == Some(&self.newest.digest) {
            return self.newest.update_from(Some(&self.newest));
        }

        match self.earlier.iter().find(|version| Some(&version.document.digest) == base) {
            Some(version) => {
                version.update.get_or_init(|| self.newest.update_from(Some(&version.document))).clone()
            }
            None => self.newest.update_from(None),
        }
    }

    /// All versions, the newest first.
    fn versions(&self) -> impl Iterator<Item = &Document> {
        std::iter::once(&self.newest).chain(self.earlier.iter().map(|version| &version.document))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    /// A plan with so many routes, of which those in `changed` have a second backend.
    fn plan(routes: usize, changed: &[usize]) -> Document {
        let mut all = serde_json::Map::new();
        for number in 0..routes {
            let mut backends = vec![json!({ "address": format!("[fd00::{number:x}]:80") })];
            if changed.contains(&number) {
                backends.push(json!({ "address": "[fd01::1]:80" }));
            }
            all.insert(format!("route{number:05}"), json!({ "host": "shop.test", "backends": backends }));
        }
        Document::of(&json!({ "generation": changed.len(), "routes": all }))
    }

    fn replica_of(document: &Document) -> Replica {
        Replica { held: Some(document.clone()) }
    }

    fn delta(base: &Document, next: &Document) -> Delta {
        match next.update_from(Some(base)) {
            Update::Delta(delta) => Delta::clone(&delta),
            Update::Whole(_) => panic!("the documents are alike, so a delta is shorter"),
        }
    }

    /// Values with few different keys and texts, so that two of them have parts in common.
    fn json_values() -> impl Strategy<Value = Value> {
        let text = "[ab,:\"\\\\\\[\\]{}é]{0,3}";
        let leaf = prop_oneof![Just(Value::Null), (0..12).prop_map(Value::from), text.prop_map(Value::from)];
        leaf.prop_recursive(4, 48, 5, move |inner| {
            let members = prop::collection::btree_map(text, inner.clone(), 0..5);
            prop_oneof![
                prop::collection::vec(inner, 0..5).prop_map(Value::from),
                members.prop_map(Value::from_iter),
            ]
        })
    }

    proptest! {
        #[test]
        fn pieces_give_the_new_text(shared in json_values(), old in json_values(), new in json_values()) {
            let base = Document::of(&json!([shared, { "a": old, "b": shared }, old]));
            let next = Document::of(&json!([new, shared, { "a": new, "b": shared }]));
            let pieces = diff::pieces(base.text(), next.text());
            let delta = Delta { base: base.digest.clone(), digest: next.digest.clone(), pieces };

            let sent: Delta = Document::of(&delta).parse().expect("a delta");
            prop_assert_eq!(base.patched(&sent), Ok(next));
        }
    }

    #[test]
    fn delta_has_only_what_has_changed() {
        for routes in [10, 10_000] {
            let pieces = delta(&plan(routes, &[]), &plan(routes, &[7])).pieces;
            let new_texts: Vec<&str> = pieces
                .iter()
                .filter_map(|piece| if let Piece::Text(text) = piece { Some(text.as_str()) } else { None })
                .collect();
            assert_eq!(new_texts, ["1,", r#",{"address":"[fd01::1]:80"}],"#], "{pieces:?}");
            assert!(pieces.len() <= 6, "{pieces:?}");
        }
    }

    #[test]
    fn lost_late_and_repeated_deltas_are_refused() {
        let versions = [plan(20, &[]), plan(20, &[1]), plan(20, &[1, 2])];
        let first = Update::Delta(delta(&versions[0], &versions[1]).into());
        let second = Update::Delta(delta(&versions[1], &versions[2]).into());

        let mut replica = replica_of(&versions[0]);
        assert_eq!(replica.apply(second.clone()), Err(DeltaError::OtherBase));
        assert_eq!(replica.digest(), None);
        assert_eq!(replica.apply(first.clone()), Err(DeltaError::OtherBase), "only a whole plan helps now");

        assert_eq!(replica.apply(versions[1].update_from(None)), Ok(&versions[1]));
        assert_eq!(replica.apply(second.clone()), Ok(&versions[2]));
        assert_eq!(replica.apply(second), Err(DeltaError::OtherBase));
    }

    #[test]
    fn delta_with_wrong_pieces_is_refused() {
        let base = plan(1000, &[]);
        let length = base.text().len();
        let sound = delta(&base, &plan(1000, &[1]));
        let too_large = vec![Piece::Copy(0, length); STREAM_MESSAGE_BYTES / length + 1];

        for pieces in [vec![Piece::Copy(0, length)], vec![Piece::Copy(0, length + 1)], too_large] {
            assert_eq!(base.patched(&Delta { pieces, ..sound.clone() }), Err(DeltaError::WrongResult));
        }
    }

    #[test]
    fn history_serves_recent_versions_with_deltas_and_older_ones_whole() {
        let versions: Vec<Document> = (0..EARLIER_VERSIONS_MAX + 2).map(|route| plan(50, &[route])).collect();
        let mut history = History::new(versions[0].clone(), None);
        for version in &versions[1..] {
            history = History::new(version.clone(), Some(&history));
        }

        for (index, base) in versions.iter().enumerate() {
            let update = history.update_from(Some(base.digest()));
            assert_eq!(matches!(update, Update::Whole(_)), index == 0, "from version {index}");
            assert_eq!(replica_of(base).apply(update), Ok(history.newest()));
        }
    }
}
