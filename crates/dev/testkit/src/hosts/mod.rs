//! Several hosts on this machine, each in a network namespace, with real containers.
//!
//! ```text
//!   h0  10.77.0.1   holdfast up: server, agent, edge; commands run here
//!   h1  10.77.0.2   holdfast join --foreground
//!   …
//!   the client      the last address; the hosts' default gateway, which forwards nothing
//! ```
//!
//! Hosts share the file system, so each can read an image in an OCI layout (`oci:PATH:TAG`), unless they have
//! [separate disks](Hosts::separate_disks). Logs are in `logs/NAME.log`.

mod disks;

mod partitions;
pub use partitions::Traffic;

mod servers;

mod site;
pub use site::Site;

mod volumes;
pub use volumes::VolumeSite;

use crate::{
    Cli, Disk, Failure, Outcome, PlainResponse, Process, Running, Stamp, Target, clear_host, get_blocking,
    net::{Direction, Host, Net},
    wait_for,
};
use serde_json::Value;
use std::{
    ffi::OsStr,
    fs,
    net::Ipv6Addr,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

/// The port of the API on host 0.
const API_PORT: u16 = 7070;
/// The extra pause between polls, because polling with CLI commands is expensive.
const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// The timeout of a single request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);

/// Hosts and a client on an isolated network. Dropping it removes all processes, mounts and namespaces.
pub struct Hosts {
    binary: PathBuf,
    dir: PathBuf,
    machines: Vec<Machine>,
    net: Net,
    has_separate_disks: bool,
}

#[derive(Default)]
struct Machine {
    flags: Vec<String>,
    join_token: Option<String>,
    process: Option<Process>,
    is_off: bool,
    disk: Option<Disk>,
}

impl Hosts {
    /// The timeout for expected results.
    pub const TIMEOUT: Duration = Duration::from_secs(60);

    /// Creates the network of `count` hosts. Starts no process.
    pub fn new(binary: &Path, dir: &Path, count: usize) -> Outcome<Self> {
        let dir = fs::create_dir_all(dir).and_then(|()| dir.canonicalize());
        let dir = dir.map_err(|error| Failure::new("make the directory of the hosts", error))?;
        let machines = (0..count).map(|_| Machine::default()).collect();
        let hosts = Self {
            binary: binary.to_owned(),
            dir,
            machines,
            net: Net::new(count + 1)?,
            has_separate_disks: false,
        };
        (0..count).try_for_each(|index| hosts.add_gateway(index))?;
        Ok(hosts)
    }

    /// Adds flags to all later starts of a host: those of `up` on host 0, those of `join` on the others.
    pub fn add_flags(&mut self, index: usize, flags: &[&str]) {
        self.machines[index].flags.extend(flags.iter().map(ToString::to_string));
    }

    /// Makes a host join with this token instead of a new one for a node, as with a token for a server.
    pub fn use_join_token(&mut self, index: usize, token: &str) {
        self.machines[index].join_token = Some(token.to_owned());
    }

    /// Adds the flags for microVMs to all later starts of a host.
    pub fn allow_microvms(&mut self, index: usize) {
        self.machines[index].flags.extend(crate::microvm::flags());
    }

    /// Lets a host build images from its next start on.
    pub fn allow_builds(&mut self, index: usize) {
        self.machines[index].flags.push(crate::builder::image_flag());
    }

    /// Puts the data directory of a host on a disk of its own, before its first start.
    pub fn add_disk(&mut self, index: usize, mebibytes: u64) -> Outcome {
        self.machines[index].disk = Some(Disk::new(&self.data(index), mebibytes)?);
        Ok(())
    }

    /// The disk of a host.
    ///
    /// # Panics
    /// The host has no disk from [`Hosts::add_disk`].
    pub fn disk(&self, index: usize) -> &Disk {
        self.machines[index].disk.as_ref().expect("a disk was added")
    }

    /// Starts all hosts, and waits until the server has heard from each.
    pub fn start_all(&mut self) -> Outcome {
        (0..self.count()).try_for_each(|index| self.start(index))?;
        (0..self.count()).try_for_each(|index| self.wait_ready(index))
    }

    /// Starts a host, and boots it first if it is off. The first start enrols it; later ones need no server.
    pub fn start(&mut self, index: usize) -> Outcome {
        if std::mem::take(&mut self.machines[index].is_off) {
            self.net.reboot(index)?;
            self.add_gateway(index)?;
        }
        let name = Self::name(index);
        let identity = self.data(index).join("node.toml");
        let mut command = self.roles_command(index);
        if index == 0 {
            command.args(["up", "--listen", &format!("0.0.0.0:{API_PORT}"), "--acme-directory", "off"]);
        } else {
            command.args(["join", &self.url(), "--foreground"]);
            if !identity.exists() {
                let token = match self.machines[index].join_token.take() {
                    Some(token) => token,
                    None => self.join_token()?,
                };
                command.args(["--token", &token]);
            }
        }
        command.args(["--name", &name, "--data-dir"]).arg(self.data(index)).args(&self.machines[index].flags);
        let mut process = Process::start(&self.dir, &name, &mut command)?;
        process.wait_until("its enrolment", Self::TIMEOUT, || {
            (identity.exists() && self.context(0).exists()).then_some(())
        })?;
        self.machines[index].process = Some(process);
        Ok(())
    }

    /// Ends the roles of a host with SIGTERM and starts them again, as an upgrade does. Its instances keep running.
    pub fn restart(&mut self, index: usize) -> Outcome {
        if let Some(process) = self.machines[index].process.take() {
            process.terminate(Self::TIMEOUT)?;
        }
        self.start(index)
    }

    /// Waits until each role of a host has acknowledged a plan.
    pub fn wait_ready(&self, index: usize) -> Outcome {
        self.wait(&format!("{} to be ready", Self::name(index)), || {
            let node = self.node(index).ok()?;
            let field = |role: &Value| if role == "edge" { "edge_acknowledged" } else { "acknowledged" };
            node["roles"].as_array()?.iter().all(|role| node[field(role)].is_u64()).then_some(())
        })
    }

    /// Cuts the power of a host: drops all its packets and kills its processes and containers. Its files are
    /// kept; with its own disk, only synced data is.
    pub fn kill(&mut self, index: usize) -> Outcome {
        // Drop packets first, so that no peer sees a connection close.
        self.host(index).cut(Direction::Both);
        self.machines[index].is_off = true;
        self.machines[index].disk.as_ref().map_or(Ok(()), Disk::cut_power)?;
        self.clear(index)?;
        self.machines[index].disk.as_ref().map_or(Ok(()), Disk::boot)
    }

    /// Cuts the power of all hosts at the same time.
    pub fn kill_all(&mut self) -> Outcome {
        (0..self.count()).for_each(|index| self.host(index).cut(Direction::Both));
        (0..self.count()).try_for_each(|index| self.kill(index))
    }

    /// The address of a host in the tunnel between hosts, once that is up.
    pub fn tunnel_address(&self, index: usize) -> Option<Ipv6Addr> {
        let links = self.host(index).shell("ip -6 -brief address show scope global").ok()?;
        let tunnel = links.lines().find(|line| line.starts_with("hfw"))?;
        let (address, _) = tunnel.split_whitespace().nth(2)?.split_once('/')?;
        address.parse().ok()
    }

    /// The number of hosts.
    pub fn count(&self) -> usize {
        self.machines.len()
    }

    /// The name of a host's node: `h0`, `h1`, …
    pub fn name(index: usize) -> String {
        format!("h{index}")
    }

    /// The network namespace of a host.
    pub fn host(&self, index: usize) -> &Host {
        self.net.host(index)
    }

    /// The network namespace of the client. Threads started [inside](Host::inside) it stay there.
    pub fn client(&self) -> &Host {
        self.net.host(self.count())
    }

    /// The directory with all files.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The data directory of a host.
    pub fn data(&self, index: usize) -> PathBuf {
        self.dir.join(Self::name(index))
    }

    /// The URL of the API for other hosts. The certificate fingerprint is part of the join token.
    pub fn url(&self) -> String {
        format!("https://{}:{API_PORT}", self.host(0).address())
    }

    /// A command for a host, without `HOLDFAST_` variables of the caller. Only host 0 has the owner's
    /// context.
    pub fn program(&self, index: usize, program: impl AsRef<OsStr>) -> Command {
        let mut command = crate::clean_command(program);
        self.host(index).run_here(command.current_dir(&self.dir).env("HOLDFAST_CONFIG", self.context(index)));
        command
    }

    /// Runs a command as the owner. For its exit code see [`Cli::executed`].
    pub fn cli(&self, arguments: &[&str]) -> Outcome<Cli> {
        Cli::run(self.program(0, &self.binary).args(arguments), "")
    }

    /// Runs a command that must exit with 0.
    pub fn run(&self, arguments: &[&str]) -> Outcome<Cli> {
        self.cli(arguments)?.executed().map_err(|failure| Failure::new(arguments.join(" "), failure))
    }

    /// Runs a command with `--json`, and parses its output.
    pub fn json(&self, arguments: &[&str]) -> Outcome<Value> {
        self.run(&[arguments, &["--json"]].concat())?.json()
    }

    /// Applies a manifest, and waits for its deploy.
    pub fn apply(&self, manifest: &str, flags: &[&str]) -> Outcome<Cli> {
        let written = fs::write(self.dir.join("holdfast.toml"), manifest);
        written.map_err(|error| Failure::new("write the manifest", error))?;
        self.cli(&[&["apply", "--yes"], flags].concat())
    }

    /// Applies a manifest whose deploy must succeed.
    pub fn deploy(&self, manifest: &str) -> Outcome {
        self.apply(manifest, &[])?.executed().map(drop)
    }

    /// Creates a join token.
    pub fn join_token(&self) -> Outcome<String> {
        let output = self.json(&["nodes", "join-token"])?;
        let token = output["result"]["secret"].as_str().map(str::to_owned);
        token.ok_or_else(|| Failure(format!("no join token in {output}")))
    }

    /// The row of a host in `holdfast nodes list`.
    pub fn node(&self, index: usize) -> Outcome<Value> {
        let rows = self.json(&["nodes", "list"])?;
        let name = Self::name(index);
        let row = rows.as_array().into_iter().flatten().find(|row| row["name"] == name.as_str());
        row.cloned().ok_or_else(|| Failure(format!("no node {name}")))
    }

    /// The rows of `holdfast ps` for an app.
    pub fn instances(&self, app: &str) -> Outcome<Vec<Value>> {
        Ok(self.json(&["ps", "--app", app])?.as_array().cloned().unwrap_or_default())
    }

    /// The instances that run on a host, found in `/proc`.
    pub fn running(&self, index: usize) -> Vec<Running> {
        Running::find(&self.data(index).join("agent"))
    }

    /// The containers of an app and their hosts, found in `/proc`. That does not show the app of a microVM.
    pub fn running_app(&self, app: &str) -> Vec<(usize, Running)> {
        let wanted = format!("HOLDFAST_APP={app}");
        let is_of_app = |(_, running): &(usize, Running)| {
            let variables = fs::read(format!("/proc/{}/environ", running.main().pid)).unwrap_or_default();
            variables.split(|byte| *byte == 0).any(|pair| pair == wanted.as_bytes())
        };
        let on = |index| self.running(index).into_iter().map(move |running| (index, running));
        (0..self.count()).flat_map(on).filter(is_of_app).collect()
    }

    /// Plain HTTP at a port of a host.
    pub fn target(&self, index: usize, port: u16) -> Target {
        Target { address: SocketAddr::from((self.host(index).address(), port)), tls: None }
    }

    /// Requests a page from the client's machine.
    pub fn get(&self, target: &Target, path: &str) -> Outcome<PlainResponse> {
        self.client().inside(|| get_blocking(target, path, REQUEST_TIMEOUT))
    }

    /// Waits until `condition` returns a value. The error has the nodes, the instances and the end of each
    /// log.
    pub fn wait<T>(&self, what: &str, mut condition: impl FnMut() -> Option<T>) -> Outcome<T> {
        let poll = || {
            condition().or_else(|| {
                std::thread::sleep(POLL_INTERVAL);
                None
            })
        };
        wait_for(what, Self::TIMEOUT, poll)
            .map_err(|failure| Failure(format!("{failure}\n{}", self.report())))
    }

    /// The state of the cluster, for error messages.
    pub fn report(&self) -> String {
        let lists = [&["nodes", "list"][..], &["ps", "--all"]];
        let lists = lists.iter().filter_map(|list| self.cli(list).ok()).map(|cli| cli.stdout + &cli.stderr);
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        let logs = processes.map(|process| format!("{}:\n{}", process.log().display(), process.log_tail()));
        lists.chain(logs).collect::<Vec<_>>().join("\n")
    }

    fn context(&self, index: usize) -> PathBuf {
        self.dir.join(format!("context-{}.toml", Self::name(index)))
    }

    fn add_gateway(&self, index: usize) -> Outcome {
        self.host(index).shell(&format!("ip route add default via {}", self.client().address())).map(drop)
    }

    /// Removes everything of a host except its files.
    fn clear(&mut self, index: usize) -> Outcome {
        let links = self.host(index).shell("ip -brief link").unwrap_or_default();
        crate::disk::thaw_below(&self.data(index));
        // Kill the roles first, so that they restart nothing, and `conmon` last, because containers are found
        // through it.
        let is_monitor = |process: &Stamp| {
            fs::read_to_string(format!("/proc/{}/comm", process.pid))
                .is_ok_and(|name| name.trim() == "conmon")
        };
        self.kill_processes(index, |process| !is_monitor(process))?;
        let containers = clear_host(&self.data(index));
        self.kill_processes(index, |_| true)?;
        self.machines[index].process = None;
        // A reboot empties `/run`, which the hosts share.
        for tunnel in links.split_whitespace().filter(|name| name.starts_with("hfw")) {
            fs::remove_file(format!("/run/wireguard/{tunnel}.sock")).ok();
        }
        containers
    }

    fn kill_processes(&self, index: usize, is_victim: impl Fn(&Stamp) -> bool) -> Outcome {
        wait_for("the processes of a host to end", Self::TIMEOUT, || {
            let left: Vec<Stamp> = self.host(index).processes().into_iter().filter(&is_victim).collect();
            left.iter().for_each(|process| process.kill(libc::SIGKILL));
            left.is_empty().then_some(())
        })
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.report());
        }
        for index in 0..self.count() {
            self.clear(index).ok();
        }
    }
}
