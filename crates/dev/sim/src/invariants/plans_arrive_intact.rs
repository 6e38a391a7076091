//! The plan that a node puts together from deltas is the one that the server has made, whatever happened to the deltas.

use crate::Violation;
use holdfast_api::delta::Document;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

/// The name of this invariant.
pub const NAME: &str = "plans_arrive_intact";

/// Reads a node's document as a plan, and returns that if it is the server's.
pub(crate) fn check<P: Debug + PartialEq + DeserializeOwned>(
    received: &Document,
    sent: &P,
) -> Result<P, Violation> {
    match received.parse::<P>() {
        Ok(plan) if plan == *sent => Ok(plan),
        other => {
            Err(Violation::new(NAME, format!("the server has sent {sent:?}, and the node reads {other:?}")))
        }
    }
}
