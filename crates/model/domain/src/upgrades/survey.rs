//! Which host runs which version, by the reports that the leader has, and what follows from that.

use super::state::{Host, Plan, Process};
use crate::state::State;
use holdfast_types::{
    NodeId,
    upgrade::{AttemptState, Installation, Installer, ProgramVersion},
};
use std::collections::BTreeMap;

/// What the leader knows besides the log.
#[derive(Clone, Debug)]
pub struct Survey {
    /// The identity of the log.
    pub cluster: String,
    /// The names of all servers.
    pub servers: BTreeMap<NodeId, String>,
    pub leader: NodeId,
    /// Whether a person has to move the lead before the leader's host can restart, as with `--failover operator`.
    pub needs_handover: bool,
    /// The recent reports. A process without one is silent.
    pub reports: BTreeMap<Process, Installation>,
}

/// Why an upgrade cannot start or be finalised. A text is the name of a host.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("the upgrade to {0} is still running")]
    Running(ProgramVersion),
    #[error("{0} is still installing a version")]
    Installing(String),
    #[error("{0} does not answer, so its version is unknown")]
    Silent(String),
    #[error(
        "{0} cannot upgrade itself, because Holdfast does not run there as a service of its Debian package"
    )]
    NoInstaller(String),
    #[error("{0} has no key in /etc/holdfast/release-keys, so it cannot check the signature of a release")]
    NoKey(String),
    #[error("there is no way back to {to}: {oldest} is final, and its data may be in a newer format")]
    TooOld { to: ProgramVersion, oldest: ProgramVersion },
    #[error("every host that answers runs {0} already")]
    UpToDate(ProgramVersion),
    #[error("the hosts run different versions, from {oldest} to {newest}")]
    Mixed { oldest: ProgramVersion, newest: ProgramVersion },
}

impl Host {
    /// A node that is merely silent may not have found a new leader yet.
    fn is_offline(&self, state: &State) -> bool {
        self.processes
            .iter()
            .all(|process| matches!(process, Process::Node(id, _) if !state.is_reachable(*id)))
    }

    fn has_server(&self) -> bool {
        self.processes.iter().any(|process| matches!(process, Process::Server(_)))
    }
}

impl Survey {
    /// The hosts in the order of an upgrade: those without a server first, and the leader's last. A node that is both
    /// disabled and silent is left out.
    pub fn hosts(&self, state: &State) -> Vec<Host> {
        let nodes = state.nodes.iter().map(|(id, node)| {
            let processes: Vec<Process> = node.roles.iter().map(|role| Process::Node(*id, *role)).collect();
            (*id, node.name.to_string(), processes)
        });
        let nodes =
            nodes.filter(|(id, _, processes)| !state.is_disabled(*id) || self.version(processes).is_some());
        let servers = self.servers.iter().map(|(id, name)| (*id, name.clone(), vec![Process::Server(*id)]));
        let mut by_machine = BTreeMap::new();
        for (_, name, processes) in nodes.chain(servers) {
            // Without an installer's word, only the name shows that a server and a node share a machine.
            let machine = self
                .installers(&processes)
                .next()
                .map(|installer| installer.host.clone())
                .ok_or(name.clone());
            let host =
                by_machine.entry(machine).or_insert(Host { name, version: None, processes: Vec::new() });
            host.processes.extend(processes);
            host.version = self.version(&host.processes);
        }
        let mut hosts: Vec<Host> = by_machine.into_values().collect();
        hosts.sort_by_key(|host| (self.leads(host), host.has_server(), host.name.clone()));
        hosts
    }

    /// Whether the leader runs on a host.
    pub fn leads(&self, host: &Host) -> bool {
        host.processes.contains(&Process::Server(self.leader))
    }

    /// The oldest version that the cluster can go back to: the finalised one, or the one that it was set up with.
    pub fn oldest(&self, state: &State) -> Option<ProgramVersion> {
        let servers: Vec<Process> = self.servers.keys().copied().map(Process::Server).collect();
        self.installers(&servers).map(|installer| installer.oldest).max().max(state.upgrades.finalised)
    }

    /// Plans an upgrade, or a way back, for the hosts that run another version. Offline nodes are left out.
    ///
    /// # Errors
    /// The first thing that is in the way.
    pub fn plan(&self, state: &State, to: ProgramVersion, release_url: String) -> Result<Plan, Obstacle> {
        let mut hosts = self.idle_hosts(state)?;
        if let Some(silent) = hosts.iter().find(|host| host.version.is_none() && !host.is_offline(state)) {
            return Err(Obstacle::Silent(silent.name.clone()));
        }
        hosts.retain(|host| {
            host.processes.iter().any(|process| self.reports.get(process).is_some_and(|it| it.version != to))
        });
        for host in &hosts {
            let installer = self.installers(&host.processes).next();
            let installer = installer.ok_or_else(|| Obstacle::NoInstaller(host.name.clone()))?;
            let oldest = state.upgrades.finalised.map_or(installer.oldest, |it| it.max(installer.oldest));
            if to < oldest {
                return Err(Obstacle::TooOld { to, oldest });
            }
            if !installer.has_key {
                return Err(Obstacle::NoKey(host.name.clone()));
            }
        }
        if hosts.is_empty() {
            return Err(Obstacle::UpToDate(to));
        }
        Ok(Plan { cluster: self.cluster.clone(), to, release_url, hosts })
    }

    /// The version that every process of every host runs, which can be finalised.
    ///
    /// # Errors
    /// There is no such version, or it is about to change.
    pub fn common_version(&self, state: &State) -> Result<ProgramVersion, Obstacle> {
        let mut versions = Vec::new();
        for host in self.idle_hosts(state)? {
            for process in &host.processes {
                let report = self.reports.get(process).ok_or_else(|| Obstacle::Silent(host.name.clone()))?;
                versions.push(report.version);
            }
        }
        versions.sort();
        match versions[..] {
            [] => Err(Obstacle::Silent("the leader".to_owned())),
            [oldest, .., newest] if oldest != newest => Err(Obstacle::Mixed { oldest, newest }),
            [version, ..] => Ok(version),
        }
    }

    /// The hosts, if no installer is at work.
    fn idle_hosts(&self, state: &State) -> Result<Vec<Host>, Obstacle> {
        if let Some(upgrade) = state.upgrades.running() {
            return Err(Obstacle::Running(upgrade.plan.to));
        }
        let hosts = self.hosts(state);
        match hosts.iter().find(|host| self.is_installing(host)) {
            Some(host) => Err(Obstacle::Installing(host.name.clone())),
            None => Ok(hosts),
        }
    }

    /// Whether a process of a host reports that its installer is at work.
    pub fn is_installing(&self, host: &Host) -> bool {
        let mut attempts = self.installers(&host.processes).flat_map(|installer| &installer.attempt);
        attempts.any(|attempt| attempt.state == AttemptState::Running)
    }

    /// Whether every process of a host reports this version.
    pub(super) fn runs(&self, host: &Host, version: ProgramVersion) -> bool {
        host.processes.iter().all(|process| self.reports.get(process).is_some_and(|it| it.version == version))
    }

    /// The oldest version of these processes; none if all are silent.
    pub(super) fn version(&self, processes: &[Process]) -> Option<ProgramVersion> {
        processes.iter().filter_map(|process| self.reports.get(process)).map(|report| report.version).min()
    }

    pub(super) fn installers(&self, processes: &[Process]) -> impl Iterator<Item = &Installer> {
        processes.iter().filter_map(|process| self.reports.get(process)?.installer.as_ref())
    }
}
