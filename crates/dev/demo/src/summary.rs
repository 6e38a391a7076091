//! The results of the demo: `target/demo/summary.json`, and the same as a table.

use holdfast_testkit::{Failure, Outcome, Tally};
use serde::Serialize;
use std::{collections::BTreeMap, fs, path::Path, time::Duration};

/// The minimum number of requests of a complete run.
const MIN_REQUESTS: u64 = 50_000;

/// The minimum with several hosts, where the load is lighter.
const MIN_REQUESTS_WITH_HOSTS: u64 = 10_000;

/// The minimum with microVMs, where the load is light enough for emulation.
const MIN_REQUESTS_WITH_MICROVMS: u64 = 1_000;

/// The short demo needs this many times fewer requests than the full one.
const SHORT_DIVISOR: u64 = 5;

/// Seconds to start an instance and route to it. An idle machine needs less than one; the rest is for a busy
/// one.
pub const START_S: u64 = 10;

/// Seconds for which a host of a cluster waits for its plan after a boot.
pub const BOOT_WAIT_S: u64 = 10;

/// The pass criterion of a phase.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum Limit {
    /// The number of failed requests.
    Failures { allowed: u64 },
    /// The length of the outage.
    Outage { outage_s: f64, allowed_s: u64 },
}

/// The results of one phase.
#[derive(Debug, Serialize)]
pub struct Phase {
    /// The failure or change in this phase.
    pub name: String,
    /// Requests that ended in this phase.
    pub requests: u64,
    /// The number of failed requests.
    pub failed: u64,
    /// The maximum number of failed requests, or length of the outage.
    #[serde(flatten)]
    pub limit: Limit,
    /// The reason for this maximum, and what was observed.
    pub why: String,
}

impl Phase {
    /// Whether the phase stayed within its limit.
    pub fn passed(&self) -> bool {
        match self.limit {
            Limit::Failures { allowed } => self.failed <= allowed,
            Limit::Outage { outage_s, allowed_s } => outage_s <= allowed_s as f64,
        }
    }

    fn result(&self) -> String {
        let failed = self.failed;
        match self.limit {
            Limit::Failures { allowed } => format!("{failed} failed, {allowed} allowed"),
            Limit::Outage { outage_s, allowed_s } => {
                format!("{failed} failed, outage {outage_s:.1} s, {allowed_s} s allowed")
            }
        }
    }
}

/// The results of a run.
#[derive(Debug, Default, Serialize)]
pub struct Summary {
    /// Whether phases were left out that `--full` adds.
    pub short: bool,
    /// All phases, in order.
    pub phases: Vec<Phase>,
    /// Milliseconds from the first `holdfast apply` to an answer on every route.
    pub ready_ms: u64,
    /// Milliseconds from the start of agent and edge after the power failure to an answer on every route.
    pub cold_start_ms: u64,
    /// Milliseconds from the start of `holdfast config publish` to the new value in an answer of every
    /// instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config_seen_ms: Option<u64>,
    /// With several hosts: the longest time in milliseconds from `holdfast join` until the node is ready and
    /// linked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub join_ms: Option<u64>,
    /// With several hosts: milliseconds from killing a host until all replicas answer through each edge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full_strength_ms: Option<u64>,
    /// PostgreSQL's downtime during its redeploy in milliseconds, as reported by Holdfast.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub handover_ms: Option<u64>,
    /// Acknowledged writes lost in the restore, all within the time window that `--explain` reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub numbers_lost: Option<usize>,
    /// With microVMs: `kvm` or `emulated`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub microvms: Option<&'static str>,
    /// Whether every view was the same after it was rebuilt from the log.
    pub fingerprints_equal: bool,
    /// The duration of the run in seconds, without the build.
    pub total_s: f64,
}

impl Summary {
    /// Adds a phase in which `allowed` requests may fail, and prints it.
    pub fn add(&mut self, name: &str, tally: &Tally, allowed: u64, why: String) {
        self.push(name, tally, Limit::Failures { allowed }, why);
    }

    /// Adds a phase whose outage may last `allowed_s` seconds, and prints it.
    pub fn add_outage(&mut self, name: &str, tally: &Tally, allowed_s: u64, why: &str) {
        println!("   the outage may last {allowed_s} s: {why}");
        let outage_s = tally.outage().as_millis() as f64 / 1000.0;
        self.push(name, tally, Limit::Outage { outage_s, allowed_s }, why.to_owned());
    }

    fn push(&mut self, name: &str, tally: &Tally, limit: Limit, why: String) {
        let phase =
            Phase { name: name.to_owned(), requests: tally.requests, failed: tally.failed, limit, why };
        let verdict = if phase.passed() { "kept" } else { "BROKEN" };
        let slowest = tally.slowest.as_millis();
        println!("   {} requests, {}: {verdict}; slowest {slowest} ms", phase.requests, phase.result());
        let mut kinds = BTreeMap::<&str, u64>::new();
        for (reason, count) in &tally.reasons {
            // The client and the context matter only in a broken phase.
            *kinds.entry(if phase.passed() { cause(reason) } else { reason.as_str() }).or_default() += count;
        }
        for (kind, count) in kinds {
            println!("     {count} × {kind}");
        }
        self.phases.push(phase);
    }

    /// Prints and records the output of `holdfast views rebuild --json`.
    pub fn add_views(&mut self, rebuilt: &serde_json::Value) {
        let rows = rebuilt.as_array().cloned().unwrap_or_else(|| vec![rebuilt.clone()]);
        for row in &rows {
            let verdict = if row["equal"] == true { "equal" } else { "DIFFERS" };
            println!("   {} {} {verdict}", row["name"], row["after"]);
        }
        self.fingerprints_equal = !rows.is_empty() && rows.iter().all(|row| row["equal"] == true);
    }

    /// Writes the file, and prints the table.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn finish(&mut self, dir: &Path, total: Duration) -> Outcome {
        self.total_s = (total.as_secs_f64() * 10.0).round() / 10.0;
        self.write(&dir.join("summary.json"))?;
        self.print(total);
        println!("figures: {}", dir.join("summary.json").display());
        Ok(())
    }

    /// The number of all requests.
    pub fn requests(&self) -> u64 {
        self.phases.iter().map(|phase| phase.requests).sum()
    }

    /// The number of requests that a complete run must have.
    pub fn min_requests(&self) -> u64 {
        let full = match (self.join_ms, self.microvms) {
            (Some(_), _) => MIN_REQUESTS_WITH_HOSTS,
            (None, Some(_)) => MIN_REQUESTS_WITH_MICROVMS,
            (None, None) => MIN_REQUESTS,
        };
        if self.short { full / SHORT_DIVISOR } else { full }
    }

    /// The phases that have failed, with their results.
    pub fn failed_phases(&self) -> Vec<String> {
        let failed = self.phases.iter().filter(|phase| !phase.passed());
        failed.map(|phase| format!("{}: {}", phase.name, phase.result())).collect()
    }

    /// The failed expectations.
    pub fn violations(&self) -> Vec<String> {
        let mut violations = self.failed_phases();
        let min = self.min_requests();
        if self.requests() < min {
            violations.push(format!("only {} requests in all; wanted {min}", self.requests()));
        }
        if !self.fingerprints_equal {
            violations.push("a rebuilt view differs from the live one".into());
        }
        violations
    }

    fn write(&self, path: &Path) -> Outcome {
        let text =
            serde_json::to_string_pretty(self).map_err(|error| Failure::new("write figures", error))?;
        fs::write(path, text + "\n").map_err(|error| Failure::new(format!("write {}", path.display()), error))
    }

    fn print(&self, total: Duration) {
        println!("\n{:<44} {:>9} {:>7} {:>8} {:>8}", "phase", "requests", "failed", "outage", "allowed");
        for phase in &self.phases {
            let mark = if phase.passed() { "" } else { "  BROKEN" };
            let (outage, allowed) = match phase.limit {
                Limit::Failures { allowed } => (String::new(), allowed.to_string()),
                Limit::Outage { outage_s, allowed_s } => {
                    (format!("{outage_s:.1} s"), format!("{allowed_s} s"))
                }
            };
            println!(
                "{:<44} {:>9} {:>7} {outage:>8} {allowed:>8}{mark}",
                phase.name, phase.requests, phase.failed
            );
        }
        println!("{:<44} {:>9}", "all", self.requests());

        // A time of zero was not measured.
        let ready_ms = (self.ready_ms > 0).then_some(self.ready_ms);
        let cold_start_ms = (self.cold_start_ms > 0).then_some(self.cold_start_ms);
        for (what, ms) in [
            ("first answer on every route after apply", ready_ms),
            ("every route again after the power cut", cold_start_ms),
            ("a published value in every running instance", self.config_seen_ms),
            ("a host is ready after join", self.join_ms),
            ("full strength after the death of a host", self.full_strength_ms),
            ("gap in the redeploy of PostgreSQL", self.handover_ms),
        ] {
            if let Some(ms) = ms {
                println!("{what:<44} {ms} ms");
            }
        }

        if let Some(lost) = self.numbers_lost {
            println!("numbers lost with a host, as explained       {lost}");
        }
        if let Some(microvms) = self.microvms {
            println!("microVMs                                     {microvms}");
        }
        if self.fingerprints_equal {
            println!("rebuilt views equal                          true");
        }
        println!("total                                        {:.1} s", total.as_secs_f64());
    }
}

/// The cause with which the reason of a failed request ends. rustls appends a link to its manual, which is left out.
fn cause(reason: &str) -> &str {
    let reason = reason.split(": https://").next().unwrap_or_default();
    reason.trim_end_matches([':', ' ']).rsplit(": ").next().unwrap_or_default().trim()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    #[test]
    fn link_is_not_taken_for_the_cause() {
        assert_eq!(cause("new tls: read: peer closed: https://manual.example/#eof"), "peer closed");
    }

    #[test]
    fn too_long_outage_is_a_complaint() {
        let start = Instant::now();
        let outage_end = Some(start + Duration::from_secs(11));
        let tally = Tally {
            requests: MIN_REQUESTS,
            failed: 1,
            failed_at: vec![start],
            outage_end,
            ..Tally::default()
        };
        let mut summary = Summary { fingerprints_equal: true, ..Summary::default() };
        summary.add_outage("within", &tally, 11, "a test");
        summary.add_outage("too long", &tally, 10, "a test");
        assert_eq!(summary.violations(), ["too long: 1 failed, outage 11.0 s, 10 s allowed"]);
    }
}
