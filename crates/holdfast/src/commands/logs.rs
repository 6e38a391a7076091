//! `logs`: the output of one or several instances, including removed ones
//!
//! Nodes list the logs that they have; [`choose`] selects from them.
//!
//! As text, the lifecycle lines go to standard error. So a pipe gets only the app's lines, and no app can forge them.

use super::short_ids::{self, IdArg};
use crate::{
    args::time_spec::{Period, When},
    context::{Context, EnvironmentName},
    failure::Failure,
    output::{self, Form, ago},
};
use clap::Args;
use futures_util::{StreamExt as _, stream::SelectAll};
use holdfast_api::{
    ClientError, Code, LogContent, LogEnding, LogEvent, LogFilter, LogLine, LogList, LogRow, LogStream,
    LogsQuery, OpenLog, log_lines, merge_logs, routes,
};
use holdfast_types::{
    InstanceId, Name, Timestamp,
    env_fault::{DeployFault, EnvFault},
};
use serde::Serialize;
use std::{io::IsTerminal as _, time::Duration};

/// Lines shown unless told otherwise.
const TAIL: u32 = 100;
/// The interval at which new instances are looked for with `--follow`.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(2);
/// Lines printed of a run that has ended.
const FAILED_LINES: u32 = 20;

/// A log to read.
#[derive(Clone, Debug)]
struct Source {
    instance: InstanceId,
    process: Option<Name>,
    release: Option<u64>,
    query: LogsQuery,
}

/// The prefix of lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mark {
    /// None: there is only one log.
    None,
    /// Only a bar. On a terminal it tells the app's lines from the lifecycle lines, which begin with a star.
    Bar,
    /// The process and the instance.
    Instance,
}

/// A line as JSON.
#[derive(Debug, Serialize)]
struct Row<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stream: Option<LogStream>,
    #[serde(skip_serializing_if = "Option::is_none")]
    event: Option<LogEvent>,
    instance: InstanceId,
    #[serde(skip_serializing_if = "Option::is_none")]
    process: &'a Option<Name>,
    #[serde(skip_serializing_if = "Option::is_none")]
    release: Option<u64>,
    line: &'a str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    partial: bool,
}

/// Whose logs the argument of `logs` asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selector {
    /// The instances of this process, or the runs of this task.
    Process(Name),
    /// Only this instance.
    Instance(IdArg<InstanceId>),
}

/// Parses the id of an instance or the name of a process. No name has the underscore of an id.
fn selector_of(text: &str) -> Result<Selector, String> {
    if let Ok(instance) = text.parse::<IdArg<InstanceId>>() {
        return Ok(Selector::Instance(instance));
    }
    match super::process_name::parse(text) {
        Ok(process) => Ok(Selector::Process(process)),
        Err(_) => {
            Err("must be the name of a process or the id of an instance; holdfast ps lists both".to_owned())
        }
    }
}

#[derive(Clone, Debug, Default, Args)]
pub struct LogsArgs {
    /// Processes, or one instance (ins_…) [default: all instances that exist, or the last one]
    #[arg(value_name = "PROCESS|INSTANCE", value_parser = selector_of)]
    pub selector: Vec<Selector>,
    /// The instance that the selector names, or that another command has chosen.
    #[arg(skip)]
    pub instance: Option<InstanceId>,
    /// Only print logs of this process; may be repeated
    #[arg(long, value_parser = crate::commands::process_name::parse)]
    pub process: Vec<Name>,
    /// Print logs of this release, including instances that were removed
    #[arg(long, value_name = "N")]
    pub release: Option<u64>,
    /// Print the logs of the previous run, as after a crash, a failed deploy or a replacement
    #[arg(long, short, conflicts_with = "follow")]
    pub previous: bool,
    /// Only print lines since this time, as in 10m, 03:10 or "2026-11-20 09:00"; without an offset it is in UTC
    #[arg(long, value_name = "TIME")]
    pub since: Option<When>,
    /// Only print lines before this time
    #[arg(long, value_name = "TIME", conflicts_with = "follow")]
    pub until: Option<When>,
    /// Only print lines that contain this plain text, in upper or lower case. If it is repeated, one must match
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub grep: Vec<String>,
    /// Leave out Holdfast's lines about starts, exits, health checks and sleep, which go to standard error
    #[arg(long)]
    pub no_lifecycle: bool,
    /// Only print standard output
    #[arg(long)]
    pub stdout: bool,
    /// Only print standard error
    #[arg(long)]
    pub stderr: bool,
    /// Print the access log instead. A route has one if it sets `http = { access_log = true }`
    #[arg(long, conflicts_with_all = ["stdout", "stderr"])]
    pub access: bool,
    /// Print this many of the last lines of each instance [default: 100, or all with --since]
    #[arg(long, short = 'n', value_name = "LINES")]
    pub tail: Option<u32>,
    /// Print new lines as they arrive
    #[arg(long, short)]
    pub follow: bool,
    /// Print the time of each line
    #[arg(long, short)]
    pub timestamps: bool,
    /// The environment of `instance`, if that is not the selected one.
    #[arg(skip)]
    pub in_env: Option<EnvironmentName>,
    /// The filter that `grep` makes.
    #[arg(skip)]
    pub filter: LogFilter,
}

impl LogsArgs {
    /// The single stream that the options choose, if they do.
    const fn stream(&self) -> Option<LogStream> {
        match (self.stdout, self.stderr) {
            (true, false) => Some(LogStream::Stdout),
            (false, true) => Some(LogStream::Stderr),
            _ if self.access => Some(LogStream::Access),
            _ => None,
        }
    }

    /// The streams that are read if the options choose no single one.
    const fn content(&self) -> LogContent {
        if self.stdout || self.stderr {
            LogContent::Output
        } else if self.access || self.no_lifecycle {
            LogContent::OutputAndAccess
        } else {
            LogContent::All
        }
    }
}

/// Prints the last lines and, with `--follow`, new ones.
pub async fn run(context: &Context, mut args: LogsArgs) -> Result<(), Failure> {
    for selector in std::mem::take(&mut args.selector) {
        match selector {
            Selector::Process(process) => args.process.push(process),
            Selector::Instance(_) if args.instance.is_some() => {
                return Err(Failure::usage("only one instance can be named", "holdfast logs PROCESS"));
            }
            Selector::Instance(id) => args.instance = short_ids::instance(context, Some(id)).await?,
        }
    }
    args.filter = LogFilter::try_from(args.grep.join("\n"))
        .map_err(|error| Failure::usage(error.to_string(), "the same command with a shorter --grep"))?;

    let sources = find(context, &args).await?;
    if args.follow && args.instance.is_none() && !args.previous {
        return follow(context, &args, sources).await;
    }

    let needs_lines = args.timestamps || args.content() == LogContent::All || !args.filter.is_empty();
    match sources.as_slice() {
        [source] if context.form.is_text() && !needs_lines => print_bytes(context, source).await,
        _ => print_merged(context, &args, &sources).await,
    }
}

/// Prints one log as it is, without splitting it into lines.
async fn print_bytes(context: &Context, source: &Source) -> Result<(), Failure> {
    let mut log = output::Log::new();
    let query = LogsQuery { lines: false, ..source.query.clone() };
    let bytes = context.client.logs(&context.org, source.instance, query).await.map_err(Failure::of_read)?;

    let mut bytes = std::pin::pin!(bytes);
    while let Some(piece) = bytes.next().await {
        log.write(&piece.map_err(Failure::of_read)?);
    }
    Ok(())
}

/// Prints the lines of several logs in the order of their times.
async fn print_merged(context: &Context, args: &LogsArgs, sources: &[Source]) -> Result<(), Failure> {
    let mut printer = Printer::new(context, args);
    let mut open_logs = Vec::new();
    for source in sources {
        let query = LogsQuery { lines: true, ..source.query.clone() };
        let bytes =
            context.client.logs(&context.org, source.instance, query).await.map_err(Failure::of_read)?;
        open_logs.push(OpenLog { instance: source.instance, lines: log_lines(bytes.boxed()) });
    }

    let mut lines = merge_logs(open_logs);
    while let Some(next) = lines.next().await {
        let (index, line) = next.map_err(Failure::of_read)?;
        printer.print(sources, index, &line);
    }

    let looks_like_pattern = args.grep.iter().any(|text| text.contains(['|', '*', '^', '$', '\\']));
    if looks_like_pattern && !printer.has_printed {
        context.form.note(
            "note: --grep looks for plain text, not for a regular expression. Repeat it for alternatives",
        );
    }
    Ok(())
}

/// Prints lines in the form that the options choose.
struct Printer<'a> {
    form: Form,
    args: &'a LogsArgs,
    log: output::Log,
    /// The prefix of lines while there is only one log.
    single_mark: Mark,
    has_printed: bool,
}

impl<'a> Printer<'a> {
    fn new(context: &Context, args: &'a LogsArgs) -> Self {
        let mixes_streams = args.content() == LogContent::All && std::io::stdout().is_terminal();
        let single_mark = if mixes_streams { Mark::Bar } else { Mark::None };
        Self { form: context.form, args, log: output::Log::new(), single_mark, has_printed: false }
    }

    /// Prints a line of the log `sources[index]`.
    fn print(&mut self, sources: &[Source], index: usize, line: &LogLine) {
        // The agent has applied the filter already, unless it or the server is of version 1.0.
        if !line.is_refusal && !self.args.filter.matches(line.stream.mark(), line.text.as_bytes()) {
            return;
        }
        self.has_printed = true;

        let source = &sources[index];
        let mark = if sources.len() == 1 { self.single_mark } else { Mark::Instance };
        match self.form {
            Form::Json => print_json(source, line),
            Form::Text if line.stream == LogStream::Holdfast => {
                output::note(&lifecycle_text(source, line, mark, self.args));
            }
            Form::Text => self.log.write(&text(source, line, mark, self.args)),
        }
    }
}

/// Prints new log lines until the user interrupts it. Starts with the logs in `unopened`, and adds the logs of new
/// instances as they appear.
async fn follow(context: &Context, args: &LogsArgs, mut unopened: Vec<Source>) -> Result<(), Failure> {
    let mut printer = Printer::new(context, args);
    let mut followed = Vec::<Source>::new();
    let mut lines = SelectAll::new();
    let mut discovery = tokio::time::interval(DISCOVERY_INTERVAL);

    loop {
        // Open the new sources. Tag each line with the index of its source in `followed`.
        for source in std::mem::take(&mut unopened) {
            let query = LogsQuery { lines: true, ..source.query.clone() };
            let bytes =
                context.client.logs(&context.org, source.instance, query).await.map_err(Failure::of_read)?;
            let index = followed.len();
            lines.push(log_lines(bytes.boxed()).map(move |line| (index, line)).boxed());
            followed.push(source);
        }

        tokio::select! {
            Some((index, line)) = lines.next() => {
                printer.print(&followed, index, &line.map_err(Failure::of_read)?);
            }
            _ = discovery.tick() => {
                // If the server does not answer, the next tick asks again.
                unopened = new_sources(context, args, &followed).await.unwrap_or_default();
            }
        }
    }
}

/// Finds the logs of selected instances that are not followed yet. They are read from their beginning.
async fn new_sources(
    context: &Context,
    args: &LogsArgs,
    followed: &[Source],
) -> Result<Vec<Source>, Failure> {
    let list = context.read(routes::ENV_LOGS, &context.environment()?.names()).await?;
    let from_beginning = LogsArgs { tail: Some(u32::MAX), ..args.clone() };

    let mut sources = Vec::new();
    for row in choose(&list, args, Period::default()) {
        let is_followed = followed.iter().any(|source| source.instance == row.instance);
        if !row.gone && !is_followed {
            sources.push(source(&from_beginning, Period::default(), row.instance, Some(row)));
        }
    }
    Ok(sources)
}

/// The last lines that the program of an instance has printed, also of a removed one.
///
/// # Errors
/// The server or the instance's node does not answer.
pub async fn last_lines(
    context: &Context,
    env: &EnvironmentName,
    row: &LogRow,
    count: u32,
) -> Result<Vec<String>, ClientError> {
    let query = LogsQuery {
        tail: Some(count),
        content: LogContent::Output,
        env: Some(row.env),
        node: row.node,
        ..LogsQuery::default()
    };
    let mut bytes = std::pin::pin!(context.client.logs(&env.org, row.instance, query).await?);
    let mut text = Vec::new();
    while let Some(piece) = bytes.next().await {
        text.extend_from_slice(&piece?);
    }
    Ok(String::from_utf8_lossy(&text).lines().map(str::to_owned).collect())
}

/// Prints the last output of the selected instance that ended last. Best effort.
pub async fn show_last(context: &Context, env: &EnvironmentName, is_selected: impl Fn(&LogRow) -> bool) {
    let Ok(list) = context.client.read(routes::ENV_LOGS, &env.names()).await else { return };
    let rows = list.rows.iter().filter(|row| is_selected(row));
    let Some(row) = rows.max_by_key(|row| row.ended) else {
        missing_logs_reason(&list).iter().for_each(|why| output::note(&format!("note: {why}")));
        return;
    };
    let (lines, suffix) = match last_lines(context, env, row, FAILED_LINES).await {
        Ok(lines) if lines.is_empty() => (lines, " It printed nothing.".to_owned()),
        Ok(lines) => (lines, " Its last output:".to_owned()),
        Err(error) => (Vec::new(), format!(" Its output cannot be read now: {error}")),
    };
    output::note(&format!("{}.{suffix}", ending(row, context.client.time())));
    lines.iter().for_each(|line| output::note(&format!("  | {}", line.replace('\t', "    "))));
}

/// Why a list may lack logs that exist.
pub(super) fn missing_logs_reason(list: &LogList) -> Option<String> {
    let names = list.silent.iter().map(Name::as_str).collect::<Vec<_>>().join(", ");
    if names.is_empty() {
        return None;
    }
    Some(format!("no answer from node {names}: logs that it has are missing"))
}

/// Whether its last run ended without being stopped, and was neither a task that succeeded nor a one-off command.
pub(super) fn has_failed(row: &LogRow) -> bool {
    row.ended.is_some()
        && !row.is_one_off
        && row.process.as_str() != holdfast_types::build::RUN_NAME
        && !matches!(row.how, Some(LogEnding::Stopped | LogEnding::Succeeded))
}

/// How the last run of an instance ended.
fn ending(row: &LogRow, now: Timestamp) -> String {
    let release = row.release.map_or(String::new(), |release| format!(" of release {release}"));
    let how = row.how.as_ref().map_or("ended".to_owned(), ToString::to_string);
    let when = row.ended.map_or(String::new(), |at| format!(", {} ago", ago(at, now)));
    format!("{} {}{release}: {how}{when}", row.process, output::handle(row.instance))
}

/// Returns the logs that `args` select. Prints a note if some logs may be missing.
async fn find(context: &Context, args: &LogsArgs) -> Result<Vec<Source>, Failure> {
    let selected_env = match &args.in_env {
        Some(env) => Ok(env.clone()),
        None => context.environment(),
    };
    let mut period = Period::default();
    if args.since.is_some() || args.until.is_some() {
        period = Period::resolve(args.since, args.until, context.time().await?)?;
    }

    let env = match (selected_env, args.instance) {
        (Ok(env), _) => env,
        // No environment is selected, but the id of an existing instance is enough to read its log.
        (Err(_), Some(instance)) => {
            let listed_row = None;
            return Ok(vec![source(args, period, instance, listed_row)]);
        }
        (Err(failure), None) => return Err(failure),
    };

    let list = context.client.read(routes::ENV_LOGS, &env.names()).await.map_err(Failure::of_read)?;
    let now = context.client.time();

    let chosen = choose(&list, args, period);
    if chosen.is_empty() {
        return find_unlisted(context, &env, args, &list, period).await;
    }

    if context.form.is_text() {
        if let Some(why) = missing_logs_reason(&list) {
            output::note(&format!("note: {why}"));
        }
        if list.is_asleep {
            output::note(&format!("note: {env} was stopped because it was idle, and is asleep now"));
        }
        for process in &args.process {
            if !list.rows.iter().any(|row| row.process == *process) {
                output::note(&format!("note: {env} has no logs of {process}"));
            }
        }
        if period.until.is_none() {
            note_instance_endings(&list, &chosen, args, now);
        }
    }
    Ok(chosen.into_iter().map(|row| source(args, period, row.instance, Some(row))).collect())
}

/// Handles a selection that matches no listed log: a named instance is read anyway, and otherwise the user is told why.
async fn find_unlisted(
    context: &Context,
    env: &EnvironmentName,
    args: &LogsArgs,
    list: &LogList,
    period: Period,
) -> Result<Vec<Source>, Failure> {
    let silence = missing_logs_reason(list);

    // The instance may be of another environment. If it was removed, only its node knows it, and that may be a silent
    // one.
    if let Some(instance) = args.instance
        && (silence.is_none() || is_readable(context, instance).await)
    {
        return Ok(vec![source(args, period, instance, None)]);
    }

    if let Some(why) = silence {
        let what = format!("it is not known whether {env} has such logs; {why}");
        return Err(Failure::new(Code::Unavailable, what, "the same command again, or holdfast nodes"));
    }

    let Some(note) = deploy_failure(context, env, args).await else {
        return Err(Failure::new(Code::NotFound, format!("{env} has no such logs"), "holdfast ps --all"));
    };
    output::note(&note);
    Ok(Vec::new())
}

/// Why the release of `--release` has no logs, if its deploy has failed. Messages advise `logs --release` for every failed
/// deploy, also if no program was started.
async fn deploy_failure(context: &Context, env: &EnvironmentName, args: &LogsArgs) -> Option<String> {
    if !args.process.is_empty() {
        return None;
    }
    let number = args.release?;
    let explanation = context.client.read(routes::EXPLAIN, &env.names()).await.ok()?;
    explanation.lines.into_iter().find_map(|line| match line.fault? {
        EnvFault::Deploy { state: DeployFault::Failed, release, detail, .. }
            if u64::from(release) == number =>
        {
            Some(format!("Release {number} has left no output. Its deploy failed: {detail}"))
        }
        _ => None,
    })
}

async fn is_readable(context: &Context, instance: InstanceId) -> bool {
    let query = LogsQuery { tail: Some(0), ..LogsQuery::default() };
    context.client.logs(&context.org, instance, query).await.is_ok()
}

fn source(args: &LogsArgs, period: Period, instance: InstanceId, row: Option<&LogRow>) -> Source {
    // With --since all lines, unless --tail is given.
    let tail = args.tail.unwrap_or(if period.since.is_some() { u32::MAX } else { TAIL });
    let query = LogsQuery {
        tail: Some(tail),
        follow: args.follow,
        previous: args.previous,
        since: period.since,
        until: period.until,
        stream: args.stream(),
        content: args.content(),
        grep: args.filter.clone(),
        env: row.map(|row| row.env),
        node: row.and_then(|row| row.node),
        ..LogsQuery::default()
    };
    let process = row.map(|row| row.process.clone());
    let release = row.and_then(|row| row.release);
    Source { instance, process, release, query }
}

/// Selects the logs of an instance, of the previous run or of a release. By default it selects those of existing
/// instances, or with a period those of all instances that ran in it. If there are none, it takes the log that ended last,
/// which shows why a deploy failed, and the log that has the edge's errors since then.
fn choose<'a>(list: &'a LogList, args: &LogsArgs, period: Period) -> Vec<&'a LogRow> {
    let rows: Vec<&LogRow> = list.rows.iter().filter(|row| is_selected(args, row)).collect();
    if args.previous {
        let previous = last_crash(&rows).or_else(|| last_ended(args, &rows));
        return Vec::from_iter(previous);
    }
    if args.instance.is_some() || args.release.is_some() {
        return rows;
    }

    let mut recent = rows.clone();
    if period == Period::default() {
        recent.retain(|row| !row.gone);
    } else {
        recent.retain(|row| row.overlaps(period.since, period.until));
    }
    if !recent.is_empty() {
        return recent;
    }

    recent.extend(last_ended(args, &rows));
    if let Some(row) = rows.iter().copied().max_by_key(|row| row.last_request)
        && row.last_request.is_some()
        && !recent.contains(&row)
    {
        recent.push(row);
    }
    recent
}

fn is_selected(args: &LogsArgs, row: &LogRow) -> bool {
    let skips_one_offs = args.previous && args.instance.is_none();
    if skips_one_offs && row.is_one_off {
        return false;
    }

    args.instance.is_none_or(|instance| instance == row.instance)
        && (args.process.is_empty() || args.process.contains(&row.process))
        && args.release.is_none_or(|release| row.release == Some(release))
}

/// The last log that ended in a failure and was the last of its process to end. A process that was only stopped later
/// must not hide the crash of another process.
fn last_crash<'a>(rows: &[&'a LogRow]) -> Option<&'a LogRow> {
    let crashes = rows.iter().copied().filter(|row| has_failed(row) && is_last_of_process(row, rows));
    crashes.max_by_key(|row| row.ended)
}

fn is_last_of_process(row: &LogRow, rows: &[&LogRow]) -> bool {
    rows.iter().filter(|other| other.process == row.process).all(|other| other.ended <= row.ended)
}

/// The log that ended last. Unless a process is named, successful runs count only if there are no others: a task that
/// succeeds every minute must not hide a crash.
fn last_ended<'a>(args: &LogsArgs, rows: &[&'a LogRow]) -> Option<&'a LogRow> {
    rows.iter().copied().filter(|row| row.ended.is_some()).max_by_key(|row| {
        let is_preferred = !args.process.is_empty() || row.how != Some(LogEnding::Succeeded);
        (is_preferred, row.ended)
    })
}

/// Notes how the shown instance ended, or that a newer one failed.
fn note_instance_endings(list: &LogList, chosen: &[&LogRow], args: &LogsArgs, now: Timestamp) {
    if let [row] = chosen
        && (args.previous || row.gone)
    {
        return output::note(&ending(row, now));
    }
    if args.instance.is_some() {
        return;
    }

    let newest_start = chosen.iter().map(|row| row.began).max();
    let newer_failures =
        list.rows.iter().filter(|row| row.gone && has_failed(row) && Some(row.began) > newest_start);
    if let Some(row) = newer_failures.max_by_key(|row| row.ended) {
        let command = format!("holdfast logs {}", output::handle(row.instance));
        output::note(&format!(
            "note: a newer instance failed ({}). Read its log with: {command}",
            ending(row, now)
        ));
    }
}

fn print_json(source: &Source, line: &LogLine) {
    let instance = source.instance;
    let process = &source.process;
    let release = source.release;

    // A line with which an agent refuses the request has neither a time nor a stream.
    let (time, stream) = if line.at > 0 { (Some(time(line.at)), Some(line.stream)) } else { (None, None) };
    let text = line.text.trim_end_matches('\r');
    output::json(&Row {
        time,
        stream,
        event: line.event,
        instance,
        process,
        release,
        line: text,
        partial: line.partial,
    });
}

/// A line of the app or of its access log.
fn text(source: &Source, line: &LogLine, mark: Mark, args: &LogsArgs) -> Vec<u8> {
    let mut text = prefix(source, mark, '|').into_bytes();
    if args.timestamps && line.at > 0 {
        text.extend_from_slice(format!("{} ", time(line.at)).as_bytes());
    }
    text.extend_from_slice(line.stream.mark().as_bytes());
    text.extend_from_slice(&line.bytes());

    // A single log without prefixes is printed byte for byte.
    let is_unchanged = mark == Mark::None && !args.timestamps;
    if !(line.partial && is_unchanged) {
        text.push(b'\n');
    }
    text
}

/// A lifecycle line. It always has its time.
fn lifecycle_text(source: &Source, line: &LogLine, mark: Mark, args: &LogsArgs) -> String {
    let time =
        if args.timestamps { time(line.at) } else { output::time(Timestamp::from_ms(line.at / 1_000_000)) };
    format!("{}{time} {}{}", prefix(source, mark, '*'), line.stream.mark(), line.text)
}

fn prefix(source: &Source, mark: Mark, separator: char) -> String {
    let instance = output::handle(source.instance);
    match (mark, &source.process) {
        (Mark::None, _) => String::new(),
        (Mark::Bar, _) => format!("{separator} "),
        (Mark::Instance, Some(process)) => format!("{process} {instance} {separator} "),
        (Mark::Instance, None) => format!("{instance} {separator} "),
    }
}

/// Formats nanoseconds since 1970.
fn time(at: u64) -> String {
    let to_ms = Timestamp::from_ms(at / 1_000_000).to_string();
    format!("{}{:06}Z", to_ms.trim_end_matches('Z'), at % 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser as _;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        args: LogsArgs,
    }

    fn row(instance: u128, release: u64, ended: Option<u64>, gone: bool) -> LogRow {
        LogRow {
            instance: InstanceId::from_u128(instance),
            env: holdfast_types::EnvId::from_u128(1),
            process: "web".parse().expect("a name"),
            release: Some(release),
            node: None,
            began: Timestamp::from_ms(instance as u64),
            runs: 1,
            running: !gone,
            gone,
            is_one_off: false,
            ended: ended.map(Timestamp::from_ms),
            how: None,
            last_request: None,
        }
    }

    #[test]
    fn selects_logs_matching_arguments() {
        let serving = [row(1, 1, None, false), row(2, 1, Some(50), false)];
        let gone = [row(3, 2, Some(70), true), row(4, 2, Some(90), true)];
        let chosen = |rows: &[LogRow], text: &str, since: Option<u64>| {
            let args = Line::parse_from(std::iter::once("logs").chain(text.split_whitespace())).args;
            let list = LogList { rows: rows.to_vec(), ..LogList::default() };
            let rows = choose(&list, &args, Period { since: since.map(Timestamp::from_ms), until: None });
            rows.iter().map(|row| row.began.as_ms()).collect::<Vec<_>>()
        };
        let all = [&serving[..], &gone].concat();
        assert_eq!(chosen(&all, "", None), [1, 2]);
        assert_eq!(chosen(&all, "", Some(80)), [1, 2, 4], "one that was replaced since");
        assert_eq!(chosen(&all, "--previous", None), [4]);
        let task = LogRow { how: Some(LogEnding::Succeeded), ..row(5, 2, Some(99), true) };
        assert_eq!(chosen(&[gone[0].clone(), task], "--previous", None), [3]);
        let command = LogRow { is_one_off: true, ..row(5, 2, Some(99), true) };
        assert!(!has_failed(&command));
        assert_eq!(chosen(&[gone[0].clone(), command], "--previous", None), [3]);
        let stopped = LogRow { how: Some(LogEnding::Stopped), ..row(6, 2, Some(99), true) };
        let worker = LogRow { process: "worker".parse().expect("a name"), ..stopped.clone() };
        assert_eq!(chosen(&[gone[0].clone(), worker], "--previous", None), [3], "the crash of web");
        assert_eq!(chosen(&[gone[0].clone(), stopped], "--previous", None), [6], "web has run since");
        assert_eq!(chosen(&all, "--previous --release 1", None), [2], "a run that crashed");
        assert_eq!(chosen(&all, "--release 2", None), [3, 4]);
        assert_eq!(chosen(&all, "--process worker", None), [0; 0]);
        assert_eq!(chosen(&all, "--process worker --process web", None), [1, 2]);
        assert_eq!(chosen(&gone, "", None), [4], "nothing is left but what failed");
        let with_errors =
            [LogRow { last_request: Some(Timestamp::from_ms(200)), ..gone[0].clone() }, gone[1].clone()];
        assert_eq!(chosen(&with_errors, "", None), [4, 3]);
        assert_eq!(chosen(&with_errors, "", Some(150)), [3]);
    }

    #[test]
    fn period_selects_the_instances_that_ran_in_it() {
        let rows = vec![row(1, 1, Some(9), true), row(8, 2, Some(30), true), row(25, 3, None, false)];
        let list = LogList { rows, ..LogList::default() };
        let period = Period { since: Some(Timestamp::from_ms(10)), until: Some(Timestamp::from_ms(20)) };
        assert_eq!(choose(&list, &LogsArgs::default(), period), [&list.rows[1]]);
    }

    #[test]
    fn formats_time_with_nanoseconds() {
        assert_eq!(time(1_795_213_219_461_297_084), "2026-11-20T22:20:19.461297084Z");
    }
}
