//! From `git push` to the first answer of the new release, and the latency of an app while a build takes all processors.
//!
//! The peer is a hook that Gitea's webhook starts, and that runs `git pull`, `podman build` and `podman run`. It builds the
//! Dockerfile that Holdfast generates. Writes `git.json`.
//!
//! With `HOLDFAST_BEFORE=PROGRAM`, the pushes are also measured with that older build, which uses its own Dockerfile.

use holdfast_testkit::{
    Builder, Cli, Platform, Registry, bench, clean_command, get_from_host,
    gitea::{self, Checkout, Gitea},
    image, now_ms, program, wait_for,
};
use serde_json::{Map, Value, json};
use std::{
    fs,
    io::Write as _,
    net::TcpListener,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

const INPUTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/bench-git");
/// The measured pushes of each project, and the measurements of latency.
const ROUNDS: usize = 5;
const TIMEOUT: Duration = Duration::from_secs(600);
const PEER_PORT: u16 = 8080;
/// The events that end the phases of a push.
const PHASES: [(&str, &str); 4] =
    [("webhook", "git.pushed"), ("fetch", "git.fetched"), ("build", "git.built"), ("plan", "git.applied")];

struct Project {
    name: &'static str,
    /// The file that makes the home page, and its text. Each release has its own number in place of `NUMBER`.
    file: &'static str,
    text: &'static str,
}

const PROJECTS: [Project; 2] = [
    Project {
        name: "express",
        file: "routes/index.js",
        text: "module.exports = require('express').Router().get('/', (_, answer) => answer.send('NUMBER'));\n",
    },
    Project {
        name: "django",
        file: "mysite/urls.py",
        text: "from django import http, urls\nurlpatterns = [urls.path('', lambda _: http.HttpResponse('NUMBER'))]\n",
    },
];

/// When a push began, and when each of its phases ended, in milliseconds since 1970.
type Marks = Vec<(&'static str, u64)>;

fn run(command: &mut Command) -> String {
    image::run(command).expect("it succeeds")
}

fn median<T: Ord + Copy>(figures: impl Iterator<Item = T>) -> T {
    let mut figures: Vec<T> = figures.collect();
    figures.sort();
    figures[figures.len() / 2]
}

fn ratio(ours: f64, peer: f64) -> f64 {
    (ours / peer * 100.0).round() / 100.0
}

/// The median of the whole time, and that of each phase.
fn summarize(rounds: &[Marks]) -> (u64, Map<String, Value>) {
    let between =
        |from: usize, to: usize| median(rounds.iter().map(|it| it[to].1.saturating_sub(it[from].1)));
    let last = rounds[0].len() - 1;
    (
        between(0, last),
        (1..=last).map(|at| (format!("{at} {}", rounds[0][at].0), between(at - 1, at).into())).collect(),
    )
}

impl Project {
    fn push(&self, checkout: &Checkout, number: usize) -> Marks {
        checkout.write(self.file, self.text.replace("NUMBER", &number.to_string()));
        checkout.commit("next");
        let began = now_ms();
        checkout.git("push --quiet origin main");
        vec![("begin", began), ("push", now_ms())]
    }

    fn get(&self, port: u16) -> Option<Vec<u8>> {
        get_from_host(port, &format!("{}.localhost", self.name), "/", TIMEOUT).ok().map(|answer| answer.body)
    }

    fn first_answer(&self, port: u16, number: usize) -> (&'static str, u64) {
        wait_for("the release", TIMEOUT, || {
            self.get(port).filter(|body| body == number.to_string().as_bytes())
        })
        .expect("it answers");
        ("start", now_ms())
    }
}

struct Bench {
    dir: PathBuf,
    platform: Platform,
    gitea: Gitea,
    podman: Builder,
}

impl Bench {
    fn repository(&self, name: &str, project: &Project) -> Checkout {
        let checkout = self.gitea.create(name);
        run(Command::new("cp").arg("-rT").arg(Path::new(INPUTS).join(project.name)).arg(&checkout.dir));
        checkout
    }

    fn with_holdfast(&self, project: &Project, repository: &str) -> Vec<Marks> {
        let Self { platform, gitea, .. } = self;
        let app = project.name;
        let checkout = self.repository(repository, project);
        project.push(&checkout, 0);
        let url = format!("{}/team/{repository}.git", gitea::URL);
        platform.run_with_input(&["git", "connect", &url, "--app", app, "--with-token"], &gitea.token);
        gitea.add_webhook(repository, &platform.json(&["git", "webhook", "--app", app]));
        let round = |number| {
            let mut marks = project.push(&checkout, number);
            let answered = project.first_answer(platform.http_port(), number);
            platform.run(&["wait", "--app", app]);
            let events = platform.run(&["events", "--json", "--limit", "100"]).stdout;
            let events = events.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
            let last = |kind| events.clone().rfind(|event| event["kind"] == kind)?["at"].as_u64();
            marks.extend(PHASES.map(|(phase, kind)| (phase, last(kind).expect("an event"))));
            marks.push(answered);
            marks
        };
        (1..=ROUNDS).map(round).collect()
    }

    fn with_hook(&self, project: &Project) -> Vec<Marks> {
        let name = format!("peer-{}", project.name);
        let checkout = self.repository(&name, project);
        run(self.platform.program(program()).args(["init", "--dockerfile"]).current_dir(&checkout.dir));
        let hook = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", hook.local_addr().expect("an address"));
        self.gitea.add_webhook(&name, &json!({"url": url, "secret": ""}));
        let clone = Checkout { dir: self.dir.join(&name) };
        checkout.git(&format!("init --quiet {}", clone.dir.display()));
        let podman = |line: &str| {
            run(clean_command("podman").args(line.split(' ')).envs(self.podman.env()).current_dir(&clone.dir))
        };
        let round = |number| {
            let mut marks = project.push(&checkout, number);
            let (mut call, _) = hook.accept().expect("a webhook");
            call.write_all(b"HTTP/1.0 204 No Content\r\n\r\n").expect("answered");
            marks.push(("webhook", now_ms()));
            clone.git(&format!("pull --quiet {} main", self.gitea.push_url(&format!("team/{name}"))));
            marks.push(("fetch", now_ms()));
            podman("build --network host --ulimit nofile=4096:4096 --ulimit nproc=4096:4096 --tag app .");
            marks.push(("build", now_ms()));
            podman("run --detach --network host --name app app");
            marks.push(project.first_answer(PEER_PORT, number));
            podman("rm --force --time 0 app");
            marks
        };
        (0..=ROUNDS).map(round).collect::<Vec<_>>().split_off(1)
    }

    fn pushes(&self, project: &Project) -> Value {
        let (ours, phases) = summarize(&self.with_holdfast(project, project.name));
        let (peer, peer_phases) = summarize(&self.with_hook(project));
        let ratio = ratio(ours as f64, peer as f64);
        json!({"ms": ours, "phases": phases, "hook ms": peer, "hook phases": peer_phases, "ratio": ratio})
    }

    /// The 99th percentile of a thousand requests, with pauses in which a build gets the processors back.
    fn p99_ms(&self) -> f64 {
        let request = |_| {
            thread::sleep(Duration::from_millis(2));
            let began = Instant::now();
            PROJECTS[0].get(self.platform.http_port()).expect("an answer");
            began.elapsed()
        };
        let round = |_| {
            let mut all: Vec<Duration> = (0..1000).map(request).collect();
            *all.select_nth_unstable(989).1
        };
        median((0..ROUNDS).map(round)).as_secs_f64() * 1000.0
    }

    fn latency(&self) -> Value {
        let Self { platform, gitea, .. } = self;
        let quiet = self.p99_ms();
        let busy = gitea.create("busy");
        fs::copy("/bin/busybox", busy.dir.join("sh")).expect("the package busybox-static");
        let work = "for i in $(seq $(nproc)) more; do sha512sum /dev/zero & done; echo busy; \
                    while dd if=/dev/zero of=/file bs=1M count=200 2>/dev/null; do :; done";
        busy.write("Dockerfile", format!("FROM scratch\nCOPY sh /bin/sh\nRUN {work}\n"));
        busy.push("work");
        let url = format!("{}/team/busy.git", gitea::URL);
        platform.run_with_input(
            &["git", "connect", &url, "--app=busy", "--with-token", "--no-wait"],
            &gitea.token,
        );
        let has_begun = |logs: &Cli| logs.stdout.lines().any(|line| line == "busy");
        wait_for("the build", TIMEOUT, || {
            platform.cli(&["git", "logs", "--app=busy"]).ok().filter(has_begun)
        })
        .expect("it runs");
        let building = self.p99_ms();
        assert_eq!(platform.json(&["git", "--app=busy"])["pushes"][0]["state"], "building");
        json!({"p99 ms": building, "p99 ms without the build": quiet, "ratio": ratio(building, quiet)})
    }
}

fn main() {
    // Do nothing under `cargo test --benches`.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    run(Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/benches/git/prepare.sh")).arg(INPUTS));
    bench::isolate();
    let dir = std::env::temp_dir();
    let gitea = Gitea::start(&dir).expect("Gitea starts");
    let mirror = Registry::start_at(&dir, gitea::ADDRESS.parse().expect("an address")).expect("a registry");
    for name in ["node", "python"] {
        let layout = Path::new(INPUTS).join("bases").join(name);
        let tag = run(Command::new("umoci").args(["list", "--layout"]).arg(&layout));
        mirror.push(&layout, tag.trim(), &format!("library/{name}")).expect("pushed");
    }
    let podman = Builder::new(&dir).expect("settings");
    podman.use_mirror(&mirror).expect("settings");
    let registries = dir.join("registries.toml");
    fs::write(&registries, format!("'docker.io'.mirrors = ['http://{}']", mirror.address()))
        .expect("written");

    let platform = start_platform(&program(), &dir, &mirror, &registries);
    let mut bench = Bench { dir, platform, gitea, podman };
    let [express, django] = PROJECTS.map(|project| bench.pushes(&project));
    let mut figures = json!({"express": express, "django": django, "during a build": bench.latency()});

    if let Some(older_program) = std::env::var_os("HOLDFAST_BEFORE") {
        // The endless build must end before anything else is measured.
        drop(bench.platform);
        let older_dir = bench.dir.join("before");
        fs::create_dir(&older_dir).expect("a folder");
        bench.platform = start_platform(Path::new(&older_program), &older_dir, &mirror, &registries);

        for project in PROJECTS {
            let (before, phases) =
                summarize(&bench.with_holdfast(&project, &format!("before-{}", project.name)));
            let row = &mut figures[project.name];
            row["ratio to before"] = ratio(row["ms"].as_f64().expect("a time"), before as f64).into();
            row["before ms"] = before.into();
            row["before phases"] = phases.into();
        }
    }
    bench::report("git", &figures);
}

fn start_platform(program: &Path, dir: &Path, mirror: &Registry, registry_config: &Path) -> Platform {
    let mut platform = Platform::new(program, dir).expect("a platform");
    platform.serve_with(&[gitea::SERVER_FLAG]);
    platform.run_agent_with(&[
        &format!("{},{}", gitea::AGENT_FLAG, mirror.address()),
        &format!("--registry-config={}", registry_config.display()),
    ]);
    platform.allow_builds();
    platform.start().expect("it starts");
    platform
}
