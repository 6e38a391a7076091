//! A server's part in upgrades. Every server passes the log's orders on to its own installer. The leader also collects the
//! reports of all hosts, records each step of an upgrade, and looks for new releases.

use super::Cluster;
use crate::releases;
use holdfast_api::{Failover, upgrades::InstallerLink};
use holdfast_domain::{
    Actor, Command, State,
    upgrades::{self, End, Next, Process, Step, Survey, Upgrade, UpgradeCommand},
};
use holdfast_log::wal;
use holdfast_os::RealDisk;
use holdfast_server_core::Core;
use holdfast_server_storage::backups::before_upgrade;
use holdfast_types::{
    limits,
    upgrade::{AttemptState, Installation, ProgramVersion},
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const TICK: Duration = Duration::from_secs(1);
/// A server whose state may be older than this gives its installer no orders, and does not count as ready.
const STATE_AGE_MAX: Duration = Duration::from_secs(5);
/// The pause after the log could not be marked with its format, as on a full disk.
const MARK_RETRY: Duration = Duration::from_secs(60);
const RELEASE_CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The pause after a look for new releases has failed.
const RELEASE_CHECK_RETRY: Duration = Duration::from_secs(3600);
/// The most characters of each text in a node's report.
const REPORT_TEXT_CHARS: usize = 1000;

/// Where a server finds releases of Holdfast.
#[derive(Clone, Debug)]
pub struct ReleaseSettings {
    /// See [`holdfast_api::upgrades::parse_release_url`].
    pub url: String,
    /// Whether the leader looks for a newer release once a day.
    pub checks_daily: bool,
}

/// What a server knows about versions, outside the log.
#[derive(Debug, Default)]
pub struct Versions {
    /// The link to the installer of this server's host.
    pub installer: InstallerLink,
    /// Set before the server runs, if releases are published anywhere.
    pub releases: OnceLock<ReleaseSettings>,
    newest: Mutex<Option<ProgramVersion>>,
    nodes: Mutex<BTreeMap<Process, (Instant, Installation)>>,
}

impl Versions {
    /// The newest release, when this server last looked.
    pub fn newest(&self) -> Option<ProgramVersion> {
        *self.newest.lock()
    }

    /// Keeps the report of an agent or an edge for as long as its lease is fresh.
    pub fn record(&self, process: Process, mut report: Installation) {
        if let Some(installer) = &mut report.installer {
            shorten(&mut installer.host);
            if let Some(attempt) = &mut installer.attempt {
                shorten(&mut attempt.order);
                if let AttemptState::Failed(why) = &mut attempt.state {
                    shorten(why);
                }
            }
        }
        self.nodes.lock().insert(process, (Instant::now(), report));
    }

    /// The oldest version that the agent or the edge of a node has recently reported.
    pub fn of_node(&self, node: holdfast_types::NodeId) -> Option<ProgramVersion> {
        let reports = self.nodes.lock();
        reports
            .iter()
            .filter(|(process, _)| matches!(process, Process::Node(id, _) if *id == node))
            .map(|(_, (_, report))| report.version)
            .min()
    }

    fn forget_silent_nodes(&self) {
        self.nodes.lock().retain(|_, (at, _)| at.elapsed() < Duration::from(limits::LEASE_SUSPECT));
    }

    async fn check_releases(&self) {
        let Some(settings) = self.releases.get().filter(|settings| settings.checks_daily) else {
            return std::future::pending().await;
        };
        loop {
            let pause = match releases::look_up(&settings.url, None).await {
                Ok(newest) => {
                    *self.newest.lock() = Some(newest);
                    RELEASE_CHECK_INTERVAL
                }
                Err(why) => {
                    tracing::info!(why = why.to_string(), "cannot look for a newer release of Holdfast");
                    RELEASE_CHECK_RETRY
                }
            };
            tokio::time::sleep(pause).await;
        }
    }
}

fn shorten(text: &mut String) {
    *text = text.chars().filter(|char| !char.is_control()).take(REPORT_TEXT_CHARS).collect();
}

impl Cluster {
    pub fn versions(&self) -> &Versions {
        &self.0.versions
    }

    /// Collects the installed versions of all servers and nodes.
    ///
    /// It must run on the leader, because the nodes report their versions only there.
    pub async fn survey(&self, state: &State) -> Survey {
        let member_reports = self.reports().await;

        let mut reports = BTreeMap::new();
        for (process, (_, report)) in self.versions().nodes.lock().iter() {
            let is_active_node = matches!(process, Process::Node(id, _) if !state.is_revoked(*id));
            if is_active_node {
                reports.insert(*process, report.clone());
            }
        }
        for (id, result) in member_reports {
            if let Ok(report) = result
                && let Some(installation) = report.installation
            {
                reports.insert(Process::Server(id), installation);
            }
        }

        let mut servers = BTreeMap::new();
        for (id, member) in self.log().status().members {
            let name = if member.name.is_empty() { "the server".to_owned() } else { member.name };
            servers.insert(id, name);
        }

        Survey {
            cluster: self.name().to_owned(),
            servers,
            leader: self.node_id(),
            needs_handover: self.settings().failover == Failover::Operator && self.has_other_voters(),
            reports,
        }
    }

    /// Plays this server's part in upgrades, until shutdown.
    pub async fn keep_upgrading(self, core: Core, shutdown: CancellationToken) {
        let leader_duties = || async {
            tokio::join!(self.lead_upgrades(&core), self.versions().check_releases());
        };
        let duties =
            async { tokio::join!(self.inform_installer(&core), core.while_leading(leader_duties, || {})) };
        tokio::join!(shutdown.run_until_cancelled(duties), self.mark_log_when_finalised(&core, &shutdown));
    }

    /// Raises the version of the log's directory with the format of its events. An older Holdfast then asks for the newer
    /// program. Without the mark it would take the first new event for damage, and advise a restore.
    async fn mark_log_when_finalised(&self, core: &Core, shutdown: &CancellationToken) {
        let mut marked = 0;
        loop {
            // An upgrade may have been finalised just before the shutdown.
            let is_last_look = shutdown.is_cancelled();
            let format = core.state().format;
            if format > marked {
                let dir = self.data_dir().join("log");
                match tokio::task::spawn_blocking(move || wal::raise_version(&RealDisk, &dir, format)).await {
                    Ok(Ok(())) => marked = format,
                    Ok(Err(error)) => tracing::warn!(%error, "the log is not marked with its new format yet"),
                    Err(error) => tracing::error!(%error, "marking the log with its new format failed"),
                }
            }

            if is_last_look || marked >= holdfast_types::limits::EVENT_FORMAT {
                return;
            }
            let pause = if format > marked { MARK_RETRY } else { TICK };
            shutdown.run_until_cancelled(holdfast_os::next_tick(pause)).await;
        }
    }

    async fn inform_installer(&self, core: &Core) {
        loop {
            if self.age(core).is_some_and(|age| age < STATE_AGE_MAX) {
                let plan = core.state().upgrades.installer_plan(Process::Server(self.node_id()), self.name());
                self.versions().installer.plan.send_replace(plan);
            }
            self.versions().forget_silent_nodes();
            holdfast_os::next_tick(TICK).await;
        }
    }

    async fn lead_upgrades(&self, core: &Core) {
        loop {
            holdfast_os::next_tick(TICK).await;
            let state = core.state();
            if let Some(upgrade) = state.upgrades.running() {
                self.advance(core, &state, upgrade).await;
            }
        }
    }

    async fn advance(&self, core: &Core, state: &State, upgrade: &Upgrade) {
        let step = match upgrades::next(upgrade, &self.survey(state).await, core.now()) {
            Next::Wait(_) => return,
            Next::Record(step) => step,
            Next::BackUp => self.back_up(core, upgrade).await,
        };
        let command = Command::Upgrade(UpgradeCommand::Progress { after: upgrade.changed, step });
        if let Some(why) = core.submit(command, Actor::System, None).await.failure() {
            tracing::warn!(why, "a step of the upgrade is not recorded yet");
        }
    }

    async fn back_up(&self, core: &Core, upgrade: &Upgrade) -> Step {
        // The cluster's store gets a backup too, but the upgrade does not depend on it.
        if let Some(backups) = self.backups() {
            backups.request();
        }

        let own = Process::Server(self.node_id());
        let host = match upgrade.plan.hosts.iter().find(|host| host.processes.contains(&own)) {
            Some(host) => host.name.clone(),
            None => self.settings().name.clone(),
        };
        match before_upgrade::make(core, Arc::new(self.log().clone()), self.data_dir()).await {
            Ok(dir) => Step::BackedUp { location: format!("{host}:{}", dir.display()) },
            Err(error) => {
                let cause = holdfast_egress::error_chain(&*error);
                let why =
                    format!("The log could not be backed up on {host}, so no host was changed: {cause}");
                Step::Ended(End::Stopped { why })
            }
        }
    }
}
