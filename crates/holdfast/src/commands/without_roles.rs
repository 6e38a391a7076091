//! In a build without the feature `roles`, commands that need it say so.

use super::{
    Daily,
    audit::{AuditArgs, AuditVerb},
    cluster::ClusterVerb,
};
use crate::failure::Failure;
use clap::error::{ContextKind, ErrorKind};

/// The commands and subcommands of `cluster` that such a build lacks.
const ABSENT: &str = "up join server agent edge log init recover restore drill repair-backups";

/// Refuses the flags with which a command works offline.
pub fn check(command: &Daily) -> Result<(), Failure> {
    match command {
        Daily::Audit(AuditArgs { verb: Some(AuditVerb::Verify { data_dir: Some(_) }), .. }) => {
            Err(failure("--data-dir"))
        }
        Daily::Cluster(ClusterVerb::Fence(args)) if args.data_dir.is_some() => Err(failure("--data-dir")),
        Daily::Cluster(ClusterVerb::Backup(args)) if args.to.is_some() => Err(failure("--to")),
        _ => Ok(()),
    }
}

/// The failure for a command line that names an absent command.
pub fn absent_command_failure(error: &clap::Error) -> Option<Failure> {
    let word = error.get(ContextKind::InvalidSubcommand)?.to_string();
    let is_absent =
        error.kind() == ErrorKind::InvalidSubcommand && ABSENT.split(' ').any(|name| name == word);
    is_absent.then(|| failure(&word))
}

fn failure(word: &str) -> Failure {
    let what = format!("this build has no server, agent or edge, and so no `{word}` here; nothing was done");
    Failure::usage(what, "the same command on a Linux machine with the package")
}
