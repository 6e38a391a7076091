//! `psql` reaches PostgreSQL by its name, through a `tls` route.

use crate::apps::TIMEOUT;
use holdfast_testkit::{Outcome, Platform, image::run, wait_for};
use std::{path::Path, process::Command};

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
    Ok(())
}
