//! `logs`: the output of one or several instances, including removed ones
//!
//! Nodes list the logs that they have; [`choose`] selects from them.

use super::short_ids::{self, IdArg};
use crate::{
    args::time_spec::When,
    context::{Context, EnvironmentName},
    failure::Failure,
    output::{self, Form, ago},
};
use clap::Args;
use futures_util::{StreamExt as _, stream::SelectAll};
use holdfast_api::{
    ClientError, Code, LogEnding, LogLine, LogList, LogRow, LogStream, LogsQuery, OpenLog, log_lines,
    merge_logs, routes,
};
use holdfast_types::{
    InstanceId, Name, Timestamp,
    env_fault::{DeployFault, EnvFault},
};
use serde::Serialize;
use std::time::Duration;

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
    let selector = match text.parse::<IdArg<InstanceId>>() {
        Ok(instance) => Some(Selector::Instance(instance)),
        Err(_) => super::process_name::parse(text).ok().map(Selector::Process),
    };
    selector.ok_or_else(|| {
        "must be the name of a process or the id of an instance; holdfast ps lists both".to_owned()
    })
}

#[derive(Clone, Debug, Default, Args)]
pub struct LogsArgs {
    /// A process or an instance (ins_…) [default: all instances that exist, or the last one]
    #[arg(value_name = "PROCESS|INSTANCE", value_parser = selector_of)]
    pub selector: Option<Selector>,
    /// The instance that the selector names, or that another command has chosen.
    #[arg(skip)]
    pub instance: Option<InstanceId>,
    /// Only print logs of this process
    #[arg(long, value_parser = crate::commands::process_name::parse)]
    pub process: Option<Name>,
    /// Print logs of this release, including instances that were removed
    #[arg(long, value_name = "N")]
    pub release: Option<u64>,
    /// Print the logs of the previous run, as after a crash, a failed deploy or a replacement
    #[arg(long, short, conflicts_with = "follow")]
    pub previous: bool,
    /// Only print lines since this time, as in 10m or 2026-11-20T09:00:00Z
    #[arg(long, value_name = "TIME")]
    pub since: Option<When>,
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
}

/// Prints the last lines and, with `--follow`, new ones.
pub async fn run(context: &Context, mut args: LogsArgs) -> Result<(), Failure> {
    match args.selector.take() {
        Some(Selector::Instance(id)) => args.instance = short_ids::instance(context, Some(id)).await?,
        Some(Selector::Process(process)) if args.process.as_ref().is_some_and(|other| *other != process) => {
            let what = format!("--process names another process than {process}");
            return Err(Failure::usage(what, "the same command without --process"));
        }
        Some(Selector::Process(process)) => args.process = Some(process),
        None => {}
    }
    let mut sources = find(context, &args).await?;
    if args.follow && args.instance.is_none() && !args.previous {
        return follow(context, &args, sources).await;
    }
    let is_plain = sources.len() == 1 && context.form.is_text() && !args.timestamps;
    sources.iter_mut().for_each(|source| source.query.lines = !is_plain);
    let mut log = output::Log::new();
    if is_plain {
        let source = &sources[0];
        let bytes = context.client.logs(&context.org, source.instance, source.query).await;
        let mut bytes = std::pin::pin!(bytes.map_err(Failure::of_read)?);
        while let Some(piece) = bytes.next().await {
            log.write(&piece.map_err(Failure::of_read)?);
        }
        return Ok(());
    }
    let mut logs = Vec::new();
    for source in &sources {
        let bytes = context.client.logs(&context.org, source.instance, source.query).await;
        logs.push(OpenLog {
            instance: source.instance,
            lines: log_lines(bytes.map_err(Failure::of_read)?.boxed()),
        });
    }
    let mut all = merge_logs(logs);
    let mark = if sources.len() == 1 { Mark::None } else { Mark::Instance };
    while let Some(next) = all.next().await {
        let (of, line) = next.map_err(Failure::of_read)?;
        match context.form {
            Form::Json => print_json(&sources[of], &line),
            Form::Text => log.write(&text(&sources[of], &line, mark, args.timestamps)),
        }
    }
    Ok(())
}

/// Prints new lines, also of new instances, until interrupted.
async fn follow(context: &Context, args: &LogsArgs, begun: Vec<Source>) -> Result<(), Failure> {
    let mut log = output::Log::new();
    let mut known = Vec::<Source>::new();
    let mut new = begun;
    let mut all = SelectAll::new();
    let mut discovery = tokio::time::interval(DISCOVERY_INTERVAL);
    loop {
        for mut source in std::mem::take(&mut new) {
            source.query.lines = true;
            let bytes = context.client.logs(&context.org, source.instance, source.query).await;
            let of = known.len();
            let bytes = bytes.map_err(Failure::of_read)?;
            all.push(log_lines(bytes.boxed()).map(move |line| (of, line)).boxed());
            known.push(source);
        }
        tokio::select! {
            Some((of, line)) = all.next() => {
                let line = line.map_err(Failure::of_read)?;
                let mark = if known.len() == 1 { Mark::None } else { Mark::Instance };
                match context.form {
                    Form::Json => print_json(&known[of], &line),
                    Form::Text => log.write(&text(&known[of], &line, mark, args.timestamps)),
                }
            }
            // Retried at the next tick if the server does not answer.
            _ = discovery.tick() => new = others(context, args, &known).await.unwrap_or_default(),
        }
    }
}

/// Logs of selected instances that are not followed yet, from their beginning.
async fn others(context: &Context, args: &LogsArgs, known: &[Source]) -> Result<Vec<Source>, Failure> {
    let list = context.read(routes::ENV_LOGS, &context.environment()?.names()).await?;
    let whole = LogsArgs { tail: Some(u32::MAX), ..args.clone() };
    let chosen = choose(&list, args, None).into_iter().filter(|row| !row.gone);
    let unknown = chosen.filter(|row| known.iter().all(|source| source.instance != row.instance));
    let found = unknown.map(|row| source(&whole, None, row.instance, Some(row)));
    Ok(found.collect())
}

/// The last lines of an instance, also of a removed one.
///
/// # Errors
/// The server or the instance's node does not answer.
pub async fn last_lines(
    context: &Context,
    env: &EnvironmentName,
    row: &LogRow,
    count: u32,
) -> Result<Vec<String>, ClientError> {
    let query = LogsQuery { tail: Some(count), env: Some(row.env), node: row.node, ..LogsQuery::default() };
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
        silence(&list).iter().for_each(|why| output::note(&format!("note: {why}")));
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
pub(super) fn silence(list: &LogList) -> Option<String> {
    let names = list.silent.iter().map(Name::as_str).collect::<Vec<_>>().join(", ");
    (!names.is_empty()).then(|| format!("no answer from node {names}: logs that it has are missing"))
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

/// Finds the selected logs.
async fn find(context: &Context, args: &LogsArgs) -> Result<Vec<Source>, Failure> {
    let env = match (args.instance, args.in_env.clone().map_or_else(|| context.environment(), Ok)) {
        // The id of an existing instance is enough.
        (Some(instance), Err(_)) => return Ok(vec![source(args, None, instance, None)]),
        (_, env) => env?,
    };
    let list = context.client.read(routes::ENV_LOGS, &env.names()).await.map_err(Failure::of_read)?;
    let silence = silence(&list);
    let now = context.client.time();
    let since = args.since.map(|since| match since {
        When::Span(span) => now.minus(span),
        When::At(time) => time,
    });
    let chosen = choose(&list, args, since);
    if chosen.is_empty() {
        return match (args.instance, silence) {
            (Some(instance), None) => Ok(vec![source(args, since, instance, None)]),
            // The instance may be of another environment. If it was removed, only its node knows it.
            (Some(instance), Some(_)) if is_readable(context, instance).await => {
                Ok(vec![source(args, since, instance, None)])
            }
            (_, Some(why)) => {
                let what = format!("it is not known whether {env} has such logs; {why}");
                Err(Failure::new(Code::Unavailable, what, "the same command again, or holdfast nodes"))
            }
            (None, None) => match deploy_failure(context, &env, args).await {
                Some(note) => {
                    output::note(&note);
                    Ok(Vec::new())
                }
                None => {
                    Err(Failure::new(Code::NotFound, format!("{env} has no such logs"), "holdfast ps --all"))
                }
            },
        };
    }
    if context.form.is_text() {
        silence.iter().for_each(|why| output::note(&format!("note: {why}")));
        if list.is_asleep {
            output::note(&format!("note: {env} was stopped because it was idle, and is asleep now"));
        }
        explain(&list, &chosen, args, now);
    }
    Ok(chosen.into_iter().map(|row| source(args, since, row.instance, Some(row))).collect())
}

/// Why the release of `--release` has no logs, if its deploy has failed. Messages advise `logs --release` for every failed
/// deploy, also if no program was started.
async fn deploy_failure(context: &Context, env: &EnvironmentName, args: &LogsArgs) -> Option<String> {
    let number = args.release.filter(|_| args.process.is_none())?;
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

fn source(args: &LogsArgs, since: Option<Timestamp>, instance: InstanceId, row: Option<&LogRow>) -> Source {
    // With --since all lines, unless --tail is given.
    let tail = args.tail.unwrap_or(if since.is_some() { u32::MAX } else { TAIL });
    let stream = match (args.stdout, args.stderr) {
        (true, false) => Some(LogStream::Stdout),
        (false, true) => Some(LogStream::Stderr),
        _ => args.access.then_some(LogStream::Access),
    };
    let query = LogsQuery {
        tail: Some(tail),
        follow: args.follow,
        previous: args.previous,
        since,
        stream,
        env: row.map(|row| row.env),
        node: row.and_then(|row| row.node),
        ..LogsQuery::default()
    };
    let process = row.map(|row| row.process.clone());
    let release = row.and_then(|row| row.release);
    Source { instance, process, release, query }
}

/// Selects logs: those of an instance, of the previous run or of a release; by default those of existing instances, and of
/// instances that ended after `--since`. If there are none, the one that ended last, which shows why a deploy failed.
fn choose<'a>(list: &'a LogList, args: &LogsArgs, since: Option<Timestamp>) -> Vec<&'a LogRow> {
    let is_selected = |row: &&LogRow| {
        args.instance.is_none_or(|instance| instance == row.instance)
            && args.process.as_ref().is_none_or(|process| *process == row.process)
            && args.release.is_none_or(|release| row.release == Some(release))
            && !(args.previous && args.instance.is_none() && row.is_one_off)
    };
    let rows: Vec<&LogRow> = list.rows.iter().filter(is_selected).collect();
    // A task that succeeds every minute must not hide a crash.
    let counts = |row: &LogRow| args.process.is_some() || row.how != Some(LogEnding::Succeeded);
    let last =
        || rows.iter().copied().filter(|row| row.ended.is_some()).max_by_key(|row| (counts(row), row.ended));
    if args.previous {
        // A process that was only stopped must not hide the crash of another process.
        let is_latest =
            |row: &LogRow| rows.iter().all(|other| other.process != row.process || other.ended <= row.ended);
        let crashed = rows.iter().copied().filter(|row| has_failed(row) && is_latest(row));
        return crashed.max_by_key(|row| row.ended).or_else(last).into_iter().collect();
    }
    if args.instance.is_some() || args.release.is_some() {
        return rows;
    }
    let ended_since = |row: &LogRow| since.is_some() && row.ended >= since;
    let chosen: Vec<&LogRow> = rows.iter().copied().filter(|row| !row.gone || ended_since(row)).collect();
    if chosen.is_empty() { last().into_iter().collect() } else { chosen }
}

/// Notes how the shown instance ended, or that a newer one failed.
fn explain(list: &LogList, chosen: &[&LogRow], args: &LogsArgs, now: Timestamp) {
    if let [row] = chosen
        && (args.previous || row.gone)
    {
        return output::note(&ending(row, now));
    }
    let failed = |row: &&LogRow| row.gone && has_failed(row);
    let newest = chosen.iter().map(|row| row.began).max();
    let unseen = list.rows.iter().filter(failed).filter(|row| Some(row.began) > newest);
    if let Some(row) = unseen.max_by_key(|row| row.ended).filter(|_| args.instance.is_none()) {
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
    // An agent's refusal has neither.
    let (time, stream) = (line.at > 0).then(|| (time(line.at), line.stream)).unzip();
    let text = line.text.trim_end_matches('\r');
    output::json(&Row { time, stream, instance, process, release, line: text, partial: line.partial });
}

fn text(source: &Source, line: &LogLine, mark: Mark, timestamps: bool) -> Vec<u8> {
    let mut text = Vec::new();
    if mark == Mark::Instance {
        let process = source.process.as_ref().map_or(String::new(), |process| format!("{process} "));
        text.extend_from_slice(format!("{process}{} | ", output::handle(source.instance)).as_bytes());
    }
    if timestamps && line.at > 0 {
        text.extend_from_slice(format!("{} ", time(line.at)).as_bytes());
    }
    text.extend_from_slice(line.stream.mark().as_bytes());
    text.extend_from_slice(&line.bytes());
    text.push(b'\n');
    text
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
        }
    }

    #[test]
    fn selects_logs_matching_arguments() {
        let serving = [row(1, 1, None, false), row(2, 1, Some(50), false)];
        let gone = [row(3, 2, Some(70), true), row(4, 2, Some(90), true)];
        let chosen = |rows: &[LogRow], text: &str, since: Option<u64>| {
            let args = Line::parse_from(std::iter::once("logs").chain(text.split_whitespace())).args;
            let list = LogList { rows: rows.to_vec(), ..LogList::default() };
            let rows = choose(&list, &args, since.map(Timestamp::from_ms));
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
        assert_eq!(chosen(&gone, "", None), [4], "nothing is left but what failed");
    }

    #[test]
    fn formats_time_with_nanoseconds() {
        assert_eq!(time(1_795_213_219_461_297_084), "2026-11-20T22:20:19.461297084Z");
    }
}
