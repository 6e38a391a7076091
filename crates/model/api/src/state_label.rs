//! How lists and pages show a lifecycle state. Each state converts itself into a [`StateLabel`].

/// A lifecycle state as users see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateLabel {
    /// The name of the state.
    pub word: &'static str,
    /// Whether the state is good or bad.
    pub class: StateClass,
}

/// How good a lifecycle state is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateClass {
    /// The resource works, or its work has succeeded.
    Good,
    /// The state is neither good nor bad, such as stopped or superseded.
    Idle,
    /// Something is under way, or waits for a user.
    Busy,
    /// The resource may need attention.
    Warning,
    /// The resource does not work, or its work has failed.
    Bad,
}
