//! Turns for reads that take long. A user or an org waits for its own share, so others wait behind only a few of its reads.

use super::{Read, Result, refused};
use holdfast_api::Code;
use holdfast_rt::{Permit, SharedPool};
use std::time::Duration;

/// Reads of one kind at a time.
const TURNS: usize = 8;
/// How long a read waits for its turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

/// The turns of one kind of read.
pub(crate) struct Turns(SharedPool<String>);

impl Default for Turns {
    fn default() -> Self {
        Self(SharedPool::new("slow reads", TURNS))
    }
}

impl Turns {
    /// Waits for a turn of the caller.
    pub(crate) async fn take<Q: Sync>(&self, read: &Read<Q>) -> Result<Permit<String>> {
        let holders = [read.caller.own_org()?.to_string(), read.caller.share_holder(&read.state).to_string()];
        let turn = tokio::time::timeout(TURN_TIMEOUT, self.0.take(&holders)).await;
        turn.map_err(|_| refused(Code::Unavailable, "too many such reads are waiting").with_hint("try again"))
    }
}
