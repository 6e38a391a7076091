//! Remembers which names of other apps the host's nameservers have too.
//!
//! An app called `corp` with a process `vault` has the name `vault.corp.internal`, which an office may use already. The
//! office's name wins, so the resolver asks the nameservers before it answers with another app's address. Their answers
//! are kept here, so that calls between apps do not wait for a nameserver each time.

use holdfast_types::DurationMs;
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// How long an answer is used before the nameservers are asked again.
const RECHECK_INTERVAL: DurationMs = DurationMs::from_secs(5);
/// The number of names that are remembered.
const NAMES_MAX: usize = 16_384;

/// What the nameservers of the host say about a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Present,
    Absent,
}

/// The last answer about a name.
#[derive(Clone, Copy, Debug)]
pub(super) struct Remembered {
    pub(super) presence: Presence,
    /// Whether the caller is to ask the nameservers again. Only one caller in each interval is.
    pub(super) needs_recheck: bool,
}

/// The last answer about each name, and when the nameservers were last asked.
#[derive(Debug, Default)]
pub(super) struct HostNames(Mutex<BTreeMap<String, (Presence, Instant)>>);

impl HostNames {
    /// The last answer about a name; `None` if the nameservers were never asked.
    pub(super) fn recall(&self, name: &str) -> Option<Remembered> {
        let mut names = self.0.lock();
        let (presence, checked) = names.get_mut(name)?;
        let needs_recheck = checked.elapsed() >= Duration::from(RECHECK_INTERVAL);
        if needs_recheck {
            *checked = Instant::now();
        }
        Some(Remembered { presence: *presence, needs_recheck })
    }

    /// Records an answer, and returns what counts from now on. Without an answer the previous one stays: a nameserver
    /// that fails does not hand its names to an app. A name that it never had counts as absent, so that apps reach each
    /// other on a host without working nameservers.
    pub(super) fn record(&self, name: String, answer: Option<Presence>) -> Presence {
        let mut names = self.0.lock();
        let previous = names.get(&name).map(|(presence, _)| *presence);
        if previous.is_none() && names.len() >= NAMES_MAX {
            names.retain(|_, (presence, _)| *presence == Presence::Present);
            if names.len() >= NAMES_MAX / 2 {
                names.clear();
            }
        }
        let presence = answer.or(previous).unwrap_or(Presence::Absent);
        names.insert(name, (presence, Instant::now()));
        presence
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_of_the_host_outlasts_silence_and_many_other_names() {
        let names = HostNames::default();
        names.record("vault.corp.internal".to_owned(), Some(Presence::Present));
        for index in 0..=NAMES_MAX {
            assert_eq!(names.record(format!("p{index}.blog.internal"), None), Presence::Absent);
        }
        assert!(names.0.lock().len() <= NAMES_MAX);
        assert_eq!(names.record("vault.corp.internal".to_owned(), None), Presence::Present);
    }
}
