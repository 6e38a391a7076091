//! What people type every day: writing, reading, looking where something comes from, going back.

use crate::config::config_server::{ConfigServer, OWNER};
use holdfast_testkit::Process;
use std::time::Duration;

fn server() -> ConfigServer {
    let server = ConfigServer::new();
    server.owner("config namespaces create shop --direct yes").done();
    server.owner("config namespaces create shop/prod").done();
    server
}

#[test]
fn value_round_trips_and_keeps_its_type() {
    let server = server();
    let set = "config set shop/prod db/pool=20 log/level=debug release=1.10 debug=false --note first";
    let written = server.owner(set).done();
    assert!(written.out.contains("config release 1"), "{}", written.out);
    let id = written.out.split_whitespace().nth(2).expect("executed request ID");
    server.owner(&format!("{set} --request-id {id}")).done();
    let get = |key: &str| server.owner(&format!("config get shop/prod {key}")).done().out;
    assert_eq!(get("db/pool"), "20", "the value alone, without a line break");
    assert_eq!((get("release"), get("debug")), ("1.10".into(), "false".into()));
    let row = server.owner("config get shop/prod release --json").json();
    assert_eq!((row["kind"].as_str(), row["version"].as_u64()), (Some("string"), Some(1)));

    // What was a string stays one, whatever it looks like now.
    server.owner("config set shop/prod release 2").done();
    assert_eq!(server.owner("config get shop/prod release --json").json()["kind"], "string");
    let wrong = server.owner("config set shop/prod db/pool=many").refused(2);
    assert!(wrong.contains("db/pool: it is not a number") && wrong.contains("--type"), "{wrong}");
    server.owner("config set shop/prod db/pool=many --type string").done();
    server.owner("config set shop/prod api/version=1.9").done();
    let shorter = server.owner("config set shop/prod api/version=1.10").refused(2);
    assert!(shorter.contains("would become 1.1") && shorter.contains("--type string"), "{shorter}");
    server.owner("config set shop/prod api/version=1.10 --type string").done();
    assert_eq!(get("api/version"), "1.10");

    let bytes = [0, 159, 146, 150, 10];
    let file = server.file("key.der", bytes);
    server.run(OWNER, &["config", "set", "shop/prod", "--from-file", &format!("tls/key={file}")], b"").done();
    assert_eq!(server.owner("config get shop/prod tls/key").done().bytes, bytes);
    server.run(OWNER, &["config", "set", "shop/prod", "--from-file", "motd=-"], b"one\ntwo\n").done();
    assert_eq!(get("motd"), "one\ntwo\n");

    assert_eq!(server.owner("config get shop/prod none --default 5").done().out, "5\n");
    let missing = server.owner("config get shop/prod none").refused(4);
    assert!(missing.contains("next: "), "{missing}");
    server.owner("config get shop/pord none --default 5").refused(4);
    let nowhere = server.owner("config get shop/pord db/pool").refused(4);
    assert!(nowhere.contains("shop/pord") && nowhere.contains("next: holdfast config list\n"), "{nowhere}");
    let version = server.owner("config get shop/prod db/pool --version 99").refused(4);
    assert!(version.contains("in version 99"), "{version}");
    assert!(version.contains("next: holdfast config history shop/prod db/pool"), "{version}");
}

#[test]
fn inherited_value_shows_origin_and_reappears() {
    let server = server();
    server.owner("config set shop db/pool=10 log/level=info").done();
    server.owner("config set shop/prod db/pool=20").done();
    let list = server.owner("config list shop/prod").done().out;
    let rows: Vec<Vec<&str>> = list.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[1], ["db/pool", "20", "number", "1"]);
    assert_eq!(rows[2], ["log/level", "info", "string", "1", "shop"]);
    assert_eq!(server.owner("config list shop/prod --own --json").json().as_array().map(Vec::len), Some(1));
    assert_eq!(server.owner("config list shop/prod log/ --json").json().as_array().map(Vec::len), Some(1));

    let why = server.owner("config explain shop/prod db/pool").done().out;
    assert!(why.contains("in effect") && why.contains("overridden"), "{why}");
    server.owner("config unset shop/prod db/pool").done();
    assert_eq!(server.owner("config get shop/prod db/pool").done().out, "10");
    server.owner("config unset shop/prod db/pool --hide").done();
    server.owner("config get shop/prod db/pool").refused(4);
}

#[test]
fn finds_value_across_namespaces() {
    let server = server();
    server.owner("config set shop db/pool=10 log/level=info").done();
    server.owner("config set shop/prod db/pool=20").done();
    let found = server.owner("config list --search POOL").done().out;
    let rows: Vec<Vec<&str>> = found.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[0], ["NAMESPACE", "KEY", "VALUE", "TYPE", "VERSION", "DESCRIPTION"]);
    assert_eq!(
        rows[1..],
        [["shop", "db/pool", "10", "number", "1"], ["shop/prod", "db/pool", "20", "number", "1"]]
    );
    assert!(server.owner("config list").done().out.contains("WRITTEN"), "without a search: the namespaces");
    let nowhere = server.owner("config list --release 1").refused(2);
    assert!(nowhere.contains("NAMESPACE"), "a release is one of a namespace: {nowhere}");
}

#[test]
fn checks_expected_version_and_rolls_back_from_history() {
    let server = server();
    server.owner("config set shop/prod a=1 b=1 --if-version a=0").done();
    server.owner("config set shop/prod a=2 --if-version 1 --note more").done();
    let conflict = server.owner("config set shop/prod a=3 b=3 --if-version a=1").refused(5);
    assert!(conflict.contains("version"), "{conflict}");
    assert_eq!(server.owner("config get shop/prod b").done().out, "1", "all of a write, or none");

    let history = server.owner("config history shop/prod").done().out;
    assert!(
        history.lines().nth(1).is_some_and(|line| line.starts_with('2') && line.ends_with("more")),
        "{history}"
    );
    let versions = server.owner("config history shop/prod a --json").json();
    assert_eq!(versions.as_array().map(Vec::len), Some(2));
    assert_eq!(server.owner("config get shop/prod a --version 1").done().out, "1");
    assert_eq!(server.owner("config diff shop/prod 1 2").done().out, "  ~ a = 1 → 2\n");
    for line in ["config diff shop/prod 1 99", "config rollback shop/prod 99 --yes"] {
        let output = server.owner(line).refused(4);
        assert!(output.contains("next: holdfast config history shop/prod"), "{output}");
    }
    let output = server.owner("config rollback nowhere 1 --yes").refused(4);
    assert!(output.contains("next: holdfast config list"), "{output}");
    let unasked = server.owner("config rollback shop/prod 1").refused(5);
    assert!(unasked.contains("~ a = 2 → 1") && unasked.contains("--yes"), "{unasked}");
    server.owner("config rollback shop/prod 1 --yes").done();
    assert_eq!(server.owner("config get shop/prod a").done().out, "1");

    let conflict = server.owner("config set shop/prod b=2 --only-if a=2").refused(5);
    assert!(conflict.contains("a is version 3, not version 2"), "{conflict}");
    server.owner("config set shop/prod b=2 --only-if a=3 --only-if lock=0").done();
}

#[test]
fn invalid_input_is_rejected_client_side() {
    let server = server();
    for (line, expected) in [
        ("config set shop/prod", "there is nothing to write"),
        ("config set shop/prod a", "has no value"),
        ("config set shop/prod a b=1", "has no value"),
        ("config set shop/prod a//b=1", "\"a//b\" is not a valid configuration key"),
        ("config set shop/prod a=1 a=2", "duplicate key a"),
        ("config set Shop a=1", "namespace"),
        ("config set shop/prod a={ --type json", "a: it is not JSON"),
        ("config set shop/prod --from-file a=/no/such", "cannot be read"),
        ("config namespaces set shop/prod", "there is nothing to change"),
        ("config approve", "no change waits for your approval"),
    ] {
        let output = server.owner(line);
        assert!([2, 4].contains(&output.code) && output.err.contains(expected), "{line}: {output:?}");
        let problem = server.owner(&format!("{line} --json"));
        let problem: serde_json::Value = serde_json::from_str(&problem.err).expect("one problem object");
        assert!(problem["code"].is_string(), "{problem}");
    }
    let large = server.file("large", vec![b'x'; 2 << 20]);
    let output = server.owner(&format!("config set shop/prod --from-file a={large}")).refused(2);
    assert!(output.contains("larger than 1MiB"), "{output}");
    assert!(server.owner("config history shop/prod").done().err.contains("no release yet"));
}

#[test]
fn schema_bind_and_confirmed_namespace_delete() {
    let server = server();
    server.owner("config set shop/prod db/pool=20").done();
    assert!(server.owner("config schema shop/prod").done().err.contains("has no schema"));
    let broken = server.file("broken.json", "{\n  \"type\": }");
    let output = server.owner(&format!("config schema shop/prod --set {broken}")).refused(2);
    assert!(output.contains("broken.json:2:"), "{output}");
    let schema = r#"{"properties":{"db/pool":{"type":"number","maximum":100}}}"#;
    let file = server.file("schema.json", schema);
    server.owner(&format!("config schema shop/prod --set {file}")).done();
    let held = server.owner("config schema shop/prod").done();
    assert!(held.out.contains("\"maximum\": 100"), "{}", held.out);
    let output = server.owner("config set shop/prod db/pool=200").refused(5);
    assert!(output.contains("db/pool"), "{output}");
    // Values that would break it are shown first.
    let strict = server.file("strict.json", schema.replace("100", "5"));
    let explained = server.owner(&format!("config schema shop/prod --set {strict}"));
    assert!(explained.code == 5 && explained.out.contains("db/pool"), "{explained:?}");
    server.owner("config schema shop/prod --inherit").done();

    delete(&server, "shop/prod");
    server.owner("config list shop/prod").refused(4);
}

/// Deletes a namespace, as its explanation says.
fn delete(server: &ConfigServer, namespace: &str) {
    let explained = server.owner(&format!("config namespaces delete {namespace} --reason over"));
    assert!(explained.code == 5 && explained.err.contains("--confirm act_"), "{explained:?}");
    let confirm =
        explained.err.lines().find_map(|line| line.trim().strip_prefix("next: holdfast ")).expect("a way on");
    let words: Vec<&str> = confirm.split(' ').take_while(|word| *word != "--server").collect();
    let token = confirm.split(' ').next_back().expect("the token");
    server.owner(&format!("{} --confirm {token}", words.join(" "))).done();
}

#[test]
fn watcher_immediately_reports_why_stream_ended() {
    let server = ConfigServer::new();
    server.owner("config namespaces create shop --direct yes").done();
    server.owner("config set shop port=80").done();
    server.member("ann", "viewer");
    let watch = |who: &str| {
        let cache = server.path(who).display().to_string();
        let more = ["--client-id", who, "--cache-dir", &cache, "--stale-after", "1s"];
        server.begin_as(who, &format!("watch-{who}"), &[&["config", "watch", "shop"], &more[..]].concat())
    };
    let says = |watch: &mut Process, text: &str| {
        let log = watch.log().to_owned();
        let log_contains = || {
            std::fs::read_to_string(&log).is_ok_and(|log_contains| log_contains.contains(text)).then_some(())
        };
        watch.wait_until(text, Duration::from_secs(30), log_contains).expect("it says so");
    };
    let (mut hers, mut own) = (watch("ann"), watch(OWNER));
    says(&mut hers, "port = 80");
    says(&mut own, "port = 80");
    server.owner("users delete ann").done();
    // Lost read access is detected at the next update.
    server.owner("config set shop port=81").done();
    says(&mut hers, "note: no server serves shop any more (");
    says(&mut hers, "Authentication required");
    says(&mut hers, "note: no server has confirmed shop since ");
    let log_contains = std::fs::read_to_string(hers.log()).expect("what it said");
    let stale = log_contains.lines().find(|line| line.contains("has confirmed shop")).expect("it says so");
    assert!(stale.contains(" (http://"), "and why: {stale}");
    delete(&server, "shop");
    says(&mut own, "note: shop was deleted; continuing with the present values");
}
