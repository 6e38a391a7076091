//! The rounds of a standby: it follows its primary or is sealed, and it probes the primary.

use super::{Next, Round, Session, execute, standby_name};
use crate::{databases::refusals::SSL_REQUEST, volume_jobs::Failed, volumes::Volume};
use holdfast_types::{
    DurationMs, InstanceId,
    database::{PORT, script},
    standby::{PEER_SILENCE, PairStatus, StandbyPlan, StandbyState, StandbyStatus},
};
use std::{io, net::Ipv6Addr, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{Instant, timeout},
};

/// A primary that has sent no WAL for this time is probed. Each probe makes it fork.
const PROBE_INTERVAL: Duration = Duration::from_millis(750);
/// A new plan waits for a probe that is under way, so this is short.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// The lease is renewed in each round until the primary has been silent for this time.
const QUIET_MAX: Duration = Duration::from_secs(15);
const COMMAND_TIMEOUT: DurationMs = DurationMs::from_secs(10);

/// What a session knows of the primary.
pub(super) struct Progress {
    heard_at: Instant,
    /// The end of the WAL that had arrived by then.
    received: u64,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self { heard_at: Instant::now(), received: 0 }
    }
}

/// Tells the script of a standby which server it has to copy. A standby that has its copy ignores that.
pub(super) async fn name_primary(
    volume: &Volume,
    instance: InstanceId,
    plan: StandbyPlan,
) -> Result<(), Failed> {
    let Some(primary) = plan.primary else { return Ok(()) };
    let command = script(&["name-primary", &primary.to_string(), &standby_name(volume.id)]);
    execute(volume, instance, "name-primary", &command, COMMAND_TIMEOUT).await
}

pub(super) async fn round(
    volume: &Volume,
    session: &mut Session,
    plan: StandbyPlan,
) -> Result<Round, Failed> {
    let source = if plan.is_sealed { None } else { plan.primary };
    let conninfo = source.map(|primary| conninfo(volume, primary)).unwrap_or_default();
    let query = format!(
        "select pg_is_in_recovery()::int::int8, (current_setting('primary_conninfo') = '{conninfo}')::int::int8,
            (select count(*) from pg_stat_get_activity(null) where backend_type = 'walreceiver'),
            coalesce(pg_last_wal_receive_lsn() - '0/0', 0)::int8,
            case when pg_is_in_recovery() then pg_is_wal_replay_paused() else false end::int::int8"
    );
    let row = session.client.row(&query).await?;
    let is_in_recovery = row.number(0)? > 0;
    let has_planned_source = row.number(1)? > 0;
    let is_receiving = row.number(2)? > 0;
    let is_paused = row.number(4)? > 0;

    if !is_in_recovery {
        return Ok(settled(plan, StandbyState::Promoted));
    }
    if !has_planned_source {
        session.set("primary_conninfo", &conninfo).await?;
        return Ok(Round::UNSETTLED);
    }
    // The primary has raised a limit such as `max_connections`. The server now ends, and the script starts it with that limit.
    if is_paused {
        session.client.row("select pg_wal_replay_resume()").await?;
        return Err("its replay was paused".into());
    }
    if plan.is_sealed {
        return Ok(if is_receiving { Round::UNSETTLED } else { settled(plan, StandbyState::Sealed) });
    }

    let silent_for = listen_for_primary(volume, session, plan.primary, row.number(3)?).await;
    if silent_for < Duration::from(PEER_SILENCE) {
        return Ok(settled(plan, StandbyState::Following));
    }
    Ok(Round { is_peer_quiet: silent_for < QUIET_MAX, ..settled(plan, StandbyState::PrimarySilent) })
}

const fn settled(plan: StandbyPlan, state: StandbyState) -> Round {
    let status = PairStatus::Standby(StandbyStatus { step: plan.step, state });
    Round { status: Some(status), next: Next::Regular, ..Round::UNSETTLED }
}

/// The short timeouts free the slot for a new connection soon after a fault.
fn conninfo(volume: &Volume, primary: Ipv6Addr) -> String {
    let name = standby_name(volume.id);
    format!(
        "host={primary} port={PORT} user=holdfast application_name={name} sslmode=disable tcp_user_timeout=3000 \
         options=-cwal_sender_timeout=10s"
    )
}

/// Returns how long the primary has neither sent WAL nor answered a probe.
async fn listen_for_primary(
    volume: &Volume,
    session: &mut Session,
    primary: Option<Ipv6Addr>,
    received: u64,
) -> Duration {
    let progress = &mut session.standby;
    if received != progress.received {
        *progress = Progress { heard_at: Instant::now(), received };
    }

    if progress.heard_at.elapsed() >= PROBE_INTERVAL
        && let Some(primary) = primary
        && let Ok(Ok(())) = timeout(PROBE_TIMEOUT, probe(volume, session.instance, primary)).await
    {
        progress.heard_at = Instant::now();
    }
    progress.heard_at.elapsed()
}

/// Asks the primary a question that it answers before any login, over the path that the WAL takes.
async fn probe(volume: &Volume, instance: InstanceId, primary: Ipv6Addr) -> io::Result<()> {
    let mut stream = volume.context.runtime.connect(instance, (primary, PORT).into()).await?;
    stream.write_all(&SSL_REQUEST).await?;
    stream.read_u8().await.map(drop)
}
