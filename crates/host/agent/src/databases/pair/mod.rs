//! Gives a database the role that the plan has for it in a pair, and says in the lease what it sees.
//!
//! The protocol is in `docs/internals/standby.md`. All settings are stored in the database's own files, so a pair goes on
//! after a power cut without an agent or a server.
//!
//! Invariants:
//! - A status names a step only after the server has shown that the settings of that step are in force.
//! - Commits stop waiting for a standby only under a plan that says so. No timeout and no error does that.

mod admission;
mod link;
mod primary;
mod standby;

use super::client::Client;
use crate::{
    runtime::{Exec, timed_command::run_command},
    volume_jobs::{Failed, snapshots_and_commands::writer},
    volumes::Volume,
};
use holdfast_types::{
    DurationMs, InstanceId, VolumeId,
    standby::{
        Link, PEER_SILENCE, PRIMARY_DOWN_AFTER, PairStatus, PrimaryStatus, Replication, StandbyStatus,
    },
    volume::{DesiredVolume, VolumePlan},
};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

/// How often a database is looked at while nothing is under way.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// How often it is looked at while clients wait for a step.
const HURRIED_INTERVAL: Duration = Duration::from_millis(20);
/// How long a standby may leave its agent without an answer before it counts as unavailable.
const STANDBY_ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit of a checkpoint, a reindex or an analysis. Each of them is tried again afterwards, or is not needed.
const MAINTENANCE_TIMEOUT: DurationMs = DurationMs::from_secs(3600);
const PROBE_COMMIT_TIMEOUT: DurationMs = DurationMs::from_secs(60);
/// The `application_name` of the session that changes the settings of replication.
const SESSION_NAME: &str = "holdfast-pair";

/// The result of one look at a database.
struct Round {
    /// `None` while the settings of the step are not in force.
    status: Option<PairStatus>,
    next: Next,
    /// Whether it is stuck in a write of its WAL, so that it cannot commit.
    is_stalled: bool,
    /// Whether the leader is about to decide between the two hosts, and so needs a recent lease.
    is_peer_quiet: bool,
}

/// When the next round is due, unless the plan changes first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Soon,
    Regular,
    /// The database has no standby, and nothing of one is left.
    Never,
}

/// What the rounds have found.
#[derive(Clone, Copy)]
struct Seen {
    status: Option<PairStatus>,
    /// When the database last showed that it works, or got a new instance. It is `None` while it is not monitored.
    well_at: Option<Instant>,
}

/// A connection to the database, and what is known only for as long as that lasts.
struct Session {
    client: Client,
    instance: InstanceId,
    primary: primary::Progress,
    standby: standby::Progress,
}

impl Round {
    /// A round that has changed a setting, and has yet to see it in force.
    const UNSETTLED: Self = Self { status: None, next: Next::Soon, is_stalled: false, is_peer_quiet: false };
}

/// Follows the role of a volume whenever it has one. Never returns.
pub(crate) async fn run(volume: &Arc<Volume>) {
    let mut plans = volume.plan.subscribe();
    loop {
        drop(plans.wait_for(|plan| role(plan).is_some()).await);
        let seen = watch::Sender::new(Seen { status: None, well_at: Some(Instant::now()) });
        tokio::select! {
            () = follow(volume, &seen) => {}
            () = publish(volume, &seen) => {}
            () = async { drop(plans.wait_for(|plan| role(plan).is_none()).await) } => {}
        }
        *volume.jobs.pair.lock() = None;
    }
}

/// Waits until the standby of a database, if commits wait for one, has all that is on the volume now.
///
/// # Errors
/// The database does not answer, or its standby does not confirm in time.
pub(super) async fn await_standby(volume: &Volume) -> Result<(), Failed> {
    let (replication, instance) = {
        let plan = volume.plan.borrow();
        (plan.replication, plan.writer)
    };
    let (Some(Replication::Primary(primary)), Some(instance)) = (replication, instance) else {
        return Ok(());
    };
    if !primary.standby.is_some_and(|standby| standby.duty.is_synchronous()) {
        return Ok(());
    }

    // A transaction that has only taken an id would not wait.
    let probe =
        psql(&["set synchronous_commit = on", "select pg_logical_emit_message(true, 'holdfast', '')"]);
    let confirmed = execute(volume, instance, "probe-commit", &probe, PROBE_COMMIT_TIMEOUT).await;
    confirmed
        .map_err(|error| format!("the standby has not confirmed that it has the same data: {error}").into())
}

fn role(plan: &VolumePlan) -> Option<Replication> {
    if plan.desired == DesiredVolume::Active { plan.replication } else { None }
}

/// The name of a standby's replication slot, and its `application_name`.
fn standby_name(volume: VolumeId) -> String {
    format!("standby_{:032x}", volume.as_u128())
}

async fn follow(volume: &Arc<Volume>, seen: &watch::Sender<Seen>) {
    let mut plans = volume.plan.subscribe();
    let mut planned_writer = None;
    let mut has_started = false;
    let mut session = None;
    loop {
        let (replication, now_planned) = {
            let plan = plans.borrow_and_update();
            (plan.replication, plan.writer)
        };

        // After a boot an instance may wait for a plan. That time is not taken from its recovery.
        let is_first_start = !has_started && writer(volume).is_some();
        has_started |= is_first_start;
        if now_planned != planned_writer || is_first_start || seen.borrow().well_at.is_none() {
            planned_writer = now_planned;
            seen.send_modify(|seen| seen.well_at = Some(Instant::now()));
        }

        let next = match run_round(volume, &mut session, replication).await {
            Ok(round) => record(volume, seen, round),
            Err(error) => {
                tracing::debug!(volume = %volume.id, %error, "cannot follow the database's role; retrying");
                session = None;
                seen.send_modify(|seen| seen.status = None);
                Next::Regular
            }
        };

        if next == Next::Never {
            session = None;
            plans.changed().await.expect("the sender lives in the volume");
            continue;
        }
        let pause = if next == Next::Soon { HURRIED_INTERVAL } else { ROUND_INTERVAL };
        let _or_it_is_due = timeout(pause, plans.changed()).await;
    }
}

async fn run_round(
    volume: &Arc<Volume>,
    session: &mut Option<Session>,
    replication: Option<Replication>,
) -> Result<Round, Failed> {
    let replication = replication.ok_or("it has no role")?;
    let session = match session {
        Some(session) => session,
        None => session.insert(Session::open(volume, replication).await?),
    };
    match replication {
        Replication::Primary(plan) => primary::round(volume, session, plan).await,
        Replication::Standby(plan) => standby::round(volume, session, plan).await,
    }
}

fn record(volume: &Volume, seen: &watch::Sender<Seen>, round: Round) -> Next {
    seen.send_modify(|seen| {
        seen.status = round.status.or(seen.status);
        if round.next == Next::Never {
            seen.well_at = None;
        } else if !round.is_stalled {
            seen.well_at = Some(Instant::now());
        }
    });
    if round.is_peer_quiet {
        volume.context.jobs.lease_wanted.notify_one();
    }
    round.next
}

/// Keeps the status in the lease true. It runs beside the rounds, which may be waiting for a server that hangs.
async fn publish(volume: &Volume, seen: &watch::Sender<Seen>) {
    let mut changes = seen.subscribe();
    loop {
        let Seen { status, well_at } = *changes.borrow_and_update();
        let unwell_for = well_at.map(|at| at.elapsed()).unwrap_or_default();
        let is_standby = volume.plan.borrow().is_standby();
        let current = current_status(status, is_standby, unwell_for);

        let previous = volume.jobs.pair.lock().replace(current);
        if previous.map(PairStatus::without_lag) != Some(current.without_lag()) {
            tracing::info!(volume = %volume.id, status = ?current, "the state of its pair");
            volume.context.jobs.lease_wanted.notify_one();
        }

        if well_at.is_some() {
            let _or_time_has_passed = timeout(ROUND_INTERVAL, changes.changed()).await;
        } else {
            changes.changed().await.expect("the sender is borrowed");
        }
    }
}

/// What can still be said of a database that has not shown for some time that it works.
fn current_status(last: Option<PairStatus>, is_standby: bool, unwell_for: Duration) -> PairStatus {
    if is_standby {
        return match last {
            Some(status @ PairStatus::Standby(_)) if unwell_for < STANDBY_ANSWER_TIMEOUT => status,
            _ => PairStatus::Standby(StandbyStatus::default()),
        };
    }

    let mut status = match last {
        Some(PairStatus::Primary(status)) => status,
        _ => PrimaryStatus::default(),
    };
    status.is_down = unwell_for >= Duration::from(PRIMARY_DOWN_AFTER);
    // A primary that fails must not take the eligibility of its standby with it.
    if unwell_for >= Duration::from(PEER_SILENCE) {
        status.link = Link::Pending;
    }
    PairStatus::Primary(status)
}

impl Session {
    async fn open(volume: &Volume, replication: Replication) -> Result<Self, Failed> {
        let instance = writer(volume).ok_or("it does not run")?;
        if !volume.is_writer_ready() {
            if let Replication::Standby(plan) = replication {
                standby::name_primary(volume, instance, plan).await?;
            }
            return Err("it is not ready".into());
        }

        // A statement of an earlier session may still be on its way, and must not undo one of this session.
        let mut client = Client::connect(volume, instance).await?;
        let end_earlier = format!(
            "select count(*) filter (where not pg_terminate_backend(pid, 5000)) from pg_stat_activity
             where usename = 'holdfast' and application_name = '{SESSION_NAME}'"
        );
        if client.row(&end_earlier).await?.number(0)? > 0 {
            return Err("an earlier session of the agent has not ended".into());
        }
        client.row(&format!("set application_name = '{SESSION_NAME}'")).await?;

        Ok(Self { client, instance, primary: primary::Progress::new(), standby: standby::Progress::new() })
    }

    /// Durably changes a setting, and has the server read it. It takes effect a moment later.
    async fn set(&mut self, name: &str, value: &str) -> Result<(), Failed> {
        self.client.row(&format!("alter system set {name} = '{value}'")).await?;
        self.client.row("select pg_reload_conf()").await.map(drop)
    }
}

/// The command that runs statements as the superuser.
fn psql(statements: &[&str]) -> Vec<String> {
    let mut command =
        ["psql", "-XAtqw", "--set=ON_ERROR_STOP=1", "--dbname=postgres"].map(String::from).to_vec();
    command.extend(statements.iter().map(|statement| format!("--command={statement}")));
    command
}

/// Runs a command in the instance of a database. `name` differs between commands that may run at the same time.
async fn execute(
    volume: &Volume,
    instance: InstanceId,
    name: &str,
    command: &[String],
    limit: DurationMs,
) -> Result<(), Failed> {
    let runtime = &volume.context.runtime;
    let ended = run_command(name, |streams| runtime.exec(instance, Exec { name, command, streams }), limit);
    ended.await.map_err(|error| error.to_string().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn primary_that_hangs_does_not_blame_its_standby() {
        let last =
            Some(PairStatus::Primary(PrimaryStatus { link: Link::Silent, ..PrimaryStatus::default() }));
        let after = |seconds| match current_status(last, false, Duration::from_secs(seconds)) {
            PairStatus::Primary(status) => (status.link, status.is_down),
            PairStatus::Standby(_) => panic!("it is a primary"),
        };
        assert_eq!(
            [after(1), after(4), after(15)],
            [(Link::Silent, false), (Link::Pending, false), (Link::Pending, true)]
        );
    }
}
