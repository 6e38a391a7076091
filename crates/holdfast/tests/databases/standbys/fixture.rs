//! The cluster of these tests. The database begins on host 2, and its clients use its service address.

use crate::{
    apps::large_tempdir,
    databases::{
        fixture::{Shop as _, manifest as plain_manifest, time},
        writer::{Writer, inside},
    },
    volumes::volume_cluster::text,
};
use holdfast_api::{DatabaseStandby, VolumeRow};
use holdfast_testkit::{
    Failure, Hosts, Outcome, Running, Stamp, VolumeSite, now_ms, postgres_image, program, wait_for,
};
use std::{
    fs,
    ops::{Deref, DerefMut},
    path::Path,
    process::Command,
    thread::{self, JoinHandle},
    time::Duration,
};
use tokio_postgres::NoTls;

pub const HOSTS: usize = 3;
/// A new standby may wait for a host to count as offline, and is then copied on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(150);

pub struct PairCluster {
    pub writer: Writer,
    /// The database's URL for the client on each host. They use both versions of IP.
    urls: Vec<String>,
    site: VolumeSite,
    _dir: tempfile::TempDir,
}

/// The hosts of a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Roles {
    pub primary: usize,
    pub standby: usize,
    pub epoch: u64,
}

/// The app, with these further lines in the table of its database.
pub fn manifest(version: u32, lines: &str) -> String {
    format!(
        "{}{lines}

[processes.client]
image = '{}'
command = ['sleep', 'infinity']
stop_signal = 'KILL'
tmpfs = ['/var/lib/postgresql']
memory = '32Mi'
replicas = {HOSTS}
placement.one_per_host = true
",
        plain_manifest(version),
        postgres_image(18)
    )
}

impl PairCluster {
    /// Deploys PostgreSQL 18 with these lines in its table, and starts a client on each host.
    pub fn start(lines: &str) -> Outcome<Self> {
        Self::with_manifest(&manifest(18, lines))
    }

    pub fn with_manifest(manifest: &str) -> Outcome<Self> {
        Self::with_hosts(manifest, |_| ())
    }

    /// The same, after `prepare` has added flags to the hosts.
    pub fn with_hosts(manifest: &str, prepare: fn(&mut Hosts)) -> Outcome<Self> {
        let dir = large_tempdir();
        let mut hosts = Hosts::new(&program(), dir.path(), HOSTS)?;
        hosts.add_flags(0, &["--node-lease", &format!("{}ms", Hosts::LEASE_MS)]);
        prepare(&mut hosts);

        let site = VolumeSite { hosts: hosts.with_servers(&["--election-ms", "3000-6000"])? };
        site.run(&["nodes", "label", "h2", "db=yes"])?;
        site.set_store(VolumeSite::PASSWORD)?;
        site.hosts.deploy(manifest)?;

        let url = site.run(&["db", "url"])?;
        let mut urls = Vec::new();
        let mut holders = Vec::new();
        for (host, version) in ["ahostsv4", "ahostsv6", "ahostsv4"].into_iter().enumerate() {
            let found = site.run(&["exec", "client", "--", "getent", version, "db"])?;
            let address = found.split_whitespace().next().expect("an address");
            let address =
                if address.contains(':') { format!("@[{address}]:") } else { format!("@{address}:") };
            urls.push(url.trim().replace("@db:", &address));

            let agent = site.hosts.data(host).join("agent");
            holders.push((move || find_process(&agent, "client").map(|it| it.main()), urls[host].clone()));
        }

        let writer = Writer::start_in_instances(&site, holders)?;
        let cluster = Self { writer, urls, site, _dir: dir };
        cluster.wait_writing(&[0, 1, 2]).map(|()| cluster)
    }

    /// Waits until `condition` returns a value. The error has the state of the cluster.
    pub fn wait<T>(&self, what: &str, condition: impl FnMut() -> Option<T>) -> Outcome<T> {
        self.wait_at_most(what, TIMEOUT, condition)
            .map_err(|failure| Failure(format!("{failure}\n{}", self.describe())))
    }

    pub fn wait_at_most<T>(
        &self,
        what: &str,
        limit: Duration,
        mut condition: impl FnMut() -> Option<T>,
    ) -> Outcome<T> {
        wait_for(what, limit, || {
            let found = condition();
            if found.is_none() {
                thread::sleep(Duration::from_millis(250));
            }
            found
        })
    }

    pub fn describe(&self) -> String {
        let mut text = self.hosts.report();
        for host in 0..HOSTS {
            let log =
                fs::read_to_string(self.hosts.dir().join(format!("logs/h{host}.log"))).unwrap_or_default();
            for line in log.lines().rev().filter(|line| line.contains("its pair")).take(10) {
                text += &format!("\nh{host}: {line}");
            }
        }
        for command in [&["db"][..], &["status"], &["volumes"], &["events"], &["logs", "db"]] {
            if let Ok(cli) = self.hosts.cli(command) {
                text += &(cli.stdout + &cli.stderr);
            }
        }
        text
    }

    /// Waits until the clients on these hosts have each committed a row that they sent after this call.
    pub fn wait_writing(&self, hosts: &[usize]) -> Outcome {
        let now = now_ms();
        for host in hosts {
            self.wait(&format!("the client on h{host} to write"), || self.writer.first_written(*host, now))?;
        }
        Ok(())
    }

    /// The row of the primary, and its standby.
    pub fn pair(&self) -> Option<(VolumeRow, DatabaseStandby)> {
        let row: VolumeRow = serde_json::from_value(self.row("shop", "db").ok()?).expect("a volume");
        let standby = row.database.as_ref()?.standby.clone()?;
        Some((row, standby))
    }

    /// The roles, if the database has a standby, whether or not that could take over.
    pub fn roles(&self) -> Option<(Roles, DatabaseStandby)> {
        let (row, standby) = self.pair()?;
        let roles = Roles {
            primary: host_of(&row.node),
            standby: host_of(standby.node.as_ref()?),
            epoch: standby.epoch,
        };
        Some((roles, standby))
    }

    /// The roles, if a failover would be safe now.
    pub fn safe_roles(&self) -> Option<Roles> {
        let (roles, standby) = self.roles()?;
        if standby.obstacle.is_none() && !standby.is_being_promoted { Some(roles) } else { None }
    }

    pub fn wait_safe(&self) -> Outcome<Roles> {
        self.wait("a standby that could take over", || self.safe_roles())
    }

    /// Waits until a failover would not be safe, for a reason that has this text.
    pub fn wait_unsafe(&self, why: &str) -> Outcome {
        self.wait(&format!("the obstacle {why:?}"), || self.pair()?.1.obstacle.filter(|it| it.contains(why)))
            .map(drop)
    }

    /// Asserts that the database has every row that was acknowledged.
    pub fn check_rows(&self) -> Outcome {
        self.wait("the rows", || self.writer.check(self, "prod", now_ms(), u64::MAX).ok())
    }

    /// Restores a copy to a time, and asserts that it has exactly the rows of that time.
    pub fn check_restore(&self, at: u64) -> Outcome {
        let env = format!("copy-{at}");
        self.run(&["db", "restore", "--at", &time(at), "--into", &env])?;
        self.writer.check(self, &env, at, at)?;
        // The first backup of the copy makes an earlier explanation stale.
        self.wait("the deletion", || self.guarded(&["envs", "delete", &env, "--purge"]).ok()?.executed().ok())
            .map(drop)
    }

    /// Runs statements on the primary as the superuser.
    pub fn superuser(&self, statements: &str) -> Outcome<String> {
        Ok(self.run(&["db", "shell", "--superuser", "-c", statements, "--", "-Atq"])?.trim().to_owned())
    }

    /// Runs statements as the superuser in the instance of the database on a host, whatever its role is.
    pub fn superuser_on(&self, host: usize, statements: &str) -> Outcome<String> {
        let instances = self.hosts.instances("shop")?;
        let row =
            instances.iter().rfind(|row| row["process"] == "db" && row["node"] == Hosts::name(host).as_str());
        let id = text(row.ok_or_else(|| Failure(format!("h{host} has no database")))?, "id");
        let psql = ["psql", "-XAtq", "--username=postgres", "--command", statements];
        Ok(self.run(&[&["exec", "--instance", id, "--"], &psql[..]].concat())?.trim().to_owned())
    }

    /// The instance of a process that runs on a host.
    pub fn instance(&self, host: usize, process: &str) -> Option<Running> {
        find_process(&self.hosts.data(host).join("agent"), process)
    }

    /// Opens a connection from the client on a host that only listens. The thread ends when that connection is broken.
    pub fn listen(&self, host: usize) -> Outcome<JoinHandle<Option<()>>> {
        let holder = self.instance(host, "client").expect("a client runs").main();
        let name = format!("listener{host}");
        let url = format!("{}?application_name={name}", self.urls[host]);
        let listener = thread::spawn(move || {
            inside(holder, async {
                let (_client, connection) = tokio_postgres::connect(&url, NoTls).await.expect("a connection");
                connection.await.err().map(drop)
            })
        });

        let count = format!("select count(*) from pg_stat_activity where application_name = '{name}'");
        self.wait("the listener", || self.superuser(&count).ok().filter(|count| count == "1"))?;
        Ok(listener)
    }

    /// A program of this machine in the network of the client on a host, with the database in `DATABASE_URL`.
    pub fn beside_client(&self, host: usize, program: &[&str]) -> Command {
        let holder = self.instance(host, "client").expect("a client runs").main();
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/proc/{}/ns/net", holder.pid))
            .args(program)
            .env("DATABASE_URL", &self.urls[host]);
        command
    }

    /// The processes of a host and of its instances.
    pub fn processes(&self, host: usize) -> Vec<Stamp> {
        let mut processes = self.hosts.host(host).processes();
        processes.extend(self.hosts.running(host).into_iter().flat_map(|running| running.processes));
        processes
    }
}

impl Roles {
    /// The host that has neither side of the pair.
    pub const fn third(self) -> usize {
        HOSTS - self.primary - self.standby
    }
}

impl Drop for PairCluster {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}", self.describe());
        }
    }
}

impl Deref for PairCluster {
    type Target = VolumeSite;

    fn deref(&self) -> &VolumeSite {
        &self.site
    }
}

impl DerefMut for PairCluster {
    fn deref_mut(&mut self) -> &mut VolumeSite {
        &mut self.site
    }
}

fn host_of(name: &str) -> usize {
    (0..HOSTS).find(|host| Hosts::name(*host) == name).expect("one of the hosts")
}

/// Finds the instance of the client by its variables. PostgreSQL overwrites its own, so any other instance is taken for that.
fn find_process(agent: &Path, process: &str) -> Option<Running> {
    let is_client = |running: &Running| {
        fs::read(format!("/proc/{}/cmdline", running.main().pid))
            .is_ok_and(|line| line.ends_with(b"sleep\0infinity\0"))
            && fs::read_to_string(format!("/proc/{}/environ", running.main().pid))
                .is_ok_and(|variables| variables.contains("HOLDFAST_PROCESS=client\0"))
    };
    Running::find(agent).into_iter().find(|running| is_client(running) == (process == "client"))
}
