//! The phases of the demo on three hosts. Host 0 has the server, hosts 0 and 1 have an edge, and all run
//! instances.

use crate::{
    scenario::{dependencies, heading, indent},
    summary::{BOOT_WAIT_S, START_S, Summary},
};
use holdfast_testkit::{
    Database, Failure, Hosts, Numbers, Outcome, Process, Site, Traffic, net::Direction, pause,
};
use std::{
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

/// How long the edges may send requests to a host that does not answer.
const DETECTION: Duration = Duration::from_secs(2);
/// How long a phase holds its state, to collect requests.
const HOLD: Duration = Duration::from_secs(5);
/// The path at which the app calls its database by name, and an external server.
const UPSTREAM_PATH: &str = "/asks";
/// The app with data on the host that is drained.
const DATABASE: Database = Database::Sqlite;

/// A run of the demo.
pub struct Scenario {
    pub summary: Summary,
    /// A server on the client's machine that the app connects to.
    _outside: Process,
    site: Site,
}

fn ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

impl Scenario {
    /// Builds the images and the network.
    pub fn prepare(binary: &Path, dir: &Path) -> Outcome<Self> {
        heading("making images, and network namespaces for three hosts and a client");
        let site = Site::new(binary, dir)?;
        let mut command = Command::new(holdfast_testkit::demo_app());
        site.hosts.client().run_here(command.env("DEMO_VERSION", "outside"));
        let _outside = Process::start(dir, "outside", &mut command)?;
        Ok(Self { summary: Summary::default(), _outside, site })
    }

    /// Runs all phases.
    pub fn run(&mut self) -> Outcome {
        self.join()?;
        self.deploy()?;
        self.call_by_name()?;
        self.drain()?;
        self.kill_host()?;
        self.bring_back()?;
        self.cut_control_plane()?;
        self.cut_edge()?;
        self.cut_power()
    }

    fn show(&self, arguments: &[&str]) -> Outcome {
        println!("   $ holdfast {}", arguments.join(" "));
        let output = self.site.hosts.cli(arguments)?.executed()?;
        println!("{}", indent(&(output.stdout + &output.stderr)));
        Ok(())
    }

    /// Ends a phase in which no request may fail.
    fn end_phase(&mut self, name: &str, why: &str) -> Outcome {
        self.summary.add(name, &self.site.take()?, 0, why.to_owned());
        Ok(())
    }

    /// Ends a phase with a fault at `since`. Only requests that began before `since + DETECTION` may fail.
    fn record_failure(&mut self, name: &str, since: Instant) -> Outcome {
        let tally = self.site.take()?;
        let early = tally.failed_at.iter().filter(|began| **began < since + DETECTION).count();
        let last = tally.failed_at.iter().max().map(|last| last.saturating_duration_since(since));
        let why = format!(
            "requests of the first {DETECTION:?} may fail; the last that failed began after {} ms",
            last.unwrap_or_default().as_millis()
        );
        println!("   {why}");
        self.summary.add(name, &tally, early as u64, why);
        Ok(())
    }

    fn join(&mut self) -> Outcome {
        heading("holdfast up on h0; holdfast join on h1, and on h2 without an edge");
        self.site.hosts.start(0)?;
        self.site.hosts.wait_ready(0)?;
        for index in 1..self.site.hosts.count() {
            let start = Instant::now();
            self.site.hosts.start(index)?;
            self.site.hosts.wait_ready(index)?;
            self.site.hosts.wait("its links", || {
                let links = self.site.hosts.node(index).ok()?["links"].as_array()?.clone();
                (links.iter().filter(|link| link["round_trip_us"].is_u64()).count() == index).then_some(())
            })?;
            println!("   {} is ready and linked after {} ms", Hosts::name(index), ms(start));
            self.summary.join_ms = self.summary.join_ms.max(Some(ms(start)));
        }
        self.site.wait_linked()?;
        self.show(&["nodes", "links"])
    }

    fn manifest(&self, version: &str) -> String {
        let database = dependencies::DATABASE;
        let outside = self.site.hosts.client().address();
        let variables =
            format!("env = {{ DEMO_DATABASE = \"{database}\", DEMO_OUTSIDE = \"{outside}:8080\" }}\n");
        self.site.manifest(version, &variables)
    }

    fn deploy(&mut self) -> Outcome {
        heading("deploy v1 with three replicas; then v2 under load through both edges");
        let start = Instant::now();
        self.site.hosts.apply(&self.manifest("v1"), &["--no-wait"])?.executed()?;
        self.site.wait_answering("/")?;
        self.summary.ready_ms = ms(start);
        self.site.upload_certificate()?;
        self.site.start_load("/")?;
        self.site.wait_spread()?;
        self.site.hosts.apply(&self.manifest("v2"), &[])?.executed()?;
        self.site.wait_spread()?;
        self.show(&["ps", "--app", "demo"])?;
        self.end_phase("deploy across hosts", "a rolling deploy")
    }

    fn call_by_name(&mut self) -> Outcome {
        let manifest = dependencies::database(&self.site.hosts.dir().join("store"))?;
        self.site.hosts.cli(&["nodes", "label", "h0", "disk=ssd"])?.executed()?;
        let placement = "\n[processes.redis.placement]\nrequire = { disk = \"ssd\" }\n";
        self.site.hosts.apply(&(manifest + placement), &[])?.executed()?;
        println!("   it is on h0; for each request all instances ask it as {}", dependencies::DATABASE);
        self.site.wait_answering(UPSTREAM_PATH)?;
        let before = self.site.start_load(UPSTREAM_PATH)?;
        self.site.wait_spread()?;
        pause("more load in this state", HOLD)?;
        let tally = [before, self.site.take()?].into_iter().sum();
        self.summary.add("an app asks another by name on another host", &tally, 0, "nothing fails".into());
        Ok(())
    }

    fn drain(&mut self) -> Outcome {
        heading(
            "SQLite on h2 takes numbers; drain h2 with its data, activate it, and spread the instances again",
        );
        let numbers = self.start_database()?;
        self.show(&["nodes", "drain", "h2", "--move-data", "--to", "h0", "--yes"])?;
        self.site.wait_empty(2)?;
        numbers.wait_written(20)?;
        println!("   SQLite runs on h0, and has all {} numbers that it has acknowledged", numbers.check()?);
        let why =
            "a TCP client loses its connection while the app stops, sends the rest of its data, and starts";
        self.summary.add_outage("a database moves with its host's drain", &numbers.take(), 2 * START_S, why);
        drop(numbers);
        self.site.hosts.run(&["stop", "--app", DATABASE.name()])?;

        self.site.wait_full_strength(&[0, 1])?;
        self.show(&["nodes", "activate", "h2"])?;
        self.site.spread()?;
        self.end_phase("drain a host", "an instance leaves the routes when its replacement is ready")
    }

    /// Deploys a database with a volume on h2, and starts a client that writes to it through the edge on h0.
    fn start_database(&self) -> Outcome<Numbers> {
        let hosts = &self.site.hosts;
        let layout = hosts.dir().join("databases");
        DATABASE.build(&layout)?;
        hosts.run(&["nodes", "label", "h2", "db=yes"])?;
        hosts.deploy(&DATABASE.manifest(&layout, DATABASE.route(), "1"))?;
        Numbers::start(DATABASE, hosts.host(0))
    }

    fn kill_host(&mut self) -> Outcome {
        heading("h2 dies: it drops all packets, and all its processes get SIGKILL");
        let start = Instant::now();
        self.site.hosts.kill(2)?;
        self.site.wait_full_strength(&[0, 1])?;
        self.summary.full_strength_ms = Some(ms(start));
        println!("   three instances answer through both edges after {} ms", ms(start));
        self.show(&["nodes", "list"])?;
        self.record_failure("a host dies", start)
    }

    fn bring_back(&mut self) -> Outcome {
        heading("h2 boots again, with its old plan");
        let current = self.site.ready_on(&[0, 1])?;
        self.site.hosts.start(2)?;
        self.site.wait_state(2, "active")?;
        self.site.wait_linked()?;
        self.site.wait_empty(2)?;
        let tally = self.site.take()?;
        if current.iter().map(|id| tally.answers_from(id)).sum::<u64>() + tally.failed != tally.requests {
            return Err(Failure(format!("an instance that was replaced got requests: {:?}", tally.hosts)));
        }
        println!("   its old instance got no request, and does not run");
        self.summary.add("the host returns", &tally, 0, "no edge routes to its old instances".into());
        self.site.spread()
    }

    fn cut_control_plane(&mut self) -> Outcome {
        heading("h1 cannot reach the server, for longer than its lease");
        let own = self.site.ready_on(&[1])?;
        self.site.hosts.cut(1, Traffic::Control, Direction::Both);
        self.site.wait_state(1, "offline")?;
        pause("more load in this state", HOLD)?;
        self.site.wait_answers_from(1, &own)?;
        println!("   it is offline; its edge and its instance still serve");
        self.site.hosts.heal();
        self.site.wait_state(1, "active")?;
        self.site.wait_full_strength(&[0, 2])?;
        self.site.spread()?;
        // Switch to a path without the database, which the instance on h1 cannot reach in the next phase.
        let tally = self.site.start_load("/")?;
        let why = "serving traffic does not need the server";
        self.summary.add("the control plane is cut from a host", &tally, 0, why.to_owned());
        Ok(())
    }

    fn cut_edge(&mut self) -> Outcome {
        heading("the edge on h1 cannot reach other hosts: UDP is dropped");
        let start = Instant::now();
        self.site.hosts.cut(1, Traffic::Overlay, Direction::Both);
        pause("more load while the edge is cut off", 2 * HOLD)?;
        self.show(&["nodes", "links"])?;
        self.site.hosts.heal();
        self.site.wait_spread()?;
        self.record_failure("an edge is cut from the other hosts", start)
    }

    /// Kills all three hosts, and checks that their instances return, even on the hosts that boot before the server.
    fn cut_power(&mut self) -> Outcome {
        heading("power cut of all three; h2 and h1 boot first, h0 with the server last");
        let all_instances = self.site.ready_on(&[0, 1, 2])?;
        let instances_on_h1_and_h2 = self.site.ready_on(&[1, 2])?;
        self.site.hosts.kill_all()?;

        let start = Instant::now();
        self.site.hosts.start(2)?;
        self.site.hosts.start(1)?;
        for (name, target) in self.site.routes(1)? {
            self.site.hosts.wait(name, || {
                let response = self.site.hosts.get(&target, "/").ok()?;
                (response.status == 200).then_some(())
            })?;
        }
        self.summary.cold_start_ms = ms(start);
        let edge_host = 1;
        self.site.wait_answers_from(edge_host, &instances_on_h1_and_h2)?;
        println!("   the edge on h1 serves from both hosts, without a server");

        self.site.hosts.start(0)?;
        if self.site.wait_full_strength(&[0, 1, 2])? != all_instances {
            return Err(Failure("an instance was replaced after the power cut".into()));
        }
        self.site.wait_answering(UPSTREAM_PATH)?;
        let tally = self.site.take()?;
        let allowed_outage_s = 2 * (BOOT_WAIT_S + START_S);
        let justification = "h2 and h1 wait for a server and start their instances, then h0 does";
        self.summary.add_outage("power cut of all hosts", &tally, allowed_outage_s, justification);

        pause("more load in this state", HOLD)?;
        self.summary.add_views(&self.site.hosts.json(&["views", "rebuild"])?);
        let justification = "the same instances run as before";
        self.end_phase("after the power cut; views rebuilt", justification)
    }
}
