//! What an agent does with its side of a pair. It follows `databases/pair` in the real agent, one round in each tick.

use super::{Mistake, postgres::Server};
use holdfast_types::{
    DurationMs, Generation, InstanceId, Timestamp,
    standby::{
        Duty, Follower, Link, PEER_SILENCE, PRIMARY_DOWN_AFTER, PrimaryPlan, PrimaryStatus, StandbyPlan,
        StandbyState, StandbyStatus,
    },
};

/// A standby whose position is within so many commits of the primary's follows closely.
const CLOSE_COMMITS: usize = 6;

/// What an agent has in memory about one volume.
#[derive(Debug)]
pub(super) struct Agent {
    pub mistake: Option<Mistake>,
    writer: Option<InstanceId>,
    well_at: Timestamp,
    /// When it last heard of the other side.
    heard_at: Timestamp,
    step: Generation,
    close_since: Option<Timestamp>,
    /// The number of checkpoints that had ended when it asked for one.
    checkpoint_after: Option<u64>,
    awaited: Option<usize>,
    has_reached: bool,
}

impl Agent {
    pub const fn new(now: Timestamp, mistake: Option<Mistake>) -> Self {
        Self {
            mistake,
            writer: None,
            well_at: now,
            heard_at: now,
            step: Generation::ZERO,
            close_since: None,
            checkpoint_after: None,
            awaited: None,
            has_reached: false,
        }
    }

    /// Whether the other side has been silent for so long that the leader needs a lease.
    pub fn is_peer_quiet(&self, now: Timestamp) -> bool {
        now.since(self.heard_at) >= DurationMs::from_ms(1500)
    }

    pub fn follow_writer(&mut self, writer: Option<InstanceId>, now: Timestamp) {
        if self.writer != writer {
            *self = Self { writer, ..Self::new(now, self.mistake) };
        }
    }

    pub fn run_primary(&mut self, server: &mut Server, plan: PrimaryPlan, now: Timestamp) -> PrimaryStatus {
        if server.address.is_none() {
            *self = Self { writer: self.writer, well_at: self.well_at, ..Self::new(now, self.mistake) };
            let is_down = now.since(self.well_at) >= PRIMARY_DOWN_AFTER;
            return PrimaryStatus { is_down, ..PrimaryStatus::default() };
        }
        if self.step != plan.step {
            *self = Self { writer: self.writer, step: plan.step, ..Self::new(now, self.mistake) };
        }
        self.well_at = now;
        server.is_in_recovery = false;
        server.source = None;

        let duty = plan.standby.map(|standby| standby.duty);
        if !duty.is_some_and(Duty::is_synchronous) {
            server.synchronous = None;
        }
        if matches!(duty, Some(Duty::Yield { .. })) {
            server.close();
        } else {
            server.is_closed = false;
        }

        let link = plan.standby.map(|standby| self.do_duty(server, standby, now)).unwrap_or_default();
        PrimaryStatus { step: plan.step, link, ..PrimaryStatus::default() }
    }

    fn do_duty(&mut self, server: &mut Server, standby: Follower, now: Timestamp) -> Link {
        if let Some((volume, position)) = server.confirmed
            && volume == standby.volume
        {
            self.heard_at = now;
            self.has_reached |= self.awaited.is_some_and(|awaited| position >= awaited);
            if position + CLOSE_COMMITS < server.wal.len() {
                self.close_since = None;
            } else {
                self.close_since.get_or_insert(now);
            }
        }

        if now.since(self.heard_at) >= PEER_SILENCE {
            self.close_since = None;
            if self.mistake == Some(Mistake::AloneAfterTimeout) {
                server.synchronous = None;
            }
            return if standby.duty.is_synchronous() { Link::Silent } else { Link::Pending };
        }

        match standby.duty {
            Duty::Feed { steady_for }
                if self.close_since.is_some_and(|since| now >= since.plus(steady_for)) =>
            {
                Link::CaughtUp
            }
            Duty::Feed { .. } => Link::Pending,
            Duty::Prove => self.prove(server, standby),
            Duty::Wait if server.synchronous == Some(standby.volume) => Link::Proven,
            Duty::Wait => Link::Overridden,
            Duty::Yield { .. } if self.has_reached => Link::Yielded,
            Duty::Yield { .. } => {
                self.awaited = Some(server.wal.len());
                Link::Pending
            }
        }
    }

    fn prove(&mut self, server: &mut Server, standby: Follower) -> Link {
        server.synchronous = Some(standby.volume);
        let checkpoints = *self.checkpoint_after.get_or_insert(server.checkpoints);
        if server.checkpoints == checkpoints && self.mistake != Some(Mistake::ProofWithoutCheckpoint) {
            return Link::Pending;
        }

        self.awaited.get_or_insert(server.wal.len());
        if self.has_reached || self.mistake == Some(Mistake::ProofWithoutEarlierCommits) {
            Link::Proven
        } else {
            Link::Pending
        }
    }

    /// `hears_primary` is the result of its probe.
    pub fn run_standby(
        &mut self,
        server: &mut Server,
        plan: StandbyPlan,
        hears_primary: bool,
        now: Timestamp,
    ) -> StandbyStatus {
        if hears_primary || server.address.is_none() {
            self.heard_at = now;
        }
        if server.address.is_none() {
            return StandbyStatus::default();
        }

        let is_new_step = self.step != plan.step;
        self.step = plan.step;
        let keeps_confirming = match self.mistake {
            Some(Mistake::SealOnlyReported) => true,
            Some(Mistake::SealLiftedByItself) => !is_new_step,
            _ => false,
        };
        server.source = if plan.is_sealed && !keeps_confirming { None } else { plan.primary };

        let state = if !server.is_in_recovery {
            StandbyState::Promoted
        } else if plan.is_sealed {
            StandbyState::Sealed
        } else if now.since(self.heard_at) >= PEER_SILENCE {
            StandbyState::PrimarySilent
        } else {
            StandbyState::Following
        };
        StandbyStatus { step: plan.step, state }
    }
}
