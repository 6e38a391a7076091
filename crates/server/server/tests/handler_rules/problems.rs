//! How the list of problems groups causes, judges backups, and stays bounded.

use holdfast_api::{BackupFault, CertificateFault, Fault, NodeFault, Passed, ProblemList};
use holdfast_domain::plan::{Difference, Severity};
use holdfast_resources_apps::problems::Grouping;
use holdfast_resources_cluster::problems::{PROBLEMS_MAX, finished, servers::check_backups};
use holdfast_types::{EnvHealth, EventId, Timestamp, manifest::EnvLabel};
use serde_json::{Value, json};

fn parsed<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("valid")
}

fn line(fault: Value) -> Difference {
    Difference {
        health: EnvHealth::Down,
        severity: Severity::Problem,
        fault: parsed(fault),
        since: EventId::ZERO,
    }
}

fn labels() -> [EnvLabel; 2] {
    ["one/prod", "two/prod"].map(|label| label.parse().expect("a label"))
}

#[test]
fn wildcard_certificate_and_edge_are_one_problem_each() {
    let row = |name: &str| {
        let certificate = json!({ "fingerprint": format!("sha256:{}", "a".repeat(64)), "uploaded": true,
            "names": ["*.shop.test"], "issuer": "CA", "not_before": 0, "not_after": 0 });
        parsed(json!({ "name": format!("{name}.shop.test"), "state": "expired", "certificate": certificate }))
    };
    let mut list = ProblemList::default();
    let mut grouping = Grouping::new(&mut list);
    grouping.add_certificates(&[row("one"), row("two")], Timestamp::ZERO);
    for env in labels() {
        let route = json!({ "http": { "host": format!("{}.shop.test", env.app), "path": "/" } });
        let causes =
            json!([{ "cause": "no_certificate", "detail": "" }, { "cause": "edge", "detail": "port" }]);
        grouping.add_environment(
            &env,
            &[line(json!({ "kind": "route_closed", "route": route, "causes": causes }))],
        );
    }
    let name = parsed(json!("*.shop.test"));
    let expired = Fault::Certificate { name, state: CertificateFault::Expired, error: None };
    let faults: Vec<&Fault> = list.problems.iter().map(|row| &row.fault).collect();
    assert_eq!(faults, [&expired, &Fault::RoutesClosed { detail: "port".to_owned() }]);
    assert!(list.problems.iter().all(|row| row.affects == labels()), "{list:#?}");
}

#[test]
fn fault_of_a_host_is_counted_with_the_hosts_problem() {
    let host = Fault::Host { name: parsed(json!("a")), state: NodeFault::Offline { hold: None } };
    let mut list = ProblemList { problems: vec![host.clone().into()], ..ProblemList::default() };
    let mut grouping = Grouping::new(&mut list);
    for env in labels() {
        grouping.add_environment(&env, &[line(json!({ "kind": "edge_silent", "node": "a" }))]);
    }
    let [row] = &list.problems[..] else { panic!("{list:#?}") };
    assert_eq!((&row.fault, &row.affects[..]), (&host, &labels()[..]));
}

#[test]
fn full_list_keeps_the_worst_and_counts_the_rest() {
    let mut list =
        ProblemList { passed: vec![Passed::Nodes { count: 0, ready: 0 }], ..ProblemList::default() };
    list.problems.resize(PROBLEMS_MAX, Fault::NoHosts { has_apps: false }.into());
    list.problems.push(Fault::NoQuorum.into());
    let list = finished(list);
    assert_eq!((&list.problems[0].fault, list.problems.len()), (&Fault::NoQuorum, PROBLEMS_MAX));
    assert_eq!((list.omitted, list.passed), (1, Vec::new()));
}

fn backup_fault(last_days: u64, drill_days: u64, failures: Value) -> Option<BackupFault> {
    let row = |days: u64| json!({ "id": "b", "event": 1, "at": 0, "age_ms": days * 86_400_000 });
    let status = json!({ "last": row(last_days), "drill": row(drill_days), "failures": failures });
    check_backups(Some(&serde_json::from_value(status).expect("a status"))).err()
}

#[test]
fn log_backup_is_a_problem_when_failing_old_or_unproven() {
    let failure =
        |goes_on: bool| json!([{ "step": "archive", "why": "no space", "at": 0, "goes_on": goes_on }]);
    assert_eq!(backup_fault(1, 7, failure(false)), None);
    assert!(matches!(backup_fault(1, 7, failure(true)), Some(BackupFault::Failing { .. })));
    assert!(matches!(backup_fault(3, 7, json!([])), Some(BackupFault::Old { .. })));
    assert!(matches!(backup_fault(1, 15, json!([])), Some(BackupFault::Unproven { .. })));
    assert_eq!(check_backups(None), Err(BackupFault::Disabled));
}
