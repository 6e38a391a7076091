//! Chooses the settings and the options with which the script runs PostgreSQL. Pure.

use holdfast_types::{ByteSize, database::PORT, manifest::Database};
use std::fmt::Write as _;

/// The options of Holdfast's own sessions. The app owns its database, so it can set anything there for all sessions. It can
/// also read the statements of all sessions, and ours hold passwords.
pub(crate) const SESSION_OPTIONS: &str = "-c search_path=pg_catalog -c role=none -c statement_timeout=0 \
    -c transaction_timeout=0 -c lock_timeout=0 -c idle_session_timeout=0 -c idle_in_transaction_session_timeout=0 \
    -c default_transaction_read_only=off -c client_min_messages=error -c log_statement=none \
    -c log_min_duration_statement=-1 -c local_preload_libraries= -c client_encoding=UTF8 \
    -c track_activities=off -c pg_stat_statements.track=none";

/// The extensions that work only if the server loads their library when it starts.
const PRELOADED_EXTENSIONS: [&str; 4] = ["pg_stat_statements", "pgaudit", "timescaledb", PG_CRON];
const PG_CRON: &str = "pg_cron";
const PRELOAD_SETTING: &str = "shared_preload_libraries";
const MAINTENANCE_MEMORY_MAX_MIB: u64 = 1024;

/// What restores depend on. As options, these also go before `ALTER SYSTEM`.
const DURABLE: &str = "-c fsync=on -c full_page_writes=on -c archive_mode=off";
const NO_SUBSCRIPTIONS: &str = "-c max_logical_replication_workers=0";
const NO_CRON_JOBS: &str = "-c cron.launch_active_jobs=off";

/// Builds `postgresql.conf`. The manifest's settings follow Holdfast's defaults, so they override them.
pub(super) fn configuration(database: &Database, memory: ByteSize) -> String {
    let mut text = String::new();

    // The shares of memory are those that PostgreSQL's manual suggests under "Resource Consumption".
    let mib = memory.bytes() >> 20;
    add_line(&mut text, "shared_buffers", &format!("{}MB", mib / 4));
    add_line(&mut text, "effective_cache_size", &format!("{}MB", mib * 3 / 4));
    add_line(&mut text, "maintenance_work_mem", &format!("{}MB", (mib / 16).min(MAINTENANCE_MEMORY_MAX_MIB)));
    // This is 1/256 of the memory, written in kB.
    add_line(&mut text, "work_mem", &format!("{}kB", mib * 4));

    add_line(&mut text, "min_wal_size", "32MB");
    add_line(&mut text, "backend_flush_after", "2MB");
    add_line(&mut text, "random_page_cost", "1.1");
    add_line(&mut text, "tcp_keepalives_idle", "60");
    add_line(&mut text, "log_checkpoints", "off");

    // Reserve three connections that the app cannot take: one for superusers only, and two that `db shell` may use too.
    add_line(&mut text, "superuser_reserved_connections", "1");
    add_line(&mut text, "reserved_connections", "2");

    if database.extensions.iter().any(|extension| extension == PG_CRON) {
        add_line(&mut text, "cron.database_name", "app");
        // A job logs in as the role app, which has no password and is trusted only on the socket.
        add_line(&mut text, "cron.host", "/tmp");
    }

    for (name, value) in &database.settings {
        add_line(&mut text, name, value);
    }

    let libraries = preloaded_libraries(database);
    if !libraries.is_empty() {
        add_line(&mut text, PRELOAD_SETTING, &libraries.join(","));
    }
    text
}

/// The options of the server that clients use.
pub(super) fn serving_options(database: &Database) -> String {
    let mut options = format!("-c port={PORT} {DURABLE}");
    if database.isolated {
        options = format!("{options} {NO_SUBSCRIPTIONS}");
    }
    if database.isolated || database.copy_from.is_some() {
        options = format!("{options} {NO_CRON_JOBS}");
    }
    options
}

/// The options of a server that no client can reach, and that begins no work by itself. The script reads its log.
pub(super) fn private_options() -> String {
    format!(
        "-c port={PORT} {DURABLE} {NO_SUBSCRIPTIONS} {NO_CRON_JOBS} -c listen_addresses= -c autovacuum=off \
         -c synchronous_standby_names= -c ignore_checksum_failure=off -c zero_damaged_pages=off \
         -c log_min_messages=fatal -c logging_collector=off -c log_destination=stderr -c log_error_verbosity=default \
         -c lc_messages=C"
    )
}

/// The declared extensions that any database can have. `pg_cron` exists in only one.
pub(super) fn portable_extensions(database: &Database) -> Vec<&str> {
    database.extensions.iter().map(String::as_str).filter(|extension| *extension != PG_CRON).collect()
}

/// The libraries that the manifest names, and then those that its extensions need.
pub(crate) fn preloaded_libraries(database: &Database) -> Vec<&str> {
    let named = database.settings.iter().rfind(|(name, _)| name.eq_ignore_ascii_case(PRELOAD_SETTING));
    let named = named.map_or("", |(_, value)| value);
    let mut libraries: Vec<&str> = named.split(',').map(str::trim).filter(|name| !name.is_empty()).collect();

    for extension in &database.extensions {
        let extension = extension.as_str();
        if PRELOADED_EXTENSIONS.contains(&extension) && !libraries.contains(&extension) {
            libraries.push(extension);
        }
    }
    libraries
}

fn add_line(text: &mut String, name: &str, value: &str) {
    let value = value.replace('\\', "\\\\").replace('\'', "''");
    writeln!(text, "{name} = '{value}'").expect("a string takes any text");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn database(fields: &str) -> Database {
        serde_json::from_str(&format!(r#"{{"engine": "postgres", "version": 18 {fields}}}"#)).expect("valid")
    }

    /// The value that PostgreSQL takes, as it is written.
    fn value(database: &Database, mib: u64, name: &str) -> Option<String> {
        let text = configuration(database, ByteSize::from_mib(mib));
        text.lines().rev().find_map(|line| line.strip_prefix(name)?.strip_prefix(" = ")).map(str::to_owned)
    }

    #[test]
    fn caches_follow_memory_unless_the_manifest_sets_them() {
        let plain = database("");
        assert_eq!(value(&plain, 512, "shared_buffers").as_deref(), Some("'128MB'"));
        assert_eq!(value(&plain, 512, "maintenance_work_mem").as_deref(), Some("'32MB'"));
        assert_eq!(value(&plain, 65_536, "maintenance_work_mem").as_deref(), Some("'1024MB'"));
        assert_eq!(value(&plain, 512, PRELOAD_SETTING), None);

        let tuned = database(r#", "settings": {"shared_buffers": "1GB", "search_path": "a'b\\"}"#);
        assert_eq!(value(&tuned, 512, "shared_buffers").as_deref(), Some("'1GB'"));
        assert_eq!(value(&tuned, 512, "search_path").as_deref(), Some(r"'a''b\\'"));
    }

    #[test]
    fn own_libraries_do_not_displace_those_of_extensions() {
        let database = database(
            r#", "extensions": ["vector", "pg_cron", "pgaudit"],
            "settings": {"Shared_Preload_Libraries": "auto_explain, pgaudit"}"#,
        );
        assert_eq!(value(&database, 512, PRELOAD_SETTING).as_deref(), Some("'auto_explain,pgaudit,pg_cron'"));
        assert_eq!(value(&database, 512, "cron.database_name").as_deref(), Some("'app'"));
        assert_eq!(portable_extensions(&database), ["vector", "pgaudit"]);
    }

    #[test]
    fn only_an_original_runs_cron_jobs() {
        assert!(!serving_options(&database("")).contains(NO_CRON_JOBS));
        assert!(serving_options(&database(r#", "isolated": true"#)).contains(NO_CRON_JOBS));
        assert!(serving_options(&database(r#", "copy_from": "staging""#)).contains(NO_CRON_JOBS));
        assert!(private_options().contains(NO_CRON_JOBS));
    }
}
