//! Tests the volume recipes of `docs/guides/apps.md`: each `verify` command passes for a backup of a running
//! database, and fails when data is missing.

use crate::volumes::volume_cluster::{VolumeCluster, assert_refused};
use holdfast_testkit::{Outcome, Programs, postgres_version};
use std::{fs, path::Path};

/// A database image modelled on the official one, with scripts that write and corrupt its data.
struct Recipe {
    /// The start of its heading in `docs/guides/apps.md`.
    title: &'static str,
    programs: &'static [&'static str],
    data: &'static [&'static str],
    config: &'static [&'static str],
    /// Starts the database in the background and writes to it.
    start: &'static str,
    damage: &'static str,
    /// Part of the database's error message for that damage.
    complaint: &'static str,
}

const POSTGRES: Recipe = Recipe {
    title: "PostgreSQL",
    programs: &[
        "/usr/bin/setpriv",
        "/usr/lib/postgresql/PG_MAJOR/bin/initdb",
        "/usr/lib/postgresql/PG_MAJOR/bin/pg_ctl",
        "/usr/lib/postgresql/PG_MAJOR/bin/pg_dump",
        "/usr/lib/postgresql/PG_MAJOR/bin/pg_dumpall",
        "/usr/lib/postgresql/PG_MAJOR/bin/postgres",
        "/usr/lib/postgresql/PG_MAJOR/bin/psql",
    ],
    data: &[
        "/usr/share/postgresql/PG_MAJOR",
        "/usr/lib/postgresql/PG_MAJOR/lib/plpgsql.so",
        "/usr/lib/postgresql/PG_MAJOR/lib/dict_snowball.so",
        "/usr/share/zoneinfo/Etc",
    ],
    config: &[
        "--config.env=PGDATA=/var/lib/postgresql/data",
        "--config.env=PATH=/usr/lib/postgresql/PG_MAJOR/bin:/usr/bin",
        "--config.env=PGHOST=/tmp",
    ],
    start: r#"as="/usr/bin/setpriv --reuid=postgres --regid=postgres --clear-groups"
        chown postgres: "$PGDATA"
        $as initdb --auth trust --no-locale --no-sync --wal-segsize 1
        echo "unix_socket_directories = '/tmp'" >>"$PGDATA/postgresql.conf"
        $as pg_ctl start
        $as psql -c 'create table t as select generate_series(1, 1000)' -c checkpoint
        $as psql -Atc "select pg_relation_filepath('t')" >"$PGDATA/table""#,
    damage: r#"rm "$PGDATA/$(cat "$PGDATA/table")""#,
    complaint: "could not open file",
};

const MARIADB: Recipe = Recipe {
    title: "MariaDB",
    programs: &[
        "/usr/sbin/mariadbd",
        "/usr/bin/mariadb",
        "/usr/bin/mariadb-admin",
        "/usr/bin/mariadb-dump",
        "/usr/bin/my_print_defaults",
    ],
    data: &["/usr/bin/mariadb-install-db", "/usr/share/mysql"],
    config: &[],
    start: "chown mysql: /var/lib/mysql
        mariadb-install-db --user=mysql --force --skip-test-db
        for table in t u; do
            mariadbd --user=mysql &
            until mariadb-admin --silent ping; do kill -0 $!; sleep 0.1; done
            mariadb -e \"create database if not exists d; use d; create table $table as select * from seq_1_to_1000\"
            # Recovery could make the table again from the redo log.
            [ $table = u ] || { mariadb-admin shutdown; wait; }
        done",
    damage: "rm /var/lib/mysql/d/t.ibd",
    complaint: "t.ibd",
};

const REDIS: Recipe = Recipe {
    title: "Redis",
    programs: &["/usr/bin/redis-server", "/usr/bin/redis-cli"],
    data: &[],
    config: &[],
    start: "redis-server --dir /data --appendonly yes &
        until redis-cli -e set key value; do kill -0 $!; sleep 0.1; done",
    damage: "rm /data/appendonlydir/*.incr.aof",
    complaint: "AOF file",
};

const SQLITE: Recipe = Recipe {
    title: "SQLite",
    programs: &["/usr/bin/sqlite3"],
    data: &[],
    config: &["--config.user=1000:1000"],
    start: "sqlite3 /data/app.db 'pragma journal_mode = wal; create table t as select * from generate_series(1, 9000)'",
    damage: "dd if=/dev/zero of=/data/app.db bs=4096 seek=5 count=1 conv=notrunc",
    complaint: "malformed",
};

const MY_CNF: &str = "[client-server]\nsocket = /tmp/socket\n[mariadbd]\ndatadir = /var/lib/mysql\n\
                      pid-file = /tmp/pid\ninnodb-log-file-size = 4M\n";

/// The manifest of an app that runs this script, with the guide's volume.
fn manifest(recipe: &Recipe, app: &str, layout: &Path, script: &str) -> String {
    let guide = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guides/apps.md");
    let guide = fs::read_to_string(guide).expect("docs/guides/apps.md is readable");
    let (_, section) = guide.split_once(&format!("### {} volume\n", recipe.title)).expect("its heading");
    let volume =
        section.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next()).expect("its block");
    let process = volume.lines().find_map(|line| line.strip_prefix("process = ")).expect("its process");
    let smaller = |line| if str::starts_with(line, "size = ") { "size = \"192Mi\"" } else { line };
    let layout = layout.display();
    let volume = volume.lines().map(smaller).collect::<Vec<_>>().join("\n");
    format!(
        r#"schema = 1
app = "{app}"
image.ref = "oci:{layout}:{app}"
deploy.stable = "200ms"

[processes.{process}]
memory = "512Mi"
command = ["sh", "-ec", '''{script}
touch /tmp/ready; exec sleep 1000''']
health = {{ type = "exec", command = ["cat", "/tmp/ready"], grace = "120s" }}

{volume}
"#
    )
}

fn proves_good_data_only(cluster: &VolumeCluster, recipe: &Recipe) -> Outcome {
    let app = recipe.title.to_lowercase();
    let layout = cluster.layout();
    let files = [
        (
            "/etc/passwd",
            "root:x:0:0::/:/bin/sh\npostgres:x:70:70::/:/bin/sh\nmysql:x:71:71::/:/bin/sh\n",
            0o644,
        ),
        ("/etc/group", "root:x:0:\npostgres:x:70:\nmysql:x:71:\n", 0o644),
        ("/etc/mysql/my.cnf", MY_CNF, 0o644),
    ];
    let version = postgres_version()?.to_string();
    let lists = [recipe.programs, recipe.data, recipe.config]
        .map(|list| list.iter().map(|item| item.replace("PG_MAJOR", &version)).collect::<Vec<_>>());
    let [programs, data, config] =
        lists.each_ref().map(|list| list.iter().map(String::as_str).collect::<Vec<_>>());
    Programs { programs: &programs, data: &data, files: &files, config: &config }.build(&layout, &app)?;
    let deploy = |script| cluster.hosts.deploy(&manifest(recipe, &app, &layout, script));
    deploy(recipe.start).inspect_err(|_| eprintln!("{}", cluster.report(&app)))?;
    let good = cluster.proven_backup(&app)?;
    assert_eq!(good["proof"]["with_command"], true, "{good}");
    deploy(recipe.damage)?;
    cluster.backup(&app)?;
    assert_refused(&cluster.volumes(&app, &["verify", "data"])?, &["is bad", recipe.complaint]);
    Ok(())
}

#[test]
#[ignore = "a long run"]
fn recipes_of_sqlite_redis_and_postgres() -> Outcome {
    let cluster = VolumeCluster::new(1)?;
    [SQLITE, REDIS, POSTGRES].iter().try_for_each(|recipe| proves_good_data_only(&cluster, recipe))
}

#[test]
#[ignore = "a long run"]
fn recipe_of_mariadb() -> Outcome {
    proves_good_data_only(&VolumeCluster::new(1)?, &MARIADB)
}
