//! Arguments of commands that ask a server or, with one of these flags, work offline.

use crate::{
    args::{
        KeyArgs,
        declarations::{Enables, Mode, Uses},
    },
    commands::confirm::OptionalReasonArgs,
};
use clap::Args;
use std::{num::NonZeroUsize, path::PathBuf};

/// The id of a backup.
type Id = cfg_select! { feature = "roles" => holdfast_backup::Id, _ => String };

#[derive(Clone, Debug, Args)]
pub struct FenceArgs {
    /// The name or id of the server [default: the server that gets the request]
    #[arg(conflicts_with = "data_dir")]
    pub node: Option<String>,
    /// Fence the server of this data directory offline; it must not be running
    #[arg(long, value_name = "DIR")]
    #[arg(add = Mode(Uses::LOCAL))]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub why: OptionalReasonArgs,
}

#[derive(Clone, Debug, Args)]
pub struct BackupArgs {
    /// The destination: a directory, or s3://BUCKET/PREFIX with the usual AWS_… variables. Without it the server makes a
    /// backup now, with its own settings
    #[arg(long, value_name = "PLACE")]
    #[arg(add = Mode(Uses::LOCAL))]
    #[arg(add = Enables::DataDir)]
    pub to: Option<String>,
    #[command(flatten)]
    pub key: KeyArgs,
    /// The data directory of the server, which may be running
    #[arg(long, env = "HOLDFAST_DATA_DIR", default_value = ".holdfast", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// List the backups; with the key also the cluster of each
    #[arg(long, requires = "to", conflicts_with_all = ["verify", "keep", "whole"])]
    pub list: bool,
    /// Read a backup and the archived entries after it, and verify them [default: the latest backup]
    #[arg(long, value_name = "ID", num_args = 0..=1, requires = "to", conflicts_with_all = ["keep", "whole"])]
    pub verify: Option<Option<Id>>,
    /// Delete all but the last N backups afterwards
    #[arg(long, value_name = "N", requires = "to")]
    pub keep: Option<NonZeroUsize>,
    /// Upload everything again, including unchanged objects
    #[arg(long, requires = "to")]
    pub whole: bool,
}
