//! Probes of real instances: by listening ports, by a program, and over the network.

use super::*;
use holdfast_types::{DurationMs, plan::Defaults};

/// An instance without a probe: it is ready when it listens.
fn unprobed(number: u128, text: &str) -> InstanceSpec {
    InstanceSpec {
        ports: [("http".parse().expect("a name"), 8080)].into(),
        defaults: Defaults::Second,
        ..script(number, text)
    }
}

fn exec(number: u128, probe: &str) -> InstanceSpec {
    let health = Health {
        command: vec!["/bin/sh".into(), "-c".into(), probe.into()],
        interval: DurationMs::from_ms(100),
        timeout: DurationMs::from_ms(300),
        grace: DurationMs::from_secs(60),
        ..Health::new(HealthKind::Exec, None)
    };
    InstanceSpec {
        health: Some(health),
        defaults: Defaults::Second,
        variables: [("MODE".to_owned(), "fast".to_owned())].into(),
        ..script(number, "exec sleep 1000")
    }
}

fn is_late(change: &Change, why: &str) -> bool {
    matches!(change, Change::Waiting { detail, .. } if detail.contains(why))
}

#[tokio::test(flavor = "multi_thread")]
async fn readiness_comes_from_listening_or_from_the_probe() {
    let mut host = Host::new();
    let numbers: Vec<u128> = (0..5).map(|_| number()).collect();
    let ids: Vec<InstanceId> = numbers.iter().map(|number| InstanceId::from_u128(*number)).collect();
    let serve = "while [ ! -e /go ]; do sleep 0.1; done; mkdir /www; httpd -p 8080 -h /www; exec sleep 1000";
    let specs = [
        unprobed(numbers[0], serve),
        unprobed(numbers[1], "exec httpd -f -p 127.0.0.1:8080 -h /bin"),
        InstanceSpec {
            stable: Some(DurationMs::from_secs(1)),
            ports: [].into(),
            ..unprobed(numbers[2], "exec sleep 1000")
        },
        exec(numbers[3], "test \"$MODE\" = fast && test -e /go || { echo no file; exit 3; }"),
        exec(numbers[4], "sleep 999 & echo hangs; sleep 998"),
    ];
    let planned: Vec<_> =
        ids.iter().zip(&specs).map(|(id, spec)| (*id, Desired::Running, spec.clone())).collect();
    host.control.declare(1, &planned);
    host.start_agent().await;
    host.control.wait_for(ids[0], "late", |change| is_late(change, "nothing listens on port 8080")).await;
    host.control.wait_for(ids[1], "late", |change| is_late(change, "only on localhost")).await;
    host.control.wait_ready(ids[2]).await;
    host.control.wait_for(ids[3], "late", |change| is_late(change, "exit status 3: no file")).await;
    host.control.wait_for(ids[4], "late", |change| is_late(change, "was killed: hangs")).await;
    assert_eq!(host.control.count(ids[0], |change| *change == Change::Ready), 0);

    for id in [ids[0], ids[3]] {
        std::fs::write(host.paths().instance(id).root.join("go"), "").expect("its root is mounted");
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

/// Whether a process is in this instance.
fn is_in(pid: i32, id: InstanceId) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|text| text.contains(&id.to_string()))
}
