//! One instance: start, isolation, limits, stop.

use super::*;
use holdfast_types::{ByteSize, DurationMs, plan::Reason};

#[tokio::test]
async fn instance_starts_serves_on_own_address_and_reports() {
    let (host, id, spec) = host_with_web().await;
    assert!(fetch(&spec, "/").await.expect("it answers").contains("hello"));
    assert_eq!(host.control.seen(id), [Change::Preparing, Change::Booting, Change::Ready]);
    let control = Arc::clone(&host.control);
    wait_until("the lease names it", || {
        let leases = control.leases.lock();
        leases.last().is_some_and(|lease| lease.running == [id] && lease.generation == Generation::new(1))
    })
    .await;
    host.control.declare(2, &[(id, Desired::Stopped, spec.clone())]);
    host.control.wait_collected(id).await;
    let last = host.control.seen(id).split_off(3);
    assert_eq!(last, [Change::Stopped, Change::Collected]);
    assert!(!exists(&host.paths().instance(id).dir), "nothing of it is left");
    assert!(!exists(Path::new(&format!("/sys/class/net/{}", crate::network::veth::host_end(id)))));
    assert!(fetch(&spec, "/").await.is_err());
}

#[tokio::test]
async fn an_instance_is_confined() {
    let mut host = Host::new();
    let (number, id) = new_id();
    let text = "echo caps $(grep CapEff /proc/self/status); grep NoNewPrivs /proc/self/status; \
                grep -w Seccomp: /proc/self/status; touch /scratch && echo scratch is writable; \
                mount -t tmpfs none /tmp || echo no mounts; mknod /dev/disk b 8 0 || echo no devices; touch /proc/sys/x || echo proc is read-only; \
                cat /proc/kcore | head -c 1 || true; ip addr show dev eth0; exec sleep 1000";
    let mut spec = script(number, text);
    for name in ["grep", "mknod"] {
        std::os::unix::fs::symlink("busybox", host.dir.path().join("image/bin").join(name)).expect("a link");
    }
    spec.stop_grace = DurationMs::from_ms(100);
    host.start_agent().await;
    host.control.declare(1, &[(id, Desired::Running, spec.clone())]);
    host.control.wait_ready(id).await;
    let output = &host.paths().instance(id).log;
    let end = format!("{}/128", spec.address);
    wait_until("it has said all", || std::fs::read_to_string(output).unwrap_or_default().contains(&end))
        .await;
    let output = std::fs::read_to_string(output).expect("a log");
    for wanted in [
        "NoNewPrivs:\t1",
        "Seccomp:\t2",
        "scratch is writable",
        "no mounts",
        "no devices",
        "proc is read-only",
    ] {
        assert!(output.contains(wanted), "{wanted:?} is not in:\n{output}");
    }
    // chown, dac_override, fowner, fsetid, kill, setgid, setuid, setpcap, net_bind_service,
    // sys_chroot, audit_write, setfcap; the usual set is ...a80425fb, net_raw is bit 13 and mknod bit 27.
    assert!(output.contains("CapEff: 00000000a00405fb"), "{output}");
    assert!(!exists(&host.dir.path().join("image/scratch")), "the image itself is untouched");
}

#[tokio::test]
async fn instance_over_memory_limit_is_oom_killed_and_reported() {
    let mut host = Host::new();
    let (number, id) = new_id();
    let mut spec = script(number, "sleep 0.2; exec tail -c 400m /dev/zero");
    spec.memory = ByteSize::from_mib(16);
    host.start_agent().await;
    host.control.declare(1, &[(id, Desired::Running, spec)]);
    let crash = host.control.wait_crashed(id).await;
    assert!(matches!(crash, Change::Crashed { reason: Reason::OomKilled, restarts: 1, .. }), "{crash:?}");
}

#[tokio::test]
async fn crashed_instance_restarts_with_backoff() {
    let mut host = Host::new();
    let (number, id) = new_id();
    host.start_agent().await;
    host.control.declare(1, &[(id, Desired::Running, script(number, "echo run; exit 3"))]);
    host.control
        .wait_for(id, "crashed four times", |change| matches!(change, Change::Crashed { restarts: 4, .. }))
        .await;
    let reports = host.control.reports.lock()[&id].clone();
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
async fn stop_is_graceful_then_forced() {
    let mut host = Host::new();
    let (kind, deaf) = (number(), number());
    let (kind_id, deaf_id) = (InstanceId::from_u128(kind), InstanceId::from_u128(deaf));
    let mark = "echo up; trap 'echo bye; sleep 0.3; exit 0' TERM; while :; do sleep 0.05; done";
    let kind_spec = script(kind, mark);
    let mut deaf_spec = script(deaf, "trap '' TERM; echo up; while :; do sleep 0.05; done");
    deaf_spec.stop_grace = DurationMs::from_ms(500);
    host.start_agent().await;
    let with = |desired| [(kind_id, desired, kind_spec.clone()), (deaf_id, desired, deaf_spec.clone())];
    host.control.declare(1, &with(Desired::Running));
    for id in [kind_id, deaf_id] {
        let log = &host.paths().instance(id).log;
        wait_until("it is up", || std::fs::read_to_string(log).unwrap_or_default().contains("up")).await;
    }
    let kind_log = std::fs::File::open(&host.paths().instance(kind_id).log).expect("a log");
    let began = Instant::now();
    host.control.declare(2, &with(Desired::Stopped));
    for id in [kind_id, deaf_id] {
        host.control.wait_collected(id).await;
    }
    assert!(began.elapsed() >= Duration::from_millis(500), "the deaf one had its grace");
    let output = std::io::read_to_string(kind_log).expect("text");
    assert!(output.contains("bye"), "the kind one was asked first: {output}");
}

#[tokio::test]
async fn a_missing_command_is_a_permanent_failure() {
    let mut host = Host::new();
    let (number, id) = new_id();
    let mut spec = fixtures::spec(number);
    spec.command = vec!["/no/such/program".into()];
    host.start_agent().await;
    host.control.declare(1, &[(id, Desired::Running, spec.clone())]);
    let failed = host.control.wait_for(id, "failed", |change| matches!(change, Change::Failed { .. })).await;
    assert!(
        matches!(&failed, Change::Failed { reason: Reason::CommandInvalid, detail } if detail.contains("/no/such/program")),
        "{failed:?}"
    );
    host.control.declare(2, &[(id, Desired::Stopped, spec)]);
    host.control.wait_collected(id).await;
}

#[tokio::test]
async fn never_ready_instance_stops_after_grace_period() {
    let mut host = Host::new();
    let (number, id) = new_id();
    let mut spec = web(number);
    spec.command = vec!["/bin/sleep".into(), "1000".into()];
    spec.health.as_mut().expect("it is probed").grace = DurationMs::from_ms(300);
    host.start_agent().await;
    host.control.declare(1, &[(id, Desired::Running, spec)]);
    let crash = host.control.wait_crashed(id).await;
    assert!(matches!(crash, Change::Crashed { reason: Reason::HealthTimeout, .. }), "{crash:?}");
    assert_eq!(host.control.count(id, |change| *change == Change::Ready), 0);
}

#[tokio::test]
async fn a_hostile_plan_changes_nothing() {
    let mut host = Host::new();
    let number = number();
    let (id, spec) = (InstanceId::from_u128(number), web(number));
    host.start_agent().await;
    host.control.declare(5, &[(id, Desired::Running, spec.clone())]);
    host.control.wait_ready(id).await;
    let pid = host.pid(id);
    let empty = |generation| fixtures::plan(generation, &[]);
    let hostile = [
        NodePlan { node: holdfast_types::NodeId::from_u128(78), ..empty(6) },
        NodePlan { cluster: "other".into(), ..empty(6) },
        empty(5),
        {
            let mut plan = fixtures::plan(6, &[1]);
            plan.instances.values_mut().for_each(|one| one.spec.address = std::net::Ipv6Addr::LOCALHOST);
            plan
        },
    ];
    for (index, plan) in hostile.into_iter().enumerate() {
        host.control.plan.send_replace(Some(plan));
        let wanted = format!("holdfast_agent_plans_refused_total {}\n", index + 1);
        eventually!(format!("plan {index} is refused"), host.metrics().await.contains(&wanted));
    }
    assert_eq!(host.pid(id), pid);
    assert!(fetch(&spec, "/").await.is_ok());
    // The next valid plan is accepted.
    host.control.declare(7, &[]);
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
    let (number, id) = new_id();
    std::os::unix::fs::symlink("busybox", host.dir.path().join("image/bin/chmod")).expect("a link");
    let spec = script(number, "cat /bin/busybox > /tool; chmod 4755 /tool; exec sleep 1000");
    // As created by an earlier version.
    let (instances, runtime) = (&host.paths().instances, &host.paths().runtime);
    for dir in [&instances, &runtime] {
        std::fs::create_dir_all(dir).expect("made");
        std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o755)).expect("set");
    }
    host.start_agent().await;
    host.control.declare(1, &[(id, Desired::Running, spec)]);
    host.control.wait_ready(id).await;
    let tool = host.paths().instance(id).scratch.join("tool");
    wait_until("it has made itself a way to root", || exists(&tool) && mode(&tool) == 0o4755).await;
    for dir in [instances, runtime, &host.paths().instance(id).dir] {
        assert_eq!(mode(dir), 0o700, "{}", dir.display());
    }
    for name in ["plan", "reports"] {
        wait_until("it is stored", || exists(&host.data().join(name))).await;
        assert_eq!(mode(&host.data().join(name)), 0o600, "{name}");
    }
}
