//! One incarnation of a server: it opens its log, joins consensus, serves commands, and is observed.

use super::{
    clock::MachineClock,
    disk::LifeDisk,
    members,
    net::{MemberTransport, number},
    recovery::RECOVERED,
    sim_cluster::{Era, SimCluster, dir, has_log},
};
use crate::{Violation, invariants::gapless_order};
use holdfast_domain::{Actor, plan::Step};
use holdfast_log::{
    Log, ReadError,
    cluster::{ClusterLog, Member, Options},
    wal::Wal,
};
use holdfast_os::{Process, SimRandom, SimTaskSpawner};
use holdfast_server_core::Core;
use holdfast_types::{EventId, NodeId};
use std::{path::Path, sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// How often the leader checks whether to advance the request horizon.
const HORIZON_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The name of the cluster.
const CLUSTER: &str = "sim";
/// The node that founds the cluster.
pub(crate) const FOUNDER: NodeId = NodeId::from_u128(1);

/// A process that has started.
#[derive(Clone)]
pub(crate) struct Running {
    pub log: ClusterLog,
    pub core: Core,
    pub stop: CancellationToken,
}

/// Runs a server process until it exits or is killed.
pub(crate) async fn run_process(
    cluster: Arc<SimCluster>,
    node: NodeId,
    process: Process,
    disk: LifeDisk,
    clock: Arc<MachineClock>,
) {
    let faults_before = cluster.disk_faults_of(node);
    let (running, driver) = match open(&cluster, node, process, &disk, clock) {
        Ok(opened) => opened,
        // Only an injected disk fault may keep a server from starting.
        Err(why) if disk.is_gone() || cluster.disk_faults_of(node) > faults_before => {
            return cluster.die(node, process, &why);
        }
        Err(why) => {
            cluster.record_violation(Violation::new(
                "recovery",
                format!("{} refuses to start: {why}", number(node)),
            ));
            return cluster.die(node, process, &why);
        }
    };
    cluster.with_machine(node, |machine| {
        if let Some(life) = &mut machine.life {
            life.running = Some(running.clone());
        }
    });

    let Running { log, core, stop } = running;
    let recovered_at = cluster.with_machine(node, |machine| machine.cluster.recovered_at).flatten();
    holdfast_os::spawn(members::sync_membership(node, log.clone(), core.clone(), recovered_at));
    holdfast_os::spawn(advance_horizon(core));
    holdfast_os::spawn(watch_authority(Arc::clone(&cluster), node, process, log.clone()));
    holdfast_os::spawn(follow_log(Arc::clone(&cluster), node, disk.clone(), log.clone()));

    driver.run(stop.clone()).await;
    if stop.is_cancelled() {
        log.close();
        cluster.die(node, process, "it was told to stop");
    } else {
        cluster.die(node, process, "its writer has ended");
    }
}

/// Opens the log and the state of a server, and creates the log first if the disk has none. An error is a message for
/// the timeline.
fn open(
    cluster: &Arc<SimCluster>,
    node: NodeId,
    process: Process,
    disk: &LifeDisk,
    clock: Arc<MachineClock>,
) -> Result<(Running, holdfast_server_core::Driver), String> {
    let shared: Arc<dyn holdfast_os::Disk> = Arc::new(disk.clone());
    let dir = dir();
    if !has_log(disk).map_err(|error| error.to_string())? {
        let is_founder = cluster.with_machine(node, |machine| machine.is_founder).unwrap_or(false);
        let created = if is_founder {
            Wal::create(&shared, &dir, CLUSTER, node)
        } else {
            Wal::create_member(&shared, &dir, name(cluster.era_of(node)), node)
        };
        created.map_err(|error| error.to_string())?;
    }

    let options = Options {
        failover: cluster.plan.failover,
        election: cluster.plan.election,
        heartbeat: cluster.plan.heartbeat,
        own: member(node),
        wal: cluster.plan.wal,
        random: Arc::new(SimRandom::new(cluster.random.u64())),
        clock: Arc::clone(&clock) as _,
        ..Options::default()
    };
    let transport = Arc::new(MemberTransport { cluster: Arc::clone(cluster), from: node, process });

    // A fatal disk error ends the simulated process.
    let own_cluster = Arc::clone(cluster);
    let on_fatal_error =
        Box::new(move |error: &holdfast_os::DiskError| own_cluster.die(node, process, &error.to_string()));
    let (log, recovered) =
        ClusterLog::open(shared, Path::new(&dir), options, &SimTaskSpawner, transport, on_fatal_error)
            .map_err(|error| chain(&error))?;
    cluster.count(|tally| tally.tails_cut += u64::from(recovered.dropped.is_some()));

    let random = Arc::new(SimRandom::new(cluster.random.u64()));
    let (core, driver) = Core::open(Arc::new(log.clone()), clock, random).map_err(|error| chain(&error))?;
    Ok((Running { log, core, stop: CancellationToken::new() }, driver))
}

fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text = format!("{text}: {error}");
        source = error.source();
    }
    text
}

fn name(era: Era) -> &'static str {
    match era {
        Era::First => CLUSTER,
        Era::Recovered => RECOVERED,
    }
}

pub(crate) fn member(node: NodeId) -> Member {
    Member { name: format!("n{}", number(node)), peer: String::new(), api: String::new() }
}

/// Records and checks each claim of leadership.
async fn watch_authority(cluster: Arc<SimCluster>, node: NodeId, process: Process, log: ClusterLog) {
    let mut authority = log.authority();
    loop {
        let held = *authority.borrow_and_update();
        if let Some(held) = held {
            cluster.log(|| format!("{} sequences in epoch {}, term {}", number(node), held.epoch, held.term));
            cluster.count(|tally| tally.authorities += 1);
            let result = cluster.observed_by(node).claimed(node, process, held);
            cluster.check(result);
        }
        if authority.changed().await.is_err() {
            return;
        }
    }
}

/// Advances the request horizon, as a leader does.
async fn advance_horizon(core: Core) {
    while core.is_open() {
        tokio::time::sleep(HORIZON_CHECK_INTERVAL).await;
        let state = core.state();
        let now = core.now();
        let may_decide = core.leads() && core.clocks().all.time.is_some();
        let steps = if may_decide { holdfast_domain::plan::garbage(&state, now) } else { Vec::new() };
        for Step { command, .. } in steps {
            core.submit(command, Actor::System, None).await;
        }
    }
}

/// Reads everything that is committed, from the first event on, as it becomes visible.
async fn follow_log(cluster: Arc<SimCluster>, node: NodeId, disk: LifeDisk, log: ClusterLog) {
    let mut updates = log.subscribe();
    let mut at = EventId::ZERO;
    loop {
        updates.borrow_and_update();
        let page = 1 + cluster.random.below(60) as usize;
        match log.read(at, page) {
            Ok(records) if records.is_empty() => {
                if updates.changed().await.is_err() {
                    return;
                }
            }
            Ok(records) => {
                at = records.last().map_or(at, |last| last.id);
                let result = cluster.saw(node, &records);
                cluster.check(result);
            }
            Err(ReadError::Disk(_)) if disk.is_gone() => return,
            Err(ReadError::Disk(error)) => return cluster.log(|| format!("{}: {error}", number(node))),
            Err(error) => {
                let what = format!("{} cannot read after {at}: {error}", number(node));
                return cluster.record_violation(Violation::new(gapless_order::NAME, what));
            }
        }
    }
}
