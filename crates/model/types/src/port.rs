//! A range of TCP ports.

use crate::ParseError;
use std::{fmt, str::FromStr};

/// Ports from the first to the last, both included. Text form: `10000-29999`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortRange {
    first: u16,
    last: u16,
}

impl PortRange {
    pub(crate) const fn new(first: u16, last: u16) -> Self {
        assert!(0 < first && first <= last, "a port range must not be empty or include port 0");
        Self { first, last }
    }

    /// Whether a port is one of them.
    pub const fn contains(self, port: u16) -> bool {
        self.first <= port && port <= self.last
    }

    pub const fn size(self) -> u64 {
        (self.last - self.first) as u64 + 1
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

impl FromStr for PortRange {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let ports = text.split_once('-').and_then(|(first, last)| {
            Some((first.trim().parse::<u16>().ok()?, last.trim().parse::<u16>().ok()?))
        });
        match ports {
            Some((first, last)) if 0 < first && first <= last => Ok(Self { first, last }),
            _ => Err(ParseError::new("port range", text, "expected FIRST-LAST, as in 10000-29999")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_range_round_trips_and_is_inclusive() {
        let range: PortRange = "10000-29999".parse().expect("a range");
        assert_eq!((range, range.to_string().as_str()), (PortRange::default(), "10000-29999"));
        assert_eq!(
            [9_999, 10_000, 29_999, 30_000].map(|port| range.contains(port)),
            [false, true, true, false]
        );
        assert!("5432-5432".parse::<PortRange>().expect("one port").contains(5432));
        for wrong in ["", "5432", "2-1", "0-5", "1-65536", "a-b", "-1-5"] {
            wrong.parse::<PortRange>().expect_err(wrong);
        }
    }
}
