//! `GET /v1/audit`: the executed requests of the log and the journals of all servers in one order.
//!
//! ```text
//!   log ───────────────┐
//!   own journal ───────┼─► merged by (last event seen, member, line) ─► a page, or a stream
//!   others' journals ──┘
//!     │ over the peer connection; for a server that does not answer, the lines that were read
//!     ▼ before are shown with their age
//!   mirrors
//! ```
//!
//! A cursor has the position in each source, so no line is missed or repeated, even if a server was unreachable.

use crate::events::{Visibility, actor_name};
use axum::{
    Json, extract,
    http::HeaderMap,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use holdfast_api::{
    AuditJournal, AuditNews, AuditPage, AuditQuery, AuditRow, AuditVerified, Code, Page, Problem, routes,
};
use holdfast_domain::{Actor, Envelope, State};
use holdfast_server_core::Core;
use holdfast_server_http::{
    ApiError, Caller, Http, Permission, Producer, Query, Result, Stopping, StreamPermit, Versioned, refused,
    scopes, streams,
};
use holdfast_server_storage::audit::{
    Filter, JournalPage, JournalRequest, JournalResponse, last_of_log, of_log,
};
use holdfast_types::{
    DurationMs, EventId, NodeId, RequestId, RoleScope, Timestamp,
    limits::{self, CONFIRMATION_TTL},
};
use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    str::FromStr,
};
use tokio::time::sleep;

/// How long another member may take to give a page of its journal.
const AUDIT_PAGE_TIMEOUT: DurationMs = DurationMs::from_secs(2);
/// The timeout for another member to verify its journal.
const AUDIT_VERIFY_TIMEOUT: DurationMs = DurationMs::from_secs(60);
/// Lines of one member's journal about one request that are shown.
const AUDIT_REQUEST_LINES_MAX: usize = 50;
/// The interval at which a stream polls the members' journals.
const AUDIT_POLL_INTERVAL: DurationMs = DurationMs::from_secs(1);

/// The position in every source: the log, then each journal. A server without a cluster has one journal without a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    pub event: u64,
    pub lines: BTreeMap<Option<NodeId>, u64>,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.event)?;
        for (node, line) in &self.lines {
            match node {
                Some(node) => write!(f, ".{node}-{line}")?,
                None => write!(f, ".-{line}")?,
            }
        }
        Ok(())
    }
}

impl FromStr for Cursor {
    type Err = ();
    fn from_str(text: &str) -> std::result::Result<Self, ()> {
        let mut parts = text.split('.');
        let event = parts.next().and_then(|event| event.parse().ok()).ok_or(())?;
        let mut lines = BTreeMap::new();
        for part in parts {
            let (node, line) = part.rsplit_once('-').ok_or(())?;
            let node = if node.is_empty() { None } else { Some(node.parse().map_err(|_| ())?) };
            lines.insert(node, line.parse().map_err(|_| ())?);
        }
        Ok(Self { event, lines })
    }
}

/// Where a row comes from: none for the log, otherwise the node of the journal.
pub type Source = Option<Option<NodeId>>;

pub type Sourced = (Source, AuditRow);

/// The caller and its cursor.
struct AuditReader {
    http: Http,
    caller: Caller,
    filter: Filter,
    /// Only the log around this event is searched.
    event: Option<EventId>,
    cursor: Cursor,
    /// If set, the next page has the last rows of the audit log, and this many of them.
    tail_rows: Option<usize>,
    journals: Vec<AuditJournal>,
}

/// `GET /v1/audit`: returns a page of audit records from the log and the journals of all servers, or a stream of them.
pub(crate) async fn show(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    stopping: Stopping,
    Query(query): Query<AuditQuery>,
    headers: HeaderMap,
) -> Result<Response> {
    // A client that reconnects sends `Last-Event-ID`, which is newer than the cursor in its URL.
    let last_event_id = headers.get(routes::LAST_EVENT_ID).and_then(|value| value.to_str().ok());
    let mut cursor = Cursor::default();
    let mut tail_rows = None;
    match last_event_id.or(query.cursor.as_deref()) {
        Some(text) => cursor = parse_cursor(text)?,
        // Only a request without a cursor can ask for the last rows of the audit log.
        None => tail_rows = query.last.map(|count| count.clamp(1, limits::PAGE_ROWS)),
    }

    let filter = Filter {
        actor: query.actor,
        kind: query.kind,
        outcome: query.outcome,
        since: query.since,
        request: query.request,
    };
    let mut reader = AuditReader {
        http: http.clone(),
        caller,
        filter,
        event: query.event,
        cursor,
        tail_rows,
        journals: Vec::new(),
    };

    if streams::wants_events(&headers) {
        let permit = http.streams.take(&http.core.state(), &caller)?;
        let stream = AuditStream {
            reader,
            queued_messages: VecDeque::new(),
            sent_status: None,
            stopping,
            _permit: permit,
        };
        return Ok(streams::respond(streams::pieces(stream)));
    }

    let as_of = http.core.state().head;
    let limit = query.limit.unwrap_or(limits::PAGE_ROWS).clamp(1, limits::PAGE_ROWS);
    let Merged { rows, more, has_unsearched_rows, .. } = reader.read_page(limit).await?;
    let rows: Vec<AuditRow> = rows.into_iter().map(|(_, row)| row).collect();

    let state = http.core.state();
    let mut names = BTreeMap::new();
    for row in &rows {
        if let Some(actor) = row_actor(row)
            && let Some(name) = actor_name(&state, &caller, actor, None)
        {
            names.insert(row.actor.clone(), name);
        }
    }

    // The credential may have become invalid while the page was read.
    caller.check_still_valid(&http)?;

    let cursor = reader.cursor.to_string();
    let page =
        AuditPage { rows, cursor, more, earlier: has_unsearched_rows, journals: reader.journals, names };
    Ok(Versioned::new(as_of, page).into_response())
}

fn parse_cursor(text: &str) -> Result<Cursor> {
    text.parse().map_err(|()| {
        let problem = Problem::new(Code::InvalidRequest, "invalid cursor for this log");
        ApiError::from(problem.with_path("cursor"))
    })
}

impl AuditReader {
    /// Reads the next rows from the log and from all journals, and moves the cursor past them.
    async fn read_page(&mut self, limit: usize) -> Result<Merged> {
        let last = self.tail_rows.take();
        let wanted = last.unwrap_or(limit).max(1);
        let (log, journals) = tokio::join!(self.read_log(wanted, last), self.read_journals(wanted, last));

        // A query for one event needs only the log, unless it also names a request.
        let wants_journal_rows = self.event.is_none() || self.filter.request.is_some();
        let mut sources = vec![(None, log?)];
        self.journals.clear();
        for (journal, page) in journals {
            if wants_journal_rows && let Some(page) = page {
                sources.push((Some(journal.node), page));
            }
            self.journals.push(journal);
        }

        // The rows of the log were filtered for the caller while they were read.
        let state = self.http.core.state();
        let mut merged = merge(sources, wanted, last.is_some(), &mut self.cursor);
        merged.rows.retain(|(source, row)| source.is_none() || is_visible(&state, &self.caller, row));
        Ok(merged)
    }

    /// Reads up to `wanted` rows of the log that the caller may see. With `last` it reads them from the end of the log.
    async fn read_log(&self, wanted: usize, last: Option<usize>) -> Result<JournalPage> {
        let search = LogSearch {
            core: self.http.core.clone(),
            filter: self.filter.clone(),
            cursor: EventId::new(self.cursor.event),
            visible: Visibility::of(&self.http, self.caller).await?,
            event: self.event,
        };
        let reading = tokio::task::spawn_blocking(move || search.read(wanted, last));
        reading.await.map_err(log_unreadable)?
    }

    /// Asks all servers for their journals at the same time. Returns the status of each journal, and its lines if any.
    async fn read_journals(
        &self,
        wanted: usize,
        last: Option<usize>,
    ) -> Vec<(AuditJournal, Option<JournalPage>)> {
        let reads = members(&self.http).into_iter().map(|member| self.read_journal(member, wanted, last));
        futures_util::future::join_all(reads).await
    }

    /// Reads up to `limit` rows from one server's journal: its last rows if `tail_rows` is set, otherwise those after
    /// the cursor. Returns the status of the journal together with the rows.
    async fn read_journal(
        &self,
        member: Member,
        limit: usize,
        tail_rows: Option<usize>,
    ) -> (AuditJournal, Option<JournalPage>) {
        let node = member.node;
        let filter = self.filter.clone();
        let seq = self.cursor.lines.get(&node).copied().unwrap_or_default();
        let (request, after_line) = match tail_rows {
            Some(_) => (JournalRequest::Last { limit, filter }, None),
            None => (JournalRequest::After { seq, limit, filter }, Some(seq)),
        };
        let response = query_journal(&self.http, &member, request, AUDIT_PAGE_TIMEOUT.into()).await;

        let now = self.http.core.now();
        let mut journal =
            AuditJournal { node, name: member.name, unread: None, as_of: None, last_line: None };
        let failure = match response {
            Ok(JournalResponse::Piece(mut page)) => {
                // Lines in the oldest format do not name their server.
                for row in &mut page.rows {
                    row.node = row.node.or(node);
                }
                self.update_mirror(node, after_line, &page, now);
                journal.as_of = Some(now);
                journal.last_line = Some(page.end);
                return (journal, Some(page));
            }
            Ok(JournalResponse::Failed(why)) | Err(why) => why,
            Ok(JournalResponse::Verified(_)) => "unexpected response".to_owned(),
        };
        journal.unread = Some(failure);

        // The journal could not be read, so fall back to the lines that this server has mirrored from it earlier.
        let mirrored = node.and_then(|node| self.http.mirrors.after(node, after_line, &self.filter));
        let Some((page, last_line, read_at)) = mirrored else { return (journal, None) };
        journal.as_of = Some(read_at);
        journal.last_line = Some(last_line);
        (journal, Some(page))
    }

    /// Keeps a page for the time when its server does not answer. A filtered page has gaps, and is not kept.
    fn update_mirror(
        &self,
        node: Option<NodeId>,
        after_line: Option<u64>,
        page: &JournalPage,
        now: Timestamp,
    ) {
        if let Some(node) = node
            && self.filter == Filter::default()
        {
            let line_before_page = page.rows.first().map_or(page.reached, |row| row.seq - 1);
            self.http.mirrors.note(node, after_line.unwrap_or(line_before_page), page, now);
        }
    }
}

/// What a blocking thread needs to search the log for an [`AuditReader`].
struct LogSearch {
    core: Core,
    filter: Filter,
    cursor: EventId,
    visible: Visibility,
    event: Option<EventId>,
}

impl LogSearch {
    fn read(&self, wanted: usize, last: Option<usize>) -> Result<JournalPage> {
        let head = self.visible.state.head;
        let page = if let Some(event) = self.event {
            // The events of a request are adjacent, so only the log around this event is searched.
            let event = event.get();
            let distance = limits::COMMAND_EVENTS as u64 + 1;
            let start = EventId::new(event.saturating_sub(distance)).min(head).max(self.cursor);
            let end = EventId::new(event.saturating_add(distance)).min(head);
            of_log(&self.core, end, start, wanted, |envelope, row| {
                (self.filter.request.is_some() || row.seq == event) && self.matches(envelope, row)
            })
        } else if let Some(count) = last {
            last_of_log(&self.core, head, count, self.filter.since, |envelope, row| {
                self.matches(envelope, row)
            })
        } else {
            of_log(&self.core, head, self.cursor, wanted, |envelope, row| self.matches(envelope, row))
        };
        page.map_err(log_unreadable)
    }

    fn matches(&self, envelope: &Envelope, row: &AuditRow) -> bool {
        self.visible.has(envelope) && self.visible.may_see_verdict(envelope) && self.filter.fits(row)
    }
}

fn log_unreadable(error: impl fmt::Display) -> ApiError {
    let why = error.to_string();
    tracing::error!(why, "cannot read audit events");
    refused(Code::Internal, "the log cannot be read; see the server's log output")
}

/// Rows of all sources in one order.
pub struct Merged {
    pub rows: Vec<Sourced>,
    /// There are more after them.
    pub more: bool,
    /// The position before the first of them.
    pub start: Cursor,
    /// There may be rows before them.
    has_unsearched_rows: bool,
}

/// Merges one page from each audit source into at most `limit` rows, and keeps the order within each source.
///
/// Keeps the latest rows if `from_end` is set, and otherwise the earliest. Advances `cursor` past the returned rows,
/// and past any rows that a source has searched without a match.
pub fn merge(
    sources: Vec<(Source, JournalPage)>,
    limit: usize,
    from_end: bool,
    cursor: &mut Cursor,
) -> Merged {
    // `start` becomes the cursor just before the returned rows, and `cursor` the one just after them.
    let mut start = cursor.clone();

    // `cut` means that a source stopped its backward search before it reached its first row.
    let has_unsearched_rows = from_end && sources.iter().any(|(_, page)| page.cut);

    let mut queues = Vec::new();
    for (source, mut page) in sources {
        // A page that was read from the end of its source has no next page.
        if from_end {
            page.more = false;
        }
        let rows = std::mem::take(&mut page.rows).into();
        queues.push(SourceQueue { source, page, rows });
    }

    // Repeatedly take the earliest row of all sources. With `from_end`, all rows are taken, and only the last `limit`
    // of them are kept.
    let mut rows: VecDeque<Sourced> = VecDeque::new();
    while from_end || rows.len() < limit {
        let unfinished = queues.iter_mut().filter(|queue| queue.has_more());
        let Some(queue) = unfinished.min_by_key(|queue| queue.next_position()) else { break };

        // If this queue is empty, the earliest row may be on its source's next page, so the merge stops here.
        let Some(row) = queue.rows.pop_front() else { break };

        rows.push_back((queue.source, row));
        if rows.len() > limit {
            rows.pop_front();
        }
    }

    for queue in &queues {
        let mut taken_rows = rows.iter().filter(|(source, _)| *source == queue.source).map(|(_, row)| row);
        let last_searched_line = queue.page.reached;

        // When reading from the end, earlier rows were skipped. Move `start` to just before the first returned row.
        if from_end {
            let line_before_first = match taken_rows.clone().next() {
                Some(first_row) => first_row.seq - 1,
                None => last_searched_line,
            };
            advance(&mut start, queue.source, line_before_first);
        }

        // Move `cursor` to the end of the page if that is used up, and otherwise to the last returned row.
        if queue.rows.is_empty() {
            advance(cursor, queue.source, last_searched_line);
        } else if let Some(last_row) = taken_rows.next_back() {
            advance(cursor, queue.source, last_row.seq);
        }
    }

    let more = queues.iter().any(SourceQueue::has_more);
    Merged { rows: rows.into(), more, start, has_unsearched_rows }
}

/// The rows of one source that a merge has not taken yet.
struct SourceQueue {
    source: Source,
    /// The page that the rows were moved out of.
    page: JournalPage,
    rows: VecDeque<AuditRow>,
}

/// The place of a row in the merged order. Fields are compared from first to last.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    last_event: EventId,
    node: Option<NodeId>,
    line: u64,
}

impl SourceQueue {
    /// Whether rows are left, in the queue or in the unread part of the source.
    fn has_more(&self) -> bool {
        !self.rows.is_empty() || self.page.more
    }

    /// The position of the next row. If that row was not read yet, this is the earliest position that it can have.
    fn next_position(&self) -> Position {
        match self.rows.front() {
            Some(row) => Position { last_event: row.last_event, node: row.node, line: row.seq },
            None => Position {
                last_event: self.page.reached_event,
                node: self.source.flatten(),
                line: self.page.reached + 1,
            },
        }
    }
}

fn advance(cursor: &mut Cursor, source: Source, to: u64) {
    match source {
        None => cursor.event = to,
        Some(node) => drop(cursor.lines.insert(node, to)),
    }
}

/// The server of a journal.
struct Member {
    /// The member that has the journal; none without a cluster.
    node: Option<NodeId>,
    name: String,
    removed: Option<EventId>,
}

/// Lists all servers that have an audit journal. This includes removed servers, because their journals still exist.
fn members(http: &Http) -> Vec<Member> {
    let mut members = Vec::new();
    if let Some(cluster) = &http.cluster {
        for (node, member) in cluster.log().status().members {
            let name = if member.name.is_empty() { node.to_string() } else { member.name };
            members.push(Member { node: Some(node), name, removed: None });
        }

        // This server has a journal even if the cluster does not list it as a member.
        let own_node = Some(cluster.node_id());
        if !members.iter().any(|member| member.node == own_node) {
            members.push(Member { node: own_node, name: "this member".to_owned(), removed: None });
        }
    } else {
        members.push(Member { node: http.audit.node(), name: "this server".to_owned(), removed: None });
    }

    let state = http.core.state();
    for (node, record) in &state.members {
        let is_listed = members.iter().any(|member| member.node == Some(*node));
        if record.removed.is_some() && !is_listed {
            members.push(Member {
                node: Some(*node),
                name: record.name.to_string(),
                removed: record.removed,
            });
        }
    }
    members
}

/// Sends a request to the journal of a server, which may be this one. The error is a text for the user.
async fn query_journal(
    http: &Http,
    member: &Member,
    request: JournalRequest,
    timeout: std::time::Duration,
) -> std::result::Result<JournalResponse, String> {
    if let Some(event) = member.removed {
        return Err(format!("it was removed at event {event}; its journal is in its data directory"));
    }
    match (&http.cluster, member.node) {
        (Some(cluster), Some(node)) if node != cluster.node_id() => {
            cluster.read_journal(node, &request, timeout).await.map_err(|error| error.to_string())
        }
        _ => {
            // The journal cannot be read while a line waits for the disk.
            if let Some(why) = http.core.disk_hangs(limits::DISK_STALL_THRESHOLD) {
                return Err(why);
            }
            let audit = http.audit.clone();
            let answer = tokio::task::spawn_blocking(move || audit.answer(request)).await;
            answer.map_err(|error| error.to_string())
        }
    }
}

/// Whether a caller may see a line of a journal: it audits the scope that the request named or, if that is none, all scopes
/// of the actor.
fn is_visible(state: &State, caller: &Caller, row: &AuditRow) -> bool {
    let scope = scopes::of_path(&row.request.path);
    if caller.may(state, Permission::ReadAccess, &scope) {
        return true;
    }

    let Some(actor) = row_actor(row) else { return false };
    scope == RoleScope::Cluster && caller.oversaw(state, Permission::ReadAccess, actor, row.last_event)
}

/// The user or token of a row.
fn row_actor(row: &AuditRow) -> Option<Actor> {
    // The id of a service principal is followed by its scopes.
    let id = row.actor.split(' ').next()?;
    id.parse().map(Actor::Token).or_else(|_| id.parse().map(Actor::Person)).ok()
}

/// An open stream.
struct AuditStream {
    reader: AuditReader,
    queued_messages: VecDeque<Bytes>,
    /// The name of each journal and whether it could be read, as last sent to the client.
    sent_status: Option<Vec<(String, bool)>>,
    stopping: Stopping,
    _permit: StreamPermit,
}

impl Producer for AuditStream {
    /// Waits for the next message of the audit stream. Returns `None` when the server stops, the caller's credential
    /// becomes invalid, or the log cannot be read.
    async fn next(&mut self) -> Option<Bytes> {
        let poll_interval = std::time::Duration::from(AUDIT_POLL_INTERVAL);
        let mut empty_polls = 0;
        loop {
            if let Some(message) = self.queued_messages.pop_front() {
                return Some(message);
            }
            if self.stopping.is_stopped() || !self.reader.caller.is_still_valid(&self.reader.http) {
                return None;
            }

            let Merged { rows, more, start, .. } = self.reader.read_page(limits::PAGE_ROWS).await.ok()?;
            self.send_journal_status(&start);

            // The id of each message is the cursor after its row, so that a client can resume there.
            let mut cursor = start;
            for (source, row) in rows {
                advance(&mut cursor, source, row.seq);
                let kind = row.kind.as_str();
                let news = AuditNews::Row(Box::new(row));
                self.queued_messages.push_back(streams::message(kind, &cursor.to_string(), &news));
            }
            if more || !self.queued_messages.is_empty() {
                continue;
            }

            // There is nothing new. Poll again after a pause, and send a ping if the stream has been idle for long.
            empty_polls += 1;
            if poll_interval * empty_polls >= std::time::Duration::from(limits::STREAM_PING) {
                return Some(streams::ping());
            }
            tokio::select! {
                () = sleep(poll_interval) => {}
                () = self.stopping.stopped() => return None,
            }
        }
    }
}

impl AuditStream {
    /// Reports which journals cannot be read, at first and when it changes.
    fn send_journal_status(&mut self, cursor: &Cursor) {
        let journals = &self.reader.journals;
        let status: Vec<(String, bool)> =
            journals.iter().map(|journal| (journal.name.clone(), journal.unread.is_none())).collect();
        if self.sent_status.as_ref() != Some(&status) {
            let news = AuditNews::Journals(journals.clone());
            self.queued_messages.push_back(streams::message("journals", &cursor.to_string(), &news));
            self.sent_status = Some(status);
        }
    }
}

/// `GET /v1/audit/verify`
pub(crate) async fn verify(extract::State(http): extract::State<Http>) -> Result<Json<Page<AuditVerified>>> {
    let verifications = members(&http).into_iter().map(|member| verify_journal(&http, member));
    let rows = futures_util::future::join_all(verifications).await;
    Ok(Json(Page { rows, next: None }))
}

async fn verify_journal(http: &Http, member: Member) -> AuditVerified {
    let response = query_journal(http, &member, JournalRequest::Verify, AUDIT_VERIFY_TIMEOUT.into()).await;

    let Member { node, name, removed } = member;
    let why = match response {
        Ok(JournalResponse::Verified(verified)) => return AuditVerified { node, name, ..verified },
        Ok(JournalResponse::Failed(why)) | Err(why) => why,
        Ok(JournalResponse::Piece(_)) => "unexpected response".to_owned(),
    };
    AuditVerified {
        node,
        name,
        first: None,
        last: None,
        head: None,
        differs: None,
        unread: Some(why),
        removed,
    }
}

/// Searches the journals of all servers for the audit rows about one request.
///
/// Returns the rows that the caller may see, and the names of the servers whose journals were not searched completely.
pub(crate) async fn of_request(http: &Http, caller: &Caller, id: RequestId) -> (Vec<AuditRow>, Vec<String>) {
    // A request id contains its time of creation, so the search begins shortly before that time.
    let since = Some(id.time().minus(CONFIRMATION_TTL));
    let filter = Filter { request: Some(id), since, ..Filter::default() };

    let mut answers = Vec::new();
    for member in members(http) {
        let request = JournalRequest::Last { limit: AUDIT_REQUEST_LINES_MAX, filter: filter.clone() };
        answers.push(async move {
            let answer = query_journal(http, &member, request, AUDIT_PAGE_TIMEOUT.into()).await;
            (member.name, answer)
        });
    }

    let mut rows = Vec::new();
    let mut unread = Vec::new();
    let state = http.core.state();
    for (name, answer) in futures_util::future::join_all(answers).await {
        match answer {
            Ok(JournalResponse::Piece(page)) => {
                if page.cut {
                    unread.push(format!("{name} (only its last {} lines were searched)", limits::AUDIT_SCAN));
                }
                rows.extend(page.rows.into_iter().filter(|row| is_visible(&state, caller, row)));
            }
            _ => unread.push(name),
        }
    }

    rows.sort_by_key(|row| (row.at, row.node, row.seq));
    (rows, unread)
}
