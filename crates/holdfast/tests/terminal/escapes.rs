//! Untrusted text from app logs, agents and developers cannot inject terminal escape sequences.

use crate::loopback::{LoopbackCluster, fake_agent::FakeAgent, shop};
use crate::terminal::Terminal;
use holdfast_os::Clock as _;
use holdfast_testkit::cluster::wait_some;
use holdfast_types::plan::{Change, Reason, Transition};

/// Log chunks, split mid-sequence: colours, an OSC 52 clipboard write, a carriage return, a single-byte CSI,
/// and a right-to-left override.
const LOG: &[&[u8]] = &[
    b"\x1b[3",
    b"2mgreen\x1b[0m\n\x1b]52;c;aG",
    b"k=\x07evil\rgood\r",
    b"\nraw \x9b2J \xc2",
    b"\x9b1A \xe2\x80",
    "\u{ae}".as_bytes(),
    b"\xaelive\n\x1b[31mred",
];
/// Text with escape sequences, as a malicious user might submit it.
const UNTRUSTED: &str = "ok\u{1b}]0;title\u{7}\u{1b}[1A\u{9b}2K\r\u{202e}\u{7f}done";

/// Whether the text has no right-to-left override and no control characters except tabs and line ends.
fn is_inert(text: &str) -> bool {
    let text = text.replace("\r\n", "\n");
    !text.contains(|letter: char| letter.is_control() && !"\n\t".contains(letter) || letter == '\u{202e}')
}

#[test]
fn logs_are_raw_when_piped_and_coloured_on_terminal() {
    let cluster = LoopbackCluster::of(1);
    FakeAgent::start(&cluster, "somewhere").serve_logs(&cluster, LOG);
    shop::apply(&cluster);
    let instance = shop::instance(&cluster).to_string();
    let logs = ["logs", &instance, "--no-lifecycle"];
    let output = wait_some("the agent to answer", || {
        cluster.command(0, &logs).output().ok().filter(|output| output.status.success())
    });
    assert_eq!(output.stdout, LOG.concat(), "a program gets every byte");

    let (code, shown) = Terminal::of(cluster.command(0, &logs)).ended();
    assert_eq!(code, 0, "{shown}");
    for line in [
        "\u{1b}[32mgreen\u{1b}[0m\r\n",
        "\\u{1b}]52;c;aGk=\\u{7}evil\\rgood\r\n",
        "raw \\x9b2J \\u{9b}1A ",
        "\u{1b}[31mred\u{1b}[0m",
    ] {
        assert!(shown.contains(line), "{line:?}: {shown:?}");
    }
    let rest =
        ["32", "31", "0"].iter().fold(shown, |text, colour| text.replace(&format!("\u{1b}[{colour}m"), ""));
    assert!(is_inert(&rest), "{rest:?}");

    let (_, shown) = Terminal::of(cluster.command(0, &[&logs[..], &["--json"]].concat())).ended();
    assert!(is_inert(&shown), "{shown:?}");
    let lines = shown.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"));
    let lines: Vec<String> = lines.map(|line| line["line"].as_str().expect("a line").to_owned()).collect();
    assert_eq!(lines[1], "\u{1b}]52;c;aGk=\u{7}evil\rgood", "the JSON escapes decode to the same text");
}

#[test]
fn untrusted_text_is_escaped_on_terminal() {
    let cluster = LoopbackCluster::of(1);
    let agent = FakeAgent::start(&cluster, "somewhere");
    shop::apply(&cluster);
    let change = Change::Waiting { reason: Reason::ImageUnavailable, detail: UNTRUSTED.to_owned() };
    let transition = Transition {
        instance: shop::instance(&cluster),
        sequence: 1,
        at: holdfast_os::SystemClock.now(),
        change,
    };
    cluster.block(agent.client.report(vec![transition])).expect("taken");
    let value = format!("motd={UNTRUSTED}");
    cluster.run(0, &["config", "namespaces", "create", "shop", "--direct", "yes"]);
    cluster.run(0, &["config", "set", "shop", &value, "--description", UNTRUSTED, "--note", "a\u{9b}note"]);
    // Piped output is not escaped.
    let get = ["config", "get", "shop", "motd"];
    assert_eq!(cluster.command(0, &get).output().expect("it runs").stdout, UNTRUSTED.as_bytes());
    let at_terminal = |line: &[&str]| {
        let mut command = cluster.command(0, line);
        command.env("HOLDFAST_APP", "shop").env("NO_COLOR", "1");
        let (_, shown) = Terminal::of(command).ended();
        assert!(is_inert(&shown), "{line:?}: {shown:?}");
        shown
    };
    for line in [
        &["config", "get", "shop", "motd"][..],
        &["config", "list", "shop"],
        &["config", "history", "shop"],
        &["status"],
        &["explain"],
        &["ps"],
        &["events"],
    ] {
        let text = at_terminal(line);
        assert!(text.contains("\\u{9b}"), "{line:?}: {text:?}");
        let json = at_terminal(&[line, &["--json"]].concat());
        assert!(json.contains("\\u009b"), "{line:?}: {json:?}");
        json.lines().for_each(|line| drop(serde_json::from_str::<serde_json::Value>(line).expect("JSON")));
    }
    for line in [
        &["config", "export", "shop", "-"][..],
        &["config", "export", "shop", "-", "--format", "yaml"],
        &["config", "export", "shop", "-", "--format", "dotenv"],
        &["config", "get", "shop", "none", "--default", UNTRUSTED],
        &["apply", "--plan", "-f", UNTRUSTED],
    ] {
        let text = at_terminal(line);
        assert!(text.contains("done"), "{line:?}: {text:?}");
    }
}
