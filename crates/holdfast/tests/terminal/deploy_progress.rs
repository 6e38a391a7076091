//! `apply` on a terminal: the lines are made from the sentences of a real server.

use crate::loopback::{LoopbackCluster, fake_agent::FakeAgent, shop};
use crate::terminal::Terminal;

const STACK: &str = r#"
[processes.db]
[processes.web]
depends_on = ["db"]
[tasks.migrate]
command = ["migrate"]
when = "deploy"
depends_on = ["db"]
"#;

#[test]
fn apply_shows_processes_live_and_ids_when_needed() {
    let cluster = LoopbackCluster::of(1);
    let _agent = FakeAgent::start(&cluster, "somewhere");
    let manifest = format!("app = \"shop\"\n[image]\nref = \"{}\"\n{STACK}", shop::image(&cluster));
    std::fs::write(cluster.dir().join("holdfast.toml"), manifest).expect("written");
    let interrupted = |line: &[&str], expected: &[&str]| {
        let mut command = cluster.command(0, line);
        command.env("TERM", "xterm");
        let mut terminal = Terminal::of(command);
        expected.iter().for_each(|words| terminal.shows(words));
        terminal.types("\x03");
        terminal.ended().1
    };
    let lines = ["migrate  waiting for db", "db       starting", "web      waiting for migrate", "\x1b[3A"];
    let shown = interrupted(&["apply", "--yes"], &lines);
    let (live, message) = shown.split_once("Stopped waiting. ").expect("Ctrl-C is reported");
    assert!(["request ", "dep_", "ins_", "event "].iter().all(|id| !live.contains(id)), "{live:?}");
    assert!(message.contains("holdfast status"), "{message}");
    interrupted(&["apply", "--verbose"], &["following deploy dep_", "decided at "]);
}
