//! Export and import: round trips, dry runs, and resuming an interrupted import.

use crate::config::config_server::{ConfigServer, OWNER};
use crate::support::{CliExt, line_with, run};
use holdfast_api::Code;
use holdfast_golden::assert_wording;
use serde_json::Value;

fn server() -> ConfigServer {
    ConfigServer::with_namespaces(&["one", "two"])
}

/// The effective values, without their origin.
fn values(server: &ConfigServer, namespace: &str) -> Vec<Value> {
    let rows = server.json(&format!("config list {namespace} --json"));
    let mut rows = rows.as_array().expect("rows").clone();
    for row in &mut rows {
        for from in ["from", "version", "release", "event"] {
            row.as_object_mut().expect("a row").remove(from);
        }
    }
    rows
}

/// The number of keys in which an import with `--json` has found a difference.
fn differences(result: &Value) -> usize {
    result["changes"].as_array().expect("changes").len()
}

fn fill(server: &ConfigServer) {
    server.owner("config set one a=1 a/b=x flag=true --description why --tag db").success();
    let args = ["config", "set", "one", "quoted='\"$x #", "yes=yes", "json={\"value\": [1, null]}"];
    server.run(OWNER, &args, "").success();
    server.run(OWNER, &["config", "set", "one", "--from-file", "text=-"], "ä\n  b\n\n").success();
    let binary = std::fs::File::open(server.file("binary", [0, 255, 10])).expect("opened");
    run(server.command(OWNER, "config set one --from-file bytes=-").stdin(binary)).success();
    server.owner("config set one like=20 --type string").success();
}

#[test]
fn export_import_round_trips() {
    let server = server();
    fill(&server);
    for name in ["out.json", "out.yaml", "out"] {
        let path = server.path(name).display().to_string();
        server.owner(&format!("config export one {path}")).success();
        server.owner(&format!("config export one {path}")).fails(2, &["--replace"]);
        server.owner(&format!("config export one {path} --replace")).success();

        let dry = server.owner(&format!("config import two {path} --dry-run")).success();
        dry.stderr_has(&["+ a/b = x"]);
        assert_wording!("dry run", dry.stdout);
        assert_eq!(values(&server, "two"), Vec::<Value>::new(), "a dry run changes nothing");
        server.owner(&format!("config import two {path}")).fails(5, &["--yes"]);
        server.owner(&format!("config import two {path} --yes")).success();
        assert_eq!(values(&server, "two"), values(&server, "one"), "{name}");
        assert_wording!("repeated import", server.stdout(&format!("config import two {path} --yes")));

        server.owner("config set two extra=1").success();
        server.owner(&format!("config import two {path} --yes")).success();
        assert_eq!(server.stdout("config get two extra"), "1", "a key that the source lacks stays");
        let nothing = server.file("nothing.json", "{}");
        let refused = server.owner(&format!("config import two {nothing} --delete --yes")).exits(2);
        refused.stderr_has(&["holdfast config unset two"]);
        let one = server.file("one.json", r#"{"extra": 1}"#);
        server.owner(&format!("config import two {one} --delete --yes")).success();
        assert_eq!(values(&server, "two").len(), 1);
        server.owner("config unset two extra").success();
        assert_eq!(values(&server, "two"), Vec::<Value>::new());
    }
    let piped = server.stdout("config export one");
    server.run(OWNER, &["config", "import", "two", "-", "--format", "json", "--yes"], &piped).success();
    assert_eq!(values(&server, "two"), values(&server, "one"));
}

#[test]
fn deleted_secret_becomes_readable_only_with_explicit_type() {
    let server = server();
    server.owner("config set one PASSWORD=hunter2 --type secret").success();
    server.owner("config unset one PASSWORD").success();
    std::fs::create_dir(server.path("folder")).expect("made");
    for (name, text) in [
        ("a.json", "{\"PASSWORD\": \"hunter3\"}"),
        ("a.yaml", "PASSWORD: hunter3\n"),
        ("a.env", "PASSWORD=hunter3\n"),
        ("folder/PASSWORD", "hunter3\n"),
    ] {
        let file = server.file(name, text);
        let source = file.trim_end_matches("/PASSWORD");
        let refused = server.owner(&format!("config import one {source} --yes")).exits(2).stderr;
        assert!(refused.contains("PASSWORD") && refused.contains("--type secret"), "{name}: {refused}");
        server.owner("config get one PASSWORD").exits(4);
    }
    let file = server.file("typed.json", r#"{"PASSWORD": {"kind": "string", "value": "open"}}"#);
    server.owner(&format!("config import one {file} --yes")).success();
    assert_eq!(server.stdout("config get one PASSWORD"), "open");
}

#[test]
fn shell_export_is_valid_shell_and_reports_losses() {
    let server = server();
    fill(&server);
    let path = server.path("prod.env").display().to_string();
    let output = server.owner(&format!("config export one {path}")).success();
    assert_wording!("losses of a shell export", output.stderr);
    let script = format!(". {path}; printf '%s|' \"$A\" \"$A_B\" \"$QUOTED\" \"$TEXT\"");
    let read = run(std::process::Command::new("sh").args(["-c", &script]));
    assert_eq!(read.stdout, "1|x|'\"$x #|ä\n  b\n\n|");
    let back = server.json(&format!("config import one {path} --yes --json"));
    assert_eq!(differences(&back), 0, "names map back to their keys: {back}");
    server.owner("config set one a_b=other").success();
    let refused = server.owner("config export one - --format dotenv").exits(2);
    assert_wording!("two keys for one variable", refused.error());
    let file = server.file("which.env", "A_B=y\nNEW=1\n");
    let refused = server.owner(&format!("config import one {file} --delete --yes")).exits(2);
    refused.stderr_has(&["a/b", "a_b"]);
    assert_wording!("one variable for two keys", refused.error());
    server.owner(&format!("config import one {file} --delete --yes --skip")).success();
    let keys = values(&server, "one").iter().map(|row| row["key"].to_string()).collect::<Vec<_>>();
    assert_eq!(keys, [r#""NEW""#, r#""a/b""#, r#""a_b""#]);
}

#[test]
fn large_import_is_rejected_upfront_or_resumes_after_kill() {
    let server = server();
    let many: serde_json::Map<String, Value> =
        (0..600).map(|nth| (format!("k{nth:03}"), nth.into())).collect();
    let file = server.file("many.json", Value::Object(many).to_string());
    let import = format!("config import one {file} --yes");
    server.owner("config namespaces set one --entries 300").success();
    server.owner(&import).fails(5, &[" 512 ", " 300"]).has_code(Code::TooMany);
    server.owner("config namespaces set one --entries 1000").success();
    server.owner("config rollout stages one 10%").success();
    let shown = server.stdout("config rollout stages one");
    assert_eq!(shown, "releases of one are rolled out in stages: 10%\n");
    assert_wording!("large import in stages", server.owner(&import).exits(5).error());
    server.owner("config rollout stages one --inherit").success();
    assert_wording!("no stages", server.stdout("config rollout stages one"));
    server.run(OWNER, &["config", "rollout", "stages", "one", ""], "").success();
    assert_eq!(values(&server, "one"), Vec::<Value>::new());

    let killer = server.file("killer", "call.answered 2");
    let killed = server.run_with(&[("HOLDFAST_KILL_AT", &killer)], &import);
    assert_eq!((killed.code, values(&server, "one").len()), (-1, 512), "{killed:?}");
    assert!(killed.stderr.contains("k099 = 99") && !killed.stderr.contains("k100 = 100"), "{killed:?}");
    assert_wording!("differences left out", line_with(&killed.stderr, " 500 "));
    let rest = server.json(&format!("{import} --json"));
    assert_eq!((rest["unchanged"].as_u64(), rest["receipts"].as_array().map(Vec::len)), (Some(512), Some(1)));
    assert_eq!(values(&server, "one").len(), 600);
    let releases = server.json("config history one --json");
    assert_eq!(releases.as_array().map(Vec::len), Some(3));
}

#[test]
fn dry_run_reports_schema_violations() {
    let server = server();
    let schema = server.file("schema.json", r#"{"properties":{"pool":{"type":"number","maximum":100}}}"#);
    server.owner(&format!("config schema one --set {schema}")).success();
    let file = server.file("values.yaml", "pool: 200\nhost: db-1\n");
    let dry = server.owner(&format!("config import one {file} --dry-run"));
    assert_eq!(dry.code, 2, "same exit code as the import: {dry:?}");
    assert_wording!("schema violated", line_with(&dry.stderr, "! pool "));
    server.owner(&format!("config import one {file} --yes")).exits(2).has_code(Code::InvalidValue);
    server.owner(&format!("config import one {file} --yes --skip")).success();
    assert_eq!(server.stdout("config get one host"), "db-1");
    server.owner("config get one pool").exits(4);
}

#[test]
fn values_match_across_formats_and_respelling_is_reported() {
    let server = server();
    let schema = server.file("schema.json", r#"{"properties":{"ratio":{"type":"number"}}}"#);
    server.owner(&format!("config schema one --set {schema}")).success();
    server.owner("config set one pool=1.5").success();
    let documents = [
        ("a.yaml", "python: 3.10\nmode: 0644\nbegins: 2026-12-24\nratio: 0.50\npool: 2.50\n"),
        ("a.toml", "python = 3.10\nmode = \"0644\"\nbegins = 2026-12-24\nratio = 0.50\npool = 2.50\n"),
        ("a.env", "python=3.10\nmode=0644\nbegins=2026-12-24\nratio=0.50\npool=2.50\n"),
    ];
    for (name, text) in documents {
        let output = server.owner(&format!("config import one {} --yes", server.file(name, text))).success();
        for becomes in ["ratio: 0.50 is a number and becomes 0.5", "pool: 2.50 is a number and becomes 2.5"] {
            assert!(output.stderr.contains(becomes), "{name}: {}", output.stderr);
        }
        let rows = values(&server, "one");
        let is = |row: &Value| format!("{} {} {}", row["key"], row["kind"], row["value"]).replace('"', "");
        let wanted = [
            "begins string 2026-12-24",
            "mode string 0644",
            "pool number 2.5",
            "python string 3.10",
            "ratio number 0.5",
        ];
        assert_eq!(rows.iter().map(is).collect::<Vec<_>>(), wanted, "{name}");
        server.owner("config set one pool=1.5").success();
    }
    let json = server.file("a.json", "{\n\"python\": 3.10}");
    let output = server.owner(&format!("config import two {json} --yes")).success();
    output.stderr_has(&["line 2: python: 3.10 is a number and becomes 3.1"]);
    server.run(OWNER, &["config", "set", "two", "--from-file", "line=-"], "hunter2\n").success();
    assert_eq!(server.stdout("config get two line"), "hunter2");
}

#[test]
fn import_under_review_creates_draft_only_once() {
    let server = server();
    server.owner("config namespaces create three --direct no --approvals 1").success();
    let file = server.file("some.yaml", "a: 1\nb: [1, 2]\n");
    let output = server.owner(&format!("config import three {file} --yes")).success();
    output.stderr_has(&["next: holdfast config submit chg_"]);
    assert_eq!(server.json(&format!("config import three {file} --yes --json"))["proposed"], 2);
    let stages = || {
        let changes = server.json("config changes three --json");
        let stage = |change: &Value| change["stage"].as_str().expect("a word").to_owned();
        changes.as_array().expect("changes").iter().map(stage).collect::<Vec<_>>()
    };
    assert_eq!(stages(), ["draft"]);

    // Same state as after an import that created a draft but failed to submit it.
    let submit = format!("config import three {file} --yes --submit --json");
    assert_eq!(differences(&server.json(&submit)), 0);
    assert_eq!(stages(), ["in_review"]);
    let again = server.json(&submit);
    assert_eq!((differences(&again), &again["receipts"]), (0, &serde_json::json!([])));
    assert_eq!(stages(), ["in_review"]);
    server.owner("config reject --reason no --yes").success();
    assert_eq!(differences(&server.json(&submit)), 2);
    assert_eq!(stages(), ["in_review", "rejected"], "a rejected change blocks no new one");
}

#[test]
fn import_submits_only_own_drafts() {
    let server = server();
    server.owner("config namespaces create three --direct no --approvals 1").success();
    for name in ["ann", "bob"] {
        server.add_user(name, "admin");
    }
    let import = |name: &str, text: &str| format!("config import three {} --yes", server.file(name, text));
    let first = import("a.yaml", "a: 1\n");
    let second = import("b.yaml", "b: 1\n");
    server.run_as("ann", &first).success();
    let submitted = server.run_as("bob", &format!("{first} --submit --json")).expect_json();
    assert_eq!(differences(&submitted), 1);
    server.run_as("ann", &second).success();
    let submitted = server.run_as("ann", &format!("{second} --submit --json")).expect_json();
    assert_eq!(differences(&submitted), 0);

    let changes = server.json("config changes three --json");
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
        ("d.env", "A=1\nB\n", "d.env:2:1: expected NAME=value"),
        ("e.json", r#"{"a": {"kind": "number", "value": "x"}}"#, "a: it is not a number"),
        ("f.txt", "", "--format"),
    ] {
        let file = server.file(name, text);
        let output = server.owner(&format!("config import one {file} --yes")).exits(2).stderr;
        assert!(output.contains(expected), "{name}: {output}");
    }
    let file = server
        .file("long.json", format!("{{\"a b\": 1, \"long\": \"{}\", \"short\": 1}}", "x".repeat(2 << 20)));
    server.owner("config set one long=1").success();
    let output = server.owner(&format!("config import one {file} --yes")).exits(2);
    output.has_code(Code::InvalidValue).stderr_has(&["error: 2 ", "--skip"]);
    server.owner(&format!("config import one {file} --yes --skip --delete")).success();
    assert_eq!(server.stdout("config get one short"), "1");
    assert_eq!(server.stdout("config get one long"), "1", "--delete keeps a skipped key");
    let folder = server.path("folder");
    std::fs::create_dir(&folder).expect("made");
    server.file("folder/a b", "1");
    server.file("folder/good", "1\n");
    let folder = folder.display().to_string();
    server.owner(&format!("config import one {folder} --yes")).fails(2, &["a b", "--skip"]);
    server.owner(&format!("config import one {folder} --yes --skip")).success();
    assert_eq!(server.stdout("config get one good"), "1");
}
