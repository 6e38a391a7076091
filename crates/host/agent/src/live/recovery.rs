//! Recovery after failures of the agent, the control plane, and the host.

use super::*;

#[tokio::test]
async fn fm_g_agent_restart_adopts_running_instances() {
    let mut host = Host::new();
    let all = [web(), web()];
    host.start_instances(&all.each_ref()).await;
    let pids = all.each_ref().map(|app| host.pid(app.id));
    host.kill_agent().await;
    for app in &all {
        assert!(fetch(app, "/").await.is_ok(), "instances run without an agent");
    }
    host.control.is_gone.store(true, Ordering::Relaxed);
    host.start_agent().await;
    host.control.is_gone.store(false, Ordering::Relaxed);
    let control = Arc::clone(&host.control);
    control.leases.lock().clear();
    wait_until("both are adopted", || control.leases.lock().iter().any(|lease| lease.running.len() == 2))
        .await;
    for (app, pid) in all.iter().zip(pids) {
        assert_eq!(host.pid(app.id), pid, "the same process");
        assert!(fetch(app, "/").await.is_ok());
        assert_eq!(
            control.seen(app.id),
            [Change::Preparing, Change::Booting, Change::Ready],
            "reported once"
        );
    }
}

#[tokio::test]
async fn exit_during_agent_downtime_is_reported_and_restarted() {
    let (mut host, id, app) = host_with_web().await;
    host.kill_agent().await;
    kill(host.pid(id));
    let exit = &host.paths().instance(id).exit;
    wait_until("the monitor has written the status", || exists(exit)).await;
    host.start_agent().await;
    host.control.wait_crashed(id).await;
    eventually!("it is ready again", host.control.count(id, |change| *change == Change::Ready) == 2);
    let crash = host.control.wait_crashed(id).await;
    assert!(
        matches!(&crash, Change::Crashed { reason: Reason::Killed, detail, .. } if detail == "killed by signal 9"),
        "{crash:?}"
    );
    assert!(fetch(&app, "/").await.is_ok());
}

#[tokio::test]
async fn fm_a2_stored_plan_starts_offline_after_power_loss() {
    let mut host = Host::new();
    let all = [web(), web()];
    host.start_instances(&all.each_ref()).await;
    host.kill_agent().await;
    all.iter().for_each(|app| host.cut_power(app.id));
    // The second one also loses its runtime state, because /run is empty after a boot.
    std::fs::remove_dir_all(host.paths().runtime.join(all[1].id.to_string())).expect("it had state");
    host.control.is_gone.store(true, Ordering::Relaxed);
    host.start_agent().await;
    for app in &all {
        eventually!("it answers again", fetch(app, "/").await.is_ok());
    }
    host.control.is_gone.store(false, Ordering::Relaxed);
    for app in &all {
        let crash = host.control.wait_crashed(app.id).await;
        assert!(matches!(&crash, Change::Crashed { reason: Reason::Interrupted, .. }), "{crash:?}");
    }
}

#[tokio::test]
async fn fm_a_crashed_instances_restart_without_control_plane() {
    let (host, id, app) = host_with_web().await;
    host.control.is_gone.store(true, Ordering::Relaxed);
    let pid = host.pid(id);
    kill(pid);
    let is_new = || {
        let text = std::fs::read_to_string(host.paths().instance(id).bundle.join("pid")).unwrap_or_default();
        text.trim().parse::<i32>().is_ok_and(|found| found != pid)
    };
    eventually!("it came back", is_new() && fetch(&app, "/").await.is_ok());
    assert_eq!(host.control.count(id, |change| matches!(change, Change::Crashed { .. })), 0, "offline");
    host.control.is_gone.store(false, Ordering::Relaxed);
    host.control.wait_crashed(id).await;
}

#[tokio::test]
async fn an_instance_whose_monitor_died_is_left_running() {
    let (mut host, id, app) = host_with_web().await;
    let pid = host.pid(id);
    processes_with(&id.to_string()).into_iter().for_each(kill);
    host.kill_agent().await;
    host.start_agent().await;
    host.control.leases.lock().clear();
    host.control.wait_adopted(id).await;
    assert_eq!(host.pid(id), pid);
    assert!(fetch(&app, "/").await.is_ok());
    kill(pid);
    let crash = host.control.wait_crashed(id).await;
    assert!(matches!(crash, Change::Crashed { reason: Reason::Killed, .. }), "{crash:?}");
}

#[tokio::test]
async fn a_start_that_was_never_reported_is_reported_when_adopted() {
    let (mut host, id, _) = host_with_web().await;
    let pid = host.pid(id);
    host.kill_agent().await;
    // As after a power failure before any report was durable.
    for name in ["reports", "reports.previous"] {
        let _ = std::fs::remove_file(host.data().join(name));
    }
    host.control.reports.lock().clear();
    host.start_agent().await;
    host.control.wait_ready(id).await;
    assert_eq!(host.control.seen(id), [Change::Booting, Change::Ready]);
    assert_eq!(host.pid(id), pid);
}

#[tokio::test]
async fn agent_starts_with_corrupt_reports_and_busy_metrics_port() {
    let (mut host, id, _) = host_with_web().await;
    let pid = host.pid(id);
    host.kill_agent().await;
    for name in ["reports", "reports.previous"] {
        std::fs::write(host.data().join(name), "nothing that was ever stored").expect("damaged");
    }
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    host.metrics_wanted = taken.local_addr().expect("bound");
    host.start_agent().await;
    assert_eq!(host.metrics, None, "not yet");
    // This control plane ignores sequence numbers that are not higher than its last one.
    eventually!("it is ready again", host.control.count(id, |change| *change == Change::Ready) == 2);
    assert_eq!(host.pid(id), pid, "adopted, not started again");
    assert!(exists(&host.data().join("reports.damaged-1")), "kept for the operator");
    drop(taken);
    host.metrics = Some(host.metrics_wanted);
    let connect = || tokio::net::TcpStream::connect(host.metrics_wanted);
    eventually!("metrics are served", connect().await.is_ok());
    assert!(host.metrics().await.contains("holdfast_agent_adoptions_total 1"));
}
