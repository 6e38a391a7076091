//! Values in a manifest that are parsed from a text.

use crate::{
    Name, ParseError,
    text_values::{as_text, plain_schema},
};
use std::{fmt, str::FromStr};

/// An environment of the same org, as `app/env`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EnvLabel {
    /// The app's name.
    pub app: Name,
    /// The environment's name.
    pub env: Name,
}

impl EnvLabel {
    /// The environment that a scope is, if it is a single one.
    pub fn of_scope(scope: &crate::RoleScope) -> Option<Self> {
        match scope {
            crate::RoleScope::Env(_, app, env) | crate::RoleScope::Preview(_, app, env) => {
                Some(Self { app: app.clone(), env: env.clone() })
            }
            _ => None,
        }
    }
}

impl FromStr for EnvLabel {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        if let Some((app, env)) = text.split_once('/')
            && let Ok(app) = app.parse()
            && let Ok(env) = env.parse()
        {
            return Ok(Self { app, env });
        }
        let why = "expected the names of an app and its environment, as in \"shop/prod\"";
        Err(ParseError::new("environment", text, why))
    }
}

impl fmt::Display for EnvLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.app, self.env)
    }
}

/// Status codes of HTTP: `204`, `200-299`, `200-299,401`. 200 to 399 unless said otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusCodes(Vec<(u16, u16)>);

impl StatusCodes {
    /// Whether this one is among them.
    pub fn contains(&self, status: u16) -> bool {
        self.0.iter().any(|(first, last)| (*first..=*last).contains(&status))
    }
}

impl Default for StatusCodes {
    fn default() -> Self {
        Self(vec![(200, 399)])
    }
}

impl FromStr for StatusCodes {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let ranges: Option<Vec<_>> = text.split(',').map(parse_status_range).collect();
        match ranges {
            Some(ranges) if ranges.len() <= 16 => Ok(Self(ranges)),
            _ => {
                let why = "expected codes and ranges from 100 to 599, as in \"200-299,401\"";
                Err(ParseError::new("list of status codes", text, why))
            }
        }
    }
}

/// Parses `204` or `200-299` into the first and the last code.
fn parse_status_range(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first = first.trim().parse().ok()?;
    let last = last.trim().parse().ok()?;
    (100 <= first && first <= last && last <= 599).then_some((first, last))
}

impl fmt::Display for StatusCodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (first, last)) in self.0.iter().enumerate() {
            let comma = if index > 0 { "," } else { "" };
            if first == last { write!(f, "{comma}{first}")? } else { write!(f, "{comma}{first}-{last}")? }
        }
        Ok(())
    }
}

plain_schema!(EnvLabel, "app/environment", "string");
plain_schema!(StatusCodes, "status codes", ["string", "integer"]);
as_text!(EnvLabel, "an environment, as in \"shop/prod\"");
as_text!(StatusCodes, "status codes, as in 204 or \"200-299,401\"");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_codes_parse_single_codes_and_ranges() {
        let some: StatusCodes = "200-299, 401".parse().expect("codes");
        assert!(some.contains(204) && some.contains(401) && !some.contains(302) && !some.contains(400));
        assert_eq!(some.to_string(), "200-299,401");
        assert!(StatusCodes::default().contains(301));
        for bad in ["", "2xx", "299-200", "99", "600", "200,", "200-"] {
            assert!(bad.parse::<StatusCodes>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn environment_reference_includes_app() {
        assert_eq!("shop/prod".parse::<EnvLabel>().expect("both").to_string(), "shop/prod");
        for bad in ["shop", "/prod", "shop/", "a/b/c", "Shop/prod"] {
            assert!(bad.parse::<EnvLabel>().is_err(), "{bad:?}");
        }
    }
}
