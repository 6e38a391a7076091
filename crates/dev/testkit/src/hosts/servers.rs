//! Hosts that each have a server.

use super::{Hosts, VolumeSite};
use crate::{Failure, Outcome, Stamp, wait_for};
use std::{fs, path::Path};

impl Hosts {
    /// In a cluster of [`Hosts::three_servers`], a host that is silent for so many milliseconds counts as offline.
    pub const LEASE_MS: u64 = 15_000;

    /// Starts three hosts with a server and an agent, on disks that lose what was not synced. Host 0 also has the edge.
    ///
    /// `election_ms` is the range of the election timeout, as in `3000-6000`. With the default, servers that are not optimized
    /// hold elections on a busy machine.
    pub fn three_servers(binary: &Path, dir: &Path, election_ms: &str) -> Outcome<Self> {
        let mut hosts = Self::new(binary, dir, 3)?;
        hosts.add_flags(0, &["--node-lease", &format!("{}ms", Self::LEASE_MS)]);
        hosts.with_servers(&["--election-ms", election_ms])
    }

    /// Gives each of these new hosts a disk, and starts it with a server. `init_flags` go to `cluster init`.
    pub fn with_servers(self, init_flags: &[&str]) -> Outcome<Self> {
        let mut hosts = self;
        for host in 0..hosts.count() {
            hosts.add_disk(host, VolumeSite::DISK)?;
        }

        let address = hosts.host(0).address();
        let init =
            format!("cluster init --data-dir h0 --name h0 --peer {address}:7071 --api {}", hosts.url());
        let mut arguments: Vec<&str> = init.split(' ').collect();
        arguments.extend(init_flags);
        hosts.run(&arguments)?;
        hosts.start(0)?;
        hosts.wait_ready(0)?;

        for host in 1..hosts.count() {
            let printed = hosts.json(&["nodes", "join-token", "--roles", "server,agent"])?;
            let token = printed["result"]["secret"]
                .as_str()
                .ok_or_else(|| Failure(format!("no token in {printed}")))?;
            hosts.use_join_token(host, token);
            hosts.add_flags(host, &["--roles", "server,agent"]);
            hosts.start(host)?;
            hosts.wait_ready(host)?;
        }
        hosts.wait_leader()?;
        Ok(hosts)
    }

    /// Waits until the servers of all hosts vote and answer, and returns the host of their leader.
    pub fn wait_leader(&self) -> Outcome<usize> {
        self.wait("a voter on each host", || self.leader_of_all())
    }

    fn leader_of_all(&self) -> Option<usize> {
        let status = self.json(&["cluster", "status"]).ok()?;
        let members = status["members"].as_array()?;
        let voters = members.iter().filter(|row| row["votes"] == true && row["applied_event"].is_u64());
        if voters.count() < self.count() {
            return None;
        }

        let leader = members.iter().find(|row| row["leads"] == true)?;
        (0..self.count()).find(|host| leader["name"] == Self::name(*host).as_str())
    }

    /// Waits for the process of a role on a host.
    pub fn role_process(&self, host: usize, role: &str) -> Outcome<Stamp> {
        let find = || self.host(host).processes().into_iter().find(|process| has_role(*process, role));
        self.wait(&format!("the {role} of h{host}"), find)
    }

    /// Sends SIGKILL to the process of a role, which its host then starts again.
    pub fn kill_role(&self, host: usize, role: &str) -> Outcome {
        let process = self.role_process(host, role)?;
        process.kill(libc::SIGKILL);
        wait_for("the killed process to end", Self::TIMEOUT, || (!process.runs()).then_some(()))
    }
}

fn has_role(process: Stamp, role: &str) -> bool {
    let line = fs::read_to_string(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
    line.split('\0').nth(1) == Some(role)
}
