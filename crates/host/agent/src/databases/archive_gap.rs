//! Why PostgreSQL has given up WAL before the store had it. Pure.

use std::time::Duration;

/// What has held the archiver up since it last had all WAL stored.
#[derive(Clone, Debug, Default)]
pub(super) struct Backlog {
    /// The archiver has had all WAL stored at least once since the agent started.
    has_caught_up: bool,
    /// The last error of the store.
    pub(super) store_error: Option<String>,
    /// The last error of connecting to the database.
    pub(super) connection_error: Option<String>,
    /// How long the archiver has waited for the store.
    pub(super) storing: Duration,
    /// How long it has taken to read and compress the WAL.
    pub(super) preparing: Duration,
}

/// What has become of the WAL that a series needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// PostgreSQL has given up the replication slot, because it held too much.
    SlotInvalidated,
    /// The slot does not exist any more.
    SlotDropped,
    /// The database has another timeline, or less WAL than the archive.
    OtherHistory,
}

impl Backlog {
    /// The backlog of an archiver that has all WAL stored.
    pub(super) fn cleared() -> Self {
        Self { has_caught_up: true, ..Self::default() }
    }

    /// The reason for a gap, for users. `reported` is what the volume's report says of the archive, which may be from before a
    /// restart of the agent.
    pub(super) fn explain(&self, loss: Loss, reported: Option<&str>) -> String {
        match loss {
            Loss::SlotDropped => {
                "a superuser has dropped the replication slot that held its WAL for the store".to_owned()
            }
            Loss::OtherHistory => {
                "its files were changed, so that its WAL no longer continues the archive".to_owned()
            }
            Loss::SlotInvalidated => {
                format!(
                    "WAL was given up so that it would not fill the volume, because {}",
                    self.cause(reported)
                )
            }
        }
    }

    fn cause(&self, reported: Option<&str>) -> String {
        const MORE_ROOM: &str = "A larger volume has room for a longer burst";

        if let Some(error) = &self.store_error {
            return format!("the store failed: {error}");
        }
        if let Some(error) = &self.connection_error {
            return format!("the agent could not read it: {error}");
        }
        if !self.has_caught_up && self.preparing.is_zero() {
            return match reported {
                Some(failure) => format!("it could not be archived: {failure}"),
                None => "the agent of its host was not running".to_owned(),
            };
        }

        if self.storing > self.preparing {
            format!("the store took it more slowly than the database wrote it. {MORE_ROOM}")
        } else {
            format!("the database wrote it faster than its host could compress and encrypt it. {MORE_ROOM}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cause(backlog: &Backlog) -> String {
        backlog.explain(Loss::SlotInvalidated, None)
    }

    #[test]
    fn gap_blames_the_store_only_if_the_store_held_it_up() {
        let second = Duration::from_secs(1);
        let slow_host = Backlog { storing: second, preparing: 9 * second, ..Backlog::cleared() };
        assert!(cause(&slow_host).contains("faster than its host"), "{}", cause(&slow_host));

        let slow_store = Backlog { storing: 9 * second, preparing: second, ..Backlog::cleared() };
        assert!(cause(&slow_store).contains("the store took it more slowly"), "{}", cause(&slow_store));

        // The outage is the cause, although the store was back while the archiver tried to catch up.
        let after_outage = Backlog { store_error: Some("403".to_owned()), ..slow_host };
        assert!(cause(&after_outage).ends_with("the store failed: 403"), "{}", cause(&after_outage));

        assert!(after_outage.explain(Loss::SlotDropped, None).contains("dropped the replication slot"));
    }

    #[test]
    fn gap_that_a_new_agent_finds_names_the_time_before_it() {
        let new = Backlog::default();
        assert!(cause(&new).ends_with("was not running"), "{}", cause(&new));
        assert!(new.explain(Loss::SlotInvalidated, Some("403")).ends_with("could not be archived: 403"));
    }
}
