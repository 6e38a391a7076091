//! Tasks in a round: what manifests declare, how machines end runs, and what operators do about them.

use super::{
    machine::{Machine, Stage},
    sim_hosts::SimHosts,
    workload::{name, pick},
};
use holdfast_domain::{Command, runs::RunCommand};
use holdfast_rt::SimRandom;
use holdfast_types::{
    ByteSize, DurationMs, InstanceId, Timestamp,
    manifest::{Manifest, Process, Task, When},
    plan::{Change, Desired},
    run::{Outcome, RunEnd},
};

/// Adds a migration, a task that runs every minute, both or none.
pub(super) fn declare_tasks(manifest: &mut Manifest, random: &SimRandom) {
    let task = || Task {
        timeout: Some(DurationMs::from_secs(15)),
        retries: random.below(3) as u32,
        ..Task::new(Process::new(ByteSize::from_mib(128)))
    };
    if random.percent(70) {
        manifest.tasks.insert(name("migrate"), Task { when: Some(When::Deploy), ..task() });
    }
    if random.percent(70) {
        let schedule = Some("* * * * *".to_owned());
        let overlap = random.percent(20);
        manifest.tasks.insert(name("report"), Task { schedule, overlap, ..task() });
    }
}

impl Machine {
    /// Ends the runs that are over, were cut off by a loss of power, or must not start any more.
    pub(super) fn end_runs(&mut self, now: Timestamp, random: &SimRandom) {
        let planned = |id: &InstanceId| self.plan.as_ref().and_then(|plan| plan.instances.get(id));
        let ended = |outcome| (outcome, Change::Ended(RunEnd::new(outcome, "")));
        let mut ends = Vec::new();
        for (id, _) in self.runs.iter().filter(|(_, outcome)| outcome.is_none()) {
            let is_wanted = planned(id).is_some_and(|wanted| wanted.desired == Desired::Running);
            let outcome = match self.processes.get(id).map(|process| process.stage) {
                None => Outcome::Unknown,
                Some(Stage::Running { until }) if now >= until => {
                    if random.percent(80) {
                        Outcome::Succeeded
                    } else {
                        Outcome::Failed
                    }
                }
                Some(_) if !is_wanted && random.percent(30) => Outcome::Failed,
                Some(_) => continue,
            };
            ends.push((*id, ended(outcome)));
        }
        for (id, wanted) in self.plan.iter().flat_map(|plan| &plan.instances) {
            if wanted.spec.run.is_some_and(|run| !run.may_start) && !self.runs.contains_key(id) {
                ends.push((*id, (Outcome::Failed, Change::Stopped)));
            }
        }
        for (id, (outcome, change)) in ends {
            self.processes.remove(&id);
            self.runs.insert(id, Some(outcome));
            self.report(id, change, now);
        }
    }
}

impl SimHosts {
    /// Confirms a run that is unknown, by a guess, or starts or stops one.
    pub(super) fn operate_task(&self) -> Option<(String, Command)> {
        let state = &self.control.state;
        let random = &self.random;
        let runs = || state.envs.keys().flat_map(|env| state.runs.of(*env));
        let unknown = pick(runs().filter(|(_, run)| run.outcome() == Some(Outcome::Unknown)), random);
        let command = match (unknown, random.below(4)) {
            (Some((run, _)), 0..3) => {
                RunCommand::Confirm { run, outcome: pick([Outcome::Failed, Outcome::Succeeded], random)? }
            }
            (_, 0) => {
                let (run, _) = pick(runs().filter(|(_, run)| run.end.is_none()), random)?;
                RunCommand::Stop { run, why: "an operator stops it".to_owned() }
            }
            _ => {
                let env = *pick(state.envs.keys(), random)?;
                let what = pick(["migrate", "report", "web"], random)?;
                let command = Vec::from_iter((what == "web").then(|| "true".to_owned()));
                RunCommand::Start { env, name: name(what), command, timeout: None, attached: None }
            }
        };
        Some((format!("{command:?}"), Command::Run(command)))
    }
}
