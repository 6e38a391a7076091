//! Lets one update of the firewall serve all callers that wait for one.
//!
//! An update takes longer the more instances a host has, and each start asks for several. So while updates take more
//! than their part of the time, the next one waits a moment for further callers. A few updates never wait.

use std::{
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::Duration,
};
use tokio::{sync::Mutex, time::Instant};

/// In the long run, updates may take one part in so many of the time.
const TIME_PARTS: u32 = 10;
/// Updates may use up their part of this much time at once.
const BURST_WINDOW: Duration = Duration::from_secs(5);
/// No update waits longer than this.
const DELAY_MAX: Duration = Duration::from_millis(200);

/// The updates of one firewall.
#[derive(Debug, Default)]
pub(super) struct Batches {
    /// The number of calls so far.
    calls: AtomicU64,
    done: Mutex<Done>,
}

#[derive(Debug, Default)]
struct Done {
    /// So many calls were made before the last finished update began.
    calls: u64,
    /// When the updates so far will have taken no more than their part of the time.
    paid_at: Option<Instant>,
}

impl Done {
    /// How long no update would have to run, for the updates so far to have taken no more than their part of the time.
    fn debt(&self) -> Duration {
        match self.paid_at {
            Some(paid_at) => paid_at.saturating_duration_since(Instant::now()),
            None => Duration::ZERO,
        }
    }
}

impl Batches {
    /// Returns when an update that began after this call has ended. That may be the `update` of another caller.
    pub(super) async fn run(&self, update: impl Future<Output = ()>) {
        let earlier_calls = self.calls.fetch_add(1, SeqCst);
        let mut done = self.done.lock().await;
        if done.calls > earlier_calls {
            return;
        }

        if let Some(delay) = done.debt().checked_sub(BURST_WINDOW) {
            tokio::time::sleep(delay).await;
        }

        let calls = self.calls.load(SeqCst);
        let began = Instant::now();
        update.await;
        let debt = (done.debt() + began.elapsed() * TIME_PARTS).min(BURST_WINDOW + DELAY_MAX);
        *done = Done { calls, paid_at: Some(Instant::now() + debt) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::{task::JoinSet, time::sleep};

    const UPDATE: Duration = Duration::from_millis(20);

    #[tokio::test(start_paused = true)]
    async fn few_updates_do_not_wait() {
        let batches = Batches::default();
        let began = Instant::now();
        for _ in 0..10 {
            batches.run(async { sleep(UPDATE).await }).await;
        }
        assert_eq!(began.elapsed(), UPDATE * 10);
    }

    #[tokio::test(start_paused = true)]
    async fn many_callers_share_updates_that_began_after_their_call() {
        let shared = Arc::new((Batches::default(), parking_lot::Mutex::new(Vec::new())));
        let mut callers = JoinSet::new();
        for _ in 0..1000 {
            sleep(UPDATE / 2).await;
            let shared = Arc::clone(&shared);
            callers.spawn(async move {
                let (batches, updates) = &*shared;
                let called = Instant::now();
                let update = async {
                    let began = Instant::now();
                    sleep(UPDATE).await;
                    updates.lock().push(began);
                };
                batches.run(update).await;
                assert!(updates.lock().last() >= Some(&called));
                assert!(called.elapsed() <= DELAY_MAX + UPDATE * 2);
            });
        }
        callers.join_all().await;
        assert!(shared.1.lock().len() < 100);
    }
}
