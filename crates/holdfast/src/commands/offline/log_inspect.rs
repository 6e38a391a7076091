//! `log`: the log on this machine's disk, read without a server and without its lock, and its move to PostgreSQL

use super::log_copy_migrate;
use crate::{
    args::declarations::Uses,
    failure::Failure,
    output::{self, Form},
};
use clap::{Args, Subcommand};
use holdfast_api::{Code, EventRow, Outcome, Problem, Subject};
use holdfast_domain::{Envelope, codec};
use holdfast_log::wal::{self, OpenError, Report, ScanError};
use holdfast_os::RealDisk;
use holdfast_types::{Epoch, EventId};
use serde::Serialize;
use std::{
    io::{self, BufWriter, ErrorKind, Write},
    path::{Path, PathBuf},
};

/// The location of a log.
#[derive(Debug, Args)]
pub struct LogPlace {
    /// The data directory of a server
    #[arg(long, env = "HOLDFAST_DATA_DIR", default_value = ".holdfast", value_name = "DIR")]
    pub data_dir: PathBuf,
}

#[derive(Debug, Subcommand)]
pub enum LogVerb {
    /// Verify every record
    #[command(add = Uses::LOCAL)]
    Verify(LogPlace),
    /// Print events, one per line
    #[command(add = Uses::LOCAL)]
    Cat {
        #[command(flatten)]
        place: LogPlace,
        /// Only print events after this one
        #[arg(long, default_value = "0", value_name = "N")]
        after: EventId,
        /// The maximum number of events
        #[arg(long, value_name = "N")]
        limit: Option<usize>,
    },
    /// Export events to a file, one JSON object per line
    #[command(add = Uses::LOCAL)]
    Export {
        #[command(flatten)]
        place: LogPlace,
        /// The file to create
        #[arg(long, short)]
        output: PathBuf,
    },
    /// Move the log to PostgreSQL or back; stop all servers, and run it on each
    #[command(add = Uses::LOCAL)]
    Copy(log_copy_migrate::CopyArgs),
    /// Create or update the tables of the log in PostgreSQL
    #[command(add = Uses::LOCAL)]
    Migrate(log_copy_migrate::MigrateArgs),
}

/// Runs the command.
pub async fn run(verb: LogVerb, form: Form) -> Result<(), Failure> {
    match verb {
        LogVerb::Verify(place) => verify(&directory(&place)?, form),
        LogVerb::Cat { place, after, limit } => cat(&directory(&place)?, after, limit, form),
        LogVerb::Copy(args) => log_copy_migrate::copy(args, form).await,
        LogVerb::Migrate(args) => log_copy_migrate::migrate(args, form).await,
        LogVerb::Export { place, output } => export(&directory(&place)?, &output, form),
    }
}

/// The directory of the log in a server's data directory.
fn directory(place: &LogPlace) -> Result<PathBuf, Failure> {
    crate::prerelease_data::check(&place.data_dir)?;
    let dir = place.data_dir.join("log");
    if dir.is_dir() {
        return Ok(dir);
    }
    let what = format!("{} is not a server's data directory: it has no log/", place.data_dir.display());
    Err(Failure::new(Code::NotFound, what, "name it with --data-dir DIR"))
}

/// The result of a verification as JSON.
#[derive(Debug, Serialize)]
struct Verified {
    good: bool,
    cluster: String,
    events: u64,
    entries: u64,
    head: EventId,
    segments: usize,
    archived: usize,
    snapshots: usize,
    torn_tail: Option<String>,
    problems: Vec<String>,
}

fn problem_text(problem: &wal::Problem) -> String {
    format!("{} at offset {}: {}", problem.path.display(), problem.offset, problem.what)
}

fn verify(dir: &Path, form: Form) -> Result<(), Failure> {
    let report = wal::verify(&RealDisk, dir).map_err(|error| broken(&error))?;
    let undecodable = if report.is_good() { decode_all(dir)? } else { None };
    let verified = verified(&report, undecodable);
    match form {
        Form::Json => output::outcome_json(&verified),
        Form::Text => output::outcome(&verified_text(&verified)),
    }

    if verified.good {
        return Ok(());
    }
    let what = format!("the log is damaged in {} places", verified.problems.len());
    Err(Problem::new(Code::Internal, what)
        .with_outcome(Outcome::NotExecuted)
        .with_hint("keep this directory as it is and restore a copy of it from before the damage")
        .into())
}

fn verified_text(verified: &Verified) -> String {
    let Verified { events, entries, head, segments, archived, snapshots, .. } = verified;
    let mut lines = vec![format!(
        "{events} events in {entries} entries up to event {head}; {segments} segments, {archived} archived, \
         {snapshots} snapshots"
    )];
    if let Some(tail) = &verified.torn_tail {
        lines.push(format!("torn end, never acknowledged, cut off at the next start: {tail}"));
    }
    lines.extend(verified.problems.iter().map(|problem| format!("DAMAGED  {problem}")));
    if verified.good {
        lines.push("all records are intact".to_owned());
    }
    lines.join("\n") + "\n"
}

fn verified(report: &Report, undecodable: Option<String>) -> Verified {
    let mut problems: Vec<String> = report.problems.iter().map(problem_text).collect();
    problems.extend(undecodable);
    Verified {
        good: problems.is_empty(),
        cluster: report.cluster.clone(),
        events: report.events,
        entries: report.entries,
        head: report.head.event,
        segments: report.segments,
        archived: report.archived,
        snapshots: report.snapshots,
        torn_tail: report.torn_tail.as_ref().map(problem_text),
        problems,
    }
}

/// Decodes every event, and returns the first error.
fn decode_all(dir: &Path) -> Result<Option<String>, Failure> {
    let mut first = None;
    each_event(dir, EventId::ZERO, |id, epoch, bytes| {
        if first.is_none() {
            first = codec::decode(id, epoch, bytes).err();
        }
    })?;
    first.as_ref().map(as_damage).transpose()
}

/// Describes an unreadable event as damage. Fails if it is merely newer than this program, which no restore would mend.
fn as_damage(error: &codec::Error) -> Result<String, Failure> {
    if matches!(error, codec::Error::Newer { version: 1.., .. }) {
        let what = format!("all records are intact, but {error}");
        return Err(Failure::new(Code::Conflict, what, "start the newer holdfast that wrote it"));
    }
    Ok(error.to_string())
}

/// Calls `each` with every event after this one, without locking the log.
pub fn each_event(
    dir: &Path,
    after: EventId,
    mut each: impl FnMut(EventId, Epoch, &[u8]),
) -> Result<(), Failure> {
    let scanned = wal::scan(&RealDisk, dir, after, |header, events| {
        if !matches!(header.kind, holdfast_log::Kind::Batch | holdfast_log::Kind::Proposal) {
            return;
        }
        for (index, event) in events.iter().enumerate() {
            let id = header.first.plus(index as u64);
            if id > after {
                each(id, header.epoch, event);
            }
        }
    });
    scanned.map_err(|error| broken(&error))
}

fn broken(error: &ScanError) -> Failure {
    let problem = Problem::new(Code::Internal, error.to_string()).with_outcome(Outcome::NotExecuted);
    problem.with_hint(hint_for(error)).into()
}

/// What helps where a log cannot be read through.
fn hint_for(error: &ScanError) -> &'static str {
    let disk = match error {
        ScanError::Disk(disk) | ScanError::Open(OpenError::Disk(disk)) => Some(disk.source.kind()),
        _ => None,
    };
    match (error, disk) {
        (_, Some(ErrorKind::PermissionDenied)) => "run it as the user that owns this directory",
        (_, Some(ErrorKind::ReadOnlyFilesystem)) => {
            "mount the file system writable again: mount -o remount,rw"
        }
        (_, Some(_)) => "check the disk: dmesg, and smartctl -a",
        (ScanError::Open(OpenError::NewerFormat { .. }), _) => "start the newer holdfast that wrote it",
        (ScanError::Open(OpenError::Locked { .. }), _) => "stop the process that has it open",
        (ScanError::Open(OpenError::NotCreated { .. }), _) => {
            "name a server's data directory with --data-dir"
        }
        _ => "keep this directory as it is and restore a copy of it from before the damage",
    }
}

/// An event as in the API.
fn row(envelope: &Envelope) -> EventRow {
    let Envelope { id, epoch, at, actor, request, cause, sequence, event, .. } = envelope;
    let actor = actor.to_string();
    let subject = serde_json::to_value(event.subject()).expect("a subject is plain data");
    let subject_id = subject.as_object().and_then(|one| one.values().next()?.as_str()).unwrap_or_default();
    EventRow {
        app: None,
        env: None,
        id: *id,
        at: *at,
        kind: event.kind().to_owned(),
        subject: Subject { kind: event.subject().kind(), id: subject_id.to_owned(), sequence: *sequence },
        actor,
        actor_name: None,
        request_id: *request,
        epoch: *epoch,
        cause: *cause,
        data: data(event),
    }
}

/// The fields of an event, without the tag of its kind and without hashes of secrets.
fn data(event: &holdfast_domain::Event) -> serde_json::Value {
    // The fields are seeds and the hashes of recovery codes.
    if let holdfast_domain::Event::SecondFactor(_) = event {
        return serde_json::json!({});
    }

    let mut payload = match serde_json::to_value(event).expect("an event is plain data") {
        serde_json::Value::Object(tagged) if tagged.len() == 1 => {
            tagged.into_iter().next().map_or(serde_json::Value::Null, |(_, payload)| payload)
        }
        other => other,
    };
    if let Some(fields) = payload.as_object_mut() {
        fields.remove("hash");
    }
    payload
}

fn decoded(id: EventId, epoch: Epoch, bytes: &[u8]) -> Result<EventRow, Failure> {
    codec::decode(id, epoch, bytes).map(|envelope| row(&envelope)).map_err(|error| {
        Problem::new(Code::Internal, error.to_string())
            .with_outcome(Outcome::NotExecuted)
            .with_hint("read it with the Holdfast that wrote it, or a newer one")
            .into()
    })
}

fn cat(dir: &Path, after: EventId, limit: Option<usize>, form: Form) -> Result<(), Failure> {
    let mut left = limit.unwrap_or(usize::MAX);
    let mut failure = None;
    each_event(dir, after, |id, epoch, bytes| {
        if left == 0 || failure.is_some() {
            return;
        }
        left -= 1;
        match decoded(id, epoch, bytes) {
            Ok(row) => crate::commands::events::print_in_full(form, &row),
            Err(error) => failure = Some(error),
        }
    })?;
    failure.map_or(Ok(()), Err)
}

/// Writes all events of a log to a new file, as one line of JSON each.
fn export(dir: &Path, to: &Path, form: Form) -> Result<(), Failure> {
    let file = std::fs::OpenOptions::new().write(true).create_new(true).open(to);
    let mut out = BufWriter::new(file.map_err(|error| unwritable(to, &error))?);

    // The callback cannot stop the scan, so it remembers the first failure and skips all later events.
    let mut count = 0_u64;
    let mut failure = None;
    each_event(dir, EventId::ZERO, |id, epoch, bytes| {
        if failure.is_some() {
            return;
        }
        let written = match decoded(id, epoch, bytes) {
            Ok(row) => write_line(&mut out, &row).map_err(|error| unwritable(to, &error)),
            Err(undecodable) => Err(undecodable),
        };
        match written {
            Ok(()) => count += 1,
            Err(error) => failure = Some(error),
        }
    })?;
    if let Some(failure) = failure {
        return Err(failure);
    }

    let file = out.into_inner().map_err(|error| unwritable(to, error.error()))?;
    file.sync_all().map_err(|error| unwritable(to, &error))?;
    form.print(&serde_json::json!({ "events": count, "file": to.display().to_string() }), || {
        output::note(&format!("{count} events written to {}", to.display()))
    });
    Ok(())
}

fn write_line(out: &mut impl Write, row: &EventRow) -> io::Result<()> {
    serde_json::to_writer(&mut *out, row)?;
    out.write_all(b"\n")
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::local(format!("{} cannot be written: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;
    use holdfast_os::{DiskError, Operation};

    #[test]
    fn event_of_a_newer_version_is_no_damage() {
        for (version, is_damage) in [(0, true), (1, true), (200, false)] {
            let error = codec::decode(EventId::new(1), Epoch::new(1), &[version]).expect_err("no event");
            assert_eq!(as_damage(&error).is_ok(), is_damage, "{error}");
        }
    }

    #[test]
    fn suggests_remedy_for_each_error() {
        let disk = |kind: ErrorKind| {
            hint_for(&ScanError::Disk(DiskError::new(Operation::Read, Path::new("log/1.seg"), kind.into())))
        };
        assert_wording!("no permission", disk(ErrorKind::PermissionDenied));
        assert!(disk(ErrorKind::ReadOnlyFilesystem).contains("remount,rw"));
        let newer = OpenError::NewerFormat { dir: PathBuf::from("log"), found: 9 };
        assert_wording!("newer format", hint_for(&newer.into()));
        let damaged = OpenError::FormatDamaged { path: PathBuf::from("log/format") };
        for error in [damaged.into(), ScanError::Open(OpenError::NotCreated { dir: PathBuf::from("log") })] {
            assert!(!hint_for(&error).contains("log verify"), "{error}");
        }
    }
}
