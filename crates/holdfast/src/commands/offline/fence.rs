//! `holdfast cluster fence --data-dir`: fences a server that is not running, on its own disk.

use super::guarded::{check_reason, check_token, confirm, facts, hex, position_json};
use crate::{
    commands::{cluster::args::FenceArgs, confirm::quoted},
    failure::Failure,
    output::{self, Form},
    roles::offline_log::{actor, journal_failure, log_failure, position},
};
use holdfast_api::{Explained, InvariantProof};
use holdfast_log::wal::{self, Position};
use holdfast_os::{Clock as _, Disk, RealDisk, SystemClock};
use holdfast_server::{Ended, Journal, LogPosition, Note};
use holdfast_types::Epoch;
use serde_json::json;
use std::{path::Path, sync::Arc};

/// Fences a stopped server, so that it accepts no writes until it learns of a higher epoch.
///
/// The user must confirm this. The action is recorded in the server's audit journal.
pub fn run(args: FenceArgs, form: Form) -> Result<(), Failure> {
    let data_dir = args.data_dir.as_deref().unwrap_or(Path::new("."));
    crate::prerelease_data::check(data_dir)?;
    check_reason(&args.why.reason, "holdfast cluster fence --help")?;

    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let log_dir = data_dir.join("log");
    let shown_position = wal::position(&disk, &log_dir).map_err(|error| log_failure(&error))?;
    if let Some(epoch) = shown_position.fenced {
        print(form, &shown_position, epoch, "was already fenced");
        return Ok(());
    }

    let explained = explain(&shown_position);
    let mut command =
        format!("holdfast cluster fence --data-dir {}", quoted(&data_dir.display().to_string()));
    if !args.why.reason.is_empty() {
        command.push_str(&format!(" --reason {}", quoted(&args.why.reason)));
    }
    if !confirm(form, &explained, &args.why.confirm, &command)? {
        return Ok(());
    }

    // Opening the journal locks the directory. Until then a server could still write to the log, so check that the log
    // still ends at the position that the user has confirmed.
    let (journal, _) = Journal::open(&disk, data_dir).map_err(|error| journal_failure(&error))?;
    let locked_position = wal::position(&disk, &log_dir).map_err(|error| log_failure(&error))?;
    check_token(&explained.token, &confirmation_token(&locked_position))?;

    let audit = AuditTrail { journal, data_dir, explained: &explained, position: &locked_position };
    audit.record(Ended::Confirmed, args.why.reason.clone())?;
    let fenced_position = match wal::fence(&disk, &log_dir) {
        Ok(position) => position,
        Err(error) => {
            let _best_effort = audit.record(Ended::Failed, error.to_string());
            return Err(log_failure(&error));
        }
    };

    let fenced_epoch = fenced_position.fenced.unwrap_or(fenced_position.committed.epoch);
    print(form, &fenced_position, fenced_epoch, "is fenced");

    // The server is fenced and the journal has the confirmation, so a failure to record the success is not an error.
    if let Err(failure) = audit.record(Ended::Executed, position(&fenced_position.tail)) {
        output::note(&format!("note: {}", failure.problem.detail));
    }
    Ok(())
}

/// Records the steps of a fence in the audit journal.
struct AuditTrail<'a> {
    journal: Journal,
    data_dir: &'a Path,
    explained: &'a Explained,
    position: &'a Position,
}

impl AuditTrail<'_> {
    fn record(&self, ended: Ended, reason: String) -> Result<(), Failure> {
        let Position { node, committed, .. } = self.position;
        let log_position = LogPosition { node: Some(*node), epoch: committed.epoch, event: committed.event };
        let command =
            format!("cluster fence --data-dir {} ({})", self.data_dir.display(), self.explained.token);
        let note = Note::offline(ended, actor(), self.explained.act.clone(), command, reason);
        self.journal
            .append(SystemClock.now(), log_position, note)
            .map_err(|error| journal_failure(&error))?;
        Ok(())
    }
}

fn explain(log: &Position) -> Explained {
    Explained {
        act: format!("cluster fence {}", log.node),
        will: vec![
            format!("This marks the server {} as fenced in epoch {}.", log.node, log.committed.epoch),
            "It accepts no writes until it learns of a higher epoch, also after a restart.".to_owned(),
        ],
        touches: vec![format!("Only the server {} of cluster {} is affected.", log.node, log.cluster)],
        irreversible: vec!["Only a higher epoch lifts the mark.".to_owned()],
        invariants: vec![InvariantProof {
            name: "one_authority".to_owned(),
            proven_by:
                "a fence is not a vote: it deposes no leader, and the node continues to follow and to vote"
                    .to_owned(),
        }],
        overrides: Vec::new(),
        facts: facts(&log.tail, &log.committed),
        token: confirmation_token(log),
        expires_ms: 0,
    }
}

/// Names the node and the end of its log.
fn confirmation_token(log: &Position) -> String {
    format!("off_{}_{}_{}", log.node, log.tail.index, &hex(&log.tail)[..16])
}

fn print(form: Form, log: &Position, epoch: Epoch, how: &str) {
    let Position { cluster, node, tail, committed, .. } = log;
    let json = json!({
        "cluster": cluster, "node": node, "fenced": epoch,
        "tail": position_json(tail), "committed": position_json(committed),
    });
    form.result(&json, || {
        let end = position(tail);
        let chain = hex(tail);
        let committed = position(committed);
        format!(
            "{node} {how} in epoch {epoch}\nits log ends at {end}, chain {chain}\nknown as committed: {committed}"
        )
    });
}
