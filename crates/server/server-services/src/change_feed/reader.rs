//! Computes the changes of a namespace after a position from the log alone, so every member returns the same, and a
//! watch can continue at any of them.

use crate::config_history::{ClientStages, History, HistoryError, Version};
use holdfast_api::ConfigNews;
use holdfast_types::{ConfigKey, EventId, NamespaceId};

/// Approximate bytes of values in one watch message; larger updates are split.
const CONFIG_UPDATE_BYTES: u64 = 2 << 20;
/// Values in one message of a watch.
const CONFIG_UPDATE_VALUES_MAX: usize = 1_000;
/// Approximate bytes of updates that a watch builds at once while catching up; at least one message.
const CONFIG_UPDATE_BATCH_BYTES: u64 = 256 << 10;
/// Maximum number of events per call.
const EVENTS_PER_CALL_MAX: usize = 4096;
/// Estimated overhead of a value in a message, in bytes.
const VALUE_OVERHEAD_BYTES: u64 = 256;

/// Everything that determines the changes of a watch: watches with the same key share a topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct TopicKey {
    pub(crate) namespace: NamespaceId,
    /// Only keys with this prefix.
    pub(crate) prefix: Box<str>,
    /// The staged releases that the client gets, with their stages.
    pub(crate) stages: ClientStages,
}

/// The position of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Position {
    /// Nothing was sent yet.
    Start,
    /// Everything up to this event was sent.
    After(EventId),
    /// A change was partly sent.
    Within(Part),
    /// The namespace was deleted by this event.
    End(EventId),
}

impl Position {
    /// The last event that was sent completely.
    pub const fn reached(&self) -> Option<EventId> {
        match self {
            Self::After(event) | Self::End(event) => Some(*event),
            Self::Start | Self::Within(_) => None,
        }
    }

    /// The event of the last change.
    pub const fn event(&self) -> Option<EventId> {
        match self {
            Self::Start => None,
            Self::After(event) | Self::End(event) => Some(*event),
            Self::Within(part) => Some(part.event),
        }
    }

    /// The position after the current change.
    pub(crate) fn beyond(self) -> Self {
        match self {
            Self::Within(part) => Self::After(part.event),
            other => other,
        }
    }
}

/// A change, or the rest of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    event: EventId,
    kind: ChangeKind,
    /// Everything up to this key was sent.
    last_sent_key: Option<ConfigKey>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChangeKind {
    /// Some values.
    Values,
    /// All values.
    Whole,
    /// The namespace was deleted.
    Deleted,
}

/// Changes in order, each with the position after it.
pub(crate) struct Changes {
    pub(crate) news: Vec<(ConfigNews, Position)>,
    /// The position after all processed events.
    pub(crate) position: Position,
    /// There may be more.
    pub(crate) more: bool,
}

/// A change without its values.
struct Draft {
    part: Part,
    values: Vec<Version>,
    deleted: Vec<ConfigKey>,
    /// The last key, if the change was split.
    split_after: Option<ConfigKey>,
    cost: u64,
}

/// Reads one batch of the changes to `topic` after the position `from`. This may block to read the log.
///
/// # Errors
/// A value cannot be read.
pub(crate) fn changes_after(
    history: &History,
    topic: &TopicKey,
    from: Position,
) -> Result<Changes, HistoryError> {
    let mut position = from;
    let mut has_more = true;
    let mut batch_bytes = 0;
    let mut drafts: Vec<(Draft, Position)> = Vec::new();

    for _ in 0..EVENTS_PER_CALL_MAX {
        let Some(part) = part_at(history, topic.namespace, &position) else {
            // Nothing else has changed, so the reader is up to date with the whole history.
            if let Position::After(event) = &mut position {
                *event = history.last_event().max(*event);
            }
            has_more = false;
            break;
        };

        // Stop when the batch is full. The first change is always included, however large it is.
        let draft = draft_message(history, topic, part);
        if !drafts.is_empty() && batch_bytes + draft.cost > CONFIG_UPDATE_BATCH_BYTES {
            break;
        }
        batch_bytes += draft.cost;
        position = draft.end();
        if draft.has_content() {
            drafts.push((draft, position.clone()));
        }
    }

    let news = build_messages(history, topic, drafts)?;
    Ok(Changes { news, position, more: has_more })
}

/// What a reader at this position gets next; none if it is up to date.
fn part_at(history: &History, namespace: NamespaceId, position: &Position) -> Option<Part> {
    match position {
        Position::Start => {
            let is_deleted = history.namespace(namespace).is_some_and(|row| row.deleted.is_some());
            let kind = if is_deleted { ChangeKind::Deleted } else { ChangeKind::Whole };
            Some(Part { event: history.last_event(), kind, last_sent_key: None })
        }
        Position::After(event) => next(history, namespace, *event),
        Position::Within(part) => Some(part.clone()),
        Position::End(_) => None,
    }
}

/// Whether anything happened after an event that may change the effective values.
pub(crate) fn has_changed(history: &History, id: NamespaceId, after: EventId) -> bool {
    next(history, id, after).is_some()
}

/// The next event that may change the effective values of a namespace.
fn next(history: &History, id: NamespaceId, after: EventId) -> Option<Part> {
    let namespace = history.namespace(id)?;

    let mut earliest = Earliest::default();
    for (_, layer) in history.at(id, after).layers() {
        if let Some(release) = layer.releases.get(layer.release_at(after) as usize) {
            earliest.offer(release.published.event, ChangeKind::Values);
        }
        let later_parents = layer.parents.iter().rev().take_while(|(since, _)| *since > after);
        if let Some((since, _)) = later_parents.last() {
            earliest.offer(*since, ChangeKind::Whole);
        }
        if let Some(event) = layer.goes_further_after(after) {
            earliest.offer(event, ChangeKind::Values);
        }
    }
    if let Some(deletion) = namespace.deleted
        && deletion.event > after
    {
        earliest.offer(deletion.event, ChangeKind::Deleted);
    }

    earliest.0.filter(|part| part.event <= history.last_event())
}

/// The earliest of several changes. Of those in the same event, the one that was offered first is kept.
#[derive(Default)]
struct Earliest(Option<Part>);

impl Earliest {
    fn offer(&mut self, event: EventId, kind: ChangeKind) {
        if self.0.as_ref().is_none_or(|earliest| event < earliest.event) {
            self.0 = Some(Part { event, kind, last_sent_key: None });
        }
    }
}

/// Plans the message for one part of a change: selects the keys and versions to send, without reading their values.
///
/// If they do not all fit into one message, the draft's `split_after` is the last key that the message covers.
fn draft_message(history: &History, topic: &TopicKey, part: Part) -> Draft {
    let event = part.event;
    let view_after = history.for_client(topic.namespace, event, &topic.stages);
    let mut draft = Draft { part, values: Vec::new(), deleted: Vec::new(), split_after: None, cost: 0 };

    match draft.part.kind {
        ChangeKind::Deleted => {}
        // Send every value under the prefix, continuing after the last key that was sent.
        ChangeKind::Whole => {
            let last_sent_key = draft.part.last_sent_key.clone();
            for version in view_after.versions(&topic.prefix, last_sent_key.as_ref()) {
                if !draft.has_room(&version) {
                    draft.split_after = draft.values.last().map(|last| last.key.clone());
                    break;
                }
                draft.add(version);
            }
        }
        // Send only the keys whose version differs before and after the event.
        ChangeKind::Values => {
            let previous_event = EventId::new(event.get() - 1);
            let view_before = history.for_client(topic.namespace, previous_event, &topic.stages);
            let mut last_key = None;
            for key in changed_keys(history, topic, &draft.part) {
                match (view_before.version(&key), view_after.version(&key)) {
                    (Some(_), None) => draft.add_deleted(key.clone()),
                    (_, Some(new)) if !draft.has_room(&new) => {
                        draft.split_after = last_key;
                        break;
                    }
                    (old, Some(new)) if old.as_ref() != Some(&new) => draft.add(new),
                    // The client sees no change, for example because its own namespace overrides the changed value.
                    _ => {}
                }
                last_key = Some(key);
            }
        }
    }
    draft
}

/// The keys that an event published in any layer, or released to more clients, in order.
fn changed_keys(history: &History, topic: &TopicKey, part: &Part) -> Vec<ConfigKey> {
    let mut keys: Vec<ConfigKey> = Vec::new();
    for (_, layer) in history.at(topic.namespace, part.event).layers() {
        if let Some(release) = layer.release_of(part.event) {
            keys.extend(release.touched.iter().cloned());
        }
    }

    keys.retain(|key| key.as_str().starts_with(&*topic.prefix) && Some(key) > part.last_sent_key.as_ref());
    keys.sort_unstable();
    keys
}

impl Draft {
    /// Whether another value fits into this message; the first always does.
    fn has_room(&self, version: &Version) -> bool {
        let fits = self.cost + version.bytes() + VALUE_OVERHEAD_BYTES <= CONFIG_UPDATE_BYTES;
        self.values.is_empty() || (fits && self.values.len() < CONFIG_UPDATE_VALUES_MAX)
    }

    fn add(&mut self, version: Version) {
        self.cost += version.bytes() + VALUE_OVERHEAD_BYTES;
        self.values.push(version);
    }

    fn add_deleted(&mut self, key: ConfigKey) {
        self.cost += VALUE_OVERHEAD_BYTES;
        self.deleted.push(key);
    }

    fn end(&self) -> Position {
        match (&self.split_after, self.part.kind) {
            (Some(last), _) => {
                Position::Within(Part { last_sent_key: Some(last.clone()), ..self.part.clone() })
            }
            (None, ChangeKind::Deleted) => Position::End(self.part.event),
            (None, _) => Position::After(self.part.event),
        }
    }

    /// Whether there is anything to send; a change that was started also needs an end.
    fn has_content(&self) -> bool {
        let is_rest = self.part.last_sent_key.is_some();
        self.part.kind != ChangeKind::Values || is_rest || !self.values.is_empty() || !self.deleted.is_empty()
    }
}

/// Adds the values. All are read together, because many are adjacent in the log.
fn build_messages(
    history: &History,
    topic: &TopicKey,
    mut drafts: Vec<(Draft, Position)>,
) -> Result<Vec<(ConfigNews, Position)>, HistoryError> {
    let counts: Vec<usize> = drafts.iter().map(|(draft, _)| draft.values.len()).collect();
    let versions = drafts.iter_mut().flat_map(|(draft, _)| std::mem::take(&mut draft.values)).collect();
    let mut values = history.read(versions)?.into_iter();
    let log = history.identity();

    let mut messages = Vec::with_capacity(drafts.len());
    for ((draft, position), count) in drafts.into_iter().zip(counts) {
        let Part { event, kind, last_sent_key } = draft.part;
        let release = history.for_client(topic.namespace, event, &topic.stages).release();
        let news = ConfigNews {
            event,
            epoch: history.state().epoch_of(event),
            log: log.clone(),
            release,
            whole: kind == ChangeKind::Whole && last_sent_key.is_none(),
            more: draft.split_after.is_some(),
            deleted: kind == ChangeKind::Deleted,
            values: values.by_ref().take(count).filter_map(|value| history.row(&value)).collect(),
            gone: draft.deleted,
        };
        messages.push((news, position));
    }
    Ok(messages)
}
