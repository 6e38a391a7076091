//! Monitoring: the metrics of every role, the alert rules, and the dashboard.
//!
//! `promtool` (Debian's package `prometheus`) validates them. Rules and dashboard may use only metrics that a
//! real `up` with backups and its log on PostgreSQL exports. Needs root for the agent.

use crate::support::{get_page, run, write_key};
use crate::up::{Roles, UpFixture};
use holdfast_testkit::{Postgres, cluster::TIMEOUT, wait_for};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::Write,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};

/// The maximum number of series per role in a small installation. Catches unbounded labels.
const MAX_SERIES: usize = 500;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().expect("the repository")
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn promtool(arguments: &[&str], input: &str) -> Output {
    let mut child = Command::new("promtool")
        .args(arguments)
        .current_dir(root().join("ops/prometheus"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("promtool, of the package prometheus: make setup");
    child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("it reads");
    child.wait_with_output().expect("it ends")
}

fn passes(arguments: &[&str], input: &str) {
    let output = promtool(arguments, input);
    let text =
        [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    assert!(output.status.success(), "promtool {arguments:?}: {text}");
}

/// The unquoted value of each `key:` line in a YAML text.
fn values<'a>(text: &'a str, key: &str) -> Vec<&'a str> {
    let of = |line: &'a str| line.trim_start().trim_start_matches("- ").strip_prefix(key)?.strip_prefix(": ");
    text.lines().filter_map(of).map(|value| value.trim_matches(['"', '\''])).collect()
}

/// All `holdfast_` metric names in a text.
fn names(text: &str) -> BTreeSet<String> {
    let is_part = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '_';
    let words = text.split(|letter| !is_part(letter));
    words.filter(|word| word.starts_with("holdfast_")).map(str::to_owned).collect()
}

/// The rule test files: for alerts that fire within an hour, and for those that take a day.
const TESTS: [&str; 2] = ["holdfast.rules.test.yml", "holdfast.rules.days.test.yml"];

fn tests_of_rules() -> String {
    TESTS.map(|name| read(&format!("ops/prometheus/{name}"))).concat()
}

/// The parts of one promtool rule test: its input series, evaluation time and expected alerts.
struct RuleTest<'a> {
    interval: &'a str,
    series: &'a str,
    when: &'a str,
    alerts: &'a str,
}

impl<'a> RuleTest<'a> {
    fn find(tests: &'a str, name: &str) -> Self {
        let (_, test) =
            tests.split_once(&format!("  - name: {name}\n")).unwrap_or_else(|| panic!("no {name}"));
        let test = test.split("  - name: ").next().expect("the test itself");
        let cut = |text: &'a str, at: &str| text.split_once(at).unwrap_or_else(|| panic!("{name}: no {at}"));
        let (interval, rest) = cut(test, "    input_series:\n");
        let (series, rest) = cut(rest, "    alert_rule_test:\n");
        let (when, alerts) = cut(rest, "        exp_alerts:");
        Self { interval, series, when, alerts: alerts.trim_start_matches('\n') }
    }

    /// The input series with an extra label.
    fn series_of(&self, label: &str, value: &str) -> String {
        self.series.replace('{', &format!("{{{label}=\"{value}\", "))
    }

    /// The expected alerts with an extra label.
    fn alerts_of(&self, label: &str, value: &str) -> String {
        let labels = "exp_labels:\n";
        self.alerts.replace(labels, &format!("{labels}              {label}: {value}\n"))
    }
}

fn dashboard() -> Value {
    serde_json::from_str(&read("ops/grafana/holdfast.json")).expect("JSON")
}

/// Every expression of the dashboard, by the title of its panel.
fn expressions() -> Vec<(String, String)> {
    let panels = dashboard()["panels"].as_array().expect("panels").clone();
    let of = |panel: &Value| {
        let title = panel["title"].as_str().expect("a title").to_owned();
        let targets = panel["targets"].as_array().cloned().unwrap_or_default();
        let expr = |target: Value| target["expr"].as_str().expect("an expression").to_owned();
        targets.into_iter().map(expr).map(|expr| (title.clone(), expr)).collect::<Vec<_>>()
    };
    panels.iter().flat_map(of).collect()
}

/// Runs promtool's tests against one rule. With the whole file, each test would evaluate all rules at every step.
fn test_alert(alert: &str, interval: &str, tests: &str) {
    let all = read("ops/prometheus/holdfast.rules.yml");
    let start = format!("      - alert: {alert}\n");
    let (_, rest) = all.split_once(&start).unwrap_or_else(|| panic!("no alert {alert}"));
    let rule: String = rest.split_inclusive('\n').take_while(|line| line.starts_with("        ")).collect();
    let dir = tempfile::tempdir().expect("a directory");
    let rules = format!("groups:\n  - name: one\n    rules:\n{start}{rule}");
    fs::write(dir.path().join("rules.yml"), rules).expect("written");
    let file = dir.path().join("tests.yml");
    let tests = format!("rule_files: [rules.yml]\nevaluation_interval: {interval}\ntests:\n{tests}");
    fs::write(&file, tests).expect("written");
    passes(&["test", "rules", &file.display().to_string()], "");
}

#[test]
fn alerts_fire_only_when_expected() {
    // The files with the tokens exist only where an operator has installed them.
    passes(&["check", "config", "--syntax-only", "prometheus.yml"], "");
    passes(&["check", "rules", "holdfast.rules.yml"], "");
    for file in TESTS {
        let text = read(&format!("ops/prometheus/{file}"));
        let mut by_alert: BTreeMap<&str, String> = BTreeMap::new();
        for test in text.split("  - name: ").skip(1) {
            *by_alert.entry(values(test, "alertname")[0]).or_default() += &format!("  - name: {test}");
        }
        let interval = values(&text, "evaluation_interval")[0];
        by_alert.iter().for_each(|(alert, tests)| test_alert(alert, interval, tests));
    }
    let rules = read("ops/prometheus/holdfast.rules.yml");
    let tests = tests_of_rules();
    let tried: BTreeSet<&str> = values(&tests, "name").into_iter().collect();
    let alerts = values(&rules, "alert");
    assert!(alerts.len() >= 20, "{alerts:?}");
    for alert in &alerts {
        for how in ["fires", "is silent"] {
            assert!(tried.contains(&*format!("{alert} {how}")), "no test in which {alert} {how}");
        }
    }
    for key in ["severity", "summary", "runbook"] {
        assert_eq!(values(&rules, key).len(), alerts.len(), "each alert has a {key}");
    }
    let severities: BTreeSet<&str> = values(&rules, "severity").into_iter().collect();
    assert_eq!(severities, BTreeSet::from(["critical", "warning"]));
}

/// Tests each alert with two clusters that have the same server addresses. The cases are derived from the
/// alert's "fires" and "is silent" tests, so every alert is covered.
#[test]
fn fm_m1_alerts_distinguish_clusters_in_one_prometheus() {
    let rules = read("ops/prometheus/holdfast.rules.yml");
    for file in TESTS {
        let tests = read(&format!("ops/prometheus/{file}"));
        let interval = values(&tests, "evaluation_interval")[0];
        for alert in values(&rules, "alert") {
            if tests.contains(&format!("  - name: {alert} fires\n")) {
                test_alert(alert, interval, &beside_another_cluster(alert, &tests));
            }
        }
    }
}

/// The tests of one alert: a failing cluster beside a healthy one (by either label), and two failing ones.
fn beside_another_cluster(alert: &str, tests: &str) -> String {
    let ill = RuleTest::find(tests, &format!("{alert} fires"));
    let well = RuleTest::find(tests, &format!("{alert} is silent"));
    assert_eq!(ill.interval, well.interval, "{alert}: both tests have one interval");
    let test = |name: &str, series: [String; 2], alerts: &str| {
        let interval = ill.interval;
        let when = ill.when;
        let series = series.concat();
        let given = format!("  - name: {alert}, {name}\n{interval}    input_series:\n{series}");
        format!("{given}    alert_rule_test:\n{when}        exp_alerts:\n{alerts}")
    };
    let one = |label: &str| {
        let series = [ill.series_of(label, "prod"), well.series_of(label, "staging")];
        test(&format!("one ill by {label}"), series, &ill.alerts_of(label, "prod"))
    };
    let label = "holdfast_cluster";
    let both = ["prod", "staging"];
    let alerts = both.map(|cluster| ill.alerts_of(label, cluster)).concat();
    [one("cluster"), one(label), test("both ill", both.map(|name| ill.series_of(label, name)), &alerts)]
        .concat()
}

#[test]
fn every_alert_has_a_runbook() {
    let index = read("docs/runbooks/README.md");
    for page in values(&read("ops/prometheus/holdfast.rules.yml"), "runbook") {
        assert!(root().join(page).exists(), "{page} is not there");
        let name = page.rsplit('/').next().expect("a file");
        assert!(index.contains(&format!("]({name})")), "docs/runbooks/README.md does not lead to {name}");
    }
}

#[test]
fn single_dashboard_has_valid_expressions() {
    let dashboard = dashboard();
    for key in ["uid", "title", "schemaVersion", "panels", "templating", "time", "refresh"] {
        assert!(!dashboard[key].is_null(), "{key} is missing");
    }
    let panels = dashboard["panels"].as_array().expect("panels");
    let ids: BTreeSet<u64> = panels.iter().filter_map(|panel| panel["id"].as_u64()).collect();
    assert_eq!(ids.len(), panels.len(), "an id for each panel");
    let mut rows = Vec::new();
    for panel in panels {
        let place: Vec<_> =
            ["h", "w", "x", "y"].iter().filter_map(|key| panel["gridPos"][key].as_u64()).collect();
        assert_eq!(place.len(), 4, "{panel}");
        assert!(place[1] + place[2] <= 24, "wider than the grid: {panel}");
        if panel["type"] == "row" {
            rows.push(panel["title"].as_str().expect("a title"));
        } else {
            assert!(!panel["description"].as_str().expect("a description").is_empty(), "{panel}");
            assert!(!panel["targets"].as_array().expect("targets").is_empty(), "{panel}");
            assert_eq!(panel["datasource"]["uid"], "${datasource}", "any data source can be chosen: {panel}");
        }
    }
    assert_eq!(rows, ["Overview", "Cluster", "Edges", "Agents", "Volumes", "Apps and hosts"]);
    // Wrap the expressions in recording rules, so that promtool parses them.
    let mut rules = "groups:\n  - name: dashboard\n    rules:\n".to_owned();
    for (nth, (_, expr)) in expressions().iter().enumerate() {
        let expr = serde_json::to_string(expr).expect("text");
        rules.push_str(&format!("      - record: panel:{nth}:value\n        expr: {expr}\n"));
    }
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(file.path(), rules).expect("written");
    passes(&["check", "rules", &file.path().display().to_string()], "");
}

/// Starts an `up` that backs itself up. With its log in a database, it exports all metrics.
fn start_with_backups(database: &Postgres) -> UpFixture {
    let mut fixture = UpFixture::new(Roles::All);
    fs::create_dir(fixture.dir.path().join("backups")).expect("created");
    write_key(&fixture.dir.path().join("key"), 0);
    let mut command = fixture.up();
    command.args(["--log", &database.url(), "--log-standby", "none"]);
    command.args(["--backup-to", "backups", "--backup-key-file", "key", "--backup-archive", "1s"]);
    fixture.start_with(command.args(["--backup-every", "2s", "--backup-drill", "2s"]));
    fixture
}

/// The metrics of server, agent and edge.
fn metrics_pages(fixture: &UpFixture) -> Option<[String; 3]> {
    let [api, _, _, agent, edge] = fixture.ports;
    let page = |port: u16| get_page(&format!("127.0.0.1:{port}"), "/metrics");
    Some([page(api)?, page(agent)?, page(edge)?])
}

/// The type of each metric on a page. Asserts that `HELP` and `TYPE` precede every sample.
fn kinds(page: &str) -> BTreeMap<String, String> {
    let mut kinds = BTreeMap::new();
    let mut helped = BTreeSet::new();
    for line in page.lines() {
        if let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            assert!(!help.trim().is_empty() && helped.insert(name.to_owned()), "{line}");
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' '))
        {
            assert!(helped.contains(name), "no HELP before: {line}");
            assert!(kinds.insert(name.to_owned(), kind.to_owned()).is_none(), "twice: {line}");
        } else {
            let name = line.split(['{', ' ']).next().expect("a name");
            let ends = ["_bucket", "_sum", "_count"].iter().find_map(|end| name.strip_suffix(end));
            let histogram = ends.and_then(|name| kinds.get(name)).is_some_and(|kind| kind == "histogram");
            assert!(kinds.contains_key(name) || histogram, "no TYPE before: {line}");
        }
    }
    kinds
}

/// Checks `holdfast doctor` against a healthy server and an unreachable one.
fn check_doctor(fixture: &UpFixture, server: &str) {
    let look = |server: &str| {
        let output =
            run(fixture.command().args(["doctor", "--json", "--data-dir", "data", "--server", server]));
        let report = output.json().expect("a report");
        let findings = report["findings"].as_array().expect("findings").clone();
        let wanting = findings.iter().filter(|finding| finding["verdict"] == "attention");
        assert!(wanting.clone().all(|finding| finding["next"].is_string()), "each has a command: {report}");
        let code = i32::from(wanting.count() > 0);
        assert_eq!((output.code, &report["ok"]), (code, &Value::Bool(code == 0)), "{report}");
        findings
    };
    let verdict = |findings: &[Value], check: &str| {
        let found = findings.iter().find(|finding| finding["check"] == check);
        found.map(|finding| finding["verdict"].as_str().expect("a word").to_owned())
    };
    let well = look(server);
    for check in [
        "programs", "cgroups", "server", "clock", "ready", "token", "members", "database", "nodes", "views",
        "backups",
    ] {
        assert_eq!(verdict(&well, check).as_deref(), Some("ok"), "{check}: {well:?}");
    }
    let away = look("http://127.0.0.1:1");
    assert_eq!(verdict(&away, "server").as_deref(), Some("attention"), "{away:?}");
}

#[test]
fn rules_and_dashboard_use_exported_metrics() {
    let database = Postgres::primary(None, &Postgres::memory_dir()).expect("a database");
    let fixture = start_with_backups(&database);
    let wanted = [
        "holdfast_backup_age_seconds{",
        "holdfast_backup_drill_age_seconds{",
        "holdfast_archive_age_seconds{",
    ];
    let pages = wait_for("the metrics of all roles, a backup and a drill", TIMEOUT, || {
        // Also wait for the saved context, which has the owner's token.
        let pages = metrics_pages(&fixture).filter(|_| fixture.context().exists())?;
        let leases = pages[0].matches("\nholdfast_lease_age_seconds{").count() == 2;
        (leases && wanted.iter().all(|name| pages[0].contains(name))).then_some(pages)
    })
    .unwrap_or_else(|error| panic!("{error}: {:?}", metrics_pages(&fixture)));
    fixture.cli(&["cluster", "snapshot"]).success();
    check_doctor(&fixture, &fixture.url());
    let mut exported = BTreeSet::new();
    for page in metrics_pages(&fixture).into_iter().chain([pages]).flatten() {
        passes(&["check", "metrics"], &page);
        for (name, kind) in kinds(&page) {
            if kind == "histogram" {
                exported.extend(["_bucket", "_sum", "_count"].map(|end| format!("{name}{end}")));
            }
            exported.insert(name);
        }
        let series = page.lines().filter(|line| !line.starts_with('#')).count();
        assert!(series <= MAX_SERIES, "{series} series");
    }
    // `holdfast_cluster` is a label, not a metric. Every sample of a server has it.
    let [page, ..] = metrics_pages(&fixture).expect("it runs");
    let named = |line: &str| line.starts_with('#') || line.contains("holdfast_cluster=\"");
    assert!(page.lines().all(named), "{page}");
    exported.insert("holdfast_cluster".to_owned());
    let rules = values(&read("ops/prometheus/holdfast.rules.yml"), "alert").len();
    assert!(rules > 0);
    let mut read_by: Vec<(String, String)> = expressions();
    read_by.push(("rules".into(), read("ops/prometheus/holdfast.rules.yml")));
    read_by.push(("tests of rules".into(), tests_of_rules()));
    for (where_from, text) in read_by {
        for name in names(&text) {
            assert!(exported.contains(&name), "{name} of {where_from} is not exported: {exported:?}");
        }
    }
}
