//! Finds the resources that a path names, within the caller's org.

use super::{Caller, PathParams, Result};
use holdfast_domain::State;
use holdfast_types::{EventId, OrgId};

/// A resource that the path of an operation names.
pub(crate) trait FromPath: Sized {
    /// Finds it for this caller. A resource of another org and one that does not exist give the same error.
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self>;

    /// The event that changed it last: the `ETag` of reads, and what `If-Match` of writes is compared with.
    fn version(&self) -> Option<EventId> {
        None
    }
}

/// For operations that name no resource, or look it up by themselves.
impl FromPath for () {
    fn find(_: &State, _: &Caller, _: &PathParams) -> Result<Self> {
        Ok(())
    }
}

/// `{org}`, or the caller's own org where the path has none.
impl FromPath for OrgId {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        match path.get("org") {
            Some(name) => caller.org(state, name),
            None => caller.own_org(),
        }
    }
}
