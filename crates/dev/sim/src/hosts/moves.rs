//! Moves in a round: what operators ask for, the link between two hosts, and the day for which old volumes are kept.

use super::{
    sim_hosts::SimHosts,
    volumes::LARGEST,
    workload::{name, pick},
};
use crate::machine::moves::{Answer, Request};
use holdfast_domain::{
    Command, NodeCommand,
    plan::{self, MoveWait},
    volumes::{
        Rooms, VolumeCommand,
        moves::{
            Abandonment, MOVE_SOURCE_KEPT, MoveCommand, MoveId, MoveOptions, MovePhase, MoveRequest,
            Selection,
        },
    },
};
use holdfast_types::{DurationMs, NodeId, volume_move::Receiving};

impl SimHosts {
    /// One command of an operator about moves.
    pub(super) fn operate_moves(&mut self) {
        match self.random.below(10) {
            0..5 => self.move_any(),
            5 => self.drain_with_data(),
            6 => self.cancel_any(),
            _ => self.allow_pauses(),
        }
    }

    /// Asks to move a random volume, a process or an environment to a random node.
    fn move_any(&mut self) {
        let state = &self.control.state;
        let random = &self.random;
        let current = state.volumes.all.iter().filter(|(_, volume)| volume.is_current());
        let Some((id, volume)) = pick(current, random) else { return };
        let others = state.nodes.keys().filter(|node| **node != volume.node);
        let Some(&to) = pick(others, random) else { return };

        let selection = match random.below(4) {
            0 => Selection::Volume(*id),
            1 => Selection::Process(name("db")),
            _ => Selection::Environment,
        };
        let mut options = MoveOptions::default();
        if random.percent(25) {
            options.deadline = DurationMs::from_secs(5 + random.below(30));
        }
        let request = MoveRequest { env: volume.env, selection, from: None, to, options, is_of_drain: false };
        self.request_move(request);
    }

    /// Drains a random node that has a volume, and moves each environment to the target that the drain proposes.
    fn drain_with_data(&mut self) {
        let Self { control, random, .. } = self;
        let current = control.state.volumes.all.values().filter(|volume| volume.is_current());
        let Some(node) = pick(current.map(|volume| volume.node), random) else { return };
        let proposals = plan::plan_drain(&control.state, &control.observed, node, None, control.now);

        let what = format!("drain {} --move-data", control.state.nodes[&node].name);
        if !self.ask(&what, &Command::Node(NodeCommand::Drain { node })) {
            return;
        }
        for proposal in proposals {
            if let Ok((request, _)) = proposal.plan {
                self.request_move(request);
            }
        }
    }

    fn request_move(&mut self, request: MoveRequest) {
        let state = &self.control.state;
        let what =
            format!("move {:?} of {} to {}", request.selection, request.env, state.nodes[&request.to].name);
        if let Err(rejection) = plan::plan_move(state, &self.control.observed, &request) {
            return self.control.log(format_args!("operator, refused: {what}: {rejection}"));
        }
        let rooms = Rooms::of(&self.control.observed);
        self.ask_of_move(&what, MoveCommand::Request { request, rooms });
    }

    fn ask_of_move(&mut self, what: &str, command: MoveCommand) {
        self.ask(what, &Command::Volume(VolumeCommand::Move(command)));
    }

    /// Cancels a random move that has not ended, which may be too late.
    fn cancel_any(&mut self) {
        let open = self.control.state.volumes.moves.iter().filter(|(_, record)| !record.phase.has_ended());
        if let Some((&id, _)) = pick(open, &self.random) {
            self.cancel(id);
        }
    }

    fn cancel(&mut self, id: MoveId) {
        self.ask_of_move(
            &format!("cancel the move {id}"),
            MoveCommand::Abandon { id, why: Abandonment::Cancelled },
        );
    }

    /// Accepts the pause of each move that waits for consent.
    fn allow_pauses(&mut self) {
        for id in self.control.state.volumes.moves.clone().keys().copied() {
            if let Some(MoveWait::Consent(max_pause)) = self.move_wait(id) {
                let what = format!("allow the move {id} a pause of {max_pause}");
                self.ask_of_move(&what, MoveCommand::AllowPause { id, max_pause });
            }
        }
    }

    pub(super) fn move_wait(&self, id: MoveId) -> Option<MoveWait> {
        plan::move_wait(&self.control.state, &self.control.observed, id, self.control.now)
    }

    /// Acts as an operator who does not wait a day for the deadline of a move: accepts its pause, or cancels it if one of
    /// its hosts is `dead` or its target is full. Every other move has to end by itself.
    pub(super) fn end_moves_if_needed(&mut self, dead: Option<NodeId>) {
        if !self.control.has_leader() {
            return;
        }
        self.allow_pauses();

        for (id, record) in self.control.state.volumes.moves.clone() {
            // A move that has stopped an app must not need an operator.
            let stops_app = record.pause.as_ref().is_some_and(|pause| !pause.processes.is_empty());
            if stops_app || !record.phase.is_undecided() {
                continue;
            }

            let has_dead_host = [Some(record.from), Some(record.to)].contains(&dead);
            let is_target_full = self.control.state.nodes[&record.to].free() < LARGEST;
            if has_dead_host || (is_target_full && matches!(self.move_wait(id), Some(MoveWait::Work(_)))) {
                self.cancel(id);
            }
        }
    }

    /// Sometimes disturbs a move that has stopped its app. Random faults alone would seldom hit those few seconds.
    pub(super) fn disturb_pause(&mut self) {
        let moves = self.control.state.volumes.moves.iter();
        let paused =
            moves.filter(|(_, record)| matches!(record.phase, MovePhase::Paused | MovePhase::Starting));
        let Some((&id, record)) = pick(paused, &self.random) else { return };

        let node = if self.random.percent(50) { record.from } else { record.to };
        let index = self.machines.iter().position(|machine| machine.id == node).expect("none is removed");
        match self.random.below(100) {
            0..3 => self.inject_fault(index),
            3 if self.control.has_leader() => self.cancel(id),
            _ => {}
        }
    }

    /// Lets a machine fetch rounds from the sources that its stored plan names.
    pub(super) fn fetch_rounds(&mut self, index: usize) {
        let peer = self.control.state.nodes[&self.machines[index].id].prefix;
        for (to, receiving) in self.machines[index].incomplete_copies() {
            let request = Request { from: receiving.from, to, peer };
            let answer = match self.connect(index, receiving) {
                Some(source) => self.machines[source].send_round(request),
                None => Answer::Interrupted,
            };
            self.machines[index].receive_round(request, answer, &self.random);
        }
    }

    /// The index of the source of a move, if the machine `target` can reach it.
    fn connect(&self, target: usize, receiving: Receiving) -> Option<usize> {
        let nodes = &self.control.state.nodes;
        let source = self.machines.iter().position(|machine| nodes[&machine.id].prefix == receiving.peer)?;
        for index in [source, target] {
            let machine = &self.machines[index];
            if !machine.is_on(self.control.now) || self.control.now < machine.overlay_cut_until {
                return None;
            }
        }
        Some(source)
    }

    /// Skips the time for which the old volumes of moves are kept. A new leader follows, so no lease seems to have expired.
    pub(super) fn skip_keep_time(&mut self) {
        self.control.now = self.control.now.plus(MOVE_SOURCE_KEPT);
        self.control.change_leader(self.control.now);
        self.control.log("old volumes have been kept for long enough");
    }
}
