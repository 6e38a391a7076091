//! Decisions about pairs. The planner proposes them by what agents report, and each is checked here against the newest state.

use super::{Attempt, Departure, PairAction, PairChange, PairCommand, PromotionKind, Standby, StandbyPhase};
use crate::{
    confirmation::Confirmed,
    decide::{Context, Decision, Rejection, conflict, missing},
    event::Event,
    feature_gates::Feature,
    state::{InstanceState, State},
    volumes::{
        Restored, Rooms, Volume, VolumeEvent,
        decide::{database_refusal, decision_for_env, find, may_create},
    },
};
use holdfast_types::{
    ByteSize, DeployId, Generation, InstanceId, NodeId, VolumeId,
    advice::Advice,
    database::Lsn,
    manifest::StandbyMode,
    volume::{Condition, Origin},
};

/// A primary with its standby.
#[derive(Clone, Copy)]
struct Both<'a> {
    state: &'a State,
    id: VolumeId,
    primary: &'a Volume,
    standby: Standby,
}

/// Decides a command about a pair.
pub(crate) fn decide(state: &State, command: &PairCommand, context: &Context) -> Result<Decision, Rejection> {
    state.require(Feature::V1_1)?;
    let id = command.primary;
    let primary = find(state, id)?;
    let pair = primary.pair.as_deref();
    if pair.map_or(Generation::ZERO, |pair| pair.step) != command.step {
        let what = format!("the standby of {} has changed its state", primary.short_name());
        return Err(Rejection::Moved { what });
    }

    let Some(standby) = pair.and_then(|pair| pair.standby) else {
        return match &command.action {
            PairAction::Add { node, rooms } => add(state, id, primary, (*node, rooms), context),
            _ => Err(missing(format!("a standby of {}", primary.short_name()))),
        };
    };

    let both = Both { state, id, primary, standby };
    match (&command.action, standby.phase) {
        (PairAction::Place { deploy }, _) => both.place(*deploy, context),
        (PairAction::Stop { instance }, _) => both.stop(*instance),
        (PairAction::Grow { rooms }, _) => both.grow(rooms),
        (PairAction::Join, StandbyPhase::Following | StandbyPhase::Eligible) => {
            Ok(both.change(PairChange::Joining))
        }
        (PairAction::Prove, StandbyPhase::Joining) => Ok(both.change(PairChange::Proven)),
        (PairAction::Demote(departure), StandbyPhase::Joining | StandbyPhase::Eligible) => {
            Ok(both.change(PairChange::Demoted(departure.clone())))
        }
        (PairAction::Retire(departure), phase) if phase.attempt().is_none() => Ok(both.retire(departure)),
        (PairAction::Begin { attempt, confirmed }, phase) if phase.attempt().is_none() => {
            both.begin(*attempt, confirmed.as_ref())
        }
        (PairAction::Seal, StandbyPhase::Yielding(_)) => Ok(both.change(PairChange::Yielded)),
        (PairAction::Promote { archived }, StandbyPhase::Sealing(_)) => both.promote(*archived),
        (PairAction::Abandon { why }, phase) if phase.attempt().is_some() => {
            Ok(both.change(PairChange::Abandoned { why: why.clone() }))
        }
        _ => Err(conflict(
            format!("the standby of {}", primary.short_name()),
            "in another phase",
            "take this step",
        )),
    }
}

fn add(
    state: &State,
    id: VolumeId,
    primary: &Volume,
    (node, rooms): (NodeId, &Rooms),
    context: &Context,
) -> Result<Decision, Rejection> {
    if state.standby_mode(primary).is_none() || node == primary.node {
        return Err(conflict(
            format!("volume {}", primary.short_name()),
            "without need",
            "get a standby there",
        ));
    }
    may_create(state, primary.env, primary.size)?;
    rooms.takes(state, node, primary.size)?;

    let standby = VolumeId::from_parts(context.now, context.random_bits(0));
    let new = Restored {
        env: primary.env,
        name: primary.name.clone(),
        replica: primary.replica,
        node,
        size: primary.size,
        origin: Origin::Standby { volume: id },
        as_of: None,
        source: None,
        replaces: None,
        database: primary.database.clone(),
    };
    let events = vec![
        VolumeEvent::StandbyCreated { volume: standby, restore: Box::new(new) },
        VolumeEvent::Pair { volume: id, change: PairChange::Added { standby } },
    ];
    let summary = format!("making a standby of {} on {}", primary.short_name(), state.node_name(node));
    Ok(decision_for_env(state, primary.env, events, summary))
}

impl Both<'_> {
    fn change(self, change: PairChange) -> Decision {
        let event = VolumeEvent::Pair { volume: self.id, change };
        decision_for_env(self.state, self.primary.env, vec![event], "noted".to_owned())
    }

    fn place(self, deploy: DeployId, context: &Context) -> Result<Decision, Rejection> {
        let Self { state, primary, .. } = self;
        let volume = find(state, self.standby.volume)?;
        if !volume.is_standby() || !volume.instances.is_empty() || state.is_disabled(volume.node) {
            return Err(conflict("the standby", "deleted, disabled or placed", "get an instance"));
        }

        let release = state.deploys.get(&deploy).ok_or_else(|| missing(format!("deploy {deploy}")))?.release;
        let declared =
            state.releases.get(&release).and_then(|release| release.manifest.processes.get(&primary.name));
        let process = declared.filter(|process| process.database.is_some());
        let process = process.ok_or_else(|| missing(format!("database {}", primary.name)))?;

        let node = state.nodes.get(&volume.node).ok_or_else(|| missing(format!("node {}", volume.node)))?;
        let wanted = state.replica_memory(primary.env, &primary.name, process);
        if node.free() < wanted {
            return Err(Rejection::NoMemory { node: node.name.to_string(), free: node.free(), wanted });
        }

        let instance = InstanceId::from_parts(context.now, context.random_bits(0));
        let attached = VolumeEvent::Attached { volume: self.standby.volume, instance };
        let mut decision = decision_for_env(state, primary.env, vec![attached], "placed".to_owned());
        decision.events.push(Event::InstanceAllocated {
            instance,
            env: primary.env,
            process: primary.name.clone(),
            release,
            deploy,
            node: volume.node,
            address: node.address_of(instance),
        });
        Ok(decision)
    }

    fn stop(self, instance: InstanceId) -> Result<Decision, Rejection> {
        if !find(self.state, self.standby.volume)?.instances.contains(&instance) {
            return Err(missing(format!("instance {instance} of the standby")));
        }
        let mut decision = decision_for_env(self.state, self.primary.env, Vec::new(), "stopping".to_owned());
        decision.events = stop_events(self.state, &[instance]);
        Ok(decision)
    }

    fn grow(self, rooms: &Rooms) -> Result<Decision, Rejection> {
        let volume = find(self.state, self.standby.volume)?;
        let size = self.primary.size;
        rooms.fits(
            self.state,
            volume.node,
            ByteSize::from_bytes(size.bytes().saturating_sub(volume.size.bytes())),
        )?;
        let resized = VolumeEvent::Resized { volume: self.standby.volume, size };
        Ok(decision_for_env(
            self.state,
            self.primary.env,
            vec![resized],
            format!("the standby grows to {size}"),
        ))
    }

    fn retire(self, departure: &Departure) -> Decision {
        let mut decision = self.change(PairChange::Retired(departure.clone()));
        if let Some(volume) = self.state.volumes.get(self.standby.volume) {
            decision.events.extend(stop_events(self.state, &volume.instances));
        }
        decision
    }

    fn begin(self, attempt: Attempt, confirmed: Option<&Confirmed>) -> Result<Decision, Rejection> {
        let Self { state, primary, .. } = self;
        match confirmed {
            Some(confirmed) => confirmed.check()?,
            None if state.standby_mode(primary) == Some(StandbyMode::Automatic) => {}
            None => return Err(conflict("the standby", "manual", "be promoted without a user")),
        }
        self.check_promotion()?;
        if attempt.kind == PromotionKind::Switchover && state.is_paused(self.id, primary) {
            return Err(database_refusal(
                &primary.name,
                "is in the last round of its move",
                "try again afterwards",
            ));
        }

        let mut decision = self.change(PairChange::PromotionBegan { attempt, confirmed: confirmed.cloned() });
        let node = state.node_name(find(state, self.standby.volume)?.node);
        decision.done.summary = format!("promoting the standby of {} on {node}", primary.short_name());
        Ok(decision)
    }

    /// Changes the primary, and stops the former one without waiting for its clients. It can acknowledge nothing any more.
    fn promote(self, archived: Option<Lsn>) -> Result<Decision, Rejection> {
        self.check_promotion()?;
        let mut decision = self.change(PairChange::Promoted { archived });
        decision.events.extend(stop_events(self.state, &self.primary.instances));
        Ok(decision)
    }

    fn check_promotion(self) -> Result<(), Rejection> {
        match self.state.promotion_obstacle(self.primary) {
            Some(why) => Err(database_refusal(&self.primary.name, "cannot fail over safely", why)),
            None => Ok(()),
        }
    }
}

/// The events that tell instances to stop at once.
fn stop_events(state: &State, instances: &[InstanceId]) -> Vec<Event> {
    let mut events = Vec::new();
    for &instance in instances {
        let Some(record) = state.instances.get(&instance).filter(|record| !record.released) else { continue };
        if record.state != InstanceState::Draining {
            events.push(Event::InstanceDraining { instance });
        }
        events.push(Event::InstanceReleased { instance, forced: true });
    }
    events
}

impl State {
    /// Why the log cannot vouch that the standby of a primary has every acknowledged commit and can serve, as a clause.
    pub fn promotion_obstacle(&self, primary: &Volume) -> Option<String> {
        if let Some(why) = self.standby_data_obstacle(primary) {
            return Some(why);
        }
        let standby = self.volumes.get(primary.standby()?.volume)?;
        if standby.writer.is_none() {
            return Some(format!("its standby on {} is not running", self.node_name(standby.node)));
        }
        None
    }

    /// Whether the log vouches that the standby of a primary has every acknowledged commit, whether or not it runs.
    pub fn has_complete_standby(&self, primary: &Volume) -> bool {
        self.standby_data_obstacle(primary).is_none()
    }

    /// The command that lets the standby of a lost primary take over; `None` if it cannot. A database that is stopped
    /// has to be started first.
    pub fn takeover_advice(&self, primary: &Volume) -> Option<Advice> {
        let standby = self.volumes.get(primary.standby()?.volume)?;
        if !self.has_complete_standby(primary) || !self.is_reachable(standby.node) {
            return None;
        }
        if standby.writer.is_some() {
            return Some(Advice::Promote { database: primary.short_name() });
        }

        let is_stopped =
            self.wanted(self.envs.get(&primary.env)?).get(&primary.name).is_none_or(|count| *count == 0);
        if is_stopped { Some(Advice::Start { process: None }) } else { None }
    }

    fn standby_data_obstacle(&self, primary: &Volume) -> Option<String> {
        let pair = primary.pair.as_deref();
        let standby = pair.and_then(|pair| pair.standby);
        let volume =
            standby.and_then(|standby| self.volumes.get(standby.volume)).filter(|volume| volume.is_standby());
        let (Some(pair), Some(standby), Some(volume)) = (pair, standby, volume) else {
            return Some("it has no standby".to_owned());
        };
        if !self.can_keep_standby(primary) {
            return Some("its standby is being removed".to_owned());
        }

        let node = self.node_name(volume.node);
        if matches!(standby.phase, StandbyPhase::Following | StandbyPhase::Joining) {
            return Some(match (&pair.departure, standby.proven) {
                (Some(departure), Some(_)) => {
                    format!("its standby on {node} may lack commits, because {}", departure.why)
                }
                _ => format!("its standby on {node} is being copied, and has not caught up yet"),
            });
        }
        if self.is_proof_doubted(standby) {
            return Some(format!(
                "the log was restored, and the primary has not proven since that its standby on {node} has every commit"
            ));
        }

        if volume.report.condition != Condition::Ready {
            return Some(format!("the volume of its standby on {node} is damaged"));
        }
        if self.is_disabled(volume.node)
            || self.is_revoked(volume.node)
            || self.scheduler.is_lost(volume.node)
        {
            return Some(format!("{node}, which has its standby, is out of service"));
        }
        None
    }

    /// Whether the proof of a standby is from before the log was restored or recovered. The part of the log that was lost may
    /// have let the primary go on alone.
    pub(crate) fn is_proof_doubted(&self, standby: Standby) -> bool {
        standby.proven.is_some_and(|proven| proven < self.last_restore())
    }

    /// When the log was last restored or recovered; zero if it never was.
    pub(crate) fn last_restore(&self) -> Generation {
        self.adopted_since().max(self.volumes.recovered_at)
    }
}
