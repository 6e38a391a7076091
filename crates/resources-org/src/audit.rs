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
    Json,
    extract::State,
    http::HeaderMap,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use holdfast_api::{
    AuditJournal, AuditNews, AuditPage, AuditQuery, AuditRow, AuditVerified, Code, Page, Problem, routes,
};
use holdfast_domain::{Actor, Envelope, State as Decided};
use holdfast_server_http::{
    ApiError, Caller, Http, Permission, Producer, Query, Result, Stopping, StreamPermit, Versioned, refused,
    scopes, streams,
};
use holdfast_server_storage::audit::{
    Filter, JournalPage, JournalRequest, JournalResponse, last_of_log, of_log,
};
use holdfast_types::{
    DurationMs, EventId, NodeId, RequestId, RoleScope,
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
    /// Begins so many rows before the end.
    last: Option<usize>,
    journals: Vec<AuditJournal>,
}

/// `GET /v1/audit`
pub(crate) async fn show(
    State(http): State<Http>,
    caller: Caller,
    stopping: Stopping,
    Query(query): Query<AuditQuery>,
    headers: HeaderMap,
) -> Result<Response> {
    let invalid_cursor = |()| {
        let problem = Problem::new(Code::InvalidRequest, "invalid cursor for this log");
        ApiError::from(problem.with_path("cursor"))
    };
    let given = headers.get(routes::LAST_EVENT_ID).and_then(|value| value.to_str().ok());
    let given = given.map(str::to_owned).or(query.cursor);
    let cursor: Option<Cursor> = given.map(|text| text.parse().map_err(invalid_cursor)).transpose()?;
    let limit = query.limit.unwrap_or(limits::PAGE_ROWS).clamp(1, limits::PAGE_ROWS);
    let filter = Filter {
        actor: query.actor,
        kind: query.kind,
        outcome: query.outcome,
        since: query.since,
        request: query.request,
    };
    let last = query.last.filter(|_| cursor.is_none()).map(|last| last.clamp(1, limits::PAGE_ROWS));
    let cursor = cursor.unwrap_or_default();
    let journals = Vec::new();
    let mut reader =
        AuditReader { http: http.clone(), caller, filter, event: query.event, cursor, last, journals };
    if streams::wants_events(&headers) {
        let permit = http.streams.take(&http.core.state(), &caller)?;
        let stream = AuditStream { reader, ready: VecDeque::new(), answer: None, stopping, _permit: permit };
        return Ok(streams::respond(streams::pieces(stream)));
    }
    let as_of = http.core.state().head;
    let Merged { rows, more, earlier, .. } = reader.read_page(limit).await?;
    let rows: Vec<AuditRow> = rows.into_iter().map(|(_, row)| row).collect();
    let state = http.core.state();
    let name = |row: &AuditRow| Some((row.actor.clone(), actor_name(&state, &caller, actor(row)?, None)?));
    let names = rows.iter().filter_map(name).collect();
    // The credential may have become invalid meanwhile.
    caller.still(&http)?;
    let cursor = reader.cursor.to_string();
    let page = AuditPage { rows, cursor, more, earlier, journals: reader.journals, names };
    Ok(Versioned::new(as_of, page).into_response())
}

impl AuditReader {
    /// The next rows.
    async fn read_page(&mut self, limit: usize) -> Result<Merged> {
        let last = self.last.take();
        let wanted = last.unwrap_or(limit).max(1);
        let (log, journals) = tokio::join!(self.log(wanted, last), self.all_journals(wanted, last));
        let mut sources = vec![(None, log?)];
        self.journals.clear();
        for (state, page) in journals {
            // The row of an event is in the log.
            let page = page.filter(|_| self.event.is_none() || self.filter.request.is_some());
            sources.extend(page.map(|page| (Some(state.node), page)));
            self.journals.push(state);
        }
        let state = self.http.core.state();
        let Merged { mut rows, more, start, earlier } =
            merge(sources, wanted, last.is_some(), &mut self.cursor);
        rows.retain(|(source, row)| source.is_none() || is_visible(&state, &self.caller, row));
        Ok(Merged { rows, more, start, earlier })
    }

    async fn log(&self, wanted: usize, last: Option<usize>) -> Result<JournalPage> {
        let core = self.http.core.clone();
        let filter = self.filter.clone();
        let cursor = EventId::new(self.cursor.event);
        let visible = Visibility::of(&self.http, self.caller).await?;
        let event = self.event;
        let read = tokio::task::spawn_blocking(move || {
            let matches = |envelope: &Envelope, row: &_| {
                visible.has(envelope) && visible.has_verdict(envelope) && filter.fits(row)
            };
            let head = visible.state.head;
            match (event, last) {
                (Some(event), _) => {
                    // The events of a request are adjacent.
                    let event = event.get();
                    let around = limits::COMMAND_EVENTS as u64 + 1;
                    let start = EventId::new(event.saturating_sub(around)).min(head).max(cursor);
                    let end = EventId::new(event.saturating_add(around)).min(head);
                    of_log(&core, end, start, wanted, |envelope, row| {
                        (filter.request.is_some() || row.seq == event) && matches(envelope, row)
                    })
                }
                (None, Some(last)) => last_of_log(&core, head, last, filter.since, matches),
                (None, None) => of_log(&core, head, cursor, wanted, matches),
            }
        });
        let unreadable = |why: String| {
            tracing::error!(why, "cannot read audit events");
            refused(Code::Internal, "the log cannot be read; see the server's log output")
        };
        let read = read.await.map_err(|error| unreadable(error.to_string()))?;
        read.map_err(|error| unreadable(error.to_string()))
    }

    /// The status and lines of every server's journal.
    async fn all_journals(
        &self,
        wanted: usize,
        last: Option<usize>,
    ) -> Vec<(AuditJournal, Option<JournalPage>)> {
        let answers = members(&self.http).into_iter().map(|member| {
            let node = member.node;
            let seq = self.cursor.lines.get(&node).copied().unwrap_or_default();
            let filter = self.filter.clone();
            let request = match last {
                Some(_) => JournalRequest::Last { limit: wanted, filter },
                None => JournalRequest::After { seq, limit: wanted, filter },
            };
            async move {
                let answer = query_journal(&self.http, &member, request, AUDIT_PAGE_TIMEOUT.into()).await;
                self.handle_response(node, member.name, last.is_none().then_some(seq), answer)
            }
        });
        futures_util::future::join_all(answers).await
    }

    fn handle_response(
        &self,
        node: Option<NodeId>,
        name: String,
        seq: Option<u64>,
        answer: std::result::Result<JournalResponse, String>,
    ) -> (AuditJournal, Option<JournalPage>) {
        let now = self.http.core.now();
        let mut state = AuditJournal { node, name, unread: None, as_of: None, last_line: None };
        let why = match answer {
            Ok(JournalResponse::Piece(mut page)) => {
                // Lines of the first version do not have the node.
                page.rows.iter_mut().for_each(|row| row.node = row.node.or(node));
                state.as_of = Some(now);
                state.last_line = Some(page.end);
                if let Some(node) = node.filter(|_| self.filter == Filter::default()) {
                    let first = page.rows.first().map_or(page.reached, |row| row.seq - 1);
                    self.http.mirrors.note(node, seq.unwrap_or(first), &page, now);
                }
                return (state, Some(page));
            }
            Ok(JournalResponse::Failed(why)) => why,
            Ok(JournalResponse::Verified(_)) => "unexpected response".to_owned(),
            Err(why) => why,
        };
        state.unread = Some(why);
        let known = node.and_then(|node| self.http.mirrors.after(node, seq, &self.filter));
        let page = known.map(|(page, to, read)| {
            state.as_of = Some(read);
            state.last_line = Some(to);
            page
        });
        (state, page)
    }
}

/// Rows of all sources in one order.
pub struct Merged {
    pub rows: Vec<Sourced>,
    /// There are more after them.
    pub more: bool,
    /// The position before the first of them.
    pub start: Cursor,
    /// There may be rows before them.
    earlier: bool,
}

/// Merges the sources and keeps the order of each. With `is_last` the last rows are taken, otherwise the first ones. The
/// cursor moves behind the rows that were taken, and behind those that did not match the filter.
pub fn merge(
    sources: Vec<(Source, JournalPage)>,
    wanted: usize,
    is_last: bool,
    cursor: &mut Cursor,
) -> Merged {
    let mut start = cursor.clone();
    let earlier = is_last && sources.iter().any(|(_, page)| page.cut);
    let mut sources: Vec<(Source, JournalPage, VecDeque<AuditRow>)> = sources
        .into_iter()
        .map(|(source, mut page)| {
            page.more &= !is_last;
            let rows = std::mem::take(&mut page.rows).into();
            (source, page, rows)
        })
        .collect();
    let mut rows: VecDeque<Sourced> = VecDeque::new();
    while is_last || rows.len() < wanted {
        let nexts = sources.iter_mut().filter_map(|all| Some((next(all)?, all)));
        let Some((_, (source, _, of))) = nexts.min_by_key(|(next, _)| *next) else { break };
        // A source that was not read to its end may have a row that belongs here.
        let Some(row) = of.pop_front() else { break };
        rows.push_back((*source, row));
        if rows.len() > wanted {
            rows.pop_front();
        }
    }
    let mut more = false;
    for (source, page, left) in &sources {
        let last = rows.iter().rfind(|(of, _)| of == source);
        match last {
            _ if left.is_empty() => advance(cursor, *source, page.reached),
            Some((_, row)) => advance(cursor, *source, row.seq),
            None => {}
        }
        more |= page.more || !left.is_empty();
        if is_last {
            let first = rows.iter().find(|(of, _)| of == source);
            advance(&mut start, *source, first.map_or(page.reached, |(_, row)| row.seq - 1));
        }
    }
    Merged { rows: rows.into(), more, start, earlier }
}

/// The sort key of the next row of a source, or its minimum if the row was not read yet; none at the end.
fn next(
    (source, page, rows): &(Source, JournalPage, VecDeque<AuditRow>),
) -> Option<(EventId, Option<NodeId>, u64)> {
    match rows.front() {
        Some(row) => Some((row.last_event, row.node, row.seq)),
        None if page.more => Some((page.reached_event, source.flatten(), page.reached + 1)),
        None => None,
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

/// All servers with a journal, including removed ones, whose journals are on their disks.
fn members(http: &Http) -> Vec<Member> {
    let present = |node, name| Member { node, name, removed: None };
    let mut all: Vec<Member> = match &http.cluster {
        None => vec![present(http.audit.node(), "this server".to_owned())],
        Some(cluster) => {
            let members = cluster.log().status().members.into_iter().map(|(node, member)| {
                let name = if member.name.is_empty() { node.to_string() } else { member.name };
                present(Some(node), name)
            });
            members.collect()
        }
    };
    let own = http.cluster.as_ref().map(|cluster| cluster.node_id());
    if own.is_some_and(|own| !all.iter().any(|member| member.node == Some(own))) {
        all.push(present(own, "this member".to_owned()));
    }
    let state = http.core.state();
    let removed =
        state.members.iter().filter(|(_, member)| member.removed.is_some()).map(|(node, member)| Member {
            node: Some(*node),
            name: member.name.to_string(),
            removed: member.removed,
        });
    let removed: Vec<Member> =
        removed.filter(|gone| !all.iter().any(|member| member.node == gone.node)).collect();
    all.extend(removed);
    all
}

/// Asks a server, which may be this one.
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
            cluster.read_journal(node, &request, timeout).await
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
fn is_visible(state: &Decided, caller: &Caller, row: &AuditRow) -> bool {
    let scope = scopes::of_path(&row.request.path);
    caller.may(state, Permission::ReadAccess, &scope)
        || scope == RoleScope::Cluster
            && actor(row)
                .is_some_and(|actor| caller.oversaw(state, Permission::ReadAccess, actor, row.last_event))
}

/// The user or token of a row.
fn actor(row: &AuditRow) -> Option<Actor> {
    // The id of a service principal is followed by its scopes.
    let id = row.actor.split(' ').next()?;
    id.parse().map(Actor::Token).or_else(|_| id.parse().map(Actor::Person)).ok()
}

/// An open stream.
struct AuditStream {
    reader: AuditReader,
    ready: VecDeque<Bytes>,
    answer: Option<Vec<(String, bool)>>,
    stopping: Stopping,
    _permit: StreamPermit,
}

impl Producer for AuditStream {
    /// The stream ends when the server stops, the credential is no longer valid, or the log cannot be read.
    async fn next(&mut self) -> Option<Bytes> {
        let mut silent = 0;
        loop {
            if let Some(bytes) = self.ready.pop_front() {
                return Some(bytes);
            }
            if self.stopping.is_stopped() || !self.reader.caller.lives(&self.reader.http) {
                return None;
            }
            let Merged { rows, more, start, .. } = self.reader.read_page(limits::PAGE_ROWS).await.ok()?;
            self.send_journal_status(&start);
            let mut behind = start;
            for (source, row) in rows {
                advance(&mut behind, source, row.seq);
                let kind = row.kind.as_str();
                let id = behind.to_string();
                self.ready.push_back(streams::message(kind, &id, &AuditNews::Row(Box::new(row))));
            }
            if more || !self.ready.is_empty() {
                continue;
            }
            let interval = std::time::Duration::from(AUDIT_POLL_INTERVAL);
            silent += 1;
            if interval * silent >= std::time::Duration::from(limits::STREAM_PING) {
                return Some(streams::ping());
            }
            tokio::select! {
                () = sleep(interval) => {}
                () = self.stopping.stopped() => return None,
            }
        }
    }
}

impl AuditStream {
    /// Reports which journals cannot be read, at first and when it changes.
    fn send_journal_status(&mut self, cursor: &Cursor) {
        let journals = &self.reader.journals;
        let now: Vec<(String, bool)> =
            journals.iter().map(|journal| (journal.name.clone(), journal.unread.is_none())).collect();
        if self.answer.as_ref() != Some(&now) {
            let news = AuditNews::Journals(journals.clone());
            self.ready.push_back(streams::message("journals", &cursor.to_string(), &news));
            self.answer = Some(now);
        }
    }
}

/// `GET /v1/audit/verify`
pub(crate) async fn verify(State(http): State<Http>) -> Result<Json<Page<AuditVerified>>> {
    let answers = members(&http).into_iter().map(|member| {
        let http = http.clone();
        async move {
            let answer =
                query_journal(&http, &member, JournalRequest::Verify, AUDIT_VERIFY_TIMEOUT.into()).await;
            let Member { node, name, removed } = member;
            let unread = |why| AuditVerified {
                node,
                name: name.clone(),
                first: None,
                last: None,
                head: None,
                differs: None,
                unread: Some(why),
                removed,
            };
            match answer {
                Ok(JournalResponse::Verified(verified)) => {
                    AuditVerified { node, name: name.clone(), ..verified }
                }
                Ok(JournalResponse::Failed(why)) | Err(why) => unread(why),
                Ok(JournalResponse::Piece(_)) => unread("unexpected response".to_owned()),
            }
        }
    });
    Ok(Json(Page { rows: futures_util::future::join_all(answers).await, next: None }))
}

/// The journal lines about a request, and the servers whose journals could not be read, or not far enough.
pub(crate) async fn of_request(http: &Http, caller: &Caller, id: RequestId) -> (Vec<AuditRow>, Vec<String>) {
    let since = Some(id.time().minus(CONFIRMATION_TTL));
    let filter = Filter { request: Some(id), since, ..Filter::default() };
    let answers = members(http).into_iter().map(|member| {
        let request = JournalRequest::Last { limit: AUDIT_REQUEST_LINES_MAX, filter: filter.clone() };
        async move {
            let answer = query_journal(http, &member, request, AUDIT_PAGE_TIMEOUT.into()).await;
            (member.name, answer)
        }
    });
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
