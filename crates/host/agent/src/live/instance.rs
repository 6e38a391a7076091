//! One instance: start, limits, restarts, and what is reported.

use super::*;

#[tokio::test]
async fn instance_starts_serves_on_own_address_and_reports() {
    let (host, id, app) = host_with_web().await;
    assert!(fetch(&app, "/").await.expect("it answers").contains("hello"));
    assert_eq!(host.control.seen(id), [Change::Preparing, Change::Booting, Change::Ready]);
    let is_listed = |lease: &Lease| lease.running == [id] && lease.generation == Generation::new(1);
    host.control.wait_lease("the lease lists it", is_listed).await;
    host.control.declare(&[&app.stopped()]);
    host.control.wait_collected(id).await;
    let last = host.control.seen(id).split_off(3);
    assert!(
        matches!(last[0], Change::Waiting { reason: Reason::Killed, .. }),
        "it ignores SIGTERM: {last:?}"
    );
    assert_eq!(last[1..], [Change::Stopped, Change::Collected]);
    assert!(!exists(&host.paths().instance(id).dir), "nothing of it is left");
    assert!(!exists(Path::new(&format!("/sys/class/net/{}", holdfast_agent_network::veth::host_end(id)))));
    assert!(fetch(&app, "/").await.is_err());
}

#[tokio::test]
async fn instance_over_memory_limit_is_oom_killed_and_reported() {
    let mut host = Host::new();
    let mut app = script("sleep 0.2; exec tail -c 400m /dev/zero");
    app.spec.memory = ByteSize::from_mib(16);
    host.start_agent().await;
    host.control.declare(&[&app]);
    let crash = host.control.wait_crashed(app.id).await;
    assert!(matches!(crash, Change::Crashed { reason: Reason::OomKilled, restarts: 1, .. }), "{crash:?}");
}

#[tokio::test]
async fn crashed_instance_restarts_with_backoff() {
    let mut host = Host::new();
    let app = script("echo run; exit 3");
    host.start_agent().await;
    host.control.declare(&[&app]);
    let is_fourth = |change: &Change| matches!(change, Change::Crashed { restarts: 4, .. });
    host.control.wait_for(app.id, "crashed four times", is_fourth).await;
    let reports = host.control.reports.lock()[&app.id].clone();
    let crashes: Vec<&Transition> =
        reports.iter().filter(|report| matches!(report.change, Change::Crashed { .. })).collect();
    assert!(crashes.iter().all(|report| matches!(&report.change,
        Change::Crashed { reason: Reason::Exited, detail, .. } if detail == "exit status 3")));
    let waits: Vec<u64> = crashes.windows(2).map(|pair| pair[1].at.since(pair[0].at).as_ms()).collect();
    assert!(waits[0] >= 250 && waits[1] >= 500 && waits[2] >= 1000, "{waits:?}");
    let sequences: Vec<u64> = reports.iter().map(|report| report.sequence).collect();
    assert_eq!(sequences, (1..=sequences.len() as u64).collect::<Vec<_>>(), "each once, in order");
}

#[tokio::test]
async fn a_missing_command_is_a_permanent_failure() {
    let mut host = Host::new();
    let app = command(&["/no/such/program"]);
    host.start_agent().await;
    host.control.declare(&[&app]);
    let failed =
        host.control.wait_for(app.id, "failed", |change| matches!(change, Change::Failed { .. })).await;
    assert!(
        matches!(&failed, Change::Failed { reason: Reason::CommandInvalid, detail } if detail.contains("/no/such/program")),
        "{failed:?}"
    );
    host.control.declare(&[&app.stopped()]);
    host.control.wait_collected(app.id).await;
}

#[tokio::test]
async fn never_ready_instance_stops_after_grace_period() {
    let mut host = Host::new();
    let mut app = web();
    app.spec.command = vec!["/bin/sleep".into(), "1000".into()];
    app.spec.health.as_mut().expect("a probe").grace = DurationMs::from_ms(300);
    host.start_agent().await;
    host.control.declare(&[&app]);
    let crash = host.control.wait_crashed(app.id).await;
    assert!(matches!(crash, Change::Crashed { reason: Reason::HealthTimeout, .. }), "{crash:?}");
    assert_eq!(host.control.count(app.id, |change| *change == Change::Ready), 0);
}

#[tokio::test]
async fn a_hostile_plan_changes_nothing() {
    let (host, id, app) = host_with_web().await;
    let pid = host.pid(id);
    let empty = |generation| fixtures::plan(generation, &[]);
    let mut loopback = fixtures::plan(2, &[1]);
    loopback.instances.values_mut().for_each(|one| one.spec.address = std::net::Ipv6Addr::LOCALHOST);
    let hostile = [
        NodePlan { node: holdfast_types::NodeId::from_u128(78), ..empty(2) },
        NodePlan { cluster: "other".into(), ..empty(2) },
        empty(1),
        loopback,
    ];
    for (index, plan) in hostile.into_iter().enumerate() {
        host.control.plan.send_replace(Some(plan));
        let wanted = format!("holdfast_agent_plans_refused_total {}\n", index + 1);
        eventually!(format!("plan {index} is refused"), host.metrics().await.contains(&wanted));
    }
    assert_eq!(host.pid(id), pid);
    assert!(fetch(&app, "/").await.is_ok());
    // The next valid plan is accepted.
    host.control.declare(&[]);
    let own = host.paths().instance(id);
    wait_until("it is gone", || !exists(&own.dir)).await;
}

#[tokio::test]
async fn a_second_agent_on_the_same_directory_is_refused() {
    let mut host = Host::new();
    host.start_agent().await;
    let refused = host.make().await.err().expect("the directory is taken");
    assert!(matches!(refused, crate::StartError::Locked(_)), "{refused}");
}

#[tokio::test]
async fn files_of_an_instance_are_inaccessible_to_other_host_users() {
    use std::os::unix::fs::PermissionsExt;
    let mode = |path: &Path| {
        let found = std::fs::symlink_metadata(path).unwrap_or_else(|error| panic!("{path:?}: {error}"));
        found.permissions().mode() & 0o7777
    };
    let mut host = Host::new();
    let app = script("cat /bin/busybox > /tool; chmod 4755 /tool; exec sleep 1000");
    // An administrator has opened the directories.
    let instances = &host.paths().instances;
    let runtime = &host.paths().runtime;
    for dir in [&instances, &runtime] {
        std::fs::create_dir_all(dir).expect("made");
        std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o755)).expect("set");
    }
    host.start_instances(&[&app]).await;
    let tool = host.paths().instance(app.id).scratch.join("tool");
    wait_until("it has a setuid program", || exists(&tool) && mode(&tool) == 0o4755).await;
    for dir in [instances, runtime, &host.paths().instance(app.id).dir] {
        assert_eq!(mode(dir), 0o700, "{}", dir.display());
    }
    for name in ["plan", "reports"] {
        wait_until("it is stored", || exists(&host.data().join(name))).await;
        assert_eq!(mode(&host.data().join(name)), 0o600, "{name}");
    }
}
