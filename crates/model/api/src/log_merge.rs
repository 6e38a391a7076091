//! Merges the logs of several instances by time, for the command line and the console.

use crate::logs::LogLine;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use holdfast_types::InstanceId;
use std::collections::BTreeMap;

/// Lines of several logs, oldest first. Lines of one write have the same time, and stay together in their order.
#[derive(Debug)]
pub struct MergedLines<T> {
    lines: BTreeMap<Position, T>,
    added: u64,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    at_ns: u64,
    instance: InstanceId,
    sequence: u64,
}

impl<T> Default for MergedLines<T> {
    fn default() -> Self {
        Self { lines: BTreeMap::new(), added: 0 }
    }
}

impl<T> MergedLines<T> {
    /// Adds the line that an instance printed at this time.
    pub fn add(&mut self, instance: InstanceId, at_ns: u64, line: T) {
        self.added += 1;
        self.lines.insert(Position { at_ns, instance, sequence: self.added }, line);
    }

    /// Removes the oldest line.
    pub fn pop_oldest(&mut self) -> Option<T> {
        self.lines.pop_first().map(|(_, line)| line)
    }

    /// Removes all lines but this many of the oldest.
    pub fn keep_oldest(&mut self, count: usize) {
        while self.lines.len() > count {
            self.lines.pop_last();
        }
    }

    /// Removes all lines but this many of the newest.
    pub fn keep_newest(&mut self, count: usize) {
        while self.lines.len() > count {
            self.lines.pop_first();
        }
    }

    /// The lines, oldest first.
    pub fn lines(&self) -> impl DoubleEndedIterator<Item = &T> + ExactSizeIterator {
        self.lines.values()
    }

    /// Takes the lines, oldest first.
    pub fn into_lines(self) -> Vec<T> {
        self.lines.into_values().collect()
    }
}

/// An open log of an instance.
pub struct OpenLog<E> {
    /// The instance.
    pub instance: InstanceId,
    /// The lines of its log.
    pub lines: BoxStream<'static, Result<LogLine, E>>,
}

impl<E> std::fmt::Debug for OpenLog<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the log of {}", self.instance)
    }
}

/// The lines of logs that end, each with the index of its log. It holds one line of each log, and ends at an error.
pub fn merge_logs<E: Send + 'static>(
    logs: Vec<OpenLog<E>>,
) -> BoxStream<'static, Result<(usize, LogLine), E>> {
    let unread = (0..logs.len()).collect();
    let merge = Merge { logs, unread, heads: MergedLines::default() };
    stream::try_unfold(merge, Merge::next).boxed()
}

struct Merge<E> {
    logs: Vec<OpenLog<E>>,
    /// The logs whose next line is not in `heads` yet.
    unread: Vec<usize>,
    heads: MergedLines<(usize, LogLine)>,
}

impl<E> Merge<E> {
    async fn next(mut self) -> Result<Option<((usize, LogLine), Self)>, E> {
        while let Some(index) = self.unread.pop() {
            let log = &mut self.logs[index];
            if let Some(line) = log.lines.next().await.transpose()? {
                self.heads.add(log.instance, line.at, (index, line));
            }
        }
        let Some((index, line)) = self.heads.pop_oldest() else { return Ok(None) };
        self.unread.push(index);
        Ok(Some(((index, line), self)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logs::LogStream;
    use futures_util::TryStreamExt;

    #[tokio::test]
    async fn orders_by_time_and_keeps_one_write_together() {
        let log = |instance, lines: &[(u64, &str)]| {
            let lines = lines
                .iter()
                .map(|(at, text)| Ok::<_, ()>(LogLine::of(*at, LogStream::Stdout, text.as_bytes(), true)));
            OpenLog {
                instance: InstanceId::from_u128(instance),
                lines: stream::iter(lines.collect::<Vec<_>>()).boxed(),
            }
        };
        let logs = vec![
            log(1, &[(2, "b"), (2, "c"), (9, "f")]),
            log(2, &[]),
            log(3, &[(1, "a"), (2, "d"), (2, "e")]),
        ];
        let lines: Vec<_> = merge_logs(logs).try_collect().await.expect("no log fails");
        let texts: Vec<String> = lines.iter().map(|(index, line)| format!("{index}{}", line.text)).collect();
        assert_eq!(texts, ["2a", "0b", "0c", "2d", "2e", "0f"]);
    }
}
