//! Commands that work on the data directory of a server, or on its backups. They need no running server, but its code.

mod audit;
pub mod cluster_init_join;
mod fence;
mod guarded;
mod log_backup;
pub mod log_copy_migrate;
pub mod log_inspect;
pub mod quorum_recovery;
pub mod recover_from_backups;
mod repair_backups;

use super::{
    Daily,
    audit::{AuditArgs, AuditVerb},
    backups::BackupsVerb,
    cluster::ClusterVerb,
};
use crate::{
    args::{OptionalVerb, declarations::Uses},
    failure::Failure,
    output::Form,
};
use clap::Subcommand;

// Subcommands of `cluster`. A doc comment here would replace the help of that command.
#[derive(Debug, Subcommand)]
pub enum OfflineVerb {
    /// Create a cluster with this machine as its first server
    #[command(add = Uses::LOCAL)]
    Init(Box<cluster_init_join::InitArgs>),
    /// Join this machine to a cluster as a server
    #[command(add = Uses::LOCAL)]
    Join(Box<cluster_init_join::JoinArgs>),
    /// Create a new cluster from the disk of one server, after a permanent loss of quorum
    #[command(add = Uses::LOCAL)]
    Recover(quorum_recovery::RecoverArgs),
    /// Restore a backup into a new data directory, up to any event or time
    #[command(add = Uses::LOCAL)]
    Restore(log_backup::RestoreArgs),
    /// Test the latest backup: restore it to a temporary directory and replay every event
    #[command(add = Uses::LOCAL)]
    Drill(log_backup::DrillArgs),
    /// Return a backup destination to its cluster after another cluster has used it by mistake
    #[command(add = Uses::LOCAL)]
    RepairBackups(repair_backups::RepairBackupsArgs),
}

/// Runs a command if it works offline. Any other command is returned to the caller.
pub async fn run(command: Daily, form: Form) -> Result<Option<Daily>, Failure> {
    match command {
        Daily::Log(verb) => log_inspect::run(verb, form).await?,
        Daily::Audit(AuditArgs { verb: Some(AuditVerb::Verify { data_dir: Some(dir) }), .. }) => {
            audit::verify(&dir, form)?;
        }
        Daily::Backups(OptionalVerb { verb: Some(BackupsVerb::Offline(verb)) }) => {
            recover_from_backups::run(verb, form).await?
        }
        Daily::Cluster(ClusterVerb::Fence(args)) if args.data_dir.is_some() => fence::run(args, form)?,
        Daily::Cluster(ClusterVerb::Backup(args)) if args.to.is_some() => {
            log_backup::backup(args, form).await?
        }
        Daily::Cluster(ClusterVerb::Offline(verb)) => match verb {
            OfflineVerb::Init(args) => cluster_init_join::init(*args, form).await?,
            OfflineVerb::Join(args) => cluster_init_join::join(*args, form).await?,
            OfflineVerb::Recover(args) => quorum_recovery::run(args, form).await?,
            OfflineVerb::Restore(args) => log_backup::restore(args, form).await?,
            OfflineVerb::Drill(args) => log_backup::drill(args, form).await?,
            OfflineVerb::RepairBackups(args) => repair_backups::run(args, form).await?,
        },
        command => return Ok(Some(command)),
    }
    Ok(None)
}
