//! `exec`, `shell` and `run`: a command in an instance, with the streams and the exit code of this one
//!
//! So that scripts can tell them from the command's, all failures of Holdfast exit with [`FAILED`].

pub mod port_forward;
mod terminal;

use super::short_ids::{self, IdArg};
use crate::{context::Context, failure::Failure, interrupt, output};
use clap::Args;
use holdfast_api::{
    Code, RunRequest,
    exec::{Action, Frame, Request, Session},
    routes,
};
use holdfast_types::{DurationMs, InstanceId, Name, run::RunVolumes};
use std::{io, os::fd::AsFd};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

/// The exit code if Holdfast has failed and not the command, as with `docker run` and `timeout`.
pub const FAILED: u8 = 125;
/// The exit code of a process that SIGPIPE has ended.
const BROKEN_PIPE: u8 = 128 + 13;
/// How long an attached run may take without `--timeout`.
const ATTACHED_TIMEOUT: DurationMs = DurationMs::from_secs(24 * 3600);

#[derive(Debug, Args)]
pub struct ShellArgs {
    /// The process [default: the only one, or web]
    #[arg(value_parser = crate::commands::process_name::parse)]
    process: Option<Name>,
    /// The instance, as `holdfast ps` lists it [default: a ready one]
    #[arg(long, value_name = "ID")]
    instance: Option<IdArg<InstanceId>>,
    /// Do not give the command a terminal
    #[arg(long, short = 'T')]
    no_tty: bool,
}

#[derive(Debug, Args)]
pub struct ExecArgs {
    #[command(flatten)]
    target: ShellArgs,
    /// The program and its arguments; no shell interprets them
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<String>,
}

#[derive(Debug, Args)]
pub struct RunArgs {
    /// The process or task whose image, variables and limits it gets [default: the only process, or web]
    #[arg(value_parser = crate::commands::process_name::parse)]
    process: Option<Name>,
    /// Print the id of the run and return; its output goes to its log
    #[arg(long, short)]
    pub detach: bool,
    /// Do not give the command a terminal
    #[arg(long, short = 'T', conflicts_with = "detach")]
    no_tty: bool,
    /// Stop the process, and give its volumes to the command. The process starts again when the command has ended
    #[arg(long)]
    with_volumes: bool,
    /// Run beside the process, without its volumes. What the command writes to their paths is thrown away
    #[arg(long, conflicts_with = "with_volumes")]
    without_volumes: bool,
    /// Run this program instead of the entry point of the image, with CMD as its arguments. With "", CMD runs by itself
    #[arg(long, value_name = "PROGRAM")]
    entrypoint: Option<String>,
    /// The program and its arguments; they are given to the entry point of the image, unless the process has a `command`
    #[arg(last = true, required_unless_present = "entrypoint", value_name = "CMD")]
    command: Vec<String>,
}

/// Starts a one-off command in a new instance. Without `--detach`, connects this process's standard streams to it.
pub async fn run(context: &Context, args: RunArgs) -> Result<(), Failure> {
    let env = context.environment()?;
    let RunArgs { process, detach, no_tty, with_volumes, without_volumes, entrypoint, mut command } = args;
    let skips_entrypoint = entrypoint.is_some();
    if let Some(program) = entrypoint
        && !program.is_empty()
    {
        command.insert(0, program);
    }

    let attached = !detach;
    let volumes = if with_volumes {
        Some(RunVolumes::With)
    } else if without_volumes {
        Some(RunVolumes::Without)
    } else {
        None
    };
    let timeout = if attached { Some(context.timeout.unwrap_or(ATTACHED_TIMEOUT)) } else { context.timeout };
    let terminal = attached && !no_tty && terminal::current().is_some();

    let request =
        RunRequest { name: process, command, skips_entrypoint, timeout, attached, terminal, volumes };
    let done = context.write(routes::RUN_START, &env.names(), &request).await?;
    let Some(run) = done.receipt.result.run else {
        return Err(Failure::new(
            Code::StillGoing,
            "the id of the run could not be read",
            "holdfast tasks runs",
        ));
    };
    if detach {
        context.form.result(&done.receipt, || run.to_string());
        return Ok(());
    }

    // Until now, Ctrl-C would have reported that the outcome of the request is unknown. The run has started, so that
    // prepared failure is removed.
    interrupt::clear_failure();
    let target = ShellArgs { process: None, instance: Some(IdArg::Whole(run)), no_tty };
    let result = tokio::select! {
        result = attach(context, target, Action::Attach) => result,
        // This future only prints a note if the run is slow to start. It never completes.
        never = super::tasks::report_if_pending(context, &env, run) => never,
    };

    let flags = env.flags();
    result.map_err(|failure| match failure.problem.code {
        Code::UnknownOutcome | Code::Unavailable => failure.with_hint(format!(
            "the run may go on without its streams: holdfast tasks runs{flags} shows its exit code, and holdfast tasks \
             stop {run}{flags} ends it"
        )),
        _ => failure,
    })
}

/// Runs `exec`.
pub async fn exec(context: &Context, ExecArgs { target, command }: ExecArgs) -> Result<(), Failure> {
    attach(context, target, Action::Command(command)).await
}

/// As `exec`, in a ready instance of a process.
pub async fn in_process(context: &Context, process: Name, command: Vec<String>) -> Result<(), Failure> {
    attach(
        context,
        ShellArgs { process: Some(process), instance: None, no_tty: false },
        Action::Command(command),
    )
    .await
}

/// Runs a command in a ready instance of a process, and returns its exit code. Its errors go to standard error.
pub async fn piped(
    context: &Context,
    process: &Name,
    command: Vec<String>,
    input: impl AsyncRead + Unpin,
    output: impl AsyncWrite + Unpin,
) -> Result<u8, Failure> {
    let action = Action::Command(command);
    let request =
        Request { process: Some(process.clone()), instance: None, action, terminal: None, dry_run: false };
    let mut session = open(context, request).await?;
    match session.receiver.next().await {
        Some(Frame::Started) => exchange(session, input, output).await,
        last => exit_code(last),
    }
}

/// Runs `shell`.
pub async fn shell(context: &Context, target: ShellArgs) -> Result<(), Failure> {
    attach(context, target, Action::Shell).await
}

/// Connects the standard streams to a session, and exits with its code.
async fn attach(context: &Context, target: ShellArgs, action: Action) -> Result<(), Failure> {
    let ShellArgs { process, instance, no_tty } = target;
    let instance = short_ids::instance(context, instance).await?;
    let terminal = if no_tty { None } else { terminal::current() };
    let size = terminal.as_ref().map(|terminal| terminal.size);
    let request = Request { process, instance, action, terminal, dry_run: false };

    let mut session = open(context, request).await?;
    let code = match session.receiver.next().await {
        Some(Frame::Started) => {
            let sender = session.sender.clone();
            let stdout = unbuffered(io::stdout())?;
            let streams = exchange(session, tokio::io::stdin(), stdout);
            match size {
                Some(size) => terminal::in_raw_mode(size, &sender, streams).await?,
                None => streams.await?,
            }
        }
        last => exit_code(last)?,
    };
    std::process::exit(code.into())
}

async fn open(context: &Context, request: Request) -> Result<Session, Failure> {
    context.client.exec(&context.environment()?.names(), request).await.map_err(Failure::of_read)
}

fn unbuffered(stream: impl AsFd) -> Result<tokio::fs::File, Failure> {
    let stream =
        stream.as_fd().try_clone_to_owned().map_err(|error| io_failure("write the output", &error))?;
    Ok(std::fs::File::from(stream).into())
}

/// Copies `input` to a session that has started, and the session's output to `output`. Returns its exit code.
async fn exchange(
    Session { sender, mut receiver, .. }: Session,
    input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
) -> Result<u8, Failure> {
    let send = async {
        sender.copy(input, Frame::Data).await.map_err(|error| io_failure("read the input", &error))?;
        sender.send(Frame::Eof).await;
        std::future::pending().await
    };

    let receive = async {
        let mut errors = tokio::io::stderr();
        loop {
            let written = match receiver.next().await {
                Some(Frame::Data(bytes)) => write(&mut output, &bytes).await,
                Some(Frame::Stderr(bytes)) => write(&mut errors, &bytes).await,
                Some(Frame::Eof) => output.shutdown().await,
                last => return exit_code(last),
            };
            match written {
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(BROKEN_PIPE),
                written => written.map_err(|error| io_failure("write the output", &error))?,
            }
        }
    };

    tokio::select! {
        failed = send => failed,
        code = receive => code,
    }
}

async fn write(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    to.write_all(bytes).await?;
    to.flush().await
}

/// What the last frame of a session means.
fn exit_code(last: Option<Frame>) -> Result<u8, Failure> {
    match last {
        Some(Frame::Exit(code)) => Ok(code),
        Some(Frame::Unrunnable { code, detail }) => {
            output::note(&format!("error: {}", output::plain(&detail)));
            Ok(code)
        }
        Some(Frame::Failed(problem)) => Err(Failure::of_write(problem)),
        _ => Err(Failure::new(
            Code::UnknownOutcome,
            "the connection to the server was lost, which ends the session",
            "check what the command has done before you repeat it",
        )),
    }
}

fn io_failure(what: &str, error: &io::Error) -> Failure {
    Failure::local(format!("cannot {what}: {error}"))
}
