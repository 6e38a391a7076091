//! Patroni and etcd, which take over the two databases of a [`Fixture`] and fail over by themselves.

use super::{DATABASES, Fixture};
use holdfast_testkit::cluster::wait_until;
use holdfast_testkit::{Postgres, Process, net::Host};
use serde_json::{Value, json};
use std::{fs, net::SocketAddr};

const ETCD_PORT: u16 = 2379;
const API_PORT: u16 = 8008;

pub(super) struct Patroni {
    /// etcd, and Patroni on each machine.
    processes: Vec<Process>,
    hosts: [Host; 2],
}

impl Patroni {
    /// Waits until the standby is synchronous. The program in `HOLDFAST_PATRONI` must run as the user `nobody`.
    pub(super) fn start(fixture: &mut Fixture) -> Self {
        let program =
            std::env::var("HOLDFAST_PATRONI").expect("HOLDFAST_PATRONI is the absolute path of patroni");
        let bin_dir = fixture.sql("SELECT setting FROM pg_config WHERE name = 'BINDIR'");
        fixture.primary.stop().expect("stopped");
        fixture.standby.stop().expect("stopped");
        let hosts = DATABASES.map(|machine| fixture.cluster.host(machine).clone());
        let url = format!("http://{}:{ETCD_PORT}", hosts[0].address());
        let mut command = fixture.cluster.program(DATABASES[0], "etcd");
        command.args(["--data-dir", "etcd", "--listen-client-urls", &url, "--advertise-client-urls", &url]);
        let (process, etcd) = fixture.start_service("etcd", &mut command, ETCD_PORT);
        let mut patroni = Self { processes: vec![process], hosts };
        for (database, role) in [(&fixture.primary, "/primary"), (&fixture.standby, "/sync")] {
            let name = format!("database{}", fixture.machine_of(database));
            let file = database.data().with_file_name("patroni.yml");
            fs::write(&file, settings(&name, database, etcd, &bin_dir).to_string()).expect("written");
            let process = Process::start(fixture.dir.path(), &name, database.command(&program).arg(file));
            patroni.processes.push(process.expect("Patroni starts"));
            wait_role(fixture, database, role);
        }
        patroni
    }

    /// Kills the primary, and waits until Patroni has promoted the standby.
    pub(super) fn fail_over(&self, fixture: &mut Fixture) {
        let primary = fixture.primary.address().ip();
        self.hosts.iter().filter(|host| primary == host.address()).for_each(kill_postgres);
        std::mem::swap(&mut fixture.primary, &mut fixture.standby);
        wait_role(fixture, &fixture.primary, "/primary");
    }

    /// Waits until the former primary is the synchronous standby, and so may be promoted.
    pub(super) fn wait_standby(fixture: &Fixture) {
        wait_role(fixture, &fixture.standby, "/sync");
    }
}

impl Drop for Patroni {
    fn drop(&mut self) {
        for process in self.processes.drain(..).filter(|_| std::thread::panicking()) {
            eprintln!("--- {} ends with:\n{}", process.log().display(), process.log_tail());
        }
        // Patroni detaches PostgreSQL.
        self.hosts.iter().for_each(kill_postgres);
    }
}

fn settings(name: &str, database: &Postgres, etcd: SocketAddr, bin_dir: &str) -> Value {
    let address = database.address();
    let superuser = json!({ "username": "postgres" });
    json!({
        "scope": "holdfast",
        "name": name,
        "etcd3": { "host": etcd },
        "restapi": {
            "listen": format!("0.0.0.0:{API_PORT}"),
            "connect_address": SocketAddr::new(address.ip(), API_PORT),
        },
        "watchdog": { "mode": "off" },
        "bootstrap": { "dcs": {
            "synchronous_mode": true,
            "synchronous_mode_strict": true,
            "loop_wait": 1,
            // A primary that has crashed is replaced at once, and not restarted.
            "primary_start_timeout": 0,
            "maximum_lag_on_failover": 1 << 30,
            "postgresql": { "use_slots": false },
        } },
        "postgresql": {
            "listen": address,
            "connect_address": address,
            "data_dir": database.data(),
            "bin_dir": bin_dir,
            "pgpass": database.data().with_file_name("pgpass"),
            "remove_data_directory_on_diverged_timelines": true,
            "basebackup": { "checkpoint": "fast" },
            "authentication": { "superuser": superuser, "replication": superuser },
        },
    })
}

/// Waits until Patroni's health check for a role passes.
fn wait_role(fixture: &Fixture, database: &Postgres, path: &str) {
    let machine = fixture.machine_of(database);
    wait_until(&format!("{path} of Patroni"), || fixture.get_page(machine, API_PORT, path).is_some());
}

/// Kills the processes of PostgreSQL on a machine of this test.
fn kill_postgres(host: &Host) {
    for process in host.processes() {
        if fs::read_to_string(format!("/proc/{}/comm", process.pid)).is_ok_and(|name| name == "postgres\n") {
            process.kill(libc::SIGKILL);
        }
    }
}
