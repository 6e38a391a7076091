//! All that the daily commands print for `examples/hello` and for an app with a volume, on a terminal and in a pipe.

use crate::{
    support::{PROGRAM, copy_dir, find_word, new_platform, temp_dir, wait_until},
    terminal::Terminal,
};
use holdfast_golden::{assert_transcript, assert_wording, screen};
use holdfast_testkit::{Builder, Platform, Registry};
use std::{
    fs,
    io::Read as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/hello");
const NOTES_DOCKERFILE: &str = r#"FROM busybox:stable
EXPOSE 8080
USER 65534
CMD ["sh", "-c", "echo Listening for notes; exec httpd -f -p 8080"]
"#;
const NOTES_MANIFEST: &str = r#"app = "notes"
image.build = "."
deploy.stable = "200ms"

[processes.web]
ports = [8080]

[[volumes]]
name = "data"
process = "web"
path = "/data"
size = "64Mi"

[[routes]]
process = "web"
"#;
/// Lines that appear only if the machine is slow.
const OF_SLOW_RUNS: [&str; 2] = ["  still deploying after ", "  not ready yet: "];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Output {
    Terminal,
    Pipe,
}

struct Fixture {
    platform: Platform,
    builder: Builder,
    project: PathBuf,
    output: Output,
    transcript: String,
}

impl Fixture {
    fn command(&self, line: &str) -> Command {
        let mut command = self.platform.program(PROGRAM);
        command.current_dir(&self.project).args(line.split(' ')).envs(self.builder.env());
        command.env("XDG_CACHE_HOME", self.project.with_file_name("cache")).env("TERM", "xterm");
        // Each of these adds a note or changes a hint.
        for name in ["SSH_CONNECTION", "HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "ALL_PROXY", "NO_PROXY"] {
            command.env_remove(name).env_remove(name.to_ascii_lowercase());
        }
        command
    }

    /// Runs a command, adds it to the transcript, and returns what stays on the screen.
    fn run(&mut self, line: &str, exit: i32) -> String {
        let ended = match self.output {
            Output::Terminal => Terminal::of(self.command(line)).ended(),
            Output::Pipe => in_pipe(self.command(line)),
        };
        self.record(line, exit, ended)
    }

    /// The same for a command that asks before it deploys.
    fn confirm(&mut self, line: &str, exit: i32) -> String {
        if self.output == Output::Pipe {
            return self.run(&format!("{line} --yes"), exit);
        }
        let mut terminal = Terminal::of(self.command(line));
        terminal.shows("[y/N] ");
        terminal.types("y\n");
        self.record(line, exit, terminal.ended())
    }

    fn record(&mut self, line: &str, exit: i32, (code, output): (i32, String)) -> String {
        let shown = screen(&output);
        assert_eq!(code, exit, "holdfast {line}\n{shown}");
        let is_usual = |line: &&str| !OF_SLOW_RUNS.iter().any(|start| line.starts_with(start));
        let shown: String = shown.split_inclusive('\n').filter(is_usual).collect();
        self.transcript.push_str(&format!("$ holdfast {line}\n{shown}\n"));
        shown
    }

    fn append(&self, name: &str, line: &str) {
        let path = self.project.join(name);
        let text = fs::read_to_string(&path).expect("a file of the example");
        fs::write(path, format!("{text}{line}\n")).expect("written");
    }

    /// The builder's own words depend on its version, so the transcript has only their place.
    fn fail_to_build(&mut self) {
        self.append("Dockerfile", "RUN echo $((6 * 7)) tests failed; exit 1");
        let shown = self.run("apply --yes", 1);
        let (of_builder, _) = shown.rsplit_once("error: hello ").expect("the failure");
        assert!(of_builder.contains("STEP 1/") && of_builder.contains("42 tests failed"), "{shown}");
        self.transcript = self.transcript.replace(of_builder, "[the whole output of the builder]\n");
    }
}

/// Runs a command with both outputs in one pipe. Returns the exit code and the output.
fn in_pipe(mut command: Command) -> (i32, String) {
    let (mut reader, writer) = std::io::pipe().expect("a pipe");
    command.stdin(Stdio::null()).stdout(writer.try_clone().expect("a descriptor")).stderr(writer);
    let mut child = command.spawn().expect("the program runs");
    drop(command);
    let mut output = String::new();
    let read = reader.read_to_string(&mut output);
    let status = child.wait().expect("it ends");
    read.expect("text");
    (status.code().unwrap_or(-1), output)
}

/// The first id or digest of more than 12 characters.
fn long_id(text: &str) -> Option<&str> {
    let mut words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.find(|word| word.len() > 12 && word.contains(|letter: char| letter.is_ascii_digit()))
}

/// Runs the daily commands. Returns the output of the first deploy, and of the deploy of a changed line.
fn run_daily_commands(output: Output, snapshot: &str) -> [String; 2] {
    let dir = temp_dir();
    let registry = Registry::start(dir.path()).expect("a mirror");
    registry.add_stand_in("busybox:stable").expect("the base image");
    let builder = Builder::new(dir.path()).expect("a builder");
    builder.use_mirror(&registry).expect("written");
    let mut platform = new_platform(dir.path());
    platform.start().expect("it starts");
    let project = dir.path().join("hello");
    copy_dir(Path::new(EXAMPLE), &project);
    let mut fixture = Fixture { platform, builder, project, output, transcript: String::new() };

    let first = fixture.confirm("apply", 0);
    fixture.append("index.html", "<p>Hello again</p>");
    let changed = fixture.confirm("apply", 0);
    assert!(first.contains("note: Dockerfile") && !changed.contains("note: "), "{first}{changed}");
    fixture.run("apply", 0);

    fixture.append("Dockerfile", r#"CMD ["sh", "-c", "echo Cannot find module $0; exit 1", "express"]"#);
    let failed = fixture.confirm("apply", 1);
    assert_eq!(failed.matches("Cannot find module express").count(), 1, "{failed}");
    fixture.confirm("rollback", 0);
    fixture.fail_to_build();

    fs::write(fixture.project.join("key.txt"), "only-for-this-test").expect("written");
    for line in [
        "restart",
        "vars set LOG_LEVEL=debug",
        "secrets set API_KEY --file key.txt",
        "scale web=2",
        "stop",
        "start",
    ] {
        fixture.run(line, 0);
    }
    assert_eq!(long_id(&fixture.transcript), None, "{}", fixture.transcript);
    assert_transcript!(snapshot, fixture.transcript);
    list_and_delete(&mut fixture);
    [first, changed]
}

/// Deploys an app with a volume beside the example, lists all that it has, and deletes it.
fn list_and_delete(fixture: &mut Fixture) {
    deploy_notes(fixture);
    fixture.transcript.clear();

    // Which lifecycle lines there are depends on how fast the volume is handed over.
    let lists = ["apps", "ps", "releases", "logs --no-lifecycle", "volumes", "secrets", "vars"]
        .map(|line| fixture.run(line, 0));
    if fixture.output == Output::Pipe {
        fixture.run("apps delete notes", 5);
        assert_transcript!("lists_and_delete_in_a_pipe", fixture.transcript);
        return replace_key_and_go_back(fixture);
    }
    let (_, audit) = Terminal::of(fixture.command("audit")).ended();
    assert!(audit.starts_with("TIME") && !audit.contains("No entries"), "{audit}");
    for line in lists.iter().chain([&audit]).flat_map(|list| list.lines()) {
        assert!(line.chars().count() <= 100, "{line}");
    }
    assert_eq!(long_id(&lists[1]), None, "{}", lists[1]);
    let instance = find_word(&lists[1], "ins_");
    fixture.run(&format!("logs {instance} --no-lifecycle"), 0);
    assert!(fixture.run(&format!("exec --instance {instance} -- echo inside"), 0).contains("inside"));
    assert_colour_follows_no_color(fixture);
    let mut terminal = Terminal::of(fixture.command("rollback 1 --app hello"));
    terminal.shows("[y/N] ");
    terminal.types("n\n");
    assert_eq!(terminal.ended().0, 5);

    let mut terminal = Terminal::of(fixture.command("apps delete notes"));
    for (question, answer) in
        [("audit log: ", "not used\n"), ("data\": ", "lose data\n"), ("notes\": ", "notes\n")]
    {
        terminal.shows(question);
        terminal.types(answer);
    }
    fixture.record("apps delete notes", 0, terminal.ended());
    assert_transcript!("lists_and_delete_on_a_terminal", fixture.transcript);
}

/// The plan warns that a new key stops a process with a volume, and the rollback names the key.
fn replace_key_and_go_back(fixture: &mut Fixture) {
    let line =
        |text: &str, start: &str| text.lines().find(|it| it.starts_with(start)).expect(text).to_owned();
    let mut apply = fixture.command("apply --yes --secret API_KEY");
    apply.env("API_KEY", "another key");
    assert_wording!("new key for a process with a volume", line(&in_pipe(apply).1, "warning: web "));
    assert_wording!("rollback of a key", line(&fixture.run("secrets rollback", 0), "Version "));
}

fn deploy_notes(fixture: &mut Fixture) {
    fixture.project = fixture.project.with_file_name("notes");
    fs::create_dir(&fixture.project).expect("a folder");
    for (name, text) in
        [("Dockerfile", NOTES_DOCKERFILE), ("holdfast.toml", NOTES_MANIFEST), ("key.txt", "a key")]
    {
        fs::write(fixture.project.join(name), text).expect("written");
    }
    for line in ["apply --yes", "vars set LOG_LEVEL=debug", "secrets set API_KEY --file key.txt"] {
        fixture.run(line, 0);
    }
    wait_until("one instance, its output, and the use of its volume", || {
        let read = |line: &str| in_pipe(fixture.command(line)).1;
        read("ps").matches("ins_").count() == 1
            && read("logs --stdout") == "Listening for notes\n"
            && read("volumes").contains("USED")
    });
}

fn assert_colour_follows_no_color(fixture: &Fixture) {
    let has_colour = |no_color: &str| {
        let mut command = fixture.command("ps");
        command.env("NO_COLOR", no_color);
        Terminal::of(command).ended().1.contains('\x1b')
    };
    assert!(has_colour("") && !has_colour("1"));
}

#[test]
fn daily_commands_are_short_on_a_terminal() {
    let [first, changed] = run_daily_commands(Output::Terminal, "daily_commands_on_a_terminal");
    assert!(first.lines().count() <= 12, "{first}");
    assert!(changed.lines().count() <= 8, "{changed}");
}

#[test]
fn daily_commands_list_build_steps_in_a_pipe() {
    let [first, _] = run_daily_commands(Output::Pipe, "daily_commands_in_a_pipe");
    assert!(first.contains("  STEP 2/5: COPY"), "{first}");
}
