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
use holdfast_rt::{Clock as _, Disk, RealDisk, SystemClock};
use holdfast_server::{Ended, Journal, LogPosition, Note};
use holdfast_types::Epoch;
use serde_json::json;
use std::{path::Path, sync::Arc};

/// Explains, asks, fences, and prints the final position of the log.
pub fn run(args: FenceArgs, form: Form) -> Result<(), Failure> {
    let data_dir = args.data_dir.as_deref().unwrap_or(Path::new("."));
    crate::prerelease_data::check(data_dir)?;
    check_reason(&args.why.reason, "holdfast cluster fence --help")?;
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let dir = data_dir.join("log");
    let found = wal::position(&disk, &dir).map_err(|error| log_failure(&error))?;
    if let Some(epoch) = found.fenced {
        print(form, &found, epoch, "was already fenced");
        return Ok(());
    }
    let explained = explained(&found);
    let mut command =
        format!("holdfast cluster fence --data-dir {}", quoted(&data_dir.display().to_string()));
    if !args.why.reason.is_empty() {
        command.push_str(&format!(" --reason {}", quoted(&args.why.reason)));
    }
    if !confirm(form, &explained, &args.why.confirm, &command)? {
        return Ok(());
    }
    // The journal locks the directory: from here on no server can use it.
    let (journal, _) = Journal::open(&disk, data_dir).map_err(|error| journal_failure(&error))?;
    let now = wal::position(&disk, &dir).map_err(|error| log_failure(&error))?;
    check_token(&explained.token, &token(&now))?;
    let seen = LogPosition { node: Some(now.node), epoch: now.committed.epoch, event: now.committed.event };
    let write = |ended, reason: String| {
        let command = format!("cluster fence --data-dir {} ({})", data_dir.display(), explained.token);
        let note = Note::offline(ended, actor(), explained.act.clone(), command, reason);
        journal.append(SystemClock.now(), seen, note).map_err(|error| journal_failure(&error))
    };
    write(Ended::Confirmed, args.why.reason.clone())?;
    match wal::fence(&disk, &dir) {
        Ok(done) => {
            let epoch = done.fenced.unwrap_or(done.committed.epoch);
            print(form, &done, epoch, "is fenced");
            // The server stays fenced, and the journal has its confirmation.
            if let Err(failure) = write(Ended::Executed, position(&done.tail)) {
                output::note(&format!("note: {}", failure.problem.detail));
            }
            Ok(())
        }
        Err(error) => {
            let _reported_below = write(Ended::Failed, error.to_string());
            Err(log_failure(&error))
        }
    }
}

fn explained(found: &Position) -> Explained {
    Explained {
        act: format!("cluster fence {}", found.node),
        will: vec![
            format!("This marks the server {} as fenced in epoch {}.", found.node, found.committed.epoch),
            "It accepts no writes until it learns of a higher epoch, also after a restart.".to_owned(),
        ],
        touches: vec![format!("Only the server {} of cluster {} is affected.", found.node, found.cluster)],
        irreversible: vec!["Only a higher epoch lifts the mark.".to_owned()],
        invariants: vec![InvariantProof {
            name: "one_authority".to_owned(),
            proven_by:
                "a fence is not a vote: it deposes no leader, and the node continues to follow and to vote"
                    .to_owned(),
        }],
        overrides: Vec::new(),
        facts: facts(&found.tail, &found.committed),
        token: token(found),
        expires_ms: 0,
    }
}

/// Names the node and the end of its log.
fn token(found: &Position) -> String {
    format!("off_{}_{}_{}", found.node, found.tail.index, &hex(&found.tail)[..16])
}

fn print(form: Form, found: &Position, epoch: Epoch, how: &str) {
    let Position { cluster, node, tail, committed, .. } = found;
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
