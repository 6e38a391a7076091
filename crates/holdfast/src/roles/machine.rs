//! What `up` and `join` share: the data directory of a machine, and its roles as child processes.
//!
//! The directory holds the data of agent and edge in `agent/` and `edge/`, and the identity of the node in `node.toml`.

use super::{
    options::RoutingArgs,
    ports, process,
    supervised_child::{Spec, Supervised},
};
use crate::{failure::Failure, node_names::role_name};
use clap::{ArgMatches, parser::ValueSource};
use holdfast_os::{Disk as _, DiskLock, RealDisk};
use holdfast_types::{limits, plan::NodeRole};
use std::{
    ffi::OsString,
    io::ErrorKind,
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// The identity of the node.
pub const IDENTITY_FILE: &str = "node.toml";
/// Locked by the one supervisor of a data directory.
pub const LOCK_FILE: &str = "up.lock";

/// A machine that runs an agent, an edge or both.
pub struct Machine {
    /// The machine's data directory, as an absolute path.
    pub data_dir: PathBuf,
    /// The machine's roles, the edge last.
    pub roles: Vec<NodeRole>,
    /// The options of its edge.
    pub routing: RoutingArgs,
    /// The address of its agent's metrics.
    pub agent_metrics: SocketAddr,
    /// The command line, of which each role gets the options that it takes.
    pub given: ArgMatches,
}

impl Machine {
    /// Locks the data directory, and runs `start` until it fails or this process is stopped. Then stops the children
    /// that it has started. Instances keep running.
    pub fn supervise(
        &self,
        command: &str,
        start: impl AsyncFnOnce(&mut Vec<Supervised>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        // One thread: a child gets its parent-death signal when the thread that started it ends.
        holdfast_os::block_on(&process::single_thread()?, async {
            let shutdown = process::shutdown_signal()?;
            let _lock = lock(&self.data_dir, command)?;
            let mut children = Vec::new();
            let ended = tokio::select! {
                ended = start(&mut children) => ended,
                () = shutdown.cancelled() => Ok(()),
            };
            self.stop(children).await;
            ended
        })
    }

    async fn stop(&self, mut children: Vec<Supervised>) {
        let draining = children.pop_if(|last| self.routing.drain_in_background && last.is("edge"));

        // The edge stops first, so that its open connections finish while everything else still runs.
        for child in children.into_iter().rev() {
            child.stop().await;
        }

        // An edge that drains in the background is detached last, because the next start accepts connections again.
        if let Some(edge) = draining {
            edge.detach(self.routing.tls_listen).await;
            tracing::info!(timeout = %limits::EDGE_DRAIN, "open connections drain in the background");
        }
    }

    /// Finds what would keep the agent from starting, before a token is spent.
    pub fn check_programs(&self) -> Result<(), Failure> {
        if !self.roles.contains(&NodeRole::Agent) {
            return Ok(());
        }
        holdfast_agent::preflight(&self.data_dir.join("agent"))
            .map_err(|error| Failure::cannot_start(process::error_chain(&error), None))
    }

    /// Checks that the addresses of its roles and those in `more` are free. Each address comes with its flag.
    pub fn check_ports(&self, more: &[(&'static str, SocketAddr)]) -> Result<(), Failure> {
        let mut wanted = more.to_vec();
        if self.roles.contains(&NodeRole::Edge) {
            wanted.push(("--tls-listen", self.routing.tls_listen));
            wanted.push(("--edge-metrics", self.routing.edge_metrics));
        }
        if self.roles.contains(&NodeRole::Agent) {
            wanted.push(("--agent-metrics", self.agent_metrics));
        }

        let Some((flag, address, error)) = ports::first_refused(&wanted) else { return Ok(()) };
        let why = match error.kind() {
            ErrorKind::AddrInUse => "the port is taken by another program or another flag".to_owned(),
            _ => error.to_string(),
        };
        let next = match error.kind() {
            ErrorKind::PermissionDenied => {
                format!("the same command with sudo, or a port above 1023: {flag} …")
            }
            _ => format!("name another address with {flag}, or find the process with: ss -ltnp"),
        };
        Err(Failure::cannot_start(format!("cannot listen on {address}: {why}"), Some(&next)))
    }

    /// The file with the identity of the node.
    pub fn identity(&self) -> PathBuf {
        self.data_dir.join(IDENTITY_FILE)
    }

    /// The command line of a role.
    pub fn role<const N: usize>(&self, name: &'static str, data_dir: PathBuf, own: [OsString; N]) -> Spec {
        let mut args = vec!["--data-dir".into(), data_dir.into_os_string()];
        args.extend(own);
        args.extend(forwarded(&self.given, name));
        Spec { name, args }
    }

    /// The command lines of agent and edge, for these servers.
    pub fn node_roles(&self, servers: &str) -> Vec<Spec> {
        let node = ["--credential-file".into(), self.identity().into(), "--server".into(), servers.into()];

        let mut specs = Vec::new();
        for &role in &self.roles {
            let name = role_name(role);
            let mut spec = self.role(name, self.data_dir.join(name), node.clone());
            if role == NodeRole::Agent {
                spec.args.extend(["--metrics".into(), self.agent_metrics.to_string().into()]);
            }
            specs.push(spec);
        }
        specs
    }
}

/// Locks the data directory: two of them would fight for each port.
fn lock(data_dir: &Path, command: &str) -> Result<Option<Box<dyn DiskLock>>, Failure> {
    let holder = format!("holdfast {command}, pid {}", std::process::id());
    match RealDisk.lock(&data_dir.join(LOCK_FILE), &holder) {
        Ok(lock) => Ok(Some(lock)),
        Err(error) if error.is_locked() => {
            let what = format!("`holdfast {command}` is already running on {}", data_dir.display());
            Err(Failure::cannot_start(what, Some("name another directory with --data-dir")))
        }
        // An enrolled machine starts its roles anyway: they continue when the mount is fixed.
        Err(error)
            if error.source.kind() == ErrorKind::ReadOnlyFilesystem
                && !data_dir.join(IDENTITY_FILE).exists() =>
        {
            let what = format!("the data directory {} is on a read-only file system", data_dir.display());
            let next = "mount it writable (mount -o remount,rw …), or name another directory with --data-dir";
            Err(Failure::cannot_start(what, Some(next)))
        }
        // A full disk must not keep deployed apps from running; each role has its own lock.
        Err(error) => {
            tracing::warn!(%error, "cannot check whether another `{command}` is running here");
            Ok(None)
        }
    }
}

/// The options of `up` or `join` that a role takes too, as they are on the command line. Roles inherit the environment.
fn forwarded(given: &ArgMatches, role: &str) -> Vec<OsString> {
    /// Options that are set here.
    const SET: [&str; 3] = ["config", "data-dir", "listen"];
    let command = super::commands();
    let mut options = Vec::new();
    for arg in command.find_subcommand(role).expect("a role").get_arguments() {
        let id = arg.get_id().as_str();
        let Some(long) = arg.get_long() else { continue };
        let is_shared = given.try_contains_id(id).is_ok() && !SET.contains(&long);
        if !is_shared || given.value_source(id) != Some(ValueSource::CommandLine) {
            continue;
        }

        let flag = OsString::from(format!("--{long}"));
        if arg.get_action().takes_values() {
            for value in given.get_raw(id).into_iter().flatten() {
                options.extend([flag.clone(), value.to_owned()]);
            }
        } else {
            options.push(flag);
        }
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::CommandFactory as _;

    #[test]
    fn each_role_gets_the_options_that_it_takes() {
        let options = "--backup-to s3://b/log --backup-archive off --webhook-allow 10.0.0.0/8,10.1.0.0/16";
        let line = format!("holdfast up --name one --drain-in-background {options}");
        let matches = Cli::command().try_get_matches_from(line.split(' ')).expect("good");
        let forwarded = |role| {
            let options = forwarded(matches.subcommand_matches("up").expect("up"), role);
            options.join(std::ffi::OsStr::new(" ")).into_string().expect("text")
        };
        let server = forwarded("server");
        for option in ["--backup-to s3://b/log", "--backup-archive off", "--webhook-allow 10.1.0.0/16"] {
            assert!(server.contains(option), "{server}");
        }
        assert!(!server.contains("--drain") && !server.contains("--backup-drill"), "{server}");
        assert_eq!(forwarded("edge"), "--name one --drain-in-background");
        assert_eq!(forwarded("agent"), "--name one");
    }
}
