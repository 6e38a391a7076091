//! BusyBox's `httpd` in microVMs, beside bare QEMU with the same kernel, root disk and memory: the CPU from a start to
//! the first answer, the memory of idle guests, and what remains of memory that an app has freed. Guests are emulated
//! unless `HOLDFAST_TEST_KVM=1`. Needs root and `target/microvm`. Writes `microvms.json`.

use holdfast_testkit::{
    Platform, Process, Role, Stamp, bench, build_busybox, image::run, microvm, program, wait_for,
};
use holdfast_types::{ByteSize, microvm::guest_memory};
use serde_json::{Value, json};
use std::{
    fs,
    io::{self, Write as _},
    net::{SocketAddr, TcpStream},
    os::unix::fs::symlink,
    path::Path,
    process::Command,
    thread::sleep,
    time::Duration,
};

const STARTS: usize = 9;
const GUESTS: u8 = 10;
const MEMORY_MIB: u64 = 256;
const TIMEOUT: Duration = Duration::from_secs(120);
/// Between two requests to a guest that boots.
const POLL: Duration = Duration::from_millis(50);
/// How long guests are left alone before their memory is measured: after their boot, and after they have freed some.
const SETTLE: Duration = Duration::from_secs(10);
const AFTER_USE: Duration = Duration::from_secs(60);

/// The init of the bare guest. The kernel passes `ADDRESS` on from its command line.
const INIT: &str = "#!/busybox sh
for module in /modules/*; do /busybox insmod $module; done
/busybox mount -t devtmpfs dev /dev
/busybox mount -t erofs -o ro /dev/vda /root
/busybox ip address add $ADDRESS/30 dev eth0
/busybox ip link set eth0 up
exec /busybox chroot /root /bin/httpd -f -p 0.0.0.0:8080 -h /
";
/// Makes its initrd, with the modules of ours.
const MAKE_INITRD: &str = r#"mkdir -p bare/dev bare/root; cd bare
    cpio --quiet -id --no-absolute-filenames "*modules/*" <"$1"
    cp /bin/busybox .; install ../init .; find . | cpio --quiet -o -H newc >../initrd"#;
const QEMU_FLAGS: &str = "-M microvm,acpi=on,rtc=on -nodefaults -no-user-config -display none -serial stdio -no-reboot \
    -global virtio-mmio.force-legacy=false -device pvpanic -action panic=exit-failure -initrd initrd \
    -drive id=root,if=none,format=raw,readonly=on,file=root -device virtio-blk-device,drive=root \
    -device virtio-net-device,netdev=net -device virtio-balloon-device,free-page-reporting=on";

fn rounded(figure: f64) -> f64 {
    (figure * 1000.0).round() / 1000.0
}

fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    rounded(figures[figures.len() / 2])
}

/// The CPU seconds of all processes of Holdfast and its instances, with their ended children.
fn cpu_seconds() -> f64 {
    let ticks = |entry: fs::DirEntry| {
        entry.file_name().to_str()?.parse::<u32>().ok().filter(|pid| *pid != std::process::id())?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        let fields = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(4);
        Some(fields.filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>())
    };
    fs::read_dir("/proc").expect("Linux").flatten().filter_map(ticks).sum::<f64>() / 100.0
}

/// The number in the first line of a file of `/proc` that begins with `name`.
fn proc_figure(file: &str, name: &str) -> f64 {
    let text = fs::read_to_string(format!("/proc/{file}")).expect("a file of /proc");
    let line = text.lines().find_map(|line| line.strip_prefix(name)).expect("a line");
    line.split_whitespace().find_map(|word| word.parse().ok()).expect("a number")
}

fn pss_mib(pid: u32) -> f64 {
    proc_figure(&format!("{pid}/smaps_rollup"), "Pss:") / 1024.0
}

fn answer(address: SocketAddr) -> Option<()> {
    sleep(POLL);
    let mut stream = TcpStream::connect_timeout(&address, POLL).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.write_all(b"GET /index.html HTTP/1.0\r\n\r\n").ok()?;
    io::read_to_string(stream).ok()?.ends_with("hello\n").then_some(())
}

/// Makes the initrd and the taps of bare guests, and links the root disk that Holdfast has made.
fn prepare_bare(platform: &Platform) {
    let dir = platform.dir();
    let mut disks =
        fs::read_dir(platform.data(Role::Agent).join("images/disks")).expect("root disks").flatten();
    symlink(disks.next().expect("a root disk").path(), dir.join("root")).expect("a link");
    fs::write(dir.join("init"), INIT).expect("a file");
    let shell = |script: &str| {
        let mut command = Command::new("sh");
        command.current_dir(dir).args(["-ec", script, "sh"]).arg(microvm::dir().join("initrd"));
        run(&mut command).expect("the script succeeds");
    };
    shell(MAKE_INITRD);
    for index in 0..GUESTS {
        let tap = format!("bare{index}");
        let host = 4 * index + 1;
        shell(&format!(
            "ip tuntap add {tap} mode tap; ip address add 192.0.2.{host}/30 dev {tap}; ip link set {tap} up"
        ));
    }
}

/// Starts a bare guest, and waits for its first answer.
fn start_bare(dir: &Path, index: u8) -> Process {
    let address = SocketAddr::from(([192, 0, 2, 4 * index + 2], 8080));
    let mut kernel = format!("console=ttyS0 quiet panic=-1 ADDRESS={}", address.ip());
    let mut qemu = Command::new("qemu-system-x86_64");
    if microvm::is_emulated() {
        qemu.args(["-accel", "tcg,tb-size=64", "-cpu", "max,erms=off"]);
        kernel += &format!(" tsc=reliable tsc_early_khz={:.0}", proc_figure("cpuinfo", "cpu MHz") * 1000.0);
    } else {
        qemu.args(["-accel", "kvm", "-cpu", "host"]);
    }
    let memory = guest_memory(ByteSize::from_mib(MEMORY_MIB)).bytes() >> 20;
    qemu.current_dir(dir).args(QEMU_FLAGS.split(' ')).args(["-m", &format!("{memory}M"), "-append", &kernel]);
    qemu.args(["-netdev", &format!("tap,id=net,script=no,downscript=no,ifname=bare{index}")]);
    qemu.arg("-kernel").arg(microvm::dir().join("vmlinux"));
    let mut process = Process::start(dir, &format!("bare{index}"), &mut qemu).expect("QEMU starts");
    process.wait_until("its first answer", TIMEOUT, || answer(address)).expect("it serves");
    process
}

fn stop_guests(platform: &Platform) {
    platform.run(&["scale", "web=0"]);
    wait_for("the guests to end", TIMEOUT, || platform.running().is_empty().then_some(())).expect("they end");
}

fn starts(platform: &Platform) -> Value {
    let route = SocketAddr::from(([127, 0, 0, 1], platform.tcp_port()));
    let turn = |_| {
        let before = cpu_seconds();
        platform.run(&["scale", "web=1", "--no-wait"]);
        wait_for("the first answer", TIMEOUT, || answer(route)).expect("it serves");
        let own = cpu_seconds() - before;
        stop_guests(platform);
        let bare = start_bare(platform.dir(), 0);
        (own, Stamp::of(bare.pid()).expect("it runs").cpu_time().as_secs_f64())
    };
    let (own, bare) = (0..STARTS).map(turn).unzip();
    let own = median(own);
    let bare = median(bare);
    json!({ "cpu seconds": own, "bare cpu seconds": bare, "ratio": rounded(own / bare) })
}

/// The two kinds of guests run one after the other, because they would share the pages of QEMU and the kernel.
fn memory(platform: &Platform, agent_growth_mib: impl Fn() -> f64) -> Value {
    let each = || {
        let running = platform.running();
        assert_eq!(running.len(), usize::from(GUESTS));
        let processes = running.iter().flat_map(|one| one.processes.iter().chain([&one.shim]));
        (processes.map(|process| pss_mib(process.pid)).sum::<f64>() + agent_growth_mib()) / f64::from(GUESTS)
    };
    platform.run(&["scale", &format!("web={GUESTS}")]);
    sleep(SETTLE);
    let idle = each();
    for running in platform.running() {
        let dd = ["dd", "if=/dev/zero", "of=/dev/null", "bs=200M", "count=1"];
        platform.run(&[&["exec", "--instance", &running.instance, "--"][..], &dd].concat());
    }
    sleep(AFTER_USE);
    let used = each();
    stop_guests(platform);

    let guests: Vec<Process> = (0..GUESTS).map(|index| start_bare(platform.dir(), index)).collect();
    sleep(SETTLE);
    let bare = guests.iter().map(|guest| pss_mib(guest.pid())).sum::<f64>() / f64::from(GUESTS);
    json!({
        "idle": { "MiB": idle.round(), "bare MiB": bare.round(), "ratio": rounded(idle / bare) },
        "after use": { "MiB": used.round(), "ratio to idle": rounded(used / idle) },
    })
}

fn main() {
    // Do nothing under `cargo test --benches`.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    bench::isolate();
    let dir = tempfile::tempdir().expect("a directory");
    let image = build_busybox(&dir.path().join("image")).expect("an image");
    let mut platform = Platform::new(&program(), &dir.path().join("run")).expect("a platform");
    platform.run_agent_with(&["--memory", "64Gi", "--cpu", "64"]);
    platform.allow_microvms();
    platform.start().expect("server, agent and edge");
    let agent = platform.process(Role::Agent).expect("it runs").pid();
    sleep(SETTLE);
    let agent_mib = pss_mib(agent);
    let manifest = format!(
        "app = 'site'
        image = '{image}'
        deploy.stable = '100ms'
        routes = [{{ listen = {}, process = 'web' }}]
        [processes.web]
        runtime = 'microvm'
        memory = '{MEMORY_MIB}Mi'
        ports = [8080]
        command = ['httpd', '-f', '-p', '0.0.0.0:8080', '-h', '/']",
        platform.tcp_port()
    );
    platform.apply(&manifest).expect("holdfast starts").success();
    prepare_bare(&platform);
    stop_guests(&platform);
    let report = json!({
        "emulated": microvm::is_emulated(),
        "start to the first answer": starts(&platform),
        "memory of each guest": memory(&platform, || pss_mib(agent) - agent_mib),
    });
    platform.stop().expect("it stops");
    bench::report("microvms", &report);
}
