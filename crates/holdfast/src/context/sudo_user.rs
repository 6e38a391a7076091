//! Saves a context for the user who called sudo.

use std::{io, os::unix::process::CommandExt as _, process::Command};

/// The user who called this program with sudo.
pub struct SudoUser {
    pub name: String,
    uid: u32,
    gid: u32,
}

/// A token was not saved for a [`SudoUser`].
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    /// The user's process cannot be run.
    #[error("{0}")]
    NotRun(io::Error),
    /// The user's process has failed. `detail` is its standard error.
    #[error("{detail}")]
    Failed { detail: String },
}

impl SudoUser {
    /// None if this process is not root's, if root has called sudo, or if HOLDFAST_CONFIG names a file.
    pub fn current() -> Option<Self> {
        let uid: u32 = std::env::var("SUDO_UID").ok()?.parse().ok()?;
        let gid: u32 = std::env::var("SUDO_GID").ok()?.parse().ok()?;
        let is_root = rustix::process::geteuid().is_root();
        if !is_root || uid == 0 || std::env::var_os("HOLDFAST_CONFIG").is_some() {
            return None;
        }

        let name = std::env::var("SUDO_USER").unwrap_or_else(|_| uid.to_string());
        Some(Self { name, uid, gid })
    }

    /// Saves a token in the user's contexts. A process of that user does it: root must not follow a user's links, and
    /// must not leave files that the user cannot write.
    pub fn save(&self, server: &str, token: &str) -> Result<String, SaveError> {
        // By this link the program runs even if its directory is closed to the user.
        let program =
            if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { std::env::current_exe() };
        let mut command = Command::new(program.map_err(SaveError::NotRun)?);
        command.arg0("holdfast").args(["contexts", "add", "--server", server]).current_dir("/");
        command.env_clear().env("HOLDFAST_TOKEN", token).uid(self.uid).gid(self.gid);

        let output = command.output().map_err(SaveError::NotRun)?;
        let text = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        if output.status.success() {
            Ok(format!("for {}: {text}", self.name))
        } else {
            Err(SaveError::Failed { detail: text })
        }
    }
}
