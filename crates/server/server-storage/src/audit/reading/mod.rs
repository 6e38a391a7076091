//! Queries over the journal and the log, with rows of one shape.

use super::{Audit, Journal, JournalError, Verified};
use holdfast_api::{
    AuditConfirmation, AuditRequest, AuditRow, AuditType, AuditVerified, ConfirmationKind, Outcome,
};
use holdfast_domain::{Actor, Confirmation, Envelope, Event, Verdict, config::ConfigEvent, runs::RunEvent};
use holdfast_server_core::{Core, StartError};
use holdfast_types::{EventId, RequestId, Timestamp, limits};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Lines in one page of a member's journal, and their approximate size.
pub(super) const JOURNAL_PAGE: usize = 500;

/// The filter of a query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    pub actor: Option<String>,
    pub kind: Option<AuditType>,
    pub outcome: Option<Outcome>,
    pub since: Option<Timestamp>,
    pub request: Option<RequestId>,
}

impl Filter {
    pub fn fits(&self, row: &AuditRow) -> bool {
        self.actor.as_ref().is_none_or(|actor| row.actor.split(' ').next() == Some(actor))
            && self.kind.is_none_or(|kind| kind == row.kind)
            && self.outcome.is_none_or(|outcome| outcome == row.outcome)
            && self.since.is_none_or(|since| row.at >= since)
            && self.request.is_none_or(|request| row.request.id == Some(request))
    }
}

/// A request for the journal of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JournalRequest {
    /// Matching lines after `seq`.
    After { seq: u64, limit: usize, filter: Filter },
    /// The last matching lines.
    Last { limit: usize, filter: Filter },
    /// Verify the hash chain.
    Verify,
}

/// The response, encoded as JSON because rows contain JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JournalResponse {
    Piece(JournalPage),
    Verified(AuditVerified),
    Failed(String),
}

/// A page of the journal or of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalPage {
    /// Matching rows in order.
    pub rows: Vec<AuditRow>,
    /// Everything up to here was searched.
    pub reached: u64,
    /// The last event seen there.
    pub reached_event: EventId,
    /// There is more to search.
    pub more: bool,
    /// The number of the last line.
    pub end: u64,
    /// For the last rows: earlier ones may match too and were not searched.
    #[serde(default)]
    pub cut: bool,
}

impl Audit {
    /// Answers a request of this or another member. Blocks.
    pub fn answer(&self, request: JournalRequest) -> JournalResponse {
        let journal = match (self.journal(), &request) {
            (Ok(journal), _) => journal,
            (Err(error), JournalRequest::Verify) => return self.verified(Err(error)),
            (Err(error), _) => return JournalResponse::Failed(error.to_string()),
        };
        let result = match request {
            JournalRequest::After { seq, limit, filter } => {
                after(journal, seq, limit, &filter).map(JournalResponse::Piece)
            }
            JournalRequest::Last { limit, filter } => {
                last(journal, limit, &filter).map(JournalResponse::Piece)
            }
            JournalRequest::Verify => return self.verified(journal.verify_now().as_ref()),
        };
        result.unwrap_or_else(|error| JournalResponse::Failed(error.to_string()))
    }

    fn verified(&self, result: Result<&Verified, &JournalError>) -> JournalResponse {
        let mut verified = AuditVerified {
            node: self.node(),
            name: String::new(),
            first: None,
            last: None,
            head: None,
            differs: None,
            unread: None,
            removed: None,
        };
        match result {
            Ok(result) => {
                verified.first = Some(result.first);
                verified.last = Some(result.entries);
                verified.head = Some(result.head());
                verified.differs = result.lacks();
            }
            Err(error @ JournalError::Damaged { .. }) => verified.differs = Some(error.to_string()),
            Err(error) => verified.unread = Some(error.to_string()),
        }
        JournalResponse::Verified(verified)
    }
}

/// Returns up to `limit` journal lines after the line number `seq` that match `filter`.
///
/// The page also ends when too many lines have been scanned, so it may be short although more lines follow.
fn after(
    journal: &Arc<Journal>,
    mut seq: u64,
    limit: usize,
    filter: &Filter,
) -> Result<JournalPage, JournalError> {
    let limit = limit.clamp(1, JOURNAL_PAGE);
    let (end, _) = journal.last();
    let mut page = JournalPage { reached: seq, end, ..JournalPage::default() };

    let mut scanned = 0;
    'pages: while seq < end {
        let lines = journal.after(seq)?;
        let Some(last) = lines.last() else {
            page.reached = end;
            break;
        };
        seq = last.seq;

        for line in &lines {
            page.reached = line.seq;
            page.reached_event = line.last_event;
            scanned += 1;
            let row = line.row();
            if filter.fits(&row) {
                page.rows.push(row);
            }
            if page.rows.len() >= limit || scanned >= limits::AUDIT_SCAN {
                break 'pages;
            }
        }
    }

    page.more = page.reached < end;
    Ok(page)
}

/// The last matching lines, within the search limit of one page.
fn last(journal: &Arc<Journal>, limit: usize, filter: &Filter) -> Result<JournalPage, JournalError> {
    let limit = limit.clamp(1, JOURNAL_PAGE);
    let (end, _) = journal.last();
    let window = if *filter == Filter::default() { limit } else { limits::AUDIT_SCAN };
    let mut rows = Vec::new();
    let start = end.saturating_sub(window as u64);
    let mut seq = start;
    loop {
        let mut page = after(journal, seq, JOURNAL_PAGE, filter)?;
        rows.append(&mut page.rows);
        rows.drain(..rows.len().saturating_sub(limit));
        seq = page.reached;
        if !page.more {
            let cut = rows.len() < limit && may_fit(journal, start, filter)?;
            return Ok(JournalPage { rows, cut, ..page });
        }
    }
}

/// Whether this line or an earlier one may match: not if it is too old or was moved away.
fn may_fit(journal: &Arc<Journal>, seq: u64, filter: &Filter) -> Result<bool, JournalError> {
    let Some(before) = seq.checked_sub(1) else { return Ok(false) };
    let lines = journal.after(before)?;
    let Some(line) = lines.first() else { return Ok(false) };
    Ok(line.seq == seq && filter.since.is_none_or(|since| line.at >= since))
}

/// The last matching actions in the log, within the search limit of one page. Blocks.
pub fn last_of_log(
    core: &Core,
    head: EventId,
    last: usize,
    since: Option<Timestamp>,
    fits: impl Fn(&Envelope, &AuditRow) -> bool,
) -> Result<JournalPage, StartError> {
    // Most actions cause few events; the full window is only read if necessary.
    let mut start = EventId::new(head.get().saturating_sub(last as u64 * EVENTS_PER_ACTION));
    let mut page = of_log(core, head, start, limits::AUDIT_SCAN, &fits)?;
    if page.rows.len() < last && start > EventId::ZERO {
        start = EventId::new(head.get().saturating_sub(limits::AUDIT_SCAN as u64));
        page = of_log(core, head, start, limits::AUDIT_SCAN, &fits)?;
    }

    // Older events may match too, unless the scan has reached back before `since`.
    if page.rows.len() < last && start > EventId::ZERO {
        let oldest_time = core.events(start, 1)?.first().map(|envelope| envelope.at);
        page.cut = match (oldest_time, since) {
            (Some(oldest_time), Some(since)) => oldest_time >= since,
            _ => true,
        };
    }
    Ok(page)
}

/// Estimated events per action.
const EVENTS_PER_ACTION: u64 = 16;

/// Returns up to `limit` audit rows for the events in the log after `after` and up to `head`. This call blocks.
///
/// Each request becomes one row, and so does each event that a user caused without a request. Events that the platform
/// caused are skipped, and so are the rows that `matches_filter` rejects.
pub fn of_log(
    core: &Core,
    head: EventId,
    after: EventId,
    limit: usize,
    matches_filter: impl Fn(&Envelope, &AuditRow) -> bool,
) -> Result<JournalPage, StartError> {
    let mut page =
        JournalPage { reached: after.get(), reached_event: after, end: head.get(), ..JournalPage::default() };
    let mut scanned = 0;

    // The events of a request are consecutive. They are collected until the event with the request's result.
    let mut request_events: Vec<Envelope> = Vec::new();
    let mut cursor = after;
    while cursor < head && page.rows.len() < limit && scanned < limits::AUDIT_SCAN {
        let batch_size = (head.get() - cursor.get()).min(limits::PAGE_ROWS as u64) as usize;
        let events = core.events(cursor, batch_size)?;
        let Some(last) = events.last() else { break };
        cursor = last.id;

        for envelope in events {
            scanned += 1;
            let id = envelope.id;
            let row = match (envelope.request, &envelope.event) {
                // This event ends a request, whose collected events now become one row.
                (_, Event::RequestDecided { .. }) => {
                    request_row(std::mem::take(&mut request_events), &envelope)
                }
                (Some(_), _) => {
                    request_events.push(envelope);
                    continue;
                }
                (None, _) => event_without_request(&envelope),
            };
            if let Some((envelope, row)) = row
                && matches_filter(&envelope, &row)
            {
                page.rows.push(row);
            }

            page.reached = id.get();
            page.reached_event = id;
            if page.rows.len() >= limit {
                break;
            }
        }
    }

    // If no limit has ended the scan, the page covers every event that was read.
    if page.rows.len() < limit && scanned < limits::AUDIT_SCAN {
        page.reached = cursor.get();
        page.reached_event = cursor;
    }
    page.more = page.reached < head.get();
    Ok(page)
}

/// The row of an executed or voided request. Refusals are in the journal of the member that saw them.
fn request_row(events: Vec<Envelope>, decided: &Envelope) -> Option<(Envelope, AuditRow)> {
    let Event::RequestDecided { request, principal, verdict, .. } = &decided.event else { return None };
    let (kinds, reason) = match verdict {
        Verdict::Executed(done) => {
            let kinds: Vec<&str> = events.iter().map(|envelope| envelope.event.kind()).collect();
            (kinds.join(" "), done.summary.clone())
        }
        Verdict::Voided => ("request.voided".to_owned(), format!("request {request} may never run")),
        Verdict::Refused { .. } => return None,
    };

    let mut row = row(decided, *principal, kinds, reason);
    row.request.id = Some(*request);
    if let Some(command) = events.iter().find_map(|envelope| command(&envelope.event)) {
        row.reason = format!("{}: {command}", row.reason);
    }
    row.confirmation = events.iter().find_map(|envelope| confirmation(&envelope.event));

    // The last event is returned with the row, because what it changed decides who may read the row.
    let last_event = events.into_iter().next_back().unwrap_or_else(|| decided.clone());
    Some((last_event, row))
}

/// The command that a user has given to a run, redacted like that of exec.
fn command(event: &Event) -> Option<serde_json::Value> {
    let Event::Run(RunEvent::Created { new, .. }) = event else { return None };
    if new.command.is_empty() {
        return None;
    }

    let words = serde_json::to_vec(&new.command).ok()?;
    let (redacted, _secrets) = super::request(None, "", "", &words, true);
    redacted.body
}

/// The row of an event that a user caused without a request.
fn event_without_request(envelope: &Envelope) -> Option<(Envelope, AuditRow)> {
    let (Actor::Token(_) | Actor::Person(_)) = envelope.actor else { return None };
    let mut row = row(envelope, envelope.actor, envelope.event.kind().to_owned(), String::new());
    row.confirmation = confirmation(&envelope.event);
    Some((envelope.clone(), row))
}

fn row(envelope: &Envelope, actor: Actor, act: String, reason: String) -> AuditRow {
    AuditRow {
        at: envelope.at,
        kind: AuditType::Executed,
        actor: actor.to_string(),
        source: None,
        node: None,
        seq: envelope.id.get(),
        epoch: envelope.epoch,
        last_event: envelope.id,
        act: Some(act).filter(|act| !act.is_empty()),
        request: AuditRequest::default(),
        confirmation: None,
        code: None,
        outcome: Outcome::Executed,
        reason,
        more: None,
    }
}

fn confirmation(event: &Event) -> Option<AuditConfirmation> {
    if let Event::Config(event) = event {
        let confirmed = match event {
            ConfigEvent::Published { break_glass: confirmed, .. }
            | ConfigEvent::SchemaSet { confirmed, .. }
            | ConfigEvent::NamespaceDeleted { confirmed, .. } => confirmed.as_ref(),
            _ => None,
        };
        return confirmed.map(confirmed_by);
    }

    // Every event with a confirmation has it in this field.
    let value = match event {
        Event::Volume(event) => serde_json::to_value(event).ok()?,
        _ => serde_json::to_value(event).ok()?,
    };
    let fields = value.as_object()?.values().next()?;
    let confirmed: holdfast_domain::Confirmed =
        serde_json::from_value(fields.get("confirmed")?.clone()).ok()?;
    Some(confirmed_by(&confirmed))
}

/// A confirmation as shown in rows.
pub fn confirmed_by(confirmed: &holdfast_domain::Confirmed) -> AuditConfirmation {
    let kind = match confirmed.kind {
        Confirmation::Person => ConfirmationKind::Person,
        Confirmation::Script => ConfirmationKind::Script,
        Confirmation::Offline => ConfirmationKind::Offline,
        Confirmation::Service => ConfirmationKind::Service,
    };
    AuditConfirmation { kind, acknowledged: confirmed.acknowledged.clone() }
}

#[cfg(test)]
mod tests;
