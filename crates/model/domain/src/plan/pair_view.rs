//! A database and its standby as the leader sees them: the log, and the leases of their two agents.
//!
//! The planner, the verdict and the API all ask here, so a user reads what the planner acts on.

use super::{Observed, fresh};
use crate::{
    confirmation::Content,
    decide::Rejection,
    state::{Instance, InstanceState, State},
    volumes::{
        Volume,
        decide::database_refusal,
        standby::{Attempt, PairAction, PairCommand, PromotionKind, StandbyPhase},
    },
};
use holdfast_types::{
    ByteSize, DurationMs, Generation, InstanceId, NodeId, Timestamp, VolumeId,
    manifest::StandbyMode,
    standby::{PEER_SILENCE, PRIMARY_DOWN_AFTER, PairStatus, PrimaryStatus, StandbyState},
};

/// How long a new leader waits for the first lease of an agent before that counts as unheard.
const FIRST_LEASE_WAIT: DurationMs = DurationMs::from_secs(2);

/// The volume of a database that has a standby, or should have one.
#[derive(Clone, Copy)]
pub struct PairView<'a> {
    pub(super) state: &'a State,
    pub(super) observed: &'a Observed,
    pub(super) now: Timestamp,
    pub(super) id: VolumeId,
    pub(super) primary: &'a Volume,
    /// `None` if it is to have no standby.
    pub mode: Option<StandbyMode>,
}

/// What a user's promotion would do now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedPromotion {
    pub kind: PromotionKind,
    /// The node of the standby.
    pub to: NodeId,
    /// Whether the primary is known to have unlogged rows or sequences, which the promotion resets.
    pub has_unlogged_rows: bool,
    /// Whether the primary is known to have logical replication slots, which the promotion drops.
    pub has_logical_slots: bool,
    /// What the confirmation is bound to.
    pub content: Content,
    primary: VolumeId,
    step: Generation,
}

impl PlannedPromotion {
    /// The command that begins it. It is refused if the pair has changed since.
    pub fn command(&self, confirmed: crate::confirmation::Confirmed) -> PairCommand {
        let accepts_unlogged_loss = self.has_unlogged_rows || self.has_logical_slots;
        let attempt = Attempt { kind: self.kind, accepts_unlogged_loss };
        let action = PairAction::Begin { attempt, confirmed: Some(confirmed) };
        PairCommand { primary: self.primary, step: self.step, action }
    }
}

impl<'a> PairView<'a> {
    /// The view of a volume; `None` unless its database has a standby or should have one.
    pub fn of(state: &'a State, observed: &'a Observed, id: VolumeId, now: Timestamp) -> Option<Self> {
        let primary = state.volumes.get(id)?;
        let mode = state.standby_mode(primary);
        if mode.is_none() && primary.standby().is_none() {
            return None;
        }
        Some(Self { state, observed, now, id, primary, mode })
    }

    /// The volume of the standby, unless it has been deleted.
    pub fn standby_volume(&self) -> Option<&'a Volume> {
        let volume = self.state.volumes.get(self.primary.standby()?.volume)?;
        if volume.is_standby() { Some(volume) } else { None }
    }

    /// The WAL that the standby has not replayed, while it is connected.
    pub fn lag(&self) -> Option<ByteSize> {
        self.primary_status()?.lag
    }

    /// Why a failover would not be safe now, as a clause; `None` if it would be.
    pub fn failover_obstacle(&self) -> Option<String> {
        if let Some(why) = self.state.promotion_obstacle(self.primary) {
            return Some(why);
        }

        if let Some(node) = self.node_apart() {
            return Some(format!("{} holds a plan that this log has not made", self.state.node_name(node)));
        }

        let node = self.state.node_name(self.standby_volume()?.node);
        match self.reported_standby_state() {
            None => Some(format!("{node}, which has its standby, does not report")),
            Some(StandbyState::Unavailable) => Some(format!("its standby on {node} does not answer")),
            Some(_) => None,
        }
    }

    /// Whether the primary cannot be reached, or cannot commit.
    pub fn has_primary_failed(&self) -> bool {
        if self.is_heard(self.primary.node) {
            return self.primary_status().is_some_and(|status| status.is_down);
        }
        matches!(self.reported_standby_state(), Some(StandbyState::PrimarySilent | StandbyState::Promoted))
    }

    /// Validates a promotion that a user asks for. It changes nothing.
    ///
    /// # Errors
    /// Fails with the reason why the promotion would not be safe, or is under way already.
    pub fn plan_promotion(&self) -> Result<PlannedPromotion, Rejection> {
        let name = &self.primary.name;
        if self.phase().is_some_and(|phase| phase.attempt().is_some()) {
            return Err(database_refusal(
                name,
                "is being promoted already",
                "see the result with: holdfast db",
            ));
        }
        if let Some(why) = self.failover_obstacle() {
            let instead = format!("{why}. Nothing was changed, and holdfast status shows the way on");
            return Err(database_refusal(name, "cannot fail over safely", instead));
        }
        let to = self.standby_volume().expect("a pair without an obstacle has a standby").node;

        let serves = self.is_primary_well() && self.serving_instance().is_some();
        let kind = if serves { PromotionKind::Switchover } else { PromotionKind::Failover };
        let PrimaryStatus { has_unlogged_rows, has_logical_slots, .. } =
            self.primary_status().unwrap_or_default();

        let mut content = Content::default();
        content.add("primary", self.id.to_string());
        content.add("the state of the standby", format!("that of step {}", self.step()));
        content.add("the primary's state", if serves { "serving" } else { "not serving" });
        content.add("unlogged tables", if has_unlogged_rows { "with rows" } else { "empty" });
        content.add("logical replication slots", if has_logical_slots { "present" } else { "none" });
        Ok(PlannedPromotion {
            kind,
            to,
            has_unlogged_rows,
            has_logical_slots,
            content,
            primary: self.id,
            step: self.step(),
        })
    }

    /// Whether the primary has failed or is lost, and the standby has every acknowledged commit.
    pub fn is_standby_last_copy(&self) -> bool {
        let is_primary_gone = self.has_primary_failed() || self.state.needs_recovery(self.primary);
        is_primary_gone && self.state.has_complete_standby(self.primary)
    }

    /// Whether the standby may have been promoted by events that the log has lost. It then has newer data than its primary.
    pub(super) fn may_have_lost_promotion(&self) -> bool {
        let proven = self.primary.standby().and_then(|standby| standby.proven).unwrap_or_default();
        let may_lack_events = self.node_apart().is_some() || proven < self.state.last_restore();
        may_lack_events && self.reported_standby_state() == Some(StandbyState::Promoted)
    }

    /// A node of the pair with a plan that this log never made, which shows that the log lacks events.
    fn node_apart(&self) -> Option<NodeId> {
        let nodes = [self.primary.node, self.standby_volume()?.node];
        nodes
            .into_iter()
            .find(|node| self.observed.nodes.get(node).is_some_and(|status| status.apart.is_some()))
    }

    pub(super) fn step(&self) -> Generation {
        self.primary.pair.as_ref().map_or(Generation::ZERO, |pair| pair.step)
    }

    pub(super) fn phase(&self) -> Option<StandbyPhase> {
        Some(self.primary.standby()?.phase)
    }

    /// Whether the pair has been in its present phase for this long. A new leader begins the time again.
    pub(super) fn has_waited(&self, time: DurationMs) -> bool {
        let since = self.primary.pair.as_ref().map_or(self.primary.created, |pair| pair.since);
        self.now >= since.max(self.observed.since).plus(time)
    }

    /// Whether the agent of a node has renewed its lease a moment ago, or has not had the time to.
    pub(super) fn is_heard(&self, node: NodeId) -> bool {
        let expected_until = self.observed.since.max(self.observed.resumed).plus(FIRST_LEASE_WAIT);
        let heard_until = self.observed.agent(node).map(|agent| agent.last.plus(PEER_SILENCE));
        self.now < heard_until.unwrap_or_default().max(expected_until)
    }

    /// What the primary's agent has said in a recent lease.
    pub(super) fn primary_status(&self) -> Option<PrimaryStatus> {
        let PairStatus::Primary(mut status) = self.status(self.primary.node, self.id)? else { return None };

        // An instance's report and a lease travel apart. A database that has just become ready cannot have been down for long
        // since then, so a lease that says so still tells of its start.
        if let Some((_, instance)) = self.serving_instance()
            && self.now < instance.since.plus(PRIMARY_DOWN_AFTER)
        {
            status.is_down = false;
        }
        Some(status)
    }

    /// The same, if it answers the present step.
    pub(super) fn primary_answer(&self) -> Option<PrimaryStatus> {
        self.primary_status().filter(|status| status.step == self.step())
    }

    /// What the standby's agent has said in a recent lease that answers the present step.
    pub(super) fn standby_answer(&self) -> Option<StandbyState> {
        match self.status(self.standby_volume()?.node, self.primary.standby()?.volume)? {
            PairStatus::Standby(status) if status.step == self.step() => Some(status.state),
            _ => None,
        }
    }

    /// What it has said in a recent lease, of whichever step.
    pub(super) fn reported_standby_state(&self) -> Option<StandbyState> {
        match self.status(self.standby_volume()?.node, self.primary.standby()?.volume)? {
            PairStatus::Standby(status) => Some(status.state),
            PairStatus::Primary(_) => None,
        }
    }

    /// Whether the primary's agent is heard, and does not report it as down.
    pub(super) fn is_primary_well(&self) -> bool {
        let is_up = self.primary_status().is_none_or(|status| !status.is_down);
        is_up && self.is_heard(self.primary.node) && fresh(self.observed.agent(self.primary.node), self.now)
    }

    /// The instance of the primary, if it is ready and no other waits for its volume.
    pub(super) fn serving_instance(&self) -> Option<(InstanceId, &'a Instance)> {
        let [id] = self.primary.instances[..] else { return None };
        let instance = self.state.instances.get(&id)?;
        if instance.state == InstanceState::Ready { Some((id, instance)) } else { None }
    }

    /// Whether users want the database to run.
    pub(super) fn is_wanted(&self) -> bool {
        let env = self.state.envs.get(&self.primary.env);
        env.is_some_and(|env| self.state.wanted(env).get(&self.primary.name).is_some_and(|count| *count > 0))
    }

    fn status(&self, node: NodeId, volume: VolumeId) -> Option<PairStatus> {
        let agent = self.observed.agent(node);
        if !fresh(agent, self.now) {
            return None;
        }
        agent?.volumes.as_ref()?.pairs.get(&volume).copied()
    }
}
