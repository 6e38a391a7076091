//! The reconcilers: loops that compare declared with actual state and submit what is missing.
//!
//! They keep no state of their own. Each pass reads the durable state and the heartbeats, asks a pure planner what is
//! missing, submits that to the sequencer, and waits for the answers, so nothing is submitted twice. Events wake
//! them, and a timer does too. Planners run under a [`Watchdog`].

mod alerts;
mod rollouts;
mod watchdog;

use crate::{command_result::CommandResult, sequencer::Proposal, writer::Core};
use alerts::Pending;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use holdfast_domain::{
    Actor, Alert, Command, Countdown, State,
    certificates::{CertificateCommand, needs_cleanup},
    plan::{self, Observed, Step},
};
use holdfast_types::{ChangeId, EventId, Timestamp};
use rollouts::{Cursor, Wake};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, Interval, MissedTickBehavior},
};
use tokio_util::sync::CancellationToken;
use watchdog::Watchdog;

/// Maximum time between two passes of the rollout reconciler.
const TICK: Duration = Duration::from_millis(500);
/// After a pass over so many environments, the rollout reconciler pauses for as long as the pass has taken.
const LARGE_PASS_ENVS: usize = 100;
/// The longest of those pauses.
const LARGE_PASS_PAUSE_MAX: Duration = Duration::from_millis(100);
/// Interval of the other periodic reconcilers.
const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum sleep of the publishing reconciler while a change is scheduled: the machine may be suspended, or its clock
/// may be set.
const MAX_SLEEP: Duration = Duration::from_secs(10);
/// Retry interval when the log did not accept a due change.
const RETRY: Duration = Duration::from_secs(1);

/// Starts all reconcilers; they end when `shutdown` is cancelled.
pub fn spawn_all(parts: &mut JoinSet<()>, core: &Core, shutdown: &CancellationToken) {
    parts.spawn(rollout(core.clone(), shutdown.clone()).boxed());
    parts.spawn(liveness(core.clone(), shutdown.clone()).boxed());
    parts.spawn(run_periodically("alerts", core.clone(), shutdown.clone(), alert_planner(core.clone())));
    parts.spawn(run_periodically("requests", core.clone(), shutdown.clone(), plan::garbage).boxed());
    parts.spawn(run_periodically("certificates", core.clone(), shutdown.clone(), plan_certificate_cleanup));

    let previews = preview_planner(core.clone());
    parts.spawn(run_periodically("previews", core.clone(), shutdown.clone(), previews).boxed());

    let staging = staging_planner(core.clone());
    parts.spawn(run_periodically("staged releases", core.clone(), shutdown.clone(), staging).boxed());

    parts.spawn(publish_scheduled(core.clone(), shutdown.clone()).boxed());
}

/// The planner of alerts about links that are down and drains that are stuck.
fn alert_planner(core: Core) -> impl Fn(&State, Timestamp) -> Vec<Step> {
    let pending_links = Pending::default();
    let pending_drains = Pending::default();

    move |state, now| {
        let observed = core.heartbeats().snapshot();
        let links_down = alerts::links_down(core.heartbeats(), state, &observed, now);
        let stuck_drains = alerts::stuck_drains(state, &observed, now);

        let mut steps = Vec::new();
        steps.extend(pending_links.alert(state, &observed, now, Alert::Partition, links_down));
        steps.extend(pending_drains.alert(state, &observed, now, Alert::DrainStuck, stuck_drains));
        steps
    }
}

fn plan_certificate_cleanup(state: &State, now: Timestamp) -> Vec<Step> {
    if !needs_cleanup(state, now) {
        return Vec::new();
    }
    let command = Command::Certificate(CertificateCommand::Tidy);
    vec![Step { command, cause: state.head, why: "time has passed".to_owned() }]
}

/// The planner for previews that expire.
fn preview_planner(core: Core) -> impl Fn(&State, Timestamp) -> Vec<Step> {
    let countdown = parking_lot::Mutex::new(Countdown::default());
    move |state, now| countdown.lock().steps(state, now, core.steady())
}

/// The planner of staged releases, which follow the heartbeats of configuration clients.
fn staging_planner(core: Core) -> impl Fn(&State, Timestamp) -> Vec<Step> {
    move |state, now| core.heartbeats().clients().with_recent(now, |fleet| plan::staging(state, fleet, now))
}

/// Moves every environment towards its declared state.
async fn rollout(core: Core, shutdown: CancellationToken) {
    let mut changes = core.relevant_changes();
    let mut heartbeats = core.heartbeats().changed();
    let mut cursor = Cursor::default();
    let mut tick = timer(TICK);
    let mut wake = Wake::Heartbeat;

    while wait_for_leadership(&core, &shutdown).await {
        let pass = async {
            let began = Instant::now();
            let planned_envs = cursor.reconcile(&core, wake).await;
            // While many environments wait for nodes, each acknowledgement would begin another pass over all of them.
            if planned_envs >= LARGE_PASS_ENVS {
                tokio::time::sleep(began.elapsed().min(LARGE_PASS_PAUSE_MAX)).await;
            }
            next_wake(&mut changes, &mut heartbeats, &mut tick).await
        };

        // A pass waits for the writer, so a shutdown cancels it. The next leader plans the same steps again.
        let Some(Some(next)) = shutdown.run_until_cancelled(pass).await else { return };
        wake = next;
    }
}

/// Marks nodes as offline as soon as their leases expire. Also updates alerts and memory caps, and looks after volumes.
async fn liveness(core: Core, shutdown: CancellationToken) {
    let mut watchdog = Watchdog::default();
    let mut last_authority = None;

    while wait_for_leadership(&core, &shutdown).await {
        // A new leader has not received the recent renewals, so every node gets a whole lease from now. The writer
        // resets the leases too, but may not have done so yet.
        let authority = *core.authority().borrow();
        if authority != last_authority {
            last_authority = authority;
            core.heartbeats().resume(core.heartbeat_time());
        }
        core.heartbeats().forget_revoked(&core.state());

        if shutdown.run_until_cancelled(check_leases(&core, &mut watchdog)).await.is_none() {
            return;
        }
    }
}

/// Proposes the steps that the leases call for, and then sleeps until the next check is due.
async fn check_leases(core: &Core, watchdog: &mut Watchdog) {
    let state = core.state();
    let (observed, now) = core.observed();
    let planner = move || plan_leases(&state, &observed, now);
    let (steps, next_expiry) = watchdog.run(core, || "leases".to_owned(), planner).await.unwrap_or_default();
    propose(core, steps).await;

    let delay = match next_expiry {
        Some(expiry) => INTERVAL.min(expiry.since(core.now()).into()),
        None => INTERVAL,
    };
    tokio::time::sleep(delay).await;
}

/// The steps that follow from the leases, and when the next lease ends.
fn plan_leases(state: &State, observed: &Observed, now: Timestamp) -> (Vec<Step>, Option<Timestamp>) {
    let mut steps = plan::alerts(state, observed, now);
    steps.extend(plan::liveness(state, observed, now));
    steps.extend(plan::memory_caps(state, observed, now));
    steps.extend(plan::volume_growth(state, observed, now));
    steps.extend(plan::daily_points(state, observed, now));
    (steps, plan::next_expiry(state, observed, now))
}

/// Waits until this node leads and knows the time. Returns false on shutdown. A follower has no heartbeats to plan
/// with.
async fn wait_for_leadership(core: &Core, shutdown: &CancellationToken) -> bool {
    let mut authority = core.authority();
    // The borrowed value is dropped at once: it holds a lock of the channel.
    let leadership = async { authority.wait_for(Option::is_some).await.map(drop) };
    match shutdown.run_until_cancelled(leadership).await {
        Some(Ok(())) => shutdown.run_until_cancelled(core.wait_for_clocks()).await.is_some(),
        // The sender is gone, so the value is final.
        Some(Err(_)) => core.leads(),
        None => false,
    }
}

/// Waits for the next reason to run; none on shutdown. The timer comes first and is not reset by events, which never
/// stop under load.
async fn next_wake(
    changes: &mut watch::Receiver<EventId>,
    heartbeats: &mut watch::Receiver<u64>,
    tick: &mut Interval,
) -> Option<Wake> {
    tokio::select! {
        biased;
        _ = tick.tick() => Some(Wake::Heartbeat),
        changed = heartbeats.changed() => changed.ok().map(|()| Wake::Heartbeat),
        changed = changes.changed() => changed.ok().map(|()| Wake::Event),
    }
}

/// Fires at once and then every `period`; a late tick delays the next.
fn timer(period: Duration) -> Interval {
    let mut timer = tokio::time::interval(period);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    timer
}

/// Publishes scheduled changes when they are due. Sleeps until then, and wakes when an event may have changed the
/// schedule.
async fn publish_scheduled(core: Core, shutdown: CancellationToken) {
    let mut changes = core.relevant_changes();
    let mut watchdog = Watchdog::default();

    while wait_for_leadership(&core, &shutdown).await {
        changes.mark_unchanged();
        let state = core.state();
        let now = core.now();

        let planner_state = Arc::clone(&state);
        let planner = move || plan::publishing(&planner_state, now);
        let planning = watchdog.run(&core, || "scheduled changes".to_owned(), planner);
        // `steps` is `None` if the planner has failed.
        let Some(steps) = shutdown.run_until_cancelled(planning).await else { return };

        // With nothing to publish, sleep until the next scheduled change. If there are steps, the log may reject
        // them, so check again soon. Do the same if the planner has failed.
        let delay = match &steps {
            Some(steps) if steps.is_empty() => delay_until_next_change(&state, now),
            _ => Some(RETRY),
        };
        // The state is dropped before a sleep that may last for days.
        drop(state);

        let proposing = propose(&core, steps.unwrap_or_default());
        if shutdown.run_until_cancelled(proposing).await.is_none() {
            return;
        }

        let sleep = async {
            match delay {
                Some(delay) => tokio::time::sleep(delay).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            changed = changes.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            () = sleep => {}
            () = shutdown.cancelled() => return,
        }
    }
}

/// How long to sleep until the next scheduled change; none if no change is scheduled after `now`. A due change that
/// waits for a staged release is woken by the event that ends the release.
fn delay_until_next_change(state: &State, now: Timestamp) -> Option<Duration> {
    let after_now = (now, ChangeId::from_u128(u128::MAX));
    let (due_at, _) = state.config.due.range(after_now..).next()?;
    Some(MAX_SLEEP.min(due_at.since(now).into()))
}

/// Plans and submits steps at intervals while this node leads.
async fn run_periodically(
    name: &'static str,
    core: Core,
    shutdown: CancellationToken,
    planner: impl Fn(&State, Timestamp) -> Vec<Step> + Send + Sync + 'static,
) {
    let mut tick = timer(INTERVAL);
    let mut watchdog = Watchdog::default();
    let planner = Arc::new(planner);

    while shutdown.run_until_cancelled(tick.tick()).await.is_some()
        && wait_for_leadership(&core, &shutdown).await
    {
        // The state first: with a time from before a clock correction, the corrected state would seem days old.
        let state = core.state();
        let now = core.heartbeat_time();

        let planner = Arc::clone(&planner);
        let pass = async {
            let steps = watchdog.run(&core, || name.to_owned(), move || planner(&state, now)).await;
            propose(&core, steps.unwrap_or_default()).await;
        };
        if shutdown.run_until_cancelled(pass).await.is_none() {
            return;
        }
    }
}

/// Submits steps in parallel and waits for all answers.
async fn propose(core: &Core, steps: Vec<Step>) {
    join_all(steps.into_iter().map(|step| propose_step(core, step))).await;
}

async fn propose_step(core: &Core, step: Step) {
    let Step { command, cause, why } = step;
    let proposal = Proposal {
        command: command.clone(),
        actor: Actor::System,
        judged: None,
        request: None,
        cause: Some(cause),
    };

    match core.propose(proposal).await {
        CommandResult::Executed { .. } => tracing::debug!(?command, %why, "reconciled"),
        // The state changed after planning; the next pass sees it.
        CommandResult::Refused { text, .. } => {
            tracing::debug!(?command, %why, %text, "skipped obsolete step")
        }
        CommandResult::Unavailable { why: trouble, .. } | CommandResult::Unknown { why: trouble } => {
            tracing::warn!(?command, %why, %trouble, "a step was not written");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{clock, create_namespace, edit, execute, open_core};
    use holdfast_domain::{
        ClusterCommand, NewToken, RequestCommand,
        config::{ChangeStep, ConfigCommand, Inherits},
    };
    use holdfast_log::MemoryLog;
    use holdfast_os::{Clock, SimClock};
    use holdfast_types::{DurationMs, Name};
    use tokio::sync::Notify;

    fn name(text: &str) -> Name {
        text.parse().expect("a name")
    }

    #[tokio::test]
    async fn reconciler_stops_on_shutdown_while_awaiting_response() {
        let (core, _never_run) = open_core(Arc::new(MemoryLog::new()), clock());
        let shutdown = CancellationToken::new();
        let submissions = Arc::new(Notify::new());
        let notify = Arc::clone(&submissions);
        let plan = move |state: &State, now| {
            notify.notify_one();
            vec![Step {
                command: Command::Request(RequestCommand::MoveHorizon { to: now }),
                cause: state.head,
                why: String::new(),
            }]
        };
        let running = tokio::spawn(run_periodically("tests", core, shutdown.clone(), plan));
        submissions.notified().await;
        shutdown.cancel();
        let ended = tokio::time::timeout(Duration::from_secs(10), running).await;
        ended.expect("it stops without a response").expect("no panic");
    }

    /// A core with a change of `shop` that is approved, and the task that writes for it.
    async fn approved(clock: &Arc<SimClock>, log: &Arc<MemoryLog>) -> (Core, ChangeId) {
        let (core, driver) = open_core(log.clone(), clock.clone());
        tokio::spawn(driver.run(CancellationToken::new()));
        let owner = NewToken { name: name("first"), hash: [1; 32], expires: None };
        let bootstrap = ClusterCommand::Bootstrap { cluster: "test".into(), org: name("main"), owner };
        execute(&core, Command::Cluster(bootstrap)).await;
        let org = *core.state().org_names.values().next().expect("an org");
        execute(&core, Command::Config(create_namespace(org, "shop", Inherits::Front))).await;
        let namespace = *core.state().config.namespaces.keys().next().expect("a namespace");
        let drafted = ConfigCommand::Draft { namespace, title: "later".into(), edits: vec![edit("a", "1")] };
        execute(&core, Command::Config(drafted)).await;
        let change = *core.state().config.changes.keys().next().expect("a change");
        step(&core, change, ChangeStep::Submit).await;
        (core, change)
    }

    async fn step(core: &Core, change: ChangeId, step: ChangeStep) {
        execute(core, Command::Config(ConfigCommand::Change { change, step })).await;
    }

    fn releases(core: &Core) -> usize {
        let events = core.events(EventId::ZERO, holdfast_types::limits::PAGE_ROWS).expect("a valid log");
        events.iter().filter(|envelope| envelope.event.kind() == "change.published").count()
    }

    /// Tokio's time advances automatically when idle; the wall clock only when the test advances it.
    #[tokio::test(start_paused = true)]
    async fn scheduled_change_is_published_once_and_not_early() {
        let clock = clock();
        let log = Arc::new(MemoryLog::new());
        let (core, change) = approved(&clock, &log).await;
        let hour = DurationMs::from_secs(3600);
        let shutdown = CancellationToken::new();
        let running = tokio::spawn(publish_scheduled(core.clone(), shutdown.clone()));
        let at = Some(clock.now().plus(hour));
        step(&core, change, ChangeStep::Schedule { at }).await;
        clock.advance(DurationMs::from_ms(hour.as_ms() - 1));
        tokio::time::sleep(MAX_SLEEP * 3).await;
        assert_eq!(releases(&core), 0, "a millisecond is missing");
        clock.advance(DurationMs::from_ms(1));
        let mut applied = core.applied();
        let published = applied.wait_for(|_| releases(&core) == 1);
        tokio::time::timeout(MAX_SLEEP * 2, published).await.expect("in time").expect("it writes");
        let head = core.head();
        tokio::time::sleep(MAX_SLEEP * 100).await;
        assert_eq!((core.head(), releases(&core)), (head, 1), "once, and then it rests");
        shutdown.cancel();
        running.await.expect("no panic");
    }

    /// No server was running when it became due.
    #[tokio::test(start_paused = true)]
    async fn change_due_during_downtime_is_published_after_restart() {
        let clock = clock();
        let log = Arc::new(MemoryLog::new());
        let (core, change) = approved(&clock, &log).await;
        let at = Some(clock.now().plus(DurationMs::from_secs(60)));
        step(&core, change, ChangeStep::Schedule { at }).await;
        drop(core);
        clock.advance(DurationMs::from_secs(3600));
        let (next, driver) = open_core(log, clock);
        tokio::spawn(driver.run(CancellationToken::new()));
        let running = tokio::spawn(publish_scheduled(next.clone(), CancellationToken::new()));
        let mut applied = next.applied();
        let published = applied.wait_for(|_| releases(&next) == 1);
        tokio::time::timeout(MAX_SLEEP, published).await.expect("at once").expect("it writes");
        running.abort();
    }

    #[tokio::test]
    async fn reconciler_runs_full_scan_on_time_under_write_load() {
        let (write, mut applied) = watch::channel(EventId::ZERO);
        let (_nodes, mut heartbeats) = watch::channel(0);
        let mut tick = timer(Duration::from_millis(20));
        tick.tick().await;
        let started = std::time::Instant::now();
        // Whenever it looks for a reason to look, something has just been written.
        let mut id = EventId::ZERO;
        loop {
            id = id.next();
            write.send_replace(id);
            if next_wake(&mut applied, &mut heartbeats, &mut tick).await == Some(Wake::Heartbeat) {
                return;
            }
            assert!(started.elapsed() < Duration::from_secs(10), "it never looks at everything");
        }
    }
}
