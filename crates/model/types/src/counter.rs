//! Counters that order things: events, epochs, generations, terms and log indexes.

use serde::{Deserialize, Serialize};
use std::fmt;

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[derive(schemars::JsonSchema)]
        #[serde(transparent)]
        pub struct $name(u64);

        impl $name {
            /// The value before the first one that is counted.
            pub const ZERO: Self = Self(0);
            /// The counter at exactly this value.
            pub const fn new(value: u64) -> Self {
                Self(value)
            }
            pub const fn get(self) -> u64 {
                self.0
            }
            pub const fn next(self) -> Self {
                Self(self.0 + 1)
            }
            /// The counter that is this many steps further on.
            pub const fn plus(self, count: u64) -> Self {
                Self(self.0 + count)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl std::str::FromStr for $name {
            type Err = std::num::ParseIntError;
            fn from_str(text: &str) -> Result<Self, Self::Err> {
                text.parse().map(Self)
            }
        }
    };
}

counter!(
    /** The sequence number of an event: 1, 2, 3, … without gaps. 0 is before the first. */
    EventId
);
counter!(
    /** The number of a leadership period: opened by one committed entry, never lowered. */
    Epoch
);
counter!(
    /** The version of a plan: the id of the last event that changed it. */
    Generation
);
counter!(
    /** A consensus term. A log on one disk keeps it at 1. */
    Term
);
counter!(
    /** The place of an entry in the log. Entries carry zero or more events. */
    Index
);

impl Generation {
    /// The generation of a plan last changed by this event.
    pub const fn of(event: EventId) -> Self {
        Self(event.0)
    }
}
