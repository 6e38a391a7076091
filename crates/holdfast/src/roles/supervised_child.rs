//! A role as a child process of `up`: started, supervised, restarted with a growing delay.
//!
//! Invariant: the end of one child affects no other. Only a child with [`FirstStart::Required`] ends `up`, and only if
//! it fails at its first start.

use super::{ports, process::EXECUTABLE, sd_notify};
use crate::{failure::Failure, interrupt::stop_with_parent};
use holdfast_types::{Backoff, limits};
use rustix::process::{Pid, Signal, kill_process};
use std::{ffi::OsString, io, net::SocketAddr, process::ExitStatus, time::Duration};
use tokio::{
    process::{Child, Command},
    time::Instant,
};

/// The command line of a role.
#[derive(Clone, Debug)]
pub struct Spec {
    /// The subcommand.
    pub name: &'static str,
    /// The child's options. A path need not be UTF-8.
    pub args: Vec<OsString>,
}

/// What happens if the first start fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstStart {
    /// The failure is a configuration error, and ends `up`.
    Required,
    /// The start is retried, because the machine is in use.
    Retried,
}

/// A child that ends this soon after its first start has failed to start.
const FIRST_START: Duration = Duration::from_secs(5);

/// A child that has lived this long counts as running.
const MIN_UPTIME: Duration = Duration::from_secs(1);

/// How often a stopping child is checked: until the next start new connections are refused.
const LEAVE_POLL: Duration = Duration::from_millis(5);

/// A supervised child.
#[derive(Debug)]
pub struct Supervised {
    spec: Spec,
    child: Option<Child>,
    started: Instant,
    backoff: Backoff,
    restart_at: Option<Instant>,
    first_start: FirstStart,
}

impl Supervised {
    /// Starts a child.
    ///
    /// # Errors
    /// A required child cannot be started.
    pub fn start(spec: Spec, first_start: FirstStart) -> Result<Self, Failure> {
        let started = Instant::now();
        let backoff = Backoff::restart();
        let mut supervised = Self { spec, child: None, started, backoff, restart_at: None, first_start };
        supervised.spawn()?;
        Ok(supervised)
    }

    /// From now on its end is no configuration error.
    pub fn has_started(&mut self) {
        self.first_start = FirstStart::Retried;
    }

    /// Whether it has this role.
    pub fn is(&self, role: &str) -> bool {
        self.spec.name == role
    }

    /// Whether it has run long enough to count as started.
    pub fn is_settled(&self) -> bool {
        self.child.is_some() && self.started.elapsed() >= MIN_UPTIME
    }

    fn pid(&self) -> Option<u32> {
        self.child.as_ref().and_then(Child::id)
    }

    /// Whether this child, and no other process, listens there. Where the kernel does not say, it is enough that the
    /// child runs, because it exits when it cannot listen.
    pub fn listens_on(&self, address: SocketAddr) -> bool {
        self.pid().is_some_and(|pid| ports::held_by(pid, address).unwrap_or(true))
    }

    fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().ok().flatten()
    }

    /// Notices the end of the child, and restarts it when its delay is over.
    ///
    /// # Errors
    /// A required child has failed at its first start.
    pub fn poll(&mut self) -> Result<(), Failure> {
        if let Some(status) = self.exit_status() {
            self.child = None;
            let lived = self.started.elapsed();
            if self.first_start == FirstStart::Required && lived < FIRST_START {
                return Err(exited(self.spec.name, status));
            }
            if lived >= Duration::from(limits::RESTART_BACKOFF_RESET) {
                self.backoff.reset();
            }
            self.restart_later(&format!("it exited ({status}); the reason is above"));
        }
        if self.restart_at.is_some_and(|at| Instant::now() >= at) {
            self.restart_at = None;
            self.first_start = FirstStart::Retried;
            self.spawn()?;
        }
        Ok(())
    }

    fn spawn(&mut self) -> Result<(), Failure> {
        self.started = Instant::now();
        match spawn(&self.spec) {
            Ok(child) => self.child = Some(child),
            Err(error) if self.first_start == FirstStart::Required => {
                let what = format!("the {} cannot be started: {error}", self.spec.name);
                return Err(Failure::cannot_start(what, None));
            }
            // Memory or process ids may be short for a moment.
            Err(error) => self.restart_later(&format!("it cannot be started: {error}")),
        }
        Ok(())
    }

    fn restart_later(&mut self, why: &str) {
        let delay = self.backoff.next_wait();
        tracing::error!(role = self.spec.name, why, restart_in = ?delay, "a role is not running");
        self.restart_at = Some(Instant::now() + delay);
    }

    fn terminate(&self) {
        if let Some(pid) = self.pid().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
            // Fails only if it has exited already.
            let _ = kill_process(pid, Signal::TERM);
        }
    }

    /// Stops the child, and returns as soon as it no longer listens on this address.
    pub async fn detach(mut self, address: SocketAddr) {
        self.terminate();
        let deadline = Instant::now() + Duration::from(limits::STOP_GRACE);
        while self.exit_status().is_none() && self.child.is_some() && self.listens_on(address) {
            if Instant::now() > deadline {
                return self.stop().await;
            }
            tokio::time::sleep(LEAVE_POLL).await;
        }
    }

    /// Stops the child, and kills it if it does not exit in time.
    pub async fn stop(self) {
        self.terminate();
        let Some(mut child) = self.child else { return };
        let grace = Duration::from(limits::EDGE_DRAIN) + Duration::from(limits::STOP_GRACE);
        if tokio::time::timeout(grace, child.wait()).await.is_err() {
            tracing::warn!(role = self.spec.name, "it does not stop; killing it");
            let _ = child.kill().await;
        }
    }
}

fn exited(name: &str, status: ExitStatus) -> Failure {
    let what = format!("the {name} exited ({status}); the reason is above");
    let code = status.code().and_then(|code| u8::try_from(code).ok()).filter(|code| *code != 0);
    let mut failure = Failure::cannot_start(what, None);
    failure.exit = code.unwrap_or(1);
    failure
}

fn spawn(spec: &Spec) -> io::Result<Child> {
    let mut command = Command::new(EXECUTABLE);
    // A process group of its own: Ctrl-C reaches only `up`, which then stops its children in order.
    command.arg0("holdfast").arg(spec.name).args(&spec.args).process_group(0).env_remove(sd_notify::SOCKET);
    stop_with_parent(&mut command);
    command.spawn()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    /// A child whose start fails: the kernel takes no argument with a zero byte in it.
    fn impossible() -> Spec {
        Spec { name: "edge", args: vec![OsString::from("a\0b")] }
    }

    #[tokio::test]
    async fn failed_start_is_reported_once_and_retried() {
        let failure = Supervised::start(impossible(), FirstStart::Required).expect_err("a mistake");
        assert_eq!(failure.exit, 1);
        assert_wording!("child cannot be started", failure.text());

        let mut child = Supervised::start(impossible(), FirstStart::Retried).expect("it goes on");
        let first = child.restart_at.expect("another time");
        child.restart_at = Some(Instant::now());
        child.poll().expect("a failed start ends nothing");
        assert!(child.restart_at.expect("another time") > first, "and the wait grows");
    }
}
