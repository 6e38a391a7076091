//! Types of configuration: namespace paths, keys, client ids and kinds of values.

use crate::{
    Name, ParseError, limits,
    name::{TextError, checked_text},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, ops::Range, str::FromStr};

/// The longest path of a namespace.
const CONFIG_PATH_BYTES: usize = 255;
/// Names in the path of a namespace.
const CONFIG_DEPTH: usize = 8;
/// The longest id of a client.
const CONFIG_CLIENT_ID_BYTES: usize = 128;

fn path(text: &str) -> Result<(), TextError> {
    if text.is_empty() || text.len() > CONFIG_PATH_BYTES {
        return Err("expected 1 to 255 characters".into());
    }
    if text.split('/').count() > CONFIG_DEPTH {
        return Err("expected at most 8 names joined by slashes".into());
    }
    for (part, number) in text.split('/').zip(1..) {
        if part.parse::<Name>().is_err() {
            return Err(TextError {
                part: number,
                why: "expected names of lower-case letters, digits and hyphens, joined by slashes",
            });
        }
    }
    Ok(())
}

fn key(text: &str) -> Result<(), TextError> {
    if text.is_empty() || text.len() > limits::CONFIG_KEY_BYTES {
        return Err("expected 1 to 256 characters".into());
    }
    for (part, number) in text.split('/').zip(1..) {
        if part.is_empty() {
            return Err(TextError { part: number, why: "must not have a leading, trailing or double slash" });
        }
        if part.bytes().all(|byte| byte == b'.') {
            return Err(TextError { part: number, why: "must not have a segment of only dots" });
        }
        if !part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)) {
            return Err(TextError {
                part: number,
                why: "expected letters, digits, dots, underscores, hyphens and slashes",
            });
        }
    }
    Ok(())
}

checked_text!(
    /** Where configuration lives: `shop/prod/eu`, names joined by slashes. */
    NamespacePath,
    "namespace",
    path
);

checked_text!(
    /** What a value is called in its namespace: `db.pool/size`. */
    ConfigKey,
    "configuration key",
    key
);

fn client(text: &str) -> Result<(), TextError> {
    if text.is_empty() || text.len() > CONFIG_CLIENT_ID_BYTES {
        return Err("expected 1 to 128 characters".into());
    }
    if text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/@".contains(&byte)) {
        Ok(())
    } else {
        Err("expected letters, digits, dots, underscores, hyphens, slashes and @".into())
    }
}

checked_text!(
    /** The unique name that a configuration client gives itself: `web-7f3a`. */
    ClientId,
    "client id",
    client
);

impl NamespacePath {
    /// The path in front of the last name; none for a single name.
    pub fn front(&self) -> Option<Self> {
        self.0.rsplit_once('/').map(|(front, _)| Self(front.into()))
    }
}

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ValueKind {
    /// One line of text.
    String,
    /// A JSON number.
    Number,
    /// `true` or `false`.
    Boolean,
    /// Any JSON, kept in one canonical form.
    Json,
    /// Text of any number of lines.
    Text,
    /// Bytes.
    Binary,
    /// Text that is encrypted before it is stored, and shown only to callers that may reveal secrets.
    Secret,
}

impl ValueKind {
    pub const ALL: [Self; 7] =
        [Self::String, Self::Number, Self::Boolean, Self::Json, Self::Text, Self::Binary, Self::Secret];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Number => "number",
            Self::Boolean => "boolean",
            Self::Json => "json",
            Self::Text => "text",
            Self::Binary => "binary",
            Self::Secret => "secret",
        }
    }
}

impl fmt::Display for ValueKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for ValueKind {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let found = Self::ALL.into_iter().find(|kind| kind.as_str() == text);
        let why = "expected string, number, boolean, json, text, binary or secret";
        found.ok_or_else(|| ParseError::new("kind of value", text, why))
    }
}

/// Why a value with one of [`long_numbers`] is rejected.
pub const LONG_NUMBER: &str =
    "it contains an integer longer than 64 bits, which would lose digits; use a string";

/// The positions of integers in JSON that do not fit into 64 bits. JSON readers would round them.
pub fn long_numbers(json: &[u8]) -> Vec<Range<usize>> {
    json_numbers(json).filter(|span| is_long_integer(&json[span.clone()])).collect()
}

fn is_long_integer(number: &[u8]) -> bool {
    let digits = number.strip_prefix(b"-").unwrap_or(number);
    let text = std::str::from_utf8(number).unwrap_or_default();
    digits.len() > 18
        && digits.iter().all(u8::is_ascii_digit)
        && text.parse::<u64>().is_err()
        && text.parse::<i64>().is_err()
}

/// The positions of numbers in JSON, in order.
pub fn json_numbers(json: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let mut position = 0;
    std::iter::from_fn(move || {
        while let Some(byte) = json.get(position) {
            let start = position;
            let rest = &json[start..];
            match byte {
                b'-' | b'0'..=b'9' => {
                    position += rest
                        .iter()
                        .take_while(|byte| byte.is_ascii_digit() || b"-+.eE".contains(byte))
                        .count();
                    return Some(start..position);
                }
                b'"' => position += quoted(rest),
                _ => position += 1,
            }
        }
        None
    })
}

/// The length of the string at the start of the JSON.
fn quoted(json: &[u8]) -> usize {
    let mut at = 1;
    while let Some(byte) = json.get(at) {
        at += match byte {
            b'"' => return at + 1,
            b'\\' => 2,
            _ => 1,
        };
    }
    json.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    #[test]
    fn finds_numbers_exceeding_64_bits_outside_strings() {
        let found = |json: &str| -> Vec<String> {
            long_numbers(json.as_bytes()).into_iter().map(|span| json[span].to_owned()).collect()
        };
        let long = "123456789012345678901";
        assert_eq!(found(&format!(r#"{{"a":[{long},1],"b\\":-{long}}}"#)), [long, &format!("-{long}")]);
        for fits in ["18446744073709551615", "-9223372036854775808", "1e400", &format!("{long}.5"), "\""] {
            assert!(found(fits).is_empty(), "{fits}");
        }
        assert!(found(&format!(r#"["{long}","\"{long}"]"#)).is_empty());
    }

    #[test]
    fn a_path_is_names_joined_by_slashes() {
        let path: NamespacePath = "shop/prod/eu".parse().expect("a path");
        assert_eq!(path.front().map(|front| front.to_string()), Some("shop/prod".into()));
        assert_eq!(path.front().and_then(|front| front.front()).and_then(|front| front.front()), None);
        for bad in ["", "/", "shop/", "/shop", "shop//eu", "Shop", "a/b/c/d/e/f/g/h/i", &"x/".repeat(200)] {
            assert!(bad.parse::<NamespacePath>().is_err(), "{bad:?}");
        }
        let error = "shop/Prod/eu".parse::<NamespacePath>().expect_err("upper case");
        let message = error.to_string();
        assert_wording!("upper case in a path", message);
        assert!(message.contains("part 2") && message.contains("shop/Prod/eu"), "{message}");
    }

    #[test]
    fn key_rejects_empty_and_dot_only_segments() {
        for good in ["a", "db.pool/size", "A_b-c.d", "..a", &"k".repeat(256)] {
            assert!(good.parse::<ConfigKey>().is_ok(), "{good:?}");
        }
        for bad in ["", "/a", "a/", "a//b", "..", "a/./b", "a b", "ä", &"k".repeat(257)] {
            assert!(bad.parse::<ConfigKey>().is_err(), "{bad:?}");
        }
        let error = "a/../b".parse::<ConfigKey>().expect_err("dots");
        let message = error.to_string();
        assert_wording!("dots in a key", message);
        assert!(message.contains("part 2") && message.contains("a/../b"), "{message}");
        let error = "a//b".parse::<ConfigKey>().expect_err("nothing between slashes");
        assert!(error.to_string().starts_with("\"a//b\" is not"), "{error}");
    }
}
