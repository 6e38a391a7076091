//! The status of each org's environments, shared by all readers (docs/internals/console.md).
//!
//! It has all environments of an org: a handler must filter them for its caller.

use crate::{caller::Caller, response::Result, slow_read_limit::Turns};
use holdfast_api::EnvSummary;
use holdfast_domain::State;
use holdfast_domain::plan::Difference;
use holdfast_server_core::Core;
use holdfast_types::{DurationMs, EnvId, EventId, OrgId, Timestamp, limits};
use std::{collections::BTreeMap, sync::Arc};

/// How long a status is used. Heartbeats come no more often.
const STATUS_TTL: DurationMs = limits::LEASE_RENEW;

/// The status of one org.
pub struct OrgStatus {
    pub envs: Vec<EnvEntry>,
    /// A hash of what heartbeats show of the health of all nodes.
    pub nodes_hash: u64,
}

/// One of its environments.
pub struct EnvEntry {
    pub id: EnvId,
    pub summary: EnvSummary,
    /// The faults that need attention, the worst first.
    pub faults: Vec<Difference>,
    /// A hash of its verdict.
    pub hash: u64,
}

/// How new a status must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The status has the events of the read, and the heartbeats that planners act on.
    Current,
    /// The status is younger than `STATUS_TTL`, so that polling stays cheap while the log is busy.
    Recent,
}

struct Cached {
    /// In monotonic time.
    made: Timestamp,
    head: EventId,
    heartbeats: u64,
    leads: bool,
    status: Arc<OrgStatus>,
}

/// At most one status per org. The lock is held while one is made, so that concurrent readers make it once.
#[derive(Default)]
pub struct StatusCache {
    orgs: tokio::sync::Mutex<BTreeMap<OrgId, Cached>>,
    turns: Turns,
}

impl StatusCache {
    /// The status of an org; from `make` if none is new enough.
    pub async fn get(
        &self,
        core: &Core,
        caller: &Caller,
        state: &State,
        org: OrgId,
        freshness: Freshness,
        make: impl FnOnce() -> OrgStatus,
    ) -> Result<Arc<OrgStatus>> {
        let head = state.head;

        // A view knows who deployed. If it is stuck, the rest is shown all the same.
        let _late = core.wait_for(head).await;
        // While a tenant writes, each of its reads can need a new status.
        let _turn =
            if freshness == Freshness::Current { Some(self.turns.take(caller, state).await?) } else { None };

        let mut all = self.orgs.lock().await;
        let now = core.steady();
        let leads = core.leads();
        let heartbeats = *core.heartbeats().changed().borrow();
        all.retain(|_, cached| now.since(cached.made) < STATUS_TTL && cached.leads == leads);

        if let Some(cached) = all.get(&org) {
            let is_current = cached.head >= head && cached.heartbeats == heartbeats;
            if is_current || freshness == Freshness::Recent {
                return Ok(Arc::clone(&cached.status));
            }
        }

        let status = Arc::new(make());
        all.insert(org, Cached { made: now, head, heartbeats, leads, status: Arc::clone(&status) });
        Ok(status)
    }
}
