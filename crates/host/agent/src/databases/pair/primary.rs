//! The rounds of a primary: it finishes its promotion, and does its duty for its standby.

use super::{
    MAINTENANCE_TIMEOUT, Next, Round, Session,
    admission::{Admission, end_logins},
    execute,
    link::{Confirmed, LinkHistory, Positions},
    psql, standby_name,
};
use crate::{databases::client::Client, volume_jobs::Failed, volumes::Volume};
use holdfast_os::{Clock, SystemClock};
use holdfast_types::{
    ByteSize, Generation, InstanceId,
    database::{Lsn, script},
    standby::{Duty, Follower, Link, PEER_SILENCE, PairStatus, PrimaryPlan, PrimaryStatus},
};
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

const SAMPLE_QUERY: &str = include_str!("../scripts/primary_sample.sql");
const UNLOGGED_ROWS_QUERY: &str = include_str!("../scripts/unlogged_rows.sql");
const UNLOGGED_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// While a standby has been silent for such a time, each round renews the lease.
const QUIET: Range<Duration> = Duration::from_millis(1500)..Duration::from_secs(10);

type Task = AbortOnDropHandle<Result<(), Failed>>;

/// How far a session has come with the plan.
pub(super) struct Progress {
    /// Whether the server is known to have left recovery.
    is_promoted: bool,
    /// The checkpoint and the analysis that follow a promotion.
    settling: Option<Task>,
    admission: Option<Admission>,
    /// The last check of unlogged tables, and whether it found rows.
    unlogged: Option<(Instant, bool)>,
    history: LinkHistory,
    step: StepProgress,
}

/// What counts only for one step of the pair.
#[derive(Default)]
struct StepProgress {
    step: Generation,
    checkpoint: Option<Task>,
    /// The position that the standby has to reach, for a proof or a switchover.
    awaited: Option<Lsn>,
    is_overridden: bool,
    /// In a switchover: whether it was checked before the first session was ended.
    has_checked_losses: bool,
    /// In a switchover: why the primary does not yield.
    refusal: Option<Link>,
    /// In a switchover: whether the connections that were still logging in have been ended.
    has_ended_logins: bool,
}

/// The state of a primary at one moment.
struct Sample {
    positions: Positions,
    /// Whether `synchronous_standby_names` names exactly the planned standby, and whether it names any.
    names_standby: bool,
    names_any: bool,
    /// Whether the process that feeds the standby releases waiting commits.
    is_standby_synchronous: bool,
    has_slot: bool,
    is_slot_lost: bool,
    has_other_slots: bool,
    /// Whether users have logical slots that can still be read.
    has_logical_slots: bool,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self {
            is_promoted: false,
            settling: None,
            admission: None,
            unlogged: None,
            history: LinkHistory::default(),
            step: StepProgress::default(),
        }
    }
}

pub(super) async fn round(
    volume: &Arc<Volume>,
    session: &mut Session,
    plan: PrimaryPlan,
) -> Result<Round, Failed> {
    if !session.primary.is_promoted && !promote(volume, session, plan).await? {
        return Ok(Round::UNSETTLED);
    }
    if session.primary.step.step != plan.step {
        session.primary.step = StepProgress { step: plan.step, ..StepProgress::default() };
        session.primary.history = LinkHistory::default();
    }

    let name = plan.standby.map(|standby| standby_name(standby.volume)).unwrap_or_default();
    let mut sample = Sample::take(&mut session.client, &name).await?;
    sample.has_logical_slots &= plan.keeps_slots;
    session.primary.history.record(Instant::now(), sample.positions);

    // Commits may be waiting, so this comes first.
    let is_synchronous = plan.standby.is_some_and(|standby| standby.duty.is_synchronous());
    if !is_synchronous && sample.names_any {
        session.set("synchronous_standby_names", "").await?;
        return Ok(Round::UNSETTLED);
    }

    admit(session, plan.standby, &sample).await?;
    settle(volume, session).await?;
    keep_slots(&mut session.client, &name, &sample).await?;
    let link = match plan.standby {
        Some(standby) => do_duty(volume, session, standby, &sample).await?,
        None => Link::Pending,
    };

    let has_unlogged_rows = match session.primary.unlogged {
        Some((checked_at, has_rows)) if checked_at.elapsed() < UNLOGGED_CHECK_INTERVAL => has_rows,
        _ => check_unlogged_tables(session).await?,
    };
    let Positions { flushed, standby, .. } = sample.positions;
    let lag = standby.map(|standby| ByteSize::from_bytes(flushed.0.saturating_sub(standby.replayed.0)));
    let has_logical_slots = sample.has_logical_slots;
    let status =
        PrimaryStatus { step: plan.step, is_down: false, link, lag, has_unlogged_rows, has_logical_slots };

    let history = &session.primary.history;
    let next = match plan.standby.map(|standby| standby.duty) {
        None if session.primary.settling.is_none() && !sample.has_other_slots => Next::Never,
        Some(Duty::Yield { .. }) if link == Link::Pending => Next::Soon,
        _ => Next::Regular,
    };
    Ok(Round {
        status: Some(PairStatus::Primary(status)),
        next,
        is_stalled: history.is_stalled,
        is_peer_quiet: is_synchronous && QUIET.contains(&history.silent_for),
    })
}

/// Takes a standby out of recovery, and makes it fit for clients. Returns false while it still replays WAL.
async fn promote(volume: &Volume, session: &mut Session, plan: PrimaryPlan) -> Result<bool, Failed> {
    let query = "select case when pg_is_in_recovery() then pg_promote(false) else false end::int::int8";
    if session.client.row(query).await?.number(0)? == 1 {
        return Ok(false);
    }

    if volume.is_standby() && plan.has_new_image {
        execute(volume, session.instance, "reindex", &script(&["reindex"]), MAINTENANCE_TIMEOUT).await?;
    }
    if volume.is_standby() {
        update_roles(volume, session).await?;
    }
    session.primary.is_promoted = true;
    Ok(true)
}

/// Does what the first start under version 1.1 does, if the former primary had run since version 1.0.
async fn update_roles(volume: &Volume, session: &mut Session) -> Result<(), Failed> {
    let query = "select count(*) from pg_roles where rolname = 'app_shell'";
    if session.client.row(query).await?.number(0)? == 1 {
        return Ok(());
    }

    // The app works without this, so a failure must not keep it waiting.
    let command = script(&["update-roles"]);
    if let Err(error) = execute(volume, session.instance, "update-roles", &command, MAINTENANCE_TIMEOUT).await
    {
        tracing::warn!(volume = %volume.id, %error, "its roles stay those of version 1.0 until it restarts");
    }
    Ok(())
}

/// Runs the work after a promotion beside the rounds.
async fn settle(volume: &Arc<Volume>, session: &mut Session) -> Result<(), Failed> {
    let settling = &mut session.primary.settling;
    if let Some(task) = settling.take_if(|task| task.is_finished()) {
        return task.await.map_err(|error| error.to_string())?;
    }
    if settling.is_none() && volume.is_standby() {
        let task = tokio::spawn(finish_promotion(Arc::clone(volume), session.instance));
        *settling = Some(AbortOnDropHandle::new(task));
    }
    Ok(())
}

async fn finish_promotion(volume: Arc<Volume>, instance: InstanceId) -> Result<(), Failed> {
    // Until its first checkpoint, a snapshot would span two timelines.
    execute(&volume, instance, "first-checkpoint", &psql(&["checkpoint"]), MAINTENANCE_TIMEOUT).await?;
    volume.update(|record| record.note_promotion(SystemClock.now())).await?;
    volume.state.send_modify(|_| ());
    tracing::info!(volume = %volume.id, "its database is promoted");

    // A promotion sets the counters of autovacuum to zero.
    if let Err(error) =
        execute(&volume, instance, "analyze", &script(&["analyze"]), MAINTENANCE_TIMEOUT).await
    {
        tracing::warn!(volume = %volume.id, %error, "its tables were not analyzed after the promotion");
    }
    Ok(())
}

/// Lets the standby in, and keeps clients out during a switchover.
async fn admit(session: &mut Session, standby: Option<Follower>, sample: &Sample) -> Result<(), Failed> {
    let mut is_closed = false;
    if let Some(Follower { duty: Duty::Yield { accepts_unlogged_loss }, .. }) = standby {
        // The first check spares the clients' sessions if the switchover cannot happen.
        if !accepts_unlogged_loss && !session.primary.step.has_checked_losses {
            session.primary.step.refusal = find_loss(session, sample).await?;
            session.primary.step.has_checked_losses = true;
        }
        is_closed = session.primary.step.refusal.is_none();
    }

    let wanted = Admission { standby: standby.and_then(|standby| standby.address), is_closed };
    if session.primary.admission != Some(wanted) {
        wanted.apply(&mut session.client).await?;
        session.primary.admission = Some(wanted);
    }
    Ok(())
}

/// Makes the slot that holds WAL for the standby of this name, and drops those of earlier standbys.
async fn keep_slots(client: &mut Client, name: &str, sample: &Sample) -> Result<(), Failed> {
    if sample.has_other_slots {
        // A slot that is in use is dropped in a later round.
        let query = format!(
            "select case when active then pg_terminate_backend(active_pid)::text else pg_drop_replication_slot(slot_name)::text end
             from pg_replication_slots where slot_name ~ '^standby_[0-9a-f]{{32}}$' and slot_name <> '{name}'"
        );
        client.row(&query).await?;
    }
    if !sample.has_slot && !name.is_empty() {
        client.row(&format!("select 1 from pg_create_physical_replication_slot('{name}', true)")).await?;
    }
    Ok(())
}

async fn do_duty(
    volume: &Arc<Volume>,
    session: &mut Session,
    standby: Follower,
    sample: &Sample,
) -> Result<Link, Failed> {
    if sample.is_slot_lost {
        return Ok(Link::Broken);
    }

    // Commits may have passed the standby, so putting the setting back would not be enough.
    let progress = &mut session.primary;
    if matches!(standby.duty, Duty::Wait | Duty::Yield { .. }) && !sample.names_standby {
        progress.step.is_overridden = true;
    }
    if progress.step.is_overridden {
        return Ok(Link::Overridden);
    }
    if standby.duty.is_synchronous() && progress.history.silent_for >= Duration::from(PEER_SILENCE) {
        return Ok(Link::Silent);
    }

    match standby.duty {
        Duty::Feed { steady_for } if progress.history.close_for >= Some(steady_for.into()) => {
            Ok(Link::CaughtUp)
        }
        Duty::Feed { .. } => Ok(Link::Pending),
        Duty::Prove => prove(volume, session, &standby_name(standby.volume), sample).await,
        Duty::Wait => Ok(Link::Proven),
        Duty::Yield { accepts_unlogged_loss } => hand_over(session, accepts_unlogged_loss, sample).await,
    }
}

/// Takes the proof that the standby has every acknowledged commit one step further.
///
/// Commits begin to wait only when the checkpointer has read the setting, which it does not while it is busy. A checkpoint that
/// is asked for afterwards shows that it has. All commits that have not waited lie before the position that follows.
async fn prove(
    volume: &Arc<Volume>,
    session: &mut Session,
    name: &str,
    sample: &Sample,
) -> Result<Link, Failed> {
    let step = &mut session.primary.step;
    if !sample.names_standby {
        step.checkpoint = None;
        step.awaited = None;
        session.set("synchronous_standby_names", name).await?;
        return Ok(Link::Pending);
    }

    if let Some(task) = step.checkpoint.take_if(|task| task.is_finished()) {
        task.await.map_err(|error| error.to_string())??;
        step.awaited = Some(session.client.flushed().await?);
    }
    if let Some(position) = step.awaited {
        return Ok(if sample.has_standby_reached(position) { Link::Proven } else { Link::Pending });
    }

    if step.checkpoint.is_none() && sample.is_standby_synchronous {
        let volume = Arc::clone(volume);
        let instance = session.instance;
        let checkpoint = async move {
            execute(&volume, instance, "proof", &psql(&["checkpoint"]), MAINTENANCE_TIMEOUT).await
        };
        step.checkpoint = Some(AbortOnDropHandle::new(tokio::spawn(checkpoint)));
    }
    Ok(Link::Pending)
}

/// Ends the sessions of clients, and waits until the standby has all that they wrote, also without waiting for it.
async fn hand_over(
    session: &mut Session,
    accepts_unlogged_loss: bool,
    sample: &Sample,
) -> Result<Link, Failed> {
    // Replication connections stay open, and can make a slot at any time.
    if !accepts_unlogged_loss && sample.has_logical_slots {
        session.primary.step.refusal = Some(Link::KeepsSlots);
    }
    if let Some(refusal) = session.primary.step.refusal {
        return Ok(refusal);
    }

    if !session.primary.step.has_ended_logins {
        end_logins(&mut session.client).await?;
        session.primary.step.has_ended_logins = true;
    }

    let end_sessions = "select count(pg_terminate_backend(pid)) from pg_stat_activity
        where backend_type = 'client backend' and usename not in ('holdfast', 'postgres')";
    if session.client.row(end_sessions).await?.number(0)? > 0 {
        session.primary.step.awaited = None;
        return Ok(Link::Pending);
    }

    if let Some(position) = session.primary.step.awaited {
        return Ok(if sample.has_standby_reached(position) { Link::Yielded } else { Link::Pending });
    }
    if !accepts_unlogged_loss && check_unlogged_tables(session).await? {
        session.primary.step.refusal = Some(Link::KeepsUnloggedRows);
        return Ok(Link::KeepsUnloggedRows);
    }

    // This commit flushes those that have not even waited for the disk.
    session.client.row("select pg_logical_emit_message(true, 'holdfast', '')").await?;
    session.primary.step.awaited = Some(session.client.flushed().await?);
    Ok(Link::Pending)
}

/// Looks for what only the primary has, and returns the refusal of a switchover that would lose it.
async fn find_loss(session: &mut Session, sample: &Sample) -> Result<Option<Link>, Failed> {
    if sample.has_logical_slots {
        return Ok(Some(Link::KeepsSlots));
    }
    Ok(check_unlogged_tables(session).await?.then_some(Link::KeepsUnloggedRows))
}

async fn check_unlogged_tables(session: &mut Session) -> Result<bool, Failed> {
    let has_rows = session.client.row(UNLOGGED_ROWS_QUERY).await?.number(0)? > 0;
    session.primary.unlogged = Some((Instant::now(), has_rows));
    Ok(has_rows)
}

impl Sample {
    async fn take(client: &mut Client, standby_name: &str) -> Result<Self, Failed> {
        let row = client.row(&SAMPLE_QUERY.replace(":standby", &format!("'{standby_name}'"))).await?;
        let is_set = |column| row.number(column).is_ok_and(|number| number > 0);

        let mut standby = None;
        if let (Ok(flushed), Ok(replayed), Ok(sent_at)) = (row.number(8), row.number(9), row.number(10)) {
            standby = Some(Confirmed { flushed: Lsn(flushed), replayed: Lsn(replayed), sent_at });
        }
        Ok(Self {
            positions: Positions { flushed: Lsn(row.number(0)?), is_writing: is_set(1), standby },
            names_standby: is_set(2),
            names_any: is_set(3),
            has_slot: is_set(4),
            is_slot_lost: is_set(5),
            has_other_slots: is_set(6),
            is_standby_synchronous: is_set(7),
            has_logical_slots: is_set(11),
        })
    }

    fn has_standby_reached(&self, position: Lsn) -> bool {
        self.positions.standby.is_some_and(|standby| standby.flushed >= position)
    }
}
