//! The phases of the demo. Each changes or breaks something under load, waits for the expected result, and
//! counts failed requests.

mod answers;
mod configuration;
mod database;
pub mod dependencies;
mod https;
mod microvms;
mod sleeping;

use crate::summary::{START_S, Summary};
use configuration::Expected;
use dependencies::Outside;
use holdfast_testkit::{
    Authority, CLOSED_FIRST, Failure, Load, Manifest, Metrics, OPEN, Outcome, Platform, Postgres, Registry,
    Role, Routes, Running, Stamp, Target, get_blocking,
    image::{Behaviour, Recipe, build},
    microvm::qemu_of,
    pause, wait_for,
};
use https::Https;
use std::{
    path::Path,
    time::{Duration, Instant},
};

/// The host name of the app.
const HOST: &str = "demo.example";
/// The folder of the OCI layout with the images of the app.
const LAYOUT: &str = "image";
/// The timeout for expected results. The slowest is a rolling deploy of emulated microVMs.
const TIMEOUT: Duration = Duration::from_secs(180);

/// What the demo app runs in. Its database is always a container.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Runtime {
    Container,
    MicroVm,
}

/// Where the server keeps its log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Log {
    Embedded,
    Postgres,
}

/// Which phases run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Length {
    /// Deploys, routes, logs, a rollback and six failures. They need no server besides Holdfast.
    Short,
    Full,
}

/// The servers besides Holdfast that the full demo runs.
struct Services {
    registry: Registry,
    https: Https,
    /// A server that the app connects to.
    _outside: Outside,
}

/// A run of the demo.
pub struct Scenario {
    pub platform: Platform,
    pub summary: Summary,
    load: Option<Load>,
    routes: Routes,
    expected: Expected,
    outage: Duration,
    runtime: Runtime,
    /// The database of the log.
    database: Option<Postgres>,
    /// `None` in the short demo.
    services: Option<Services>,
}

pub fn heading(line: &str) {
    println!("\n── {line}");
}

impl Scenario {
    /// Builds the images, and starts the platform. The full demo also gets its services and Redis.
    pub fn prepare(
        binary: &Path,
        dir: &Path,
        outage: Duration,
        runtime: Runtime,
        log: Log,
        length: Length,
    ) -> Outcome<Self> {
        heading("making images v1, v2 and a broken v3");
        let authority = Authority::new()?;
        let recipes = [
            Recipe { version: "v1", behaviour: Behaviour::Healthy },
            Recipe { version: "v2", behaviour: Behaviour::Healthy },
            Recipe { version: "v3", behaviour: Behaviour::Exits },
        ];
        let layout = dir.join(LAYOUT);
        build(&layout, &authority, &[HOST], &recipes)?;

        let mut platform = Platform::new(binary, dir)?;
        let mut services = None;
        if length == Length::Full {
            let registry = Registry::start(dir)?;
            for recipe in &recipes {
                println!("   pushed {}", registry.push(&layout, recipe.version, "demo")?);
            }
            let https = Https::start(dir, &mut platform, outage, runtime)?;
            services = Some(Services { registry, https, _outside: Outside::start(dir)? });
        }

        heading("starting server, agent and edge as three processes");
        let database = match log {
            Log::Postgres => Some(database::start(&mut platform)?),
            Log::Embedded => None,
        };
        let mut summary = Summary { short: length == Length::Short, ..Summary::default() };
        match runtime {
            Runtime::Container => platform.start()?,
            Runtime::MicroVm => summary.microvms = Some(microvms::start(&mut platform)?),
        }
        println!("   API at {}", platform.url());
        let routes = platform.routes(HOST, authority.der())?;

        let expected = Expected::default();
        let scenario =
            Self { platform, summary, load: None, routes, expected, outage, runtime, database, services };
        if scenario.is_full() {
            scenario.deploy_database(&dir.join("store"))?;
        }
        Ok(scenario)
    }

    /// Runs the phases, and stops the load.
    pub fn run(&mut self) -> Outcome {
        if self.is_full() {
            self.run_full()?;
        } else {
            self.run_short()?;
        }

        if let Some(load) = self.load.take() {
            load.stop();
        }
        Ok(())
    }

    fn run_short(&mut self) -> Outcome {
        self.deploy_first()?;
        self.serve()?;
        self.show_logs()?;
        self.lose_database()?;
        self.deploy_with_secret()?;
        self.deploy_broken()?;
        self.roll_back()?;
        self.deploy_failing_page()?;
        self.kill_instance()?;
        self.eat_memory()?;
        self.lose_server()?;
        self.cut_power()?;
        self.rebuild_views()
    }

    fn run_full(&mut self) -> Outcome {
        self.make_namespace()?;
        self.deploy_first()?;
        self.get_certificate()?;
        self.serve()?;
        self.show_logs()?;
        self.lose_database()?;
        self.deploy_with_secret()?;
        self.publish_value()?;
        self.deploy_broken()?;
        self.roll_back()?;
        self.deploy_failing_page()?;
        self.kill_instance()?;
        self.eat_memory()?;
        if self.runtime == Runtime::Container {
            self.renew_certificate()?;
        }
        self.lose_server()?;
        self.cut_power()?;
        self.rebuild_views()?;
        self.publish_another()?;
        self.sleep_without_server()?;
        self.explain()
    }

    fn is_full(&self) -> bool {
        self.services.is_some()
    }

    /// The reference of a version's image: in the registry if there is one, and otherwise on disk.
    fn image(&self, version: &str) -> String {
        match &self.services {
            Some(services) => format!("{}/demo:{version}", services.registry.address()),
            None => format!("oci:{}:{version}", self.platform.dir().join(LAYOUT).display()),
        }
    }

    fn start_load(&self, https: Option<&Target>) -> Outcome<Load> {
        // For `/asks` the app calls Redis and the server outside.
        let page = if self.is_full() { "/asks" } else { "/" };
        match self.runtime {
            Runtime::Container if self.is_full() => Load::start_with(&self.routes, Some(page), https),
            Runtime::Container => Load::without_lasting_connections(&self.routes),
            Runtime::MicroVm => microvms::start_load(&self.routes, page, https),
        }
    }

    fn load(&self) -> Outcome<&Load> {
        self.load.as_ref().ok_or_else(|| Failure("the load does not run".into()))
    }

    /// Ends a phase and records its results.
    fn end_phase(&mut self, name: &str, allowed: u64, why: &str) -> Outcome {
        self.load()?.settle()?;
        let tally = self.load()?.take();
        self.summary.add(name, &tally, allowed, why.to_owned());
        Ok(())
    }

    fn manifest(&self, version: &str) -> String {
        let image = self.image(version);
        let manifest = Manifest { image: &image, host: HOST, tcp: self.platform.tcp_port(), replicas: 2 };
        let text = match self.runtime {
            Runtime::Container => manifest.text(),
            Runtime::MicroVm => microvms::manifest(manifest),
        };
        let text = text + configuration::secrets_section(version);
        if !self.is_full() {
            return text;
        }

        // The variables belong in the process table, which ends at the first route.
        let text = text.replacen("\n[[routes]]", &format!("{}\n[[routes]]", dependencies::variables()), 1);
        text + &https::route() + configuration::CONFIG_SECTION
    }

    /// Waits until the app answers on both routes.
    fn wait_responding(&self, within: Duration) -> Outcome {
        for (name, target) in [("by server name", &self.routes.tls), ("by port", &self.routes.tcp)] {
            wait_for(&format!("an answer {name}"), within, || {
                let answer = get_blocking(target, "/", Duration::from_secs(3)).ok()?;
                (answer.status == 200).then_some(())
            })?;
        }

        if self.is_full() {
            dependencies::wait_until_connected(self)?;
        }
        Ok(())
    }

    /// The instances of the demo app.
    fn instances(&self) -> Vec<Running> {
        self.platform.running().into_iter().filter(|running| self.is_demo_app(running)).collect()
    }

    fn is_demo_app(&self, running: &Running) -> bool {
        if self.runtime == Runtime::MicroVm {
            return qemu_of(&running.instance).is_some();
        }
        let variables = std::fs::read(format!("/proc/{}/environ", running.main().pid)).unwrap_or_default();
        variables.split(|byte| *byte == 0).any(|pair| pair == b"HOLDFAST_APP=demo")
    }

    /// Waits until only this version answers.
    fn wait_only_version(&self, version: &str) -> Outcome {
        wait_for(&format!("{version} alone to answer"), TIMEOUT, || {
            let before = self.load().ok()?.peek();
            self.load().ok()?.settle().ok()?;
            let after = self.load().ok()?.peek();
            let grew: Vec<&String> = after
                .versions
                .iter()
                .filter(|(name, count)| before.versions.get(*name) != Some(count))
                .map(|(name, _)| name)
                .collect();
            (grew == [version]).then_some(())
        })
    }

    /// Waits until both replicas are ready according to the control plane.
    fn wait_converged(&self) -> Outcome {
        wait_for("both replicas to be ready, by the control plane", TIMEOUT, || {
            let status = self.platform.cli(&["status", "--app", "demo", "--json"]).ok()?.json().ok()?;
            (status["converged"] == true).then_some(())
        })
    }

    fn deploy_first(&mut self) -> Outcome {
        heading("deploy v1 with two replicas: holdfast apply");
        let start = Instant::now();
        let receipt = self.platform.apply(&self.manifest("v1"))?.executed()?;
        self.wait_responding(TIMEOUT)?;
        self.summary.ready_ms = u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX);
        println!("{}", indent(&receipt.stdout));
        println!("   every route answers after {} ms", self.summary.ready_ms);
        self.wait_converged()?;
        self.load = Some(self.start_load(None)?);
        self.end_phase("deploy v1", 0, "the load begins when the first version answers")
    }

    fn serve(&mut self) -> Outcome {
        heading("requests reach the app through the edge; clients keep sending them until the demo ends");
        let by_name = format!("https://{HOST}:{}", self.platform.tls_port());
        let by_port = format!("http://127.0.0.1:{}", self.platform.tcp_port());
        for (url, target) in [(by_name, &self.routes.tls), (by_port, &self.routes.tcp)] {
            let answer = get_blocking(target, "/", TIMEOUT)?;
            println!("   {url} answers: {}", String::from_utf8_lossy(&answer.body).trim());
        }

        pause("2 s of load", Duration::from_secs(2))?;
        self.end_phase("requests by server name and by port", 0, "the platform is idle")
    }

    fn show_logs(&self) -> Outcome {
        heading("what the instances have printed: holdfast logs");
        let logs = wait_for("the first line of both instances", TIMEOUT, || {
            let logs = self.platform.cli(&["logs", "--app", "demo"]).ok()?.stdout;
            (logs.matches("demo-app v1 serves").count() >= 2).then_some(logs)
        })?;
        println!("{}", indent(&logs));
        Ok(())
    }

    fn deploy_broken(&mut self) -> Outcome {
        heading("deploy v3, which exits at start");
        let output = self.platform.apply(&self.manifest("v3"))?;
        let text = format!("{}{}", output.stdout, output.stderr);
        println!("{}", indent(&text));
        let status = self.platform.cli(&["status", "--app", "demo", "--json"])?.json()?;
        let reason = status["deploy"]["last_failed"]["reason"].as_str();
        if output.code != 1 || !reason.is_some_and(|reason| text.contains(reason)) {
            return Err(Failure(format!("a broken deploy exited with {} and no reason", output.code)));
        }
        self.wait_only_version("v2")?;
        self.end_phase("broken v3 fails with its reason", 0, "v2 stays until v3 is ready, which it never is")
    }

    fn roll_back(&mut self) -> Outcome {
        heading("roll back to v1: holdfast rollback 1");
        let receipt = self.platform.cli(&["rollback", "1", "--app", "demo", "--yes"])?.executed()?;
        println!("{}", indent(&receipt.stdout));
        self.wait_only_version("v1")?;
        self.wait_converged()?;
        self.end_phase("roll back to v1", 0, "a rollback is a rolling deploy")
    }

    fn kill_instance(&mut self) -> Outcome {
        heading(match self.runtime {
            Runtime::Container => "kill one instance: SIGKILL of its process",
            Runtime::MicroVm => "kill one guest: SIGKILL of its QEMU",
        });
        let before = self.platform.metrics()?;
        let victim = self.victim(|_| true)?;
        let qemu = qemu_of(&victim.instance).and_then(|pid| Stamp::of(pid.cast_unsigned()));
        let process = qemu.unwrap_or(victim.main());
        println!("   {} (pid {})", victim.instance, process.pid);
        process.kill(libc::SIGKILL);
        self.check_recovery(&victim, &before, "an instance is killed and comes back")
    }

    fn eat_memory(&mut self) -> Outcome {
        heading("an instance allocates memory until the kernel kills it at its limit of 64Mi");
        let before = self.platform.metrics()?;
        let running = self.instances();
        let answer = get_blocking(&self.routes.tcp, "/eat", Duration::from_secs(5))?;
        println!("   {}", String::from_utf8_lossy(&answer.body).trim());
        let victim = wait_for("the instance to be OOM-killed", TIMEOUT, || {
            running.iter().find(|running| !running.main().runs()).cloned()
        })?;
        let named = wait_for("the reason oom_killed in the events", TIMEOUT, || {
            let events = self.platform.cli(&["events", "--limit", "500", "--json"]).ok()?.stdout;
            let mut events =
                events.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
            let crash = events.find(|event| event["data"]["change"]["crashed"]["reason"] == "oom_killed")?;
            Some(crash["data"]["instance"] == victim.instance.as_str())
        })?;
        if !named {
            return Err(Failure(format!("oom_killed was not reported for {}", victim.instance)));
        }
        println!("   {} is reported as oom_killed", victim.instance);
        self.check_recovery(&victim, &before, "an instance is OOM-killed at its limit")
    }

    fn victim(&self, fits: impl Fn(&Running) -> bool) -> Outcome<Running> {
        let running = self.instances();
        if running.len() != 2 {
            return Err(Failure(format!("two instances should run here, and {} do", running.len())));
        }
        running.into_iter().find(fits).ok_or_else(|| Failure("no instance to kill".into()))
    }

    /// Checks that a killed instance restarts and gets requests again.
    ///
    /// With containers, one request may fail for each connection that was cut by the kill. With microVMs, one request
    /// may fail for each client.
    fn check_recovery(&mut self, victim: &Running, before: &Metrics, name: &str) -> Outcome {
        let id = victim.instance.as_str();
        wait_for("the instance to run again", TIMEOUT, || {
            let instances = self.platform.running();
            let has_new_process =
                instances.iter().any(|running| running.instance == id && running.main() != victim.main());
            has_new_process.then_some(())
        })?;
        wait_for("the edge to send to it again", TIMEOUT, || {
            let open_connections = self.platform.metrics().ok()?.of_instance(OPEN, id);
            (open_connections > 0).then_some(())
        })?;

        self.load()?.settle()?;
        let after = self.platform.metrics()?;
        // The metric `CLOSED_FIRST` counts the connections that the instance closed before the edge did. Its increase
        // is the number of connections that the kill has cut.
        let cut = after.of_instance(CLOSED_FIRST, id).saturating_sub(before.of_instance(CLOSED_FIRST, id));
        let routes = if self.is_full() { 3 } else { 2 };
        let (allowed_failures, justification) = match self.runtime {
            Runtime::Container => (
                cut,
                format!(
                    "the edge counted {cut} connections that were open on the instance and ended with it"
                ),
            ),
            Runtime::MicroVm => (
                routes * microvms::CLIENTS_PER_ROUTE,
                "a dead guest closes nothing, so each client may lose its connection".to_owned(),
            ),
        };
        println!("   {justification}");
        self.wait_converged()?;
        self.end_phase(name, allowed_failures, &justification)
    }

    fn lose_server(&mut self) -> Outcome {
        let seconds = self.outage.as_secs();
        heading(&format!("SIGKILL of the server for {seconds} s, then its restart"));
        let before = self.platform.running();
        self.platform.kill_hard(Role::Server);
        pause(&format!("{seconds} s without the server to pass"), self.outage)?;
        self.platform.start_server()?;
        self.wait_converged()?;
        if self.platform.running() != before {
            return Err(Failure("an instance was restarted while the server was gone".into()));
        }
        let pids: Vec<u32> = before.iter().map(|running| running.main().pid).collect();
        println!("   the instances are the same processes as before: {pids:?}");
        let name = format!("no server for {seconds} s, and its restart");
        self.end_phase(&name, 0, "serving traffic does not need the server")
    }

    /// Kills every process, and checks that the agent and the edge bring the app back without a server.
    fn cut_power(&mut self) -> Outcome {
        heading(
            "power cut: SIGKILL of server, agent, edge and every instance; only agent and edge start again",
        );
        let before = self.platform.running();
        self.platform.cut_power()?;
        if let Some(services) = &mut self.services {
            services.https.stop();
        }
        if before.iter().any(|running| running.main().runs()) {
            return Err(Failure("an instance survived the power cut".into()));
        }

        let start = Instant::now();
        self.platform.start_agent()?;
        self.platform.start_edge()?;
        self.wait_responding(TIMEOUT)?;
        if self.is_full() {
            wait_for("an answer over HTTPS, with the certificate from disk", TIMEOUT, || {
                self.https().served_certificate()
            })?;
        }
        self.summary.cold_start_ms = u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX);
        println!(
            "   every route answers {} ms after agent and edge were started",
            self.summary.cold_start_ms
        );

        self.load()?.settle()?;
        let tally = self.load()?.take();
        let justification = "agent and edge start, then the instances; a single host waits for no server";
        let instance_start_s = if self.runtime == Runtime::MicroVm { microvms::START_S } else { START_S };
        let allowed_outage_s = START_S + instance_start_s;
        self.summary.add_outage("power cut", &tally, allowed_outage_s, justification);

        wait_for("both instances to run", TIMEOUT, || (self.instances().len() == 2).then_some(()))?;
        self.wait_expected_values()?;
        let values = if self.is_full() { "their secret and the last configuration" } else { "their secret" };
        println!("   both instances have {values}, and no server is there to ask");
        pause("2 s of load without the server", Duration::from_secs(2))?;
        let allowed_failures = 0;
        let justification = "what is on disk is enough";
        self.end_phase("after the power cut, still no server", allowed_failures, justification)
    }

    fn rebuild_views(&mut self) -> Outcome {
        heading("the server is back; its state is rebuilt from its log of events, and compared");
        self.platform.start_server()?;
        self.wait_converged()?;
        let rebuilt = self.platform.cli(&["views", "rebuild", "--json"])?.executed()?.json()?;
        self.summary.add_views(&rebuilt);
        if !self.is_full() {
            self.wait_for_enough_requests()?;
        }
        self.end_phase("server back, views rebuilt", 0, "replaying the log does not affect traffic")
    }

    fn explain(&mut self) -> Outcome {
        heading("holdfast explain");
        let output = self.platform.cli(&["explain", "--app", "demo"])?.executed()?;
        println!("{}", indent(&output.stdout));
        self.wait_for_enough_requests()?;
        self.end_phase("explain", 0, "a read; the load goes on until enough requests are counted")
    }

    /// Prolongs the last phase on a slow machine.
    fn wait_for_enough_requests(&self) -> Outcome {
        let counted = self.summary.requests();
        wait_for("enough requests in all", Duration::from_secs(60), || {
            let now = self.load().ok()?.peek().requests;
            (counted + now >= self.summary.min_requests()).then_some(())
        })
    }
}

pub fn indent(text: &str) -> String {
    text.trim_end().lines().map(|line| format!("   {line}")).collect::<Vec<_>>().join("\n")
}
