//! Placement rules of a process.

use super::{ValidationError, is_default};
use crate::{LabelValue, Labels, Name, limits};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// On which nodes the instances of a process run. Without rules they are spread over zones and hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Placement {
    /// Labels that a node must have, all of them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub require: Labels,
    /// Labels that a node should have: those with the most of them are used first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub prefer: Labels,
    /// At most one instance on a host. During a rolling deploy its replacement may start beside it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub one_per_host: bool,
    /// Keep room to start its instances again after the loss of any one host.
    #[serde(default, skip_serializing_if = "is_default")]
    pub spare_host: bool,
}

impl Placement {
    /// The required labels that a node does not have.
    pub fn missing_required<'a>(
        &'a self,
        node: &'a Labels,
    ) -> impl Iterator<Item = (&'a Name, &'a LabelValue)> {
        self.require.iter().filter(|(name, value)| node.get(*name) != Some(*value))
    }

    /// The preferred labels that a node does not have.
    pub fn missing_preferred<'a>(
        &'a self,
        node: &'a Labels,
    ) -> impl Iterator<Item = (&'a Name, &'a LabelValue)> {
        self.prefer.iter().filter(|(name, value)| node.get(*name) != Some(*value))
    }

    /// Whether a node has all required labels.
    pub fn allows(&self, node: &Labels) -> bool {
        self.missing_required(node).next().is_none()
    }

    pub(super) fn check(&self, path: &str) -> Result<(), ValidationError> {
        for (key, labels) in [("require", &self.require), ("prefer", &self.prefer)] {
            if labels.len() > limits::NODE_LABELS {
                let problem = format!("expected at most {} labels", limits::NODE_LABELS);
                return Err(ValidationError { path: format!("{path}.{key}"), problem });
            }
        }
        match self.require.iter().find(|(name, _)| self.prefer.contains_key(*name)) {
            Some((name, value)) => Err(ValidationError {
                path: format!("{path}.prefer.{name}"),
                problem: format!("has no effect, because {name}={value} is required; remove one of the two"),
            }),
            None => Ok(()),
        }
    }
}
