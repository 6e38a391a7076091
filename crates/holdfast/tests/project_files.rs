//! Which files describe an app, and how the user chooses them. No server runs, so these tests use `init`.

use crate::{
    support::{CliExt as _, PROGRAM, isolated, run, temp_dir},
    terminal::Terminal,
};
use holdfast_api::Code;
use holdfast_testkit::Cli;
use std::{fs, process::Command};

const DOCKERFILE: (&str, &str) = ("Dockerfile", "FROM node:24\nEXPOSE 3000\nCMD [\"node\", \"server.js\"]\n");
const READY_IMAGE: (&str, &str) = ("compose.yaml", "services:\n  store: { image: 'ghcr.io/acme/store:1' }\n");
const PACKAGE: &str = r#"{"scripts": {"start": "node server.js"}}"#;

/// A project in a folder called `shop`.
struct Fixture(tempfile::TempDir);

impl Fixture {
    fn new(files: &[(&str, &str)]) -> Self {
        let dir = temp_dir();
        for (name, text) in files {
            let path = dir.path().join("shop").join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            fs::write(path, text).expect("written");
        }
        Self(dir)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = isolated(PROGRAM, self.0.path());
        command.current_dir(self.0.path().join("shop")).env("HOLDFAST_SERVER", "http://127.0.0.1:1");
        command.args(line.split(' '));
        command
    }

    fn run(&self, line: &str) -> Cli {
        run(&mut self.command(line))
    }

    fn text(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.0.path().join("shop").join(name)).ok()
    }

    fn manifest(&self) -> String {
        self.text("holdfast.toml").expect("a manifest")
    }
}

#[test]
fn question_without_a_terminal_is_a_refusal_with_a_line_for_each_choice() {
    let fixture = Fixture::new(&[READY_IMAGE, DOCKERFILE]);
    let refused = fixture.run("init");
    refused.has_code(Code::InvalidManifest);
    let flags: Vec<&str> =
        refused.stderr.lines().filter_map(|line| Some(line.split_once(", pass ")?.1)).collect();
    assert_eq!(flags, ["-f Dockerfile", "-f compose.yaml"]);
    assert_eq!(fixture.text("holdfast.toml"), None);

    fixture.run("init -f Dockerfile").success().stdout_has(&["Deploy it with: holdfast apply\n"]);
    assert!(fixture.manifest().contains("[processes.web]"));
}

/// Runs `init` on a terminal, types these keys at its question with two choices, and returns its exit status.
fn answer_init(fixture: &Fixture, keys: &str) -> i32 {
    let mut terminal = Terminal::of(fixture.command("init"));
    terminal.shows("[1-2] ");
    terminal.types(keys);
    terminal.ended().0
}

#[test]
fn question_on_a_terminal_takes_the_number_of_a_choice() {
    let fixture = Fixture::new(&[READY_IMAGE, DOCKERFILE]);
    assert_ne!(answer_init(&fixture, "\n"), 0);
    assert_eq!(fixture.text("holdfast.toml"), None);
    assert_eq!(answer_init(&fixture, "2\n"), 0);
    assert!(fixture.manifest().contains("[processes.store]"));
}

#[test]
fn typed_setting_is_saved_and_used() {
    let fixture = Fixture::new(&[("Dockerfile", "FROM node:24\nCMD [\"npm\", \"run\", \"dev\"]\n")]);
    let mut terminal = Terminal::of(fixture.command("init --print-secrets"));
    terminal.shows("[1-1] ");
    terminal.types("1\n");
    terminal.shows("start_command (as in ");
    terminal.types("node server.js\n");
    assert_eq!(terminal.ends("Saved in holdfast.toml"), 0);
    assert_eq!(fixture.manifest(), "image.build.start_command = \"node server.js\"\n");

    fixture.run("init").success();
    assert!(fixture.manifest().contains(r#"command = ["node", "server.js"]"#));
}

#[test]
fn named_dockerfile_builds_the_current_folder() {
    let fixture = Fixture::new(&[("docker/Dockerfile", DOCKERFILE.1), READY_IMAGE]);
    fixture.run("init -f docker/Dockerfile -f compose.yaml").has_code(Code::InvalidRequest);
    fixture.run("init -f docker/Dockerfile").success();

    let manifest = fixture.manifest();
    assert!(
        manifest.starts_with("app = \"shop\"") && manifest.contains("\"docker/Dockerfile\""),
        "{manifest}"
    );
}

#[test]
fn init_replaces_a_file_of_settings_and_keeps_them() {
    let settings = "app = 'store'\nimage.build.start_command = 'node other.js'\n";
    let fixture = Fixture::new(&[("package.json", PACKAGE), ("holdfast.toml", settings)]);
    fixture.run("init").success();

    let manifest = fixture.manifest();
    for text in ["app = \"store\"", "node other.js", "[processes.web]"] {
        assert!(manifest.contains(text), "{manifest}");
    }
    fixture.run("init").stderr_has(&["holdfast.toml exists"]);
}

#[test]
fn misspelt_setting_is_refused_before_any_request() {
    let settings = "# Ours\nimage.build.start_comand = 'node other.js'\n";
    let fixture = Fixture::new(&[("package.json", PACKAGE), ("holdfast.toml", settings)]);
    let refused = fixture.run("apply --plan");
    refused.has_code(Code::InvalidManifest).stderr_has(&["holdfast.toml:2:", "start_command"]);
}

#[test]
fn apps_in_subfolders_are_offered() {
    let fixture = Fixture::new(&[("frontend/index.html", "<p>Shop"), ("backend/package.json", PACKAGE)]);
    let refused = fixture.run("init");
    refused.has_code(Code::InvalidManifest).stderr_has(&["pass --dir backend", "pass --dir frontend"]);
}

#[test]
fn member_of_a_workspace_is_installed_from_the_root() {
    let root = ("package.json", r#"{"packageManager": "pnpm@10.18.0"}"#);
    let members = ("pnpm-workspace.yaml", "packages: [apps/*]");
    let lock = ("pnpm-lock.yaml", "lockfileVersion: '9.0'");
    let fixture = Fixture::new(&[root, members, lock, (".git/HEAD", ""), ("apps/web/package.json", PACKAGE)]);

    let mut in_member = fixture.command("init --dockerfile");
    let refused = run(in_member.current_dir(fixture.0.path().join("shop/apps/web")));
    refused.has_code(Code::ConfirmationRequired).stderr_has(&["where the workspace has its package.json"]);

    fixture.run("init --dockerfile --dir apps/web").success();
    assert!(fixture.text("apps/web/Dockerfile").expect("written").contains("pnpm install --frozen-lockfile"));
}

#[test]
fn search_for_the_app_of_a_checkout_needs_no_consent() {
    let manage = ("manage.py", "import django\nsetdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')");
    let projects: [&[(&str, &str)]; 4] = [
        &[manage, ("shop/settings.py", ""), ("requirements.txt", "django")],
        &[("app.py", "app = Flask(__name__)"), ("requirements.txt", "flask")],
        &[("go.mod", "module shop"), ("main.go", "package main")],
        &[("package.json", PACKAGE)],
    ];
    for files in projects {
        let fixture = Fixture::new(
            &[files, &[(".git/HEAD", ""), ("lib/deep/a.txt", ""), ("../outside/a.py", "")]].concat(),
        );
        std::os::unix::fs::symlink("../../../outside", fixture.0.path().join("shop/lib/deep/link"))
            .expect("linked");
        fixture.run("init").success();
    }
}

#[test]
fn dir_chooses_a_folder_inside_the_current_directory() {
    let fixture = Fixture::new(&[("apps/web/package.json", PACKAGE), ("../other/package.json", PACKAGE)]);
    std::os::unix::fs::symlink("../../other", fixture.0.path().join("shop/apps/link")).expect("linked");
    fixture.run("init --dir apps/link").has_code(Code::InvalidRequest);
    fixture.run("init -f apps/web/package.json").stderr_has(&["--dir apps/web"]);

    fixture.run("init --dir apps/web").success().stdout_has(&["holdfast apply --dir apps/web\n"]);
    assert!(fixture.text("apps/web/holdfast.toml").expect("a manifest").starts_with("app = \"web\""));

    fixture.run("init --dockerfile --dir apps/web").success().stderr_has(&["recognised"]);
    assert!(fixture.text("apps/web/Dockerfile").is_some());
}

#[test]
fn dir_that_is_a_link_into_git_needs_consent() {
    let fixture = Fixture::new(&[(".git/modules/index.html", "")]);
    std::os::unix::fs::symlink(".git/modules", fixture.0.path().join("shop/site")).expect("linked");
    fixture.run("init --dir site").has_code(Code::ConfirmationRequired);
}

#[test]
fn saved_dockerfile_has_the_build_command_of_the_platform() {
    let render = "services: [{ type: web, name: a, runtime: node, buildCommand: node make.js, startCommand: node a.js }]";
    let fixture = Fixture::new(&[("package.json", PACKAGE), ("a.js", ""), ("render.yaml", render)]);
    fixture.run("init --dockerfile").success();
    assert!(fixture.text("Dockerfile").expect("a Dockerfile").contains("node make.js"));
}
