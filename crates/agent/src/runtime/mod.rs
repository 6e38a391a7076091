//! Containers: made by `runc` under a `conmon` monitor, from an image, a specification and control groups.
//!
//! ```text
//!  images ──▶ rootfs ─┐
//!  spec, seccomp ─────┼──▶ container ──▶ monitor (conmon) ──▶ runc
//!  cgroup ────────────┘
//! ```

pub(crate) mod bind_mounts;
pub(crate) mod cgroup;
pub(crate) mod conmon;
pub(crate) mod container;
mod daemon_hints;
pub(crate) mod exit_reason;
pub(crate) mod one_off;
mod orphans;
mod program_check;
pub(crate) mod rootfs;
pub(crate) mod scratch;
mod seccomp;
mod shares;
mod spec;
pub(crate) mod user;
