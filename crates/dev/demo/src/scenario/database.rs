//! The log on PostgreSQL: the database, and its outage.

use super::{Scenario, TIMEOUT, heading, indent};
use holdfast_testkit::{
    Failure, Outcome, Platform, Postgres, Role, cluster::ledger::new_request_id, pause, wait_for,
};
use std::time::Duration;

/// How long the database stays down after a write has failed.
const OUTAGE: Duration = Duration::from_secs(5);

/// Starts a database, and moves the log of a new server there.
pub(super) fn start(platform: &mut Platform) -> Outcome<Postgres> {
    // PostgreSQL does not run as root, and may have no access to the demo's directory.
    let database = Postgres::primary(None, &std::env::temp_dir())?;
    platform.start_server()?;
    platform.kill_hard(Role::Server);
    let data = platform.data(Role::Server).display().to_string();
    let url = database.url();
    let copy = ["log", "copy", "--data-dir", &data, "--to", &url, "--log-standby", "none"];
    println!("{}", indent(&platform.cli(&copy)?.executed()?.stdout));
    Ok(database)
}

impl Scenario {
    /// Does nothing with the embedded log.
    pub(super) fn lose_database(&mut self) -> Outcome {
        let Some(database) = &mut self.database else { return Ok(()) };
        heading("SIGKILL of the log's database, a write, then the restart of the database");
        let before = self.platform.running();
        let request = new_request_id().to_string();
        let write = ["config", "namespaces", "create", "outage", "--request-id", &request];
        database.kill();
        let failed = self.platform.cli(&write)?;
        println!("{}", indent(&failed.stderr));
        if !matches!(failed.code, 6 | 7) {
            return Err(Failure(format!("a write without the database exited with {}", failed.code)));
        }
        pause("the outage of the database to pass", OUTAGE)?;
        database.start()?;
        let receipt = wait_for("the same write to be executed", TIMEOUT, || {
            self.platform.cli(&write).ok()?.executed().ok()
        })?;
        println!("   the database is back; the same request again:\n{}", indent(&receipt.stdout));
        self.wait_converged()?;
        if self.platform.running() != before {
            return Err(Failure("an instance was restarted while the database was gone".into()));
        }
        self.end_phase("no database, and its restart", 0, "serving traffic does not need the log")
    }
}
