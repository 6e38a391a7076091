//! Waits for processes that are not children of the agent, and signals them.

use holdfast_types::StopSignal;
use rustix::{
    event::{PollFd, PollFlags, Timespec},
    process::{Pid, PidfdFlags, Signal},
};
use std::{io, os::fd::OwnedFd};
use tokio::io::unix::AsyncFd;

/// A process. Signals never reach another one that has got its id.
#[derive(Debug)]
pub struct Process {
    pid: i32,
    handle: AsyncFd<OwnedFd>,
}

impl Process {
    /// Opens a process.
    ///
    /// # Errors
    /// It has ended.
    pub fn hold(pid: i32) -> io::Result<Self> {
        let valid_pid = Pid::from_raw(pid).ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
        let handle = rustix::process::pidfd_open(valid_pid, PidfdFlags::NONBLOCK)?;
        Ok(Self { pid, ..Self::from_pidfd(handle)? })
    }

    /// Uses a pidfd that another process has opened. The process id is unknown.
    pub fn from_pidfd(handle: OwnedFd) -> io::Result<Self> {
        // SAFETY: the descriptor is owned by the `AsyncFd` and stays open as long as that is registered.
        let handle = unsafe { AsyncFd::register_with_interest(handle, tokio::io::Interest::READABLE)? };
        Ok(Self { pid: 0, handle })
    }

    pub fn pid(&self) -> i32 {
        self.pid
    }

    /// Waits until it has ended.
    pub async fn ended(&self) {
        // A pidfd is readable after its process has ended. An error means that the event loop is shutting down.
        if self.handle.readable().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Whether it has ended.
    pub fn has_ended(&self) -> bool {
        let mut polled = [PollFd::new(self.handle.get_ref(), PollFlags::IN)];
        rustix::event::poll(&mut polled, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }

    /// Sends it a signal, if it still runs.
    pub fn signal(&self, signal: StopSignal) {
        // SAFETY: a `StopSignal` is never one that the C library reserves.
        let signal = unsafe { Signal::from_raw_unchecked(signal.number()) };
        // This fails if it has ended.
        let _ = rustix::process::pidfd_send_signal(self.handle.get_ref(), signal);
    }
}
