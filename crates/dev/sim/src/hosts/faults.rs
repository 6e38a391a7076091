//! Injects and repairs faults of hosts and leaders.

use super::sim_hosts::SimHosts;
use crate::machine::random_time_within;
use holdfast_domain::{Command, NodeCommand};
use holdfast_types::{ByteSize, Timestamp, plan::NodeRole};

const YEAR_MS: u64 = 365 * 24 * 3_600_000;

impl SimHosts {
    /// Injects one random fault, and adds it to the timeline. If it is a fault of one machine, `index` names that.
    pub(super) fn inject_fault(&mut self, index: usize) {
        let now = self.control.now;
        let name = self.machines[index].name.clone();

        // A fault is shorter than a lease, about as long, or long enough for everything to be replaced.
        let max_seconds = [8, 30, 90][self.random.below(3) as usize];
        let until = random_time_within(now, max_seconds, &self.random);
        let span = until.since(now);

        let description = match self.random.below(20) {
            0..6 => {
                self.control.tally.power_losses += 1;
                self.machines[index].lose_power(until);
                format!("{name} has no power for {span}")
            }
            6 => {
                self.control.tally.power_losses_of_all += 1;
                for machine in &mut self.machines {
                    machine.lose_power(random_time_within(now, 20, &self.random));
                }
                self.change_leader(random_time_within(now, 30, &self.random));
                "all machines lose power".to_owned()
            }
            7..9 if self.has_moves => {
                self.control.tally.overlay_cuts += 1;
                self.machines[index].overlay_cut_until = until;
                format!("{name} reaches no other host for {span}")
            }
            7..12 => self.cut(index, until),
            12 => {
                self.control.tally.cuts_of_most += 1;
                let others = self.machines.iter_mut().filter(|machine| machine.name != name);
                for link in others.flat_map(|machine| machine.links.values_mut()) {
                    link.cut_until = random_time_within(until, 3, &self.random);
                }
                format!("all but {name} are cut off for {span}")
            }
            13 | 14 => {
                self.control.tally.wrong_clocks += 1;
                // The clock is wrong by up to a year in either direction.
                let ahead = self.random.below(2 * YEAR_MS).cast_signed() - YEAR_MS.cast_signed();
                self.machines[index].clock_ahead = ahead;
                format!("the clock of {name} is {ahead} ms ahead")
            }
            15..18 => {
                self.change_leader(random_time_within(now, 8, &self.random));
                "the leader is lost".to_owned()
            }
            _ => {
                let has_crashed = self.machines[index].crash(now, &self.random);
                if !has_crashed {
                    return;
                }
                self.control.tally.crashes += 1;
                format!("a process on {name} crashes")
            }
        };
        self.control.log(description);
    }

    /// Cuts one role or both from the control plane, in one direction or both.
    fn cut(&mut self, index: usize, until: Timestamp) -> String {
        self.control.tally.cuts += 1;
        let spared = [Some(NodeRole::Agent), Some(NodeRole::Edge), None, None][self.random.below(4) as usize];
        let machine = &mut self.machines[index];
        let is_one_way = self.random.percent(25);
        for (_, link) in machine.links.iter_mut().filter(|(role, _)| Some(**role) != spared) {
            if is_one_way {
                link.deaf_until = until;
            } else {
                link.cut_until = until;
            }
        }
        let how = if is_one_way { "hears nothing" } else { "is cut off" };
        format!("{} {how} for {}, except {spared:?}", machine.name, until.since(self.control.now))
    }

    fn change_leader(&mut self, at: Timestamp) {
        self.control.tally.leader_changes += 1;
        self.control.change_leader(at);
        self.pending.clear();
        // Each role reconnects to the new leader after a random delay.
        for link in self.machines.iter_mut().flat_map(|machine| machine.links.values_mut()) {
            link.cut_until = link.cut_until.max(random_time_within(at, 6, &self.random));
        }
    }

    /// Ends all faults and adds capacity for everything that is declared. In half of the rounds, one machine
    /// fails permanently instead; returns its index.
    pub(super) fn end_faults(&mut self) -> Option<usize> {
        self.control.log("everything is repaired");
        for machine in &mut self.machines {
            machine.off_until = Timestamp::ZERO;
            machine.overlay_cut_until = Timestamp::ZERO;
            machine.links.values_mut().for_each(|link| *link = Default::default());
            let activate = Command::Node(NodeCommand::Activate { node: machine.id });
            self.control.submit(&activate).expect("any node can be activated");
        }

        let dead = if self.random.percent(50) {
            Some(self.random.below(self.machines.len() as u64) as usize)
        } else {
            None
        };
        for _ in 0..2 {
            self.enrol(&[NodeRole::Agent], ByteSize::from_mib(16 << 10), "ssd");
        }

        let machine = &mut self.machines[dead?];
        machine.lose_power(Timestamp::from_ms(u64::MAX));
        self.control.tally.deaths += 1;
        self.control.log(format_args!("{} fails permanently", machine.name));
        dead
    }

    /// Confirms the loss of a dead machine if the cluster may be waiting for that: it has an edge, an
    /// instance with volumes, a run, or a process that is or may become unique. Everything else must be replaced
    /// automatically.
    pub(super) fn confirm_if_needed(&mut self, index: usize) {
        let machine = &self.machines[index];
        let control = &mut self.control;
        let is_needed = machine.roles.contains(&NodeRole::Edge)
            || control.state.instances_on(machine.id).any(|(id, found)| {
                found.process.as_str() == "db" || found.is_run || control.state.replica_of(id).is_some()
            });
        if is_needed && control.has_leader() && !control.nodes_confirmed_off.contains(&machine.id) {
            let command = control.confirm_lost(machine.id);
            if control.submit(&command).is_ok() {
                control.nodes_confirmed_off.insert(machine.id);
                control.log(format_args!("operator: confirm-lost {}", machine.name));
            }
        }
    }
}
