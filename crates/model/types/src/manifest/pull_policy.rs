//! `pull`: when an apply takes the image that a tag has moved to.

use crate::{
    DurationMs, ParseError,
    text_values::{as_text, plain_schema},
};
use std::{fmt, str::FromStr};

/// When an apply looks the tag of an image up again, although the environment already runs that reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullPolicy {
    /// At each apply.
    Always,
    /// Only when a user asks.
    Missing,
    /// When the environment has had its image for this long.
    After(DurationMs),
}

impl FromStr for PullPolicy {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        match text {
            "always" => Ok(Self::Always),
            "missing" => Ok(Self::Missing),
            _ => text.parse().map(Self::After).map_err(|_| {
                ParseError::new(
                    "pull policy",
                    text,
                    "expected \"always\", \"missing\" or a duration, as in \"7d\"",
                )
            }),
        }
    }
}

impl fmt::Display for PullPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Always => f.write_str("always"),
            Self::Missing => f.write_str("missing"),
            Self::After(age) => age.fmt(f),
        }
    }
}

plain_schema!(PullPolicy, "pull policy", "string");
as_text!(PullPolicy, "\"always\", \"missing\" or a duration, as in \"7d\"");
