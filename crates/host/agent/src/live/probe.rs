//! Probes of real instances: by listening ports, by a program, and over the network.

use super::*;

/// An instance without a probe: it is ready when it listens.
fn unprobed(text: &str) -> Instance {
    let mut app = script(text);
    app.spec.ports = [("http".parse().expect("a name"), 8080)].into();
    app
}

fn exec(probe: &str) -> Instance {
    let mut app = script("exec sleep 1000");
    app.spec.variables = [("MODE".to_owned(), "fast".to_owned())].into();
    app.spec.health = Some(Health {
        command: vec!["/bin/sh".into(), "-c".into(), probe.into()],
        interval: DurationMs::from_ms(100),
        timeout: DurationMs::from_ms(300),
        grace: DurationMs::from_secs(60),
        ..Health::new(HealthKind::Exec, None)
    });
    app
}

fn is_late(change: &Change, why: &str) -> bool {
    matches!(change, Change::Waiting { detail, .. } if detail.contains(why))
}

#[tokio::test(flavor = "multi_thread")]
async fn readiness_comes_from_listening_or_from_the_probe() {
    let mut host = Host::new();
    let serve = "while [ ! -e /go ]; do sleep 0.1; done; mkdir /www; httpd -p 8080 -h /www; exec sleep 1000";
    let mut worker = unprobed("exec sleep 1000");
    worker.spec.stable = Some(DurationMs::from_secs(1));
    worker.spec.ports = [].into();
    let all = [
        unprobed(serve),
        unprobed("exec httpd -f -p 127.0.0.1:8080 -h /bin"),
        worker,
        exec("test \"$MODE\" = fast && test -e /go || { echo no file; exit 3; }"),
        exec("sleep 999 & echo hangs; sleep 998"),
    ];
    let ids = all.each_ref().map(|app| app.id);
    host.control.declare(&all.each_ref());
    host.start_agent().await;
    host.control.wait_for(ids[0], "late", |change| is_late(change, "nothing listens on port 8080")).await;
    host.control.wait_for(ids[1], "late", |change| is_late(change, "only on localhost")).await;
    host.control.wait_ready(ids[2]).await;
    host.control.wait_for(ids[3], "late", |change| is_late(change, "exit status 3: no file")).await;
    host.control.wait_for(ids[4], "late", |change| is_late(change, "was killed: hangs")).await;
    assert_eq!(host.control.count(ids[0], |change| *change == Change::Ready), 0);

    for id in [ids[0], ids[3]] {
        std::fs::write(format!("/proc/{}/root/go", host.pid(id)), "").expect("its root is mounted");
        host.control.wait_ready(id).await;
    }
    // An instance that stops listening is not ready, but it is not restarted.
    let server = processes_with("httpd\0-p\08080").into_iter().find(|pid| is_in(*pid, ids[0]));
    kill(server.expect("it serves"));
    host.control.wait_for(ids[0], "unready", |change| matches!(change, Change::Unready { .. })).await;
    assert_eq!(host.control.count(ids[0], |change| matches!(change, Change::Crashed { .. })), 0);
    // The child processes of a killed probe are killed too.
    wait_until("at most one probe runs", || {
        processes_with("sleep\0999").into_iter().filter(|pid| is_in(*pid, ids[4])).count() <= 1
    })
    .await;
}
