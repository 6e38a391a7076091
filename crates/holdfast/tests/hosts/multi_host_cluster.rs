//! What the tests of this binary share. [`MultiHostCluster::serving`] is the usual start; [`holdfast_testkit::Hosts`] has the failures.

use crate::runbooks::page::Machine;
use holdfast_testkit::{Outcome, Site, Tally};
use std::{
    ops::{Deref, DerefMut},
    path::Path,
    process::Command,
};

/// A [`Site`] in a temporary directory.
pub struct MultiHostCluster {
    site: Site,
    _dir: tempfile::TempDir,
}

impl MultiHostCluster {
    /// Nothing runs yet. `lease` should be at least 5s: with less, a busy machine loses healthy hosts.
    pub fn new(lease: &str) -> Outcome<Self> {
        let dir = directory();
        let mut site = Site::new(Path::new(env!("CARGO_BIN_EXE_holdfast")), dir.path())?;
        site.hosts.add_flags(0, &["--node-lease", lease]);
        Ok(Self { site, _dir: dir })
    }

    /// All hosts run, each with one instance of the app, and both edges are under load.
    pub fn serving(lease: &str) -> Outcome<Self> {
        let mut fixture = Self::new(lease)?;
        fixture.serve()?;
        fixture.wait_spread()?;
        Ok(fixture)
    }

    /// Starts the hosts, deploys `v1` and starts the load.
    pub fn serve(&mut self) -> Outcome {
        self.hosts.start_all()?;
        self.wait_linked()?;
        self.hosts.apply(&self.manifest("v1", ""), &[])?.executed()?;
        self.upload_certificate()?;
        self.wait_answering("/")?;
        self.start_load("/")?;
        self.wait_full_strength(&[0, 1, 2])?;
        self.take().map(drop)
    }

    /// Deploys the app `cron`, whose one process is unique, on a host.
    pub fn deploy_unique(&self, at: usize) -> Outcome {
        self.hosts.cli(&["nodes", "label", &holdfast_testkit::Hosts::name(at), "cron=yes"])?.executed()?;
        let manifest = format!(
            r#"schema = 1
            app = "cron"
            image.ref = "oci:{}/image:v1"
            deploy.stable = "200ms"
            processes.cron = {{ memory = "64Mi", unique = true, placement.prefer.cron = "yes" }}"#,
            self.hosts.dir().display()
        );
        self.hosts.apply(&manifest, &[])?.executed().map(drop)
    }

    /// The hosts on which a process of an app runs, according to `/proc`.
    pub fn hosts_of(&self, app: &str) -> Vec<usize> {
        let wanted = format!("HOLDFAST_APP={app}");
        let is_of_app = |running: &holdfast_testkit::Running| {
            let variables =
                std::fs::read(format!("/proc/{}/environ", running.main().pid)).unwrap_or_default();
            variables.split(|byte| *byte == 0).any(|pair| pair == wanted.as_bytes())
        };
        (0..self.hosts.count()).filter(|at| self.hosts.running(*at).iter().any(is_of_app)).collect()
    }
}

impl Deref for MultiHostCluster {
    type Target = Site;

    fn deref(&self) -> &Site {
        &self.site
    }
}

impl DerefMut for MultiHostCluster {
    fn deref_mut(&mut self) -> &mut Site {
        &mut self.site
    }
}

/// Runbooks are typed on host 0.
impl Machine for holdfast_testkit::Hosts {
    fn program(&self, program: &str) -> Command {
        Self::program(self, 0, program)
    }
}

/// A temporary directory, in memory if there is room: an image of Debian has thousands of files on each host.
pub fn directory() -> tempfile::TempDir {
    const ROOM: u64 = 4 << 30;
    let has_room = rustix::fs::statvfs("/dev/shm").is_ok_and(|found| found.f_bavail * found.f_frsize > ROOM);
    if has_room { tempfile::tempdir_in("/dev/shm") } else { tempfile::tempdir() }.expect("a directory")
}

/// Asserts that there were requests, and that none failed.
#[track_caller]
pub fn assert_none_failed(tally: &Tally, during: &str) {
    assert!(tally.requests > 0 && tally.failed == 0, "{during}: of {}: {:?}", tally.requests, tally.reasons);
}
