//! Commands, durations and sizes as Compose reads them.

use holdfast_types::{ByteSize, DurationMs};

/// Splits a command without a shell. Like Compose it ends at an unquoted operator, which it returns.
pub(crate) fn split(text: &str) -> Result<(Vec<String>, Option<char>), String> {
    let unclosed = || "a quote or a parenthesis is not closed; write the command as a list".to_owned();
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut chars = text.chars();
    // What ends the open quote or substitution.
    let mut closer = None;
    while let Some(char) = chars.next() {
        let char = match (char, closer) {
            ('\\', _) if closer != Some('\'') => match chars.next().ok_or_else(unclosed)? {
                'n' => '\n',
                't' => '\t',
                char => char,
            },
            ('"' | '\'', _) if closer.is_none_or(|closer| closer == char) => {
                closer = closer.xor(Some(char));
                word.get_or_insert_default();
                continue;
            }
            (_, Some(end)) => {
                closer = closer.filter(|_| char != end);
                char
            }
            ('`', None) => *closer.insert('`'),
            ('(', None) if word.as_ref().is_some_and(|word| word.ends_with('$')) => {
                closer = Some(')');
                char
            }
            (' ' | '\t' | '\r' | '\n', None) => {
                words.extend(word.take());
                continue;
            }
            (';' | '&' | '|' | '<' | '>', None) => {
                // The number in `2>` is no word.
                words.extend(word.filter(|word| char != '>' || word.parse::<u8>().is_err()));
                return Ok((words, Some(char)));
            }
            (_, None) => char,
        };
        word.get_or_insert_default().push(char);
    }
    words.extend(word);
    if closer.is_some() { Err(unclosed()) } else { Ok((words, None)) }
}

/// A duration like `1m30s`.
pub(crate) fn duration(text: &str) -> Result<DurationMs, String> {
    let invalid = || format!("{text:?} is not a duration; expected one like 30s or 1m30s");
    let is_number = |char: char| char.is_ascii_digit() || char == '.';
    let mut rest = if text == "0" { "" } else { text };
    let mut total_ms = 0.0;
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(|char| !is_number(char)).ok_or_else(invalid)?);
        let (unit, after) = after.split_at(after.find(is_number).unwrap_or(after.len()));
        let units =
            [("ns", 1e-6), ("us", 1e-3), ("ms", 1.0), ("s", 1e3), ("m", 6e4), ("h", 36e5), ("d", 864e5)];
        let (_, unit_ms) = units.into_iter().find(|(name, _)| *name == unit).ok_or_else(invalid)?;
        total_ms += number.parse::<f64>().map_err(|_| invalid())? * unit_ms;
        rest = after;
    }
    Ok(DurationMs::from_ms(u64::from(total_ms as u32)))
}

/// A size; without a unit it is in bytes.
pub(crate) fn size(text: &str) -> Result<ByteSize, String> {
    text.parse()
        .map(ByteSize::from_bytes)
        .or_else(|_| text.parse::<ByteSize>().map_err(|error| error.to_string()))
}
