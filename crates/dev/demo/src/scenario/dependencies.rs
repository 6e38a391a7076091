//! The demo app's upstreams: a database in another app, reached by name, and a server on another machine,
//! reached over IPv4.
//!
//! The database is Debian's redis. The other machine is a network namespace with a documentation address (RFC
//! 5737), connected by a veth pair.

use super::{Scenario, heading, indent};
use holdfast_testkit::{Debian, Failure, Outcome, Process, image, wait_for};
use std::{path::Path, process::Command};

/// The addresses of this machine and the other one.
const NEAR: &str = "198.51.100.1/30";
const FAR: &str = "198.51.100.2/30";
/// The address of the server on the other machine, which is a copy of the demo app.
pub(super) const OUTSIDE: &str = "198.51.100.2:8080";
/// The name of the database.
pub const DATABASE: &str = "redis.store.internal:6379";

/// The other machine.
pub struct Outside {
    name: String,
    server: Option<Process>,
}

impl Outside {
    /// Creates it and starts a web server there.
    pub fn start(dir: &Path) -> Outcome<Self> {
        let name = format!("hfdemo{}", std::process::id());
        let mut outside = Self { name: name.clone(), server: None };
        let near = format!("{name}a");
        let far = format!("{name}b");

        ip(&format!("netns add {name}"))?;
        ip(&format!("link add {near} type veth peer name {far} netns {name}"))?;
        ip(&format!("address add {NEAR} dev {near}"))?;
        ip(&format!("link set {near} up"))?;
        ip(&format!("-n {name} address add {FAR} dev {far}"))?;
        ip(&format!("-n {name} link set {far} up"))?;

        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &name])
            .arg(holdfast_testkit::demo_app())
            .env("DEMO_VERSION", "outside");
        outside.server = Some(Process::start(dir, "outside", &mut command)?);
        wait_for("the server outside", super::TIMEOUT, || {
            std::net::TcpStream::connect(OUTSIDE).ok().map(drop)
        })?;
        Ok(outside)
    }
}

/// Runs `ip` with the words of a line as its arguments.
fn ip(line: &str) -> Outcome {
    image::run(Command::new("ip").args(line.split(' '))).map(drop)
}

impl Drop for Outside {
    fn drop(&mut self) {
        if let Some(server) = self.server.take() {
            server.kill_hard();
        }
        // This also removes the interfaces.
        Command::new("ip").args(["netns", "del", &self.name]).output().ok();
    }
}

impl Scenario {
    /// Deploys the database as a separate app that allows connections from the demo app.
    pub(super) fn deploy_database(&self, layout: &Path) -> Outcome {
        let receipt = self.platform.apply(&database(layout)?)?.executed()?;
        println!("{}", indent(&receipt.stdout));
        println!("   $ holdfast exec --app store -- redis-cli get migrations");
        let count = self.platform.cli(&["exec", "--app", "store", "--", "redis-cli", "get", "migrations"])?;
        let count = count.executed()?.stdout;
        println!("{}", indent(&count));
        if count == "1\n" { Ok(()) } else { Err(Failure("the task should have run once".into())) }
    }
}

/// Builds the image of the database, and returns its manifest.
pub fn database(layout: &Path) -> Outcome<String> {
    heading("deploy redis, as Debian packages it, as another app, with a task that runs once");
    let settings = ["--config.cmd", "redis-server", "--config.user", "redis"];
    Debian { packages: &["redis-server"], files: &[], config: &settings }.build(layout, "redis")?;
    Ok(format!(
        r#"schema = 1
app = "store"

[image]
ref = "oci:{}:redis"

[processes.redis]
memory = "64Mi"
args = ["redis-server", "--protected-mode", "no", "--save", ""]
ports = [{{ name = "redis", port = 6379 }}]

[tasks.migrate]
memory = "64Mi"
command = ["redis-cli", "-h", "redis", "incr", "migrations"]
when = "deploy"
depends_on = ["redis"]

[deploy]
stable = "200ms"

[network]
allow_from = ["demo/prod"]
"#,
        layout.display()
    ))
}

/// The environment variables of the demo app.
pub(super) fn variables() -> String {
    format!("env = {{ DEMO_DATABASE = \"{DATABASE}\", DEMO_OUTSIDE = \"{OUTSIDE}\" }}\n")
}

/// Waits until the demo app can reach the database and the external server.
pub(super) fn wait_until_connected(scenario: &Scenario) -> Outcome {
    wait_for("an answer of the database and of the server outside", super::TIMEOUT, || {
        let answer =
            holdfast_testkit::get_blocking(&scenario.routes.tcp, "/asks", std::time::Duration::from_secs(6))
                .ok()?;
        (answer.status == 200).then_some(())
    })
    .map_err(|failure| Failure::new("the app asks", failure))
}
