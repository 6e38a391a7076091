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
        let table = if self.processes.contains_key(name) { "processes" } else { "tasks" };
        let path = format!("{table}.{name}.depends_on");
        let is_deployed = |other: &Name| {
            self.processes.contains_key(other)
                || self.tasks.get(other).is_some_and(|task| task.when == Some(When::Deploy))
        };
        for other in self.workload(name).into_iter().flat_map(|workload| &workload.depends_on) {
            let problem = if other == name {
                format!("{name} cannot depend on itself")
            } else if is_deployed(other) {
                continue;
            } else if self.tasks.contains_key(other) {
                format!("task {other} does not run in deploys; remove it here, or give it when = \"deploy\"")
            } else {
                let known = self.workloads().map(|(it, _)| it).filter(|it| *it != name && is_deployed(it));
                let known = known.map(Name::as_str).collect::<Vec<_>>().join(", ");
                format!("no process {other:?}; available: {}", if known.is_empty() { "none" } else { &known })
            };
            return invalid(path, problem);
        }
        let stray =
            self.workload(name).and_then(|it| it.needs_only_started.difference(&it.depends_on).next());
        if let Some(stray) = stray {
            let problem = format!("{stray} is not in depends_on; add it there, or remove it here");
            return invalid(format!("{table}.{name}.needs_only_started"), problem);
        }
        let mut cycle = vec![name];
        // A cycle is reported once, at the first of its names.
        if self.find_cycle(&mut cycle, &mut BTreeSet::new()) && cycle.iter().all(|other| *other >= name) {
            let names = cycle.iter().map(|it| it.as_str()).collect::<Vec<_>>().join(" -> ");
            return invalid(path, format!("dependency cycle: {names} -> {name}; remove one of these"));
        }
        Ok(())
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
