//! Generated histories of an app that has no volume in its manifest, and writes an SQLite file and uploads to unusual folders.
//!
//! After each step all synced writes are there, and the app runs the code that was deployed last. `HOLDFAST_HISTORIES=20`
//! is the long run.

use crate::volumes::volume_cluster::{VolumeCluster, number};
use holdfast_os::SimRandom;
use holdfast_testkit::{
    Failure, Hosts, Outcome, PLAIN_HOST, Programs, VolumeSite,
    gitea::{self, Checkout, Gitea},
    image::run,
};
use std::{collections::BTreeMap, fs, process::Command};

const APP: &str = "notes";
const HOSTS: usize = 2;
const VERSIONS: u64 = 3;

/// Stores a number in the database beside the code, in a folder that has code too, and in a folder of its own.
const PUT: &str = r#"#!/bin/sh
set -e
n=$QUERY_STRING
sqlite3 -cmd '.timeout 10000' -cmd 'pragma synchronous = full' /app/notes "insert or ignore into numbers values ($n)" >/dev/null
mkdir -p /srv/x7
echo "%PDF-1.7 $n" | tee "/app/assets/scan-$n" > "/srv/x7/item-$n"
sync "/app/assets/scan-$n" /app/assets "/srv/x7/item-$n" /srv/x7 /srv /
printf 'Content-Length: 2\r\n\r\nok'
"#;
/// The version of the code in both folders, and the count and the sum of the numbers in each place.
const STATE: &str = r#"#!/bin/sh
total() { cat "$@" 2>/dev/null | awk '{ sum += $2 } END { print NR "|" sum + 0 }'; }
rows=$(sqlite3 -cmd '.timeout 10000' /app/notes 'select count(*), coalesce(sum(n), 0) from numbers')
text="$(cat /app/main.py) $(cat /app/assets/site.js) $rows $(total /app/assets/scan-*) $(total /srv/x7/item-*)"
printf 'Content-Length: %s\r\n\r\n%s' "${#text}" "$text"
"#;
const START: &str = "#!/bin/sh
sqlite3 /app/notes 'pragma journal_mode = wal' 'create table if not exists numbers (n integer primary key)' >/dev/null || exit
httpd -f -p 8080 -h /app & trap exit TERM; wait
";

#[derive(Clone, Copy, Debug)]
enum Step {
    Crash,
    PowerCut,
    Sleep,
    Push,
    Apply,
    Rollback,
    Restart,
    DeployImage,
    StopAndStart,
    Scale,
    Move,
    Drain,
}

/// The first history takes them in this order.
const STEPS: [Step; 13] = [
    Step::Crash,
    Step::PowerCut,
    Step::Sleep,
    Step::Push,
    Step::Apply,
    Step::Rollback,
    Step::Restart,
    Step::DeployImage,
    Step::StopAndStart,
    Step::Scale,
    Step::Push,
    Step::Move,
    Step::Drain,
];

struct History {
    /// It runs on the client's machine from the first push on.
    forge: Option<(Gitea, Checkout)>,
    cluster: VolumeCluster,
    sleeps: bool,
    /// The version of the code that must run.
    version: u64,
    /// That of each release, by its number.
    releases: BTreeMap<u64, u64>,
    /// The numbers from 1 to this one are stored.
    written: u64,
}

#[test]
fn no_synced_write_is_lost_and_each_deploy_serves_its_code() -> Outcome {
    let [first, count] = [("HOLDFAST_FIRST_HISTORY", 0), ("HOLDFAST_HISTORIES", 1)]
        .map(|(name, usual)| std::env::var(name).map_or(usual, |text| text.parse().expect("a number")));
    for seed in first..first + count {
        let mut steps = STEPS;
        let random = SimRandom::new(seed);
        if seed > 0 {
            (1..steps.len()).for_each(|index| steps.swap(index, random.below(index as u64 + 1) as usize));
        }

        let mut history = History::begin(seed % 2 == 0)?;
        for (index, step) in steps.into_iter().enumerate() {
            let taken = history.write().and_then(|()| history.take(step)).and_then(|()| history.check());
            taken.map_err(|failure| {
                Failure(format!(
                    "history {seed}, {:?}: {failure}\n{}",
                    &steps[..=index],
                    history.cluster.report(APP)
                ))
            })?;
        }
        println!("history {seed}: {steps:?}");
    }
    Ok(())
}

impl History {
    fn begin(sleeps: bool) -> Outcome<Self> {
        let cluster = VolumeCluster::with(|binary, dir| {
            let mut hosts = Hosts::new(binary, dir, HOSTS)?;
            hosts.add_flags(0, &[gitea::SERVER_FLAG]);
            for host in 0..HOSTS {
                hosts.add_disk(host, VolumeSite::DISK)?;
                hosts.allow_builds(host);
                hosts.add_flags(host, &[gitea::AGENT_FLAG, "--build-cache=256Mi"]);
            }
            VolumeSite::start_on(hosts)
        })?;
        for version in (0..VERSIONS).map(|version| format!("v{version}")) {
            let files = [
                ("/app/start.sh", START, 0o755),
                ("/app/cgi-bin/put", PUT, 0o755),
                ("/app/cgi-bin/state", STATE, 0o755),
                ("/app/main.py", version.as_str(), 0o644),
                ("/app/assets/site.js", version.as_str(), 0o644),
            ];
            let config = &["--config.cmd=/app/start.sh"];
            Programs { programs: &["/usr/bin/sqlite3"], data: &[], files: &files, config }
                .build(&cluster.layout(), &version)?;
        }

        let mut history =
            Self { forge: None, cluster, sleeps, version: 0, releases: BTreeMap::new(), written: 0 };
        history.apply()?;
        history.check()?;
        Ok(history)
    }

    fn image(&self) -> String {
        format!("oci:{}:v{}", self.cluster.layout().display(), self.version)
    }

    /// `image` is the value of that key.
    fn manifest(&self, image: &str) -> String {
        format!(
            "app = '{APP}'
image = {image}
sleep_after = {}
deploy.stable = '100ms'
routes = [{{ host = '{PLAIN_HOST}', process = 'web', http.redirect = false }}]
processes.web = {{ memory = '64Mi', ports = [8080] }}
",
            if self.sleeps { "'3s'" } else { "false" }
        )
    }

    fn apply(&self) -> Outcome {
        self.cluster.hosts.deploy(&self.manifest(&format!("'{}'", self.image())))
    }

    /// Pushes the files of the current version with a Dockerfile, and waits for their deploy.
    fn push(&mut self) -> Outcome {
        let client = self.cluster.hosts.client();
        let is_connected = self.forge.is_some();
        if !is_connected {
            let gitea = client.inside(|| Gitea::start(self.cluster.hosts.dir()))?;
            let checkout = client.inside(|| gitea.create(APP));
            self.forge = Some((gitea, checkout));
        }
        let (gitea, checkout) = self.forge.as_ref().expect("it has started");

        let root = checkout.dir.join("root");
        let _is_the_first_push = fs::remove_dir_all(&root);
        run(Command::new("umoci")
            .args(["raw", "unpack", "--image", &self.image()["oci:".len()..]])
            .arg(root))?;
        checkout.write("Dockerfile", "FROM scratch\nCOPY root /\nCMD [\"/app/start.sh\"]\n");
        checkout.write("holdfast.toml", self.manifest("{ build.context = '.' }"));
        client.inside(|| checkout.push("change"));

        if is_connected {
            return self.run(&["git", "deploy"]);
        }
        client.inside(|| {
            gitea.api("PATCH", &format!("/repos/team/{APP}"), &serde_json::json!({"private": false}))
        });
        self.run(&["git", "connect", &format!("{}/team/{APP}.git", gitea::URL)])
    }

    fn run(&self, arguments: &[&str]) -> Outcome {
        self.cluster.run(&[arguments, &["--app", APP]].concat()).map(drop)
    }

    /// Requests a script until the app answers.
    fn ask(&self, script: &str) -> Outcome<String> {
        let hosts = &self.cluster.hosts;
        hosts.wait(&format!("an answer to {script}"), || {
            let response = hosts.get(&hosts.target(0, 80), &format!("/cgi-bin/{script}")).ok()?;
            (response.status == 200).then(|| String::from_utf8_lossy(&response.body).into_owned())
        })
    }

    fn write(&mut self) -> Outcome {
        self.written += 1;
        assert_eq!(self.ask(&format!("put?{}", self.written))?, "ok");
        Ok(())
    }

    fn check(&mut self) -> Outcome {
        let Self { version, written, .. } = *self;
        let total = format!("{written}|{}", written * (written + 1) / 2);
        let expected = format!("v{version} v{version} {total} {total} {total}");

        // Data that an instance has written in its last moments reaches the next one by a second replacement.
        let mut last = String::new();
        let waited = self.cluster.hosts.wait(&expected, || {
            last = self.ask("state").ok()?;
            (last == expected).then_some(())
        });
        waited.map_err(|failure| Failure(format!("it has {last}: {failure}")))?;

        let release = self.cluster.hosts.wait("the app to settle", || {
            let [instance] = &self.cluster.hosts.instances(APP).ok()?[..] else { return None };
            Some(number(instance, "release"))
        })?;
        self.releases.insert(release, version);
        Ok(())
    }

    /// The host of the app.
    fn host(&self) -> Outcome<usize> {
        let instances = self.cluster.hosts.instances(APP)?;
        Ok((0..HOSTS).find(|host| instances[0]["node"] == Hosts::name(*host)).expect("one of the hosts"))
    }

    fn take(&mut self, step: Step) -> Outcome {
        let host = self.host()?;
        match step {
            Step::Crash => self.cluster.kill(APP),
            Step::PowerCut => {
                self.cluster.hosts.kill(host)?;
                self.cluster.hosts.start(host)?;
                self.cluster.hosts.wait_ready(host)
            }
            Step::Sleep if !self.sleeps => Ok(()),
            Step::Sleep => {
                self.cluster.hosts.wait("it to sleep", || self.cluster.running(APP).is_empty().then_some(()))
            }
            Step::Apply => {
                self.version = (self.version + 1) % VERSIONS;
                self.apply()
            }
            Step::Push => {
                self.version = (self.version + 1) % VERSIONS;
                self.push()
            }
            Step::DeployImage => {
                self.version = (self.version + 2) % VERSIONS;
                self.run(&["deploy", "--image", &self.image(), "--yes"])
            }
            Step::Rollback => {
                let Some((release, version)) =
                    self.releases.iter().find(|(_, version)| **version != self.version)
                else {
                    return Ok(());
                };
                self.version = *version;
                self.run(&["rollback", &release.to_string(), "--yes"])
            }
            Step::Restart => self.run(&["restart"]),
            Step::StopAndStart => self.run(&["stop"]).and_then(|()| self.run(&["start"])),
            Step::Scale => self.run(&["scale", "web=0"]).and_then(|()| self.run(&["scale", "web=1"])),
            Step::Move => {
                self.run(&["volumes", "adopt"])?;
                self.check()?;
                self.run(&["move", "--to", &Hosts::name((host + 1) % HOSTS), "--yes"])
            }
            Step::Drain => {
                self.cluster.run(&["nodes", "drain", &Hosts::name(host)])?;
                self.check()?;
                self.cluster.run(&["nodes", "activate", &Hosts::name(host)]).map(drop)
            }
        }
    }
}
