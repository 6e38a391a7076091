//! Long runs with real programs as the clients of a pair.

use super::fixture::{HOSTS, PairCluster, manifest};
use crate::databases::fixture::Shop as _;
use holdfast_testkit::{Outcome, Process, now_ms, pause};
use std::{fs, process::Command, time::Duration};

const AUTOMATIC: &str = "standby = 'automatic'";

/// `scripts/setup.sh long` installs node-postgres here.
const NODE_MODULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools/node-pg/node_modules");

/// The name under which each client writes, and its command.
const CLIENTS: [(&str, [&str; 3]); 3] = [
    ("django", ["/usr/bin/python3", "-c", include_str!("clients/django_client.py")]),
    ("sqlalchemy", ["/usr/bin/python3", "-c", include_str!("clients/sqlalchemy_client.py")]),
    ("node", ["node", "-e", include_str!("clients/node_client.js")]),
];

/// Keeps a processor and a host's disk busy, as a build does.
const BUILD: &str = "while :; do tar -czf build.tgz /usr/lib/postgresql 2>/dev/null; sync build.tgz; done";

fn written(client: &Process) -> usize {
    fs::read_to_string(client.log()).expect("its log").matches("written").count()
}

fn wait_all_write(cluster: &PairCluster, clients: &[Process]) -> Outcome {
    let began = now_ms();
    let before: Vec<usize> = clients.iter().map(written).collect();
    for ((client, before), (name, _)) in clients.iter().zip(before).zip(CLIENTS) {
        cluster.wait(&format!("{name} to write"), || (written(client) > before + 1).then_some(()))?;
        println!("{name} has written after at most {} ms", now_ms() - began);
    }
    Ok(())
}

#[test]
#[ignore = "a long run"]
fn frameworks_write_again_without_a_restart() -> Outcome {
    let mut cluster = PairCluster::start(AUTOMATIC)?;
    let roles = cluster.wait_safe()?;
    cluster.sql("prod", "create table visits (client text)")?;

    let mut clients = Vec::new();
    for (name, program) in CLIENTS {
        let mut command = cluster.beside_client(0, &program);
        clients.push(Process::start(cluster.hosts.dir(), name, command.env("NODE_PATH", NODE_MODULES))?);
    }
    wait_all_write(&cluster, &clients)?;

    cluster.hosts.kill(roles.primary)?;
    wait_all_write(&cluster, &clients)?;
    cluster.wait_safe()?;
    cluster.guarded(&["db", "promote"])?.executed()?;
    wait_all_write(&cluster, &clients)?;

    for (client, (name, _)) in clients.iter().zip(CLIENTS) {
        let acknowledged = written(client);
        let count = cluster.sql("prod", &format!("select count(*) from visits where client = '{name}'"))?;
        assert!(
            count.parse::<usize>().expect("a number") >= acknowledged,
            "{name} has {count} of {acknowledged}"
        );
    }
    Ok(())
}

/// `HOLDFAST_LOAD_MINUTES` is the length of the run.
#[test]
#[ignore = "a long run"]
fn heavy_load_causes_no_failover() -> Outcome {
    let minutes: u64 =
        std::env::var("HOLDFAST_LOAD_MINUTES").map_or(60, |text| text.parse().expect("a number"));
    let cluster =
        PairCluster::with_manifest(&manifest(18, AUTOMATIC).replace("size = '1Gi'", "size = '2Gi'"))?;
    let roles = cluster.wait_safe()?;
    let pgbench = |options: &str| {
        cluster.beside_client(0, &["sh", "-c", &format!("exec pgbench {options} $DATABASE_URL")])
    };
    assert!(pgbench("--initialize --scale=10 --quiet").status().expect("pgbench is installed").success());

    let dir = cluster.hosts.dir();
    let mut load = vec![Process::start(
        dir,
        "pgbench",
        &mut pgbench("--client=16 --jobs=2 --time=86400 --progress=60"),
    )?];
    for host in 0..HOSTS {
        let mut build = Command::new("sh");
        build.args(["-c", BUILD]).current_dir(cluster.hosts.data(host));
        load.push(Process::start(dir, &format!("build{host}"), &mut build)?);
    }

    let began = now_ms();
    for _ in 0..minutes {
        pause("more load", Duration::from_secs(60))?;
        assert_eq!(load[0].ended(), None, "{}", load[0].log_tail());
        // This table would fill the volume.
        cluster.sql("prod", "truncate pgbench_history")?;
    }
    println!("{}\nthe longest pause was {} ms", load[0].log_tail(), cluster.writer.longest_pause(began));

    drop(load);
    assert_eq!(cluster.wait_safe()?.epoch, roles.epoch);
    cluster.check_rows()
}
