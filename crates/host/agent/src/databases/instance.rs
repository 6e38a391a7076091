//! What an agent adds to the instance of a database: its script, its settings, and the rules that isolate a copy.

use super::settings::{self, SESSION_OPTIONS};
use crate::runtime::DatabaseSetup;
use holdfast_types::{
    InstanceId, VolumeId,
    database::{DATA_DIR, PORT, SCRIPT, VOLUME_PATH},
    manifest::File,
    plan::InstanceSpec,
};

/// What the runtime calls when it prepares and starts an instance.
pub(crate) const INSTANCE_SETUP: DatabaseSetup = DatabaseSetup { complete, isolation_rules };

/// The statement that copies the settings of the role `app` to its login roles. It does no harm under the script of 1.0.
pub(super) const COPY_ROLE_SETTINGS: &str = include_str!("scripts/copy_role_settings.sql");

/// The script and the SQL that it runs, by their paths in the instance.
const FILES: [(&str, &str); 11] = [
    (SCRIPT, include_str!("scripts/postgres.sh")),
    ("/etc/holdfast/roles.sql", include_str!("scripts/roles.sql")),
    ("/etc/holdfast/copy_role_settings.sql", COPY_ROLE_SETTINGS),
    ("/etc/holdfast/login_trigger.sql", include_str!("scripts/login_trigger.sql")),
    ("/etc/holdfast/extension_grants.sql", include_str!("scripts/extension_grants.sql")),
    ("/etc/holdfast/maintain.sql", include_str!("scripts/maintain.sql")),
    ("/etc/holdfast/reindex.sql", include_str!("scripts/reindex.sql")),
    ("/etc/holdfast/analyze.sql", include_str!("scripts/analyze.sql")),
    ("/etc/holdfast/confine_functions.sql", include_str!("scripts/confine_functions.sql")),
    ("/etc/holdfast/release_functions.sql", include_str!("scripts/release_functions.sql")),
    ("/etc/holdfast/amcheck.sql", include_str!("scripts/amcheck.sql")),
];

/// Adds PostgreSQL's files and variables to the specification of a database. Call this after its secrets are filled in.
fn complete(spec: &mut InstanceSpec, moved_from: Option<VolumeId>) {
    let Some(database) = &spec.database else { return };

    let configuration = settings::configuration(database, spec.memory);
    let config_file = ("/etc/holdfast/postgresql.conf", configuration.as_str());
    for (path, content) in FILES.into_iter().chain([config_file]) {
        spec.files.push(File { path: path.to_owned(), content: content.into(), executable: false });
    }

    let variables = [
        ("PGDATA", format!("{VOLUME_PATH}/{DATA_DIR}")),
        ("PGHOST", "/tmp".to_owned()),
        ("PGDATABASE", "app".to_owned()),
        // The history of psql must not go into copies of the volume.
        ("HOME", "/tmp".to_owned()),
        ("HOLDFAST_PG_VERSION", database.version.to_string()),
        ("HOLDFAST_PG_EXTENSIONS", database.extensions.join(" ")),
        ("HOLDFAST_PG_PORTABLE_EXTENSIONS", settings::portable_extensions(database).join(" ")),
        ("HOLDFAST_PG_SERVING_OPTIONS", settings::serving_options(database)),
        ("HOLDFAST_PG_PRIVATE_OPTIONS", settings::private_options()),
        ("HOLDFAST_PG_SESSION_OPTIONS", SESSION_OPTIONS.to_owned()),
        // `db shell` logs in as this role. Instances that version 1.0 started lack both the variable and the role.
        ("HOLDFAST_PG_SHELL_ROLE", "app_shell".to_owned()),
    ];
    spec.variables.extend(variables.map(|(name, value)| (name.to_owned(), value)));

    if let Some(mount) = spec.volumes.first() {
        // Ids begin with their creation time, so this is a lower bound for the ids of all instances on this volume, or on the
        // one that it was moved from.
        let first_instance = InstanceId::from_parts(moved_from.unwrap_or(mount.volume).time(), 0);
        spec.variables.insert("HOLDFAST_VOLUME".to_owned(), mount.volume.to_string());
        spec.variables.insert("HOLDFAST_VOLUME_FIRST_INSTANCE".to_owned(), first_instance.to_string());
    }
    if let Some(old_volume) = moved_from {
        spec.variables.insert("HOLDFAST_VOLUME_MOVED_FROM".to_owned(), old_volume.to_string());
    }
}

/// Removes the manifest's settings of memory, for a job that has less than they were chosen for. Defaults follow the cap.
pub(super) fn without_memory_settings(spec: &mut InstanceSpec) {
    const SIZES: [&str; 6] = [
        "shared_buffers",
        "work_mem",
        "maintenance_work_mem",
        "temp_buffers",
        "wal_buffers",
        "min_dynamic_shared_memory",
    ];

    if let Some(database) = &mut spec.database {
        database.settings.retain(|name, _| !SIZES.contains(&name.as_str()));
    }
}

/// The command that gives the database `app` its extensions and its login trigger. It does nothing in an instance that has the
/// script of version 1.0, which knows neither that step nor this variable.
pub(super) fn prepare_database_command() -> Vec<String> {
    let text = format!(r#"[ -z "$HOLDFAST_PG_SHELL_ROLE" ] || exec /bin/sh {SCRIPT} prepare-database app"#);
    vec!["/bin/sh".to_owned(), "-c".to_owned(), text]
}

/// The rules for the network namespace of an isolated database, which only answers its clients.
fn isolation_rules(spec: &InstanceSpec) -> Option<String> {
    spec.database.as_ref().filter(|database| database.isolated)?;
    let (family, hook, verdict) = match spec.microvm {
        Some(_) => ("netdev", "ingress device app priority filter - 1;", "drop"),
        None => ("inet", "output priority filter; oif lo accept;", "reject"),
    };
    Some(format!(
        "table {family} isolated {{
  chain outgoing {{
    type filter hook {hook}
    tcp sport {PORT} tcp flags & (syn | ack) != syn accept
    meta l4proto {{ tcp, udp }} {verdict}
    icmp type echo-request drop
    icmpv6 type echo-request drop
  }}
}}\n"
    ))
}
