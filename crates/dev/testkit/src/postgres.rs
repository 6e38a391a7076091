//! PostgreSQL servers for the log: a primary, its standbys, and their faults.

use crate::{
    Failure, Outcome, Process, Stamp, free_ports, image::run, instances, net::Host, postgres_version,
    wait_for,
};
use std::{
    env, fs,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Small, so that a server starts and is copied quickly. Only clients write, so that tests can tell what is in the WAL.
const SETTINGS: &str = "listen_addresses = '*'\nshared_buffers = 16MB\nunix_socket_directories = ''\n\
    dynamic_shared_memory_type = mmap\nwal_keep_size = 64MB\nwal_retrieve_retry_interval = 100ms\n\
    autovacuum = off\n";
/// The superuser needs no password.
const ACCESS: &str =
    "host all postgres all trust\nhost replication postgres all trust\nhost all all all scram-sha-256\n";

/// One server, with the database and role `holdfast`. Killed when dropped. `HOLDFAST_POSTGRES_BIN` names the programs
/// of another version.
pub struct Postgres {
    address: SocketAddr,
    host: Option<Host>,
    process: Option<Process>,
    dir: tempfile::TempDir,
}

impl Postgres {
    /// The password of the role `holdfast`.
    pub const PASSWORD: &str = "s3cret-of-the-log";

    /// A `parent` that is in memory, for root. A sync on a shared disk can take longer than a server waits for a commit.
    pub fn memory_dir() -> PathBuf {
        if is_root() { "/run".into() } else { env::temp_dir() }
    }

    /// Starts a new primary on a machine, or on loopback. Its files are in a new directory in `parent`, which all users
    /// must be able to enter.
    pub fn primary(host: Option<&Host>, parent: &Path) -> Outcome<Self> {
        let mut server = Self::new(host, parent)?;
        let flags = ["--no-sync", "--username=postgres", "--locale=C", "--wal-segsize=1", "--auth=trust"];
        run(server.command("initdb").args(flags).arg(server.data()))?;
        server.write("pg_hba.conf", ACCESS)?;
        server.write("postgresql.conf", SETTINGS)?;
        server.start()?;
        server.sql_in("postgres", &format!("CREATE ROLE holdfast LOGIN PASSWORD '{}'", Self::PASSWORD))?;
        server.sql_in("postgres", "CREATE DATABASE holdfast OWNER holdfast")?;
        Ok(server)
    }

    /// Starts an asynchronous standby of this server, named `standby`.
    pub fn standby(&self, host: Option<&Host>, parent: &Path) -> Outcome<Self> {
        let mut server = Self::new(host, parent)?;
        server.follow(self)?;
        Ok(server)
    }

    fn new(host: Option<&Host>, parent: &Path) -> Outcome<Self> {
        let failed = |error| Failure::new("make a directory for PostgreSQL", error);
        let dir = tempfile::Builder::new().prefix("holdfast-postgres-").tempdir_in(parent).map_err(failed)?;
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o1777)).map_err(failed)?;
        let [port] = free_ports()?;
        let address = SocketAddr::from((host.map_or(Ipv4Addr::LOCALHOST, Host::address), port));
        Ok(Self { address, host: host.cloned(), process: None, dir })
    }

    /// Discards this server's data, and starts it as a standby of `primary`, named `standby`.
    pub fn follow(&mut self, primary: &Self) -> Outcome {
        self.kill();
        fs::remove_dir_all(self.data()).ok();
        let source = format!("--dbname=postgres://postgres@{}?application_name=standby", primary.address);
        let flags =
            ["--write-recovery-conf", "--checkpoint=fast", "--no-sync", "--no-manifest", &source, "--pgdata"];
        run(self.command("pg_basebackup").args(flags).arg(self.data()))?;
        self.start()
    }

    /// Takes the base backup for [`Self::restore`].
    pub fn back_up(&self) -> Outcome {
        let source = format!("--dbname=postgres://postgres@{}", self.address);
        let flags = ["--checkpoint=fast", "--no-sync", "--no-manifest", &source, "--pgdata=backup"];
        run(self.command("pg_basebackup").args(flags)).map(drop)
    }

    /// Replaces the data by the base backup, and replays the WAL up to a point of `pg_create_restore_point`. The WAL that
    /// the server has at the first call serves as the archive.
    pub fn restore(&mut self, point: &str) -> Outcome {
        self.kill();
        let script = "[ -e archive ] || mv data/pg_wal archive; rm -r data; cp -a backup data";
        run(Command::new("sh").args(["-ec", script]).current_dir(self.dir.path()))?;
        let settings = format!(
            "restore_command = 'cp ../archive/%f %p'\nrecovery_target_name = '{point}'\nrecovery_target_action = promote\n"
        );
        self.write("postgresql.auto.conf", &settings)?;
        self.write("recovery.signal", "")?;
        self.start()?;
        wait_for("the end of the recovery", TIMEOUT, || {
            self.sql("SELECT pg_is_in_recovery()").ok().filter(|answer| answer == "f").map(drop)
        })
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Makes room for another log: moves all tables of the database `holdfast` to a schema that is not searched.
    pub fn new_schema(&self) -> Outcome {
        let used = format!("used_{}", crate::now_ms());
        self.sql(&format!(
            "ALTER SCHEMA public RENAME TO {used}; CREATE SCHEMA public AUTHORIZATION holdfast"
        ))
        .map(drop)
    }

    /// The database's data directory.
    pub fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// The URL of the database `holdfast` on these addresses, with the password.
    pub fn url_of(addresses: &[SocketAddr]) -> String {
        let hosts: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        format!("postgres://holdfast:{}@{}/holdfast?sslmode=disable", Self::PASSWORD, hosts.join(","))
    }

    /// The URL of its database `holdfast`, with the password.
    pub fn url(&self) -> String {
        Self::url_of(&[self.address])
    }

    /// A program of PostgreSQL, or one with an absolute path, on this server's machine. They refuse to run as root.
    pub fn command(&self, program: &str) -> Command {
        let debian =
            || format!("/usr/lib/postgresql/{}/bin", postgres_version().expect("it is installed")).into();
        let programs = env::var_os("HOLDFAST_POSTGRES_BIN").unwrap_or_else(debian);
        let mut command = Command::new("setpriv");
        if is_root() {
            command.args(["--reuid=65534", "--regid=65534", "--clear-groups"]);
        }
        command.arg("--pdeathsig=QUIT").arg(Path::new(&programs).join(program)).current_dir(self.dir.path());
        self.host.iter().for_each(|host| host.run_here(&mut command));
        command
    }

    fn write(&self, name: &str, text: &str) -> Outcome {
        fs::write(self.data().join(name), text).map_err(|error| Failure::new(format!("write {name}"), error))
    }

    /// Starts the server, and waits until it answers.
    pub fn start(&mut self) -> Outcome {
        let mut command = self.command("postgres");
        command.args(["-p", &self.address.port().to_string(), "-D"]).arg(self.data());
        let mut process = Process::start(self.dir.path(), "postgres", &mut command)?;
        process.wait_until("PostgreSQL to answer", TIMEOUT, || self.sql_in("postgres", "SELECT 1").ok())?;
        self.process = Some(process);
        Ok(())
    }

    /// Shuts it down cleanly, as `pg_ctl stop` does.
    pub fn stop(&mut self) -> Outcome {
        let Some(mut process) = self.process.take() else { return Ok(()) };
        crate::kill(process.pid(), libc::SIGINT);
        wait_for("PostgreSQL to stop", TIMEOUT, || process.ended()).map(drop)
    }

    /// Sends a signal to all its processes, and returns them.
    pub fn signal(&self, signal: i32) -> Vec<Stamp> {
        let Some(first) = self.process.as_ref().and_then(|process| Stamp::of(process.pid())) else {
            return Vec::new();
        };
        // The first process must not start another one meanwhile.
        first.kill(libc::SIGSTOP);
        let mut all = instances::family(&instances::parents(), first.pid);
        all.push(first);
        all.iter().for_each(|process| process.kill(signal));
        all
    }

    /// Kills all its processes with SIGKILL.
    pub fn kill(&mut self) {
        let all = self.signal(libc::SIGKILL);
        self.process = None;
        wait_for("PostgreSQL to end", TIMEOUT, || (!all.iter().any(|process| process.runs())).then_some(()))
            .ok();
    }

    /// Makes a standby the primary.
    pub fn promote(&self) -> Outcome {
        self.sql("SELECT pg_promote()").map(drop)
    }

    /// Changes a setting that needs no restart, and waits until new sessions have it.
    pub fn set(&self, name: &str, value: &str) -> Outcome {
        self.sql(&format!("ALTER SYSTEM SET {name} = '{value}'"))?;
        self.sql("SELECT pg_reload_conf()")?;
        wait_for(name, TIMEOUT, || self.sql(&format!("SHOW {name}")).ok().filter(|found| found == value))
            .map(drop)
    }

    /// Makes commits wait for the standby, and waits until it is synchronous.
    pub fn require_standby(&self) -> Outcome {
        self.set("synchronous_standby_names", "standby")?;
        let sql =
            "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync' AND state = 'streaming'";
        wait_for("a synchronous standby", TIMEOUT, || self.sql(sql).ok().filter(|count| count == "1"))
            .map(drop)
    }

    /// Runs SQL in the database `holdfast` as the superuser, without waiting for a standby. Returns the rows.
    pub fn sql(&self, sql: &str) -> Outcome<String> {
        self.sql_in("holdfast", sql)
    }

    fn sql_in(&self, database: &str, sql: &str) -> Outcome<String> {
        let url = format!("postgres://postgres@{}/{database}?sslmode=disable", self.address);
        let mut command = self.command("psql");
        command
            .args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-c", sql, &url])
            .env("PGOPTIONS", "-c synchronous_commit=local");
        Ok(run(&mut command)?.trim().to_owned())
    }
}

fn is_root() -> bool {
    // SAFETY: the system call has no arguments and cannot fail.
    unsafe { libc::geteuid() == 0 }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if let Some(process) = self.process.as_ref().filter(|_| std::thread::panicking()) {
            eprintln!("--- the log of PostgreSQL at {} ends with:\n{}", self.address, process.log_tail());
        }
        self.kill();
    }
}
