//! `restart`: whether a program that has ended is started again.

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
