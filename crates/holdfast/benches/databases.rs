//! `[databases.NAME]` beside the same image under Podman, on a folder of the host: commits per second, the copy for a preview
//! against `pg_dump`, a restore against pgBackRest, and the commits that a lost host costs. Writes `target/bench/databases.json`.
//! With `-- commits` it measures only the commits per second, and with `-- restores` all the rest.

#[path = "../tests/databases/fixture.rs"]
mod fixture;

use fixture::{Shop as _, manifest, time};
use holdfast_testkit::{Cli, Hosts, Outcome, Process, VolumeSite, bench, now_ms, postgres_layout, program};
use serde_json::{Value, json};
use std::{fs, os::unix::fs::chown, path::Path, process::Command, time::Instant};

const ROUNDS: usize = 5;
/// The daily recovery points that a database has at a time.
const DAILY_SNAPSHOTS: usize = 14;
/// The scale of `pgbench` that makes 2 GB.
const LARGE: &str = "pgbench --initialize --init-steps=dtGvp --quiet --scale=130";
/// Ten minutes of WAL at 100 transactions per second. They are written as fast as possible.
const TEN_MINUTES: &str = "pgbench --no-vacuum --client=8 --transactions=7500";
const HISTORY: &str = "select count(*) from pgbench_history";
/// What Holdfast sets for 1Gi of memory and a volume of 6Gi.
const PEER_SETTINGS: &str = "-c shared_buffers=256MB -c maintenance_work_mem=64MB -c max_wal_size=360MB";
const PEER_VARIABLES: &str = "PGDATA=/data/db PGBACKREST_STANZA=db PGBACKREST_PG1_PATH=/data/db PGBACKREST_REPO1_PATH=/data/store \
    PGBACKREST_REPO1_CIPHER_TYPE=aes-256-cbc PGBACKREST_REPO1_CIPHER_PASS=secret PGBACKREST_COMPRESS_TYPE=zst \
    PGBACKREST_PROCESS_MAX=2 PGBACKREST_LOG_LEVEL_FILE=off PGBACKREST_SPOOL_PATH=/data/spool PGBACKREST_ARCHIVE_ASYNC=y";

/// A container of Podman, with its files in this directory.
struct Peer<'a>(&'a Path);

impl<'a> Peer<'a> {
    fn start(dir: &'a Path) -> Outcome<Self> {
        let peer = Self(dir);
        let data = dir.join("peer");
        fs::create_dir(&data).and_then(|()| chown(&data, Some(999), Some(999))).expect("a directory");
        std::os::unix::fs::symlink(postgres_layout(), dir.join("postgres")).expect("a link");
        let image = peer.podman(&["pull", "--quiet", "oci:postgres:18"])?;
        let variables: String = PEER_VARIABLES.split_whitespace().map(|it| format!(" --env {it}")).collect();
        let run = format!(
            "run --detach --network none --name peer --user postgres --memory 1g --ulimit nofile=10000:10000 \
             --ulimit nproc=10000:10000 --init --init-path /usr/bin/tini-static --volume {}:/data{variables} {image} sleep infinity",
            data.display()
        );
        peer.podman(&run.split_whitespace().collect::<Vec<_>>())?;
        peer.shell(&format!("initdb --locale=C.UTF-8 {PEER_SETTINGS} && pg_ctl --log=/data/log start"))?;
        Ok(peer)
    }

    fn podman(&self, arguments: &[&str]) -> Outcome<String> {
        let mut command = Command::new("podman");
        command.arg("--root").arg(self.0.join("storage")).arg("--runroot").arg(self.0.join("state"));
        command.args(["--storage-driver", "overlay", "--cgroup-manager", "cgroupfs"]);
        // A late cleanup of an `exec` would mount the storage again, and keep the directory from being removed.
        command.args(["--storage-opt", "overlay.skip_mount_home=true"]);
        Ok(Cli::run(command.current_dir(self.0).args(arguments), "")?.executed()?.stdout)
    }

    fn shell(&self, script: &str) -> Outcome<String> {
        self.podman(&["exec", "peer", "bash", "-eo", "pipefail", "-c", script])
    }
}

impl Drop for Peer<'_> {
    fn drop(&mut self) {
        let _nothing_else_helps = self.podman(&["rm", "--all", "--force", "--time", "0"]);
    }
}

fn shell(site: &VolumeSite, script: &str) -> Outcome<String> {
    site.run(&["exec", "db", "--", "env", "PGUSER=app", "sh", "-c", script])
}

fn seconds<T>(work: impl FnOnce() -> Outcome<T>) -> Outcome<f64> {
    let began = Instant::now();
    work().map(|_| began.elapsed().as_secs_f64())
}

fn compared(what: &str, (own, peer): (f64, f64)) -> Value {
    eprintln!("{what}: {own:.1} against {peer:.1}");
    json!({ "what": what, "holdfast": own, "peer": peer, "ratio": own / peer })
}

/// The round with the median ratio of transactions per second. The two take turns.
fn commits(
    site: &VolumeSite,
    peer: &Peer<'_>,
    clients: u32,
    before: &dyn Fn() -> Outcome,
) -> Outcome<(f64, f64)> {
    let script = format!("pgbench --client={clients} --time=4 | sed -n 's/^tps = \\([0-9.]*\\).*/\\1/p'");
    let rate = |output: String| output.trim().parse::<f64>().expect("a rate");
    let round = |_| {
        let peers = rate(peer.shell(&script)?);
        before()?;
        let own = rate(shell(site, &script)?);
        site.wait_archived().map(|()| (own, peers))
    };
    let mut rounds = (0..ROUNDS).map(round).collect::<Outcome<Vec<_>>>()?;
    rounds.sort_by(|one, other| (one.0 / one.1).total_cmp(&(other.0 / other.1)));
    Ok(rounds[ROUNDS / 2])
}

fn preview(site: &VolumeSite, peer: &Peer<'_>, manifest: &str) -> Outcome<(f64, f64)> {
    let own = seconds(|| {
        site.hosts.apply(manifest, &["--env", "pr-1", "--expires", "1h"])?.executed()?;
        site.sql("pr-1", HISTORY)
    })?;
    let peers = seconds(|| {
        peer.shell("createdb copy; pg_dump --format=custom --compress=0 | pg_restore --dbname=copy")
    })?;
    peer.shell("dropdb copy").map(|_| (own, peers))
}

fn restore(site: &VolumeSite, peer: &Peer<'_>) -> Outcome<(f64, f64)> {
    peer.shell(
        "pg_ctl --log=/data/log restart -o \"-c archive_mode=on -c archive_command='pgbackrest archive-push %p'\"
        pgbackrest stanza-create; pgbackrest --start-fast backup",
    )?;
    peer.shell(&format!("{TEN_MINUTES}; pgbackrest check; pg_ctl stop; rm -r $PGDATA; sync"))?;
    let recover = format!(
        "pgbackrest restore; pg_ctl --log=/data/log -o '-c hot_standby=off' start
        until psql -Atc '{HISTORY}' 2>/dev/null; do pg_ctl status >/dev/null; sleep 0.2; done"
    );
    let peers = seconds(|| peer.shell(&recover))?;
    let rows = peer.shell(&format!("psql -Atc '{HISTORY}'; pg_ctl --silent stop; rm -r /data/*"))?;
    shell(site, TEN_MINUTES)?;
    let end = time(now_ms());
    site.wait_archived()?;
    let own = seconds(|| site.run(&["db", "restore", "--at", &end]))?;
    assert_eq!(site.sql("prod-restored", HISTORY)?, rows.trim());
    Ok((own, peers))
}

fn is_chosen(part: &str) -> bool {
    std::env::args().any(|argument| argument == part)
}

fn speeds(dir: &Path) -> Outcome<Vec<Value>> {
    let site = VolumeSite::start_on(Hosts::new(&program(), dir, 1)?)?;
    let peer = Peer::start(dir)?;
    let manifest = manifest(18).replace("1Gi", "6Gi")
        + "memory = '1Gi'\ncopy_to_previews = true\n[environments.preview]\ndatabases.db.copy_from = 'prod'\n";
    site.hosts.deploy(&manifest)?;
    let fill = |script: &str| {
        peer.shell(script).and(shell(&site, script))?;
        site.wait_archived()?;
        // A restore starts from the last proven backup.
        ["backup", "verify"].into_iter().try_for_each(|job| site.run(&["volumes", job, "db"]).map(drop))
    };
    let snapshot = || {
        let row = site.row("shop", "db")?;
        for old in row["snapshots"].as_array().into_iter().flatten().rev().skip(DAILY_SNAPSHOTS - 1) {
            site.run(&["volumes", "snapshot", "db", "--delete", &old["number"].to_string()])?;
        }
        site.run(&["volumes", "snapshot", "db"]).map(drop)
    };
    let mut results = Vec::new();
    let mut measure = |when: &str, before: &dyn Fn() -> Outcome| {
        [1, 16].into_iter().try_for_each(|clients| {
            let what = format!("transactions per second, {clients} clients{when}");
            commits(&site, &peer, clients, before).map(|rates| results.push(compared(&what, rates)))
        })
    };
    if !is_chosen("restores") {
        fill("pgbench --initialize --quiet --scale=16")?;
        measure("", &|| Ok(()))?;
        for _ in 0..DAILY_SNAPSHOTS {
            shell(&site, "pgbench --client=4 --time=1").and_then(|_| snapshot())?;
        }
        measure(", just after the last of 14 snapshots", &snapshot)?;
    }
    if is_chosen("commits") {
        return Ok(results);
    }

    fill(LARGE)?;
    results.push(compared("seconds to copy 2 GB", preview(&site, &peer, &manifest)?));
    results.push(compared("seconds to restore 2 GB", restore(&site, &peer)?));
    Ok(results)
}

/// The seconds between the last commit that a restore has and the loss of the host.
fn lost_seconds(dir: &Path) -> Outcome<f64> {
    let mut site = VolumeSite::start(&program(), dir, 2)?;
    site.hosts.deploy(&manifest(18))?;
    shell(&site, "pgbench --initialize --quiet --scale=4")?;
    let mut load = site.hosts.program(0, "pgbench");
    let load = Process::start(dir, "load", load.args(["--client=16", "--time=600", &site.url()?]))?;
    site.wait_archived()?;
    site.hosts.wait("the load", || {
        site.sql("prod", HISTORY).ok()?.parse().ok().filter(|rows: &u32| *rows > 10_000)
    })?;
    let lost = now_ms() as f64 / 1000.0;
    site.hosts.kill(1)?;
    site.wait_state("shop", "db", "node_lost")?;
    drop(load);
    site.guarded(&["db", "restore", "--in-place", "--to", "h0"])?.executed()?;
    let last = site.sql("prod", "select extract(epoch from max(mtime)) from pgbench_history")?;
    Ok(lost - last.parse::<f64>().expect("a time"))
}

fn main() -> Outcome {
    bench::isolate();
    // /tmp may be in memory.
    let dir = || tempfile::tempdir_in("/var/tmp").expect("a directory");
    let speeds = speeds(dir().path())?;
    let lost = if is_chosen("commits") { None } else { Some(lost_seconds(dir().path())?) };
    bench::report("databases", &json!({ "speeds": speeds, "seconds lost with the host": lost }));
    Ok(())
}
