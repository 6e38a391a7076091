//! Turns for reads that take long. A user or an org waits for its own share, so others wait behind only a few of its reads.

use crate::{
    caller::Caller,
    response::{Result, refused},
};
use holdfast_api::Code;
use holdfast_domain::State;
use holdfast_os::{Permit, SharedPool};
use std::time::Duration;

/// Reads of one kind at a time.
const TURNS: usize = 8;
/// How long a read waits for its turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

/// The turns of one kind of read.
pub struct Turns(SharedPool<String>);

impl Default for Turns {
    fn default() -> Self {
        Self(SharedPool::new("slow reads", TURNS))
    }
}

impl Turns {
    /// Waits for a turn of the caller.
    pub async fn take(&self, caller: &Caller, state: &State) -> Result<Permit<String>> {
        let holders = [caller.own_org()?.to_string(), caller.share_holder(state).to_string()];
        self.take_for(&holders).await
    }

    /// `holders` are an org and one of its users.
    async fn take_for(&self, holders: &[String; 2]) -> Result<Permit<String>> {
        let turn = tokio::time::timeout(TURN_TIMEOUT, self.0.take(holders)).await;
        turn.map_err(|_| refused(Code::Unavailable, "too many such reads are waiting").with_hint("try again"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn user_and_org_wait_for_their_share_while_others_get_a_turn() {
        let turns = Turns::default();
        let take = async |org: &str, user: &str| {
            turns.take_for(&[org.to_owned(), user.to_owned()]).await.map_err(|error| error.problem.code)
        };
        let mut held = Vec::new();
        for _ in 0..TURNS - 2 {
            held.push(take("big", "ann").await.expect("within her share"));
        }
        assert_eq!(take("big", "ann").await.err(), Some(Code::Unavailable));
        held.push(take("big", "bob").await.expect("another user"));
        assert_eq!(take("big", "eve").await.err(), Some(Code::Unavailable));
        held.push(take("small", "joe").await.expect("another org"));
        let (turn, ()) = tokio::join!(take("big", "ann"), async { held.clear() });
        assert!(turn.is_ok(), "a read that waits gets a turn that is released");
    }
}
