//! Makes a sender rest, so that apps keep a share of the disks and the link.
//!
//! All moves of a node book the time of their work and of their rests on one schedule. So together they take no more than
//! one of them would. The limit of a move's rate is kept outside that schedule, so that it slows no other tenant's move.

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
    /// When the bytes that were sent so far are within the limit of the rate.
    within_rate_at: Instant,
}

impl Pacer {
    pub(super) fn new(volume: Arc<Volume>, cancel: CancellationToken) -> Self {
        let now = Instant::now();
        Self { volume, cancel, working_since: now, within_rate_at: now }
    }

    /// Books the work since the last call, which has sent so many bytes, and rests if that is due. Blocks.
    pub(super) fn rest(&mut self, bytes: u64) -> io::Result<()> {
        let sending = self.volume.plan.borrow().sending;
        if let Some(sending) = sending {
            let cost = cost(sending, self.working_since.elapsed(), bytes);
            self.within_rate_at = self.working_since.max(self.within_rate_at) + cost.own;

            let mut until = self.within_rate_at;
            if !cost.shared.is_zero() {
                until = until.max(self.book(cost.shared));
            }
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
    fn sleep_until(&self, until: Instant, sending: Sending) {
        while let Some(left) = until.checked_duration_since(Instant::now())
            && self.volume.plan.borrow().sending == Some(sending)
            && !self.cancel.is_cancelled()
        {
            std::thread::sleep(left.min(PLAN_CHECK_INTERVAL));
        }
    }
}

/// The time that some work takes together with its rest.
struct Cost {
    /// What it takes from the schedule of all moves of the node.
    shared: Duration,
    /// What the limit of its own rate demands.
    own: Duration,
}

fn cost(sending: Sending, work: Duration, bytes: u64) -> Cost {
    let shared = if sending.stage == MoveStage::Copying { work * 3 / 2 } else { Duration::ZERO };
    match sending.pace {
        Pace::Unlimited => Cost { shared: Duration::ZERO, own: Duration::ZERO },
        Pace::Gentle => Cost { shared, own: Duration::ZERO },
        Pace::Limited(rate) => Cost { shared, own: time_to_send(bytes, rate.bytes()) },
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

    /// The shared and the own cost in milliseconds of 100 ms of work that has sent 1 MiB.
    fn cost_ms(stage: MoveStage, pace: Pace) -> [u128; 2] {
        let sending = Sending { to: VolumeId::from_u128(1), peer: Ipv6Addr::LOCALHOST, stage, pace };
        let cost = cost(sending, Duration::from_millis(100), 1 << 20);
        [cost.shared.as_millis(), cost.own.as_millis()]
    }

    #[test]
    fn limit_slows_only_its_own_move_and_nothing_else_slows_the_last_round() {
        let paces = [Pace::Unlimited, Pace::Gentle, Pace::Limited(ByteSize::from_mib(2))];
        assert_eq!(paces.map(|pace| cost_ms(MoveStage::Copying, pace)), [[0, 0], [150, 0], [150, 500]]);
        assert_eq!(paces.map(|pace| cost_ms(MoveStage::Finishing, pace)), [[0, 0], [0, 0], [0, 500]]);
    }
}
