//! The CLI interrupted at a prompt, or while it waits for a response.

use crate::loopback::{LoopbackCluster, proxy::Proxy};
use crate::terminal::Terminal;
use holdfast_api::RequestVerdict;
use holdfast_os::Failpoint::*;
use holdfast_testkit::cluster::ledger::new_request_id;
use holdfast_testkit::cluster::{wait_output, wait_until};
use holdfast_testkit::kill;
use holdfast_types::RequestId;

/// Starts the removal of a member, and waits for its prompt.
fn remove(cluster: &LoopbackCluster, proxy: &Proxy, id: RequestId) -> Terminal {
    let id = id.to_string();
    let line =
        ["cluster", "remove", "ghost", "--reason", "sold", "--request-id", &id, "--server", &proxy.url];
    let terminal = Terminal::of(cluster.command(0, &line));
    terminal.shows("type the name \"ghost\"");
    terminal
}

#[test]
fn fm_o7_interrupt_at_prompt_changes_nothing() {
    let cluster = LoopbackCluster::of(1);
    cluster.add_offline_member("ghost");
    let proxy = cluster.proxy();
    let before = cluster.events_by_request(0);
    let id = new_request_id();
    // Ctrl-C, Ctrl-D, and an answer other than the name.
    for keys in ["\x03", "\x04", "yes\n"] {
        let mut terminal = remove(&cluster, &proxy, id);
        terminal.types(keys);
        assert_eq!(terminal.ends("nothing was done"), 5, "{keys:?}");
    }
    // SIGTERM from another process.
    let terminal = remove(&cluster, &proxy, id);
    kill(terminal.pid(), libc::SIGTERM);
    assert_eq!(terminal.ends("interrupted; nothing was done"), 5);
    // The terminal hangs up.
    let terminal = remove(&cluster, &proxy, id);
    kill(terminal.pid(), libc::SIGHUP);
    terminal.ends("");
    // The same applies to a y/N prompt.
    for (keys, words) in
        [("\x03", "interrupted; nothing was sent"), ("\x04", "not confirmed; nothing was sent")]
    {
        let mut terminal =
            Terminal::of(cluster.command(0, &["rollback", "--app", "shop", "--server", &proxy.url]));
        terminal.shows("[y/N]");
        terminal.types(keys);
        assert_eq!(terminal.ends(words), 5, "{keys:?}");
    }
    assert_eq!(proxy.writes(), Vec::<String>::new(), "nothing but explanations were asked for");
    assert_eq!(cluster.events_by_request(0), before);
    assert!(cluster.has_member(0, "ghost") && !cluster.state(0, id).is_final);
    // Confirming executes it.
    let mut terminal = remove(&cluster, &proxy, id);
    terminal.types("ghost\n");
    assert_eq!(terminal.ends("is no longer a member"), 0);
    assert_eq!(cluster.verdict(0, id), RequestVerdict::Executed);
}

#[test]
fn fm_o3_interrupt_while_waiting_prints_lookup_hint() {
    let cluster = LoopbackCluster::of(1);
    let line = ["tokens", "create", "ci", "--role", "viewer"];
    for json in [false, true] {
        cluster.arm_to_stop(0, WriteReceived);
        let more: &[&str] = if json { &["--json"] } else { &[] };
        let child = cluster.spawn_cli(0, &[&line[..], more].concat());
        cluster.wait_stopped(0);
        kill(child.id(), libc::SIGINT);
        let output = wait_output(child);
        cluster.signal(0, libc::SIGCONT);
        assert_eq!((output.code, output.stdout.as_str()), (7, ""), "{output:?}");
        let id = if json {
            let problem: serde_json::Value = serde_json::from_str(&output.stderr).expect("one object");
            assert_eq!(problem["outcome"], "unknown", "{problem}");
            problem["request_id"].as_str().expect("an id").to_owned()
        } else {
            let line = output.stderr.lines().find_map(|line| line.strip_prefix("  request: "));
            line.and_then(|line| line.split(' ').next()).expect("the id is printed").to_owned()
        };
        assert!(output.stderr.contains(&format!("holdfast requests show {id}")), "{output:?}");
        let id: RequestId = id.parse().expect("an id");
        wait_until("a verdict", || cluster.state(0, id).is_final);
        assert_eq!(cluster.verdict(0, id), RequestVerdict::Executed);
        assert_eq!(cluster.effects(0, id), ["token.created"]);
    }
}
