//! The fixture of the volume tests. [`VolumeSite`] has the steps; [`Hosts`] injects faults.

use holdfast_testkit::{Cli, Hosts, Outcome, VolumeSite, program};
use holdfast_types::advice::{ANY_NODE, Advice};
use serde_json::Value;
use std::{
    ops::{Deref, DerefMut},
    path::Path,
};

/// A [`VolumeSite`] in a temporary directory.
pub struct VolumeCluster {
    site: VolumeSite,
    _dir: tempfile::TempDir,
}

impl VolumeCluster {
    /// Starts this many hosts, and configures the backup store.
    pub fn new(hosts: usize) -> Outcome<Self> {
        Self::with(|binary, dir| VolumeSite::start(binary, dir, hosts))
    }

    /// One host without a dedicated disk, which is faster.
    pub fn without_disk() -> Outcome<Self> {
        Self::with(|binary, dir| VolumeSite::start_on(Hosts::new(binary, dir, 1)?))
    }

    /// One host that runs microVMs.
    pub fn with_microvms() -> Outcome<Self> {
        Self::with(|binary, dir| {
            let mut hosts = Hosts::new(binary, dir, 1)?;
            hosts.allow_microvms(0);
            hosts.add_disk(0, VolumeSite::DISK)?;
            VolumeSite::start_on(hosts)
        })
    }

    /// Runs the command that the first problem of a volume advises, with `to` for its node. `status` must advise it too.
    pub fn follow_advice(&self, app: &str, volume: &str, to: &str) -> Outcome<Cli> {
        let problem = self.row(app, volume)?["problems"][0].clone();
        let advice: Advice = serde_json::from_value(problem["command"].clone()).expect("a typed command");
        let command = advice.to_string();
        assert_contains(text(&problem, "hint"), &[&command]);
        assert_contains(&self.hosts.cli(&["status", "--app", app])?.stdout, &[&command]);

        let command = command.replace(ANY_NODE, to);
        let mut arguments: Vec<&str> = command.split(' ').skip(1).collect();
        arguments.extend(["--app", app, "--reason", "it was advised"]);

        let explained = self.hosts.json(&[&arguments[..], &["--explain"]].concat())?;
        arguments.extend(["--confirm", text(&explained, "token")]);
        for needed in explained["overrides"].as_array().into_iter().flatten() {
            arguments.extend(["--acknowledge", text(needed, "type_this")]);
        }
        self.hosts.cli(&arguments)
    }

    /// A site that `start` makes from the program and a directory.
    pub fn with(start: impl FnOnce(&Path, &Path) -> Outcome<VolumeSite>) -> Outcome<Self> {
        let dir = tempfile::Builder::new().prefix("holdfast-volumes-").tempdir().expect("a directory");
        let site = start(&program(), dir.path())?;
        Ok(Self { site, _dir: dir })
    }
}

impl Deref for VolumeCluster {
    type Target = VolumeSite;

    fn deref(&self) -> &VolumeSite {
        &self.site
    }
}

impl DerefMut for VolumeCluster {
    fn deref_mut(&mut self) -> &mut VolumeSite {
        &mut self.site
    }
}

/// The value of a string field.
#[track_caller]
pub fn text<'a>(row: &'a Value, field: &str) -> &'a str {
    row[field].as_str().unwrap_or_else(|| panic!("no text {field} in {row}"))
}

/// The value of a number or timestamp field.
#[track_caller]
pub fn number(row: &Value, field: &str) -> u64 {
    row[field].as_u64().unwrap_or_else(|| panic!("no number {field} in {row}"))
}

/// Asserts that a command has failed, and has printed each of these.
#[track_caller]
pub fn assert_refused(cli: &Cli, parts: &[&str]) {
    let output = format!("{}{}", cli.stdout, cli.stderr);
    assert!(cli.code != 0, "it was not refused: {output}");
    assert_contains(&output, parts);
}

/// Asserts that a text has each of these.
#[track_caller]
pub fn assert_contains(output: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| output.contains(part)), "not all of {parts:?} in:\n{output}");
}
