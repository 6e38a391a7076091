//! Tasks in a round: what manifests declare, how machines end runs, and what operators do about them.

use super::{
    sim_hosts::SimHosts,
    workload::{name, pick},
};
use holdfast_domain::{Command, runs::RunCommand};
use holdfast_os::SimRandom;
use holdfast_types::{
    ByteSize, DurationMs,
    manifest::{Manifest, Process, Task, When},
    run::{Outcome, RunVolumes},
};

/// Adds a migration, a task that runs every minute, both or none.
pub(super) fn declare_tasks(manifest: &mut Manifest, random: &SimRandom) {
    if random.percent(70) {
        manifest.tasks.insert(name("migrate"), Task { when: Some(When::Deploy), ..random_task(random) });
    }
    if random.percent(70) {
        let schedule = Some("* * * * *".to_owned());
        let overlap = random.percent(20);
        manifest.tasks.insert(name("report"), Task { schedule, overlap, ..random_task(random) });
    }
}

fn random_task(random: &SimRandom) -> Task {
    Task {
        timeout: Some(DurationMs::from_secs(15)),
        retries: random.below(3) as u32,
        ..Task::new(Process::new(ByteSize::from_mib(128)))
    }
}

impl SimHosts {
    /// Confirms a run that is unknown, by a guess, or starts or stops one.
    pub(super) fn operate_task(&self) -> Option<(String, Command)> {
        let state = &self.control.state;
        let random = &self.random;
        let runs: Vec<_> = state.envs.keys().flat_map(|env| state.runs.of(*env)).collect();
        let unknown =
            pick(runs.iter().copied().filter(|(_, run)| run.outcome() == Some(Outcome::Unknown)), random);

        let command = match (unknown, random.below(4)) {
            (Some((run, _)), 0..3) => {
                RunCommand::Confirm { run, outcome: pick([Outcome::Failed, Outcome::Succeeded], random)? }
            }
            (_, 0) => {
                let (run, _) = pick(runs.into_iter().filter(|(_, run)| run.end.is_none()), random)?;
                RunCommand::Stop { run, why: "an operator stops it".to_owned() }
            }
            _ => {
                let env = *pick(state.envs.keys(), random)?;
                let what = pick(["migrate", "report", "web"], random)?;
                let command = if what == "web" { vec!["true".to_owned()] } else { Vec::new() };
                let volumes = Some(RunVolumes::Without);
                RunCommand::Start {
                    env,
                    name: name(what),
                    command,
                    skips_entrypoint: false,
                    timeout: None,
                    attached: None,
                    volumes,
                }
            }
        };
        Some((format!("{command:?}"), Command::Run(command)))
    }
}
