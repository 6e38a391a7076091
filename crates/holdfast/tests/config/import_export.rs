//! Into files and back: nothing is lost, a dry run changes nothing, and what was stopped goes on.

use crate::config::config_server::{ConfigServer, OWNER};
use serde_json::Value;

fn server() -> ConfigServer {
    let server = ConfigServer::new();
    for namespace in ["one", "two"] {
        server.owner(&format!("config namespaces create {namespace} --direct yes")).done();
    }
    server
}

/// The effective values, without their origin.
fn held(server: &ConfigServer, namespace: &str) -> Vec<Value> {
    let rows = server.owner(&format!("config list {namespace} --json")).json();
    let mut rows = rows.as_array().expect("rows").clone();
    for row in &mut rows {
        for from in ["from", "version", "release", "event"] {
            row.as_object_mut().expect("a row").remove(from);
        }
    }
    rows
}

fn fill(server: &ConfigServer) {
    server.owner("config set one a=1 a/b=x flag=true --description why --tag db").done();
    server
        .run(
            OWNER,
            &["config", "set", "one", "quoted='\"$x #", "yes=yes", "json={\"value\": [1, null]}"],
            b"",
        )
        .done();
    server.run(OWNER, &["config", "set", "one", "--from-file", "text=-"], "ä\n  b\n\n".as_bytes()).done();
    server.run(OWNER, &["config", "set", "one", "--from-file", "bytes=-"], &[0, 255, 10]).done();
    server.owner("config set one like=20 --type string").done();
}

#[test]
fn export_import_round_trips() {
    let server = server();
    fill(&server);
    for name in ["out.json", "out.yaml", "out"] {
        let path = server.path(name).display().to_string();
        server.owner(&format!("config export one {path}")).done();
        let again = server.owner(&format!("config export one {path}")).refused(2);
        assert!(again.contains("--replace"), "{again}");
        server.owner(&format!("config export one {path} --replace")).done();

        let dry = server.owner(&format!("config import two {path} --dry-run")).done();
        assert!(dry.err.contains("+ a/b = x") && dry.out.contains("nothing was written"), "{dry:?}");
        assert_eq!(held(&server, "two"), Vec::<Value>::new(), "a dry run changes nothing");
        let unasked = server.owner(&format!("config import two {path}")).refused(5);
        assert!(unasked.contains("--yes"), "{unasked}");
        server.owner(&format!("config import two {path} --yes")).done();
        assert_eq!(held(&server, "two"), held(&server, "one"), "{name}");
        let same = server.owner(&format!("config import two {path} --yes")).done();
        assert!(same.out.contains("nothing to write"), "{}", same.out);

        server.owner("config set two extra=1").done();
        server.owner(&format!("config import two {path} --yes")).done();
        assert_eq!(
            server.owner("config get two extra").done().out,
            "1",
            "what the source does not say stays"
        );
        let nothing = server.file("nothing.json", "{}");
        let refused = server.owner(&format!("config import two {nothing} --delete --yes")).refused(2);
        assert!(refused.contains("holdfast config unset two"), "{refused}");
        let one = server.file("one.json", r#"{"extra": 1}"#);
        server.owner(&format!("config import two {one} --delete --yes")).done();
        assert_eq!(held(&server, "two").len(), 1);
        server.owner("config unset two extra").done();
        assert_eq!(held(&server, "two"), Vec::<Value>::new());
    }
    let piped = server.owner("config export one").done();
    server.run(OWNER, &["config", "import", "two", "-", "--format", "json", "--yes"], &piped.bytes).done();
    assert_eq!(held(&server, "two"), held(&server, "one"));
}

#[test]
fn deleted_secret_becomes_readable_only_with_explicit_type() {
    let server = server();
    server.owner("config set one PASSWORD=hunter2 --type secret").done();
    server.owner("config unset one PASSWORD").done();
    std::fs::create_dir(server.path("folder")).expect("made");
    for (name, text) in [
        ("a.json", "{\"PASSWORD\": \"hunter3\"}"),
        ("a.yaml", "PASSWORD: hunter3\n"),
        ("a.env", "PASSWORD=hunter3\n"),
        ("folder/PASSWORD", "hunter3\n"),
    ] {
        let file = server.file(name, text);
        let place = file.trim_end_matches("/PASSWORD");
        let refused = server.owner(&format!("config import one {place} --yes")).refused(2);
        assert!(refused.contains("PASSWORD") && refused.contains("--type secret"), "{name}: {refused}");
        server.owner("config get one PASSWORD").refused(4);
    }
    let file = server.file("said.json", r#"{"PASSWORD": {"kind": "string", "value": "open"}}"#);
    server.owner(&format!("config import one {file} --yes")).done();
    assert_eq!(server.owner("config get one PASSWORD").done().out, "open");
}

#[test]
fn shell_export_is_valid_shell_and_reports_losses() {
    let server = server();
    fill(&server);
    let path = server.path("prod.env").display().to_string();
    let output = server.owner(&format!("config export one {path}")).done();
    assert!(output.err.contains("bytes is binary") && output.err.contains("are renamed"), "{}", output.err);
    let script = format!(". {path}; printf '%s|' \"$A\" \"$A_B\" \"$QUOTED\" \"$TEXT\"");
    let read = std::process::Command::new("sh").args(["-c", &script]).output().expect("a shell");
    assert_eq!(String::from_utf8_lossy(&read.stdout), "1|x|'\"$x #|ä\n  b\n\n|");
    let back = server.owner(&format!("config import one {path} --yes")).done();
    assert!(back.out.contains("nothing to write"), "each name is the key that it was: {back:?}");
    server.owner("config set one a_b=other").done();
    let twice = server.owner("config export one - --format dotenv").refused(2);
    assert!(twice.contains("would both be A_B"), "{twice}");
    let file = server.file("which.env", "A_B=y\nNEW=1\n");
    let refused = server.owner(&format!("config import one {file} --delete --yes")).refused(2);
    assert!(refused.contains("a/b and a_b both have this variable; nothing was sent"), "{refused}");
    server.owner(&format!("config import one {file} --delete --yes --skip")).done();
    let keys = held(&server, "one").iter().map(|row| row["key"].to_string()).collect::<Vec<_>>();
    assert_eq!(keys, [r#""NEW""#, r#""a/b""#, r#""a_b""#]);
}

#[test]
fn large_import_is_rejected_upfront_or_resumes_after_kill() {
    let server = server();
    let many: serde_json::Map<String, Value> =
        (0..600).map(|nth| (format!("k{nth:03}"), nth.into())).collect();
    let file = server.file("many.json", Value::Object(many).to_string());
    let import = format!("config import one {file} --yes");
    server.owner("config namespaces set one --entries 300").done();
    let refused = server.owner(&import).refused(5);
    assert!(
        refused.contains("one would have 512 values, and the limit is 300; nothing was sent"),
        "{refused}"
    );
    server.owner("config namespaces set one --entries 1000").done();
    server.owner("config rollout stages one 10%").done();
    let shown = server.owner("config rollout stages one").done().out;
    assert_eq!(shown, "releases of one are rolled out in stages: 10%\n");
    let refused = server.owner(&import).refused(5);
    assert!(refused.contains("rolls them out in stages, one at a time"), "{refused}");
    server.owner("config rollout stages one --inherit").done();
    assert!(server.owner("config rollout stages one").done().out.contains("to all clients at once"));
    server.run(OWNER, &["config", "rollout", "stages", "one", ""], b"").done();
    assert_eq!(held(&server, "one"), Vec::<Value>::new());

    let killer = server.file("killer", "call.answered 2");
    let words: Vec<&str> = import.split(' ').collect();
    let killed = server.run_with(&[("HOLDFAST_KILL_AT", &killer)], &words);
    assert_eq!((killed.code, held(&server, "one").len()), (-1, 512), "{killed:?}");
    assert!(killed.err.contains("k099 = 99") && !killed.err.contains("k100 = 100"), "{}", killed.err);
    assert!(killed.err.contains("… and 500 more; --dry-run shows them"), "{}", killed.err);
    let rest = server.owner(&format!("{import} --json")).json();
    assert_eq!((rest["unchanged"].as_u64(), rest["receipts"].as_array().map(Vec::len)), (Some(512), Some(1)));
    assert_eq!(held(&server, "one").len(), 600);
    let releases = server.owner("config history one --json").json();
    assert_eq!(releases.as_array().map(Vec::len), Some(3));
}

#[test]
fn dry_run_reports_schema_violations() {
    let server = server();
    let schema = server.file("schema.json", r#"{"properties":{"pool":{"type":"number","maximum":100}}}"#);
    server.owner(&format!("config schema one --set {schema}")).done();
    let file = server.file("values.yaml", "pool: 200\nhost: db-1\n");
    let dry = server.owner(&format!("config import one {file} --dry-run"));
    assert_eq!(dry.code, 2, "as the import itself: {dry:?}");
    assert!(dry.err.contains("! pool is invalid: it violates the schema of one"), "{}", dry.err);
    let refused = server.owner(&format!("config import one {file} --yes")).refused(2);
    assert!(refused.contains("nothing was sent"), "{refused}");
    server.owner(&format!("config import one {file} --yes --skip")).done();
    assert_eq!(server.owner("config get one host").done().out, "db-1");
    server.owner("config get one pool").refused(4);
}

#[test]
fn values_match_across_formats_and_respelling_is_reported() {
    let server = server();
    let schema = server.file("schema.json", r#"{"properties":{"ratio":{"type":"number"}}}"#);
    server.owner(&format!("config schema one --set {schema}")).done();
    server.owner("config set one pool=1.5").done();
    let documents = [
        ("a.yaml", "python: 3.10\nmode: 0644\nbegins: 2026-12-24\nratio: 0.50\npool: 2.50\n"),
        ("a.toml", "python = 3.10\nmode = \"0644\"\nbegins = 2026-12-24\nratio = 0.50\npool = 2.50\n"),
        ("a.env", "python=3.10\nmode=0644\nbegins=2026-12-24\nratio=0.50\npool=2.50\n"),
    ];
    for (name, text) in documents {
        let output = server.owner(&format!("config import one {} --yes", server.file(name, text))).done();
        for becomes in ["ratio: 0.50 is a number and becomes 0.5", "pool: 2.50 is a number and becomes 2.5"] {
            assert!(output.err.contains(becomes), "{name}: {}", output.err);
        }
        let held = held(&server, "one");
        let is = |row: &Value| format!("{} {} {}", row["key"], row["kind"], row["value"]).replace('"', "");
        let wanted = [
            "begins string 2026-12-24",
            "mode string 0644",
            "pool number 2.5",
            "python string 3.10",
            "ratio number 0.5",
        ];
        assert_eq!(held.iter().map(is).collect::<Vec<_>>(), wanted, "{name}");
        server.owner("config set one pool=1.5").done();
    }
    let json = server.file("a.json", "{\n\"python\": 3.10}");
    let output = server.owner(&format!("config import two {json} --yes")).done();
    assert!(output.err.contains("line 2: python: 3.10 is a number and becomes 3.1"), "{}", output.err);
    server.run(OWNER, &["config", "set", "two", "--from-file", "line=-"], b"hunter2\n").done();
    assert_eq!(server.owner("config get two line").done().out, "hunter2");
}

#[test]
fn import_under_review_creates_draft_only_once() {
    let server = server();
    server.owner("config namespaces create three --direct no --approvals 1").done();
    let file = server.file("some.yaml", "a: 1\nb: [1, 2]\n");
    let output = server.owner(&format!("config import three {file} --yes")).done();
    assert!(output.err.contains("next: holdfast config submit chg_"), "{}", output.err);
    let again = server.owner(&format!("config import three {file} --yes")).done();
    assert!(again.out.contains("2 proposed already"), "{}", again.out);
    let stages = || {
        let changes = server.owner("config changes three --json").json();
        let stage = |change: &Value| change["stage"].as_str().expect("a word").to_owned();
        changes.as_array().expect("changes").iter().map(stage).collect::<Vec<_>>()
    };
    assert_eq!(stages(), ["draft"]);

    // As after one that could not submit what it had drafted.
    let submit = format!("config import three {file} --yes --submit");
    let submitted = server.owner(&submit).done();
    assert!(submitted.out.contains("three: submitted; 0 keys differ"), "{}", submitted.out);
    assert_eq!(stages(), ["in_review"]);
    assert!(server.owner(&submit).done().out.contains("nothing to write"));
    server.owner("config reject --reason no --yes").done();
    assert!(server.owner(&submit).done().out.contains("three: drafted; 2 keys differ"));
    assert_eq!(stages(), ["in_review", "rejected"], "what was rejected stands in nobody's way");
}

#[test]
fn import_submits_only_own_drafts() {
    let server = server();
    server.owner("config namespaces create three --direct no --approvals 1").done();
    for name in ["ann", "bob"] {
        server.member(name, "admin");
    }
    let import = |name: &str, text: &str| format!("config import three {} --yes", server.file(name, text));
    let (first, second) = (import("a.yaml", "a: 1\n"), import("b.yaml", "b: 1\n"));
    server.says("ann", &first).done();
    let submitted = server.says("bob", &format!("{first} --submit")).done();
    assert!(submitted.out.contains("three: drafted; 1 keys differ"), "{}", submitted.out);
    server.says("ann", &second).done();
    let submitted = server.says("ann", &format!("{second} --submit")).done();
    assert!(submitted.out.contains("three: submitted; 0 keys differ"), "{}", submitted.out);

    let changes = server.owner("config changes three --json").json();
    let summary = |change: &Value| format!("{} {}", change["author"]["name"], change["stage"]);
    let mut summary: Vec<String> = changes.as_array().expect("changes").iter().map(summary).collect();
    summary.sort();
    assert_eq!(summary, [r#""ann" "draft""#, r#""ann" "in_review""#, r#""bob" "in_review""#]);
}

#[test]
fn file_errors_include_location() {
    let server = server();
    for (name, text, expected) in [
        ("a.json", "{\n  \"a\": 1,\n  \"a\": 2\n}", "a.json:3:"),
        ("b.json", "{\"a b\": 1}", "letters"),
        ("c.yaml", "a: 1\nb: [1,\n", "c.yaml:"),
        ("d.env", "A=1\nB\n", "d.env:2:1: missing ="),
        ("e.json", r#"{"a": {"kind": "number", "value": "x"}}"#, "a: it is not a number"),
        ("f.txt", "", "--format"),
    ] {
        let file = server.file(name, text);
        let output = server.owner(&format!("config import one {file} --yes")).refused(2);
        assert!(output.contains(expected), "{name}: {output}");
    }
    let file = server
        .file("long.json", format!("{{\"a b\": 1, \"long\": \"{}\", \"short\": 1}}", "x".repeat(2 << 20)));
    server.owner("config set one long=1").done();
    let output = server.owner(&format!("config import one {file} --yes")).refused(2);
    assert!(output.contains("2 keys or values are invalid") && output.contains("--skip"), "{output}");
    server.owner(&format!("config import one {file} --yes --skip --delete")).done();
    assert_eq!(server.owner("config get one short").done().out, "1");
    assert_eq!(server.owner("config get one long").done().out, "1", "the source has one, if not a good one");
    let folder = server.path("folder");
    std::fs::create_dir(&folder).expect("made");
    std::fs::write(folder.join("a b"), "1").expect("written");
    std::fs::write(folder.join("good"), "1\n").expect("written");
    let folder = folder.display().to_string();
    let output = server.owner(&format!("config import one {folder} --yes")).refused(2);
    assert!(output.contains("a b") && output.contains("--skip"), "{output}");
    server.owner(&format!("config import one {folder} --yes --skip")).done();
    assert_eq!(server.owner("config get one good").done().out, "1");
}
