//! Reads the logs of an environment through the API, and merges them by time. The reasons are in
//! docs/internals/console.md.
//!
//! ```text
//!   Instances ─select─▶ sources ─read once, or follow─▶ Reader (a cursor per log) ─take─▶ Batch
//! ```
//! Invariants: a reader yields no line twice; a log that cannot be read is named in the batch.

use crate::{
    page_context::{ApiResult, body_of, query},
    pages::{app::AppPage, period::Period},
};
use axum::{body::Body, http::Request};
use futures_util::{
    StreamExt,
    future::join_all,
    stream::{BoxStream, FuturesUnordered},
};
use holdfast_api::{
    InstanceRow, InstanceState, LogContent, LogFilter, LogLine, LogRow, LogStream, MergedLines, Problem,
    log_lines, routes, visible_text,
};
use holdfast_types::{DurationMs, InstanceId, Name, NodeId, Timestamp};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Semaphore, mpsc},
    time::{Instant, MissedTickBehavior, timeout, timeout_at},
};

/// Longer lines are cut.
const LINE_BYTES: usize = 4096;
/// The text of all lines of a view. Only a download reaches it.
const VIEW_BYTES: usize = 8 << 20;
/// Logs that one view reads.
const LOGS_MAX: usize = 500;
/// Of those, the logs of removed instances that did not run at the time of the view.
const REMOVED_LOGS_MAX: usize = 50;
/// Logs that one view follows. The others are polled.
const FOLLOWS_MAX: usize = 100;
/// Logs of one host that a view follows: well below an environment's share of the host's log readers.
const FOLLOWS_PER_HOST: usize = 8;
/// Logs of one host that are read at a time, besides those.
const READS_PER_HOST: usize = 4;
/// How long a page waits for the list of stored logs.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a page waits for lines.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which logs are polled, and broken ones opened again.
const ROUND: Duration = Duration::from_secs(2);
/// Rounds after which logs are listed again without an event, which shows hosts that stopped answering.
const ROUNDS_PER_LIST: u32 = 15;
/// The interval at which followed lines are sent.
const FLUSH_INTERVAL: Duration = Duration::from_millis(200);
/// How far a poll reaches back before the last one. It covers a host whose clock is behind.
const POLL_OVERLAP: DurationMs = DurationMs::from_secs(60);

/// Which lines to show.
#[derive(Default)]
pub(super) struct View {
    pub(super) instance: Option<InstanceId>,
    /// Empty for all.
    pub(super) process: String,
    pub(super) filter: LogFilter,
    /// Whether only the program's own lines are shown, without the access log and the lifecycle lines.
    pub(super) is_output_only: bool,
    /// No lines from outside this period are shown.
    pub(super) period: Period,
    /// The lines around this time, instead of the last ones.
    pub(super) around: Option<Timestamp>,
    /// Only lines from before the instance's present run.
    pub(super) previous: bool,
    pub(super) lines: usize,
}

impl View {
    /// Whether it shows a time in the past, so that new lines are not added.
    pub(super) const fn is_past(&self) -> bool {
        self.around.is_some() || self.period.until.is_some()
    }

    fn includes_process(&self, process: &Name) -> bool {
        self.process.is_empty() || self.process == process.as_str()
    }

    /// Keeps the lines that fit.
    fn trim(&self, lines: &mut MergedLines<Line>) {
        if let Some(at) = self.around {
            let before = lines.lines().take_while(|line| line.at() < at).count();
            lines.keep_oldest(before + self.lines / 2);
        }
        let mut bytes = 0;
        let newest = lines.lines().rev().take(self.lines).take_while(|line| {
            bytes += line.text.len();
            bytes <= VIEW_BYTES
        });
        let kept = newest.count();
        lines.keep_newest(kept);
    }
}

/// A line that is safe to show.
pub(super) struct Line {
    at_ns: u64,
    pub(super) instance: InstanceId,
    pub(super) process: Name,
    pub(super) stream: LogStream,
    pub(super) text: String,
}

impl Line {
    /// Zero if its agent sent no time.
    pub(super) const fn at(&self) -> Timestamp {
        timestamp(self.at_ns)
    }
}

const fn timestamp(at_ns: u64) -> Timestamp {
    Timestamp::from_ms(at_ns / 1_000_000)
}

/// The lines since the last batch, and what is missing now.
pub(super) struct Batch {
    pub(super) lines: Vec<Line>,
    pub(super) problems: BTreeSet<String>,
    /// Logs beyond the limits.
    pub(super) left_out: usize,
    /// Whether any instance can still print.
    pub(super) is_live: bool,
}

/// The instances of an environment, or one of them.
#[derive(Default)]
pub(super) struct Instances {
    pub(super) existing: Vec<InstanceRow>,
    /// Those of which only the log is left.
    pub(super) removed: Vec<LogRow>,
    /// Why `removed` may be incomplete.
    pub(super) problem: Option<String>,
}

/// A log to read.
#[derive(Clone)]
struct Source {
    id: InstanceId,
    process: Name,
    /// The name of its host, or the id if the instance was removed.
    host: String,
    node: Option<NodeId>,
    is_live: bool,
}

/// The logs that a view reads.
struct Selection {
    sources: Vec<Source>,
    left_out: usize,
    problem: Option<String>,
}

impl Instances {
    /// Lists the existing and the removed instances of the environment, or only the one with this id.
    pub(super) async fn all(app: &AppPage, only: Option<InstanceId>) -> ApiResult<Self> {
        let mut instances = Self::without_removed(app, only).await?;
        if only.is_none() || instances.existing.is_empty() {
            instances.add_removed(app, only).await;
        }
        Ok(instances)
    }

    /// Lists only the existing instances, which needs no request to an agent.
    pub(super) async fn without_removed(app: &AppPage, only: Option<InstanceId>) -> ApiResult<Self> {
        let mut existing = app.page.all(&routes::INSTANCES, &app.names(), "").await?;
        existing.retain(|row| only.is_none_or(|id| id == row.id));
        Ok(Self { existing, ..Self::default() })
    }

    async fn add_removed(&mut self, app: &AppPage, only: Option<InstanceId>) {
        let names = app.names();
        let why = match timeout(LIST_TIMEOUT, app.page.get(&routes::ENV_LOGS, &names, "")).await {
            Ok(Ok(list)) => {
                let existing: BTreeSet<InstanceId> = self.existing.iter().map(|row| row.id).collect();
                self.removed = list.rows;
                self.removed.retain(|row| !existing.contains(&row.instance));
                self.removed.retain(|row| only.is_none_or(|id| id == row.instance));
                if list.silent.is_empty() || (only.is_some() && !self.removed.is_empty()) {
                    return;
                }
                let hosts: Vec<&str> = list.silent.iter().map(Name::as_str).collect();
                format!("no answer from host {}", hosts.join(", "))
            }
            Ok(Err(problem)) => problem.detail,
            Err(_) => "a host did not answer in time".to_owned(),
        };
        self.problem = Some(format!("{why}, so logs of removed instances may be missing"));
    }

    /// Selects the logs that a view reads: those of existing instances, then those of the removed instances that ran
    /// nearest to the time of the view.
    fn select(&self, view: &View, now: Timestamp) -> Selection {
        let view_time = view.around.or(view.period.until).unwrap_or(now);
        let mut removed: Vec<&LogRow> =
            self.removed.iter().filter(|row| view.includes_process(&row.process)).collect();
        removed.retain(|row| row.overlaps(view.period.since, view.period.until));
        removed.sort_by_key(|row| distance_ms(row, view_time));
        let distant_count = removed.iter().filter(|row| distance_ms(row, view_time) > 0).count();

        let existing = self.existing.iter().filter(|row| view.includes_process(&row.process));
        let mut sources: Vec<Source> = existing.map(Source::of_existing).collect();
        sources.extend(removed.into_iter().map(Source::of_removed));

        // The distant logs are the last ones in the list.
        let total = sources.len();
        let excess_distant = distant_count.saturating_sub(REMOVED_LOGS_MAX);
        sources.truncate((total - excess_distant).min(LOGS_MAX));
        Selection { left_out: total - sources.len(), sources, problem: self.problem.clone() }
    }

    /// Reads the lines of a view once.
    pub(super) async fn read(&self, app: &AppPage, view: &View, limit: Duration) -> Batch {
        let reader = Reader { app, view, state: Mutex::default() };
        let selection = self.select(view, app.page.now);
        reader.read_all(&selection.sources, limit).await;
        reader.take_batch(&selection)
    }
}

/// How long before or after a time an instance ran; zero if it ran at that time.
fn distance_ms(row: &LogRow, time: Timestamp) -> u64 {
    let began_after = row.began.since(time);
    let ended_before = time.since(row.ended.max(row.last_request).unwrap_or(time));
    began_after.max(ended_before).as_ms()
}

impl Source {
    fn of_existing(row: &InstanceRow) -> Self {
        let has_ended =
            matches!(row.state, InstanceState::Stopped | InstanceState::Failed | InstanceState::Succeeded);
        Self {
            id: row.id,
            process: row.process.clone(),
            host: row.node.to_string(),
            node: None,
            is_live: !has_ended,
        }
    }

    fn of_removed(row: &LogRow) -> Self {
        Self {
            id: row.instance,
            process: row.process.clone(),
            host: text_or_empty(row.node),
            node: row.node,
            is_live: false,
        }
    }
}

/// The value of a query parameter that may be absent.
pub(super) fn text_or_empty(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// How far a log was read.
#[derive(Clone, Copy, Default)]
struct Cursor {
    at_ns: u64,
    /// Lines that were read with that time: all lines of one write have the same.
    count: usize,
    /// When the last complete read began.
    polled: Timestamp,
    /// Whether it was read after its instance had ended.
    is_complete: bool,
}

impl Cursor {
    fn advance(&mut self, at_ns: u64) {
        if at_ns > self.at_ns {
            self.at_ns = at_ns;
            self.count = 0;
        }
        self.count += usize::from(at_ns == self.at_ns);
    }

    /// Whether the next line of a log that was opened again at this cursor is known already.
    fn skip_if_seen(&mut self, at_ns: u64) -> bool {
        let is_counted = at_ns == self.at_ns && self.count > 0;
        self.count -= usize::from(is_counted);
        is_counted || at_ns < self.at_ns
    }
}

/// A part of a log.
#[derive(Clone, Copy)]
enum Part {
    Last,
    /// The last lines and new ones.
    Follow,
    Before(Timestamp),
    After(Timestamp),
}

/// Why a log is missing or incomplete. The text is shown above the lines.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("{}", .0.detail)]
    NotOpened(Box<Problem>),
    #[error("a log from host {host} is incomplete: {error}")]
    Interrupted { host: String, error: axum::Error },
    #[error("{reason}")]
    RefusedByAgent { reason: String },
    #[error("host {host} did not answer in time, so its lines may be missing")]
    TimedOut { host: String },
}

type Lines = BoxStream<'static, Result<LogLine, axum::Error>>;

struct Reader<'a> {
    app: &'a AppPage,
    view: &'a View,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    lines: MergedLines<Line>,
    /// The text that was added since the lines were trimmed.
    added_bytes: usize,
    cursors: BTreeMap<InstanceId, Cursor>,
    problems: BTreeMap<InstanceId, String>,
}

/// Sends the lines of a view, and then new ones, until the receiver or the user's stream of `events` ends.
pub(super) async fn follow(app: Arc<AppPage>, view: View, events: Body, batches: mpsc::Sender<Batch>) {
    let reader = Reader { app: &app, view: &view, state: Mutex::default() };
    let is_changed = AtomicBool::new(false);
    let session = async {
        let mut events = events.into_data_stream();
        while let Some(Ok(event)) = events.next().await {
            is_changed.fetch_or(event.starts_with(b"event: instance."), Ordering::Relaxed);
        }
    };
    tokio::select! {
        () = session => {}
        () = batches.closed() => {}
        () = reader.run(&is_changed, &batches) => {}
    }
}

impl Reader<'_> {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Timestamp {
        self.app.page.console.http.core().now()
    }

    fn cursor(&self, id: InstanceId) -> Cursor {
        self.state().cursors.get(&id).copied().unwrap_or_default()
    }

    fn take_batch(&self, selection: &Selection) -> Batch {
        let mut state = self.state();
        let mut lines = std::mem::take(&mut state.lines);
        self.view.trim(&mut lines);
        let problems = selection.sources.iter().filter_map(|source| state.problems.get(&source.id));
        let problems = problems.chain(&selection.problem).cloned().collect();
        let is_live = selection.sources.iter().any(|source| source.is_live);
        Batch { lines: lines.into_lines(), problems, left_out: selection.left_out, is_live }
    }

    /// Sends the log lines of the view to `batches`, and then keeps sending new lines. Returns when the receiver is
    /// gone or the instances cannot be listed.
    ///
    /// The caller sets `is_changed` when instances have changed. They are then listed again in the next round.
    async fn run(&self, is_changed: &AtomicBool, batches: &mpsc::Sender<Batch>) {
        let Ok(instances) = Instances::all(self.app, self.view.instance).await else { return };
        let mut selection = instances.select(self.view, self.now());
        self.read_all(&selection.sources, READ_TIMEOUT).await;

        let mut follow_tasks = FuturesUnordered::new();
        let mut followed_hosts = BTreeMap::<InstanceId, String>::new();
        let mut flush = tokio::time::interval(FLUSH_INTERVAL);
        flush.set_missed_tick_behavior(MissedTickBehavior::Delay);

        for round in 1_u32.. {
            // Each round sends a batch even if it is empty, as a heartbeat. A view of the past needs only one batch.
            let is_receiver_gone = batches.send(self.take_batch(&selection)).await.is_err();
            if is_receiver_gone || self.view.is_past() {
                return;
            }

            // Follow the logs of live instances as streams, up to the limits. Poll all other logs once in this round.
            let mut polled = Vec::new();
            for source in &selection.sources {
                let is_followed = followed_hosts.contains_key(&source.id);
                if is_followed || self.cursor(source.id).is_complete {
                    continue;
                }
                let follows_on_host = followed_hosts.values().filter(|host| **host == source.host).count();
                let has_room = follows_on_host < FOLLOWS_PER_HOST && followed_hosts.len() < FOLLOWS_MAX;
                if source.is_live && has_room {
                    followed_hosts.insert(source.id, source.host.clone());
                    follow_tasks.push(self.follow_one(source.clone()));
                } else {
                    polled.push(source.clone());
                }
            }

            // `poll` reads the polled logs and waits out the round. It also lists the instances again if that is due.
            // Meanwhile, keep sending the lines that arrive from the followed logs.
            let mut poll = std::pin::pin!(self.poll(polled, round, is_changed));
            let relisted_instances = loop {
                tokio::select! {
                    relisted_instances = &mut poll => break relisted_instances,
                    Some(ended_id) = follow_tasks.next() => {
                        followed_hosts.remove(&ended_id);
                    }
                    _ = flush.tick() => {
                        let batch = self.take_batch(&selection);
                        if !batch.lines.is_empty() && batches.send(batch).await.is_err() {
                            return;
                        }
                    }
                }
            };

            match relisted_instances {
                Some(Ok(instances)) => selection = instances.select(self.view, self.now()),
                Some(Err(_)) => return,
                None => {}
            }
        }
    }

    /// One round: reads logs that are not followed, waits, and lists the instances if that is due.
    async fn poll(
        &self,
        due: Vec<Source>,
        round: u32,
        is_changed: &AtomicBool,
    ) -> Option<ApiResult<Instances>> {
        self.read_all(&due, READ_TIMEOUT).await;
        tokio::time::sleep(ROUND).await;

        let is_list_due = is_changed.swap(false, Ordering::Relaxed) || round.is_multiple_of(ROUNDS_PER_LIST);
        if !is_list_due {
            return None;
        }
        Some(Instances::all(self.app, self.view.instance).await)
    }

    async fn follow_one(&self, source: Source) -> InstanceId {
        if let Err(error) = self.read(&source, Part::Follow).await {
            self.state().problems.insert(source.id, error.to_string());
        }
        source.id
    }

    /// Each host has its own queue, so one that hangs delays no other.
    async fn read_all(&self, sources: &[Source], limit: Duration) {
        let deadline = Instant::now() + limit;
        let mut hosts = BTreeMap::new();
        let mut reads = Vec::new();
        for source in sources {
            let turns = hosts.entry(source.host.clone());
            let turns = turns.or_insert_with(|| Arc::new(Semaphore::new(READS_PER_HOST)));
            reads.push(self.read_once(source, Arc::clone(turns), deadline));
        }
        join_all(reads).await;
    }

    async fn read_once(&self, source: &Source, turns: Arc<Semaphore>, deadline: Instant) {
        let began = self.now();
        let read = async {
            let _turn = turns.acquire().await;
            let Some(at) = self.view.around else { return self.read(source, Part::Last).await };
            let before = self.read(source, Part::Before(at)).await;
            self.read(source, Part::After(at)).await.and(before)
        };

        let error = match timeout_at(deadline, read).await {
            Ok(Ok(())) => {
                let mut state = self.state();
                let cursor = state.cursors.entry(source.id).or_default();
                cursor.polled = began;
                cursor.is_complete = !source.is_live;
                return;
            }
            Ok(Err(error)) => error,
            Err(_) => ReadError::TimedOut { host: source.host.clone() },
        };
        self.state().problems.insert(source.id, error.to_string());
    }

    /// Reads a part of one instance's log, and keeps the lines that are new and match the filter.
    async fn read(&self, source: &Source, part: Part) -> Result<(), ReadError> {
        let mut cursor = self.cursor(source.id);
        let scan_limit = self.view.lines;
        let mut lines = self.open(source, part, cursor).await.map_err(ReadError::NotOpened)?;
        self.state().problems.remove(&source.id);

        let mut match_count = 0;
        let mut scanned_lines = 0;
        let mut round_start = Instant::now();
        let mut previous_line_ns = 0;

        while let Some(line) = lines.next().await {
            let line = line.map_err(|error| ReadError::Interrupted { host: source.host.clone(), error })?;
            if line.is_refusal {
                return Err(ReadError::RefusedByAgent { reason: printable(&line.text) });
            }

            match part {
                // The lines after the chosen time fill at most half of the view.
                Part::After(_) => {
                    if match_count >= self.view.lines / 2 {
                        break;
                    }
                }

                // While following, the limit on scanned lines applies to each round separately.
                Part::Follow if round_start.elapsed() > ROUND => {
                    scanned_lines = 0;
                    round_start = Instant::now();
                }

                // If the instance writes faster than the page can show, stop and let the next round skip to the end.
                // Stop only where the timestamp changes, because the cursor counts the lines that share a timestamp.
                Part::Follow => {
                    let is_too_fast = scanned_lines > 2 * scan_limit;
                    let has_new_timestamp = line.at != previous_line_ns;
                    if is_too_fast && has_new_timestamp {
                        break;
                    }
                }
                Part::Last | Part::Before(_) => {}
            }

            // A log that is opened again repeats the lines at the cursor.
            let is_repeated = cursor.skip_if_seen(line.at);
            if is_repeated {
                continue;
            }

            // A long line counts as several lines.
            scanned_lines += 1 + line.text.len() / LINE_BYTES;
            previous_line_ns = line.at;
            let is_match = self.keep_if_matching(source, &line);
            if is_match {
                match_count += 1;
            }
        }
        Ok(())
    }

    /// Requests a part of one instance's log from the API. `cursor` says how far that log has been read.
    async fn open(&self, source: &Source, part: Part, cursor: Cursor) -> ApiResult<Lines> {
        let page = &self.app.page;
        let last_line_time = timestamp(cursor.at_ns);

        let tail = match part {
            // The lines right after a time can be anywhere in the log, so no limit from its end applies.
            Part::After(_) => u32::MAX as usize,
            Part::Last | Part::Follow | Part::Before(_) => self.view.lines,
        };
        let since = match part {
            // A poll asks only for lines since about the previous poll. The agent then skips all older files, so
            // polling an idle log costs little.
            Part::Last => last_line_time.max(cursor.polled.minus(POLL_OVERLAP)),
            Part::Follow => last_line_time,
            Part::Before(_) => Timestamp::ZERO,
            Part::After(time) => time,
        };
        let period = self.view.period;
        let since = since.max(period.since.unwrap_or_default());
        let until = match part {
            Part::Before(time) => Some(period.until.map_or(time, |until| until.min(time))),
            Part::Last | Part::Follow | Part::After(_) => period.until,
        };
        let content = if self.view.is_output_only { LogContent::Output } else { LogContent::All };

        let params = query(&[
            ("lines", &true),
            ("tail", &tail),
            ("follow", &matches!(part, Part::Follow)),
            ("previous", &self.view.previous),
            ("since", &since.as_ms()),
            ("until", &text_or_empty(until.map(Timestamp::as_ms))),
            ("content", &content.as_str()),
            ("grep", &String::from(self.view.filter.clone())),
            ("env", &self.app.status.id),
            ("node", &text_or_empty(source.node)),
        ]);
        let path = page.path(routes::LOGS.path(), &[source.id.to_string().as_str()]);
        let response = page.send(Request::get(format!("{path}?{params}")).body(Body::empty())).await?;
        if !response.status().is_success() {
            return Err(body_of(response).await.expect_err("a response without success is a problem"));
        }
        Ok(log_lines(response.into_body().into_data_stream().boxed()))
    }

    /// Keeps a line if it matches the filter, and returns whether it does.
    fn keep_if_matching(&self, source: &Source, line: &LogLine) -> bool {
        let text = format!("{}{}", line.stream.mark(), printable(&line.text));
        // The agent has applied the filter already, unless it is of version 1.0.
        let is_match = self.view.filter.matches(line.stream.mark(), line.text.as_bytes());

        let mut state = self.state();
        state.cursors.entry(source.id).or_default().advance(line.at);
        if is_match {
            state.added_bytes += text.len();
            let instance = source.id;
            let process = source.process.clone();
            state.lines.add(
                instance,
                line.at,
                Line { at_ns: line.at, instance, process, stream: line.stream, text },
            );
        }

        if state.lines.lines().len() > 2 * self.view.lines || state.added_bytes > VIEW_BYTES {
            state.added_bytes = 0;
            self.view.trim(&mut state.lines);
        }
        is_match
    }
}

/// Makes a log line safe to show. Truncates it, and removes escape sequences, control characters and changes of writing
/// direction.
fn printable(line: &str) -> String {
    let end = line.floor_char_boundary(LINE_BYTES);
    let mut text = visible_text(&line[..end]);
    if end < line.len() {
        text.push_str(&format!(" [{} more bytes]", line.len() - end));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;
    use holdfast_types::EnvId;

    #[test]
    fn removes_control_sequences_and_cuts_long_lines() {
        for (line, text) in [
            ("\x1b[1;31merror\x1b[0m\tü\r", "error\tü"),
            ("\x1b]8;;https://a.test\x1b\\link\x1b]8;;\x07\x1b(B.", "link."),
            ("10%\r20%\0\u{202e}\x1b[", "10% 20%"),
        ] {
            assert_eq!(printable(line), text);
        }
        let cut = printable(&format!("a{}", "ü".repeat(LINE_BYTES)));
        let (_, note) = cut.rsplit_once("ü ").expect("a note after a whole character");
        assert!(note.contains("4098"), "{note}");
        assert_wording!("long line", note);
    }

    #[test]
    fn view_keeps_the_newest_lines_that_fit_its_bytes() {
        let line = |at_ns| Line {
            at_ns,
            instance: InstanceId::from_u128(1),
            process: "web".parse().expect("a name"),
            stream: LogStream::Stdout,
            text: "a".repeat(LINE_BYTES),
        };
        let mut lines = MergedLines::default();
        (0..3000).for_each(|at_ns| lines.add(InstanceId::from_u128(1), at_ns, line(at_ns)));
        View { lines: 3000, ..View::default() }.trim(&mut lines);
        let lines = lines.into_lines();
        assert_eq!((lines.len(), lines.last().map(|line| line.at_ns)), (VIEW_BYTES / LINE_BYTES, Some(2999)));
    }

    #[test]
    fn reopened_log_skips_exactly_the_known_lines() {
        let mut cursor = Cursor::default();
        for at_ns in [5, 7, 7] {
            cursor.advance(at_ns);
        }
        assert_eq!([5, 7, 7, 7, 8].map(|at_ns| cursor.skip_if_seen(at_ns)), [true, true, true, false, false]);
    }

    #[test]
    fn selects_removed_instances_nearest_in_time() {
        let row = |second: u64| LogRow {
            instance: InstanceId::from_u128(second.into()),
            env: EnvId::from_u128(1),
            process: "report".parse().expect("a name"),
            release: None,
            node: None,
            began: Timestamp::from_ms(second * 1000),
            runs: 1,
            running: false,
            gone: true,
            is_one_off: false,
            ended: Some(Timestamp::from_ms(second * 1000 + 500)),
            how: None,
            last_request: None,
        };
        let found = Instances { removed: (0..200).map(row).collect(), ..Instances::default() };
        let nearest = |at: Option<u64>| {
            let view = View { around: at.map(Timestamp::from_ms), ..View::default() };
            let selection = found.select(&view, Timestamp::from_ms(900_000));
            (selection.sources[0].id.as_u128(), selection.left_out)
        };
        assert_eq!(nearest(None), (199, 200 - REMOVED_LOGS_MAX));
        assert_eq!(nearest(Some(7100)), (7, 199 - REMOVED_LOGS_MAX));
    }
}
