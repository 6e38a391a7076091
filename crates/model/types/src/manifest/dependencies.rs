//! `depends_on`: the order of processes and tasks in a deploy.

use super::{Manifest, ValidationError, When, check::invalid};
use crate::Name;
use std::collections::BTreeSet;

impl Manifest {
    /// The processes and tasks that one depends on, directly or through others; each after its own dependencies.
    pub fn dependencies(&self, name: &Name) -> Vec<&Name> {
        let mut order = Vec::new();
        self.visit(name, &mut BTreeSet::new(), &mut order);
        order
    }

    /// Whether one of the [`Self::dependencies`] of `name` has to be ready, and not only started.
    pub fn needs_ready(&self, name: &Name, dependency: &Name) -> bool {
        let waiting = self.dependencies(name).into_iter().filter_map(|other| self.workload(other));
        waiting.chain(self.workload(name)).any(|workload| {
            workload.depends_on.contains(dependency) && !workload.needs_only_started.contains(dependency)
        })
    }

    fn visit<'a>(&'a self, name: &Name, seen: &mut BTreeSet<&'a Name>, order: &mut Vec<&'a Name>) {
        for next in self.workload(name).into_iter().flat_map(|workload| &workload.depends_on) {
            if seen.insert(next) {
                self.visit(next, seen, order);
                order.push(next);
            }
        }
    }

    /// Checks the `depends_on` of one process or task.
    pub(super) fn check_dependencies(&self, name: &Name) -> Result<(), ValidationError> {
        let Some(workload) = self.workload(name) else { return Ok(()) };
        let workload_key = self.workload_path(name);
        let path = format!("{workload_key}.depends_on");

        for dependency in &workload.depends_on {
            if let Some(problem) = self.dependency_problem(name, dependency) {
                return invalid(path, problem);
            }
        }

        if let Some(stray) = workload.needs_only_started.difference(&workload.depends_on).next() {
            let problem = format!("{stray} is not in depends_on; add it there, or remove it here");
            return invalid(format!("{workload_key}.needs_only_started"), problem);
        }

        // A cycle is reported only once, for the name in it that sorts first.
        let mut cycle = vec![name];
        let has_cycle = self.find_cycle(&mut cycle, &mut BTreeSet::new());
        if has_cycle && cycle.iter().min() == Some(&name) {
            let names = cycle.into_iter().map(Name::as_str).collect::<Vec<_>>().join(" -> ");
            return invalid(path, format!("dependency cycle: {names} -> {name}; remove one of these"));
        }
        Ok(())
    }

    /// Says why `name` cannot depend on `other`, if it cannot.
    fn dependency_problem(&self, name: &Name, other: &Name) -> Option<String> {
        if other == name {
            return Some(format!("{name} cannot depend on itself"));
        }
        if self.runs_in_deploys(other) {
            return None;
        }
        if self.tasks.contains_key(other) {
            return Some(format!(
                "task {other} does not run in deploys; remove it here, or give it when = \"deploy\""
            ));
        }

        let candidates: Vec<&str> = self
            .workloads()
            .map(|(candidate, _)| candidate)
            .filter(|candidate| *candidate != name && self.runs_in_deploys(candidate))
            .map(Name::as_str)
            .collect();
        let available = if candidates.is_empty() { "none".to_owned() } else { candidates.join(", ") };
        Some(format!("no process {other:?}; available: {available}"))
    }

    /// Whether a name is that of a process, or of a task with `when = "deploy"`.
    fn runs_in_deploys(&self, name: &Name) -> bool {
        self.processes.contains_key(name)
            || self.tasks.get(name).is_some_and(|task| task.when == Some(When::Deploy))
    }

    /// Extends a path of dependencies until it leads back to its start, if it can.
    fn find_cycle<'a>(&'a self, path: &mut Vec<&'a Name>, seen: &mut BTreeSet<&'a Name>) -> bool {
        let last = path.last().and_then(|name| self.workload(name));
        for next in last.into_iter().flat_map(|workload| &workload.depends_on) {
            if next == path[0] {
                return true;
            }
            if seen.insert(next) {
                path.push(next);
                if self.find_cycle(path, seen) {
                    return true;
                }
                path.pop();
            }
        }
        false
    }
}
