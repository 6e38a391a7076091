//! Makes a sender rest, so that apps keep a share of the disks and the link.
//!
//! All moves of a node book the time of their work and of their rests on one schedule. So together they take no more than
//! one of them would.

use crate::volumes::Volume;
use holdfast_types::volume_move::{MoveStage, Pace, Sending};
use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio_util::sync::CancellationToken;

/// A sender works until it owes this much rest. Shorter rests would be hidden by the buffers of the link.
const REST_MIN: Duration = Duration::from_millis(25);
/// How often a resting sender looks whether its plan has changed.
const PLAN_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The pace of one round.
pub(super) struct Pacer {
    volume: Arc<Volume>,
    cancel: CancellationToken,
    working_since: Instant,
}

impl Pacer {
    pub(super) fn new(volume: Arc<Volume>, cancel: CancellationToken) -> Self {
        Self { volume, cancel, working_since: Instant::now() }
    }

    /// Books the work since the last call, which has sent so many bytes, and rests if that is due. Blocks.
    pub(super) fn rest(&mut self, bytes: u64) -> io::Result<()> {
        let sending = self.volume.plan.borrow().sending;
        if let Some(cost) = sending.and_then(|sending| cost(sending, self.working_since.elapsed(), bytes)) {
            let until = self.book(cost);
            if until > Instant::now() + REST_MIN {
                self.sleep_until(until, sending);
            }
        }

        if self.cancel.is_cancelled() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        self.working_since = Instant::now();
        Ok(())
    }

    /// Returns when the booked time ends.
    fn book(&self, cost: Duration) -> Instant {
        let mut booked_until = self.volume.context.jobs.moves_booked_until.lock();
        *booked_until = self.working_since.max(*booked_until) + cost;
        *booked_until
    }

    /// The rest ends early when the move changes, because the app may then be waiting.
    fn sleep_until(&self, until: Instant, sending: Option<Sending>) {
        while let Some(left) = until.checked_duration_since(Instant::now())
            && self.volume.plan.borrow().sending == sending
            && !self.cancel.is_cancelled()
        {
            std::thread::sleep(left.min(PLAN_CHECK_INTERVAL));
        }
    }
}

/// The time that some work takes together with its rest; `None` if there is no limit on it.
fn cost(sending: Sending, work: Duration, bytes: u64) -> Option<Duration> {
    let with_rest = if sending.stage == MoveStage::Copying { Some(work * 3 / 2) } else { None };
    match sending.pace {
        Pace::Unlimited => None,
        Pace::Gentle => with_rest,
        Pace::Limited(rate) => with_rest.max(Some(time_to_send(bytes, rate.bytes()))),
    }
}

pub(super) fn time_to_send(bytes: u64, bytes_per_second: u64) -> Duration {
    Duration::from_secs_f64(bytes as f64 / bytes_per_second.max(1) as f64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::{ByteSize, VolumeId};
    use std::net::Ipv6Addr;

    /// The cost in milliseconds of 100 ms of work that has sent 1 MiB.
    fn cost_ms(stage: MoveStage, pace: Pace) -> Option<u128> {
        let sending = Sending { to: VolumeId::from_u128(1), peer: Ipv6Addr::LOCALHOST, stage, pace };
        cost(sending, Duration::from_millis(100), 1 << 20).map(|cost| cost.as_millis())
    }

    #[test]
    fn only_a_limit_slows_the_last_round() {
        let limited = |mib| Pace::Limited(ByteSize::from_mib(mib));
        let paces = [Pace::Unlimited, Pace::Gentle, limited(2), limited(16)];
        assert_eq!(
            paces.map(|pace| cost_ms(MoveStage::Copying, pace)),
            [None, Some(150), Some(500), Some(150)]
        );
        assert_eq!(paces.map(|pace| cost_ms(MoveStage::Finishing, pace)), [None, None, Some(500), Some(62)]);
    }
}
