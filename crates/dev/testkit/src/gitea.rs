//! A real Gitea, and clones that push to it. It needs a network namespace of the test's own.

use crate::{Failure, Outcome, Process, image::run};
use serde_json::{Value, json};
use std::{
    fs,
    net::TcpStream,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

/// Gitea's address. Builds cannot reach a loopback address of their host.
pub const ADDRESS: &str = "10.99.0.1";
/// The URL of its pages.
pub const URL: &str = "http://10.99.0.1:3000";
/// The flag that lets a server poll it.
pub const SERVER_FLAG: &str = "--egress-allow=10.99.0.1/32";
/// The flag that lets builds fetch from it, by HTTP and by SSH.
pub const AGENT_FLAG: &str = "--allow-service=10.99.0.1:3000,10.99.0.1:2222";

const SETTINGS: &str = "I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
RUN_USER = root
[server]
ROOT_URL = http://10.99.0.1:3000/
START_SSH_SERVER = true
BUILTIN_SSH_SERVER_USER = git
SSH_PORT = 2222
SSH_SERVER_HOST_KEYS = ../host_key
LFS_START_SERVER = true
[database]
DB_TYPE = sqlite3
SQLITE_JOURNAL_MODE = WAL
SQLITE_TIMEOUT = 30000
[security]
INSTALL_LOCK = true
[indexer]
ISSUE_INDEXER_TYPE = db
[queue]
TYPE = channel
[actions]
ENABLED = false
[webhook]
ALLOWED_HOST_LIST = loopback
[log]
LEVEL = warn
";

/// A running Gitea whose administrator is `team`.
pub struct Gitea {
    dir: PathBuf,
    /// The administrator's token.
    pub token: String,
    _process: Process,
}

/// A clone with the branch `main`.
pub struct Checkout {
    /// Its top folder.
    pub dir: PathBuf,
}

impl Gitea {
    /// Starts it with its files in `dir/gitea`.
    ///
    /// # Errors
    /// `make setup` has not installed it, or it does not come up.
    pub fn start(dir: &Path) -> Outcome<Self> {
        let dir = dir.join("gitea");
        fs::create_dir_all(dir.join("custom/conf"))
            .and_then(|()| fs::write(dir.join("custom/conf/app.ini"), SETTINGS))
            .map_err(|error| Failure::new("write Gitea's settings", error))?;
        run(Command::new("ip").args(["address", "replace", ADDRESS, "dev", "lo"]))?;
        run(Command::new("ssh-keygen")
            .args(["-q", "-t", "ed25519", "-N", "", "-f"])
            .arg(dir.join("host_key")))?;
        let gitea = |arguments: &str| {
            let mut command = Command::new(crate::microvm::dir().with_file_name("tools/gitea/bin/gitea"));
            command
                .args(arguments.split(' '))
                .env("GITEA_WORK_DIR", &dir)
                .env("HOME", &dir)
                .env("USER", "root");
            command
        };
        let mut process = Process::start(&dir, "gitea", &mut gitea("web"))?;
        process
            .wait_until("its port", Duration::from_secs(90), || TcpStream::connect((ADDRESS, 3000)).ok())?;
        let create = "admin user create --admin --username team --email team@example.com --random-password --access-token";
        let created = run(&mut gitea(create))?;
        let token = created.split_whitespace().rfind(|word| word.len() == 40).unwrap_or_default().to_owned();
        Ok(Self { dir, token, _process: process })
    }

    /// Calls its API as the administrator, or as another user with `?sudo=NAME`. Panics unless the call succeeds.
    #[track_caller]
    pub fn api(&self, method: &str, path: &str, body: &Value) -> Value {
        let mut command = Command::new("curl");
        command.args([
            "-sS",
            "--fail-with-body",
            "--noproxy",
            "*",
            "-X",
            method,
            "--oauth2-bearer",
            &self.token,
        ]);
        command.args(["--json", &body.to_string(), &format!("{URL}/api/v1{path}")]);
        serde_json::from_str(&run(&mut command).expect("Gitea accepts the call")).unwrap_or_default()
    }

    /// The URL of a repository such as `team/shop`, with the administrator's token in it.
    pub fn push_url(&self, name: &str) -> String {
        format!("http://team:{}@{ADDRESS}:3000/{name}.git", self.token)
    }

    /// Creates the private repository `team/NAME`, and an empty clone of it.
    pub fn create(&self, name: &str) -> Checkout {
        self.api("POST", "/user/repos", &json!({"name": name, "private": true}));
        let checkout = Checkout { dir: self.dir.join("clones").join(name) };
        fs::create_dir_all(&checkout.dir).expect("a folder");
        checkout.git("init --quiet --initial-branch main");
        checkout.git(&format!("remote add origin {}", self.push_url(&format!("team/{name}"))));
        checkout
    }

    /// Adds the webhook that `holdfast git webhook --json` has described to `team/NAME`.
    pub fn add_webhook(&self, name: &str, webhook: &Value) {
        let config = json!({"url": webhook["url"], "secret": webhook["secret"], "content_type": "json"});
        let body =
            json!({"type": "gitea", "active": true, "events": ["push", "pull_request"], "config": config});
        self.api("POST", &format!("/repos/team/{name}/hooks"), &body);
    }
}

impl Checkout {
    /// Runs Git with arguments that are split at spaces, and returns its output. Panics unless it succeeds.
    #[track_caller]
    pub fn git(&self, arguments: &str) -> String {
        let mut command = crate::clean_command("git");
        command.current_dir(&self.dir).env("GIT_CONFIG_GLOBAL", "/dev/null").env("no_proxy", "*");
        command
            .args(["-c", "user.name=Team", "-c", "user.email=team@example.com"])
            .args(arguments.split(' '));
        run(&mut command).expect("Git succeeds").trim().to_owned()
    }

    /// Writes a file, and its folder if that is new.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.dir.join(name);
        fs::create_dir_all(path.parent().expect("a folder"))
            .and_then(|()| fs::write(path, content))
            .expect("written");
    }

    /// Commits all changes with a message of one word, and returns the commit's id.
    pub fn commit(&self, message: &str) -> String {
        self.git("add --all");
        self.git(&format!("commit --quiet --allow-empty --message {message}"));
        self.git("rev-parse HEAD")
    }

    /// The same, and pushes the current branch.
    pub fn push(&self, message: &str) -> String {
        let id = self.commit(message);
        self.git("push --quiet --force origin HEAD");
        id
    }
}
