//! Which locations of images may be used.

/// Whether an operator has configured or approved the location of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trust {
    /// The policy applies to registries. Layouts must be in directories that all users of this machine can enter.
    Untrusted,
    /// All locations are allowed. The policy still applies to redirects.
    Trusted,
}
