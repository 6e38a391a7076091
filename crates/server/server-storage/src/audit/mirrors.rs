//! Copies of the other servers' journals, shown while those servers do not answer.

use super::{Filter, JournalPage};
use crate::audit::journal::JOURNAL_CACHED_LINES_MAX;
use holdfast_api::AuditRow;
use holdfast_types::{EventId, NodeId, Timestamp};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Mutex, PoisonError},
};

/// The last lines of the other servers' journals, without gaps.
#[derive(Debug, Default)]
pub struct Mirrors(Mutex<BTreeMap<NodeId, Mirror>>);

#[derive(Debug, Default)]
struct Mirror {
    /// Everything after this line and up to the last is here.
    from: u64,
    to: u64,
    rows: VecDeque<AuditRow>,
    read: Timestamp,
}

impl Mirrors {
    /// Stores the lines of a journal that follow the line `after`.
    pub fn note(&self, node: NodeId, after: u64, page: &JournalPage, now: Timestamp) {
        let mut mirrors = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mirror = mirrors.entry(node).or_default();
        mirror.read = now;

        // A mirror has no gaps, so it starts again if the page does not continue it.
        if after > mirror.to || mirror.rows.is_empty() {
            *mirror = Mirror { from: after, to: after, rows: VecDeque::new(), read: now };
        }

        let new_rows = page.rows.iter().filter(|row| row.seq > mirror.to).cloned();
        mirror.rows.extend(new_rows.collect::<Vec<_>>());
        mirror.to = mirror.to.max(page.reached);
        while mirror.rows.len() > JOURNAL_CACHED_LINES_MAX {
            mirror.from = mirror.rows.pop_front().map_or(mirror.from, |row| row.seq);
        }
    }

    /// The known lines of a journal after `seq`, the last line, and when it was read.
    pub fn after(
        &self,
        node: NodeId,
        seq: Option<u64>,
        filter: &Filter,
    ) -> Option<(JournalPage, u64, Timestamp)> {
        let mirrors = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mirror = mirrors.get(&node)?;
        let seq = seq.unwrap_or(mirror.from);
        if seq < mirror.from {
            return Some((JournalPage { reached: seq, ..JournalPage::default() }, mirror.to, mirror.read));
        }

        let rows = mirror.rows.iter().filter(|row| row.seq > seq && filter.fits(row));
        let page = JournalPage {
            rows: rows.cloned().collect(),
            reached: mirror.to.max(seq),
            reached_event: mirror.rows.back().map_or(EventId::ZERO, |row| row.last_event),
            more: false,
            end: mirror.to,
            cut: false,
        };
        Some((page, mirror.to, mirror.read))
    }
}
