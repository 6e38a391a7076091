//! Flood protection: only a limited number of attempts per source and time window is written; the rest is counted.

use holdfast_api::AuditMore;
use holdfast_types::{DurationMs, Timestamp};
use std::collections::BTreeMap;

/// The window in which a source's denials are counted.
pub const FLOOD_WINDOW: DurationMs = DurationMs::from_secs(60);
/// Denials of one source that are written one by one in a window; the rest is counted.
pub const FLOOD_LINES: u64 = 20;
/// Sources counted separately in a window; all others are counted together.
const FLOOD_SOURCES: usize = 1024;

/// What to do with an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FloodAction {
    /// Write it.
    Written,
    Counted,
}

/// The open windows by source.
#[derive(Debug, Default)]
pub(super) struct Floods(BTreeMap<String, Window>);

#[derive(Debug)]
struct Window {
    opened: Timestamp,
    written: u64,
    more: Option<AuditMore>,
}

impl Window {
    /// A clock that has gone back also ends the window.
    fn is_over(&self, now: Timestamp) -> bool {
        now.since(self.opened) >= FLOOD_WINDOW || now < self.opened
    }
}

/// Stands for all further sources when there are too many.
const OTHERS: &str = "other sources";

impl Floods {
    /// Counts an attempt of a source.
    pub(super) fn count(&mut self, source: &str, at: Timestamp) -> FloodAction {
        let is_new = !self.0.contains_key(source);
        let source = if is_new && self.0.len() >= FLOOD_SOURCES { OTHERS } else { source };
        let window = self.0.entry(source.to_owned());
        let window = window.or_insert_with(|| Window { opened: at, written: 0, more: None });
        if window.written < FLOOD_LINES {
            window.written += 1;
            return FloodAction::Written;
        }
        let more = window.more.get_or_insert(AuditMore { count: 0, from: at, until: at });
        more.count += 1;
        more.until = at.max(more.until);
        FloodAction::Counted
    }

    /// Closes the windows that are over, or all; returns what each counted.
    pub(super) fn close(&mut self, now: Option<Timestamp>) -> Vec<(String, AuditMore)> {
        let mut counts = Vec::new();
        self.0.retain(|source, window| {
            let is_closed = now.is_none_or(|now| window.is_over(now));
            if is_closed && let Some(more) = window.more {
                counts.push((source.clone(), more));
            }
            !is_closed
        });
        counts
    }
}

/// The source address, as used for flood protection: an IPv6 /64 counts as one source.
pub fn source(address: std::net::IpAddr) -> String {
    match address.to_canonical() {
        std::net::IpAddr::V4(address) => address.to_string(),
        std::net::IpAddr::V6(address) => {
            let network = u128::from(address) & !u128::from(u64::MAX);
            if address.is_loopback() {
                address.to_string()
            } else {
                format!("{}/64", std::net::Ipv6Addr::from(network))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_writes_bounded_lines_and_one_summary() {
        let mut floods = Floods::default();
        let at = |second: u64| Timestamp::from_ms(second * 1000);
        let mut written = 0;
        for nth in 0..1254 {
            written += u64::from(floods.count("10.0.0.1", at(10 + nth / 100)) == FloodAction::Written);
        }
        assert_eq!(written, FLOOD_LINES);
        assert_eq!(
            floods.count("10.0.0.2", at(11)),
            FloodAction::Written,
            "another source has its own window"
        );
        assert_eq!(floods.close(Some(at(69))), []);
        let more = AuditMore { count: 1234, from: at(10), until: at(22) };
        assert_eq!(floods.close(Some(at(70))), [("10.0.0.1".to_owned(), more)]);
        assert_eq!(floods.count("10.0.0.1", at(71)), FloodAction::Written);
        assert_eq!(floods.close(None), [], "nothing was counted since");
    }

    #[test]
    fn tracked_sources_are_bounded() {
        let mut floods = Floods::default();
        for nth in 0..2 * FLOOD_SOURCES {
            floods.count(&format!("source {nth}"), Timestamp::ZERO);
        }
        assert_eq!(floods.0.len(), FLOOD_SOURCES + 1);
        let counted: u64 = floods.close(None).iter().map(|(_, more)| more.count).sum();
        assert_eq!(counted, FLOOD_SOURCES as u64 - FLOOD_LINES);
    }

    #[test]
    fn addresses_of_one_host_count_as_one_source() {
        for (address, wanted) in [
            ("10.0.0.1", "10.0.0.1"),
            ("::ffff:10.0.0.1", "10.0.0.1"),
            ("2001:db8:1:2:3::4", "2001:db8:1:2::/64"),
            ("::1", "::1"),
        ] {
            assert_eq!(source(address.parse().expect("an address")), wanted);
        }
    }
}
