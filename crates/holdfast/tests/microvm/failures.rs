//! Rows G, A, A+ and I2 of the failure model, for a guest with secrets, files and configuration. J1 is in `volumes.rs`.

use super::{Fixture, in_microvm};
use crate::support::{eventually, run, wait_until, write_key};
use holdfast_testkit::{Platform, Role};
use std::{
    fs,
    net::UdpSocket,
    os::unix::fs::MetadataExt as _,
    process::Command,
    sync::mpsc::{RecvTimeoutError, sync_channel},
    time::Duration,
};

const KEY_FILE: &str = "/etc/shop/key";
const GREETING_FILE: &str = "/run/config/shop/values/greeting";
const INPUTS: &str = "env.KEY = '${secrets.KEY}'
    files = [{ path = '/etc/shop/key', content = '${secrets.KEY}' }]
    [processes.web.health]
    type = 'exec'
    command = ['sh', '-c', 'test -n \"$KEY\" && test -e /index.html']
    interval = '1s'
    timeout = '30s'
    grace = '2m'
    [secrets]
    generate = ['KEY']
    [config]
    namespaces = ['shop']";

#[test]
fn guest_survives_loss_of_agent_server_and_power() {
    let mut fixture = Fixture::start(Platform::allow_microvms);
    fixture.platform.run(&["config", "namespaces", "create", "shop"]);
    fixture.platform.run(&["config", "set", "shop", "greeting=hello"]);
    fixture.apply("shop", &(in_microvm(&fixture.web()) + INPUTS)).success();
    let key = fixture.sh("printf %s $KEY").success().stdout;
    assert_eq!(key.len(), 64);
    fixture.wait_file(KEY_FILE, &key);
    fixture.wait_file("/run/secrets/platform.env", &format!("KEY='{key}'\n"));
    fixture.wait_file(GREETING_FILE, "hello");
    assert_eq!(fixture.sh(&format!("echo > {KEY_FILE} || echo refused")).stdout, "refused\n");
    assert_on_no_disk(&fixture, &key);

    runs_without_agent_and_is_adopted(&mut fixture);
    restarts_without_server(&mut fixture, &key);
    waits_for_its_secrets(&mut fixture, &key);
    fixture.platform.stop().expect("a clean shutdown");
}

/// `secrets_stay_home`. The search includes the disks that QEMU has open, and finds what the guest writes there.
fn assert_on_no_disk(fixture: &Fixture, key: &str) {
    fixture.sh("echo $KEY | rev > /reversed; sync").success();
    let instance = fixture.platform.running().remove(0).instance;
    let tmpfs = fixture.platform.data(Role::Agent).join("instances").join(instance).join("secrets");
    let tmpfs = fs::metadata(tmpfs).expect("the instance's secrets").dev();
    let search = |text: &str| {
        let open = fs::read_dir(format!("/proc/{}/fd", fixture.qemu().pid)).expect("it runs").flatten();
        let disks = open
            .map(|entry| entry.path())
            .filter(|path| fs::metadata(path).is_ok_and(|file| file.is_file() && file.dev() != tmpfs));
        let mut grep = Command::new("grep");
        grep.args(["-rlD", "skip", "--exclude-dir=secrets", text]).arg(fixture.platform.dir()).args(disks);
        run(&mut grep).stdout
    };
    assert_ne!(search(&key.chars().rev().collect::<String>()), "");
    assert_eq!(search(key), "");
}

fn runs_without_agent_and_is_adopted(fixture: &mut Fixture) {
    let qemu = fixture.qemu();
    fixture.platform.run(&["config", "set", "shop", "greeting=good day"]);
    fixture.wait_file(GREETING_FILE, "good day");
    fixture.platform.kill_hard(Role::Agent);
    fixture.wait_file("/index.html", "hello\n");

    fixture.platform.run(&["config", "set", "shop", "greeting=good night"]);
    fixture.platform.start_agent().expect("the agent again");
    fixture.wait_file(GREETING_FILE, "good night");
    fixture.wait_file("/run/config/shop/values.json", "{\n  \"greeting\": \"good night\"\n}\n");
    wait_until("the agent to run a command", || fixture.sh("true").code == 0);
    fixture.assert_health_is_checked();
    assert_eq!(fixture.qemu(), qemu, "adopted, not restarted");
}

fn restarts_without_server(fixture: &mut Fixture, key: &str) {
    let qemu = fixture.qemu();
    let id = fixture.platform.running().remove(0).instance;
    let address = fixture.row("shop", "web")["address"].as_str().expect("an address").to_owned();
    fixture.platform.kill_hard(Role::Server);
    fixture.wait_file("/index.html", "hello\n");
    qemu.kill(libc::SIGKILL);
    wait_until("QEMU to end", || !qemu.runs());
    assert_host_learns_no_other_mac(fixture, &address);
    fixture.wait_file(KEY_FILE, key);

    let qemu = fixture.qemu();
    fixture.platform.cut_power().expect("all processes end");
    assert!(!qemu.runs());
    fixture.platform.start_agent().expect("the agent, without a server");
    fixture.platform.start_edge().expect("the edge, without a server");
    fixture.wait_file(KEY_FILE, key);
    fixture.wait_file(GREETING_FILE, "good night");
    assert_eq!(fixture.platform.running().remove(0).instance, id);

    let qemu = fixture.qemu();
    fixture.platform.start_server().expect("the server, later");
    wait_until("the agent to run a command", || fixture.sh("true").code == 0);
    assert_eq!(fixture.qemu(), qemu, "a late server restarts nothing");
}

/// Sends packets while the guest's container is set up. With the container's MAC address in the host's cache, the guest
/// would get no packet until that entry expires.
fn assert_host_learns_no_other_mac(fixture: &Fixture, address: &str) {
    let socket = UdpSocket::bind("[::]:0").expect("a socket");
    let (running, stopped) = sync_channel::<()>(0);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while stopped.recv_timeout(Duration::from_millis(2)) == Err(RecvTimeoutError::Timeout) {
                let _unreachable_at_first = socket.send_to(b"", (address, 9));
            }
        });
        fixture.qemu();
        drop(running);
    });
    let entry = run(Command::new("ip").args(["neigh", "show", address])).success().stdout;
    assert!(!entry.contains("lladdr") || entry.contains("lladdr 52:54:00:"), "{entry}");
}

/// The server has the wrong master key, and the agent's copies are damaged.
fn waits_for_its_secrets(fixture: &mut Fixture, key: &str) {
    let file = fixture.platform.data(Role::Server).join("master.key");
    let right = fs::read(&file).expect("made at the first start");
    fixture.platform.kill_hard(Role::Server);
    write_key(&file, 7);
    fixture.platform.start_server().expect("the server, without the right key");
    let sealed = fs::read_dir(fixture.platform.data(Role::Agent).join("sealed")).expect("listed").flatten();
    for copy in sealed.filter(|entry| entry.file_name() != "key") {
        fs::write(copy.path(), "damaged").expect("written");
    }
    fixture.qemu().kill(libc::SIGKILL);
    wait_until("the reason", || fixture.row("shop", "web")["reason"] == "secrets_injection_failed");
    assert_eq!(fixture.get("/index.html"), None);
    fs::write(&file, right).expect("the right key");
    assert_eq!(eventually("the guest to serve again", || fixture.get(KEY_FILE)), key);
}
