//! `holdfast config render`: keeps a file up to date, and notifies its reader when it changes.
//!
//! A marker file beside it says that the reader was not notified yet. It is created before the file changes, and deleted
//! after a successful notification, so that neither a failed command nor a crash loses one. Without a marker file the
//! reader is notified at each start.

use super::{
    subscription::{FollowArgs, Kind, Subscription},
    template::{RenderError, Text, TextArgs},
};
use crate::{
    context::{Context, WAIT_DEFAULT},
    failure::Failure,
    files::{self, replace::replace_after},
    output,
};
use clap::{Args, ValueEnum};
use holdfast_client::Document;
use holdfast_types::{DurationMs, limits};
use rustix::{
    fs::{Access, access},
    io::Errno,
    process::{Pid, Signal, kill_process},
};
use std::{
    cell::Cell,
    fs::{self, File, OpenOptions},
    io,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
};

#[derive(Debug, Args)]
pub struct RenderArgs {
    #[command(flatten)]
    pub follow: FollowArgs,
    #[command(flatten)]
    pub text: TextArgs,
    /// The file to write; an existing file keeps its mode and owner
    #[arg(long, value_name = "FILE")]
    pub to: PathBuf,
    /// Write the file once and exit
    #[arg(long)]
    pub once: bool,
    /// When the file has changed, send this signal to the process of --pid-file: HUP, USR1, USR2 or TERM
    #[arg(long, value_name = "SIGNAL", requires = "pid_file")]
    pub signal: Option<SignalName>,
    /// The file with the id of that process
    #[arg(long, value_name = "FILE", requires = "signal")]
    pub pid_file: Option<PathBuf>,
    /// When the file has changed, run this shell command; it is retried until it succeeds
    #[arg(long, value_name = "COMMAND", conflicts_with = "signal")]
    pub command: Option<String>,
    /// Delay updates by a random part of this time, so that not all machines of a fleet reload at once
    #[arg(long, value_name = "DURATION", default_value = "0ms", conflicts_with = "once")]
    pub spread: DurationMs,
}

/// Signals on which programs reload their configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "UPPER")]
pub enum SignalName {
    Hup,
    Usr1,
    Usr2,
    Term,
}

/// The file cannot be brought up to date, or its reader cannot be notified.
#[derive(Debug, thiserror::Error)]
enum UpdateError {
    /// The text of the file cannot be rendered.
    #[error(transparent)]
    Render(#[from] RenderError),
    /// The file cannot be written.
    #[error("{} cannot be written: {error}", path.display())]
    Write { path: PathBuf, error: io::Error },
    /// The process of `--pid-file` cannot be signalled.
    #[error("no signal was sent: {}: {error}", pid_file.display())]
    Signal { pid_file: PathBuf, error: SignalError },
    /// The shell for `--command` does not start.
    #[error("{command:?} cannot be run: {error}")]
    CommandNotRun { command: String, error: io::Error },
    /// The command has ended without success.
    #[error("{command:?} ended with {status}")]
    CommandFailed { command: String, status: ExitStatus },
    /// The command has not ended in time.
    #[error("{command:?} timed out after {WAIT_DEFAULT} and was killed")]
    CommandTimedOut { command: String },
}

/// Why the process of `--pid-file` got no signal.
#[derive(Debug, thiserror::Error)]
enum SignalError {
    /// The file cannot be read.
    #[error("{0}")]
    Unreadable(io::Error),
    /// The file has no id of a process that may be signalled.
    #[error("it has no process id")]
    NoPid,
    /// The system refuses the signal.
    #[error("{0}")]
    Refused(Errno),
}

/// What happens after a failed notification.
const RETRIED: &str = "it is retried";

/// Writes the file and, without `--once`, keeps it up to date until it is stopped.
pub async fn run(context: &Context, args: RenderArgs) -> Result<(), Failure> {
    let text = Text::from_args(&args.text, Some(&args.to))?.expect("the arguments require one");
    let subscription = Subscription::open(context, &args.follow, Kind::Interactive)?;
    let deadline = context.deadline(limits::CLIENT_RESPONSE_TIMEOUT);
    let mut document = subscription.first(Some(deadline)).await?.document;
    let unchanged = format!("{} is unchanged", args.to.display());

    // At the start only the marker file knows whether the reader was notified.
    let mut is_pending = true;
    write(&text, &args, &document, &mut is_pending)
        .map_err(|why| Failure::usage(format!("{why}; {unchanged}"), "fix the error and try again"))?;
    let notified = notify(&args, &mut is_pending).await;
    if args.once {
        subscription.end().await;
        return notified.map_err(|error| Failure::local(error.to_string()));
    }

    let mut failed = subscription.report(notified.as_ref().err(), None, RETRIED);
    loop {
        document = subscription.next(&document, failed.as_ref(), args.spread).await?;
        let (result, instead) = match write(&text, &args, &document, &mut is_pending) {
            Ok(()) => (notify(&args, &mut is_pending).await, RETRIED),
            Err(why) => (Err(why), unchanged.as_str()),
        };
        failed = subscription.report(result.as_ref().err(), failed, instead);
    }
}

/// Writes the file, and notes whether its reader must be notified.
fn write(
    text: &Text,
    args: &RenderArgs,
    document: &Document,
    is_pending: &mut bool,
) -> Result<(), UpdateError> {
    let to = &args.to;
    let has_reader = args.signal.is_some() || args.command.is_some();
    let new = text.render(document)?;

    let has_new_values = Cell::new(false);
    let is_changed = replace_after(to, new.as_bytes(), || {
        let has_same_values = fs::read_to_string(to).is_ok_and(|old| text.is_equivalent(&old, &new));
        has_new_values.set(!has_same_values);
        if has_reader && !has_same_values { create_marker(&marker(to)) } else { Ok(()) }
    })
    .map_err(|error| UpdateError::Write { path: to.clone(), error })?;

    *is_pending |= has_new_values.get();
    if is_changed {
        output::note(&format!("{} is up to date with event {}", to.display(), document.event));
    }
    Ok(())
}

/// The marker file, in the directory of the real file.
fn marker(file: &Path) -> PathBuf {
    let real = fs::canonicalize(file).unwrap_or_else(|_| file.to_path_buf());
    let name = real.file_name().unwrap_or_default().to_string_lossy().into_owned();
    real.with_file_name(format!(".{name}.untold"))
}

/// Whether the user of the file can write its directory.
fn can_create(marker: &Path) -> bool {
    access(files::parent(marker), Access::WRITE_OK).is_ok()
}

/// Creates a marker file that survives a power failure.
fn create_marker(marker: &Path) -> io::Result<()> {
    if !can_create(marker) {
        return Ok(());
    }
    match OpenOptions::new().write(true).create_new(true).open(marker) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => File::open(files::parent(marker))?.sync_all(),
    }
}

/// Notifies the reader of the file, if that is pending: the marker file says so, or memory where there can be none.
async fn notify(args: &RenderArgs, is_pending: &mut bool) -> Result<(), UpdateError> {
    let marker = marker(&args.to);
    let is_due = marker.exists() || (!can_create(&marker) && *is_pending);
    if !is_due {
        return Ok(());
    }

    if let (Some(signal), Some(pid_file)) = (args.signal, &args.pid_file) {
        send_signal(pid_file, signal)
            .map_err(|error| UpdateError::Signal { pid_file: pid_file.clone(), error })?;
    } else if let Some(command) = &args.command {
        run_shell(command).await?;
    } else {
        return Ok(());
    }

    // If it stays, the reader is notified once more.
    let _removed = fs::remove_file(&marker);
    *is_pending = false;
    Ok(())
}

async fn run_shell(command: &str) -> Result<(), UpdateError> {
    let mut shell = tokio::process::Command::new("/bin/sh");
    let ended = shell.arg("-c").arg(command).stdin(Stdio::null()).kill_on_drop(true).status();
    let result = tokio::time::timeout(WAIT_DEFAULT.into(), ended).await;

    let command = command.to_owned();
    match result {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(UpdateError::CommandFailed { command, status }),
        Ok(Err(error)) => Err(UpdateError::CommandNotRun { command, error }),
        Err(_) => Err(UpdateError::CommandTimedOut { command }),
    }
}

fn send_signal(file: &Path, signal: SignalName) -> Result<(), SignalError> {
    let text = fs::read_to_string(file).map_err(SignalError::Unreadable)?;

    // A damaged file must not signal a process group or the init process.
    let pid = match text.trim().parse::<i32>() {
        Ok(number) if number > 1 => Pid::from_raw(number),
        _ => None,
    };
    let pid = pid.ok_or(SignalError::NoPid)?;
    kill_process(pid, signal.into()).map_err(SignalError::Refused)
}

impl From<SignalName> for Signal {
    fn from(name: SignalName) -> Self {
        match name {
            SignalName::Hup => Self::HUP,
            SignalName::Usr1 => Self::USR1,
            SignalName::Usr2 => Self::USR2,
            SignalName::Term => Self::TERM,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::config::template::tests::document;
    use clap::Parser;
    use serde_json::json;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: RenderArgs,
    }

    fn args_for(to: &Path, command: &str) -> RenderArgs {
        let to = to.to_str().expect("text");
        Line::parse_from(["render", "shop", "--format", "env", "--command", command, "--to", to]).args
    }

    #[test]
    fn quoting_only_change_does_not_notify() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("a.env");
        let args = args_for(&file, "true");
        let text = Text::from_args(&args.text, Some(&file)).ok().flatten().expect("a form");
        // As release 0.1 wrote it.
        fs::write(&file, "DB_HOST=\"a \\$b\"\n").expect("written");
        for (value, is_notified) in [("a $b", false), ("c", true)] {
            let mut is_pending = false;
            write(&text, &args, &document(&[("db/host", json!(value))]), &mut is_pending).expect("written");
            assert_eq!((is_pending, marker(&file).exists()), (is_notified, is_notified), "{value}");
            assert!(fs::read_to_string(&file).expect("read").starts_with("DB_HOST="), "{value}");
        }
        assert_eq!(fs::read_to_string(&file).expect("read"), "DB_HOST=c\n");
    }

    /// Where no mark can be made, as in a directory that is not there.
    #[tokio::test]
    async fn notifies_once_per_change_without_marker_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = dir.path().join("log");
        let args = args_for(&dir.path().join("none/a.env"), &format!("echo >> {}", log.display()));
        let mut is_pending = true;
        for (is_new, all) in [(false, 1), (false, 1), (true, 2), (false, 2)] {
            is_pending |= is_new;
            notify(&args, &mut is_pending).await.expect("notified");
            assert_eq!(fs::read(&log).expect("it was notified").len(), all);
        }
    }
}
