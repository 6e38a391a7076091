//! Follows `docs/guides/replace-a-server.md` from a laptop, with two hosts that share no disk.

use crate::{
    apps::large_tempdir,
    runbooks::page::{Machine, Page, Placeholders},
    support::{CliExt as _, PROGRAM, run},
};
use holdfast_testkit::{Authority, Cli, Hosts, Outcome, PlainResponse, Programs, Target, program};
use serde_json::Value;
use std::{fs, process::Command};

const OLD: usize = 0;
const NEW: usize = 1;
const PLACEHOLDERS: Placeholders<'static> = &[("OLD", "h0")];

/// Shows the version of the image, the secret, and today's file.
const PAGE: &str = r#"#!/bin/sh
text=$(echo $(cat /version) $WORD $(cat /data/today))
printf 'Content-Length: %s\r\n\r\n%s' ${#text} "$text"
"#;

const SHOP: &str = "app = 'shop'
image = 'oci:./images:v1'
deploy.stable = '100ms'
processes.web = { memory = '32Mi', stop_grace = '100ms', ports = [8080], env.WORD = '${secrets.WORD}' }
routes = [{ host = 'shop.example', process = 'web' }]
volumes = [{ name = 'data', process = 'web', path = '/data', size = '16Mi' }]
";

/// An app that is stopped during the move, so that no host but the old one has pulled its image.
const BLOG: &str = "app = 'blog'
image = 'oci:./images:blog'
deploy.stable = '100ms'
processes.web = { memory = '32Mi', stop_grace = '100ms', ports = [8080] }
routes = [{ host = 'blog.example', process = 'web' }]
";

struct Fixture {
    hosts: Hosts,
    authority: Authority,
}

/// The commands of the guide run on the laptop.
impl Machine for Fixture {
    fn program(&self, program: &str) -> Command {
        let folder = self.hosts.client_dir();
        let mut command = self.hosts.program_on_client(program, &folder).expect("the laptop's context");
        command.env("XDG_CACHE_HOME", folder.join("cache"));
        command
    }
}

impl Fixture {
    /// Runs `holdfast` on the laptop.
    fn cli(&self, line: &str) -> Cli {
        run(self.program(PROGRAM).args(line.split(' ')))
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.hosts.client_dir().join(name), text).expect("written");
    }

    /// Starts the old machine. `shop` gets two releases, and `blog` is stopped.
    fn start_old_machine(&mut self) -> Outcome {
        self.hosts.separate_disks()?;
        self.hosts.add_flags(OLD, &["--node-lease", "1m"]);
        self.hosts.start(OLD)?;
        for tag in ["v1", "v2", "v3", "blog"] {
            let files = [("/version", tag, 0o644), ("/www/cgi-bin/page", PAGE, 0o755)];
            let command =
                ["httpd", "-f", "-p", "8080", "-h", "/www"].map(|word| format!("--config.cmd={word}"));
            let mut config = vec!["--config.env=PATH=/bin"];
            config.extend(command.iter().map(String::as_str));
            let image = Programs { programs: &["/bin/true"], files: &files, config: &config, data: &[] };
            image.build(&self.hosts.client_dir().join("images"), tag)?;
        }
        self.hosts.wait_ready(OLD)?;

        self.authority.write_leaf(&["shop.example", "blog.example"], &self.hosts.client_dir())?;
        self.cli("certs upload --cert cert.pem --key key.pem").success();
        self.write("word", "swordfish");
        self.cli("secrets set WORD --file word --app shop").success();

        self.write("blog.toml", BLOG);
        self.cli("apply -f blog.toml --yes").success();
        self.cli("stop --app blog").success();
        self.write("shop.toml", SHOP);
        self.cli("apply -f shop.toml --yes").success();
        self.cli("deploy --app shop --image oci:./images:v2 --yes").success();
        Ok(())
    }

    /// Whether both hosts report that their link is up.
    fn is_linked(&self) -> bool {
        let links = self.cli("nodes links --json").success().expect_json();
        let is_up = |link: &&Value| link["round_trip_us"].is_u64() && link["error"].is_null();
        links.as_array().expect("a list").iter().filter(is_up).count() == 2
    }

    /// All events of the log, without the names of their actors: a removed node has none.
    fn events(&self) -> Vec<Value> {
        let mut events = Vec::new();
        for line in self.cli("events --after 0 --limit 1000 --json").success().stdout.lines() {
            let mut event: Value = serde_json::from_str(line).expect("JSON");
            event["actor_name"] = Value::Null;
            events.push(event);
        }
        events
    }

    /// Gets the page of an app from the edge of a host, over HTTPS.
    fn get(&self, edge: usize, app: &str) -> Outcome<PlainResponse> {
        let tls = Target::tls(443, &format!("{app}.example"), self.authority.der())?.tls;
        self.hosts.get(&Target { tls, ..self.hosts.target(edge, 443) }, "/cgi-bin/page")
    }

    /// The text of an app's page on the new machine.
    fn page(&self, app: &str) -> Outcome<String> {
        Ok(String::from_utf8_lossy(&self.get(NEW, app)?.body).into_owned())
    }
}

#[test]
fn guide_replaces_the_only_server() -> Outcome {
    let dir = large_tempdir();
    let mut fixture = Fixture { hosts: Hosts::new(&program(), dir.path(), 2)?, authority: Authority::new()? };
    fixture.start_old_machine()?;
    let certificate = fixture.get(OLD, "shop")?.certificate.expect("a certificate");
    let old_events = fixture.events();

    let mut guide = Page::read_guide("replace-a-server");
    let printed = guide.run("token", &fixture, PLACEHOLDERS).remove(0).stdout;
    let (_command, token) = printed.trim().rsplit_once(" --token ").expect("a command with a token");
    fixture.cli("cluster remove h0 --explain").stderr_has(&["no standby", "holdfast nodes join-token"]);
    fixture.hosts.use_join_token(NEW, token.trim_matches('\''));
    fixture.hosts.start(NEW)?;
    fixture.hosts.wait_ready(NEW)?;
    fixture.hosts.wait("the link", || fixture.is_linked().then_some(()))?;
    guide.run("check", &fixture, PLACEHOLDERS)[0].stdout_has(&["standby"]);

    // DNS may change before the apps move, because the new edge reaches them on the old machine.
    assert_eq!(fixture.page("shop")?, "v2 swordfish");
    let new_address = fixture.hosts.host(NEW).address().to_string();
    guide.run("dns", &fixture, PLACEHOLDERS)[0].stdout_has(&["shop.example", &new_address]);

    fixture.cli("cluster remove h0 --explain").stdout_has(&[
        "The node h0 stays",
        "first owner's token",
        "audit journal",
        &new_address,
    ]);
    let write = ["exec", "web", "--app", "shop", "--", "sh", "-c", "echo milk > /data/today"];
    run(fixture.program(PROGRAM).args(write)).success();
    guide.run("move", &fixture, PLACEHOLDERS);
    guide.run("disable", &fixture, PLACEHOLDERS);
    guide.run("keep", &fixture, PLACEHOLDERS);
    fixture
        .hosts
        .wait("the old edge to stop", || fixture.cli("nodes remove h0 --explain").executed().ok())?;
    guide.run("remove", &fixture, PLACEHOLDERS)[1].stdout_has(&["is no longer a member"]);
    let status = guide.run("over", &fixture, PLACEHOLDERS).remove(0);
    status.stdout_has(&["h1 leads"]).stderr_has(&["has left the cluster"]);
    fixture.hosts.kill(OLD)?;

    // Everything is there, and the laptop no longer asks for the old machine.
    assert_eq!(fixture.get(NEW, "shop")?.certificate, Some(certificate));
    assert_eq!(fixture.page("shop")?, "v2 swordfish milk");
    assert_eq!(fixture.events()[..old_events.len()], old_events);
    assert_eq!(fixture.cli("whoami").success().stderr, "");
    fixture.cli("contexts").stdout_has(&[&new_address]);

    // The new host has never run these images, so it pulls them from the new server.
    fixture.cli("start --app blog").success();
    assert_eq!(fixture.page("blog")?, "blog");
    fixture.cli("rollback --app shop --yes").success();
    assert_eq!(fixture.page("shop")?, "v1 swordfish milk");
    fixture.cli("deploy --app shop --image oci:./images:v3 --yes").success();
    assert_eq!(fixture.page("shop")?, "v3 swordfish milk");
    Ok(())
}
