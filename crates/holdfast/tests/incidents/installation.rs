//! An installation with a channel for all alerts, and the visitors of its apps.
//!
//! Host 0 has server, agent and edge. The channel's receiver is on the client's machine.

use crate::{apps::large_tempdir, support::PROGRAM};
use holdfast_testkit::{Cli, Failure, Hosts, Outcome, Process, Receiver, get_from_host, pause, wait_for};
use serde_json::Value;
use std::{net::TcpListener, path::Path, time::Duration};

/// How long a message may take. Measuring that is left to the benchmark.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(240);
/// Longer than a problem needs to open an incident. A message that is not sent within this time is not on its way.
const QUIET_TIME: Duration = Duration::from_secs(40);
/// How long a visitor waits for a page.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The hosts that [`Installation::add_servers`] uses.
const FURTHER_SERVERS: [usize; 2] = [1, 2];

pub struct Installation {
    /// The servers of the hosts 1 and 2, while they run.
    servers: [Option<Process>; 3],
    /// The commands that start those servers.
    join_commands: [String; 3],
    visitors: Vec<Process>,
    receiver: Receiver,
    pub hosts: Hosts,
    _dir: tempfile::TempDir,
}

impl Installation {
    /// Starts the first of `host_count` hosts, and creates the channel.
    pub fn start(host_count: usize) -> Outcome<Self> {
        let dir = large_tempdir();
        let mut hosts = Hosts::new(Path::new(PROGRAM), dir.path(), host_count)?;
        // With a shorter lease, a busy machine would lose healthy hosts.
        hosts.add_flags(0, &["--egress-allow", "10.77.0.0/24", "--node-lease", "20s"]);
        hosts.start(0)?;
        hosts.wait_ready(0)?;

        let client = hosts.client();
        let listener = client.inside(|| TcpListener::bind((client.address(), 0))).expect("a port");
        let receiver = Receiver::start(listener)?;
        let mut create = hosts.program(0, PROGRAM);
        Cli::run(create.args(["channels", "create", "ops", "--kind", "webhook"]), &receiver.url())?
            .executed()?;

        Ok(Self {
            servers: [None, None, None],
            join_commands: Default::default(),
            visitors: Vec::new(),
            receiver,
            hosts,
            _dir: dir,
        })
    }

    /// Runs a command line that must succeed. It is split at spaces.
    pub fn run(&self, line: &str) -> Outcome<Cli> {
        self.hosts.run(&line.split(' ').collect::<Vec<_>>())
    }

    /// Explains a guarded action, and confirms it.
    pub fn confirm(&self, line: &str) -> Outcome {
        let explained = self.run(&format!("{line} --reason test --explain --json"))?.json()?;
        let token = explained["token"].as_str().expect("a token");
        self.run(&format!("{line} --reason test --confirm {token}")).map(drop)
    }

    /// Runs a script in an instance of a process. For its exit code see [`Cli::executed`].
    pub fn shell(&self, app: &str, process: &str, script: &str) -> Outcome<Cli> {
        self.hosts.cli(&["exec", process, "--app", app, "--", "sh", "-c", script])
    }

    /// Requests a page of an app, and returns the status of the answer.
    pub fn get(&self, app: &str, path: &str) -> Outcome<u16> {
        let host = format!("{app}.localhost");
        Ok(self.hosts.host(0).inside(|| get_from_host(80, &host, path, REQUEST_TIMEOUT))?.status)
    }

    /// Waits until the page of an app works.
    pub fn wait_serving(&self, app: &str) -> Outcome {
        self.hosts
            .wait(&format!("{app} to serve its page"), || (self.get(app, "/").ok()? == 200).then_some(()))
    }

    /// Starts a visitor who requests the page of an app once a second, until the installation ends.
    pub fn add_visitor(&mut self, app: &str) -> Outcome {
        let visitor = self.start_client(&format!("http://{app}.localhost/?[1-1000000]"), "1/s")?;
        self.visitors.push(visitor);
        Ok(())
    }

    /// Starts `curl` on a pattern of URLs, from an address that no visitor has. Its log has the status of each answer.
    pub fn start_client(&self, urls: &str, rate: &str) -> Outcome<Process> {
        // A name below `localhost` is served only to clients on the edge's own machine.
        let address = format!("127.0.1.{}", self.visitors.len() + 1);
        let timeout = REQUEST_TIMEOUT.as_secs().to_string();
        let mut curl = self.hosts.program(0, "curl");
        curl.args(["--silent", "--ipv4", "--noproxy", "*", "--interface", &address, "--rate", rate]);
        curl.args([
            "--max-time",
            &timeout,
            "--output",
            "/dev/null",
            "--write-out",
            "%{stderr}%{http_code}\n",
            urls,
        ]);
        Process::start(self.hosts.dir(), &format!("client-{address}"), &mut curl)
    }

    /// How many answers with this status the visitors have got.
    pub fn answers_to_visitors(&self, status: u16) -> usize {
        let status = status.to_string();
        let mut count = 0;
        for visitor in &self.visitors {
            let log = std::fs::read_to_string(visitor.log()).expect("the log of a visitor");
            count += log.lines().filter(|line| *line == status).count();
        }
        count
    }

    /// Makes the hosts 1 and 2 servers without other roles.
    pub fn add_servers(&mut self) -> Outcome {
        for index in FURTHER_SERVERS {
            let printed = self.run("nodes join-token --roles server")?.stdout;
            let command =
                printed.lines().find_map(|line| line.strip_prefix("sudo holdfast ")).expect("a command");
            let name = Hosts::name(index);
            self.join_commands[index] = format!("{command} --foreground --name {name} --data-dir {name}");
            self.start_server(index)?;
            self.hosts.wait(&format!("{name} to join"), || (self.members()?.len() > index).then_some(()))?;
        }
        self.wait_three_servers()
    }

    /// Starts the server of host 1 or 2.
    pub fn start_server(&mut self, index: usize) -> Outcome {
        let mut command = self.hosts.program(index, PROGRAM);
        command.args(self.join_commands[index].split(' '));
        self.servers[index] = Some(Process::start(self.hosts.dir(), &Hosts::name(index), &mut command)?);
        Ok(())
    }

    /// Kills the server of host 1 or 2.
    pub fn kill_server(&mut self, index: usize) {
        self.servers[index].take().expect("the server runs").kill_hard();
    }

    /// Stops the server of a host with SIGTERM, and starts it again. On host 0, agent and edge restart with it.
    pub fn restart_server(&mut self, index: usize) -> Outcome {
        match self.servers[index].take() {
            Some(server) => {
                server.terminate(Hosts::TIMEOUT)?;
                self.start_server(index)?;
            }
            None => self.hosts.restart(index)?,
        }
        self.wait_three_servers()?;
        self.hosts.wait_ready(0)
    }

    /// Waits until three servers vote, and the leader has just heard from each.
    pub fn wait_three_servers(&self) -> Outcome {
        self.hosts.wait("three servers to vote", || {
            let members = self.members()?;
            let present = members.iter().filter(|row| row["votes"] == true && row["lag_events"] == 0);
            (present.count() == 3).then_some(())
        })
    }

    /// The name of the server that leads.
    pub fn leader(&self) -> Option<String> {
        let leader = self.members()?.into_iter().find(|row| row["leads"] == true)?;
        leader["name"].as_str().map(str::to_owned)
    }

    fn members(&self) -> Option<Vec<Value>> {
        self.hosts.json(&["cluster", "status"]).ok()?["members"].as_array().cloned()
    }

    /// The rows of `holdfast incidents`.
    pub fn incidents(&self) -> Outcome<Vec<Value>> {
        Ok(self.hosts.json(&["incidents"])?.as_array().expect("a list").clone())
    }

    /// All messages that the channel has got, oldest first.
    pub fn messages(&self) -> Vec<Value> {
        self.receiver.messages()
    }

    /// The states in the messages about a subject, which is `APP/ENV` or `Host NAME`.
    pub fn states(&self, subject: &str) -> Vec<Value> {
        let messages = self.messages().into_iter().filter(|message| is_about(message, subject));
        messages.map(|message| message["state"].clone()).collect()
    }

    /// Waits for the first message about a subject with this state.
    pub fn wait_message(&self, subject: &str, state: &str) -> Outcome<Value> {
        self.wait(&format!("the message that {subject} is {state}"), || {
            self.messages()
                .into_iter()
                .find(|message| is_about(message, subject) && message["state"] == state)
        })
    }

    /// Waits as long as a message may take. The error has the messages and the health of all apps.
    pub fn wait<T>(&self, what: &str, condition: impl FnMut() -> Option<T>) -> Outcome<T> {
        wait_for(what, MESSAGE_TIMEOUT, condition)
            .map_err(|failure| Failure(format!("{failure}\n{}", self.report())))
    }

    /// Gives a message that must not be sent the time to arrive.
    pub fn wait_quiet_time(&self) -> Outcome {
        pause("messages that must not be sent", QUIET_TIME)
    }

    /// The messages, the incidents and the problems, for errors.
    pub fn report(&self) -> String {
        let mut lines: Vec<String> = self.messages().iter().map(Value::to_string).collect();
        for command in ["incidents", "doctor"] {
            lines.extend(self.hosts.cli(&[command]).ok().map(|output| output.stdout));
        }
        lines.join("\n")
    }
}

/// The text of a message.
pub fn text(message: &Value) -> &str {
    message["text"].as_str().expect("a message has a text")
}

fn is_about(message: &Value, subject: &str) -> bool {
    match message["env"].as_str() {
        Some(env) => env == subject,
        None => text(message).strip_prefix(subject).is_some_and(|rest| rest.starts_with([' ', ':'])),
    }
}
