//! `holdfast volumes copy-in` and `copy-out`

use super::Target;
use crate::{context::Context, failure::Failure};
use bytes::Bytes;
use clap::Args;
use futures_util::Stream;
use holdfast_api::{
    ClientError, Code, Outcome, Problem,
    volume_copy::{self, CopyQuery},
};
use holdfast_archive::{self as archive, Owners};
use serde_json::json;
use std::{
    fs::{self, File},
    io::{self, IsTerminal, Read, Write},
    path::{Path, PathBuf},
};

#[derive(Debug, Args)]
pub struct CopyIn {
    /// A directory, whose content is copied; a file; or - for a tar archive on standard input
    #[arg(value_name = "DIR|FILE|-")]
    from: PathBuf,
    /// The volume, and a directory in it, which is created if necessary
    #[arg(value_name = "VOLUME[:PATH]")]
    to: String,
    /// Keep the numeric owners of the files [default: the owner of the directory that they are copied into]
    #[arg(long)]
    keep_owners: bool,
}

#[derive(Debug, Args)]
pub struct CopyOut {
    /// The volume, and a file or a directory in it, whose content is copied
    #[arg(value_name = "VOLUME[:PATH]")]
    from: String,
    /// A directory, which is created if necessary; or - for a tar archive on standard output
    #[arg(value_name = "DIR|-")]
    to: PathBuf,
    /// Copy from this snapshot
    #[arg(long, value_name = "NUMBER", conflicts_with = "backup")]
    snapshot: Option<u32>,
    /// Copy from this backup, or `latest`; its node needs room to restore it for a moment
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
}

async fn parse_target<'a>(context: &'a Context, text: &str) -> Result<(Target<'a>, CopyQuery), Failure> {
    let (name, path) = text.split_once(':').unwrap_or((text, ""));
    Ok((Target::typed(context, name.into()).await?, CopyQuery { path: path.into(), ..CopyQuery::default() }))
}

fn is_standard(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Copies a directory, a file, or a tar archive on standard input into a volume.
pub(super) async fn run_in(
    context: &Context,
    CopyIn { from, to, keep_owners }: CopyIn,
) -> Result<(), Failure> {
    let (target, query) = parse_target(context, &to).await?;
    let source = if is_standard(&from) {
        if io::stdin().is_terminal() {
            return Err(Failure::usage(
                "standard input is a terminal",
                "pipe a tar archive into the command",
            ));
        }
        None
    } else {
        let opened = open(&from).map_err(|error| {
            Failure::usage(format!("cannot read {}: {error}", from.display()), "name a directory or a file")
        })?;
        Some(opened)
    };

    let frames = volume_copy::produce(move |to| match source {
        Some((dir, name)) => archive::pack(&dir, &name, to),
        None => io::copy(&mut io::stdin().lock(), to).map(drop),
    });
    let query = CopyQuery { keep_owners, ..query };
    context.client.copy_in(&target.path(), &query, frames).await.map_err(|error| match error {
        ClientError::Problem(problem) => Failure::of_write(problem),
        ClientError::Unknown { .. } => {
            Failure::new(Code::UnknownOutcome, error.to_string(), "the same command copies everything again")
        }
        _ => Failure::of_read(error),
    })?;

    context.form.result(&json!({ "from": from.to_string_lossy(), "to": to }), || format!("copied into {to}"));
    Ok(())
}

/// A directory and what to pack in it. Links in a path that the user gives are followed.
fn open(path: &Path) -> io::Result<(File, PathBuf)> {
    let path = fs::canonicalize(path)?;
    if !path.is_dir()
        && let (Some(dir), Some(name)) = (path.parent(), path.file_name())
    {
        return Ok((File::open(dir)?, name.into()));
    }
    Ok((File::open(&path)?, PathBuf::new()))
}

/// Copies files from a volume into a directory, or as a tar archive to standard output.
pub(super) async fn run_out(
    context: &Context,
    CopyOut { from, to, snapshot, backup }: CopyOut,
) -> Result<(), Failure> {
    let (target, query) = parse_target(context, &from).await?;
    let query = CopyQuery { snapshot, backup, ..query };
    check_destination(&to)?;
    let frames = context.client.copy_out(&target.path(), &query).await.map_err(Failure::of_read)?;
    receive(context, frames, &from, &to, target.command("show")).await
}

/// Refuses to write an archive to a terminal.
pub(crate) fn check_destination(to: &Path) -> Result<(), Failure> {
    if is_standard(to) && io::stdout().is_terminal() {
        return Err(Failure::usage(
            "standard output is a terminal",
            "redirect it to a file, or name a directory",
        ));
    }
    Ok(())
}

/// Stores the files in these frames, and says so. `from` is what the user has named, and `hint` the way on after a failure.
pub(crate) async fn receive(
    context: &Context,
    frames: impl Stream<Item = Result<Bytes, ClientError>> + Send + 'static,
    from: &str,
    to: &Path,
    hint: String,
) -> Result<(), Failure> {
    let destination = to.to_owned();
    let result =
        volume_copy::consume(frames, move |archive: &mut dyn Read| store(archive, &destination)).await;
    result.map_err(|why| {
        let problem = Problem::new(Code::VolumeFailed, format!("the copy of {from} is not complete: {why}"));
        Failure::from(problem.with_outcome(Outcome::NotExecuted).with_hint(hint))
    })?;

    if !is_standard(to) {
        let to = to.to_string_lossy();
        context.form.result(&json!({ "from": from, "to": to }), || format!("copied into {to}"));
    }
    Ok(())
}

/// Unpacks a tar archive into a directory, or writes it to standard output for `-`.
fn store(tar: &mut dyn Read, destination: &Path) -> io::Result<()> {
    if is_standard(destination) {
        io::copy(tar, &mut io::stdout().lock())?;
        return io::stdout().flush();
    }

    let dir = fs::create_dir_all(destination)
        .and_then(|()| File::open(destination))
        .map_err(|error| io::Error::other(format!("{}: {error}", destination.display())))?;
    archive::unpack(tar, &dir, Path::new(""), Owners::Caller)
}
