//! Joins the records of a monitor to lines.
//!
//! The monitor writes `time stream F text` for the end of a line, and `time stream P text` for other parts of it. Parts of
//! lines on standard output and standard error can alternate, so each stream is joined separately.
//!
//! The agent's own records have the same form. Those of the stream `holdfast` have their event in place of `F`.

use holdfast_api::{LogEvent, LogStream};
use holdfast_types::Timestamp;
use std::time::{SystemTime, UNIX_EPOCH};

/// Longer lines are split.
const LINE: usize = 1 << 20;

/// A record of the monitor, without its newline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// In nanoseconds since 1970.
    pub at: u64,
    pub stream: LogStream,
    /// Whether it ends a line.
    pub ends: bool,
    pub text: &'a [u8],
    /// What has happened, in a lifecycle line.
    pub event: Option<LogEvent>,
}

/// A line, or a part of a long one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// When its first byte was written, in nanoseconds since 1970.
    pub at: u64,
    pub stream: LogStream,
    pub text: Vec<u8>,
    /// False if the next line of this stream continues it.
    pub ends: bool,
    /// What has happened, in a lifecycle line.
    pub event: Option<LogEvent>,
}

impl<'a> Record<'a> {
    /// Parses a record; `None` if it is damaged.
    pub fn parse(raw: &'a [u8]) -> Option<Self> {
        let mut parts = raw.splitn(4, |byte| *byte == b' ');
        let time = parts.next()?;
        let stream = parts.next()?;
        let tag = parts.next()?;
        let text = parts.next()?;
        let stream = match stream {
            b"stderr" => LogStream::Stderr,
            b"access" => LogStream::Access,
            b"holdfast" => LogStream::Holdfast,
            _ => LogStream::Stdout,
        };
        let event = if stream == LogStream::Holdfast { serde_json::from_slice(tag).ok() } else { None };
        Some(Self { at: nanoseconds(time).unwrap_or(0), stream, ends: tag != b"P", text, event })
    }
}

/// The present time as a record begins with it. It is finer than the agent's clock, so that the agent's records sort
/// correctly among those of the monitor.
pub fn record_time() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let to_ms = Timestamp::from_ms(now.as_millis() as u64).to_string();
    format!("{}{:06}+00:00", to_ms.trim_end_matches('Z'), now.subsec_nanos() % 1_000_000)
}

/// The record of a lifecycle line. The text may quote the app, so it loses all control characters.
pub fn lifecycle_record(event: LogEvent, text: &str) -> String {
    let event = serde_json::to_string(&event).expect("an event is a word");
    format!("{} holdfast {event} {}\n", record_time(), text.replace(char::is_control, " "))
}

/// Parses a time such as `2026-11-20T22:20:19.461297084+00:00` to nanoseconds since 1970.
fn nanoseconds(time: &[u8]) -> Option<u64> {
    let time = jiff::fmt::temporal::DateTimeParser::new().parse_timestamp(time).ok()?;
    u64::try_from(time.as_nanosecond()).ok()
}

/// Joins records to lines.
#[derive(Clone, Debug, Default)]
pub struct LineJoiner {
    open: [Option<Line>; 4],
}

impl LineJoiner {
    /// Adds a record. Returns the line if the record ends it, or if it is long enough to be split.
    pub fn join(&mut self, record: Record<'_>) -> Option<Line> {
        let open = &mut self.open[record.stream as usize];
        let line = open.get_or_insert_with(|| Line {
            at: record.at,
            stream: record.stream,
            text: Vec::new(),
            ends: false,
            event: record.event,
        });
        line.text.extend_from_slice(record.text);
        line.ends = record.ends;
        if line.ends || line.text.len() >= LINE { open.take() } else { None }
    }

    /// The incomplete lines, for example a prompt.
    pub fn flush(&mut self) -> impl Iterator<Item = Line> {
        std::mem::take(&mut self.open).into_iter().flatten()
    }

    /// Whether there are no incomplete lines.
    pub fn is_empty(&self) -> bool {
        self.open.iter().all(Option::is_none)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_with_its_offset() {
        let read = |text: &str| nanoseconds(text.as_bytes());
        assert_eq!(read("1970-01-01T00:00:00.000000001+00:00"), Some(1));
        assert_eq!(read("2026-11-20T22:20:19.461297084+00:00"), Some(1_795_213_219_461_297_084));
        assert_eq!(read("2024-02-29T23:30:00.000000000-01:30"), read("2024-03-01T01:00:00.000000000+00:00"));
        assert_eq!(read("2026-11-20"), None);
    }

    #[test]
    fn partial_lines_are_joined_per_stream() {
        let mut joiner = LineJoiner::default();
        let mut lines = Vec::new();
        let time = "2026-11-20T22:20:19.461297084+00:00";
        for record in
            ["stdout P one ", "stderr F other", "stdout P  two ", "stdout F end", "stdout P prompt: "]
        {
            let raw = format!("{time} {record}");
            lines.extend(joiner.join(Record::parse(raw.as_bytes()).expect("a record")));
        }
        assert!(!joiner.is_empty());
        lines.extend(joiner.flush());
        let text: Vec<_> = lines.iter().map(|line| (line.stream.as_str(), line.ends, &*line.text)).collect();
        assert_eq!(
            text,
            [
                ("stderr", true, &b"other"[..]),
                ("stdout", true, b"one  two end"),
                ("stdout", false, b"prompt: ")
            ]
        );
        assert!(joiner.is_empty());
    }
}
