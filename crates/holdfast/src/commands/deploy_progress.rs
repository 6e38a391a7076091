//! The live progress of a deploy: a line for each process, and for each task from when it is next.
//!
//! The lines are made from the steps and waits of the deploy, and from what `status` and `ps` read. The outcome of the
//! command never depends on them.

use crate::context::EnvironmentName;
use holdfast_api::{
    Client, DeployRow, DeployStep, InstanceRow, InstanceState, ProcessStatus, RunState, routes,
};
use holdfast_types::{
    DurationMs, SecretKey,
    wait::{DeployWait, ProcessWait, TaskWait},
};
use std::{collections::BTreeMap, fmt};
use tokio::time::{Instant, timeout_at};

/// How long a refresh may take. After that the lines stay as they are.
const REFRESH_TIMEOUT: DurationMs = DurationMs::from_secs(3);
/// The states of a new instance that is not ready.
const STARTING: [InstanceState; 4] =
    [InstanceState::Allocated, InstanceState::Preparing, InstanceState::Booting, InstanceState::Failed];

/// How far a task or a process is in a deploy.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Activity {
    /// The task or process is not done, and does what the text says.
    Busy(String),
    Done,
}

impl fmt::Display for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Busy(text) => text,
            Self::Done => "done",
        })
    }
}

/// What was last read of an environment.
#[derive(Debug, Default)]
pub struct Table {
    /// The release that `processes` are compared with. It is the previous one while a deploy waits for secrets.
    release: Option<u64>,
    processes: Vec<ProcessStatus>,
    instances: Vec<InstanceRow>,
}

impl Table {
    /// Reads the environment again. Best effort.
    pub async fn refresh(&mut self, client: &Client, env: &EnvironmentName, deadline: Instant) {
        let names = env.names();
        let read =
            async { tokio::join!(client.read(routes::ENV, &names), client.rows(routes::INSTANCES, &names)) };
        let deadline = deadline.min(Instant::now() + REFRESH_TIMEOUT.into());
        if let Ok((Ok(status), Ok(instances))) = timeout_at(deadline, read).await {
            let release = status.release.map(|release| release.number);
            *self = Self { release, processes: status.processes, instances };
        }
    }

    /// The lines while a deploy runs. Those that are done come last, because a low window cuts the end off.
    pub fn lines(&self, deploy: &DeployRow, waited: &str) -> Vec<String> {
        let mut states = self.states(deploy);
        states.sort_by_key(|(_, state)| *state == Activity::Done);

        // The heading gives the reason only if no other line shows what the deploy waits for.
        let mut first_line = heading(deploy, waited);
        let is_all_done = states.iter().all(|(_, state)| *state == Activity::Done);
        if is_all_done && let Some(reason) = &deploy.reason {
            first_line.push_str(&format!(": {reason}"));
        }

        let mut lines = vec![first_line];
        lines.extend(aligned(&states));
        lines
    }

    /// Returns the name and the current activity of each task of `deploy`, followed by those of each process.
    fn states<'a>(&'a self, deploy: &'a DeployRow) -> Vec<(&'a str, Activity)> {
        // The steps are in order, so a later attempt of a task overwrites an earlier one in the map.
        let mut tasks = BTreeMap::new();
        for step in &deploy.steps {
            let DeployStep::Task { task, state, .. } = step else { continue };
            let activity = match state {
                RunState::Succeeded => Activity::Done,
                RunState::Starting => {
                    let detail =
                        self.newest_instance_detail(task.as_str(), deploy, &[InstanceState::Starting]);
                    Activity::Busy(detail.unwrap_or_else(|| state.to_string()))
                }
                _ => Activity::Busy(state.to_string()),
            };
            tasks.insert(task.as_str(), activity);
        }

        // A task that cannot start yet shows what it is waiting for.
        for deploy_wait in &deploy.waits {
            let DeployWait::Task { task, wait: task_wait } = deploy_wait else { continue };
            let text = match task_wait {
                TaskWait::Dependency { on } => format!("waiting for {on}"),
                TaskWait::Blocked { detail, .. } => format!("waiting: {detail}"),
                _ => continue,
            };
            tasks.insert(task.as_str(), Activity::Busy(text));
        }

        let mut states: Vec<_> = tasks.into_iter().collect();

        // Show the processes only if their status was read for the release that is being deployed.
        if self.release == Some(deploy.release) {
            for process in &self.processes {
                states.push((process.process.as_str(), self.process_activity(process, deploy)));
            }
        }
        states
    }

    fn process_activity(&self, process: &ProcessStatus, deploy: &DeployRow) -> Activity {
        let ProcessStatus { process: name, desired, current, placed, why, waits, .. } = process;
        let activity = if current < desired {
            let activity = self
                .newest_instance_detail(name.as_str(), deploy, &STARTING)
                .or_else(|| process_waits(waits));
            Some(activity.unwrap_or_else(|| "waiting".to_owned()))
        } else if placed > current {
            Some(format!("{} old to stop", placed - current))
        } else {
            None
        };

        match activity {
            Some(activity) if *current == 0 => Activity::Busy(activity),
            Some(activity) => Activity::Busy(format!("{current}/{desired} ready, {activity}")),
            // The process's instances are not stable yet.
            None if why.is_some() => Activity::Busy(format!("{current}/{desired} ready")),
            None => Activity::Done,
        }
    }

    /// What the newest instance of a process or task in one of these states does.
    fn newest_instance_detail(
        &self,
        name: &str,
        deploy: &DeployRow,
        states: &[InstanceState],
    ) -> Option<String> {
        let own =
            self.instances.iter().filter(|row| row.process.as_str() == name && row.release == deploy.release);
        let newest = own.filter(|row| states.contains(&row.state)).max_by_key(|row| row.id)?;
        Some(match (newest.reason, &newest.detail, &newest.pull) {
            (Some(reason), Some(detail), _) => format!("{reason}: {detail}"),
            (Some(reason), None, _) => reason.to_string(),
            (None, _, Some(pull)) => format!("pulling {} of {} MB", pull.done_mb, pull.total_mb),
            (None, Some(detail), None) => format!("starting, {detail}"),
            (None, None, None) => newest.notes.last().map_or("starting", String::as_str).to_owned(),
        })
    }
}

/// The first line of the progress.
pub fn heading(deploy: &DeployRow, waited: &str) -> String {
    let DeployRow { release, failures, attempts, .. } = deploy;
    let failed =
        if *failures > 0 { format!(", {failures} of {attempts} attempts failed") } else { String::new() };
    format!("Deploying release {release} ({waited}{failed})")
}

/// The line that stays for a step, if the user needs one.
pub fn milestone(step: &DeployStep) -> Option<String> {
    match step {
        DeployStep::Task { task, state: RunState::Succeeded, .. } => Some(format!("task {task} succeeded")),
        DeployStep::HandedOver { .. } => Some(step.to_string()),
        DeployStep::WaitForRoom { .. } => {
            Some(format!("The deploy {step}. See how to make room with: holdfast doctor"))
        }
        DeployStep::SetSecrets { names } => {
            let names: Vec<&str> = names.iter().map(SecretKey::as_str).collect();
            Some(format!(
                "The deploy waits for secrets. Set them with: holdfast secrets set {}",
                names.join(" ")
            ))
        }
        _ => None,
    }
}

/// What a process waits for, without what its line shows anyway; none if nothing is left.
fn process_waits(waits: &[ProcessWait]) -> Option<String> {
    let texts = waits.iter().filter_map(|wait| match wait {
        ProcessWait::Task { task: other } | ProcessWait::Dependency { on: other } => {
            Some(format!("waiting for {other}"))
        }
        ProcessWait::Instance { .. }
        | ProcessWait::MoreInstances { .. }
        | ProcessWait::HandOver { .. }
        | ProcessWait::Predecessor { .. }
        | ProcessWait::SharedHost { .. }
        | ProcessWait::MissingLabels { .. }
        | ProcessWait::OldInstances { .. } => None,
        other => Some(other.to_string()),
    });
    Some(texts.collect::<Vec<_>>().join("; ")).filter(|text| !text.is_empty())
}

fn aligned(states: &[(&str, Activity)]) -> Vec<String> {
    let width = states.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
    states.iter().map(|(name, state)| format!("  {name:<width$}  {state}")).collect()
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use holdfast_api::{DeployState, ImagePull};
    use holdfast_types::{DeployId, InstanceId, Timestamp, plan::Reason};
    use serde_json::json;

    /// A deploy of release 2.
    pub fn deploy(state: DeployState, steps: Vec<DeployStep>, waits: Vec<DeployWait>) -> DeployRow {
        let row = json!({
            "id": DeployId::from_u128(1), "kind": "deploy", "release": 2, "state": state, "started": Timestamp::ZERO,
            "deadline": Timestamp::ZERO, "failures": 0, "attempts": 3, "steps": steps, "waits": waits,
            "reason": waits.first().map(ToString::to_string),
        });
        serde_json::from_value(row).expect("a deploy")
    }

    fn name(text: &str) -> holdfast_types::Name {
        text.parse().expect("a name")
    }

    fn process(name: &str, [current, desired, placed]: [u32; 3], waits: &[ProcessWait]) -> ProcessStatus {
        let row = json!({
            "process": name, "desired": desired, "placed": placed, "ready": current, "current": current,
            "starting": 0, "draining": 0, "failing": 0, "routed": 0, "waits": waits,
            "why": waits.first().map(ToString::to_string),
        });
        serde_json::from_value(row).expect("a process")
    }

    fn instance(name: &str, state: &str, pull: Option<ImagePull>) -> InstanceRow {
        let row = json!({
            "id": InstanceId::from_u128(1), "app": "shop", "env": "prod", "process": name, "release": 2,
            "node": "one", "state": state, "restarts": 0, "address": "::1", "since": Timestamp::ZERO, "pull": pull,
        });
        serde_json::from_value(row).expect("an instance")
    }

    #[test]
    fn process_line_says_what_it_does() {
        let rolling = deploy(DeployState::Rolling, Vec::new(), Vec::new());
        let held = [ProcessWait::Dependency { on: name("db") }, ProcessWait::OldInstances { count: 2 }];
        let migration = [ProcessWait::Task { task: name("migrate") }];
        let no_room = [ProcessWait::Room { detail: "no node has 2Gi free".into() }];
        let unstable =
            [ProcessWait::Instance { instance: InstanceId::from_u128(1), detail: "ready on one".into() }];
        let pulling = instance("web", "preparing", Some(ImagePull { done_mb: 12, total_mb: 80 }));
        let booting = instance("web", "booting", None);
        let crashed =
            InstanceRow { reason: Some(Reason::Exited), detail: Some("code 1".into()), ..booting.clone() };
        let earlier = InstanceRow { release: 1, ..crashed.clone() };
        for (counts, waits, instance, expected) in [
            ([0, 2, 2], &held[..], Some(earlier), "waiting for db"),
            ([0, 2, 0], &migration[..], None, "waiting for migrate"),
            ([0, 2, 0], &no_room[..], None, "no node has 2Gi free"),
            ([0, 2, 1], &[][..], Some(pulling), "pulling 12 of 80 MB"),
            ([0, 2, 1], &[][..], Some(crashed), "exited: code 1"),
            ([1, 2, 2], &unstable[..], Some(booting), "1/2 ready, starting"),
            ([1, 2, 3], &unstable[..], None, "1/2 ready, waiting"),
            ([2, 2, 3], &unstable[..], None, "2/2 ready, 1 old to stop"),
            ([2, 2, 2], &unstable[..], None, "2/2 ready"),
            ([2, 2, 2], &[][..], None, "done"),
        ] {
            let table = Table { instances: instance.into_iter().collect(), ..Table::default() };
            assert_eq!(
                table.process_activity(&process("web", counts, waits), &rolling).to_string(),
                expected
            );
        }
    }

    #[test]
    fn lines_show_tasks_and_put_unfinished_first() {
        let processes = vec![process("db", [1, 1, 1], &[]), process("web", [0, 1, 0], &[])];
        let instances = vec![instance("seed", "starting", Some(ImagePull { done_mb: 1, total_mb: 2 }))];
        let table = Table { release: Some(2), processes, instances };
        let step = |task, state| DeployStep::Task { task: name(task), run: InstanceId::from_u128(1), state };
        let steps = vec![
            step("migrate", RunState::Failed),
            step("migrate", RunState::Succeeded),
            step("seed", RunState::Starting),
        ];
        let next = DeployWait::Task { task: name("warm"), wait: TaskWait::Dependency { on: name("seed") } };
        let rolling = deploy(DeployState::Rolling, steps, vec![next]);
        let expected = [
            "Deploying release 2 (1.0s)",
            "  seed     pulling 1 of 2 MB",
            "  warm     waiting for seed",
            "  web      waiting",
            "  migrate  done",
            "  db       done",
        ];
        assert_eq!(table.lines(&rolling, "1.0s"), expected);
    }

    #[test]
    fn deploy_that_waits_for_secrets_says_so() {
        let table =
            Table { release: Some(1), processes: vec![process("web", [1, 1, 1], &[])], ..Table::default() };
        let names = vec!["A".parse().expect("a name")];
        let waiting =
            deploy(DeployState::Started, Vec::new(), vec![DeployWait::Secrets { names: names.clone() }]);
        assert_eq!(table.lines(&waiting, "1.0s"), ["Deploying release 2 (1.0s): it waits for the secrets A"]);
        let line = milestone(&DeployStep::SetSecrets { names }).expect("a line");
        assert!(line.ends_with("holdfast secrets set A"), "{line}");
    }
}
