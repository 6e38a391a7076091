//! Refusals of `holdfast apply --yes`, each followed by its own advice. One server runs, and no agent.

use crate::support::{CliExt as _, PROGRAM, new_platform, temp_dir};
use holdfast_api::Code;
use holdfast_testkit::{Cli, Platform};
use std::process::Command;

struct Fixture {
    platform: Platform,
    _dir: tempfile::TempDir,
}

impl Fixture {
    fn start() -> Self {
        let dir = temp_dir();
        let mut platform = new_platform(dir.path());
        platform.start_server().expect("a server");

        for arguments in [["init", "--layout", "image"], ["new", "--image", "image:v1"]] {
            let mut umoci = Command::new("umoci");
            holdfast_testkit::image::run(umoci.current_dir(platform.dir()).args(arguments))
                .expect("an image");
        }
        Self { platform, _dir: dir }
    }

    /// The command that applies `shop`. `rest` continues the table of its process.
    fn apply(&self, rest: &str, flags: &[&str]) -> Command {
        let dir = self.platform.dir();
        let image = dir.join("image:v1");
        let text = format!(
            "app = 'shop'\nimage = 'oci:{}'\n[processes.web]\ncommand = ['/web']\nports = [80]\n{rest}",
            image.display()
        );
        std::fs::write(dir.join("holdfast.toml"), text).expect("written");

        let mut command = self.platform.program(PROGRAM);
        command.args(["apply", "--yes", "--no-wait"]).args(flags);
        command
    }
}

fn run(command: &mut Command) -> Cli {
    Cli::run(command, "").expect("holdfast starts")
}

/// The flags that a refusal tells the user to add.
fn advised_flags(refused: &Cli) -> Vec<&str> {
    let (_, advice) = refused.stderr.split_once("the same command with ").expect(&refused.stderr);
    let flags = advice.split([';', '\n']).next().expect("a first part");
    flags.split_whitespace().collect()
}

#[test]
fn advice_for_the_missing_secrets_of_a_preview_creates_it() {
    let fixture = Fixture::start();
    let secrets = "env = { ONE = '${secrets.API_KEY}', TWO = '${secrets.MAIL_KEY}' }";
    let mut apply = fixture.apply(secrets, &["--env", "pr-1", "--expires", "1d"]);

    let refused = run(&mut apply);
    assert!(!refused.stderr.contains("secrets set"), "{}", refused.stderr);
    run(apply.args(advised_flags(&refused)).envs([("API_KEY", "one"), ("MAIL_KEY", "two")])).success();

    let status = fixture.platform.json(&["status", "--app", "shop", "--env", "pr-1"]);
    assert!(status["expires"].is_number(), "{status}");
}

#[test]
fn closed_route_opens_by_the_advice_or_after_the_file_has_caught_up() {
    const OPEN: &str = "[[routes]]\nhost = 'shop.test'\nprocess = 'web'\n";
    let closed = format!("{OPEN}allow_from = ['192.0.2.0/24']\n");
    let fixture = Fixture::start();
    let colleague = fixture.platform.create_token("colleague", "operator", &[]);
    let close = || run(fixture.apply(&closed, &[]).env("HOLDFAST_TOKEN", &colleague)).success();
    run(&mut fixture.apply(OPEN, &[])).success();

    close();
    let refused = run(&mut fixture.apply(OPEN, &[]));
    refused.has_code(Code::ConfirmationRequired).stderr_has(&["this undoes what colleague changed"]);
    run(&mut fixture.apply(OPEN, &advised_flags(&refused))).success();

    close();
    run(&mut fixture.apply(&closed, &[])).success().stdout_has(&["no changes"]);
    run(&mut fixture.apply(OPEN, &[])).success();
}
