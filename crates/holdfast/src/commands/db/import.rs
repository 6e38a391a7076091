//! `db import`: sends a dump to the agent of a database, answers its questions, and prints its report.
//!
//! [`holdfast_dump`] has the messages, and describes what the agent does.

use super::DatabaseArg;
use crate::{
    args::YesArgs,
    context::Context,
    failure::Failure,
    output,
    prompt::{self, confirm},
};
use clap::Args;
use holdfast_api::{
    Code,
    exec::{Action, Frame, Receiver, Request, Sender},
};
use holdfast_dump::{ClientReply, Message, Report, Table, table_lines};
use holdfast_types::Name;
use std::{
    future::pending,
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};
use tokio::{fs::File, task::spawn_blocking};

/// The longest message of an agent. The report of 100,000 tables fits.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// A dump in any format of pg_dump, or one of pg_dumpall, with or without gzip; - reads standard input
    file: PathBuf,
    #[command(flatten)]
    database: DatabaseArg,
    /// The database to take from a dump that has several
    #[arg(long, value_name = "NAME")]
    source_database: Option<String>,
    /// Import SQL although nothing in it shows that it is whole; --yes does not imply this
    #[arg(long)]
    assume_complete: bool,
    #[command(flatten)]
    yes: YesArgs,
}

/// Where the dump comes from.
enum Input {
    Stdin,
    File(File),
    /// A dump in the directory format, which is sent as a tar archive.
    Directory(PathBuf),
}

pub(super) async fn run(context: &Context, args: ImportArgs) -> Result<(), Failure> {
    let input = Input::open(&args.file).await?;
    let (name, _) = args.database.find(context).await?;
    let env = context.environment()?;
    confirm(args.yes, &format!("Replace everything in the database {name} of {env}?"))?;

    let process = Some(name.clone());
    let request = Request { process, instance: None, action: Action::Import, terminal: None, dry_run: false };
    let opened = context.client.exec(&env.names(), request).await;
    let mut session = opened.map_err(|error| explain_old_server(Failure::of_read(error)))?;

    let upload = async {
        input.send(&session.sender).await.map_err(|error| unreadable(&args.file, &error))?;
        session.sender.send(Frame::Eof).await;
        pending().await
    };
    let report = tokio::select! {
        report = converse(context, &args, &session.sender, &mut session.receiver) => report?,
        failed = upload => return failed,
    };

    print_report(context, &name, &report);
    Ok(())
}

impl Input {
    async fn open(path: &Path) -> Result<Self, Failure> {
        if path == Path::new("-") {
            return Ok(Self::Stdin);
        }
        if !path.is_dir() {
            return File::open(path).await.map(Self::File).map_err(|error| unreadable(path, &error));
        }

        if !path.join("toc.dat").is_file() {
            let what = format!("{} is a directory without toc.dat, so it is not a dump", path.display());
            return Err(Failure::usage(what, "name the file or the directory that pg_dump wrote"));
        }
        Ok(Self::Directory(path.to_owned()))
    }

    async fn send(self, sender: &Sender) -> io::Result<()> {
        match self {
            Self::Stdin => sender.copy(tokio::io::stdin(), Frame::Data).await,
            Self::File(file) => sender.copy(file, Frame::Data).await,
            Self::Directory(path) => {
                let (reader, writer) = io::pipe()?;
                let packed = spawn_blocking(move || pack(&path, writer));
                let reader = std::fs::File::from(OwnedFd::from(reader));
                sender.copy(File::from_std(reader), Frame::Data).await?;
                packed.await?
            }
        }
    }
}

fn pack(directory: &Path, writer: io::PipeWriter) -> io::Result<()> {
    let mut archive = tar::Builder::new(writer);
    archive.append_dir_all("dump", directory)?;
    archive.finish()
}

/// Handles the messages of the agent, up to its report.
async fn converse(
    context: &Context,
    args: &ImportArgs,
    sender: &Sender,
    receiver: &mut Receiver,
) -> Result<Report, Failure> {
    loop {
        let answer = match next_message(receiver).await? {
            Message::Progress(text) => {
                context.form.note(&output::plain(&text));
                continue;
            }
            Message::WhichDatabase(names) => ClientReply::Database(choose_database(args, names).await?),
            Message::IsComplete(tables) => {
                confirm_complete(args, &tables).await?;
                ClientReply::Complete
            }
            Message::Imported(report) => return Ok(report),
        };

        let answer = serde_json::to_vec(&answer).expect("it is plain data");
        sender.send(Frame::Data(answer.into())).await;
    }
}

/// Reads one message. The agent begins a new frame with each.
async fn next_message(receiver: &mut Receiver) -> Result<Message, Failure> {
    let mut line = Vec::new();
    while !line.ends_with(b"\n") {
        match receiver.next().await {
            Some(Frame::Started) => {}
            Some(Frame::Data(chunk)) if line.len() < MESSAGE_BYTES_MAX => line.extend_from_slice(&chunk),
            Some(Frame::Failed(problem)) => return Err(Failure::of_write(problem)),
            _ => return Err(unknown_outcome()),
        }
    }
    serde_json::from_slice(&line).map_err(|_| unknown_outcome())
}

async fn choose_database(args: &ImportArgs, names: Vec<String>) -> Result<String, Failure> {
    let list = output::plain(&names.join(", ")).into_owned();
    let name = match (&args.source_database, names.as_slice()) {
        (Some(name), _) | (None, [name]) => name.clone(),
        (None, _) if prompt::has_terminal() => {
            ask(format!("The dump has the databases {list}. Which one do you want to import? ")).await?
        }
        (None, _) => {
            let what = format!("the dump has several databases: {list}. The database is as it was");
            return Err(prompt::not_confirmed(&what, "the same command with --source-database NAME"));
        }
    };

    if !names.contains(&name) {
        let what = format!("the dump has no database {name} with any content. The database is as it was");
        return Err(Failure::usage(what, format!("name one of: {list}")));
    }
    Ok(name)
}

async fn confirm_complete(args: &ImportArgs, tables: &[Table]) -> Result<(), Failure> {
    if args.assume_complete {
        return Ok(());
    }

    output::note(
        "This SQL does not end with the closing comment of pg_dump, so it may have been cut short. It has:",
    );
    for line in table_lines(tables) {
        output::note(&output::plain(&line));
    }

    if prompt::has_terminal() {
        let answer = ask("Is that all of it? [y/N] ".to_owned()).await?;
        if matches!(answer.to_ascii_lowercase().as_str(), "y" | "yes") {
            return Ok(());
        }
    }
    Err(prompt::not_confirmed(
        "nothing shows that the dump is whole. The database is as it was",
        "if you have checked that those are all tables and rows, run the same command with --assume-complete",
    ))
}

/// Asks on a thread of its own, so that the session keeps its connection alive.
async fn ask(question: String) -> Result<String, Failure> {
    spawn_blocking(move || prompt::ask(&question)).await.expect("asking does not panic")
}

fn print_report(context: &Context, name: &Name, report: &Report) {
    context.form.print(report, || {
        output::line(&format!("✓ Imported the dump into {name}"));
        for line in report.lines() {
            output::line(&line);
        }
    });
    context.form.note(&format!(
        "What it had before is kept as app_before_import until the next import. To free that space, run: {} -c \
         'drop database app_before_import'",
        context.advice(&format!("holdfast db shell {name}"))
    ));
}

/// A server of version 1.0 cannot read the request.
fn explain_old_server(failure: Failure) -> Failure {
    if failure.problem.code != Code::InvalidRequest {
        return failure;
    }
    Failure::new(
        Code::InvalidRequest,
        "this command line imports dumps only with servers of version 1.1 or later. The database is as it was",
        "upgrade the cluster, or use the command line of its version",
    )
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::local(format!("{}: {error}", path.display()))
}

fn unknown_outcome() -> Failure {
    Failure::new(
        Code::UnknownOutcome,
        "the connection to the server was lost. The database has either all of the dump or none of it",
        "see which data it has before you import again: holdfast db shell",
    )
}
