//! The options of a server for scheduled backups of its log, and their defaults.

use crate::args::KeyArgs;
use clap::Args;
use holdfast_types::{ByteSize, DurationMs, limits};
use std::{fmt, num::NonZeroUsize, path::PathBuf, str::FromStr};

/// The default number of backups to keep.
const BACKUPS_KEPT: usize = 14;
/// The default interval of log archiving.
const ARCHIVE_INTERVAL: DurationMs = DurationMs::from_secs(10);
/// The default interval of restore drills.
const DRILL_INTERVAL: DurationMs = DurationMs::from_secs(7 * 24 * 3600);

/// An interval, or `off`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval(pub Option<DurationMs>);

impl FromStr for Interval {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "off" => Ok(Self(None)),
            text => {
                text.parse().map(|every| Self(Some(every))).map_err(|error| format!("{error}; or \"off\""))
            }
        }
    }
}

impl fmt::Display for Interval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(every) => every.fmt(f),
            None => f.write_str("off"),
        }
    }
}

/// Backups that a server makes on a schedule, to the cluster's store or to a destination of its own.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Backup options")]
pub struct BackupsArgs {
    /// Back up only the log to this directory, or to s3://BUCKET/PREFIX with the usual AWS_… variables; `holdfast backups
    /// enable` backs up everything
    #[arg(long, env = "HOLDFAST_BACKUP_TO", value_name = "PLACE")]
    pub backup_to: Option<String>,
    /// The file with the key that encrypts backups; only its owner may have access
    #[arg(long, env = "HOLDFAST_BACKUP_KEY_FILE", value_name = "FILE", requires = "backup_to")]
    #[arg(conflicts_with = "backup_key_command")]
    pub backup_key_file: Option<PathBuf>,
    /// A shell command that prints the key that encrypts backups
    #[arg(long, env = "HOLDFAST_BACKUP_KEY_COMMAND", value_name = "COMMAND", requires = "backup_to")]
    pub backup_key_command: Option<String>,
    /// The interval between full backups
    #[arg(long, value_name = "DURATION", default_value_t = limits::BACKUP_INTERVAL)]
    pub backup_every: DurationMs,
    /// The number of backups to keep
    #[arg(long, value_name = "N", default_value_t = NonZeroUsize::new(BACKUPS_KEPT).expect("more than 0"))]
    pub backup_keep: NonZeroUsize,
    /// How often new log entries are archived, or off
    #[arg(long, value_name = "DURATION", default_value_t = Interval(Some(ARCHIVE_INTERVAL)))]
    pub backup_archive: Interval,
    /// How often the last backup is restored as a test, or off
    #[arg(long, value_name = "DURATION", default_value_t = Interval(Some(DRILL_INTERVAL)))]
    pub backup_drill: Interval,
    /// The directory for test restores [default: drill/ in the data directory]
    #[arg(long, value_name = "DIR")]
    pub backup_scratch: Option<PathBuf>,
    /// The maximum transfer rate of backups, in bytes per second
    #[arg(long, value_name = "SIZE")]
    pub backup_rate: Option<ByteSize>,
}

impl BackupsArgs {
    /// Where the key of the backups comes from.
    pub fn key(&self) -> KeyArgs {
        KeyArgs { key_file: self.backup_key_file.clone(), key_command: self.backup_key_command.clone() }
    }
}
