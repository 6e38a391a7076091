//! Names and digests, checked when they are parsed.

use std::borrow::Cow;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid {what}: {why}")]
pub struct ParseError {
    /// The wanted type, for people.
    pub what: &'static str,
    /// The text that was given, cut to 80 characters.
    pub text: String,
    /// The rule it breaks.
    pub why: &'static str,
}

impl ParseError {
    /// An error about `text`, which is not a valid `what` because of `why`.
    pub fn new(what: &'static str, text: &str, why: &'static str) -> Self {
        Self { what, text: text.chars().take(80).collect(), why }
    }
}

/// Why a text is refused, and which of its parts between slashes is wrong: counted from 1, zero for all of it.
pub(crate) struct TextError {
    pub(crate) part: usize,
    pub(crate) why: &'static str,
}

impl From<&'static str> for TextError {
    fn from(why: &'static str) -> Self {
        Self { part: 0, why }
    }
}

impl TextError {
    pub(crate) fn in_text(self, what: &'static str, text: &str) -> ParseError {
        let Self { part: number, why } = self;
        let part = number.checked_sub(1).and_then(|nth| text.split('/').nth(nth));
        match part {
            Some(part) if text.contains('/') && !part.is_empty() => {
                ParseError::new(what, &format!("{part} (part {number} of {text})"), why)
            }
            _ => ParseError::new(what, text, why),
        }
    }
}

/// A text type that is checked when it is made. The check returns a [`TextError`], or only why. A further function
/// gives the text its stored form first.
macro_rules! checked_text {
    ($(#[$doc:meta])* $name:ident, $what:literal, $check:path $(, $encode:path)?) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub(crate) std::sync::Arc<str>);

        impl $name {
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl std::str::FromStr for $name {
            type Err = crate::ParseError;
            fn from_str(text: &str) -> Result<Self, crate::ParseError> {
                let stored = std::borrow::Cow::Borrowed(text);
                $(let stored = $encode(stored);)?
                $check(&*stored).map_err(|error| crate::name::TextError::from(error).in_text($what, text))?;
                Ok(Self((&*stored).into()))
            }
        }

        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                write!(f, "{:?}", &*self.0)
            }
        }

        crate::text_values::plain_schema!($name, $what, "string");

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str(&self.0)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                let text = <std::borrow::Cow<'de, str> as serde::Deserialize>::deserialize(from)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}
pub(crate) use checked_text;

fn label(text: &str) -> Result<(), &'static str> {
    if text.is_empty() || text.len() > 63 {
        return Err("expected 1 to 63 characters");
    }
    if !text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-') {
        return Err("expected lower-case letters, digits and hyphens only");
    }
    if text.starts_with('-') || text.ends_with('-') {
        return Err("must not begin or end with a hyphen");
    }
    Ok(())
}

checked_text!(
    /** The name of an org, app, environment, process, port, volume or node: one DNS label. */
    Name,
    "name",
    label
);

checked_text!(
    /** A host name as an edge matches it: lower case, no final dot, at most 253 characters. */
    HostName,
    "host name",
    host_name
);

/// Bytes of an international name that are converted. No longer one has a valid ASCII form.
const INTERNATIONAL_NAME_BYTES: usize = 1024;

/// An international name as browsers send it (UTS 46): `xn--bcher-kva.example`. Any other text stays.
pub(crate) fn to_ascii(text: Cow<'_, str>) -> Cow<'_, str> {
    if text.is_ascii() || text.len() > INTERNATIONAL_NAME_BYTES {
        return text;
    }
    idna::domain_to_ascii(&text).map_or(text, Cow::Owned)
}

pub(crate) fn host_name(text: &str) -> Result<(), &'static str> {
    if text.is_empty() || text.len() > 253 {
        return Err("expected 1 to 253 characters");
    }
    if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return Err("an address is not a host name");
    }
    let why = "expected labels of lower-case letters, digits and hyphens, joined by dots";
    text.split('.').try_for_each(|part| label(part).map_err(|_| why))
}

checked_text!(
    /** What content hashes to: `sha256:` and 64 lower-case hexadecimal digits. */
    Digest,
    "digest",
    digest
);

fn digest(text: &str) -> Result<(), &'static str> {
    match text.strip_prefix("sha256:") {
        Some(hex) if hex.len() == 64 && hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) => {
            Ok(())
        }
        _ => Err("expected sha256: and 64 lower-case hexadecimal digits"),
    }
}

checked_text!(
    /** The name of one secret value, as a program reads it from its environment file. */
    SecretKey,
    "secret name",
    secret_key
);

fn secret_key(text: &str) -> Result<(), &'static str> {
    let has_valid_characters = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if text.is_empty() || text.len() > 128 || !has_valid_characters || text.as_bytes()[0].is_ascii_digit() {
        return Err("expected letters, digits and underscores, not beginning with a digit");
    }
    Ok(())
}

impl Digest {
    /// The 64 hexadecimal digits, without the algorithm.
    pub fn hex(&self) -> &str {
        &self.0["sha256:".len()..]
    }

    /// The digest with these 32 bytes.
    pub fn from_sha256(bytes: [u8; 32]) -> Self {
        Self(format!("sha256:{}", crate::hex::encode(bytes)).into())
    }
}

impl HostName {
    /// Parses a name in any case, with or without a final dot.
    pub fn from_wire(text: &str) -> Result<Self, ParseError> {
        text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase().parse()
    }

    /// Parses a name as users write it: like [`Self::from_wire`], and also an international one.
    pub fn from_input(text: &str) -> Result<Self, ParseError> {
        Self::from_wire(&to_ascii(text.into()))
    }

    pub fn localhost() -> Self {
        Self("localhost".into())
    }

    /// Whether it is `localhost` or below it. Clients resolve such names to their own machine (RFC 6761, 6.3).
    pub fn is_local(&self) -> bool {
        is_local(self.as_str())
    }
}

pub(crate) fn is_local(host: &str) -> bool {
    host == "localhost" || host.ends_with(".localhost")
}

impl SecretKey {
    /// Names as part of a sentence: `A, B and C`.
    pub fn list<'a>(names: impl IntoIterator<Item = &'a Self>) -> String {
        let names: Vec<&str> = names.into_iter().map(Self::as_str).collect();
        match names.split_last() {
            Some((last, [])) => (*last).to_owned(),
            Some((last, others)) => format!("{} and {last}", others.join(", ")),
            None => "nothing".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_dns_labels() {
        assert!("web-1".parse::<Name>().is_ok());
        for bad in ["", "-a", "a-", "A", "a_b", "a.b", "ä", &"x".repeat(64)] {
            assert!(bad.parse::<Name>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn host_names_lose_case_and_final_dot_on_the_wire_only() {
        assert_eq!(HostName::from_wire("Shop.Example.").expect("valid").as_str(), "shop.example");
        for bad in ["Shop.example", "a..b", "10.0.0.1", "", ".", "a b"] {
            assert!(bad.parse::<HostName>().is_err(), "{bad:?}");
        }
    }
}
