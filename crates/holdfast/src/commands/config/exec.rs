//! `holdfast config exec`: runs a program with the values, and updates it when they change.
//!
//! ```text
//!   first values ─▶ file, variables ─▶ program ─── exits ──▶ with its exit code
//!                        ▲                │
//!                        └── values change: restarted, signalled or left alone
//! ```
//! To others this process looks like the program: it passes on its signals and exits with the program's exit code. All
//! processes of the program end with it, so that the next one finds its ports free.
//!
//! A value that is too long for a variable is left out, and a program that does not start with new values is started with
//! the previous ones: no published value can stop a program.

use super::{
    render::SignalName,
    subscription::{FollowArgs, Kind, Subscription},
    template::{RenderError, Text, TextArgs},
};
use crate::{
    context::Context, failure::Failure, files::replace::replace, interrupt::stop_with_parent, output,
};
use clap::{Args, ValueEnum as _};
use holdfast_client::{Document, render};
use holdfast_formats::Unwritable;
use holdfast_types::{DurationMs, limits};
use rustix::process::{
    Pid, Resource, Signal, WaitOptions, getrlimit, kill_process, kill_process_group, test_kill_process_group,
    waitpgid,
};
use std::{
    collections::BTreeMap,
    ffi::OsString,
    io::{self, IsTerminal as _},
    os::unix::process::ExitStatusExt as _,
    path::PathBuf,
    process::ExitStatus,
    str::FromStr,
    sync::Arc,
    time::Duration,
};
use tokio::{
    process::{Child, Command},
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};

#[derive(Debug, Args)]
pub struct ExecArgs {
    #[command(flatten)]
    pub follow: FollowArgs,
    #[command(flatten)]
    pub text: TextArgs,
    /// A file to write before the program starts, and on each change
    #[arg(long, value_name = "FILE")]
    pub to: Option<PathBuf>,
    /// Do not pass the values as environment variables
    #[arg(long, requires = "to")]
    pub no_env: bool,
    /// Let values set this variable, which is protected because it decides which code runs, like PATH, LD_PRELOAD,
    /// BASH_ENV or NODE_OPTIONS
    #[arg(long, value_name = "NAME")]
    pub allow: Vec<String>,
    /// What to do with the program when values have changed: restart, nothing, or a signal (HUP, USR1, USR2, TERM)
    #[arg(long, value_name = "ACTION", default_value = "restart")]
    pub on_change: OnChange,
    /// Delay updates by a random part of this time, so that not all machines of a fleet restart at once
    #[arg(long, value_name = "DURATION", default_value = "0ms")]
    pub spread: DurationMs,
    /// The time that the program and its child processes have to exit after SIGTERM before they are killed
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    pub grace: DurationMs,
    /// The program and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    pub program: Vec<OsString>,
}

/// What happens to the program when values have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnChange {
    /// The program is restarted with the new values.
    Restart,
    /// The program gets a signal.
    Signal(SignalName),
    /// Nothing: it watches its file.
    Nothing,
}

impl FromStr for OnChange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "restart" => Ok(Self::Restart),
            "nothing" => Ok(Self::Nothing),
            signal => SignalName::from_str(signal.trim_start_matches("SIG"), true)
                .map(Self::Signal)
                .map_err(|_| "must be restart, nothing, HUP, USR1, USR2 or TERM".to_owned()),
        }
    }
}

/// How often the process group of the program is checked.
const POLL: Duration = Duration::from_millis(20);
/// The time until killed processes are gone.
const KILL_WAIT: Duration = Duration::from_secs(2);

/// Linux's limit for one variable with its zero byte: `MAX_ARG_STRLEN` with the smallest pages.
const VARIABLE: usize = 128 << 10;
/// Linux's limit for all variables and arguments with an unlimited stack: three quarters of `_STK_LIM`.
const VARIABLES: usize = 6 << 20;
/// Space for the interpreter that the first line of a script names.
const INTERPRETER: usize = 4 << 10;

/// Variables that decide which code runs: of shells, of the tools that they start, of libraries, and of language
/// runtimes. A star matches any ending.
const PROTECTED: &str = include_str!("protected_variables.txt");

/// What the program gets.
#[derive(PartialEq, Eq)]
struct Input {
    variables: BTreeMap<String, String>,
    file: Option<String>,
}

/// The running program.
struct Program {
    child: Child,
    /// The process group of the program. On a terminal it has none of its own: only the foreground group can read from the
    /// terminal and gets its signals.
    group: Option<Pid>,
    /// The program got a signal to exit.
    was_asked_to_exit: bool,
    /// The user has stopped it, so it is not restarted.
    is_stopped_by_user: bool,
    /// What it was started with.
    input: Arc<Input>,
}

/// The values cannot be given to the program.
#[derive(Debug, thiserror::Error)]
enum UpdateError {
    /// The values cannot be variables.
    #[error(transparent)]
    Variables(#[from] Unwritable),
    /// The variables exceed the system's limit.
    #[error(
        "as variables the values have {bytes} bytes, and the limit is {limit}; \
         select some with --prefix, or use a file: --to FILE --no-env"
    )]
    TooLarge { bytes: usize, limit: usize },
    /// The text of the file cannot be rendered.
    #[error(transparent)]
    Render(#[from] RenderError),
    /// The file cannot be written.
    #[error("{} cannot be written: {error}", path.display())]
    Write { path: PathBuf, error: io::Error },
    /// The program does not start.
    #[error("{} cannot be run: {error}", program.display())]
    Start { program: OsString, error: io::Error },
}

/// Runs a program with the values of a namespace, and updates the program when the values change. When the program
/// ends, this process exits with the same exit code.
pub async fn run(context: &Context, args: ExecArgs) -> Result<(), Failure> {
    let text = Text::from_args(&args.text, args.to.as_deref())?;
    let subscription = Subscription::open(context, &args.follow, Kind::Service)?;
    let deadline = context.deadline(limits::CLIENT_RESPONSE_TIMEOUT);
    let mut document = subscription.first(Some(deadline)).await?.document;

    let mut input = Arc::new(render_input(&args, text.as_ref(), &document).map_err(not_started)?);
    write(&args, &input).map_err(not_started)?;

    // From here on, signals are caught so that they can be forwarded to the program.
    let mut signals = signals()?;
    let mut program = start(&args, &input).map_err(not_started)?;

    // Whether the program has accepted the last input that was written for it.
    let mut program_result = Ok(());
    // Whether the newest values could be rendered and written.
    let mut is_input_current = true;
    let mut failed_update = None;

    loop {
        // Retry an update only if its values could not be rendered or written. An input that the program has refused is
        // not retried, because each retry restarts the program.
        let update_to_retry = if is_input_current { None } else { failed_update.as_ref() };
        tokio::select! {
            ended = program.child.wait() => {
                let status = ended.map_err(|error| Failure::local(format!("lost the program: {error}")))?;

                // Report a crash to the servers, except on a terminal. There the user sees how the program ends, and
                // may have stopped it. Only on a terminal does the program have no process group of its own.
                let has_crashed = !status.success() && !program.was_asked_to_exit;
                let is_on_terminal = program.group.is_none();
                if has_crashed && !is_on_terminal {
                    let error = format!("the program ended with {status}");
                    subscription.config.report_error(Some(error.as_str()));
                }

                program.stop_group(Instant::now() + Duration::from(args.grace)).await;
                subscription.end().await;
                std::process::exit(exit_code(status));
            }
            Some(signal) = signals.recv() => program.forward(signal),
            next = subscription.next(&document, update_to_retry, args.spread), if !program.is_stopped_by_user => {
                document = next?;
                let prepared = prepare_input(&args, text.as_ref(), &document, &input);
                is_input_current = prepared.is_ok();

                let input_error = match prepared {
                    Ok(Some(new_input)) => {
                        input = Arc::new(new_input);
                        program_result = update(&args, &input, &mut program, &mut signals).await?;
                        None
                    }
                    // The input is unchanged, so the previous result still applies.
                    Ok(None) => None,
                    Err(error) => Some(error),
                };

                // Report the error in preparing the input or, if there is none, the program's refusal of its input.
                let error = input_error.as_ref().or(program_result.as_ref().err());
                failed_update = subscription.report(error, failed_update, "the program keeps the previous values");
            }
        }
    }
}

fn not_started(why: UpdateError) -> Failure {
    Failure::usage(format!("{why}; the program was not started"), "fix the error and try again")
}

/// The exit code of the program, or the one that a shell gives a program that a signal has ended.
fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default())
}

/// Renders new values, and writes their file. Returns `None` if the program keeps its input, and so also its file.
fn prepare_input(
    args: &ExecArgs,
    text: Option<&Text>,
    document: &Document,
    current: &Input,
) -> Result<Option<Input>, UpdateError> {
    let input = render_input(args, text, document)?;
    if input == *current {
        return Ok(None);
    }
    write(args, &input)?;
    Ok(Some(input))
}

fn render_input(args: &ExecArgs, text: Option<&Text>, document: &Document) -> Result<Input, UpdateError> {
    let mut variables = if args.no_env { BTreeMap::new() } else { render::variables(document)? };
    variables.retain(|name, value| {
        let Some(why) = exclusion(args, name, value) else { return true };
        output::note(&format!("note: {name} {why}"));
        false
    });
    check_size(&args.program, &variables)?;

    let file = match text {
        Some(text) => Some(text.render(document)?),
        None => None,
    };
    Ok(Input { variables, file })
}

/// Why a value is not passed as a variable, if it is excluded.
fn exclusion(args: &ExecArgs, name: &str, value: &str) -> Option<String> {
    if is_protected(name) && !args.allow.iter().any(|allowed| allowed == name) {
        return Some(format!(
            "is unchanged, because it decides which code runs; --allow {name} lets values set it"
        ));
    }

    let bytes = name.len() + value.len() + 2;
    if bytes > VARIABLE {
        return Some(format!(
            "is left out: it has {bytes} bytes, and the limit is {VARIABLE}; use a file: --to FILE --format json"
        ));
    }
    None
}

/// Checks the system's limit for arguments and variables: a quarter of the stack, including a zero byte and a pointer for
/// each.
fn check_size(program: &[OsString], variables: &BTreeMap<String, String>) -> Result<(), UpdateError> {
    let inherited: usize = std::env::vars_os()
        .filter(|(name, _)| !name.to_str().is_some_and(|name| variables.contains_key(name)))
        .map(|(name, value)| variable_size(name.len(), value.len()))
        .sum();
    let arguments: usize = program.iter().map(|word| word_size(word.len())).sum();
    let values: usize = variables.iter().map(|(name, value)| variable_size(name.len(), value.len())).sum();

    let stack = getrlimit(Resource::Stack).current.unwrap_or(u64::MAX);
    let system_limit = (stack / 4).clamp(VARIABLE as u64, VARIABLES as u64) as usize;
    let limit = system_limit.saturating_sub(inherited + arguments + INTERPRETER);
    if values <= limit {
        return Ok(());
    }
    Err(UpdateError::TooLarge { bytes: values, limit })
}

/// The space that an argument takes with its zero byte and its pointer.
fn word_size(bytes: usize) -> usize {
    bytes + 1 + size_of::<usize>()
}

/// The space that `NAME=VALUE` takes.
fn variable_size(name_bytes: usize, value_bytes: usize) -> usize {
    word_size(name_bytes + 1 + value_bytes)
}

/// Whether a variable decides which code runs: then a value of that name is a mistake or an attack.
fn is_protected(name: &str) -> bool {
    PROTECTED.split_whitespace().any(|pattern| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    })
}

fn write(args: &ExecArgs, input: &Input) -> Result<(), UpdateError> {
    let (Some(path), Some(text)) = (&args.to, &input.file) else { return Ok(()) };
    let written = replace(path, text.as_bytes());
    written.map(drop).map_err(|error| UpdateError::Write { path: path.clone(), error })
}

fn start(args: &ExecArgs, input: &Arc<Input>) -> Result<Program, UpdateError> {
    let (program, arguments) = args.program.split_first().expect("the arguments require one");
    let mut command = Command::new(program);
    // The token is only for reading the values.
    command.args(arguments).env_remove("HOLDFAST_TOKEN").envs(&input.variables);
    let on_terminal = std::io::stdin().is_terminal();
    if !on_terminal {
        command.process_group(0);
    }
    stop_with_parent(&mut command);

    let child = command.spawn().map_err(|error| UpdateError::Start { program: program.clone(), error })?;
    let group = if on_terminal { None } else { pid(&child) };
    Ok(Program { child, group, was_asked_to_exit: false, is_stopped_by_user: false, input: input.clone() })
}

/// The process id, unless it has exited.
fn pid(child: &Child) -> Option<Pid> {
    Pid::from_raw(i32::try_from(child.id()?).ok()?)
}

/// Restarts or signals the program after its input has changed, as `--on-change` says.
///
/// Returns `Ok(Err(reason))` if the program did not start with the new input and runs with its previous input again.
/// Returns `Err` if the program did not start with either input.
async fn update(
    args: &ExecArgs,
    input: &Arc<Input>,
    program: &mut Program,
    signals: &mut mpsc::Receiver<Signal>,
) -> Result<Result<(), UpdateError>, Failure> {
    match args.on_change {
        OnChange::Nothing => return Ok(Ok(())),
        OnChange::Signal(name) => {
            program.signal(name.into());
            return Ok(Ok(()));
        }
        OnChange::Restart => {}
    }

    // Ask the program to exit, and kill it when the grace period is over.
    output::note("the values have changed; restarting the program");
    program.signal(Signal::TERM);
    let deadline = Instant::now() + Duration::from(args.grace);
    loop {
        tokio::select! {
            _ended = program.child.wait() => break,
            Some(signal) = signals.recv() => {
                program.forward(signal);
                // A program that the user has stopped meanwhile is not restarted.
                if program.is_stopped_by_user {
                    return Ok(Ok(()));
                }
            }
            () = sleep_until(deadline) => {
                output::note(&format!("note: it did not exit within {} and is killed", args.grace));
                let _killed = program.child.kill().await;
                break;
            }
        }
    }
    program.stop_group(deadline).await;

    let start_error = match start(args, input) {
        Ok(restarted) => {
            *program = restarted;
            return Ok(Ok(()));
        }
        Err(error) => error,
    };

    // The program does not start with the new input, so restore the previous input and try again.
    let previous = program.input.clone();
    match write(args, &previous).and_then(|()| start(args, &previous)) {
        Ok(restored) => *program = restored,
        Err(_) => return Err(Failure::local(start_error.to_string())),
    }
    Ok(Err(start_error))
}

impl Program {
    /// Forwards a signal of this process.
    fn forward(&mut self, signal: Signal) {
        self.is_stopped_by_user |= terminates(signal);
        self.signal(signal);
    }

    /// Sends a signal to the program; one that terminates to its whole group, because shells do not forward signals. Others
    /// might end processes that do not handle them.
    fn signal(&mut self, signal: Signal) {
        let Some(program) = pid(&self.child) else { return };
        let _sent = match self.group {
            Some(group) if terminates(signal) => kill_process_group(group, signal),
            _ => kill_process(program, signal),
        };
        self.was_asked_to_exit |= terminates(signal);
    }

    /// Stops the processes that are left after the program has exited.
    async fn stop_group(&self, deadline: Instant) {
        let Some(group) = self.group else { return };
        if !self.was_asked_to_exit {
            // Fails if there are none.
            let _sent = kill_process_group(group, Signal::TERM);
        }
        if !is_gone(group, deadline).await {
            output::note("note: child processes of the program did not exit in time and are killed");
            let _killed = kill_process_group(group, Signal::KILL);
            let _gone = is_gone(group, Instant::now() + KILL_WAIT).await;
        }
    }
}

fn terminates(signal: Signal) -> bool {
    matches!(signal, Signal::TERM | Signal::INT | Signal::QUIT)
}

/// Waits until a process group is empty; false if it is not at the deadline.
async fn is_gone(group: Pid, deadline: Instant) -> bool {
    loop {
        // As init process of a container this one inherits orphans, which stay in their group until they are reaped.
        while matches!(waitpgid(group, WaitOptions::NOHANG), Ok(Some(_))) {}
        if test_kill_process_group(group).is_err() {
            return true;
        }
        if Instant::now() >= deadline {
            return false;
        }
        sleep(POLL).await;
    }
}

/// The signals to forward. A terminal sends its own to the program as well.
fn signals() -> Result<mpsc::Receiver<Signal>, Failure> {
    let (send, received) = mpsc::channel(8);
    let on_terminal = std::io::stdin().is_terminal();
    for kind in [Signal::TERM, Signal::HUP, Signal::USR1, Signal::USR2, Signal::INT, Signal::QUIT] {
        let listener = signal(SignalKind::from_raw(kind.as_raw()));
        let mut listener =
            listener.map_err(|error| Failure::local(format!("cannot receive signals: {error}")))?;
        let is_duplicate = on_terminal && matches!(kind, Signal::INT | Signal::QUIT);
        let send = send.clone();
        holdfast_os::spawn(async move {
            while listener.recv().await.is_some() {
                if !is_duplicate && send.send(kind).await.is_err() {
                    return;
                }
            }
        });
    }
    Ok(received)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enforces_os_environment_size_limit() {
        let with = |count: usize| {
            let large = |nth: usize| (format!("V{nth}"), "x".repeat(100_000));
            check_size(&["server".into()], &(0..count).map(large).collect())
        };
        with(1).expect("one fits");
        let refused = with(VARIABLES / 100_000 + 1).expect_err("Linux refuses them").to_string();
        assert!(refused.contains("--prefix"), "{refused}");
    }

    #[test]
    fn detects_code_loading_variables_by_name() {
        let steering = "PATH LD_PRELOAD ENV BASH_ENV NODE_OPTIONS PYTHONSTARTUP PERL5OPT GIT_SSH_COMMAND";
        assert_eq!(steering.split(' ').find(|name| !is_protected(name)), None);
        let others = "DB_POOL NODE_ENV GIT_BRANCH PATHS ENVIRONMENT PYTHONUNBUFFERED HOMEPAGE JAVA";
        assert_eq!(others.split(' ').find(|name| is_protected(name)), None);
    }
}
