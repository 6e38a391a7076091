//! What people type every day: writing, reading, looking where something comes from, going back.

use crate::config::scene::{OWNER, Scene};
use holdfast_testkit::Process;
use std::time::Duration;

fn scene() -> Scene {
    let scene = Scene::new();
    scene.owner("config namespaces create shop --direct yes").done();
    scene.owner("config namespaces create shop/prod").done();
    scene
}

#[test]
fn a_value_is_written_read_and_keeps_what_it_is() {
    let scene = scene();
    let set = "config set shop/prod db/pool=20 log/level=debug release=1.10 debug=false --note first";
    let written = scene.owner(set).done();
    assert!(written.out.contains("config release 1"), "{}", written.out);
    let id = written.out.split_whitespace().nth(2).expect("executed request ID");
    scene.owner(&format!("{set} --request-id {id}")).done();
    let get = |key: &str| scene.owner(&format!("config get shop/prod {key}")).done().out;
    assert_eq!(get("db/pool"), "20", "the value alone, without a line break");
    assert_eq!((get("release"), get("debug")), ("1.10".into(), "false".into()));
    let row = scene.owner("config get shop/prod release --json").json();
    assert_eq!((row["kind"].as_str(), row["version"].as_u64()), (Some("string"), Some(1)));

    // What was a string stays one, whatever it looks like now.
    scene.owner("config set shop/prod release 2").done();
    assert_eq!(scene.owner("config get shop/prod release --json").json()["kind"], "string");
    let wrong = scene.owner("config set shop/prod db/pool=many").refused(2);
    assert!(wrong.contains("db/pool: it is not a number") && wrong.contains("--type"), "{wrong}");
    scene.owner("config set shop/prod db/pool=many --type string").done();
    scene.owner("config set shop/prod api/version=1.9").done();
    let shorter = scene.owner("config set shop/prod api/version=1.10").refused(2);
    assert!(shorter.contains("would become 1.1") && shorter.contains("--type string"), "{shorter}");
    scene.owner("config set shop/prod api/version=1.10 --type string").done();
    assert_eq!(get("api/version"), "1.10");

    let bytes = [0, 159, 146, 150, 10];
    let file = scene.file("key.der", bytes);
    scene.run(OWNER, &["config", "set", "shop/prod", "--from-file", &format!("tls/key={file}")], b"").done();
    assert_eq!(scene.owner("config get shop/prod tls/key").done().bytes, bytes);
    scene.run(OWNER, &["config", "set", "shop/prod", "--from-file", "motd=-"], b"one\ntwo\n").done();
    assert_eq!(get("motd"), "one\ntwo\n");

    assert_eq!(scene.owner("config get shop/prod none --default 5").done().out, "5\n");
    let missing = scene.owner("config get shop/prod none").refused(4);
    assert!(missing.contains("next: "), "{missing}");
    scene.owner("config get shop/pord none --default 5").refused(4);
    let nowhere = scene.owner("config get shop/pord db/pool").refused(4);
    assert!(nowhere.contains("shop/pord") && nowhere.contains("next: holdfast config list\n"), "{nowhere}");
    let version = scene.owner("config get shop/prod db/pool --version 99").refused(4);
    assert!(version.contains("in version 99"), "{version}");
    assert!(version.contains("next: holdfast config history shop/prod db/pool"), "{version}");
}

#[test]
fn what_is_inherited_says_from_where_and_shows_again() {
    let scene = scene();
    scene.owner("config set shop db/pool=10 log/level=info").done();
    scene.owner("config set shop/prod db/pool=20").done();
    let list = scene.owner("config list shop/prod").done().out;
    let rows: Vec<Vec<&str>> = list.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[1], ["db/pool", "20", "number", "1"]);
    assert_eq!(rows[2], ["log/level", "info", "string", "1", "shop"]);
    assert_eq!(scene.owner("config list shop/prod --own --json").json().as_array().map(Vec::len), Some(1));
    assert_eq!(scene.owner("config list shop/prod log/ --json").json().as_array().map(Vec::len), Some(1));

    let why = scene.owner("config explain shop/prod db/pool").done().out;
    assert!(why.contains("this holds") && why.contains("hidden by a nearer one"), "{why}");
    scene.owner("config unset shop/prod db/pool").done();
    assert_eq!(scene.owner("config get shop/prod db/pool").done().out, "10");
    scene.owner("config unset shop/prod db/pool --hide").done();
    scene.owner("config get shop/prod db/pool").refused(4);
}

#[test]
fn a_value_is_found_in_whatever_namespace_it_is_written() {
    let scene = scene();
    scene.owner("config set shop db/pool=10 log/level=info").done();
    scene.owner("config set shop/prod db/pool=20").done();
    let found = scene.owner("config list --search POOL").done().out;
    let rows: Vec<Vec<&str>> = found.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[0], ["NAMESPACE", "KEY", "VALUE", "TYPE", "VERSION", "DESCRIPTION"]);
    assert_eq!(
        rows[1..],
        [["shop", "db/pool", "10", "number", "1"], ["shop/prod", "db/pool", "20", "number", "1"]]
    );
    assert!(scene.owner("config list").done().out.contains("WRITTEN"), "without a search: the namespaces");
    let nowhere = scene.owner("config list --release 1").refused(2);
    assert!(nowhere.contains("NAMESPACE"), "a release is one of a namespace: {nowhere}");
}

#[test]
fn a_version_is_expected_and_history_leads_back() {
    let scene = scene();
    scene.owner("config set shop/prod a=1 b=1 --if-version a=0").done();
    scene.owner("config set shop/prod a=2 --if-version 1 --note more").done();
    let conflict = scene.owner("config set shop/prod a=3 b=3 --if-version a=1").refused(5);
    assert!(conflict.contains("version"), "{conflict}");
    assert_eq!(scene.owner("config get shop/prod b").done().out, "1", "all of a write, or none");

    let history = scene.owner("config history shop/prod").done().out;
    assert!(
        history.lines().nth(1).is_some_and(|line| line.starts_with('2') && line.ends_with("more")),
        "{history}"
    );
    let versions = scene.owner("config history shop/prod a --json").json();
    assert_eq!(versions.as_array().map(Vec::len), Some(2));
    assert_eq!(scene.owner("config get shop/prod a --version 1").done().out, "1");
    assert_eq!(scene.owner("config diff shop/prod 1 2").done().out, "  ~ a = 1 → 2\n");
    for line in ["config diff shop/prod 1 99", "config rollback shop/prod 99 --yes"] {
        let told = scene.owner(line).refused(4);
        assert!(told.contains("next: holdfast config history shop/prod"), "{told}");
    }
    let told = scene.owner("config rollback nowhere 1 --yes").refused(4);
    assert!(told.contains("next: holdfast config list"), "{told}");
    let unasked = scene.owner("config rollback shop/prod 1").refused(5);
    assert!(unasked.contains("~ a = 2 → 1") && unasked.contains("--yes"), "{unasked}");
    scene.owner("config rollback shop/prod 1 --yes").done();
    assert_eq!(scene.owner("config get shop/prod a").done().out, "1");

    let conflict = scene.owner("config set shop/prod b=2 --only-if a=2").refused(5);
    assert!(conflict.contains("a is version 3, not version 2"), "{conflict}");
    scene.owner("config set shop/prod b=2 --only-if a=3 --only-if lock=0").done();
}

#[test]
fn what_makes_no_sense_is_not_sent() {
    let scene = scene();
    for (line, said) in [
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
        let told = scene.owner(line);
        assert!([2, 4].contains(&told.code) && told.err.contains(said), "{line}: {told:?}");
        let problem = scene.owner(&format!("{line} --json"));
        let problem: serde_json::Value = serde_json::from_str(&problem.err).expect("one problem object");
        assert!(problem["code"].is_string(), "{problem}");
    }
    let large = scene.file("large", vec![b'x'; 2 << 20]);
    let told = scene.owner(&format!("config set shop/prod --from-file a={large}")).refused(2);
    assert!(told.contains("larger than 1MiB"), "{told}");
    assert!(scene.owner("config history shop/prod").done().err.contains("no release yet"));
}

#[test]
fn a_schema_is_bound_and_a_namespace_deleted_with_a_confirmation() {
    let scene = scene();
    scene.owner("config set shop/prod db/pool=20").done();
    assert!(scene.owner("config schema shop/prod").done().err.contains("has no schema"));
    let broken = scene.file("broken.json", "{\n  \"type\": }");
    let told = scene.owner(&format!("config schema shop/prod --set {broken}")).refused(2);
    assert!(told.contains("broken.json:2:"), "{told}");
    let schema = r#"{"properties":{"db/pool":{"type":"number","maximum":100}}}"#;
    let file = scene.file("schema.json", schema);
    scene.owner(&format!("config schema shop/prod --set {file}")).done();
    let held = scene.owner("config schema shop/prod").done();
    assert!(held.out.contains("\"maximum\": 100"), "{}", held.out);
    let told = scene.owner("config set shop/prod db/pool=200").refused(5);
    assert!(told.contains("db/pool"), "{told}");
    // Values that would break it are shown first.
    let strict = scene.file("strict.json", schema.replace("100", "5"));
    let explained = scene.owner(&format!("config schema shop/prod --set {strict}"));
    assert!(explained.code == 5 && explained.out.contains("db/pool"), "{explained:?}");
    scene.owner("config schema shop/prod --inherit").done();

    delete(&scene, "shop/prod");
    scene.owner("config list shop/prod").refused(4);
}

/// Deletes a namespace, as its explanation says.
fn delete(scene: &Scene, namespace: &str) {
    let explained = scene.owner(&format!("config namespaces delete {namespace} --reason over"));
    assert!(explained.code == 5 && explained.err.contains("--confirm act_"), "{explained:?}");
    let confirm =
        explained.err.lines().find_map(|line| line.trim().strip_prefix("next: holdfast ")).expect("a way on");
    let words: Vec<&str> = confirm.split(' ').take_while(|word| *word != "--server").collect();
    let token = confirm.split(' ').next_back().expect("the token");
    scene.owner(&format!("{} --confirm {token}", words.join(" "))).done();
}

#[test]
fn whoever_follows_a_namespace_hears_at_once_why_it_is_told_no_more() {
    let scene = Scene::new();
    scene.owner("config namespaces create shop --direct yes").done();
    scene.owner("config set shop port=80").done();
    scene.member("ann", "viewer");
    let watch = |who: &str| {
        let cache = scene.path(who).display().to_string();
        let more = ["--client-id", who, "--cache-dir", &cache, "--stale-after", "1s"];
        scene.begin_as(who, &format!("watch-{who}"), &[&["config", "watch", "shop"], &more[..]].concat())
    };
    let says = |watch: &mut Process, text: &str| {
        let log = watch.log().to_owned();
        let said = || std::fs::read_to_string(&log).is_ok_and(|said| said.contains(text)).then_some(());
        watch.wait_until(text, Duration::from_secs(30), said).expect("it says so");
    };
    let (mut hers, mut own) = (watch("ann"), watch(OWNER));
    says(&mut hers, "port = 80");
    says(&mut own, "port = 80");
    scene.owner("members delete ann").done();
    // Lost read access is detected at the next update.
    scene.owner("config set shop port=81").done();
    says(&mut hers, "note: no server serves shop any more (");
    says(&mut hers, "Authentication required");
    says(&mut hers, "note: no server has confirmed shop since ");
    let said = std::fs::read_to_string(hers.log()).expect("what it said");
    let stale = said.lines().find(|line| line.contains("has confirmed shop")).expect("it says so");
    assert!(stale.contains(" (http://"), "and why: {stale}");
    delete(&scene, "shop");
    says(&mut own, "note: shop was deleted; continuing with the present values");
}
