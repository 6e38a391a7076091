//! Reads of effective values: per client, in pages, and with their origin.

use super::{Config, Entry, EntryContent, Namespace, Rollout};
use crate::config::Value;
use holdfast_types::{ConfigKey, EventId, NamespaceId, NamespacePath, ValueKind};
use std::{ops::Bound, sync::Arc};

/// Who reads. During a rollout this decides which release is read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reader<'r> {
    /// A client without an id: it reads what all clients have.
    #[default]
    Anonymous,
    /// The client of this id.
    Client(&'r str),
    /// Reads the newest release, even while it is being rolled out.
    Newest,
}

impl<'r> From<Option<&'r str>> for Reader<'r> {
    fn from(client: Option<&'r str>) -> Self {
        client.map_or(Self::Anonymous, Self::Client)
    }
}

/// What a namespace contributes to the effective value of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layer<'c> {
    /// The value of this namespace is the effective one.
    Holds(&'c Entry),
    /// This namespace has a value that a nearer one overrides.
    Shadowed(&'c Entry),
    /// This namespace hides the value that would be inherited from further away.
    Deletes(&'c Entry),
    /// This namespace no longer has a value.
    Inherits(&'c Entry),
    /// This namespace never had a value.
    Silent,
}

/// One namespace of a chain, on the side of a rollout on which a reader is.
#[derive(Clone, Copy, Debug)]
struct Level<'c> {
    id: NamespaceId,
    namespace: &'c Namespace,
    /// The rollout that has not reached the reader, if any.
    unreached: Option<&'c Rollout>,
}

impl<'c> Level<'c> {
    fn entry(&self, key: &ConfigKey) -> Option<&'c Entry> {
        match self.unreached.and_then(|rollout| rollout.before.get(key)) {
            Some(before) => before.as_ref(),
            None => self.namespace.entries.get(key),
        }
    }

    /// Whether it has a value for a key, or hides one.
    fn overrides(&self, key: &ConfigKey) -> bool {
        self.entry(key).is_some_and(|entry| !matches!(entry.held, EntryContent::Inherited))
    }
}

/// A namespace and what it inherits as one reader sees them: of each namespace one whole release.
#[derive(Clone, Debug)]
pub struct ReaderView<'c>(Vec<Level<'c>>);

impl<'c> ReaderView<'c> {
    /// The release of the namespace that is read, and the event that made it.
    pub fn release(&self) -> (u32, EventId) {
        let Some(level) = self.0.first() else { return (0, EventId::ZERO) };
        match level.unreached {
            Some(rollout) => rollout.older,
            None => (level.namespace.release, level.namespace.released),
        }
    }

    /// Identifies this state for one reader: for each namespace, the event of the release that is read and the event
    /// that last changed the namespace itself.
    pub fn made(&self) -> impl Iterator<Item = (EventId, EventId)> {
        self.0.iter().map(|level| {
            let released = level.unreached.map_or(level.namespace.released, |rollout| rollout.older.1);
            (released, level.namespace.changed)
        })
    }

    /// The effective value of a key, and its namespace.
    pub fn effective(&self, key: &ConfigKey) -> Option<(NamespaceId, &'c Entry)> {
        for level in &self.0 {
            match level.entry(key).map(|entry| (entry, &entry.held)) {
                Some((entry, EntryContent::Value(_))) => return Some((level.id, entry)),
                Some((_, EntryContent::Deleted)) => return None,
                Some((_, EntryContent::Inherited)) | None => {}
            }
        }
        None
    }

    /// The namespace whose value would be effective without the nearest override.
    pub fn shadowed(&self, key: &ConfigKey) -> Option<NamespaceId> {
        let next = self.0.iter().filter(|level| level.overrides(key)).nth(1)?;
        next.entry(key)?.value().map(|_| next.id)
    }

    /// Whether the value of a key in this namespace of the chain is effective, with no nearer override.
    pub fn reads(&self, from: NamespaceId, key: &ConfigKey) -> bool {
        let first = self.0.iter().find(|level| level.id == from || level.overrides(key));
        first.is_some_and(|level| level.id == from)
    }

    /// The effective values after a key, in order, each with the namespace it comes from, as many as
    /// `take` lets through.
    pub fn effective_after(
        &self,
        prefix: &str,
        after: Option<&ConfigKey>,
        mut take: impl FnMut(&'c ConfigKey, NamespaceId, &'c Entry) -> bool,
    ) {
        let mut last: Option<&ConfigKey> = after;
        loop {
            // The next key that any layer has. What was there before a rollout is there since, if deleted.
            let from = match last {
                Some(last) if last.as_str() >= prefix => Bound::Excluded(last.as_str()),
                _ => Bound::Included(prefix),
            };
            let next = self.0.iter().filter_map(|level| {
                level.namespace.entries.range::<_, str>((from, Bound::Unbounded)).map(|(key, _)| key).next()
            });
            let Some(key) = next.min().filter(|key| key.as_str().starts_with(prefix)) else { return };
            last = Some(key);
            if let Some((from, entry)) = self.effective(key)
                && !take(key, from, entry)
            {
                return;
            }
        }
    }

    /// The state of a key in each namespace of the chain, nearest first.
    pub fn layers(&self, key: &ConfigKey) -> Vec<(NamespaceId, Layer<'c>)> {
        let mut decided = false;
        let mut layers = Vec::new();
        for level in &self.0 {
            let layer = match level.entry(key) {
                None => Layer::Silent,
                Some(entry) => match &entry.held {
                    EntryContent::Inherited => Layer::Inherits(entry),
                    EntryContent::Deleted | EntryContent::Value(_) if decided => Layer::Shadowed(entry),
                    EntryContent::Deleted => Layer::Deletes(entry),
                    EntryContent::Value(_) => Layer::Holds(entry),
                },
            };
            decided |= matches!(layer, Layer::Holds(_) | Layer::Deletes(_));
            layers.push((level.id, layer));
        }
        layers
    }
}

impl Config {
    /// The namespaces that depend on this one: those that inherit from it, and those below its path.
    pub fn dependents_of(&self, id: NamespaceId) -> impl Iterator<Item = &NamespacePath> {
        let own = self.namespaces.get(&id).map(|record| (record.org, record.path.clone()));
        let children = self.children_of(id).filter_map(move |child| Some(&self.namespaces.get(&child)?.path));

        // The paths that begin with this one follow it in the index, but `shop-old` is not below `shop`.
        let after = own.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let with_prefix = self.paths.range((after, Bound::Unbounded)).map_while(move |((org, path), _)| {
            let (own_org, own_path) = own.as_ref()?;
            if org != own_org {
                return None;
            }
            let rest = path.as_str().strip_prefix(own_path.as_str())?;
            Some((path, rest))
        });
        let below = with_prefix.filter(|(_, rest)| rest.starts_with('/')).map(|(path, _)| path);
        children.chain(below)
    }

    /// A namespace and what it inherits, as a reader sees them.
    pub fn seen(&self, id: NamespaceId, reader: Reader<'_>) -> ReaderView<'_> {
        let levels = self.chain(id).map(|(id, namespace)| {
            let unreached = namespace.rollout.as_deref().filter(|rollout| !rollout.reaches(id, reader));
            Level { id, namespace, unreached }
        });
        ReaderView(levels.collect())
    }

    /// The same for readers without any current rollout, and for readers with all of them.
    pub fn views_of_all_readers(&self, id: NamespaceId) -> [ReaderView<'_>; 2] {
        [Reader::Anonymous, Reader::Newest].map(|reader| self.seen(id, reader))
    }

    /// The inherited values that any client of a namespace reads, each with the namespace that sets it.
    pub fn inherited(&self, id: NamespaceId) -> impl Iterator<Item = (NamespaceId, &ConfigKey, &Arc<Value>)> {
        let seen = self.views_of_all_readers(id);
        let above = self.chain(id).skip(1);
        let values = above.flat_map(|(above, record)| {
            record.readable_values().map(move |(key, value)| (above, key, value))
        });
        values.filter(move |(above, key, _)| seen.iter().any(|seen| seen.reads(*above, key)))
    }

    /// The effective value of a key for all clients, and the namespace that sets it.
    pub fn effective(&self, id: NamespaceId, key: &ConfigKey) -> Option<(NamespaceId, &Entry)> {
        self.seen(id, Reader::Anonymous).effective(key)
    }

    /// Whether a key is a secret in a namespace: its value, or where it has none the last that it had there or in one
    /// that the namespace inherits from.
    pub fn is_secret(&self, id: NamespaceId, key: &ConfigKey) -> bool {
        match self.seen(id, Reader::Newest).effective(key).and_then(|(_, entry)| entry.value()) {
            Some(value) => value.kind == ValueKind::Secret,
            None => self.chain(id).any(|(_, namespace)| namespace.secrets.contains(key)),
        }
    }

    /// Whether a key has a value for all readers, now and after the rollout.
    pub fn exists_for_all_readers(&self, id: NamespaceId, key: &ConfigKey) -> bool {
        self.views_of_all_readers(id).iter().all(|seen| seen.effective(key).is_some())
    }

    /// [`ReaderView::effective_after`] for all clients.
    pub fn effective_after<'c>(
        &'c self,
        id: NamespaceId,
        prefix: &str,
        after: Option<&ConfigKey>,
        take: impl FnMut(&'c ConfigKey, NamespaceId, &'c Entry) -> bool,
    ) {
        self.seen(id, Reader::Anonymous).effective_after(prefix, after, take);
    }
}
