//! The search in logs, which agents, the command line and the console share.
//!
//! It looks for plain text, and not for regular expressions. A tenant's search runs on a host that others use too, and the
//! cost of plain text depends only on the size of the log.

use serde::{Deserialize, Serialize};

/// The size of all texts of a filter.
const FILTER_BYTES_MAX: usize = 1024;
/// The texts of a filter. Each line is searched once for each.
const FILTER_TEXTS_MAX: usize = 16;

/// Texts of which a line must contain at least one, in any case. It is written with one text in each line, as for
/// `grep -F`. An empty filter matches every line.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct LogFilter {
    /// In lower case.
    texts: Vec<String>,
}

/// A filter is over its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a search in logs may have at most {FILTER_TEXTS_MAX} texts, and {FILTER_BYTES_MAX} bytes in all")]
pub struct LogFilterTooLarge;

impl TryFrom<String> for LogFilter {
    type Error = LogFilterTooLarge;

    fn try_from(text: String) -> Result<Self, LogFilterTooLarge> {
        let text = text.to_lowercase();
        let texts: Vec<String> =
            text.split('\n').filter(|text| !text.is_empty()).map(str::to_owned).collect();
        if text.len() > FILTER_BYTES_MAX || texts.len() > FILTER_TEXTS_MAX {
            return Err(LogFilterTooLarge);
        }
        Ok(Self { texts })
    }
}

impl From<LogFilter> for String {
    fn from(filter: LogFilter) -> Self {
        filter.texts.join("\n")
    }
}

impl LogFilter {
    /// Whether it matches every line.
    pub fn is_empty(&self) -> bool {
        self.texts.is_empty()
    }

    /// Whether a line matches as a reader sees it: after the `mark` of its stream, and without its colours.
    pub fn matches(&self, mark: &str, line: &[u8]) -> bool {
        if self.is_empty() {
            return true;
        }
        let visible = visible_text(&String::from_utf8_lossy(line));
        let searched = format!("{mark}{visible}").to_lowercase();
        self.texts.iter().any(|text| searched.contains(text))
    }
}

/// A line of a log without escape sequences, control characters and changes of writing direction.
pub fn visible_text(line: &str) -> String {
    let mut text = String::with_capacity(line.len());
    let mut chars = line.chars().peekable();
    while let Some(next) = chars.next() {
        match next {
            '\x1b' => skip_escape_sequence(&mut chars),
            '\t' => text.push('\t'),
            '\r' if chars.peek().is_some() => text.push(' '),
            // These are Unicode's line separators and its controls of the writing direction.
            '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {}
            other if other.is_control() => {}
            other => text.push(other),
        }
    }
    text
}

/// Consumes the rest of a terminal escape sequence (ECMA-48), whose escape character has just been read.
fn skip_escape_sequence(chars: &mut std::iter::Peekable<std::str::Chars<'_>>) {
    match chars.next() {
        // A control sequence has parameters and then one final character.
        Some('[') => {
            while chars.next_if(|next| (' '..='?').contains(next)).is_some() {}
            chars.next();
        }
        // A title or a link ends with a bell or with another escape sequence.
        Some(']') => while chars.next_if(|next| !matches!(next, '\x07' | '\x1b')).is_some() {},
        // The choice of a character set has one more character.
        Some('(' | ')') => {
            chars.next();
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_any_text_in_any_case_and_across_colours() {
        let filter = LogFilter::try_from("Error: DISK\n[access] 10.".to_owned()).expect("small");
        assert!(filter.matches("", b"\x1b[31mERROR\x1b[0m: disk is full \xff"));
        assert!(filter.matches("[access] ", b"10.0.0.1 GET /"));
        assert!(!filter.matches("", b"10.0.0.1 error: memory"));
    }

    #[test]
    fn refuses_too_many_texts_or_bytes() {
        for text in ["a\n".repeat(FILTER_TEXTS_MAX + 1), "a".repeat(FILTER_BYTES_MAX + 1)] {
            assert_eq!(LogFilter::try_from(text), Err(LogFilterTooLarge));
        }
    }
}
