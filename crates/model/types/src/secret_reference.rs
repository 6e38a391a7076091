//! References to secrets in the texts of a manifest. Only a node replaces them, when it starts a program.
//!
//! | text | becomes |
//! |---|---|
//! | `${secrets.NAME}` | the value |
//! | `${secrets.NAME\|url}` | the value, percent-encoded |
//! | `${secrets.NAME\|json}` | the value, escaped for the inside of a JSON string |
//! | `$${secrets.NAME}` | `${secrets.NAME}`: directly before `{secrets.`, two dollar signs stand for one |
//!
//! Any other `$` stays. A value is never searched for references.

use crate::SecretKey;
use std::collections::BTreeMap;

/// The text that follows the `$` of a reference.
const OPEN: &str = "{secrets.";
/// A shorter value is not redacted: it would match ordinary output, which gives it away.
const REDACTED_BYTES_MIN: usize = 6;

/// Values of secrets by their names.
pub type Values = BTreeMap<SecretKey, String>;

/// The references of a text cannot be replaced. The message has no value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExpandError {
    /// There is no value for this name.
    #[error("the secret {0} is not among those that the manifest names for this process")]
    Unknown(SecretKey),
    /// The values do not fit.
    #[error("too large with the values of its secrets")]
    TooLarge,
}

/// Whether a text has a reference, a malformed one or an escaped one.
pub fn is_special(text: &str) -> bool {
    text.contains("${secrets.")
}

/// The secrets that a text names.
pub fn names(text: &str) -> impl Iterator<Item = SecretKey> {
    pieces(text).into_iter().filter_map(|piece| match piece {
        Piece::Reference(name, _) => Some(name),
        Piece::Text(_) | Piece::Malformed(_) => None,
    })
}

/// What is wrong with the first malformed reference, with the way on.
pub fn problem(text: &str) -> Option<String> {
    pieces(text).into_iter().find_map(|piece| match piece {
        Piece::Malformed(problem) => Some(format!(
            "malformed reference to a secret: {problem}; for the text itself write $${{secrets."
        )),
        Piece::Text(_) | Piece::Reference(..) => None,
    })
}

/// The text that [`expand`] turns into this one.
pub fn escape(literal: &str) -> String {
    let mut parts: Vec<String> = literal.split(OPEN).map(str::to_owned).collect();
    for part in parts.iter_mut().rev().skip(1) {
        part.push_str(&"$".repeat(trailing_dollars(part)));
    }
    parts.join(OPEN)
}

/// Replaces references and escapes. The bytes of the values are taken from `room`.
///
/// # Errors
/// A value is missing, or there is no room for it.
pub fn expand(text: &str, values: &Values, room: &mut usize) -> Result<String, ExpandError> {
    let mut expanded = String::with_capacity(text.len());
    for piece in pieces(text) {
        match piece {
            Piece::Text(text) => expanded.push_str(text),
            Piece::Malformed(_) => expanded.push('$'),
            Piece::Reference(name, filter) => {
                let value = filter.apply(values.get(&name).ok_or(ExpandError::Unknown(name.clone()))?);
                *room = room.checked_sub(value.len()).ok_or(ExpandError::TooLarge)?;
                expanded.push_str(&value);
            }
        }
    }
    Ok(expanded)
}

/// Puts references in the place of values, in the output of a program that will be stored.
pub fn redact(output: &str, values: &Values) -> String {
    let mut forms = Vec::new();
    for (name, value) in values {
        // Messages join the lines of an output.
        let all = encodings(value).into_iter().chain(value.lines().map(str::to_owned));
        forms.extend(all.filter(|form| form.len() >= REDACTED_BYTES_MIN).map(|form| (form, name)));
    }
    // One value may contain another.
    forms.sort_by_key(|(form, _)| std::cmp::Reverse(form.len()));
    forms.iter().fold(output.to_owned(), |text, (form, name)| text.replace(form, &format!("${OPEN}{name}}}")))
}

/// A value as it is, and as each filter of a reference writes it.
pub fn encodings(value: &str) -> [String; 3] {
    [Filter::None, Filter::Url, Filter::Json].map(|filter| filter.apply(value))
}

/// How a value is escaped.
#[derive(Clone, Copy)]
enum Filter {
    None,
    Url,
    Json,
}

impl Filter {
    fn apply(self, value: &str) -> String {
        match self {
            Self::None => value.to_owned(),
            Self::Url => value.bytes().map(percent_encode).collect(),
            Self::Json => {
                let quoted = serde_json::Value::from(value).to_string();
                quoted[1..quoted.len() - 1].to_owned()
            }
        }
    }
}

/// Keeps only the unreserved characters of RFC 3986, 2.3, which are safe in every part of a URL.
fn percent_encode(byte: u8) -> String {
    match byte {
        b'-' | b'.' | b'_' | b'~' | b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    }
}

enum Piece<'a> {
    Text(&'a str),
    Reference(SecretKey, Filter),
    /// The `$` of a malformed reference, with its problem.
    Malformed(String),
}

fn trailing_dollars(text: &str) -> usize {
    text.len() - text.trim_end_matches('$').len()
}

fn pieces(text: &str) -> Vec<Piece<'_>> {
    let mut pieces = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(OPEN) {
        // Each pair of dollar signs stands for one. An odd one that is left begins a reference.
        let dollars = trailing_dollars(before);
        pieces.push(Piece::Text(&before[..before.len() - dollars.div_ceil(2)]));
        rest = after;
        if dollars.is_multiple_of(2) {
            pieces.push(Piece::Text(OPEN));
            continue;
        }

        match reference(after) {
            Ok((piece, after_reference)) => {
                pieces.push(piece);
                rest = after_reference;
            }
            Err(problem) => pieces.extend([Piece::Malformed(problem), Piece::Text(OPEN)]),
        }
    }
    pieces.push(Piece::Text(rest));
    pieces
}

/// Reads what follows `${secrets.`, and returns the rest.
fn reference(text: &str) -> Result<(Piece<'_>, &str), String> {
    let rest =
        text.trim_start_matches(|char: char| char.is_ascii_alphanumeric() || matches!(char, '_' | '|'));
    let inside = &text[..text.len() - rest.len()];
    let rest = rest.strip_prefix('}').ok_or("expected ${secrets.NAME} or ${secrets.NAME|url}")?;

    let (name, filter) = match inside.split_once('|') {
        None => (inside, Filter::None),
        Some((name, "url")) => (name, Filter::Url),
        Some((name, "json")) => (name, Filter::Json),
        Some(_) => return Err("expected url or json after |".to_owned()),
    };
    let name = name.parse().map_err(|error: crate::ParseError| error.to_string())?;
    Ok((Piece::Reference(name, filter), rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    fn values() -> Values {
        let all = [("A", "p@ss/\"wört\"\n"), ("B", "${secrets.A}"), ("PORT", "80")];
        all.map(|(name, value)| (name.parse().expect("a name"), value.to_owned())).into()
    }

    fn expanded(text: &str) -> String {
        expand(text, &values(), &mut 1000).expect("it fits")
    }

    #[test]
    fn replaces_references_and_keeps_other_dollars() {
        for (text, wanted) in [
            ("a:${secrets.PORT}/${secrets.PORT}", "a:80/80"),
            ("${secrets.A|url}", "p%40ss%2F%22w%C3%B6rt%22%0A"),
            ("${secrets.A|json}", r#"p@ss/\"wört\"\n"#),
            ("${secrets.B}", "${secrets.A}"),
            ("$${secrets.A} $${secrets.lower", "${secrets.A} ${secrets.lower"),
            ("$$${secrets.PORT}", "$80"),
        ] {
            assert_eq!((expanded(text).as_str(), problem(text)), (wanted, None));
        }
        let other = "$ $$ $HOME ${HOME} ${secret.A} {secrets.A} ${{ secrets.A }} $";
        assert_eq!((expanded(other).as_str(), names(other).count(), is_special(other)), (other, 0, false));
    }

    #[test]
    fn escaped_text_names_nothing_and_expands_to_itself() {
        for text in ["${secrets.A}", "$${secrets.A}$", "$$${secrets.{secrets.${secrets.", "$"] {
            let escaped = escape(text);
            assert_eq!((expanded(&escaped).as_str(), names(&escaped).count()), (text, 0));
        }
    }

    #[test]
    fn malformed_reference_says_what_is_expected() {
        for (text, wanted) in [
            ("${secrets.A", "unclosed reference"),
            ("${secrets.A:-x}", "reference with a default"),
            ("${secrets.}", "empty name"),
            ("${secrets.A}${secrets.d-b}", "name with a hyphen"),
            ("${secrets.A|base64}", "unknown filter"),
        ] {
            let problem = problem(text).expect("malformed");
            assert_wording!(wanted, problem);
            assert!(problem.contains("$${secrets."), "{problem}");
        }
    }

    #[test]
    fn expansion_is_bounded_and_needs_every_value() {
        assert_eq!(expand("${secrets.PORT}${secrets.PORT}", &values(), &mut 3), Err(ExpandError::TooLarge));
        assert!(matches!(expand("${secrets.C}", &values(), &mut 3), Err(ExpandError::Unknown(_))));
    }

    #[test]
    fn redacts_values_in_each_form_but_not_short_ones() {
        let output = expanded("${secrets.A} db://${secrets.A|url}@db:${secrets.PORT}");
        let mut values = values();
        values.retain(|name, _| name.as_str() != "B");
        assert_eq!(redact(&output, &values), "${secrets.A} db://${secrets.A}@db:80");
    }
}
