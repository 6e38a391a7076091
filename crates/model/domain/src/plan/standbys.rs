//! The planner of [standbys](crate::volumes::standby): when one is made, joins, is given up and is promoted.
//!
//! Silence decides only when a step is tried. Whether a promotion is safe follows from the log and from the answers of agents
//! to the present step.

use super::{
    Difference, environment_inventory::Inventory, fresh, pair_view::PairView, rollout::Pass,
    volume_placement::VolumePlacer,
};
use crate::{
    decide::Command,
    event::DeployKind,
    placement::{Ask, Fleet, Unplaced},
    state::{Instance, InstanceState, NodeState},
    volumes::{
        Rooms, Volume, VolumeCommand,
        standby::{Attempt, Departure, PairAction, PairCommand, PromotionKind, Standby, StandbyPhase},
    },
};
use holdfast_types::{
    ByteSize, DeployId, DurationMs, EnvHealth, Name, NodeId, Timestamp,
    advice::Advice,
    database::Lsn,
    env_fault::{EnvFault, VolumeFault},
    manifest::StandbyMode,
    standby::{Link, StandbyState},
    volume::{Condition, Origin},
};

/// How long the primary may take to yield, and the standby to seal itself. Commits wait meanwhile.
const ATTEMPT_STEP_TIMEOUT: DurationMs = DurationMs::from_secs(15);
/// The wait after an abandoned promotion, before a failover is tried again.
const FAILOVER_RETRY: DurationMs = DurationMs::from_secs(2);
/// The same for a switchover, which ends the sessions of clients each time.
const SWITCHOVER_RETRY: DurationMs = DurationMs::from_secs(60);
/// A standby whose node is offline for this long is made anew elsewhere.
const OFFLINE_STANDBY_KEPT: DurationMs = DurationMs::from_secs(30);
/// So is a standby whose volume is not created in this time, or that has not come back after a loss.
const STUCK_STANDBY_KEPT: DurationMs = DurationMs::from_secs(600);
/// How long a deploy waits for the standby to return with the new release, before it restarts the primary in place.
const DEPLOY_SWITCHOVER_WAIT: DurationMs = DurationMs::from_secs(60);
/// How long a primary that is restarted on purpose may be down without a failover. Its last checkpoint or a reindex take time.
const RESTART_PATIENCE: DurationMs = DurationMs::from_secs(300);

const SWITCHOVER: Attempt = Attempt { kind: PromotionKind::Switchover, accepts_unlogged_loss: false };
const FAILOVER: Attempt = Attempt { kind: PromotionKind::Failover, accepts_unlogged_loss: true };

/// An action, and its reason for the log.
struct Next {
    action: PairAction,
    why: String,
}

impl Next {
    fn new(action: PairAction, why: impl Into<String>) -> Self {
        Self { action, why: why.into() }
    }

    fn abandon(why: impl Into<String>) -> Self {
        let why = why.into();
        Self { action: PairAction::Abandon { why: why.clone() }, why }
    }

    fn demote(departure: Departure) -> Self {
        Self { why: departure.why.clone(), action: PairAction::Demote(departure) }
    }

    fn retire(departure: Departure) -> Self {
        Self { why: departure.why.clone(), action: PairAction::Retire(departure) }
    }

    fn begin(attempt: Attempt, why: impl Into<String>) -> Self {
        Self::new(PairAction::Begin { attempt, confirmed: None }, why)
    }
}

fn fault(why: impl Into<String>) -> Departure {
    Departure { why: why.into(), is_fault: true }
}

fn planned(why: impl Into<String>) -> Departure {
    Departure { why: why.into(), is_fault: false }
}

impl<'a> Inventory<'a> {
    fn pairs(&self) -> Vec<PairView<'a>> {
        let mut pairs = Vec::new();
        for (id, volume) in self.state.volumes.of_env(self.env_id) {
            if volume.database.is_some() {
                pairs.extend(PairView::of(self.state, self.observed, id, self.now));
            }
        }
        pairs
    }

    fn pair_named(&self, name: &Name) -> Option<PairView<'a>> {
        let (id, _) = self.state.volumes.named(self.env_id, name, 0)?;
        PairView::of(self.state, self.observed, id, self.now)
    }

    /// Whether a database gets its new image or memory cap by a switchover, so that its primary is not restarted in place.
    pub(super) fn deploys_by_switchover(&self, name: &Name) -> bool {
        self.pair_named(name).is_some_and(|pair| self.switchover_deploy(pair).is_some())
    }

    /// Whether the planner takes a database off its draining node without a user.
    pub(super) fn drains_by_switchover(&self, name: &Name) -> bool {
        self.pair_named(name).is_some_and(|pair| pair.can_switch_over())
    }

    /// The deploy that the standby gets before the primary, in order to take over with it.
    fn switchover_deploy(&self, pair: PairView<'_>) -> Option<DeployId> {
        let state = self.state;
        let target = state.placed_for(self.env)?;
        let (_, instance) = pair.serving_instance()?;
        if !self.needs_only_new_image_or_cap(instance, target)
            || self.groups.get(&instance.process)?.held_back.is_some()
        {
            return None;
        }

        let record = pair.primary.pair.as_deref()?;
        let is_restarting = record.departure.as_ref().is_some_and(|departure| !departure.is_fault);
        let is_on_its_way = match pair.phase()? {
            StandbyPhase::Following | StandbyPhase::Joining => {
                is_restarting && record.standby?.proven.is_some() && !pair.has_waited(DEPLOY_SWITCHOVER_WAIT)
            }
            StandbyPhase::Eligible => pair.failover_obstacle().is_none() && pair.may_retry(SWITCHOVER_RETRY),
            StandbyPhase::Yielding(_) | StandbyPhase::Sealing(_) => return Some(target),
        };
        if is_on_its_way && pair.can_switch_over() { Some(target) } else { None }
    }

    /// Whether a database is outdated, and its settings and passwords stay. A standby cannot apply those before its primary.
    fn needs_only_new_image_or_cap(&self, instance: &Instance, target: DeployId) -> bool {
        let state = self.state;
        if state.is_as_of(instance, target) {
            return state.has_outdated_cap(instance);
        }
        let Some(deploy) = state.deploys.get(&target) else { return false };
        let server_of = |release| state.releases.get(&release)?.database_server(&instance.process);
        let (Some(old), Some(new)) = (server_of(instance.release), server_of(deploy.release)) else {
            return false;
        };

        deploy.kind != DeployKind::Restart
            && state.has_secrets_of(instance, deploy.release, deploy.secrets)
            && old.database == new.database
            && old.runtime == new.runtime
            && (old.image != new.image || old.memory != new.memory)
    }

    /// Chooses the node of a new standby. The error is a sentence about the nodes.
    fn standby_node(
        &self,
        pair: PairView<'_>,
        fleet: &mut Fleet,
        placer: &mut VolumePlacer,
    ) -> Result<NodeId, String> {
        let Self { state, env_id, .. } = *self;
        let name = &pair.primary.name;
        let Some(process) = self.process(name) else { return Err("no release declares it".to_owned()) };
        let ask = Ask { kept: vec![pair.primary.node], ..Ask::new(state, env_id, name, process, 1) };

        // Tenants must not read how much memory a node has left, so that is checked apart from the ranking.
        let mut nodes = fleet.verdicts(state, &Ask { memory: ByteSize::default(), ..ask.clone() });
        let avoided = pair.primary.pair.as_ref().and_then(|record| record.avoided);
        nodes.sort_by_key(|(node, _)| Some(*node) == avoided);

        let taken = [Some(pair.primary.node), pair.standby_volume().map(|volume| volume.node)];
        let mut obstacles = Vec::new();
        for (node, obstacle) in nodes.into_iter().filter(|(node, _)| !taken.contains(&Some(*node))) {
            let slot = fleet.find(node).filter(|index| fleet.slots[*index].free >= ask.memory.bytes());
            match (obstacle, slot) {
                (Some(why), _) => obstacles.push(why),
                (None, None) => obstacles.push(format!("has less than {} of memory left", ask.memory)),
                (None, Some(_)) if !pair.is_heard(node) => {
                    obstacles.push("has not reported recently".to_owned())
                }
                (None, Some(index)) => match placer.reserve(state, node, pair.primary.size) {
                    Ok(()) => {
                        fleet.take(index, &ask);
                        return Ok(node);
                    }
                    Err(refusal) => obstacles.push(Rooms::obstacle(&refusal)),
                },
            }
        }

        if obstacles.is_empty() {
            return Err("no other node runs apps".to_owned());
        }
        Err(Unplaced::of(obstacles).to_string())
    }

    /// Why no node could take a new standby now; `None` if one could.
    fn why_no_standby_node(&self, pair: PairView<'_>) -> Option<String> {
        let mut fleet = Fleet::new(self.state, self.observed, self.now);
        self.standby_node(pair, &mut fleet, &mut VolumePlacer::new(self.observed)).err()
    }

    /// Says of each database with a standby that it has failed and waits for a user, or that it could not fail over now.
    pub(super) fn standby_lines(&self) -> Vec<Difference> {
        let mut lines = Vec::new();
        for pair in self.pairs().into_iter().filter(PairView::is_wanted) {
            let name = pair.primary.short_name();
            let (health, state, detail) = match pair.failover_obstacle() {
                Some(_) if pair.mode.is_none() => continue,
                Some(why) => {
                    let (health, detail) = self.describe_unprotected(pair, why);
                    (health, VolumeFault::Unprotected, detail)
                }
                None if pair.mode != Some(StandbyMode::Automatic) && pair.has_primary_failed() => {
                    let command = Advice::Promote { database: name.clone() };
                    let detail = format!(
                        "its standby has every acknowledged commit; to let it take over, run {command}"
                    );
                    (EnvHealth::Down, VolumeFault::AwaitsPromotion, detail)
                }
                None => continue,
            };
            lines.push(
                self.info_line(health, EnvFault::Volume { name, volume: Some(pair.id), state, detail }),
            );
        }
        lines
    }

    fn describe_unprotected(&self, pair: PairView<'_>, obstacle: String) -> (EnvHealth, String) {
        let name = pair.primary.short_name();
        let record = pair.primary.pair.as_deref();
        let mut why = obstacle;
        let mut is_expected = record.is_none_or(|record| {
            record.takeover.is_none_or(|takeover| takeover.kind == PromotionKind::Switchover)
                && record.departure.as_ref().is_none_or(|departure| !departure.is_fault)
        });

        if pair.standby_volume().is_none()
            && let Some(lack) = self.why_no_standby_node(pair)
        {
            why = format!("{why}, and {lack}");
            is_expected = false;
        } else if let Some(departure) = record.and_then(|record| record.departure.as_ref())
            && pair.primary.standby().is_none_or(|standby| standby.proven.is_none())
            && departure.is_fault
        {
            why = format!("{why}. The one before was given up, because {}", departure.why);
        }

        // The first standby of a database, and one that follows planned work, are no faults unless they take long.
        let is_joining =
            pair.phase().is_none_or(|phase| matches!(phase, StandbyPhase::Following | StandbyPhase::Joining));
        let is_routine = is_expected && is_joining && !pair.has_waited(STUCK_STANDBY_KEPT);
        let health = if is_routine { EnvHealth::Healthy } else { EnvHealth::Degraded };

        let follows_promotion = record.is_some_and(|record| record.departure.is_none())
            && pair.primary.standby().is_none_or(|standby| standby.proven.is_none());
        let subject = match self.state.failover_text(pair.primary) {
            Some(failover) if follows_promotion => format!("{failover}, and"),
            _ => format!("the database {name}"),
        };
        (health, format!("{subject} would not survive the loss of its host: {why}"))
    }

    /// What a switchover of a database would do to data that only its primary has; `None` if it would lose nothing.
    pub(super) fn switchover_loss(&self, name: &Name) -> Option<&'static str> {
        let status = self.pair_named(name)?.primary_status()?;
        match (status.has_unlogged_rows, status.has_logical_slots) {
            (true, true) => Some("reset the unlogged data and drop the logical replication slots"),
            (true, false) => Some("reset the unlogged tables and sequences"),
            (false, true) => Some("drop the logical replication slots"),
            (false, false) => None,
        }
    }

    /// Why a standby does not leave a draining node.
    pub(super) fn staying_standby_text(&self, name: &Name, node: NodeId) -> Option<String> {
        let pair = self.pair_named(name)?;
        if pair.standby_volume()?.node != node {
            return None;
        }
        if !pair.is_standby_dispensable() {
            return Some("its standby stays while its primary is not well; see holdfast db".to_owned());
        }
        let lack = self.why_no_standby_node(pair)?;
        Some(format!(
            "its standby stays, because {lack}; add a node, or take standby out of [databases.{name}]"
        ))
    }
}

impl PairView<'_> {
    fn can_switch_over(&self) -> bool {
        self.is_primary_well() && self.state.can_switch_over(self.id, self.primary, &Rooms::of(self.observed))
    }

    /// Whether the primary is known to have all that the standby has. Otherwise the standby may be all that is left.
    fn is_standby_dispensable(&self) -> bool {
        let is_stopped = !self.is_wanted() && self.is_heard(self.primary.node);
        (self.is_primary_well() || is_stopped) && !self.may_have_lost_promotion()
    }

    /// Whether the last abandoned promotion is at least this old.
    fn may_retry(&self, wait: DurationMs) -> bool {
        let abandoned = self.primary.pair.as_ref().and_then(|pair| pair.abandoned.as_ref());
        abandoned.is_none_or(|abandoned| self.now >= abandoned.at.plus(wait))
    }

    /// Takes an attempt to promote a step further, or ends it.
    fn continue_attempt(&self, phase: StandbyPhase) -> Option<Next> {
        if let Some(why) = self.state.promotion_obstacle(self.primary) {
            return Some(Next::abandon(why));
        }

        let late = if matches!(phase, StandbyPhase::Yielding(_)) {
            match self.primary_answer().map(|status| status.link) {
                Some(Link::Yielded) => {
                    return Some(Next::new(PairAction::Seal, "the standby has all its WAL"));
                }
                Some(Link::KeepsUnloggedRows) => {
                    return Some(Next::abandon("it has unlogged rows or sequences"));
                }
                Some(Link::KeepsSlots) => return Some(Next::abandon("it has logical replication slots")),
                Some(Link::Silent | Link::Broken | Link::Overridden) => {
                    return Some(Next::abandon("the standby has stopped confirming commits"));
                }
                _ if self.has_primary_failed() => {
                    return Some(Next::abandon("the primary has failed meanwhile"));
                }
                _ => "the primary has not handed over",
            }
        } else {
            if matches!(self.standby_answer(), Some(StandbyState::Sealed | StandbyState::Promoted)) {
                let action = PairAction::Promote { archived: self.archived() };
                return Some(Next::new(action, "the standby has stopped confirming commits"));
            }
            "the standby has not answered"
        };

        if self.has_waited(ATTEMPT_STEP_TIMEOUT) {
            return Some(Next::abandon(format!("{late} within {ATTEMPT_STEP_TIMEOUT}")));
        }
        None
    }

    /// How far the primary's archive is known to reach; `None` if it has none.
    fn archived(&self) -> Option<Lsn> {
        let archive = &self.primary.report.archive;
        let series = archive.open?;
        let mut end = archive.ends.get(&series).map(|end| end.lsn).unwrap_or_default();

        let usage = self.observed.volume_usage(self.id, self.primary);
        if let Some((live_series, live_end)) = usage.and_then(|usage| usage.database?.archived)
            && live_series == series
        {
            end = end.max(live_end.lsn);
        }
        Some(end)
    }

    fn failover(&self) -> Option<Next> {
        let is_allowed =
            self.mode == Some(StandbyMode::Automatic) && self.is_wanted() && self.may_retry(FAILOVER_RETRY);
        if !is_allowed || !self.has_primary_failed() {
            return None;
        }

        // The standby has not heard a stopped primary for a while, so that does not confirm one late lease.
        let is_host_up =
            self.is_heard(self.primary.node) || fresh(self.observed.agent(self.primary.node), self.now);
        if (is_host_up && self.is_stopped_on_purpose()) || self.failover_obstacle().is_some() {
            return None;
        }

        let is_heard = self.is_heard(self.primary.node);
        let why = if is_heard { "the primary cannot commit" } else { "the primary does not answer" };
        Some(Next::begin(FAILOVER, why))
    }

    /// Whether a move, an upgrade, a stop or a deploy keeps the primary from running.
    fn is_stopped_on_purpose(&self) -> bool {
        let state = self.state;
        let replacement = state.volumes.replacement(self.id);
        if replacement.is_some_and(|(_, new)| matches!(new.origin, Origin::Upgrade { .. })) {
            return true;
        }
        if state.is_paused(self.id, self.primary) {
            return true;
        }

        self.restart_began().is_some_and(|began| self.now < began.plus(RESTART_PATIENCE))
    }

    /// When the latest part of a planned restart began: the stop of the old instance, the wait for a new one, or its start.
    fn restart_began(&self) -> Option<Timestamp> {
        let state = self.state;
        let is_sound = self.primary.report.condition == Condition::Ready
            && state.envs.get(&self.primary.env)?.failed_in_a_row == 0;

        let mut times = Vec::new();
        for instance in self.primary.instances.iter().filter_map(|id| state.instances.get(id)) {
            if instance.is_live() && !instance.was_ready {
                times.push(instance.allocated);
            } else if instance.state == InstanceState::Draining && is_sound {
                times.push(instance.since);
            }
        }

        // A move or an upgrade that is given up leaves it without an instance, until the planner has placed one.
        if self.primary.instances.is_empty() && is_sound {
            times.extend(self.primary.detached);
            let replacements =
                state.volumes.of_env(self.primary.env).filter(|(_, volume)| volume.replaces == Some(self.id));
            times.extend(replacements.filter_map(|(_, volume)| volume.ended));
        }
        times.into_iter().max()
    }

    /// Why the standby is of no use any more, whether or not another can be made.
    fn defect(&self, volume: &Volume) -> Option<Departure> {
        let state = self.state;
        let node = state.node_name(volume.node);
        if let Condition::Damaged(why) | Condition::Failed(why) = &volume.report.condition {
            return Some(fault(format!("its volume on {node} cannot be used ({why})")));
        }
        if self.primary_answer().is_some_and(|status| status.link == Link::Broken) {
            return Some(fault("it fell so far behind that the primary has given up the WAL it needs"));
        }
        if self.reported_standby_state() == Some(StandbyState::Promoted) {
            return Some(fault("a superuser has promoted it"));
        }
        if state.is_disabled(volume.node)
            || state.is_revoked(volume.node)
            || state.scheduler.is_lost(volume.node)
        {
            return Some(planned(format!("{node} was taken out of service")));
        }
        None
    }

    /// Why a new standby on another node would be better than this one.
    fn reason_to_replace(&self, standby: Standby, volume: &Volume) -> Option<Departure> {
        let node = self.state.node_name(volume.node);
        if self.state.nodes.get(&volume.node)?.state == NodeState::Draining {
            return Some(planned(format!("{node} is being drained")));
        }
        if standby.phase != StandbyPhase::Following {
            return None;
        }
        if volume.offline.is_some_and(|since| self.now >= since.plus(OFFLINE_STANDBY_KEPT)) {
            return Some(fault(format!("{node} is offline")));
        }

        // The time for which the database was stopped does not count against its standby.
        let has_primary_served = self
            .serving_instance()
            .is_some_and(|(_, primary)| self.now >= primary.since.plus(STUCK_STANDBY_KEPT));
        let is_stuck = volume.ready.is_none() || (standby.proven.is_some() && has_primary_served);
        if is_stuck && self.has_waited(STUCK_STANDBY_KEPT) {
            return Some(fault(format!("it has not caught up on {node} within {STUCK_STANDBY_KEPT}")));
        }
        None
    }

    /// Lets commits wait for the standby, or stop waiting, by what the primary has answered.
    fn follow_link(&self, standby: Standby) -> Option<Next> {
        let link = self.primary_answer()?.link;
        match (standby.phase, link) {
            (StandbyPhase::Following, Link::CaughtUp) => {
                Some(Next::new(PairAction::Join, "it has caught up"))
            }
            (StandbyPhase::Following, _) => None,
            (_, Link::Silent) => Some(Next::demote(fault("it has stopped confirming them"))),
            (_, Link::Overridden) => {
                Some(Next::demote(fault("a superuser has changed synchronous_standby_names")))
            }
            (StandbyPhase::Joining, Link::Proven) => {
                Some(Next::new(PairAction::Prove, "it has every commit"))
            }
            (StandbyPhase::Eligible, _) if self.state.is_proof_doubted(standby) => {
                Some(Next::new(PairAction::Join, "the log was restored, so it has to be proven again"))
            }
            _ => None,
        }
    }

    /// Why the database should change hosts with its standby now, apart from deploys.
    fn reason_to_switch_over(&self, standby_node: NodeId) -> Option<&'static str> {
        let why = match self.state.move_with(self.id, self.primary) {
            Some((record, _)) if record.volumes.len() == 1 && record.to == standby_node => {
                "a move takes it to the node of its standby"
            }
            Some(_) => return None,
            None if self.state.nodes.get(&self.primary.node)?.state == NodeState::Draining => {
                "its node is being drained"
            }
            None => return None,
        };
        let is_possible = self.serving_instance().is_some() && self.failover_obstacle().is_none();
        if is_possible && self.can_switch_over() && self.may_retry(SWITCHOVER_RETRY) {
            Some(why)
        } else {
            None
        }
    }
}

impl Pass<'_, '_> {
    /// Takes each pair of the environment one step further.
    pub(super) fn reconcile_standbys(&mut self) {
        for pair in self.inventory.pairs() {
            let next = match pair.primary.standby() {
                Some(standby) => self.next_step(pair, standby),
                None => self.add_standby(pair),
            };
            if let Some(Next { action, why }) = next {
                let command = PairCommand { primary: pair.id, step: pair.step(), action };
                self.push(Command::Volume(VolumeCommand::Pair(command)), self.inventory.env.changed, why);
            }
        }
    }

    fn add_standby(&mut self, pair: PairView<'_>) -> Option<Next> {
        let inventory = self.inventory;
        let Inventory { state, observed, now, .. } = *inventory;
        let is_due = pair.primary.pair.as_ref().is_none_or(|record| now >= record.next_standby_at());
        let is_settled = inventory.env.serving.is_some() && state.volumes.replacement(pair.id).is_none();
        if !is_due || !is_settled || pair.serving_instance().is_none() || !pair.is_primary_well() {
            return None;
        }

        let fleet = self.round.fleet.get_or_insert_with(|| Fleet::new(state, observed, now));
        let placer = self.round.placer.get_or_insert_with(|| VolumePlacer::new(observed));
        let node = inventory.standby_node(pair, fleet, placer).ok()?;
        Some(Next::new(
            PairAction::Add { node, rooms: Rooms::of(observed) },
            "the manifest declares a standby",
        ))
    }

    fn next_step(&self, pair: PairView<'_>, standby: Standby) -> Option<Next> {
        if standby.phase.attempt().is_some() {
            return pair.continue_attempt(standby.phase);
        }

        let is_dispensable = pair.is_standby_dispensable();
        let is_last_copy = !is_dispensable
            && standby.phase == StandbyPhase::Eligible
            && pair.state.can_keep_standby(pair.primary);
        if pair.mode.is_none() && !is_last_copy {
            return Some(Next::retire(planned("the database is to have none")));
        }

        let Some(volume) = pair.standby_volume().filter(|volume| volume.name == pair.primary.name) else {
            return Some(Next::retire(planned("its volume was deleted or renamed")));
        };
        if let Some(next) = pair.failover() {
            return Some(next);
        }

        if is_dispensable {
            if let Some(departure) = pair.defect(volume) {
                return Some(Next::retire(departure));
            }
            if let Some(departure) = pair.reason_to_replace(standby, volume)
                && self.inventory.why_no_standby_node(pair).is_none()
            {
                return Some(Next::retire(departure));
            }
        }
        self.maintain(pair, standby, volume)
    }

    /// Keeps the instance and the volume of a standby like those of its primary, and uses the standby for planned work.
    fn maintain(&self, pair: PairView<'_>, standby: Standby, volume: &Volume) -> Option<Next> {
        let inventory = self.inventory;
        let state = inventory.state;
        let switchover_deploy = inventory.switchover_deploy(pair);
        let deploy = switchover_deploy.or(inventory.env.serving)?;

        let Some((id, instance)) =
            volume.instances.first().and_then(|id| Some((*id, state.instances.get(id)?)))
        else {
            let placement = self.place_standby(pair, volume, deploy);
            if standby.phase == StandbyPhase::Following {
                return placement;
            }
            return placement.or_else(|| pair.follow_link(standby));
        };
        let stop = |why| {
            if instance.released { None } else { Some(Next::new(PairAction::Stop { instance: id }, why)) }
        };
        if !pair.is_wanted() && pair.primary.instances.is_empty() {
            return stop("its database is stopped");
        }
        if instance.state == InstanceState::Failed
            || (instance.state == InstanceState::Draining && !instance.released)
        {
            return stop("it can never run");
        }

        // The standby follows a deploy when that has ended, unless it is to take over with it.
        let is_primary_current =
            pair.serving_instance().is_some_and(|(_, primary)| !state.has_outdated_cap(primary));
        let may_restart =
            switchover_deploy.is_some() || (inventory.env.rolling.is_none() && is_primary_current);
        let is_outdated = !state.is_as_of(instance, deploy) || state.has_outdated_cap(instance);
        if is_outdated && may_restart && instance.is_live() && pair.is_primary_well() {
            if standby.phase != StandbyPhase::Following {
                return Some(Next::demote(planned("it restarts with the new settings of the database")));
            }
            // Commits must have stopped waiting for it first.
            pair.primary_answer()?;
            return stop("it is outdated");
        }

        if (instance.is_live() || standby.phase != StandbyPhase::Following)
            && let Some(next) = pair.follow_link(standby)
        {
            return Some(next);
        }
        if standby.phase == StandbyPhase::Eligible {
            if switchover_deploy.is_some() && instance.state == InstanceState::Ready {
                return Some(Next::begin(SWITCHOVER, "the standby has the new image and memory cap"));
            }
            if let Some(why) = pair.reason_to_switch_over(volume.node) {
                return Some(Next::begin(SWITCHOVER, why));
            }
        }
        self.grow_standby(pair, volume)
    }

    fn place_standby(&self, pair: PairView<'_>, volume: &Volume, deploy: DeployId) -> Option<Next> {
        let inventory = self.inventory;
        let state = inventory.state;
        let name = &pair.primary.name;
        let process = state.release_of(Some(deploy))?.manifest.processes.get(name)?;
        let has_room =
            state.nodes.get(&volume.node)?.free() >= state.replica_memory(inventory.env_id, name, process);
        let is_usable = pair.is_heard(volume.node) && !state.is_disabled(volume.node);

        if pair.is_wanted() && has_room && is_usable && inventory.backoff_until().is_none() {
            return Some(Next::new(PairAction::Place { deploy }, "the standby has no instance"));
        }
        None
    }

    fn grow_standby(&self, pair: PairView<'_>, volume: &Volume) -> Option<Next> {
        if volume.size >= pair.primary.size || volume.report.condition != Condition::Ready {
            return None;
        }
        let rooms = Rooms::of(pair.observed);
        let more = ByteSize::from_bytes(pair.primary.size.bytes() - volume.size.bytes());
        rooms.fits(pair.state, volume.node, more).ok()?;
        Some(Next::new(PairAction::Grow { rooms }, "its primary has grown"))
    }
}
