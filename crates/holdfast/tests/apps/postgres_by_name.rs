//! `psql` reaches PostgreSQL by its name, through a `tls` route. `pg_dump` goes from one to another through `exec`.

use crate::apps::TIMEOUT;
use holdfast_testkit::{Outcome, Platform, image::run, program, wait_for};
use std::{
    path::Path,
    process::{Command, Stdio},
};

const APPS: [&str; 2] = ["orders", "users"];

pub fn two_databases_share_the_port(platform: &Platform, layout: &Path) -> Outcome {
    for app in APPS {
        let manifest = format!(
            r#"schema = 1
            app = "{app}"
            image.ref = "oci:{}:postgres"
            deploy.stable = "1s"
            routes = [{{ host = "{app}.db.test", process = "db", port = "postgres", mode = "tls" }}]
            [processes.db]
            memory = "512Mi"
            ports = [{{ name = "postgres", port = 5432 }}]
            env.TLS_NAME = "{app}""#,
            layout.display()
        );
        platform.apply(&manifest)?.executed()?;
    }
    let connect = |host: &str, mode: &str| {
        let port = platform.tls_port();
        let to = format!(
            "host={host}.db.test hostaddr=127.0.0.1 port={port} user=postgres sslmode={mode} connect_timeout=20"
        );
        let query =
            "select current_setting('cluster_name'), ssl from pg_stat_ssl where pid = pg_backend_pid()";
        run(Command::new("psql").args(["--no-psqlrc", "-Atc", query, &to]))
    };
    for app in APPS {
        assert_eq!(wait_for(app, TIMEOUT, || connect(app, "require").ok())?, format!("{app}|t\n"));
        let log = platform.run(&["logs", "--app", app]).stdout;
        assert!(
            log.contains("ready to accept") && !log.contains("startup packet"),
            "not ready, or probes cause errors: {log}"
        );
    }
    connect("other", "require").expect_err("no route has this name");
    connect("orders", "disable").expect_err("routing by name needs SNI");
    dump_is_restored_through_exec(platform)
}

/// The dump has `HOLDFAST_EXEC_MB` megabytes. The databases compress its rows, so they stay small.
fn dump_is_restored_through_exec(platform: &Platform) -> Outcome {
    let megabytes: u32 = std::env::var("HOLDFAST_EXEC_MB").map_or(4, |text| text.parse().expect("a number"));
    let exec = |app: &str, line: &str| {
        let line = format!("/usr/lib/postgresql/*/bin/{line} -h 127.0.0.1 -U postgres -d postgres");
        let mut command = platform.program(program());
        command.args(["exec", "--app", app, "--", "sh", "-c", &line]).stdin(Stdio::null());
        command
    };
    let sql = |app: &str, query: &str| run(&mut exec(app, &format!("psql -XAtc \"{query}\"")));
    let [from, to] = APPS;
    let rows = megabytes * 32;
    sql(
        from,
        &format!(
            "create table t as select n, repeat(md5(n::text), 1024) v from generate_series(1, {rows}) n"
        ),
    )?;
    let mut dump = exec(from, "pg_dump -Fc -Z0").stdout(Stdio::piped()).spawn().expect("it starts");
    let restored = run(exec(to, "pg_restore").stdin(dump.stdout.take().expect("a pipe")));
    let status = dump.wait().expect("it ends");
    restored?;
    assert!(status.success(), "pg_dump: {status}");
    let sum = "select md5(string_agg(md5(v), '' order by n)) from t";
    assert_eq!(sql(to, sum)?, sql(from, sum)?);
    Ok(())
}
