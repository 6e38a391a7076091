//! Answers requests for logs, with the plain text or with a JSON object for each line.

use crate::{
    cursor::{Cursor, LogSource, Step},
    lines::{Line, LineJoiner},
    store::{self, KnownLog, LogStore, Position, Writer},
};
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use holdfast_agent_host::tenant::{Slot, Tenant, TenantPool};
use holdfast_api::{LogContent, LogLine, LogRow, LogStream, LogsAsk};
use holdfast_types::DurationMs;
use std::{collections::VecDeque, io, sync::Arc, time::Duration};

/// The polling interval of a followed log.
const LOG_POLL: DurationMs = DurationMs::from_ms(100);
/// The size of one part of an answer.
const PART: usize = 64 << 10;
/// After so many reads without new text an incomplete line is sent.
const MAX_IDLE: u32 = 3;
/// The reads of a followed log for one part. A search that matches nothing in a fast log would otherwise never return,
/// and keep its thread after its client has left.
const FOLLOW_READS_MAX: u32 = 256;

/// The [`answer`] to a request and its slot, or a refusal if the log's environment has its share of `readers`.
pub async fn admit(
    store: &Arc<LogStore>,
    readers: &TenantPool,
    request: LogsAsk,
) -> (BoxStream<'static, Bytes>, Option<Slot>) {
    let own = Arc::clone(store);
    let env = request.select.as_ref().map(|select| select.env);
    let instance = request.instance;
    let origin = tokio::task::spawn_blocking(move || store::origin(&own.find(instance, env)?.dir));
    let tenant = match origin.await {
        Ok(Some(origin)) => Tenant::new(origin.org, origin.app, origin.env),
        // A list, or a log that does not exist.
        _ => Tenant::unknown(env.map(|env| env.to_string()).unwrap_or_default()),
    };
    match readers.try_take_nested(tenant.holders()) {
        Ok(slot) => (answer(Arc::clone(store), request), Some(slot)),
        Err(over) => {
            let mut text = format!("{over}; close one and try again").into_bytes();
            if request.select.as_ref().is_some_and(|select| select.lines) {
                let line = LogLine { is_refusal: true, ..LogLine::of(0, LogStream::Stdout, &text, true) };
                text = serde_json::to_vec(&line).expect("a line is plain data");
            }
            text.push(b'\n');
            (stream::iter([Bytes::from(text)]).boxed(), None)
        }
    }
}

/// The answer to a request: the last lines of an instance and, if requested, new ones, or a list of all logs.
pub fn answer(store: Arc<LogStore>, request: LogsAsk) -> BoxStream<'static, Bytes> {
    if let Some(select) = &request.select
        && select.list
    {
        let env = select.env;
        let list = async move { tokio::task::spawn_blocking(move || list(&store, env)).await };
        return stream::once(async { list.await.unwrap_or_default() }).boxed();
    }
    let open = tokio::task::spawn_blocking(move || Merged::open(&store, request));
    let reader = stream::once(open).filter_map(|opened| async {
        match opened.ok()? {
            Ok(reader) => reader,
            Err(error) => {
                tracing::warn!(%error, "a log cannot be read");
                None
            }
        }
    });
    reader.flat_map(text_of).boxed()
}

fn list(store: &LogStore, env: holdfast_types::EnvId) -> Bytes {
    let rows: Vec<LogRow> = store.list(Some(env)).into_iter().map(row_of).collect();
    serde_json::to_vec(&rows).expect("rows are plain data").into()
}

fn row_of(KnownLog { instance, origin, gone, last_request }: KnownLog) -> LogRow {
    LogRow {
        instance,
        env: origin.env_id,
        process: origin.process,
        release: origin.release.map(u64::from),
        node: None,
        began: origin.began,
        runs: origin.runs,
        running: origin.run.is_some(),
        gone,
        is_one_off: false,
        ended: origin.ended.as_ref().map(|(at, _)| *at),
        how: origin.ended.map(|(_, how)| how),
        last_request,
    }
}

/// The text of a log, until it ends.
fn text_of(reader: Merged) -> BoxStream<'static, Bytes> {
    stream::unfold(Some(reader), next_part).boxed()
}

/// Waits for the next part of a log's text. Returns it with the reader, or without the reader if it is the last part.
async fn next_part(reader: Option<Merged>) -> Option<(Bytes, Option<Merged>)> {
    let mut reader = reader?;
    loop {
        let task = tokio::task::spawn_blocking(move || (reader.next(), reader));
        let ((text, step), returned_reader) = task.await.ok()?;
        reader = returned_reader;

        if step == Step::Ended {
            return if text.is_empty() { None } else { Some((Bytes::from(text), None)) };
        }
        if !text.is_empty() {
            return Some((Bytes::from(text), Some(reader)));
        }
        tokio::time::sleep(Duration::from(LOG_POLL)).await;
    }
}

/// Reads the lines of one request: output, access log and lifecycle lines, ordered by time.
struct Merged {
    logs: Vec<LogReader>,
    /// The number of lines to skip, because each log begins with as many last lines as were requested of both.
    skip: usize,
    /// Whether the lines that are read now are older than the tail. Their lifecycle lines are left out too.
    is_before_tail: bool,
    request: LogsAsk,
}

/// The logs that a request reads.
fn writers(request: &LogsAsk) -> &'static [Writer] {
    let Some(select) = &request.select else { return &[Writer::Monitor, Writer::Edge] };
    match (select.stream, select.content) {
        (Some(LogStream::Stdout | LogStream::Stderr), _) | (None, LogContent::Output) => &[Writer::Monitor],
        (Some(LogStream::Access), _) => &[Writer::Edge],
        (Some(LogStream::Holdfast), _) => &[Writer::Agent],
        (None, LogContent::OutputAndAccess) => &[Writer::Monitor, Writer::Edge],
        (None, LogContent::All) => &[Writer::Monitor, Writer::Edge, Writer::Agent],
    }
}

impl Merged {
    /// Opens the logs and finds the last lines. `None` if there is no log.
    fn open(store: &Arc<LogStore>, request: LogsAsk) -> io::Result<Option<Self>> {
        let mut logs = Vec::new();
        let mut tail = 0;
        let mut has_older_lines = false;
        for &writer in writers(&request) {
            let Some(log) = LogReader::open(Arc::clone(store), request.clone(), writer)? else {
                return Ok(None);
            };
            // Lifecycle lines do not count, so that a script gets as many of the app's lines as it has asked for.
            if writer != Writer::Agent {
                tail += log.tail;
                has_older_lines |= log.skip > 0;
            }
            logs.push(log);
        }

        let skip = tail.saturating_sub(request.tail_lines as usize);
        let is_before_tail = tail > 0 && (has_older_lines || skip > 0);
        Ok(Some(Self { logs, skip, is_before_tail, request }))
    }

    /// The next part of the text.
    fn next(&mut self) -> (Vec<u8>, Step) {
        let mut text = Vec::new();
        for log in &mut self.logs {
            log.follow_reads = 0;
            if log.step == Step::Idle {
                log.step = Step::More;
            }
        }

        while text.len() < PART {
            self.logs.iter_mut().for_each(LogReader::fill);
            let with_lines = self.logs.iter_mut().filter(|log| !log.lines.is_empty());
            let earliest = with_lines.min_by_key(|log| log.lines[0].at);
            let Some(line) = earliest.and_then(|log| log.lines.pop_front()) else {
                let has_ended = self.logs.iter().all(|log| log.step == Step::Ended);
                return (text, if has_ended { Step::Ended } else { Step::Idle });
            };

            if line.stream != LogStream::Holdfast {
                self.is_before_tail = self.skip > 0;
                self.skip = self.skip.saturating_sub(1);
            }
            if !self.is_before_tail {
                write(&self.request, &line, &mut text);
            }
        }
        (text, Step::More)
    }
}

/// Reads the lines of one log.
struct LogReader {
    cursor: Cursor,
    joiner: LineJoiner,
    /// Lines that are read, and the result of the last read.
    lines: VecDeque<Line>,
    step: Step,
    /// Lines of this time or later are left out, in nanoseconds since 1970.
    end_time_ns: u64,
    /// The number of last lines that it begins with.
    tail: usize,
    /// The number of lines to skip before the requested last ones.
    skip: usize,
    request: LogsAsk,
    /// Whether the reader has reached the end that the log had at the start.
    is_following: bool,
    /// Consecutive reads without new text.
    idle: u32,
    /// The reads of new text for the current part.
    follow_reads: u32,
}

impl LogReader {
    /// Opens the requested log, positioned at the last lines that the request asks for. Returns `None` if there is no
    /// such log.
    fn open(store: Arc<LogStore>, request: LogsAsk, writer: Writer) -> io::Result<Option<Self>> {
        let requested_env = request.select.as_ref().map(|select| select.env);
        let Some(log) = store.find(request.instance, requested_env) else { return Ok(None) };
        let origin = store::origin(&log.dir);

        // The cursor needs the environment to find the log again after its instance is deleted.
        let env = requested_env.or(origin.as_ref().map(|origin| origin.env_id));
        let since = request.select.as_ref().and_then(|select| select.since);
        let source = LogSource { store, id: request.instance, env };
        let mut cursor = Cursor::open(source, log.for_writer(writer), Position::default(), since)?;

        let mut end_position = cursor.end();
        let mut end_time_ns = u64::MAX;

        // A request for previous runs must stop where the current run begins, if there is a current run.
        let wants_previous_runs = request.select.as_ref().is_some_and(|select| select.previous);
        if wants_previous_runs
            && let Some(origin) = origin
            && let Some(current_run_position) = origin.run
        {
            match writer {
                // The instance's own output is cut at a position.
                Writer::Monitor => end_position = current_run_position.min(end_position),
                // The other logs are cut at a time.
                Writer::Edge | Writer::Agent => {
                    end_time_ns = origin.run_began.map_or(0, |began| began.as_ms() * 1_000_000)
                }
            }
        }
        cursor.set_end(Some(end_position));

        let mut reader = Self {
            cursor,
            joiner: LineJoiner::default(),
            lines: VecDeque::new(),
            step: Step::More,
            end_time_ns,
            tail: 0,
            skip: 0,
            request,
            is_following: false,
            idle: 0,
            follow_reads: 0,
        };
        reader.find_tail()?;
        Ok(Some(reader))
    }

    /// Goes back file by file until there are enough lines.
    fn find_tail(&mut self) -> io::Result<()> {
        let wanted = self.request.tail_lines as usize;
        let mut start = self.cursor.files();
        let mut back = 1;
        loop {
            start = start.saturating_sub(back);
            back *= 2;
            self.cursor.seek_file(start)?;
            let mut count = 0;
            while self.read(&mut |_| count += 1)? != Step::Ended {}
            count += self.joiner.flush().filter(|line| matches(&self.request, line)).count();
            // The first line of each stream may be incomplete.
            if start == 0 || count >= wanted.saturating_add(2) {
                self.tail = count.min(wanted);
                self.skip = count - self.tail;
                return self.cursor.seek_file(start);
            }
        }
    }

    fn read(&mut self, each: &mut dyn FnMut(Line)) -> io::Result<Step> {
        let Self { cursor, joiner, request, end_time_ns, .. } = self;
        cursor.step(&mut |_, record| {
            if let Some(line) =
                joiner.join(record).filter(|line| line.at < *end_time_ns && matches(request, line))
            {
                each(line);
            }
        })
    }

    /// Reads until there is a line, or no more text.
    fn fill(&mut self) {
        while self.lines.is_empty() && self.step == Step::More {
            let mut lines = Vec::new();
            let follow = self.request.follow;
            let step = self.read(&mut |line| lines.push(line)).unwrap_or_else(|error| {
                tracing::warn!(%error, "a log cannot be read to its end");
                Step::Ended
            });
            let has_waited_enough = step == Step::Idle && self.idle >= MAX_IDLE;
            if step == Step::Ended || has_waited_enough {
                lines.extend(self.joiner.flush().filter(|line| matches(&self.request, line)));
            }
            self.idle = if step == Step::Idle { self.idle + 1 } else { 0 };

            let skipped = self.skip.min(lines.len());
            self.skip -= skipped;
            self.lines.extend(lines.drain(skipped..));
            self.follow_reads += u32::from(self.is_following);
            match step {
                Step::More if self.follow_reads >= FOLLOW_READS_MAX => self.step = Step::Idle,
                Step::More => {}
                Step::Ended if follow && !self.is_following => {
                    self.is_following = true;
                    self.cursor.set_end(None);
                }
                step => self.step = step,
            }
        }
    }
}

/// Whether the request includes a line.
fn matches(request: &LogsAsk, line: &Line) -> bool {
    request.select.as_ref().is_none_or(|select| {
        select.stream.is_none_or(|stream| stream == line.stream)
            && select.since.is_none_or(|since| line.at / 1_000_000 >= since.as_ms())
            && select.until.is_none_or(|until| line.at / 1_000_000 < until.as_ms())
            && select.grep.matches(line.stream.mark(), &line.text)
    })
}

fn write(request: &LogsAsk, line: &Line, into: &mut Vec<u8>) {
    if !request.select.as_ref().is_some_and(|select| select.lines) {
        into.extend_from_slice(line.stream.mark().as_bytes());
        into.extend_from_slice(&line.text);
        if line.ends {
            into.push(b'\n');
        }
        return;
    }
    let line = LogLine { event: line.event, ..LogLine::of(line.at, line.stream, &line.text, line.ends) };
    serde_json::to_writer(&mut *into, &line).expect("a line is plain data");
    into.push(b'\n');
}
