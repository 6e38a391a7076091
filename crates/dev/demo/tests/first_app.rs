//! `make up`, from its start to Ctrl-C.

use holdfast_testkit::{Cli, Process, Running, clean_command, get_from_host, kill, program, wait_for};
use std::{fs, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(120);

#[test]
fn up_serves_the_example_and_cleans_up_at_ctrl_c() {
    let temporary = tempfile::tempdir().expect("a directory");
    let dir = temporary.path().join("up");
    let mut command = clean_command(env!("CARGO_BIN_EXE_demo-run"));
    command.arg("--up").env("DEMO_DIR", &dir);
    let mut up = Process::start(temporary.path(), "up", &mut command).expect("it starts");
    let log = up.log().to_owned();
    let greeting = || fs::read_to_string(&log).ok().filter(|output| output.contains("Ctrl-C"));
    let output = up.wait_until("its greeting", TIMEOUT, greeting).expect("it comes up");
    let field = |name: &str| {
        let label = format!("  {name}  ");
        output.lines().find_map(|line| line.strip_prefix(&label)).expect(name).trim()
    };

    let (host, port) = field("app").trim_start_matches("http://").split_once(':').expect("a port");
    let page = get_from_host(port.parse().expect("a number"), host, "/", TIMEOUT).expect("an answer");
    assert_eq!(page.body, include_bytes!("../../../../examples/hello/index.html"));
    let mut login = clean_command(program());
    login.env("HOLDFAST_CONFIG", temporary.path().join("context.toml"));
    login.env("HOLDFAST_SERVER", field("console")).args(["login", field("user")]);
    Cli::run(&mut login, &format!("{}\n", field("password"))).expect("it starts").success();
    let instance = Running::find(&dir.join("agent")).pop().expect("an instance").main();

    kill(up.pid(), libc::SIGINT);
    let status = wait_for("its exit", TIMEOUT, || up.ended()).expect("it ends");
    assert!(status.success(), "{}", up.log_tail());
    assert!(!instance.runs() && !dir.exists(), "{}", up.log_tail());
}
