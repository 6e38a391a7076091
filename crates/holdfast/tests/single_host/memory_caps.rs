//! Caps that fit, with real control groups and databases.
//!
//! Peaks are really measured. Only the length of the observation is made up, by an empty history in the server's graphs.

use holdfast_api::{graphs::GraphRange, memory_caps::ProcessMemory};
use holdfast_server::graphs::{FrameStore, Key, Row, Series};
use holdfast_testkit::{
    Database, Outcome, Platform, Programs, Role, get_from_host, now_ms, postgres_version, program, wait_for,
};
use holdfast_types::{
    ByteSize, EnvId, Timestamp,
    memory_caps::{CapState, OBSERVATION_MIN},
};
use std::{fs, path::Path, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The requests that each stack gets at the end, in turn with the others.
const ROUNDS: u64 = 5;

/// A page that counts its visits in the database.
const VISITS: &str = r#"#!/bin/sh
count=$(psql -XqAt -h db -U postgres -c 'create table if not exists visits (n serial)' \
    -c 'insert into visits default values' -c 'select count(*) from visits')
printf 'Content-Type: text/plain\r\nContent-Length: %s\r\n\r\n%s' "${#count}" "$count"
"#;

fn start(dir: &Path, memory: &str) -> Outcome<Platform> {
    let bin = format!("/usr/lib/postgresql/{}/bin", postgres_version()?);
    Programs {
        programs: &[&format!("{bin}/psql")],
        data: &[],
        files: &[("/www/cgi-bin/visits", VISITS, 0o755), ("/etc/passwd", "root:x:0:0::/:/bin/sh\n", 0o644)],
        config: &[&format!("--config.env=PATH={bin}:/usr/bin:/bin")],
    }
    .build(&dir.join("images"), "visits")?;
    let mut platform = Platform::new(&program(), dir)?;
    platform.run_agent_with(&["--memory", memory]);
    platform.start()?;
    Ok(platform)
}

fn web(dir: &Path, app: &str) -> String {
    format!(
        r#"app = "{app}"
        deploy.stable = "200ms"
        routes = [{{ host = "{app}.localhost", process = "web", port = "http" }}]
        [processes.web]
        image = "oci:{}/images:visits"
        stop_grace = "1s"
        command = ["httpd", "-f", "-p", "8080", "-h", "/www"]
        ports = [{{ name = "http", port = 8080 }}]
        "#,
        dir.display()
    )
}

/// The app with its database, which has the default cap that a Compose file gives it.
fn stack(dir: &Path, app: &str) -> String {
    format!(
        r#"{}
        [processes.db]
        image = "oci:{}/images:postgres"
        default_memory = "1Gi"
        ports = [{{ name = "sql", port = 5432 }}]
        [[volumes]]
        name = "data"
        process = "db"
        path = "/var/lib/postgresql/data"
        size = "128Mi"
        "#,
        web(dir, app),
        dir.display()
    )
}

fn visit(platform: &Platform, app: &str) -> Option<u64> {
    let answer =
        get_from_host(platform.http_port(), &format!("{app}.localhost"), "/cgi-bin/visits", TIMEOUT).ok()?;
    String::from_utf8_lossy(&answer.body).trim().parse().ok()
}

fn processes(platform: &Platform) -> Vec<ProcessMemory> {
    serde_json::from_str(&platform.run(&["memory", "--json"]).stdout).expect("a list of processes")
}

/// Gives the `nth` app ten minutes of history without a peak, in a past step of its own.
fn add_history(platform: &Platform, app: &str, nth: u64) -> Outcome {
    let envs = platform.run(&["envs", "--app", app, "--json"]).json()?;
    let env: EnvId = serde_json::from_value(envs[0]["id"].clone()).expect("the id of an environment");
    let row = Row { samples: OBSERVATION_MIN.as_ms() / GraphRange::Hour.step_ms(), ..Row::default() };
    let key = |name: &str| Key { owner: env.as_u128(), series: Series::Need(name.parse().expect("a name")) };
    let ago = |steps: u64| Timestamp::from_ms(now_ms() - steps * GraphRange::Week.step_ms());
    // The frames are made aside, because only the server may write partial files among its own.
    let aside = platform.dir().join("history");
    let store = FrameStore::new(aside.clone());
    store
        .append(["web", "db"].map(|name| (key(name), row.clone())).into(), ago(2 * nth + 4))
        .expect("stored");
    store.append(Default::default(), ago(0)).expect("downsampled");
    let graphs = platform.data(Role::Server).join("graphs");
    fs::create_dir_all(&graphs).expect("a directory");
    for file in fs::read_dir(aside).expect("the frames").flatten() {
        fs::rename(file.path(), graphs.join(file.file_name())).expect("moved");
    }
    Ok(())
}

fn accept_proposal(platform: &Platform) -> Outcome {
    let is_measured = |row: &ProcessMemory| row.peak.is_some_and(|peak| peak.bytes() > 0);
    wait_for("a peak of each process", TIMEOUT, || {
        processes(platform).iter().all(is_measured).then_some(())
    })?;
    let output = platform.run(&["memory", "fit", "--yes"]);
    assert!(output.stdout.contains("Freed"), "{output:?}");
    Ok(())
}

/// `HOLDFAST_STACKS` stacks run on 4 GiB, or by default two on 2 GiB.
#[test]
fn stacks_fit_when_proposals_are_accepted() -> Outcome {
    let count: u64 = std::env::var("HOLDFAST_STACKS").map_or(2, |text| text.parse().expect("a number"));
    let dir = tempfile::tempdir().expect("a directory");
    let mut platform = start(dir.path(), if count > 2 { "4Gi" } else { "2Gi" })?;
    Database::Postgres.build(&dir.path().join("images"))?;
    let mut first_visits = Vec::new();
    for nth in 0..count {
        let app = format!("app{nth}");
        let manifest = stack(dir.path(), &app);
        let path = dir.path().join("plan.toml").display().to_string();
        fs::write(&path, &manifest).expect("written");
        let plan = platform.run(&["apply", "-f", &path, "--plan"]);
        if (plan.stdout + &plan.stderr).contains("the deploy waits for room") {
            accept_proposal(&platform)?;
        }
        platform.apply(&manifest)?.executed()?;
        add_history(&platform, &app, nth)?;
        first_visits.push((wait_for("the first visit", TIMEOUT, || visit(&platform, &app))?, app));
    }
    for round in 1..=ROUNDS {
        for (first, app) in &first_visits {
            assert_eq!(visit(&platform, app), Some(first + round), "{app} has all its rows");
        }
    }
    assert_eq!(platform.running().len() as u64, 2 * count);
    let rows = processes(&platform);
    assert!(rows.iter().all(|row| matches!(row.state, None | Some(CapState::Fitted))), "{rows:#?}");
    platform.stop()
}

#[test]
fn cap_changes_without_a_restart_and_the_default_returns() -> Outcome {
    let dir = tempfile::tempdir().expect("a directory");
    let mut platform = start(dir.path(), "2Gi")?;
    platform.apply(&web(dir.path(), "shop"))?.executed()?;
    let main = platform.running()[0].main();

    platform.kill_hard(Role::Agent);
    platform.run(&["scale", "--memory", "128Mi", "--app", "shop", "--no-wait"]);
    assert_eq!(processes(&platform)[0].reserved, ByteSize::from_mib(512));
    platform.start_agent()?;
    wait_for_limit(&platform, 128)?;
    platform.run(&["scale", "web", "--memory", "default", "--app", "shop"]);

    assert_eq!(processes(&platform)[0].proposal, None);
    add_history(&platform, "shop", 0)?;
    accept_proposal(&platform)?;
    wait_for_limit(&platform, 64)?;
    assert!(main.runs());

    // The kernel may kill this command at the cap, which brings the default back too.
    platform.cli(&[
        "exec",
        "--app",
        "shop",
        "--",
        "dd",
        "if=/dev/zero",
        "of=/dev/shm/full",
        "bs=64k",
        "count=928",
    ])?;
    wait_for("the default", TIMEOUT, || {
        processes(&platform)[0].state.filter(|it| *it == CapState::Restored)
    })?;
    wait_for_limit(&platform, 512)?;

    platform.run(&[
        "exec",
        "--app",
        "shop",
        "--",
        "dd",
        "if=/dev/zero",
        "of=/dev/null",
        "bs=200M",
        "count=1",
    ]);
    wait_for("the short spike to count", TIMEOUT, || {
        processes(&platform)[0].peak.filter(|peak| *peak > ByteSize::from_mib(190))
    })?;
    platform.stop()
}

/// Waits until the instance of `shop` sees this limit, and reserves just that.
fn wait_for_limit(platform: &Platform, mib: u64) -> Outcome {
    let script = "cd /sys/fs/cgroup; cat memory.max || cat memory/memory.limit_in_bytes";
    let cap = ByteSize::from_mib(mib);
    wait_for(&format!("a limit of {cap}"), TIMEOUT, || {
        let seen = platform.cli(&["exec", "--app", "shop", "--", "sh", "-c", script]).ok()?.stdout;
        (seen.trim().parse() == Ok(cap.bytes()) && processes(platform)[0].reserved == cap).then_some(())
    })
}
