//! Databases with volumes on hosts with disks of their own, and the steps that the demo and the tests share.

use super::Hosts;
use crate::{Cli, Database, Failure, Numbers, Outcome, Running};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// Hosts with a backup store. Host 0 has the server and the edge; databases start on the last host.
pub struct VolumeSite {
    pub hosts: Hosts,
}

impl VolumeSite {
    /// The password of the backups.
    pub const PASSWORD: &str = "only for this test";
    /// The size of each host's disk in mebibytes. It is a sparse file.
    pub const DISK: u64 = 16 << 10;

    /// Starts `count` hosts with disks of their own, and sets a directory as the backup store.
    pub fn start(binary: &Path, dir: &Path, count: usize) -> Outcome<Self> {
        let mut hosts = Hosts::new(binary, dir, count)?;
        (0..count).try_for_each(|index| hosts.add_disk(index, Self::DISK))?;
        Self::start_on(hosts)
    }

    /// As [`VolumeSite::start`], on given hosts that have not been started yet.
    pub fn start_on(mut hosts: Hosts) -> Outcome<Self> {
        let count = hosts.count();
        hosts.add_flags(0, &["--node-lease", if count == 1 { "60s" } else { "6s" }]);
        (1..count).for_each(|index| hosts.add_flags(index, &["--roles", "agent"]));
        hosts.start_all()?;
        let site = Self { hosts };
        site.run(&["nodes", "label", &Hosts::name(count - 1), "db=yes"])?;
        site.set_store(Self::PASSWORD)?;
        Ok(site)
    }

    /// Sets the backup store with this password.
    pub fn set_store(&self, password: &str) -> Outcome {
        let made = fs::create_dir_all(self.store()).and_then(|()| fs::write(self.password(), password));
        made.map_err(|error| Failure::new("make the backup store", error))?;
        let store = self.store().display().to_string();
        let file = self.password().display().to_string();
        self.run(&["volumes", "store", "set", &store, "--password-file", &file]).map(drop)
    }

    /// The directory of the backups, on no host's disk.
    pub fn store(&self) -> PathBuf {
        self.hosts.dir().join("volume-backups")
    }

    /// A file with [`VolumeSite::PASSWORD`].
    pub fn password(&self) -> PathBuf {
        self.hosts.dir().join("volume-password")
    }

    /// The OCI layout with the images.
    pub fn layout(&self) -> PathBuf {
        self.hosts.dir().join("databases")
    }

    /// The manifest of a database, as in [`Database::manifest`].
    pub fn manifest(&self, database: Database, release: &str) -> String {
        database.manifest(&self.layout(), database.route(), release)
    }

    /// Builds the image of a database, deploys its first release, and starts to write numbers.
    pub fn deploy(&self, database: Database) -> Outcome<Numbers> {
        database.build(&self.layout())?;
        let applied = self.hosts.apply(&self.manifest(database, "1"), &[])?.executed();
        let numbers = applied.and_then(|_| Numbers::start(database, self.hosts.host(0)));
        numbers.map_err(|failure| Failure(format!("{failure}\n{}", self.report(database.name()))))
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn run(&self, arguments: &[&str]) -> Outcome<String> {
        Ok(self.hosts.run(arguments)?.stdout)
    }

    /// Runs `holdfast volumes` for an app. For its exit code see [`Cli::executed`].
    pub fn volumes(&self, app: &str, arguments: &[&str]) -> Outcome<Cli> {
        self.hosts.cli(&[&["volumes"], arguments, &["--app", app]].concat())
    }

    /// The row of a volume, by its name or id.
    pub fn row(&self, app: &str, volume: &str) -> Outcome<Value> {
        self.volumes(app, &["show", volume, "--json"])?.executed()?.json()
    }

    /// Waits until a volume has a state, and returns its row.
    pub fn wait_state(&self, app: &str, volume: &str, state: &str) -> Outcome<Value> {
        let waited = self.hosts.wait(&format!("the volume {volume} of {app} to be {state}"), || {
            self.row(app, volume).ok().filter(|row| row["state"] == state)
        });
        waited.map_err(|failure| Failure(format!("{failure}\n{}", self.report(app))))
    }

    /// Waits until the downtime of the last handover of `data` is reported. Returns it in milliseconds.
    pub fn gap_ms(&self, app: &str) -> Outcome<u64> {
        self.hosts.wait("the gap to be reported", || {
            let row = self.row(app, "data").ok()?;
            let gap = row["handover"]["gap"].as_str()?;
            let units = [("ms", 1), ("s", 1000)];
            units.iter().find_map(|(unit, ms)| Some(gap.strip_suffix(unit)?.parse::<u64>().ok()? * ms))
        })
    }

    /// Takes a snapshot of `data`, and returns its row.
    pub fn snapshot(&self, app: &str) -> Outcome<Value> {
        self.volumes(app, &["snapshot", "data"])?.executed()?;
        self.newest(app, "snapshots")
    }

    /// Backs `data` up, and returns the row of the backup.
    pub fn backup(&self, app: &str) -> Outcome<Value> {
        self.volumes(app, &["backup", "data"])?.executed()?;
        self.newest(app, "backups")
    }

    /// Backs up `data`, verifies the backup, and returns its row.
    pub fn proven_backup(&self, app: &str) -> Outcome<Value> {
        self.backup(app)?;
        self.volumes(app, &["verify", "data"])?.executed()?;
        let backup = self.newest(app, "backups")?;
        if backup["proof"].is_null() {
            Err(Failure(format!("a verified backup has no proof: {backup}")))
        } else {
            Ok(backup)
        }
    }

    fn newest(&self, app: &str, list: &str) -> Outcome<Value> {
        let row = self.row(app, "data")?;
        let newest = row[list].as_array().and_then(|all| all.last()).cloned();
        newest.ok_or_else(|| Failure(format!("no {list} in {row}")))
    }

    /// Runs a guarded `holdfast volumes` command with `--explain`, then with `--confirm`. Returns the
    /// explanation.
    pub fn confirm(&self, app: &str, arguments: &[&str]) -> Outcome<Value> {
        let explained =
            self.volumes(app, &[arguments, &["--explain", "--json"]].concat())?.executed()?.json()?;
        let mut arguments = [arguments, &["--confirm", explained["token"].as_str().unwrap_or("")]].concat();
        for each in explained["overrides"].as_array().into_iter().flatten() {
            arguments.extend(["--acknowledge", each["type_this"].as_str().unwrap_or("")]);
        }
        self.volumes(app, &arguments)?.executed()?;
        Ok(explained)
    }

    /// Restores `data` with these flags, and waits until an instance has the new volume. Returns the
    /// explanation.
    pub fn restore(&self, app: &str, flags: &[&str]) -> Outcome<Value> {
        let old = self.running(app);
        let explained = self.confirm(app, &[&["restore", "data"], flags].concat())?;
        self.wait_replaced(app, &old)?;
        Ok(explained)
    }

    /// Waits until these processes of an app have ended, and an instance has `data`.
    pub fn wait_replaced(&self, app: &str, old: &[(usize, Running)]) -> Outcome {
        self.hosts.wait("the old instance to stop", || {
            old.iter().all(|(_, running)| !running.main().runs()).then_some(())
        })?;
        self.wait_state(app, "data", "in_use").map(drop)
    }

    /// The time window of lost writes in the explanation of a restore, in the unit of [`crate::now_ms`].
    pub fn named_loss(explained: &Value) -> Outcome<(u64, u64)> {
        let time = |name: &str| explained["facts"][name].as_u64();
        let named = time("lost_from").zip(time("lost_to"));
        named.ok_or_else(|| Failure(format!("the explanation does not say what is lost: {explained}")))
    }

    /// The instances of an app and their hosts, according to `/proc`.
    pub fn running(&self, app: &str) -> Vec<(usize, Running)> {
        self.hosts.running_app(app)
    }

    /// Sends SIGKILL to all processes of an app, and waits until they are gone.
    pub fn kill(&self, app: &str) -> Outcome {
        let victims = self.hosts.wait(&format!("{app} to run"), || self.running(app).pop())?.1.processes;
        // Kill the container's init last: when it dies, the kernel kills the others in its own order.
        victims.iter().rev().for_each(|process| process.kill(libc::SIGKILL));
        crate::wait_for("the killed processes to end", Hosts::TIMEOUT, || {
            victims.iter().all(|process| !process.runs()).then_some(())
        })
    }

    /// The state of an app and its volumes, for error messages.
    pub fn report(&self, app: &str) -> String {
        let lists = [&["volumes", "list"][..], &["explain"], &["logs"], &["logs", "--previous"]];
        let lists =
            lists.iter().filter_map(|list| self.hosts.cli(&[list, &["--app", app][..]].concat()).ok());
        lists.map(|cli| cli.stdout + &cli.stderr).collect::<Vec<_>>().join("\n")
    }
}
