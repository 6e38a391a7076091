//! What remains of `[databases.NAME]` once it is a process, a volume and two secrets.

use super::{Health, HealthKind, Manifest, Process, check::Errors, is_default};
use crate::{ByteSize, DurationMs, Name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, ops::RangeInclusive};

const SIZE_MIN: ByteSize = ByteSize::from_mib(1024);
const MEMORY_MIN: ByteSize = ByteSize::from_mib(128);
const EXTENSIONS_MAX: usize = 64;
const SETTINGS_MAX: usize = 128;
/// The longest identifier of PostgreSQL.
const NAME_BYTES_MAX: usize = 63;
const VALUE_BYTES_MAX: usize = 1024;
/// The beginnings of the settings on which connections, backups and restores depend.
const FIXED_SETTINGS: &str = "archive_ recovery_target restore_command fsync full_page_writes listen_addresses port \
    unix_socket_ data_directory config_file hba_file include max_slot_wal_keep_size idle_replication_slot_timeout";
/// The beginnings of the settings that Holdfast owns if a database has a standby.
const REPLICATION_SETTINGS: &str = "synchronous_commit synchronous_standby_names max_wal_senders hot_standby primary_ \
    wal_keep_size wal_receiver_ wal_sender_timeout recovery_min_apply_delay max_standby_ allow_alter_system \
    synchronized_standby_slots";

/// Makes a process the server of a database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Database {
    /// The kind of database.
    pub engine: Engine,
    /// The major version, as in 18.
    pub version: u32,
    /// The extensions that are created in the app's database. The image must have them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub extensions: Vec<String>,
    /// Settings of `postgresql.conf`. They override those that follow the memory cap.
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: BTreeMap<String, String>,
    /// For a preview: the environment of this app whose data it starts with.
    #[serde(default, skip_serializing_if = "is_default")]
    pub copy_from: Option<Name>,
    /// Whether previews may start with a copy. Everyone who can deploy a preview then has all of this data.
    #[serde(default, skip_serializing_if = "is_default")]
    pub copy_to_previews: bool,
    /// Whether the database is kept from making connections and from running subscriptions.
    #[serde(default, skip_serializing_if = "is_default")]
    pub isolated: bool,
    /// Keeps a synchronous copy on another host, which takes over if the database's host fails. Previews get none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub standby: Option<StandbyMode>,
}

/// Who promotes the standby of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum StandbyMode {
    /// Holdfast does, when the primary has failed, and for planned work.
    Automatic,
    /// Only `holdfast db promote` does.
    Manual,
}

/// The kinds of databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    /// PostgreSQL.
    Postgres,
}

impl Database {
    /// The major versions that can be declared. Later ones than 18 are untried.
    pub const VERSIONS: RangeInclusive<u32> = 17..=99;

    /// The official image of a version.
    pub fn default_image(version: impl std::fmt::Display) -> String {
        format!("postgres:{version}")
    }

    /// The check of a database: it answers a query. Its start may take long, after a crash or with a reindex.
    pub fn health() -> Health {
        let query = ["psql", "-XAtw", "--dbname=postgres", "--command=select 1"];
        Health {
            command: query.map(String::from).into(),
            interval: DurationMs::from_secs(10),
            timeout: DurationMs::from_secs(10),
            grace: DurationMs::from_secs(3600),
            retries: Some(30),
            ..Health::new(HealthKind::Exec, None)
        }
    }

    /// A setting with which a standby could lack acknowledged commits, or could not run.
    pub fn replication_setting(&self) -> Option<&str> {
        for name in self.settings.keys() {
            let lowercase_name = name.to_ascii_lowercase();
            if REPLICATION_SETTINGS.split_whitespace().any(|owned| lowercase_name.starts_with(owned)) {
                return Some(name);
            }
        }
        None
    }

    fn check(&self, path: &str, errors: &mut Errors) {
        if !Self::VERSIONS.contains(&self.version) {
            let problem = format!("expected a major version from {} on, as in 18", Self::VERSIONS.start());
            errors.add(format!("{path}.version"), problem);
        }

        let are_names_valid = self.extensions.iter().all(|name| is_identifier(name, '-'));
        if self.extensions.len() > EXTENSIONS_MAX || !are_names_valid {
            let problem = format!("expected at most {EXTENSIONS_MAX} names, as in [\"pg_trgm\", \"vector\"]");
            errors.add(format!("{path}.extensions"), problem);
        }

        if self.standby.is_some() && self.isolated {
            let problem = "an isolated database makes no connections, so it cannot have a standby";
            errors.add(format!("{path}.standby"), problem);
        }
        if self.standby.is_some()
            && let Some(name) = self.replication_setting()
        {
            let problem = "Holdfast sets this for a database with a standby; remove it";
            errors.add(format!("{path}.settings.{name}"), problem);
        }

        if self.settings.len() > SETTINGS_MAX {
            errors.add(format!("{path}.settings"), format!("expected at most {SETTINGS_MAX}"));
            return;
        }
        for (name, value) in &self.settings {
            if let Some(problem) = setting_problem(name, value) {
                errors.add(format!("{path}.settings.{name}"), problem);
            }
        }
    }
}

fn setting_problem(name: &str, value: &str) -> Option<&'static str> {
    let lowercase_name = name.to_ascii_lowercase();
    if !is_identifier(name, '.') {
        Some("expected the name of a setting, as in max_connections")
    } else if value.len() > VALUE_BYTES_MAX || value.contains(char::is_control) {
        Some("expected a short value on one line")
    } else if crate::secret_reference::is_special(value) {
        Some("secrets are not replaced here")
    } else if matches!(
        (lowercase_name.as_str(), value),
        ("wal_level", "minimal") | ("max_replication_slots", "0")
    ) {
        Some("the WAL cannot be archived with this value; remove it")
    } else if FIXED_SETTINGS.split_whitespace().any(|fixed| lowercase_name.starts_with(fixed)) {
        Some("Holdfast sets this, because connections or restores depend on it; remove it")
    } else {
        None
    }
}

fn is_identifier(text: &str, also: char) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_' || letter == also)
}

impl Manifest {
    /// The processes that are databases. The volume of each has the same name.
    pub fn databases(&self) -> impl Iterator<Item = (&Name, &Database)> {
        self.processes.iter().filter_map(|(name, process)| Some((name, process.database.as_ref()?)))
    }

    /// The processes and tasks that are not databases.
    pub fn app_workloads(&self) -> impl Iterator<Item = (&Name, &Process)> {
        self.workloads().filter(|(_, workload)| workload.database.is_none())
    }

    pub(super) fn check_databases(&self, errors: &mut Errors) {
        for (name, database) in self.databases() {
            let path = format!("processes.{name}");
            database.check(&format!("{path}.database"), errors);

            let process = &self.processes[name];
            if process.cap() < MEMORY_MIN {
                errors.add(format!("{path}.memory"), format!("a database needs at least {MEMORY_MIN}"));
            }
            if process.replicas > 1 {
                errors.add(format!("{path}.replicas"), "a database has one instance");
            }
            self.check_database_volume(name, errors);
        }

        for (name, task) in &self.tasks {
            let borrows_database =
                self.databases().any(|(database, _)| task.volumes_from.as_ref() == Some(database));
            if borrows_database || task.process.database.is_some() {
                let problem = "a task cannot have the files of a database; connect to it with DATABASE_URL";
                errors.add(format!("tasks.{name}"), problem);
            }
        }
    }

    /// Checks that a database has exactly one volume, which has the database's name.
    fn check_database_volume(&self, name: &Name, errors: &mut Errors) {
        let own_index = self
            .volumes
            .iter()
            .position(|volume| volume.name == *name && volume.process.as_ref() == Some(name));
        let index = match own_index {
            Some(index) if self.mounts_of(name).count() == 1 => index,
            _ => {
                errors.add(
                    format!("processes.{name}"),
                    format!("the database {name} needs its own volume, and no other"),
                );
                return;
            }
        };

        let volume = &self.volumes[index];
        if volume.size < SIZE_MIN {
            errors.add(format!("volumes[{index}].size"), format!("a database needs at least {SIZE_MIN}"));
        } else if volume.backup.as_ref().is_some_and(|policy| !policy.verify.is_empty()) {
            let problem = "the backups of a database are checked with pg_amcheck; remove this";
            errors.add(format!("volumes[{index}].backup.verify"), problem);
        }
    }
}
