//! `restart`: whether a program that has ended is started again.

use crate::plan::Reason;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// When the program of an instance is started again after it has ended by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Restart {
    /// After every exit.
    #[default]
    Always,
    /// Unless it has exited with 0.
    OnFailure,
    /// Never.
    No,
}

impl Restart {
    /// Whether an instance stays down after a crash. `crashes` counts this crash too. A program that Holdfast has ended
    /// for its health check, or that ended with its host, is always started again.
    pub fn gives_up(self, max_restarts: Option<u32>, reason: Reason, crashes: u32) -> bool {
        let is_own_fault = matches!(reason, Reason::Exited | Reason::Killed | Reason::OomKilled);
        is_own_fault && (self == Self::No || max_restarts.is_some_and(|max| crashes > max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_gives_up_only_after_faults_of_the_program() {
        assert!(Restart::No.gives_up(None, Reason::Exited, 1));
        assert!(!Restart::No.gives_up(None, Reason::Interrupted, 1));
        assert!(!Restart::No.gives_up(None, Reason::HealthLost, 1));
        assert!(!Restart::OnFailure.gives_up(None, Reason::Exited, 100));
        assert!(!Restart::OnFailure.gives_up(Some(2), Reason::Exited, 2));
        assert!(Restart::OnFailure.gives_up(Some(2), Reason::Exited, 3));
    }
}
