//! The values of a namespace, assembled from updates, and the differences between two states.

use holdfast_api::{ConfigNews, ValueRow};
use holdfast_types::{ConfigKey, Epoch, EventId};
use std::{collections::BTreeMap, sync::Arc};

/// The effective values of a namespace, optionally filtered by a prefix.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Document {
    /// The identity of the log that its event is of; empty if no server has sent one.
    pub log: Arc<str>,
    /// The epoch of the event that the document reflects.
    pub epoch: Epoch,
    /// The event that it reflects; zero if the values did not come from a server.
    pub event: EventId,
    /// The namespace's own newest release then.
    pub release: u32,
    /// The values by their keys.
    pub values: BTreeMap<ConfigKey, Arc<ValueRow>>,
}

/// What one event, or several, made different.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The event that is reflected now.
    pub event: EventId,
    /// The namespace's own newest release now.
    pub release: u32,
    /// Each key that is different, in order.
    pub keys: Vec<KeyChange>,
}

/// One key that is different.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyChange {
    /// The key whose value changed.
    pub key: ConfigKey,
    /// The value that the key had before, if any.
    pub before: Option<Arc<ValueRow>>,
    /// The value that the key has now, if any.
    pub after: Option<Arc<ValueRow>>,
}

/// An update is older than the current state: the server that sent it lags behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OutOfDate;

impl Document {
    /// Applies an update from a server, and returns the keys that have changed.
    ///
    /// An update is either partial or `whole`. A whole update replaces all values. A server sends one if this document
    /// came from a different event log, or if the server's log has lost events.
    ///
    /// # Errors
    /// Fails if a whole update is older than the document, or if a partial update belongs to a different log. The
    /// document is then unchanged.
    pub(crate) fn apply(&mut self, news: ConfigNews) -> Result<Change, OutOfDate> {
        // Positions can be compared only within one log. An update that names no log counts as one of the same log.
        let is_other_log = !news.log.is_empty() && *news.log != *self.log;
        let is_older = !is_other_log && (news.epoch, news.event) < (self.epoch, self.event);
        if is_older {
            if news.whole {
                return Err(OutOfDate);
            }
            // This partial update was applied already, when another server sent it.
            return Ok(self.change_of(Vec::new()));
        }

        // A partial update from another log cannot be applied on top of the values from this log.
        let has_applied_events = self.event > EventId::ZERO;
        let is_partial = !news.whole;
        if is_other_log && is_partial && has_applied_events {
            return Err(OutOfDate);
        }

        if is_other_log {
            self.log = news.log.as_str().into();
        }
        self.epoch = news.epoch;
        self.event = news.event;
        self.release = news.release;

        let received: BTreeMap<ConfigKey, Arc<ValueRow>> =
            news.values.into_iter().map(|row| (row.key.clone(), Arc::new(row))).collect();

        // A whole update also deletes every key that it does not mention.
        let mut deleted_keys = news.gone;
        if news.whole {
            deleted_keys.extend(self.values.keys().filter(|key| !received.contains_key(*key)).cloned());
        }

        let mut changes = Vec::new();
        for key in deleted_keys {
            if let Some(before) = self.values.remove(&key) {
                changes.push(KeyChange { key, before: Some(before), after: None });
            }
        }
        for (key, row) in received {
            let before = self.values.get(&key).cloned();
            if before.as_ref() != Some(&row) {
                self.values.insert(key.clone(), row.clone());
                changes.push(KeyChange { key, before, after: Some(row) });
            }
        }

        changes.sort_by(|left, right| left.key.cmp(&right.key));
        Ok(self.change_of(changes))
    }

    fn change_of(&self, keys: Vec<KeyChange>) -> Change {
        Change { event: self.event, release: self.release, keys }
    }

    /// The change that leads from `before` to this document.
    pub fn since(&self, before: &Self) -> Change {
        let mut keys = Vec::new();
        for (key, after) in &self.values {
            let old = before.values.get(key);
            let is_unchanged = old.is_some_and(|old| Arc::ptr_eq(old, after) || old == after);
            if !is_unchanged {
                keys.push(KeyChange { key: key.clone(), before: old.cloned(), after: Some(after.clone()) });
            }
        }
        for (key, old) in &before.values {
            if !self.values.contains_key(key) {
                keys.push(KeyChange { key: key.clone(), before: Some(old.clone()), after: None });
            }
        }

        keys.sort_by(|left, right| left.key.cmp(&right.key));
        self.change_of(keys)
    }

    /// Applies a later change.
    pub(crate) fn follow(&mut self, change: &Change) {
        self.event = change.event;
        self.release = change.release;
        for KeyChange { key, after, .. } in &change.keys {
            match after {
                Some(row) => drop(self.values.insert(key.clone(), row.clone())),
                None => drop(self.values.remove(key)),
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use serde_json::json;

    pub(crate) fn row(key: &str, value: serde_json::Value, event: u64) -> ValueRow {
        ValueRow {
            key: key.parse().expect("a key"),
            kind: if value.is_string() {
                holdfast_types::ValueKind::String
            } else {
                holdfast_types::ValueKind::Json
            },
            value,
            description: String::new(),
            tags: Vec::new(),
            from: "shop/prod".parse().expect("a namespace"),
            version: 1,
            release: 1,
            event: EventId::new(event),
            shadows: None,
        }
    }

    pub(crate) fn news(event: u64, values: &[(&str, serde_json::Value)], gone: &[&str]) -> ConfigNews {
        ConfigNews {
            event: EventId::new(event),
            release: event as u32,
            epoch: Epoch::ZERO,
            log: String::new(),
            whole: false,
            more: false,
            deleted: false,
            values: values.iter().map(|(key, value)| row(key, value.clone(), event)).collect(),
            gone: gone.iter().map(|key| key.parse().expect("a key")).collect(),
        }
    }

    pub(crate) fn whole(event: u64, values: &[(&str, serde_json::Value)]) -> ConfigNews {
        ConfigNews { whole: true, ..news(event, values, &[]) }
    }

    fn keys(change: &Change) -> Vec<&str> {
        change.keys.iter().map(|each| each.key.as_str()).collect()
    }

    #[test]
    fn updates_apply_once_from_any_source() {
        let mut document = Document::default();
        let first = document.apply(whole(5, &[("a", json!("1")), ("b", json!("2"))])).expect("taken");
        assert_eq!(keys(&first), ["a", "b"]);
        let second = news(7, &[("b", json!("3"))], &["a"]);
        assert_eq!(keys(&document.apply(second.clone()).expect("taken")), ["a", "b"]);
        assert_eq!(keys(&document.apply(second).expect("taken")), [""; 0], "sent twice, applied once");
        assert_eq!(keys(&document.apply(news(6, &[("a", json!("9"))], &[])).expect("taken")), [""; 0]);
        assert_eq!((document.event, document.values.len()), (EventId::new(7), 1));
    }

    #[test]
    fn different_or_truncated_log_resyncs_from_start() {
        let mut document = Document::default();
        let of = |log: &str, epoch, news: ConfigNews| ConfigNews {
            log: log.into(),
            epoch: Epoch::new(epoch),
            ..news
        };
        document.apply(of("one", 1, whole(9, &[("a", json!(1))]))).expect("taken");
        assert_eq!(document.apply(of("one", 1, whole(7, &[]))), Err(OutOfDate), "it lags behind");
        assert_eq!(
            document.apply(of("two", 1, news(10, &[("b", json!(2))], &[]))),
            Err(OutOfDate),
            "of what?"
        );
        document.apply(of("one", 2, whole(8, &[("a", json!(3))]))).expect("its end was lost");
        assert_eq!(document.event, EventId::new(8));
        document.apply(of("two", 1, whole(3, &[("b", json!(2))]))).expect("another log");
        assert_eq!((&*document.log, document.event, document.values.len()), ("two", EventId::new(3), 1));
    }

    #[test]
    fn full_update_replaces_everything_unless_older() {
        let mut document = Document::default();
        document.apply(whole(5, &[("a", json!(1)), ("b", json!(2))])).expect("taken");
        let before = document.clone();
        assert_eq!(document.apply(whole(4, &[("a", json!(0))])), Err(OutOfDate));
        assert_eq!(document, before);
        let change = document.apply(whole(9, &[("b", json!(2)), ("c", json!(3))])).expect("taken");
        // The row of `b` is of another event, so it is another version.
        assert_eq!(keys(&change), ["a", "b", "c"]);
        assert_eq!(document.since(&before), change);
        let mut following = before;
        following.follow(&change);
        assert_eq!(following, document);
    }
}
