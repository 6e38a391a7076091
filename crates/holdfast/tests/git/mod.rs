//! Builds on the cluster and deploys from Git, with a real Buildah and a real Gitea.

mod dockerfiles;
mod faults;
mod files;
mod ports_and_urls;
mod private_bases;
mod pushes;
mod remote_builds;

use crate::support::{new_platform, temp_dir};
use holdfast_testkit::{
    Cli, Platform, get_from_host,
    gitea::{self, Checkout, Gitea},
    wait_for,
};
use serde_json::Value;
use std::{fs, path::Path, time::Duration};

/// Longer than two polls, a build and a deploy on a busy machine.
const PUSH_TIMEOUT: Duration = Duration::from_secs(150);

/// It serves the files of its project.
const DOCKERFILE: &str = r#"FROM scratch
COPY busybox /bin/sh
CMD ["sh", "-c", "exec httpd -f -p 8080 -h /www"]
COPY www /www
"#;
const MANIFEST: &str = "app = 'shop'
image.build.context = '.'
deploy.stable = '100ms'
processes.web = { memory = '32Mi', stop_grace = '100ms' }
routes = [{ process = 'web', port = 8080 }]
";

fn write_project(dir: &Path) {
    fs::create_dir_all(dir.join("www")).expect("a folder");
    fs::copy("/bin/busybox", dir.join("busybox")).expect("the package busybox-static");
    for (name, text) in [("Dockerfile", DOCKERFILE), ("holdfast.toml", MANIFEST), ("www/page", "one")] {
        fs::write(dir.join(name), text).expect("written");
    }
}

/// A file that the environment with this host name serves.
fn get(platform: &Platform, host: &str, path: &str) -> String {
    let answer = get_from_host(platform.http_port(), host, path, Duration::from_secs(20)).expect("an answer");
    String::from_utf8_lossy(&answer.body).into_owned()
}

/// A platform that builds, and a Gitea with the private repository `team/shop`.
pub struct Fixture {
    pub platform: Platform,
    pub gitea: Gitea,
    /// It has a project in the folder `web`, which is not pushed yet.
    pub shop: Checkout,
    _dir: tempfile::TempDir,
}

impl Fixture {
    pub fn new() -> Self {
        let dir = temp_dir();
        let gitea = Gitea::start(dir.path()).expect("Gitea starts");
        let mut platform = new_platform(dir.path());
        platform.serve_with(&[gitea::SERVER_FLAG]);
        platform.run_agent_with(&[gitea::AGENT_FLAG, "--build-cache=256Mi"]);
        platform.allow_builds();
        platform.start().expect("it starts");
        let shop = gitea.create("shop");
        write_project(&shop.dir.join("web"));
        Self { platform, gitea, shop, _dir: dir }
    }

    /// Runs a command about the app, which is split at spaces.
    pub fn cli(&self, line: &str, input: &str) -> Cli {
        let mut command = self.platform.program(crate::support::PROGRAM);
        Cli::run(command.args(["--app", "shop"]).args(line.split(' ')), input).expect("it runs")
    }

    pub fn json(&self, line: &str) -> Value {
        self.cli(&format!("{line} --json"), "").success().json().expect("JSON")
    }

    fn connect(&self, flags: &str) -> Cli {
        self.cli(&format!("git connect {}/team/shop.git --with-token {flags}", gitea::URL), &self.gitea.token)
    }

    pub fn add_webhook(&self) {
        self.gitea.add_webhook("shop", &self.json("git webhook"));
    }

    /// Pushes a commit whose page and whose message are this word.
    pub fn push_page(&self, word: &str) -> String {
        self.shop.write("web/www/page", word);
        self.shop.push(word)
    }

    /// Waits until the newest push is of this commit and rests, and returns it.
    #[track_caller]
    fn settled(&self, commit: &str) -> Value {
        let rests = |push: &Value| {
            !["queued", "building", "built", "deploying"].iter().any(|it| push["state"] == *it)
        };
        let newest = || Some(self.cli("git --json", "").json().ok()?["pushes"].get_mut(0)?.take());
        wait_for("the push", PUSH_TIMEOUT, || newest().filter(|it| it["commit"]["id"] == commit && rests(it)))
            .unwrap_or_else(|_| panic!("{commit} does not settle: {}", self.json("git")))
    }

    /// The same, and checks its state.
    #[track_caller]
    pub fn ends_as(&self, commit: &str, state: &str) -> Value {
        let push = self.settled(commit);
        assert_eq!(push["state"], state, "{push}\n{}", self.cli("git logs", "").stdout);
        push
    }

    fn page(&self) -> String {
        get(&self.platform, "shop.localhost", "/page")
    }
}
