//! The one static program of microVMs: the init of a guest, the shim beside its QEMU, and tools for volumes.
//!
//! ```text
//!            a container without privileges          │ the guest
//!  conmon ◀── output, exit code ── shim ── QEMU ─────┼── init ── app, in namespaces and a control group
//!  agent ─── signals ────────────▶  └─ status file   │    ▲
//!    └─────── exec, connect, freeze ─────────────────┼────┘
//! ```
//! The shim makes a guest look like the process of a container, so it runs on without an agent. Nothing on the host
//! trusts a guest: see [`protocol`]. The reasons are in `docs/internals/isolation.md`.
//!
//! [`shared`] is what the agent does for a container, and the init for its app.

pub mod init;
pub mod protocol;
pub mod shared;
pub mod shim;
pub mod tools;

use std::{
    fmt::Display,
    io,
    sync::{Mutex, MutexGuard},
};

/// Adds what was attempted to an error.
fn context<T>(what: impl Display, result: Result<T, impl Into<io::Error>>) -> io::Result<T> {
    result.map_err(Into::into).map_err(|error| io::Error::new(error.kind(), format!("{what}: {error}")))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the program")
}

/// The result of a call of the C library.
fn check(result: impl Into<i64>) -> io::Result<()> {
    if result.into() == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
