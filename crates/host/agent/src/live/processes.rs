//! Processes of an instance: reaping, stop signals, and reports about those that end early.

use super::*;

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

fn with_init(text: &str) -> Instance {
    let mut app = script(text);
    app.spec.init = true;
    app.spec.stop_grace = DurationMs::from_secs(15);
    app
}

#[tokio::test]
async fn init_reaps_orphans_forwards_signals_reports_early_exit() {
    let mut host = Host::new();
    add_nginx(&host.dir.path().join("image"));
    // `sleep` ignores SIGTERM as process 1.
    let reaped = "for n in 1 2 3 4 5 6 7 8; do sh -c 'sleep 0.1 & exit'; done; echo all; exec sleep 1000";
    let mut named = with_init("trap 'exit 5' 37; echo up; while :; do sleep 0.05; done");
    named.spec.stop_signal = Some("SIGRTMIN+3".parse().expect("a signal"));
    let mut memory_hog = with_init("tail -c 400m /dev/zero; echo goes on; exec sleep 1000");
    memory_hog.spec.memory = ByteSize::from_mib(16);
    let mut daemon = with_init("");
    daemon.spec.command = ["nginx", "-e", "stderr", "-c", "/etc/nginx.conf"].map(str::to_owned).to_vec();
    let mut absent = with_init("");
    absent.spec.command = vec!["server".into()];
    let all = [with_init(reaped), named, memory_hog, daemon, absent];
    let [orphans, signal, worker, background, missing] = all.each_ref().map(|app| app.id);
    host.start_agent().await;
    host.control.declare(&all.each_ref());

    let failed = |change: &Change| matches!(change, Change::Failed { .. });
    let Change::Failed { reason, detail } = host.control.wait_for(missing, "refused", failed).await else {
        unreachable!("it was waited for")
    };
    assert!(reason == Reason::CommandInvalid && detail.contains("\"server\" is not in"), "{detail}");
    let crashed = |change: &Change| matches!(change, Change::Crashed { .. });
    let Change::Crashed { detail, .. } = host.control.wait_for(background, "ended", crashed).await else {
        unreachable!("it was waited for")
    };
    assert!(detail.contains("nginx") && detail.contains("daemon off"), "{detail}");

    for (id, text) in [(orphans, "all"), (signal, "up"), (worker, "goes on")] {
        host.wait_output(id, text).await;
    }
    let cgroups = holdfast_agent_host::cgroup::Cgroups::detect(host.paths().name).expect("control groups");
    wait_until("only the init and its program are left", || cgroups.processes(orphans).len() == 2).await;
    let has_note = |lease: &Lease| {
        let notes = lease.notes.get(&worker);
        notes.is_some_and(|notes| notes[0].kind == holdfast_types::NoteKind::WorkersKilled)
    };
    host.control.wait_lease("the lease reports the killed process", has_note).await;
    assert!(host.metrics().await.contains("\nholdfast_agent_worker_oom_kills_total 1\n"));

    let began = Instant::now();
    host.control.declare(&all.map(|app| app.stopped()).each_ref());
    for id in [orphans, signal, worker] {
        host.control.wait_collected(id).await;
        assert_eq!(host.control.count(id, crashed), 0, "a requested stop is no crash");
    }
    assert!(began.elapsed() < Duration::from_secs(10), "no grace period ran out");
}
