//! Into files and back: nothing is lost, a dry run changes nothing, and what was stopped goes on.

use crate::config::scene::{OWNER, Scene};
use serde_json::Value;

fn scene() -> Scene {
    let scene = Scene::new();
    for namespace in ["one", "two"] {
        scene.owner(&format!("config namespaces create {namespace} --direct yes")).done();
    }
    scene
}

/// The effective values, without their origin.
fn held(scene: &Scene, namespace: &str) -> Vec<Value> {
    let rows = scene.owner(&format!("config list {namespace} --json")).json();
    let mut rows = rows.as_array().expect("rows").clone();
    for row in &mut rows {
        for from in ["from", "version", "release", "event"] {
            row.as_object_mut().expect("a row").remove(from);
        }
    }
    rows
}

fn fill(scene: &Scene) {
    scene.owner("config set one a=1 a/b=x flag=true --description why --tag db").done();
    scene
        .run(
            OWNER,
            &["config", "set", "one", "quoted='\"$x #", "yes=yes", "json={\"value\": [1, null]}"],
            b"",
        )
        .done();
    scene.run(OWNER, &["config", "set", "one", "--from-file", "text=-"], "ä\n  b\n\n".as_bytes()).done();
    scene.run(OWNER, &["config", "set", "one", "--from-file", "bytes=-"], &[0, 255, 10]).done();
    scene.owner("config set one like=20 --type string").done();
}

#[test]
fn an_export_is_imported_as_it_was() {
    let scene = scene();
    fill(&scene);
    for name in ["out.json", "out.yaml", "out"] {
        let path = scene.path(name).display().to_string();
        scene.owner(&format!("config export one {path}")).done();
        let again = scene.owner(&format!("config export one {path}")).refused(2);
        assert!(again.contains("--replace"), "{again}");
        scene.owner(&format!("config export one {path} --replace")).done();

        let dry = scene.owner(&format!("config import two {path} --dry-run")).done();
        assert!(dry.err.contains("+ a/b = x") && dry.out.contains("nothing was written"), "{dry:?}");
        assert_eq!(held(&scene, "two"), Vec::<Value>::new(), "a dry run changes nothing");
        let unasked = scene.owner(&format!("config import two {path}")).refused(5);
        assert!(unasked.contains("--yes"), "{unasked}");
        scene.owner(&format!("config import two {path} --yes")).done();
        assert_eq!(held(&scene, "two"), held(&scene, "one"), "{name}");
        let same = scene.owner(&format!("config import two {path} --yes")).done();
        assert!(same.out.contains("nothing to write"), "{}", same.out);

        scene.owner("config set two extra=1").done();
        scene.owner(&format!("config import two {path} --yes")).done();
        assert_eq!(scene.owner("config get two extra").done().out, "1", "what the source does not say stays");
        let nothing = scene.file("nothing.json", "{}");
        let refused = scene.owner(&format!("config import two {nothing} --delete --yes")).refused(2);
        assert!(refused.contains("holdfast config unset two"), "{refused}");
        let one = scene.file("one.json", r#"{"extra": 1}"#);
        scene.owner(&format!("config import two {one} --delete --yes")).done();
        assert_eq!(held(&scene, "two").len(), 1);
        scene.owner("config unset two extra").done();
        assert_eq!(held(&scene, "two"), Vec::<Value>::new());
    }
    let piped = scene.owner("config export one").done();
    scene.run(OWNER, &["config", "import", "two", "-", "--format", "json", "--yes"], &piped.bytes).done();
    assert_eq!(held(&scene, "two"), held(&scene, "one"));
}

#[test]
fn what_was_a_secret_until_it_was_taken_away_is_readable_only_if_the_source_says_what_it_is() {
    let scene = scene();
    scene.owner("config set one PASSWORD=hunter2 --type secret").done();
    scene.owner("config unset one PASSWORD").done();
    std::fs::create_dir(scene.path("folder")).expect("made");
    for (name, text) in [
        ("a.json", "{\"PASSWORD\": \"hunter3\"}"),
        ("a.yaml", "PASSWORD: hunter3\n"),
        ("a.env", "PASSWORD=hunter3\n"),
        ("folder/PASSWORD", "hunter3\n"),
    ] {
        let file = scene.file(name, text);
        let place = file.trim_end_matches("/PASSWORD");
        let refused = scene.owner(&format!("config import one {place} --yes")).refused(2);
        assert!(refused.contains("PASSWORD") && refused.contains("--type secret"), "{name}: {refused}");
        scene.owner("config get one PASSWORD").refused(4);
    }
    let file = scene.file("said.json", r#"{"PASSWORD": {"kind": "string", "value": "open"}}"#);
    scene.owner(&format!("config import one {file} --yes")).done();
    assert_eq!(scene.owner("config get one PASSWORD").done().out, "open");
}

#[test]
fn lines_for_shells_are_what_shells_read_and_what_is_lost_is_said() {
    let scene = scene();
    fill(&scene);
    let path = scene.path("prod.env").display().to_string();
    let said = scene.owner(&format!("config export one {path}")).done();
    assert!(said.err.contains("bytes is binary") && said.err.contains("are renamed"), "{}", said.err);
    let script = format!(". {path}; printf '%s|' \"$A\" \"$A_B\" \"$QUOTED\" \"$TEXT\"");
    let read = std::process::Command::new("sh").args(["-c", &script]).output().expect("a shell");
    assert_eq!(String::from_utf8_lossy(&read.stdout), "1|x|'\"$x #|ä\n  b\n\n|");
    let back = scene.owner(&format!("config import one {path} --yes")).done();
    assert!(back.out.contains("nothing to write"), "each name is the key that it was: {back:?}");
    scene.owner("config set one a_b=other").done();
    let twice = scene.owner("config export one - --format dotenv").refused(2);
    assert!(twice.contains("would both be A_B"), "{twice}");
    let file = scene.file("which.env", "A_B=y\nNEW=1\n");
    let refused = scene.owner(&format!("config import one {file} --delete --yes")).refused(2);
    assert!(refused.contains("a/b and a_b both have this variable; nothing was sent"), "{refused}");
    scene.owner(&format!("config import one {file} --delete --yes --skip")).done();
    let keys = held(&scene, "one").iter().map(|row| row["key"].to_string()).collect::<Vec<_>>();
    assert_eq!(keys, [r#""NEW""#, r#""a/b""#, r#""a_b""#]);
}

#[test]
fn a_large_import_is_refused_before_it_begins_or_goes_on_where_it_was_killed() {
    let scene = scene();
    let many: serde_json::Map<String, Value> =
        (0..600).map(|nth| (format!("k{nth:03}"), nth.into())).collect();
    let file = scene.file("many.json", Value::Object(many).to_string());
    let import = format!("config import one {file} --yes");
    scene.owner("config namespaces set one --entries 300").done();
    let refused = scene.owner(&import).refused(5);
    assert!(
        refused.contains("one would have 512 values, and the limit is 300; nothing was sent"),
        "{refused}"
    );
    scene.owner("config namespaces set one --entries 1000").done();
    scene.owner("config rollout stages one 10%").done();
    let shown = scene.owner("config rollout stages one").done().out;
    assert_eq!(shown, "releases of one are rolled out in stages: 10%\n");
    let refused = scene.owner(&import).refused(5);
    assert!(refused.contains("rolls them out in stages, one at a time"), "{refused}");
    scene.owner("config rollout stages one --inherit").done();
    assert!(scene.owner("config rollout stages one").done().out.contains("to all clients at once"));
    scene.run(OWNER, &["config", "rollout", "stages", "one", ""], b"").done();
    assert_eq!(held(&scene, "one"), Vec::<Value>::new());

    let killer = scene.file("killer", "call.answered 2");
    let words: Vec<&str> = import.split(' ').collect();
    let killed = scene.run_with(&[("HOLDFAST_KILL_AT", &killer)], &words);
    assert_eq!((killed.code, held(&scene, "one").len()), (-1, 512), "{killed:?}");
    assert!(killed.err.contains("k099 = 99") && !killed.err.contains("k100 = 100"), "{}", killed.err);
    assert!(killed.err.contains("… and 500 more; --dry-run shows them"), "{}", killed.err);
    let rest = scene.owner(&format!("{import} --json")).json();
    assert_eq!((rest["unchanged"].as_u64(), rest["receipts"].as_array().map(Vec::len)), (Some(512), Some(1)));
    assert_eq!(held(&scene, "one").len(), 600);
    let releases = scene.owner("config history one --json").json();
    assert_eq!(releases.as_array().map(Vec::len), Some(3));
}

#[test]
fn what_a_schema_forbids_is_told_by_a_dry_run() {
    let scene = scene();
    let schema = scene.file("schema.json", r#"{"properties":{"pool":{"type":"number","maximum":100}}}"#);
    scene.owner(&format!("config schema one --set {schema}")).done();
    let file = scene.file("values.yaml", "pool: 200\nhost: db-1\n");
    let dry = scene.owner(&format!("config import one {file} --dry-run"));
    assert_eq!(dry.code, 2, "as the import itself: {dry:?}");
    assert!(dry.err.contains("! pool is invalid: it violates the schema of one"), "{}", dry.err);
    let refused = scene.owner(&format!("config import one {file} --yes")).refused(2);
    assert!(refused.contains("nothing was sent"), "{refused}");
    scene.owner(&format!("config import one {file} --yes --skip")).done();
    assert_eq!(scene.owner("config get one host").done().out, "db-1");
    scene.owner("config get one pool").refused(4);
}

#[test]
fn a_value_is_the_same_in_each_format_and_a_number_that_changes_its_spelling_is_told() {
    let scene = scene();
    let schema = scene.file("schema.json", r#"{"properties":{"ratio":{"type":"number"}}}"#);
    scene.owner(&format!("config schema one --set {schema}")).done();
    scene.owner("config set one pool=1.5").done();
    let said = [
        ("a.yaml", "python: 3.10\nmode: 0644\nbegins: 2026-12-24\nratio: 0.50\npool: 2.50\n"),
        ("a.toml", "python = 3.10\nmode = \"0644\"\nbegins = 2026-12-24\nratio = 0.50\npool = 2.50\n"),
        ("a.env", "python=3.10\nmode=0644\nbegins=2026-12-24\nratio=0.50\npool=2.50\n"),
    ];
    for (name, text) in said {
        let told = scene.owner(&format!("config import one {} --yes", scene.file(name, text))).done();
        for becomes in ["ratio: 0.50 is a number and becomes 0.5", "pool: 2.50 is a number and becomes 2.5"] {
            assert!(told.err.contains(becomes), "{name}: {}", told.err);
        }
        let held = held(&scene, "one");
        let is = |row: &Value| format!("{} {} {}", row["key"], row["kind"], row["value"]).replace('"', "");
        let wanted = [
            "begins string 2026-12-24",
            "mode string 0644",
            "pool number 2.5",
            "python string 3.10",
            "ratio number 0.5",
        ];
        assert_eq!(held.iter().map(is).collect::<Vec<_>>(), wanted, "{name}");
        scene.owner("config set one pool=1.5").done();
    }
    let json = scene.file("a.json", "{\n\"python\": 3.10}");
    let told = scene.owner(&format!("config import two {json} --yes")).done();
    assert!(told.err.contains("line 2: python: 3.10 is a number and becomes 3.1"), "{}", told.err);
    scene.run(OWNER, &["config", "set", "two", "--from-file", "line=-"], b"hunter2\n").done();
    assert_eq!(scene.owner("config get two line").done().out, "hunter2");
}

#[test]
fn where_changes_are_reviewed_an_import_is_a_draft_and_not_drafted_twice() {
    let scene = scene();
    scene.owner("config namespaces create three --direct no --approvals 1").done();
    let file = scene.file("some.yaml", "a: 1\nb: [1, 2]\n");
    let said = scene.owner(&format!("config import three {file} --yes")).done();
    assert!(said.err.contains("next: holdfast config submit chg_"), "{}", said.err);
    let again = scene.owner(&format!("config import three {file} --yes")).done();
    assert!(again.out.contains("2 proposed already"), "{}", again.out);
    let stages = || {
        let changes = scene.owner("config changes three --json").json();
        let stage = |change: &Value| change["stage"].as_str().expect("a word").to_owned();
        changes.as_array().expect("changes").iter().map(stage).collect::<Vec<_>>()
    };
    assert_eq!(stages(), ["draft"]);

    // As after one that could not submit what it had drafted.
    let submit = format!("config import three {file} --yes --submit");
    let submitted = scene.owner(&submit).done();
    assert!(submitted.out.contains("three: submitted; 0 keys differ"), "{}", submitted.out);
    assert_eq!(stages(), ["in_review"]);
    assert!(scene.owner(&submit).done().out.contains("nothing to write"));
    scene.owner("config reject --reason no --yes").done();
    assert!(scene.owner(&submit).done().out.contains("three: drafted; 2 keys differ"));
    assert_eq!(stages(), ["in_review", "rejected"], "what was rejected stands in nobody's way");
}

#[test]
fn an_import_submits_ones_own_drafts_and_nobody_elses() {
    let scene = scene();
    scene.owner("config namespaces create three --direct no --approvals 1").done();
    for name in ["ann", "bob"] {
        scene.member(name, "admin");
    }
    let import = |name: &str, text: &str| format!("config import three {} --yes", scene.file(name, text));
    let (first, second) = (import("a.yaml", "a: 1\n"), import("b.yaml", "b: 1\n"));
    scene.says("ann", &first).done();
    let submitted = scene.says("bob", &format!("{first} --submit")).done();
    assert!(submitted.out.contains("three: drafted; 1 keys differ"), "{}", submitted.out);
    scene.says("ann", &second).done();
    let submitted = scene.says("ann", &format!("{second} --submit")).done();
    assert!(submitted.out.contains("three: submitted; 0 keys differ"), "{}", submitted.out);

    let changes = scene.owner("config changes three --json").json();
    let told = |change: &Value| format!("{} {}", change["author"]["name"], change["stage"]);
    let mut told: Vec<String> = changes.as_array().expect("changes").iter().map(told).collect();
    told.sort();
    assert_eq!(told, [r#""ann" "draft""#, r#""ann" "in_review""#, r#""bob" "in_review""#]);
}

#[test]
fn what_is_wrong_with_a_file_is_told_with_its_place() {
    let scene = scene();
    for (name, text, said) in [
        ("a.json", "{\n  \"a\": 1,\n  \"a\": 2\n}", "a.json:3:"),
        ("b.json", "{\"a b\": 1}", "letters"),
        ("c.yaml", "a: 1\nb: [1,\n", "c.yaml:"),
        ("d.env", "A=1\nB\n", "d.env:2:1: missing ="),
        ("e.json", r#"{"a": {"kind": "number", "value": "x"}}"#, "a: it is not a number"),
        ("f.txt", "", "--format"),
    ] {
        let file = scene.file(name, text);
        let told = scene.owner(&format!("config import one {file} --yes")).refused(2);
        assert!(told.contains(said), "{name}: {told}");
    }
    let file = scene
        .file("long.json", format!("{{\"a b\": 1, \"long\": \"{}\", \"short\": 1}}", "x".repeat(2 << 20)));
    scene.owner("config set one long=1").done();
    let told = scene.owner(&format!("config import one {file} --yes")).refused(2);
    assert!(told.contains("2 keys or values are invalid") && told.contains("--skip"), "{told}");
    scene.owner(&format!("config import one {file} --yes --skip --delete")).done();
    assert_eq!(scene.owner("config get one short").done().out, "1");
    assert_eq!(scene.owner("config get one long").done().out, "1", "the source has one, if not a good one");
    let folder = scene.path("folder");
    std::fs::create_dir(&folder).expect("made");
    std::fs::write(folder.join("a b"), "1").expect("written");
    std::fs::write(folder.join("good"), "1\n").expect("written");
    let folder = folder.display().to_string();
    let told = scene.owner(&format!("config import one {folder} --yes")).refused(2);
    assert!(told.contains("a b") && told.contains("--skip"), "{told}");
    scene.owner(&format!("config import one {folder} --yes --skip")).done();
    assert_eq!(scene.owner("config get one good").done().out, "1");
}
