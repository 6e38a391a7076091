//! Processes of an instance: reaping, stop signals, and reports about those that end early.

use super::*;
use holdfast_types::{
    ByteSize, DurationMs,
    plan::{Defaults, Reason},
};

/// Debian's nginx with its libraries, and a configuration without `daemon off`.
fn add_nginx(image: &Path) {
    let program = Path::new("/usr/sbin/nginx");
    let listed = std::process::Command::new("ldd").arg(program).output().expect("ldd is there");
    let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
    let libraries = listed.split_whitespace().filter(|word| word.starts_with('/')).map(Path::new);
    for file in libraries.chain([program]) {
        let to = image.join(file.strip_prefix("/").expect("an absolute path"));
        std::fs::create_dir_all(to.parent().expect("a folder")).expect("made");
        std::fs::copy(file, to).expect("make setup installs nginx");
    }
    for dir in ["run", "etc", "var/lib/nginx", "var/log/nginx"] {
        std::fs::create_dir_all(image.join(dir)).expect("made");
    }
    std::fs::write(image.join("etc/passwd"), "root:x:0:0::/root:/bin/sh\n").expect("written");
    let text = "user root root; events {} http { access_log off; server { listen 8080; } }";
    std::fs::write(image.join("etc/nginx.conf"), text).expect("written");
    std::fs::write(image.join("etc/group"), "root:x:0:\n").expect("written");
}

fn with_init(number: u128, text: &str) -> InstanceSpec {
    InstanceSpec {
        defaults: Defaults::Second,
        init: true,
        stop_grace: DurationMs::from_secs(15),
        ..script(number, text)
    }
}

#[tokio::test]
async fn init_reaps_orphans_forwards_signals_reports_early_exit() {
    let mut host = Host::new();
    add_nginx(&host.dir.path().join("image"));
    let numbers = [number(), number(), number(), number(), number()];
    let [orphans, signal, worker, background, missing] = numbers.map(InstanceId::from_u128);
    // `sleep` ignores SIGTERM as process 1.
    let reaped = "for n in 1 2 3 4 5 6 7 8; do sh -c 'sleep 0.1 & exit'; done; echo all; exec sleep 1000";
    let mut named = with_init(numbers[1], "trap 'exit 5' 37; echo up; while :; do sleep 0.05; done");
    named.stop_signal = Some("SIGRTMIN+3".parse().expect("a signal"));
    let mut memory_hog = with_init(numbers[2], "tail -c 400m /dev/zero; echo goes on; exec sleep 1000");
    memory_hog.memory = ByteSize::from_mib(16);
    let mut daemon = with_init(numbers[3], "");
    daemon.command = ["nginx", "-e", "stderr", "-c", "/etc/nginx.conf"].map(str::to_owned).to_vec();
    let absent = InstanceSpec { command: vec!["server".into()], ..with_init(numbers[4], "") };
    let all = [
        (orphans, with_init(numbers[0], reaped)),
        (signal, named),
        (worker, memory_hog),
        (background, daemon),
        (missing, absent),
    ];
    let wanted = |desired| all.clone().map(|(id, spec)| (id, desired, spec));
    host.start_agent().await;
    host.control.declare(1, &wanted(Desired::Running));

    let failed = |change: &Change| matches!(change, Change::Failed { .. });
    let Change::Failed { reason, detail } = host.control.wait_for(missing, "refused", failed).await else {
        unreachable!("it was waited for")
    };
    assert!(reason == Reason::CommandInvalid && detail.contains("\"server\" is not in"), "{detail}");
    let crashed = |change: &Change| matches!(change, Change::Crashed { .. });
    let Change::Crashed { detail, .. } = host.control.wait_for(background, "ended", crashed).await else {
        unreachable!("it was waited for")
    };
    assert!(detail.contains("while nginx kept running") && detail.contains("daemon off"), "{detail}");

    let log_of = |id| std::fs::read_to_string(&host.paths().instance(id).log).unwrap_or_default();
    wait_until("all have said so", || {
        [(orphans, "all"), (signal, "up"), (worker, "goes on")]
            .iter()
            .all(|(id, word)| log_of(*id).contains(word))
    })
    .await;
    let cgroups = crate::runtime::cgroup::Cgroups::detect(host.paths().name).expect("control groups");
    wait_until("only the init and its program are left", || cgroups.processes(orphans).len() == 2).await;
    let control = Arc::clone(&host.control);
    wait_until("the lease tells of the killed process", || {
        let leases = control.leases.lock();
        let notes = leases.last().and_then(|lease| lease.notes.get(&worker));
        notes.is_some_and(|notes| notes[0].contains("1 process was killed at its memory cap"))
    })
    .await;
    assert!(host.metrics().await.contains("\nholdfast_agent_worker_oom_kills_total 1\n"));

    let began = Instant::now();
    host.control.declare(2, &wanted(Desired::Stopped));
    for id in [orphans, signal, worker] {
        host.control.wait_collected(id).await;
        assert_eq!(host.control.count(id, crashed), 0, "a requested stop is no crash");
    }
    assert!(began.elapsed() < Duration::from_secs(10), "nobody waited for the end of a grace");
}
