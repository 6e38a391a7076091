//! What only microVMs do. All else is in `conformance.rs`.

use super::{
    conformance::{Fixture, app, with_volume},
    *,
};
use crate::MicroVmConfig;
use holdfast_agent_host::preflight;
use holdfast_types::microvm::{MicroVm, Support};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs,
    io::Write as _,
    os::{fd::AsRawFd as _, unix::fs::FileExt as _},
};

pub(super) const MICROVM: Option<MicroVm> = Some(MicroVm { allow_emulation: true });

pub(super) fn config() -> MicroVmConfig {
    MicroVmConfig { dir: holdfast_testkit::microvm::dir(), emulate: holdfast_testkit::microvm::is_emulated() }
}

fn qemu(id: InstanceId) -> Pid {
    holdfast_testkit::microvm::qemu_of(&id.to_string()).and_then(Pid::from_raw).expect("it has a QEMU")
}

async fn assert_ends(fixture: &Fixture, id: InstanceId, reason: Reason, text: &str) {
    tokio::time::timeout(TIMEOUT * 2, fixture.runtime.wait(id)).await.expect(text);
    let exit = fixture.runtime.exit(id, 0).await;
    assert!(exit.reason == reason && exit.detail.contains(text), "{exit:?}");
}

#[tokio::test]
async fn guest_that_hangs_panics_or_is_killed_is_named() {
    let fixture = Fixture::new(MICROVM).await;
    let hung = fixture.start(&app("exec sleep 1000")).await;
    let status = fs::read_to_string(format!("/proc/{}/status", qemu(hung).as_raw_pid())).expect("it runs");
    for wanted in ["Uid:\t65534\t65534", "CapBnd:\t0000000000000000", "Seccomp_filters:\t2"] {
        assert!(status.contains(wanted), "{wanted:?} is not in:\n{status}");
    }
    kill_process(qemu(hung), Signal::STOP).expect("stopped");

    let id = fixture.start(&app("exec sleep 1000")).await;
    let dir = fs::File::open(fixture.host.paths().instance(id).secrets.join("vm")).expect("its directory");
    let monitor = std::os::unix::net::UnixStream::connect(format!("/proc/self/fd/{}/qmp", dir.as_raw_fd()));
    let mut monitor = monitor.expect("connected");
    monitor.write_all(br#"{"execute": "qmp_capabilities"} {"execute": "inject-nmi"}"#).expect("sent");
    assert_ends(&fixture, id, Reason::GuestPanicked, "has panicked: NMI").await;

    let id = fixture.start(&app("exec sleep 1000")).await;
    kill_process(qemu(id), Signal::KILL).expect("killed");
    assert_ends(&fixture, id, Reason::Killed, "its QEMU was killed by signal 9").await;
    assert_ends(&fixture, hung, Reason::GuestHung, "has not answered for 30s").await;
}

#[tokio::test]
async fn damaged_root_disk_is_made_again_and_damaged_volume_is_named() {
    let fixture = Fixture::new(MICROVM).await;
    let app = with_volume(app("echo up"));
    let disk = fixture.host.paths().images.join("disks").join(app.spec.image.digest.hex());
    let erase = |path: &Path| {
        let file = fs::File::options().write(true).open(path).expect("it exists");
        let modified = file.metadata().and_then(|found| found.modified()).expect("its time");
        file.write_all_at(&[0; 4096], 0).expect("written");
        (file, modified)
    };
    let start = async || {
        fixture.create(&app).await.expect("created");
        fixture.runtime.start(app.id, &fixture.spec(&app)).await.expect_err("it cannot start")
    };
    fixture.create(&app).await.expect("created");
    let made = fs::read(&disk).expect("it is made");
    erase(&disk);
    fixture.create(&app).await.expect("created");
    assert_eq!(fs::read(&disk).expect("it is made again")[1024..1028], made[1024..1028]);
    // Damage that the host's file system has not seen.
    let (file, modified) = erase(&disk);
    file.set_modified(modified).expect("set");
    let error = start().await;
    assert!(!error.is_final() && error.detail.contains("its root disk was damaged"), "{error}");
    erase(&fixture.volume());
    let error = start().await;
    assert!(error.reason == Reason::VolumeDamaged && error.detail.contains("/data"), "{error}");
}

#[tokio::test]
async fn guest_has_the_hosts_time_its_scratch_limit_and_each_configuration_whole() {
    let fixture = Fixture::new(MICROVM).await;
    let config = fixture.host.dir.path().join("config");
    let publish = |number: u32| {
        let version = format!(".shop@{number}.0");
        fs::create_dir_all(config.join(&version)).expect("made");
        for file in ["a", "b", "c"] {
            fs::write(config.join(&version).join(file), number.to_string()).expect("written");
        }
        std::os::unix::fs::symlink(version, config.join(".shop@new")).expect("linked");
        fs::rename(config.join(".shop@new"), config.join("shop")).expect("swapped");
    };
    publish(1);
    let id = fixture.start(&with_volume(app("echo $(cat /run/config/shop/a); exec sleep 1000"))).await;
    fixture.host.wait_output(id, "F 1\n").await;
    for number in 2..5 {
        publish(number);
        let read = "cd /run/config/shop; cat a b c";
        let old = (number - 1).to_string().repeat(3);
        let new = number.to_string().repeat(3);
        eventually!("the guest has it", {
            let found = fixture.output(id, read).await;
            assert!(found == old || found == new, "a part of a version: {found}");
            found == new
        });
    }
    assert_eq!(fixture.output(id, "cd /run/config; echo .shop*").await, ".shop@3.0 .shop@4.0\n");

    assert_eq!(fixture.output(id, "cat /sys/module/page_reporting/parameters/*_order").await, "4\n");

    let now = || std::time::SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
    let before = now();
    let time = fixture.output(id, "date +%s").await;
    assert!((before - 1..=now() + 1).contains(&time.trim().parse().expect("a number")), "{time} at {before}");

    let scratch = holdfast_volume_pool::Scratch::open(&fixture.host.paths().instance(id).disk);
    scratch.expect("opened").expect("it has one").set_limit(16 << 20).expect("set");
    let fill = "dd if=/dev/zero of=/large bs=1M count=24 2>&1; true";
    eventually!("it has the limit", fixture.output(id, "stat -fc %a /").await.trim().len() < 5);
    assert!(fixture.output(id, fill).await.contains("No space left on device"));
    wait_until("it has a note", || {
        fixture.runtime.limit_notes(id).iter().any(|note| note.kind == holdfast_types::NoteKind::ScratchFull)
    })
    .await;
    fixture
        .output(id, "echo > /data/goes-on; rm /large; dd if=/dev/zero of=/again bs=1M count=4 conv=fsync")
        .await;
}

#[tokio::test]
async fn only_frames_from_the_guests_own_addresses_reach_the_host() {
    let mut host = Host::new();
    let mut app = web();
    app.spec.microvm = MICROVM;
    app.spec.health = None;
    host.start_instances(&[&app]).await;
    eventually!("it answers", fetch(&app, "/").await.is_ok_and(|text| text.ends_with("hello\n")));
    // The same rules for another address: the guest's own is then a foreign one.
    let rules =
        fs::read_to_string(host.paths().instance(app.id).secrets.join("rules.nft")).expect("its rules");
    let rules = format!("flush ruleset\n{}", rules.replace(&app.spec.address.to_string(), "fd00::2"));
    let tools = preflight::check(&host.data()).expect("the tools are installed");
    tools.in_namespace(host.pid(app.id), &["nft", "-f", "-"], &rules).await.expect("loaded");
    assert!(
        tokio::time::timeout(Duration::from_secs(1), fetch(&app, "/")).await.is_err(),
        "its answer has passed"
    );
}

#[tokio::test]
async fn host_says_why_it_cannot_run_microvms_and_starts_none() {
    let mut host = Host::new();
    let mut app = web();
    host.microvms.dir = host.dir.path().join("missing");
    app.spec.microvm = MICROVM;
    host.start_agent().await;
    host.control.declare(&[&app]);
    let waiting = host.control.wait_blocked(app.id, Reason::RuntimeFailed).await;
    assert!(format!("{waiting:?}").contains("holdfast-microvm"), "{waiting:?}");
    let is_missing = |lease: &Lease| matches!(lease.microvms, Some(Support::Unavailable(_)));
    host.control.wait_lease("it says so", is_missing).await;
    std::os::unix::fs::symlink(config().dir, &host.microvms.dir).expect("installed");
    host.control.wait_lease("it has noticed", |lease| !is_missing(lease)).await;
}
