//! Hosts that share no disk with each other or with the client, and commands on that client.

use super::Hosts;
use crate::{Failure, Outcome, Registry};
use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Covers the directories before `--` with empty ones, and runs the command after it.
const HIDE: &str =
    r#"while [ "$1" != -- ]; do mount -t tmpfs -o ro hidden "$1"; shift; done; shift; exec "$@""#;

impl Hosts {
    /// Before the first start: gives each host a mount namespace in which the data directories of the others and
    /// [`Hosts::client_dir`] are empty. Such a host loses its mounts when it is started again.
    pub fn separate_disks(&mut self) -> Outcome {
        self.has_separate_disks = true;
        let created = self.disks().try_for_each(fs::create_dir_all);
        created.map_err(|error| Failure::new("make the directories of the machines", error))
    }

    /// Before the first start: makes all hosts take Docker Hub's images from a registry on their network.
    pub fn use_mirror(&mut self, registry: &Registry) -> Outcome {
        let path = self.dir.join("registries.toml").display().to_string();
        let settings = format!("[\"docker.io\"]\nmirrors = [\"http://{}\"]\n", registry.address());
        fs::write(&path, settings)
            .map_err(|error| Failure::new("write the settings of registries", error))?;
        for index in 0..self.count() {
            self.add_flags(index, &["--registry-config", &path, "--egress-allow", "10.77.0.0/24"]);
        }
        Ok(())
    }

    /// The directory for the client's files.
    pub fn client_dir(&self) -> PathBuf {
        self.dir.join("client")
    }

    /// `holdfast` on the client's machine, as the owner, in this folder. Needs [`Hosts::separate_disks`].
    pub fn on_client(&self, folder: &Path) -> Outcome<Command> {
        self.program_on_client(&self.binary, folder)
    }

    /// Like [`Hosts::on_client`], for any program.
    pub fn program_on_client(&self, program: impl AsRef<OsStr>, folder: &Path) -> Outcome<Command> {
        let failed = |error| Failure::new("copy the owner's context to the client", error);
        let context = self.client_dir().join("context.toml");
        if !context.exists() {
            // The copy keeps the mode of the file.
            fs::copy(self.context(0), &context).map_err(failed)?;
            let text = fs::read_to_string(&context).map_err(failed)?;
            fs::write(&context, text.replace("127.0.0.1", &self.host(0).address().to_string()))
                .map_err(failed)?;
        }
        let mut command = crate::clean_command(program);
        command.current_dir(folder).env("HOLDFAST_CONFIG", context).env("TMPDIR", self.client_dir());
        self.client().run_here(&mut command);
        Ok(command)
    }

    /// Whether a host runs and finds a file at this absolute path.
    pub fn sees(&self, index: usize, path: &Path) -> bool {
        let process = self.machines[index].process.as_ref();
        process.is_some_and(|it| Path::new(&format!("/proc/{}/root{}", it.pid(), path.display())).exists())
    }

    /// `holdfast` for the roles of a host.
    pub(super) fn roles_command(&self, index: usize) -> Command {
        if !self.has_separate_disks {
            return self.program(index, &self.binary);
        }
        let mut command = self.program(index, "unshare");
        command.args(["--mount", "sh", "-ec", HIDE, "hide"]);
        command.args(self.disks().filter(|dir| *dir != self.data(index))).arg("--").arg(&self.binary);
        command
    }

    fn disks(&self) -> impl Iterator<Item = PathBuf> {
        (0..self.count()).map(|index| self.data(index)).chain([self.client_dir()])
    }
}
