//! A long run: the time to full strength after the leader's machine loses power, beside that of an earlier program.
//!
//! Each cluster has three machines with server, agent and edge, joined by the commands that both programs have. All
//! nodes use the first server, so some must find another before they can renew their leases.

use super::servers::as_owner;
use crate::{apps::large_tempdir, support::PROGRAM};
use holdfast_testkit::{Cli, Hosts, Outcome, Process, image::build_healthy};
use serde_json::Value;
use std::{
    env, fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// Losses with the earlier program, whose time hardly varies.
const OLD_LOSSES: usize = 5;

struct Machines {
    /// The servers of machines 1 and 2; that of machine 0 is part of `up`.
    servers: [Option<Process>; 3],
    hosts: Hosts,
    program: PathBuf,
    pin: String,
    _dir: tempfile::TempDir,
}

impl Machines {
    fn start(program: &Path) -> Outcome<Self> {
        let dir = large_tempdir();
        let hosts = Hosts::new(program, dir.path(), 3)?;
        let mut own = Self {
            servers: [None, None, None],
            hosts,
            program: program.to_owned(),
            pin: String::new(),
            _dir: dir,
        };
        // With the default, servers that are not optimized hold elections on a busy machine.
        own.set_up(0, "cluster init --data-dir h0 --election-ms 500-1000")?;
        own.hosts.start(0)?;
        own.pin = own.hosts.json(&["cluster", "status"])?["fingerprint"]
            .as_str()
            .expect("a fingerprint")
            .to_owned();
        for index in [1, 2] {
            let secret = own.hosts.run(&["cluster", "join-token"])?.stdout;
            let seed = own.hosts.host(0).address();
            own.set_up(
                index,
                &format!("cluster join {seed}:7071 --secret {} --data-dir s{index}", secret.trim()),
            )?;
            let key = own.hosts.dir().join(format!("s{index}/master.key"));
            fs::copy(own.hosts.data(0).join("master.key"), key).expect("a master key");
            own.boot(index)?;
        }
        Ok(own)
    }

    fn set_up(&self, index: usize, line: &str) -> Outcome {
        let address = self.hosts.host(index).address();
        let line = format!("{line} --name h{index} --peer {address}:7071 --api https://{address}:7070");
        Cli::run(self.hosts.program(index, &self.program).args(line.split(' ')), "")?.executed().map(drop)
    }

    fn boot(&mut self, index: usize) -> Outcome {
        self.hosts.start(index)?;
        if index > 0 {
            let line = format!("server --data-dir s{index} --listen 0.0.0.0:7070 --acme-directory off");
            let mut command = self.hosts.program(index, &self.program);
            let server =
                Process::start(self.hosts.dir(), &format!("s{index}"), command.args(line.split(' ')))?;
            self.servers[index] = Some(server);
        }
        Ok(())
    }

    fn run(&self, index: usize, line: &str) -> Outcome<Cli> {
        as_owner(&self.hosts, &self.program, index, &self.pin, line)
    }

    fn json(&self, index: usize, line: &str) -> Option<Value> {
        self.run(index, &format!("{line} --json")).ok()?.json().ok()
    }

    /// Waits until all servers vote and answer, and the leader has heard all roles. Returns the leader and the last event.
    fn wait_whole(&self) -> Outcome<(usize, u64)> {
        self.hosts.wait("all machines to be back", || {
            let status = self.json(0, "cluster status")?;
            let nodes = self.json(0, "nodes")?;
            let is_ready = |row: &Value| {
                row["state"] == "active" && row["acknowledged"].is_u64() && row["edge_acknowledged"].is_u64()
            };
            let members = status["members"].as_array()?;
            let voters =
                members.iter().filter(|row| row["votes"] == true && row["applied_event"].is_u64()).count();
            let is_whole = voters == 3 && nodes.as_array()?.iter().filter(|row| is_ready(row)).count() == 3;
            // Members are sorted by name.
            members
                .iter()
                .position(|row| row["leads"] == true)
                .zip(status["head"].as_u64())
                .filter(|_| is_whole)
        })
    }

    /// Cuts the power of the leader's machine, and returns the time until its instance is ready elsewhere. Each loss has
    /// an app of its own, because further moves of one environment are delayed.
    fn lose_leader(&mut self, app: &str, image: &Path) -> Outcome<Duration> {
        let manifest = format!(
            r#"schema = 1
            app = "{app}"
            image.ref = "oci:{}:v1"
            deploy.stable = "200ms"
            [processes.web]
            memory = "64Mi"
            replicas = 3
            ports = [{{ name = "http", port = 8080 }}]
            health = {{ type = "http", port = "http", path = "/ready" }}"#,
            image.display()
        );
        if self.program == Path::new(PROGRAM) {
            self.hosts.deploy(&manifest)?;
        } else {
            // Earlier programs refuse writes during a short stall.
            self.hosts.wait("a deploy", || self.hosts.deploy(&manifest).ok())?;
        }
        let (leader, head) = self.wait_whole()?;
        let lost = self.hosts.node(leader)?["id"].clone();
        let other = (leader + 1) % 3;
        let name = Hosts::name(leader);
        assert!(self.hosts.instances(app)?.iter().any(|row| row["node"] == name.as_str()), "none on {name}");
        let began = Instant::now();
        self.hosts.kill(leader)?;
        self.hosts.wait("full strength", || {
            let rows = self.json(other, &format!("ps --app {app}"))?;
            let ready =
                rows.as_array()?.iter().filter(|row| row["state"] == "ready" && row["node"] != name.as_str());
            (ready.count() == 3).then_some(())
        })?;
        let took = began.elapsed();
        self.run(other, &format!("scale web=0 --app {app} --no-wait"))?;
        self.boot(leader)?;
        self.wait_whole()?;
        for line in self.run(other, &format!("events --after {head} --limit 10000 --json"))?.stdout.lines() {
            let event: Value = serde_json::from_str(line).expect("an event");
            let is_offline = event["kind"] == "node.health_changed" && event["data"]["health"] == "offline";
            assert!(
                !is_offline || event["data"]["node"] == lost,
                "a healthy node was taken for offline: {event}"
            );
        }
        Ok(took)
    }
}

fn measure(program: &Path, losses: usize, image: &Path) -> Outcome<Vec<Duration>> {
    let mut machines = Machines::start(program)?;
    machines.wait_whole()?;
    (0..losses).map(|nth| machines.lose_leader(&format!("app{nth}"), image)).collect()
}

/// Prints the times, and returns their median.
fn report(what: &str, mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    let min = times[0];
    let median = times[times.len() / 2];
    let max = times[times.len() - 1];
    eprintln!("{what}: {} losses, median {median:.1?}, {min:.1?} to {max:.1?}", times.len());
    median
}

#[test]
#[ignore = "a long run"]
fn full_strength_after_losing_the_leaders_machine() -> Outcome {
    let number =
        |name: &str, default: usize| env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let losses = number("HOLDFAST_LOSSES", 50);
    let clusters = number("HOLDFAST_CLUSTERS", 2);
    let dir = large_tempdir();
    let image = dir.path().join("image");
    let old_program = env::var_os("HOLDFAST_OLD_PROGRAM").map(PathBuf::from);
    build_healthy(&image, "demo.example")?;
    let image = image.as_path();
    std::thread::scope(|scope| {
        let old =
            old_program.map(|program| scope.spawn(move || measure(&program, OLD_LOSSES.min(losses), image)));
        let each = losses.div_ceil(clusters);
        let new: Vec<_> =
            (0..clusters).map(|_| scope.spawn(move || measure(Path::new(PROGRAM), each, image))).collect();
        let mut times = Vec::new();
        for cluster in new {
            times.extend(cluster.join().expect("no panic")?);
        }
        let new = report("this program", times);
        let Some(old) = old else { return Ok(()) };
        let ratio = new.div_duration_f64(report("the earlier program", old.join().expect("no panic")?));
        eprintln!("ratio: {ratio:.2}");
        assert!(ratio <= 0.65, "{ratio:.2} of the earlier time");
        Ok(())
    })
}
