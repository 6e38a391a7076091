//! Counters of a round, which show what it covered.

macro_rules! tally {
    ($($(#[$about:meta])* $name:ident,)*) => {
        /// What happened in a round, or in many.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Tally {
            $($(#[$about])* pub $name: u64,)*
        }

        impl Tally {
            /// The sum of both tallies.
            #[must_use]
            pub fn plus(self, other: &Self) -> Self {
                Self { $($name: self.$name + other.$name,)* }
            }

            fn each(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)*]
            }
        }

        impl std::fmt::Display for Tally {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                for (index, (name, count)) in self.each().iter().enumerate() {
                    let before = if index % 6 == 0 { "\n  " } else { ", " };
                    write!(f, "{before}{} {count}", name.replace('_', " "))?;
                }
                Ok(())
            }
        }
    };
}

pub(crate) use tally;

tally! {
    /// Injected faults.
    troubles,
    kills,
    power_losses,
    /// Power losses in the middle of a disk operation.
    power_losses_in_write,
    /// Power losses of all machines at once.
    power_losses_of_all,
    starts,
    /// Recoveries that truncated a torn tail.
    tails_cut,
    cuts_one_way,
    cuts_off,
    /// Times that messages became slow, lost and duplicated.
    storms,
    pauses,
    clock_jumps,
    /// Of these, of a majority at once.
    clock_jumps_of_many,
    /// Times that the log's time was set back.
    corrections,
    slow_disks,
    /// Disks that hung for a while.
    stalled_disks,
    full_disks,
    bad_disks,
    /// Operations of a disk that failed by a fault or for lack of space.
    disk_faults,
    stops,
    snapshots,
    fences,
    promoted,
    not_promoted,
    handed_over,
    not_handed_over,
    voters_added,
    learners_added,
    removed,
    /// Of these, leaders.
    leaders_removed,
    disks_lost,
    /// Members restarted under their old id, from an older copy or an empty disk.
    old_identities,
    /// Of their messages, those that were refused.
    old_identities_refused,
    majorities_lost,
    recovered,
    /// Recoveries that were interrupted by a power loss and retried.
    recoveries_cut_short,
    messages,
    lost,
    doubled,
    /// Times that a node became leader.
    authorities,
    answered,
    unavailable,
    /// Of these, for lack of space.
    no_space,
    unknown,
    /// Calls without an answer.
    unheard,
    read,
    /// Stale reads that reported their age.
    aged,
    of_unknown_age,
    events,
    polls,
    /// Simulated milliseconds.
    ms,
}

impl Tally {
    /// The counters that are zero. Over many rounds, that indicates a gap in the harness.
    pub fn never(&self) -> Vec<&'static str> {
        self.each().into_iter().filter(|(_, count)| *count == 0).map(|(name, _)| name).collect()
    }
}
