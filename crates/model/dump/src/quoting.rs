//! Puts names and values from a dump into our own SQL.

use std::fmt::Write as _;

/// The longest name in PostgreSQL.
const NAME_BYTES_MAX: usize = 63;

/// A string constant. It has only letters, digits and escapes, so it means the same with any settings of the session.
pub(crate) fn literal(text: &str) -> String {
    let mut literal = String::from("E'");
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || byte == b'_' {
            literal.push(char::from(byte));
        } else {
            write!(literal, "\\x{byte:02x}").expect("a string takes any text");
        }
    }
    literal + "'"
}

/// An array of string constants.
pub(crate) fn array(texts: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let literals: Vec<String> = texts.into_iter().map(|text| literal(text.as_ref())).collect();
    format!("array[{}]::text[]", literals.join(", "))
}

/// A name in double quotes, for SQL and for the patterns of `pg_dump`.
pub(crate) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Whether the superuser of a serving database may be given this name from a dump.
///
/// The scripts of extensions get the name of their schema as text, so quoting it here would not be enough.
pub(crate) fn is_plain_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.chars().all(|it| it.is_alphanumeric() || "_-.@ ".contains(it))
        && !name.contains("--")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literal_has_no_quotes_backslashes_or_line_breaks_of_its_own() {
        assert_eq!(literal("it's\\\nä"), r"E'it\x27s\x5c\x0a\xc3\xa4'");
    }
}
