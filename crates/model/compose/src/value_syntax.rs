//! Commands, durations and sizes as Compose reads them.

use holdfast_types::{ByteSize, DurationMs, ParseError};

/// The units of a duration, each with its milliseconds.
const UNITS: [(&str, f64); 7] =
    [("ns", 1e-6), ("us", 1e-3), ("ms", 1.0), ("s", 1e3), ("m", 6e4), ("h", 36e5), ("d", 864e5)];

/// A value does not have the syntax that its key needs.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SyntaxError {
    /// A command ends inside quotes, a substitution or an escape.
    #[error("a quote or a parenthesis is not closed; write the command as a list")]
    Unclosed,
    /// The text is not a duration.
    #[error("{text:?} is not a duration; expected one like 30s or 1m30s")]
    Duration { text: String },
    /// The text is not a size.
    #[error(transparent)]
    Size(#[from] ParseError),
    /// The text is not a number.
    #[error("expected a number")]
    Decimal,
    /// The text is not a whole number.
    #[error("{text:?} is not a whole number")]
    WholeNumber { text: String },
}

/// Splits a command line into words by the shell's quoting rules, as Compose does.
///
/// The command ends at the first unquoted shell operator, such as `&` or `;`. Returns the words before that operator,
/// and the operator if there is one.
pub(crate) fn split(text: &str) -> Result<(Vec<String>, Option<char>), SyntaxError> {
    let mut words = Vec::new();
    // The current word is `None` between words. It is an empty string after an empty pair of quotes.
    let mut word = None::<String>;
    // Inside quotes or a command substitution, this is the character that closes them.
    let mut closer = None;

    let mut chars = text.chars();
    while let Some(char) = chars.next() {
        // Each arm yields the character to append to the current word, or skips it with `continue`.
        let literal = match (char, closer) {
            // A backslash escapes the next character, except inside single quotes.
            ('\\', _) if closer != Some('\'') => match chars.next().ok_or(SyntaxError::Unclosed)? {
                'n' => '\n',
                't' => '\t',
                escaped => escaped,
            },
            // Quotes are not part of the word, but an opening quote starts one.
            ('"' | '\'', None) => {
                closer = Some(char);
                word.get_or_insert_default();
                continue;
            }
            ('"' | '\'', Some(end)) if char == end => {
                closer = None;
                continue;
            }
            // Any other character inside quotes or a command substitution is kept, and so is a substitution's closer.
            (_, Some(end)) => {
                if char == end {
                    closer = None;
                }
                char
            }
            // A backtick or `$(` opens a command substitution, which stays in the word as it is written.
            ('`', None) => {
                closer = Some('`');
                char
            }
            ('(', None) if word.as_ref().is_some_and(|word| word.ends_with('$')) => {
                closer = Some(')');
                char
            }
            (' ' | '\t' | '\r' | '\n', None) => {
                words.extend(word.take());
                continue;
            }
            (';' | '&' | '|' | '<' | '>', None) => {
                // In `2>`, the number is a file descriptor. It belongs to the operator, and is not a word.
                let is_descriptor =
                    char == '>' && word.as_ref().is_some_and(|word| word.parse::<u8>().is_ok());
                if !is_descriptor && let Some(word) = word {
                    words.push(word);
                }
                return Ok((words, Some(char)));
            }
            (_, None) => char,
        };
        word.get_or_insert_default().push(literal);
    }

    if closer.is_some() {
        return Err(SyntaxError::Unclosed);
    }
    words.extend(word);
    Ok((words, None))
}

/// A duration like `1m30s`.
pub(crate) fn duration(text: &str) -> Result<DurationMs, SyntaxError> {
    let Some(total_ms) = milliseconds(text) else {
        return Err(SyntaxError::Duration { text: text.to_owned() });
    };
    Ok(DurationMs::from_ms(u64::from(total_ms as u32)))
}

fn milliseconds(text: &str) -> Option<f64> {
    let mut rest = if text == "0" { "" } else { text };
    let mut total_ms = 0.0;
    while !rest.is_empty() {
        let number_end = rest.find(|char| !is_number_char(char))?;
        let (number, after_number) = rest.split_at(number_end);
        let unit_end = after_number.find(is_number_char).unwrap_or(after_number.len());
        let (unit, after_unit) = after_number.split_at(unit_end);

        let (_, unit_ms) = UNITS.into_iter().find(|(name, _)| *name == unit)?;
        total_ms += number.parse::<f64>().ok()? * unit_ms;
        rest = after_unit;
    }
    Some(total_ms)
}

const fn is_number_char(char: char) -> bool {
    char.is_ascii_digit() || char == '.'
}

/// A size; without a unit it is in bytes.
pub(crate) fn size(text: &str) -> Result<ByteSize, SyntaxError> {
    text.parse().map(ByteSize::from_bytes).or_else(|_| text.parse::<ByteSize>().map_err(SyntaxError::Size))
}
