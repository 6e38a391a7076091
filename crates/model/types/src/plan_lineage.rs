//! Which log made a plan, and which plan may replace which.
//!
//! A plan is identified by its log, epoch, event and generation. A restored or recovered log has a new identity and may
//! lack events that nodes already act on. Its plans replace theirs only after it has *adopted* them. From then on its
//! generations are above theirs, so a node's generation never decreases, whichever log assigns it.

use crate::{Epoch, EventId, Generation, limits};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// The highest valid plan generation.
const GENERATION_MAX: Generation = Generation::new(1 << 52);

/// Identifies the plan that a node has. Nodes send it in their first message.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct PlanVersion {
    /// The identity of the log that made it; without a plan, the log that enrolled the node.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cluster: String,
    /// The epoch that its event was written in. Zero where it is not known.
    #[serde(default)]
    pub epoch: Epoch,
    /// The event that it reflects. Zero where it is not known.
    #[serde(default)]
    pub event: EventId,
    /// The generation is zero if there is no plan.
    pub generation: Generation,
}

impl PlanVersion {
    /// Whether it is a valid plan identity: the log's identity is one line of bounded length, and the generation has
    /// room to grow.
    pub fn is_valid(&self) -> bool {
        self.cluster.len() <= limits::IDENTITY_BYTES
            && !self.cluster.chars().any(char::is_control)
            && self.generation <= GENERATION_MAX
    }
}

/// A plan of which only the generation is known.
impl From<Generation> for PlanVersion {
    fn from(generation: Generation) -> Self {
        Self { generation, ..Self::default() }
    }
}

impl fmt::Display for PlanVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, epoch, event, generation } = self;
        match *generation {
            Generation::ZERO => f.write_str("no plan")?,
            generation => write!(f, "plan {generation}")?,
        }
        if !cluster.is_empty() {
            write!(f, " of log {cluster}")?;
        }
        if *epoch > Epoch::ZERO {
            write!(f, " (event {event} in epoch {epoch})")?;
        }
        Ok(())
    }
}

/// What a log has adopted from other logs. Every later plan contains it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adoption {
    /// The event of the last adoption.
    pub event: EventId,
    /// That event's generation. It is above every plan that was adopted, and no plan since is below it.
    pub since: Generation,
    /// The logs whose plans these may follow, and up to which generation.
    pub of: BTreeMap<String, Generation>,
}

impl Adoption {
    /// Whether plans with this adoption may follow a plan.
    pub fn covers(&self, held: &PlanVersion) -> bool {
        self.of.get(&held.cluster).is_some_and(|upto| held.generation <= *upto)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Misfit {
    /// Another log made it, which has not adopted the plan that is held.
    #[error("it is from log {offered:?}, which has not adopted {held}")]
    OtherLog {
        /// The log of the plan that is offered.
        offered: String,
        /// The plan that is held.
        held: PlanVersion,
    },
    #[error("its generation {offered} is older than the current generation {held}")]
    Older { offered: Generation, held: Generation },
    /// The plan has a higher generation but an older epoch: it comes from an abandoned branch of the log.
    #[error("its epoch {offered} is older than the current epoch {held}")]
    OlderEpoch { offered: Epoch, held: Epoch },
}

/// Checks whether a plan may replace the held one, by their identities. Two plans of one generation must be equal,
/// which the caller checks.
///
/// # Errors
/// Why it may not.
pub fn follows(held: &PlanVersion, offered: &PlanVersion, adoption: Option<&Adoption>) -> Result<(), Misfit> {
    let adopts =
        adoption.is_some_and(|adoption| adoption.covers(held) && offered.generation >= adoption.since);
    if offered.cluster != held.cluster && !adopts {
        let offered = offered.cluster.chars().take(80).collect();
        return Err(Misfit::OtherLog { offered, held: held.clone() });
    }
    if offered.generation < held.generation {
        return Err(Misfit::Older { offered: offered.generation, held: held.generation });
    }
    // Zero stands for an epoch that is not known.
    if offered.epoch < held.epoch && offered.epoch > Epoch::ZERO && !adopts {
        return Err(Misfit::OlderEpoch { offered: offered.epoch, held: held.epoch });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(cluster: &str, epoch: u64, generation: u64) -> PlanVersion {
        PlanVersion {
            cluster: cluster.into(),
            epoch: Epoch::new(epoch),
            event: EventId::new(generation),
            generation: Generation::new(generation),
        }
    }

    fn adoption(since: u64, of: &[(&str, u64)]) -> Adoption {
        let of = of.iter().map(|(log, upto)| ((*log).to_owned(), Generation::new(*upto))).collect();
        Adoption { event: EventId::new(11), since: Generation::new(since), of }
    }

    #[test]
    fn same_log_accepts_only_newer_plans() {
        let now = held("a", 2, 10);
        assert_eq!(follows(&now, &held("a", 2, 11), None), Ok(()));
        assert_eq!(follows(&now, &held("a", 3, 10), None), Ok(()));
        assert!(matches!(follows(&now, &held("a", 2, 9), None), Err(Misfit::Older { .. })));
        assert!(matches!(follows(&now, &held("a", 1, 12), None), Err(Misfit::OlderEpoch { .. })));
        assert_eq!(follows(&now, &held("a", 0, 12), None), Ok(()), "an unknown epoch");
    }

    #[test]
    fn other_log_is_accepted_only_after_adopting_current_plan() {
        let now = held("a", 7, 150);
        let offered = held("b", 2, 151);
        let refused = |adoption: Option<&Adoption>| {
            matches!(follows(&now, &offered, adoption), Err(Misfit::OtherLog { .. }))
        };
        assert!(refused(None));
        assert!(refused(Some(&adoption(151, &[("a", 149)]))), "adopted up to before it");
        assert!(refused(Some(&adoption(151, &[("c", 500)]))), "adopted somebody else");
        assert!(refused(Some(&adoption(152, &[("a", 150)]))), "of before the adoption");
        assert_eq!(follows(&now, &offered, Some(&adoption(151, &[("a", 150)]))), Ok(()));
        // And never back.
        let adopted = adoption(151, &[("a", 150)]);
        assert!(matches!(follows(&offered, &held("a", 7, 900), None), Err(Misfit::OtherLog { .. })));
        assert!(matches!(
            follows(&offered, &held("a", 7, 900), Some(&adopted)),
            Err(Misfit::OtherLog { .. })
        ));
    }

    #[test]
    fn truncated_log_continues_by_adopting_lost_plans() {
        let now = held("a", 7, 150);
        let offered = held("a", 5, 151);
        assert!(matches!(follows(&now, &offered, None), Err(Misfit::OlderEpoch { .. })));
        assert_eq!(follows(&now, &offered, Some(&adoption(151, &[("a", 150)]))), Ok(()));
    }

    #[test]
    fn node_without_plan_accepts_own_or_adopting_log() {
        let none = PlanVersion { cluster: "a".into(), ..PlanVersion::default() };
        assert_eq!(follows(&none, &held("a", 1, 4), None), Ok(()));
        assert!(follows(&none, &held("b", 1, 4), None).is_err());
        assert_eq!(follows(&none, &held("b", 1, 4), Some(&adoption(4, &[("a", 0)]))), Ok(()));
    }
}
