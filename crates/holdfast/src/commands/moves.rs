//! `holdfast move` and `holdfast nodes drain --move-data`

use super::{
    node_label_drain, process_name,
    write_progress::{self, PollError},
};
use crate::{
    args::YesArgs,
    context::{Context, EnvironmentName},
    failure::Failure,
    interrupt,
    output::{self, Progress},
    prompt,
};
use clap::Args;
use holdfast_api::{
    Code, DrainMoveRequest, DrainPlanQuery, MovePauseRequest, MovePlan, MoveRequest, MoveRow, MoveState,
    Outcome, PlannedMove, Problem, routes,
};
use holdfast_types::{ByteSize, DurationMs, EventId, Name, ParseError, VolumeId, limits, volume_move::Pace};

/// How long the command follows a move without `--timeout`. The move's own deadline is no longer.
const FOLLOW_TIME_MAX: DurationMs = DurationMs::from_secs(31 * 24 * 3600);

#[derive(Debug, Args)]
pub struct MoveArgs {
    /// Move only the volumes of this process [default: all of the environment]
    #[arg(value_parser = process_name::parse, requires = "to")]
    process: Option<Name>,
    /// The node that gets the data
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Move only this volume, and those that must stay with it
    #[arg(long, value_name = "VOLUME", requires = "to", conflicts_with = "process")]
    volume: Option<String>,
    /// Move only the volumes that are on this node
    #[arg(long, value_name = "NODE", requires = "to")]
    from: Option<String>,
    #[command(flatten)]
    options: MoveOptions,
    /// Abandon the move that is under way. The app goes on where it is
    #[arg(long, conflicts_with_all = ["to", "max_pause", "rate", "deadline"])]
    cancel: bool,
    #[command(flatten)]
    yes: YesArgs,
}

/// What a user can choose about the moves of both commands.
#[derive(Clone, Debug, Args)]
pub struct MoveOptions {
    /// Ask before a last round of the copy that would keep the app stopped for longer than this [default: 10s]
    #[arg(long, value_name = "DURATION")]
    max_pause: Option<DurationMs>,
    /// Copy at most so much in a second, as in 20Mi, or `unlimited` [default: leave a part of the disks and the link to apps]
    #[arg(long, value_name = "SIZE", value_parser = pace_of)]
    rate: Option<Pace>,
    /// Abandon a move that has copied for so long without finishing [default: 24h]
    #[arg(long, value_name = "DURATION")]
    deadline: Option<DurationMs>,
}

fn pace_of(text: &str) -> Result<Pace, ParseError> {
    if text == "unlimited" {
        return Ok(Pace::Unlimited);
    }
    text.parse::<ByteSize>().map(Pace::Limited)
}

impl MoveOptions {
    /// Whether the user has chosen anything.
    pub const fn is_given(&self) -> bool {
        self.max_pause.is_some() || self.rate.is_some() || self.deadline.is_some()
    }
}

/// Starts, follows, lists or cancels the moves of an environment.
pub async fn run(context: &Context, args: MoveArgs) -> Result<(), Failure> {
    let env = context.environment()?;
    let MoveArgs { process, to, volume, from, options, cancel, yes } = args;
    if let Some(to) = to {
        let request = MoveRequest {
            to,
            process,
            volume,
            from,
            pace: options.rate.unwrap_or_default(),
            max_pause: options.max_pause,
            deadline: options.deadline,
        };
        return start(context, &env, &request, yes).await;
    }
    if options.rate.is_some() || options.deadline.is_some() {
        let what = "--rate and --deadline are chosen when a move begins";
        return Err(Failure::usage(what, "holdfast move --cancel, and then start it again"));
    }

    let rows = context.rows(routes::MOVES, &env.names()).await?;
    if cancel {
        return cancel_all(context, &env, &rows).await;
    }
    if let Some(max_pause) = options.max_pause {
        return allow_all(context, &env, &rows, max_pause).await;
    }
    if context.is_wait_explicit && rows.iter().any(|row| !row.state.has_ended()) {
        return follow_open(context, &env, &rows, EventId::ZERO).await;
    }
    output::rows(context.form, &rows, context.client.time());
    Ok(())
}

async fn start(
    context: &Context,
    env: &EnvironmentName,
    request: &MoveRequest,
    yes: YesArgs,
) -> Result<(), Failure> {
    let plan = context.read_with(routes::MOVE_PLAN, &env.names(), &request.query()).await?;
    if plan.moves.is_empty() {
        context.form.result(&Vec::<MoveRow>::new(), || format!("No volume has to move to {}.", request.to));
        return Ok(());
    }
    print_plan(context, &plan);
    prompt::confirm(yes, "Move?")?;

    let done = context.write(routes::MOVE_START, &env.names(), request).await?;
    if !context.wait {
        return write_progress::print_receipt(context, done).await;
    }
    let scope = Scope::Env(env);
    let mut rows = scope.read_moves(context, done.receipt.event).await?;
    rows.retain(|row| row.request_id == Some(done.receipt.request_id));
    follow_all(context, &scope, &rows, done.receipt.event).await
}

fn print_plan(context: &Context, plan: &MovePlan) {
    for planned in plan.under_way.iter().map(|row| &row.what).chain(&plan.moves) {
        let PlannedMove { app, env, from, to, processes, .. } = planned;
        context.form.note(&format!("{app}/{env}  {from} → {to}"));
        context.form.note(&format!("  volumes    {}", planned.volumes_text()));
        if !processes.is_empty() {
            let names: Vec<&str> = processes.iter().map(Name::as_str).collect();
            context.form.note(&format!("  processes  {}", names.join(", ")));
        }
    }
    if !plan.moves.is_empty() {
        context.form.note(
            "The data is copied while the app runs. Then it stops for a moment, and HTTP requests wait.",
        );
    }
    for note in &plan.notes {
        context.form.note(note);
    }
}

async fn cancel_all(context: &Context, env: &EnvironmentName, rows: &[MoveRow]) -> Result<(), Failure> {
    let open: Vec<&MoveRow> = rows.iter().filter(|row| row.state.can_be_cancelled()).collect();
    if open.is_empty() {
        return Err(no_open_move(env));
    }

    // The last one goes first, or it would begin when the one before it has ended.
    for row in open.into_iter().rev() {
        let done = context.write(routes::MOVE_CANCEL, &[&env.org, &env.app, &env.env, &row.id], &()).await?;
        write_progress::print_receipt(context, done).await?;
    }
    Ok(())
}

async fn allow_all(
    context: &Context,
    env: &EnvironmentName,
    rows: &[MoveRow],
    max_pause: DurationMs,
) -> Result<(), Failure> {
    let mut last = None;
    for row in rows.iter().filter(|row| has_yet_to_pause(row)) {
        let path = [&env.org as _, &env.app as _, &env.env as _, &row.id as _];
        last = Some(context.write(routes::MOVE_ALLOW_PAUSE, &path, &MovePauseRequest { max_pause }).await?);
    }

    let done = last.ok_or_else(|| no_open_move(env))?;
    if context.wait {
        follow_open(context, env, rows, done.receipt.event).await
    } else {
        write_progress::print_receipt(context, done).await
    }
}

fn no_open_move(env: &EnvironmentName) -> Failure {
    let what = format!("{env} has no move that can still be changed");
    Failure::new(Code::Conflict, what, format!("holdfast move{}", env.flags()))
}

/// Drains a node, and moves the volumes of all its environments to other nodes.
pub async fn drain(
    context: &Context,
    node: &str,
    to: Option<String>,
    options: &MoveOptions,
    yes: YesArgs,
) -> Result<(), Failure> {
    if context.has_given_request_id() {
        let what = "this command sends one request for each move, so it cannot have one request id";
        return Err(Failure::usage(what, "the same command without --request-id"));
    }

    let plan = context.read_with(routes::DRAIN_PLAN, &[&node], &DrainPlanQuery { to }).await?;
    print_plan(context, &plan);
    let refusals = plan.refusals.join(". ");
    if !refusals.is_empty() && plan.moves.is_empty() && plan.under_way.is_empty() {
        let what = format!("nothing was drained or moved, because the data cannot move. {refusals}");
        return Err(Failure::new(Code::Conflict, what, "mend that, and run this command again"));
    }
    if !refusals.is_empty() {
        context.form.note(&format!("This data cannot move, and stays on {node}. {refusals}."));
    }
    if !plan.moves.is_empty() {
        prompt::confirm(yes, &format!("Drain {node}, and make these moves one after the other?"))?;
    }

    let scope = Scope::Drain(node);
    let drained = context.write(routes::NODE_DRAIN, &[&node], &()).await?;
    let mut event = drained.receipt.event;
    if let Some(max_pause) = options.max_pause {
        for row in plan.under_way.iter().filter(|row| has_yet_to_pause(row)) {
            event = scope.allow_pause(context, row.id, max_pause).await?;
        }
    }

    let mut requests = Vec::new();
    for planned in &plan.moves {
        let Some(volume) = planned.volumes.first() else { continue };
        let request = DrainMoveRequest {
            volume: volume.id,
            to: planned.to.clone(),
            pace: options.rate.unwrap_or_default(),
            max_pause: options.max_pause,
            deadline: options.deadline,
        };
        let done = context.write(routes::NODE_MOVE_START, &[&node], &request).await?;
        event = done.receipt.event;
        requests.push(Some(done.receipt.request_id));
    }

    let mut rows = scope.read_moves(context, event).await?;
    rows.retain(|row| {
        requests.contains(&row.request_id) || plan.under_way.iter().any(|open| open.id == row.id)
    });
    if context.wait {
        interrupt::set_failure(scope.still_going("the drain goes on"), context.form);
        follow_all(context, &scope, &rows, event).await?;
    } else {
        let begun = format!("Draining node {node}. Follow its moves with: {}", scope.follow_command());
        context.form.result(&rows, || begun);
    }

    if !refusals.is_empty() {
        let what = format!("node {node} is being drained, but some data stays on it. {refusals}");
        return Err(failure_after_start(
            Code::Conflict,
            what,
            "mend that, and run this command again".to_owned(),
        ));
    }
    if context.wait {
        node_label_drain::wait_until_empty(context, node).await?;
        wait_until_compared(context, &scope, event).await?;
    }
    Ok(())
}

/// Waits until the nodes have hashed the data of all moves, because the old node cannot be removed before that.
async fn wait_until_compared(context: &Context, scope: &Scope<'_>, event: EventId) -> Result<(), Failure> {
    let deadline = context.deadline(FOLLOW_TIME_MAX);
    let mut progress = Progress::new(context.form);
    loop {
        let rows = scope.read_moves(context, event).await?;
        let Some(row) = rows.iter().find(|row| row.is_comparing) else { return Ok(()) };

        let PlannedMove { from, to, .. } = &row.what;
        let doing = format!("{from} and {to} compare their copies of {}", env_of(&row.what));
        if write_progress::is_out_of_time(deadline) {
            return Err(scope.still_going(&doing));
        }
        progress.show(&doing);
        tokio::time::sleep(limits::WAIT_POLL.into()).await;
    }
}

fn env_of(planned: &PlannedMove) -> EnvironmentName {
    EnvironmentName { org: planned.org.clone(), app: planned.app.clone(), env: planned.env.clone() }
}

fn has_yet_to_pause(row: &MoveRow) -> bool {
    row.state.can_be_cancelled() && row.state != MoveState::Paused
}

/// The moves that a command follows.
enum Scope<'a> {
    Env(&'a EnvironmentName),
    /// The moves off the node with this name. An operator of the cluster needs no role in their orgs.
    Drain(&'a str),
}

impl Scope<'_> {
    /// Reads the moves, at least as new as `event`. It waits for a server that is away.
    async fn read_moves(&self, context: &Context, event: EventId) -> Result<Vec<MoveRow>, Failure> {
        let client = context.client.clone().at_least(event);
        let read = async || match self {
            Self::Env(env) => client.read(routes::MOVES, &env.names()).await,
            Self::Drain(node) => client.read(routes::NODE_MOVES, &[node]).await,
        };
        let deadline = context.deadline(crate::context::WAIT_DEFAULT);

        let why = match write_progress::retry_until(&read, deadline, &mut Progress::new(context.form)).await {
            Ok(page) => return Ok(page.rows),
            Err(PollError::Failed(error)) => error.to_string(),
            Err(PollError::NoAnswer) => "no answer".to_owned(),
        };
        Err(self.still_going(&format!("its progress cannot be read: {why}")))
    }

    /// Lets a move stop its app for so long, and returns the event of that.
    async fn allow_pause(
        &self,
        context: &Context,
        id: VolumeId,
        max_pause: DurationMs,
    ) -> Result<EventId, Failure> {
        let request = MovePauseRequest { max_pause };
        let done = match self {
            Self::Env(env) => {
                context
                    .write(routes::MOVE_ALLOW_PAUSE, &[&env.org, &env.app, &env.env, &id], &request)
                    .await?
            }
            Self::Drain(node) => {
                let done = context.write(routes::NODE_MOVE_ALLOW_PAUSE, &[node, &id], &request).await?;
                interrupt::set_failure(self.still_going("the drain goes on"), context.form);
                done
            }
        };
        Ok(done.receipt.event)
    }

    fn follow_command(&self) -> String {
        match self {
            Self::Env(env) => format!("holdfast move --wait{}", env.flags()),
            Self::Drain(node) => format!("holdfast nodes drain {node} --move-data"),
        }
    }

    /// The commands that accept a pause, and that cancel instead.
    fn answers(&self, max_pause: DurationMs) -> String {
        match self {
            Self::Env(env) => {
                let flags = env.flags();
                format!(
                    "to accept that: holdfast move --max-pause {max_pause}{flags}; or: holdfast move --cancel{flags}"
                )
            }
            Self::Drain(node) => format!(
                "to accept that: holdfast nodes drain {node} --move-data --max-pause {max_pause}; to cancel the drain: \
                 holdfast nodes activate {node}"
            ),
        }
    }

    fn still_going(&self, why: &str) -> Failure {
        let what = match self {
            Self::Env(env) => format!("stopped waiting for the move of {env}: {why}"),
            Self::Drain(node) => format!("stopped waiting for the moves off {node}: {why}"),
        };
        failure_after_start(Code::StillGoing, what, self.follow_command())
    }
}

fn failure_after_start(code: Code, what: String, next: String) -> Failure {
    Problem::new(code, what).with_outcome(Outcome::Executed).with_hint(next).into()
}

async fn follow_open(
    context: &Context,
    env: &EnvironmentName,
    rows: &[MoveRow],
    event: EventId,
) -> Result<(), Failure> {
    let open: Vec<MoveRow> = rows.iter().filter(|row| !row.state.has_ended()).cloned().collect();
    follow_all(context, &Scope::Env(env), &open, event).await
}

/// Follows moves in their order until all have ended. The first that was abandoned is the failure.
async fn follow_all(
    context: &Context,
    scope: &Scope<'_>,
    rows: &[MoveRow],
    event: EventId,
) -> Result<(), Failure> {
    let deadline = context.deadline(FOLLOW_TIME_MAX);
    let mut ended = Vec::new();
    for row in rows {
        let env = env_of(&row.what);
        let row = follow(context, scope, row.id, event, deadline).await?;
        let PlannedMove { to, .. } = &row.what;
        if row.state == MoveState::Done {
            wait_until_serving(context, scope, &row, event).await?;
            context.form.note(&format!("✓ Moved {} of {env} to {to}: {}.", row.volume_names(), row.progress));
        } else if rows.len() > 1 {
            context.form.note(&format!("✗ The move of {env} to {to} was abandoned: {}.", row.progress));
        }
        ended.push(row);
    }

    let Some(abandoned) = ended.iter().find(|row| row.state == MoveState::Abandoned) else {
        context.form.print(&ended, || ());
        return Ok(());
    };
    let env = env_of(&abandoned.what);
    let PlannedMove { from, .. } = &abandoned.what;
    let what =
        format!("the move of {env} was abandoned, and its data stays on {from}: {}", abandoned.progress);
    let next = match scope {
        Scope::Env(_) => format!("holdfast status{}", env.flags()),
        Scope::Drain(_) => format!("to try again: {}", scope.follow_command()),
    };
    Err(failure_after_start(Code::VolumeFailed, what, next))
}

/// Shows the progress of one move until it has ended, and asks its user if it needs a longer pause.
async fn follow(
    context: &Context,
    scope: &Scope<'_>,
    id: VolumeId,
    mut event: EventId,
    deadline: tokio::time::Instant,
) -> Result<MoveRow, Failure> {
    let mut progress = Progress::new(context.form);
    loop {
        let rows = scope.read_moves(context, event).await?;
        let Some(row) = rows.into_iter().find(|row| row.id == id) else {
            return Err(scope.still_going("the cluster has no record of it any more"));
        };
        if row.state.has_ended() {
            return Ok(row);
        }

        if let Some(needed) = row.needed_pause {
            progress.clear();
            event = ask_for_pause(context, scope, &row, needed).await?;
            continue;
        }

        let doing = format!("{} → {}: {}", env_of(&row.what), row.what.to, row.progress);
        if write_progress::is_out_of_time(deadline) {
            return Err(scope.still_going(&format!("it goes on: {doing}")));
        }
        progress.show(&doing);
        tokio::time::sleep(limits::WAIT_POLL.into()).await;
    }
}

/// Asks whether the app may stop for as long as its last round needs. `--yes` does not answer this.
async fn ask_for_pause(
    context: &Context,
    scope: &Scope<'_>,
    row: &MoveRow,
    needed: DurationMs,
) -> Result<EventId, Failure> {
    // The estimate changes from round to round, and the user should not be asked again for that.
    let max_pause = DurationMs::from_secs(needed.as_ms().div_ceil(1000) * 3 / 2 + 1);
    let finding = format!(
        "at present, {} would have to stop for about {needed} to send the last of its data",
        env_of(&row.what)
    );

    let question = format!("{}. Stop it for up to {max_pause}?", output::capitalised(&finding));
    if prompt::confirm(YesArgs { yes: false }, &question).is_err() {
        let what = format!(
            "{finding}. It goes on running on {}, and the copy goes on. The move goes ahead by itself if {} become enough",
            row.what.from, row.max_pause
        );
        return Err(failure_after_start(Code::ConfirmationRequired, what, scope.answers(max_pause)));
    }
    scope.allow_pause(context, row.id, max_pause).await
}

/// A move ends also if its app does not become ready on the new node, and that is no success.
async fn wait_until_serving(
    context: &Context,
    scope: &Scope<'_>,
    row: &MoveRow,
    event: EventId,
) -> Result<(), Failure> {
    let env = env_of(&row.what);

    // A drain does not answer for an app that was down already, and its operator may have no role in the app's org.
    if matches!(scope, Scope::Drain(_))
        && (row.pause.is_none() || context.client.read(routes::MOVES, &env.names()).await.is_err())
    {
        return Ok(());
    }

    let is_serving = |status: &holdfast_api::EnvStatus| serves(status, &row.what.processes);
    let goal = format!("ready on {}, which has its data now", row.what.to);
    match write_progress::until(context, &env, event, &goal, is_serving).await {
        Ok(_) => Ok(()),
        Err(error) => Err(error.into_read_failure(&format!("holdfast status{}", env.flags()))),
    }
}

fn serves(status: &holdfast_api::EnvStatus, processes: &[Name]) -> bool {
    let mut moved = status.processes.iter().filter(|process| processes.contains(&process.process));
    moved.all(|process| process.desired == 0 || process.ready + process.asleep > 0)
}
