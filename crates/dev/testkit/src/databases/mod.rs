//! Debian's PostgreSQL, MariaDB and SQLite, and conda-forge's Valkey, as apps with a volume: their images, manifests and clients.

mod sequence_writer;
pub use sequence_writer::{Numbers, now_ms};

mod session;
pub use session::Session;

use crate::{Failure, Outcome, Programs};
use std::{fs, path::Path};

/// The newest major version of the PostgreSQL server that is installed.
pub fn postgres_version() -> Outcome<u32> {
    let entries = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let servers = entries.filter(|entry| entry.path().join("bin/postgres").exists());
    let newest = servers.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok()).max();
    newest.ok_or_else(|| Failure("PostgreSQL is not installed; run: make setup".into()))
}

/// The server that `scripts/setup.sh long` fetches. It has the same path in its image, because it finds its libraries from there.
fn valkey_server() -> String {
    let root = env!("CARGO_MANIFEST_DIR").trim_end_matches("crates/dev/testkit");
    format!("{root}target/tools/valkey/bin/valkey-server")
}

// Each script creates its database at the first start. Logs and caches are small, to fit small volumes.

const POSTGRES: &str = r#"#!/bin/sh
set -e
[ "$RELEASE" != broken ]
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    initdb --auth trust --no-locale --wal-segsize 1 --no-sync >/dev/null
    method=trust
    # As in the official image.
    if [ -n "$POSTGRES_PASSWORD" ]; then
        method=scram-sha-256
        printf '%s\n' "create role $POSTGRES_USER superuser login password '$POSTGRES_PASSWORD'" \
            "create database $POSTGRES_USER encoding 'UTF8' template template0" | postgres --single postgres >/dev/null
    fi
    echo "host all all all $method" >>"$PGDATA/pg_hba.conf"
    sync -f "$PGDATA"
fi
exec postgres -c listen_addresses='*' -c unix_socket_directories=/tmp -c shared_buffers=16MB \
    -c min_wal_size=4MB -c max_wal_size=16MB -c recovery_init_sync_method=syncfs
"#;

const MARIADB: &str = r#"#!/bin/sh
set -e
[ "$RELEASE" != broken ]
set -- --datadir=/var/lib/mysql --innodb-log-file-size=4M --innodb-buffer-pool-size=16M \
    --innodb-temp-data-file-path=ibtmp1:4M:autoextend --aria-pagecache-buffer-size=4M --key-buffer-size=1M
if [ ! -d /var/lib/mysql/numbers ]; then
    mkdir /var/lib/mysql/numbers
    sync -f /var/lib/mysql
fi
exec mariadbd --no-defaults "$@" --skip-grant-tables --skip-name-resolve --socket=/tmp/socket --pid-file=/tmp/pid
"#;

/// Each connection gets SQLite's shell.
const SQLITE: &str = r#"#!/bin/sh
set -e
[ "$RELEASE" != broken ]
sqlite3 /data/numbers.db 'pragma journal_mode = wal' >/dev/null
exec nc -ll -p 5000 -e sqlite3 -batch -bail -cmd '.timeout 10000' -cmd 'pragma synchronous = full' /data/numbers.db
"#;

/// It syncs each write before its answer, and rewrites its log often.
const VALKEY: &str = r#"#!/bin/sh
set -e
[ "$RELEASE" != broken ]
exec "$SERVER" --dir /data --protected-mode no --appendonly yes --appendfsync always --auto-aof-rewrite-min-size 16kb
"#;

/// A database. Its app has its name, the process `db`, and the volume `data`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Database {
    /// PostgreSQL, in the installed version.
    Postgres,
    /// MariaDB with InnoDB.
    Mariadb,
    /// SQLite with a write-ahead log.
    Sqlite,
    /// Valkey with an append-only file. Only the long runs have it.
    Valkey,
}

impl Database {
    /// The name of its app, and the tag of its image.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Mariadb => "mariadb",
            Self::Sqlite => "sqlite",
            Self::Valkey => "valkey",
        }
    }

    /// The port that it listens on.
    pub const fn port(self) -> u16 {
        match self {
            Self::Postgres => 5432,
            Self::Mariadb => 3306,
            Self::Sqlite => 5000,
            Self::Valkey => 6379,
        }
    }

    /// The port of its TCP route.
    pub const fn route(self) -> u16 {
        self.port() + 10_000
    }

    /// The directory with its data.
    pub const fn path(self) -> &'static str {
        match self {
            Self::Postgres => "/var/lib/postgresql/data",
            Self::Mariadb => "/var/lib/mysql",
            Self::Sqlite | Self::Valkey => "/data",
        }
    }

    /// Adds its image to an OCI layout.
    pub fn build(self, layout: &Path) -> Outcome {
        let version = if self == Self::Postgres { postgres_version()? } else { 0 };
        let home = format!("/usr/lib/postgresql/{version}");
        let share = format!("/usr/share/postgresql/{version}");
        let modules = ["plpgsql", "dict_snowball"].map(|name| format!("{home}/lib/{name}.so"));
        let postgres_data = [
            share.as_str(),
            modules[0].as_str(),
            modules[1].as_str(),
            "/usr/share/zoneinfo/Etc",
            "/usr/share/zoneinfo/UTC",
        ];
        let postgres = ["postgres", "initdb", "psql", "pg_controldata", "pg_isready"]
            .map(|at| format!("{home}/bin/{at}"));
        let postgres_path = format!("PATH={home}/bin:/usr/bin");
        let valkey = valkey_server();
        let valkey_variable = format!("--config.env=SERVER={valkey}");
        let (programs, data, script, config): (Vec<&str>, &[&str], _, &[&str]) = match self {
            Self::Postgres => (
                postgres.iter().map(String::as_str).collect(),
                postgres_data.as_slice(),
                POSTGRES,
                &[
                    "--config.user=postgres",
                    "--config.stopsignal=SIGINT",
                    "--config.env=PGDATA=/var/lib/postgresql/data",
                    "--config.env=PGHOST=/tmp",
                    "--config.env",
                    &postgres_path,
                ],
            ),
            Self::Mariadb => (
                vec!["/usr/sbin/mariadbd"],
                &["/usr/share/mysql/english", "/usr/share/mysql/charsets"],
                MARIADB,
                &["--config.user=mysql"],
            ),
            Self::Sqlite => (vec!["/usr/bin/sqlite3"], &[], SQLITE, &["--config.user=1000:1000"]),
            Self::Valkey => (vec![&valkey], &[], VALKEY, &["--config.user=1000:1000", &valkey_variable]),
        };
        let users = "root:x:0:0::/:/bin/sh\npostgres:x:70:70::/:/bin/sh\nmysql:x:71:71::/:/bin/sh\n";
        let files = [
            ("/entry.sh", script, 0o755),
            ("/etc/passwd", users, 0o644),
            ("/etc/group", "root:x:0:\npostgres:x:70:\nmysql:x:71:\n", 0o644),
        ];
        let config = [config, &["--config.cmd=/entry.sh"]].concat();
        Programs { programs: &programs, data, files: &files, config: &config }.build(layout, self.name())
    }

    /// The database's manifest, with the route at `listen`. The release `broken` exits at its start. Nodes with the
    /// label `db=yes` are preferred. The text ends in the table of the volume, so more of its keys can be
    /// appended.
    pub fn manifest(self, layout: &Path, listen: u16, release: &str) -> String {
        let name = self.name();
        let layout = layout.display();
        let port = self.port();
        let path = self.path();
        let size = if self == Self::Sqlite { "32Mi" } else { "128Mi" };
        format!(
            r#"schema = 1
app = "{name}"
image.ref = "oci:{layout}:{name}"
deploy.stable = "200ms"

[processes.db]
memory = "256Mi"
ports = [{{ name = "sql", port = {port} }}]
env.RELEASE = "{release}"
placement.prefer.db = "yes"

[[routes]]
mode = "tcp"
listen = {listen}
process = "db"
port = "sql"

[[volumes]]
name = "data"
process = "db"
path = "{path}"
size = "{size}"
"#
        )
    }
}
