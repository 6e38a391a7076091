//! Everyday commands: set, get, explain and rollback.

use crate::config::config_server::{ConfigServer, OWNER};
use crate::support::{CliExt, next_step};
use holdfast_golden::assert_wording;
use holdfast_testkit::{Process, cluster::TIMEOUT};

fn server() -> ConfigServer {
    let server = ConfigServer::with_namespaces(&["shop"]);
    server.owner("config namespaces create shop/prod").success();
    server
}

fn table(text: &str) -> Vec<Vec<&str>> {
    text.lines().map(|line| line.split_whitespace().collect()).collect()
}

#[test]
fn value_round_trips_and_keeps_its_type() {
    let server = server();
    let set = "config set shop/prod db/pool=20 log/level=debug release=1.10 debug=false --note first";
    let written = server.owner(&format!("{set} --verbose")).success();
    written.stdout_has(&["config release 1"]);
    let id = written.stdout.split_whitespace().nth(2).expect("executed request ID");
    server.owner(&format!("{set} --request-id {id}")).success();
    let get = |key: &str| server.stdout(&format!("config get shop/prod {key}"));
    assert_eq!(get("db/pool"), "20", "the value alone, without a line break");
    assert_eq!((get("release"), get("debug")), ("1.10".into(), "false".into()));
    let row = server.json("config get shop/prod release --json");
    assert_eq!((row["kind"].as_str(), row["version"].as_u64()), (Some("string"), Some(1)));

    // A string key keeps its type even if the new value looks like a number.
    server.owner("config set shop/prod release 2").success();
    assert_eq!(server.json("config get shop/prod release --json")["kind"], "string");
    let refused = server.owner("config set shop/prod db/pool=many").fails(2, &["db/pool", "--type"]);
    assert_wording!("text for a number", refused.error());
    server.owner("config set shop/prod db/pool=many --type string").success();
    server.owner("config set shop/prod api/version=1.9").success();
    let refused = server.owner("config set shop/prod api/version=1.10").fails(2, &[" 1.1", "--type string"]);
    assert_wording!("number that would be respelled", refused.error());
    server.owner("config set shop/prod api/version=1.10 --type string").success();
    assert_eq!(get("api/version"), "1.10");

    let bytes = [0, 159, 146, 150, 10];
    let file = server.file("key.der", bytes);
    server.owner(&format!("config set shop/prod --from-file tls/key={file}")).success();
    assert_eq!(server.bytes("config get shop/prod tls/key"), bytes);
    server.run(OWNER, &["config", "set", "shop/prod", "--from-file", "motd=-"], "one\ntwo\n").success();
    assert_eq!(get("motd"), "one\ntwo\n");

    assert_eq!(server.stdout("config get shop/prod none --default 5"), "5\n");
    server.owner("config get shop/prod none").fails(4, &["next: "]);
    server.owner("config get shop/pord none --default 5").exits(4);
    server.owner("config get shop/pord db/pool").fails(4, &["shop/pord", "next: holdfast config list\n"]);
    let version = server.owner("config get shop/prod db/pool --version 99");
    let version = version.fails(4, &["99", "next: holdfast config history shop/prod db/pool"]);
    assert_wording!("unknown version", version.error());
}

#[test]
fn inherited_value_shows_origin_and_reappears() {
    let server = server();
    server.owner("config set shop db/pool=10 log/level=info").success();
    server.owner("config set shop/prod db/pool=20").success();
    let list = server.stdout("config list shop/prod");
    let rows = table(&list);
    assert_eq!(rows[1], ["db/pool", "20", "number", "1"]);
    assert_eq!(rows[2], ["log/level", "info", "string", "1", "shop"]);
    assert_eq!(server.json("config list shop/prod --own --json").as_array().map(Vec::len), Some(1));
    assert_eq!(server.json("config list shop/prod log/ --json").as_array().map(Vec::len), Some(1));

    server.owner("config explain shop/prod db/pool").success().stdout_has(&["in effect", "overridden"]);
    server.owner("config unset shop/prod db/pool").success();
    assert_eq!(server.stdout("config get shop/prod db/pool"), "10");
    server.owner("config unset shop/prod db/pool --hide").success();
    server.owner("config get shop/prod db/pool").exits(4);
}

#[test]
fn wide_list_shortens_no_value() {
    let server = server();
    let value = "x".repeat(200);
    server.owner(&format!("config set shop banner={value}")).success();

    assert!(!server.stdout("config list shop").contains(&value));
    assert!(server.stdout("config list shop --wide").contains(&value));
}

#[test]
fn finds_value_across_namespaces() {
    let server = server();
    server.owner("config set shop db/pool=10 log/level=info").success();
    server.owner("config set shop/prod db/pool=20").success();
    let found = server.stdout("config list --search POOL");
    let rows = table(&found);
    assert_eq!(rows[0], ["NAMESPACE", "KEY", "VALUE", "TYPE", "VERSION", "DESCRIPTION"]);
    assert_eq!(
        rows[1..],
        [["shop", "db/pool", "10", "number", "1"], ["shop/prod", "db/pool", "20", "number", "1"]]
    );
    assert!(server.stdout("config list").contains("WRITTEN"), "without a search: the namespaces");
    let nowhere = server.owner("config list --release 1").exits(2).stderr;
    assert!(nowhere.contains("NAMESPACE"), "--release needs a namespace: {nowhere}");
}

#[test]
fn checks_expected_version_and_rolls_back_from_history() {
    let server = server();
    server.owner("config set shop/prod a=1 b=1 --if-version a=0").success();
    server.owner("config set shop/prod a=2 --if-version 1 --note more").success();
    server.owner("config set shop/prod a=3 b=3 --if-version a=1").fails(5, &["version"]);
    assert_eq!(server.stdout("config get shop/prod b"), "1", "writes are atomic");

    let history = server.stdout("config history shop/prod");
    assert!(
        history.lines().nth(1).is_some_and(|line| line.starts_with('2') && line.ends_with("more")),
        "{history}"
    );
    let versions = server.json("config history shop/prod a --json");
    assert_eq!(versions.as_array().map(Vec::len), Some(2));
    assert_eq!(server.stdout("config get shop/prod a --version 1"), "1");
    assert_eq!(server.stdout("config diff shop/prod 1 2"), "  ~ a = 1 → 2\n");
    for line in ["config diff shop/prod 1 99", "config rollback shop/prod 99 --yes"] {
        server.owner(line).fails(4, &["next: holdfast config history shop/prod"]);
    }
    server.owner("config rollback nowhere 1 --yes").fails(4, &["next: holdfast config list"]);
    server.owner("config rollback shop/prod 1").fails(5, &["~ a = 2 → 1", "--yes"]);
    server.owner("config rollback shop/prod 1 --yes").success();
    assert_eq!(server.stdout("config get shop/prod a"), "1");

    let refused =
        server.owner("config set shop/prod b=2 --only-if a=2").fails(5, &["version 3", "version 2"]);
    assert_wording!("condition on another version", refused.error());
    server.owner("config set shop/prod b=2 --only-if a=3 --only-if lock=0").success();
}

#[test]
fn invalid_input_is_rejected_client_side() {
    let server = server();
    for (line, cause) in [
        ("config set shop/prod", "set without a key"),
        ("config set shop/prod a", "key without a value"),
        ("config set shop/prod a b=1", "key without a value before a pair"),
        ("config set shop/prod a//b=1", "invalid key"),
        ("config set shop/prod a=1 a=2", "key given twice"),
        ("config set Shop a=1", "invalid namespace"),
        ("config set shop/prod a={ --type json", "invalid JSON"),
        ("config set shop/prod --from-file a=/no/such", "missing file"),
        ("config namespaces set shop/prod", "no setting"),
        ("config approve", "nothing to approve"),
    ] {
        let output = server.owner(line);
        assert!([2, 4].contains(&output.code), "{line}: {output:?}");
        assert_wording!(cause, output.error());
        let problem = server.owner(&format!("{line} --json")).problem();
        assert!(problem["code"].is_string(), "{problem}");
    }
    server.owner("config set shop/prod a//b=1").stderr_has(&["a//b"]);
    let large = server.file("large", vec![b'x'; 2 << 20]);
    let refused = server.owner(&format!("config set shop/prod --from-file a={large}")).fails(2, &["1MiB"]);
    assert_wording!("file too large", refused.error());
    assert_eq!(server.json("config history shop/prod --json"), serde_json::json!([]));
}

#[test]
fn schema_bind_and_confirmed_namespace_delete() {
    let server = server();
    server.owner("config set shop/prod db/pool=20").success();
    assert_wording!("no schema", server.owner("config schema shop/prod").success().stderr);
    let broken = server.file("broken.json", "{\n  \"type\": }");
    server.owner(&format!("config schema shop/prod --set {broken}")).fails(2, &["broken.json:2:"]);
    let schema = r#"{"properties":{"db/pool":{"type":"number","maximum":100}}}"#;
    let file = server.file("schema.json", schema);
    server.owner(&format!("config schema shop/prod --set {file}")).success();
    server.owner("config schema shop/prod").success().stdout_has(&["\"maximum\": 100"]);
    server.owner("config set shop/prod db/pool=200").fails(5, &["db/pool"]);
    // Existing values that violate the new schema are shown first.
    let strict = server.file("strict.json", schema.replace("100", "5"));
    let explained = server.owner(&format!("config schema shop/prod --set {strict}"));
    assert!(explained.code == 5 && explained.stdout.contains("db/pool"), "{explained:?}");
    server.owner("config schema shop/prod --inherit").success();

    delete(&server, "shop/prod");
    server.owner("config list shop/prod").exits(4);
}

/// Deletes a namespace with the confirmation command that the first attempt suggests.
fn delete(server: &ConfigServer, namespace: &str) {
    let explained = server.owner(&format!("config namespaces delete {namespace} --reason over"));
    let stderr = explained.fails(5, &["--confirm act_"]).stderr;
    let confirm = next_step(&stderr);
    let words: Vec<&str> = confirm.split(' ').take_while(|word| *word != "--server").collect();
    let token = confirm.split(' ').next_back().expect("the token");
    server.owner(&format!("{} --confirm {token}", words.join(" "))).success();
}

#[test]
fn watcher_immediately_reports_why_stream_ended() {
    let server = ConfigServer::with_namespaces(&["shop"]);
    server.owner("config set shop port=80").success();
    server.add_user("ann", "viewer");
    let watch = |user: &str| {
        let flags =
            format!("--client-id {user} --cache-dir {} --stale-after 1s", server.path(user).display());
        server.spawn(user, &format!("watch-{user}"), &format!("config watch shop {flags}"))
    };
    let wait_for_log = |watch: &mut Process, text: &str| {
        let log = watch.log().to_owned();
        let is_logged = || std::fs::read_to_string(&log).ok()?.contains(text).then_some(());
        watch.wait_until(text, TIMEOUT, is_logged).expect("it is logged");
    };
    let mut hers = watch("ann");
    let mut own = watch(OWNER);
    wait_for_log(&mut hers, "port = 80");
    wait_for_log(&mut own, "port = 80");
    server.owner("users delete ann").success();
    // Lost read access is detected at the next update.
    server.owner("config set shop port=81").success();
    wait_for_log(&mut hers, "note: no server serves shop any more (");
    wait_for_log(&mut hers, "Authentication required");
    wait_for_log(&mut hers, "note: no server has confirmed shop since ");
    let log = std::fs::read_to_string(hers.log()).expect("a log");
    let stale = log.lines().find(|line| line.contains("has confirmed shop")).expect("a note");
    assert!(stale.contains(" (http://"), "the note has no cause: {stale}");
    delete(&server, "shop");
    wait_for_log(&mut own, "note: shop was deleted; continuing with the present values");
}
