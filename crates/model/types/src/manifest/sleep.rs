//! `sleep_after` and `keep_awake`: which processes stop while an environment gets no requests.

use super::{Manifest, Placement, RouteMode, check::Errors};
use crate::{
    DurationMs, Name,
    sleep::{WakeOrder, WhenIdle},
};
use std::collections::BTreeSet;

/// The shortest and the longest `sleep_after`.
const SLEEP_AFTER_MIN: DurationMs = DurationMs::from_secs(1);
const SLEEP_AFTER_MAX: DurationMs = DurationMs::from_secs(30 * 86_400);

impl Manifest {
    /// The processes that stop when the environment is idle.
    pub fn sleeping_processes(&self) -> BTreeSet<&Name> {
        // Other apps may call every process, and their connections pass no edge.
        if self.sleep_after.is_none() || !self.network.allow_from.is_empty() {
            return BTreeSet::new();
        }
        let mut sleeping: BTreeSet<&Name> = self.processes.keys().collect();
        for (name, process) in &self.processes {
            if process.keep_awake || self.has_udp_route(name) {
                sleeping.remove(name);
                for dependency in self.dependencies(name) {
                    sleeping.remove(dependency);
                }
            }
        }
        sleeping
    }

    fn has_udp_route(&self, process: &Name) -> bool {
        self.routes.iter().any(|route| route.leads_to(process) && route.mode() == RouteMode::Udp)
    }

    /// Whether at least one process stops when the environment is idle.
    pub fn sleeps(&self) -> bool {
        !self.sleeping_processes().is_empty()
    }

    /// What happens to the replicas of a process when the environment is idle.
    pub fn when_idle(&self, process: &Name) -> WhenIdle {
        match self.sleeping_processes() {
            sleeping if sleeping.is_empty() => WhenIdle::NothingSleeps,
            sleeping if sleeping.contains(process) => WhenIdle::Sleeps,
            _ => WhenIdle::StaysAwake,
        }
    }

    /// The processes that wake before this one.
    pub fn wake_order(&self, process: &Name) -> WakeOrder {
        let depends_on: BTreeSet<Name> = self.dependencies(process).into_iter().cloned().collect();
        let only_started = depends_on.iter().filter(|other| !self.needs_ready(process, other));
        WakeOrder { needs_only_started: only_started.cloned().collect(), depends_on }
    }

    /// The rules for the one host of all processes and tasks.
    pub fn common_placement(&self) -> Placement {
        let mut common = Placement::default();
        for (_, workload) in self.workloads() {
            common.require.extend(workload.placement.require.clone());
            common.prefer.extend(workload.placement.prefer.clone());
        }
        common
    }

    /// What a user who has set `sleep_after` may not expect.
    pub fn sleep_warnings(&self) -> Vec<String> {
        let sleeping = self.sleeping_processes();
        if self.sleep_after.is_some() && sleeping.is_empty() && !self.processes.is_empty() {
            let why = if self.network.allow_from.is_empty() {
                "every process has keep_awake or a UDP route, or is needed by such a process"
            } else {
                "other apps may call every process (network.allow_from), and their calls would not wake it"
            };
            return vec![format!("sleep_after has no effect, because {why}")];
        }

        let has_awake_process = sleeping.len() < self.processes.len();
        let callers =
            if has_awake_process { ", or name it in depends_on of the process that needs it" } else { "" };

        let mut warnings = Vec::new();
        for name in sleeping {
            let is_routed = self.routes.iter().any(|route| route.leads_to(name));
            let is_dependency = self.workloads().any(|(_, other)| other.depends_on.contains(name));
            if !is_routed && !is_dependency {
                warnings.push(format!(
                    "{name} stops while the app sleeps. If it must keep working, give it keep_awake = true{callers}"
                ));
            }
        }
        warnings
    }

    pub(super) fn check_sleep(&self, errors: &mut Errors) {
        if self.sleep_after.is_some_and(|after| !(SLEEP_AFTER_MIN..=SLEEP_AFTER_MAX).contains(&after)) {
            errors.add("sleep_after", format!("expected {SLEEP_AFTER_MIN} to {SLEEP_AFTER_MAX}, or false"));
        }
        if !self.sleeps() {
            return;
        }
        let common = self.common_placement();
        for (name, workload) in self.workloads() {
            let rules = &workload.placement;
            let table = if self.processes.contains_key(name) { "processes" } else { "tasks" };
            let conflicts = [
                ("one_per_host", rules.one_per_host),
                ("spare_host", rules.spare_host),
                ("require", !rules.allows(&common.require)),
            ];
            for (key, _) in conflicts.into_iter().filter(|(_, conflicts)| *conflicts) {
                let problem = "an environment that sleeps runs on one host, and this rule needs another; remove the \
                               rule, or set sleep_after = false";
                errors.add(format!("{table}.{name}.placement.{key}"), problem);
            }
        }
    }
}
