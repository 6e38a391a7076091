//! What every [`Runtime`] must do. The cases use only the trait, and run for containers and for microVMs.

use super::*;
use crate::runtime::{
    Containers, Exec, Execution, ExitCode, InstanceAddresses, MicroVms, Parts, Runtime, StartError, Streams,
    Transport, UserNamespaces,
    admission::{Reservation, Reserve},
    bind_mounts::{Access, Bind},
};
use futures_util::FutureExt as _;
use holdfast_agent_host::preflight;
use holdfast_agent_images::ImageStore;
use holdfast_api::exec::{Size, Terminal};
use holdfast_types::{
    microvm::MicroVm,
    run::{Attached, RunSpec},
    volume::Mount,
};
use std::{
    io::{self, Write as _},
    net::{Ipv4Addr, Ipv6Addr},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// A runtime without an agent.
pub(super) struct Fixture {
    pub(super) runtime: Arc<dyn Runtime>,
    microvm: Option<MicroVm>,
    images: ImageStore,
    pub(super) host: Host,
}

/// Opens a runtime, as an agent does when it starts.
async fn open(paths: AgentPaths, images: &ImageStore) -> Arc<dyn Runtime> {
    let tools = preflight::check(&paths.instances).expect("the tools are installed");
    let namespaces = Arc::new(UserNamespaces::new(&paths, crate::WithoutUserNamespaces::Refuse));
    let containers =
        Containers::new(tools, paths, namespaces, crate::databases::INSTANCE_SETUP).expect("control groups");
    let reserve = Reserve::new(ByteSize::from_mib(1024), holdfast_agent_host::capacity::available_memory);
    let runtimes = MicroVms::open(containers, super::microvms::config(), images.clone(), reserve).await;
    tokio::spawn(async move { runtimes.one_offs.hypervisor.watch(&runtimes.one_offs, || {}).await });
    runtimes.instances
}

impl Fixture {
    pub(super) async fn new(microvm: Option<MicroVm>) -> Self {
        let host = Host::new();
        let etc = host.dir.path().join("image/etc");
        std::fs::create_dir(&etc).expect("a directory");
        std::fs::write(etc.join("passwd"), "root:x:0:0::/:/bin/sh\nweb:x:70:71::/srv:/bin/sh\n")
            .expect("written");
        host.add_image();
        let images =
            ImageStore::open(&host.paths().images, holdfast_egress::Policy::default()).expect("opened");
        Self { runtime: open(host.paths(), &images).await, microvm, images, host }
    }

    async fn restart_agent(&mut self) {
        self.runtime = open(self.host.paths(), &self.images).await;
    }

    /// The source of all volumes: a directory, or an image with one.
    pub(super) fn volume(&self) -> PathBuf {
        let top = self.host.dir.path().join("volume");
        let image = self.host.dir.path().join("volume.img");
        std::fs::create_dir_all(top.join("data")).expect("a directory");
        if self.microvm.is_some() && !exists(&image) {
            run(
                "mkfs.ext4",
                &["-q", "-b", "4096", "-d", &top.to_string_lossy(), &image.to_string_lossy(), "16M"],
            );
            holdfast_volume_pool::mark(&std::fs::File::open(&image).expect("it is made")).expect("marked");
        }
        if self.microvm.is_some() { image } else { top.join("data") }
    }

    pub(super) fn spec(&self, app: &Instance) -> InstanceSpec {
        InstanceSpec { microvm: self.microvm, ..app.spec.clone() }
    }

    pub(super) async fn create(&self, app: &Instance) -> Result<(), StartError> {
        let bind = |mount: &Mount| Bind { source: self.volume(), mount: mount.clone() };
        let parts = Parts {
            moved_from: None,
            reservation: Reservation::unchecked(app.spec.memory),
            layers: crate::runtime::folders::Layers::new(),
            spec: Arc::new(self.spec(app)),
            image: self.images.ensure(&app.spec.image).await.expect("it is cached"),
            secrets: None,
            config: Some(self.host.dir.path().join("config")).filter(|dir| exists(dir)),
            volumes: app.spec.volumes.iter().map(bind).collect(),
            access: Access::Writer,
            keep: Some(Default::default()),
            sources: Default::default(),
            network: None,
            on_prepared: Box::new(|_| Ok(())),
        };
        self.runtime.create(app.id, parts).await.map(drop)
    }

    pub(super) async fn start(&self, app: &Instance) -> InstanceId {
        self.create(app).await.expect("created");
        self.runtime.start(app.id, &self.spec(app)).await.expect("started");
        app.id
    }

    /// Ends an app that [`ends_at_signal`], also one that no runtime has adopted.
    async fn end(&self, id: InstanceId) {
        self.host.wait_output(id, "F up").await;
        let pid = rustix::process::Pid::from_raw(self.host.pid(id)).expect("a process");
        rustix::process::kill_process(pid, rustix::process::Signal::USR1).expect("it runs");
    }

    /// Starts a script with this input. Returns it with the readers of its stdout and stderr.
    async fn spawn(
        &self,
        id: InstanceId,
        script: &str,
        input: &[u8],
    ) -> (Box<dyn Execution>, [io::PipeReader; 2]) {
        let [(stdin, mut writer), (out, stdout), (err, stderr)] =
            [(); 3].map(|()| io::pipe().expect("a pipe"));
        writer.write_all(input).expect("it fits in the pipe");
        let streams =
            Streams::Pipes { stdin: Some(stdin.into()), stdout: stdout.into(), stderr: stderr.into() };
        let command = ["/bin/sh", "-c", script].map(str::to_owned);
        let started = self.runtime.exec(id, Exec { name: "test", command: &command, streams }).await;
        (started.expect("started"), [out, err])
    }

    /// The output of a script that must succeed.
    pub(super) async fn output(&self, id: InstanceId, script: &str) -> String {
        let (mut execution, streams) = self.spawn(id, script, b"").await;
        let code = execution.wait().await.expect("it ends");
        let [out, err] = streams.map(|stream| io::read_to_string(stream).expect("text"));
        assert!(code.is_success(), "{script}: {code}: {out}{err}");
        out
    }
}

/// An instance with the present defaults.
pub(super) fn app(text: &str) -> Instance {
    let mut app = script(text);
    app.spec.init = true;
    app
}

pub(super) fn with_volume(mut app: Instance) -> Instance {
    app.spec.volumes = vec![Mount::new(VolumeId::from_u128(1), "/data")];
    app
}

fn ends_at_signal(last: &str) -> Instance {
    with_volume(app(&format!("trap '{last}' USR1; echo up > /dev/stdout; sleep 1000 & wait")))
}

async fn runs_from_start_to_exit_and_leaves_nothing(fixture: Fixture) {
    let runtime = &fixture.runtime;
    let volume = VolumeId::from_u128(1);
    let app = ends_at_signal("seq 20000; echo last >&2; exit 3");
    fixture.create(&app).await.expect("created");
    assert_eq!(runtime.list().await, Ok([(app.id, false)].into()));
    assert!(!runtime.has_writer(volume), "its program has not started");
    let early = Exec { name: "early", command: &["/bin/sh".to_owned()], streams: Streams::Session(None) };
    let error = runtime.exec(app.id, early).await.map(drop).expect_err("no session before the start");
    assert!(error.to_string().contains("is starting"), "{error}");
    runtime.start(app.id, &fixture.spec(&app)).await.expect("started");
    assert_eq!(runtime.list().await, Ok([(app.id, true)].into()));
    assert!(runtime.has_exclusive_writer(volume));
    assert!(runtime.has_writer(volume) && runtime.has_processes(app.id) && !runtime.has_exit_code(app.id));
    assert_eq!(runtime.wait(app.id).now_or_never(), None);

    fixture.end(app.id).await;
    runtime.wait(app.id).await;
    let exit = runtime.exit(app.id, 0).await;
    assert_eq!((exit.reason, exit.code), (Reason::Exited, Some(ExitCode(3))));
    let log = std::fs::read_to_string(fixture.host.paths().instance(app.id).log).expect("a log");
    assert!(log.contains("20000\n") && log.contains("stderr F last"), "complete at the exit: {log}");
    assert!(!runtime.has_writer(volume));
    for _ in 0..2 {
        runtime.remove(app.id).await.expect("removed");
        runtime.remove_layer(app.id).await.expect("removed");
    }
    assert_eq!(runtime.list().await, Ok([].into()));
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("proc is mounted");
    assert!(!mounts.contains(&app.id.to_string()), "{mounts}");
}

async fn instances_and_exit_codes_outlive_the_agent(mut fixture: Fixture) {
    let running = fixture.start(&app("exec sleep 1000")).await;
    let ended = fixture.start(&ends_at_signal("exit 7")).await;
    fixture.restart_agent().await;
    let runtime = &fixture.runtime;
    assert!(runtime.has_writer(VolumeId::from_u128(1)), "also before it is adopted");
    // An interrupted snapshot goes on before the adoption.
    assert_eq!(fixture.output(running, "echo after").await, "after\n");
    let is_frozen = runtime.freeze(VolumeId::from_u128(1)).await.expect("it answers").is_some();
    assert_eq!(is_frozen, fixture.microvm.is_some());
    fixture.end(ended).await;
    wait_until("its exit code is stored", || runtime.has_exit_code(ended)).await;
    assert_eq!(runtime.list().await, Ok([(running, true), (ended, false)].into()));
    assert!(runtime.adopt(ended).is_err());
    assert_eq!(runtime.exit(ended, 0).await.code, Some(ExitCode(7)));

    runtime.adopt(running).expect("it runs");
    assert_eq!(runtime.wait(running).now_or_never(), None);
    runtime.kill(running).await;
    let exit = runtime.exit(running, 0).await;
    assert_eq!((exit.reason, exit.code.and_then(ExitCode::signal)), (Reason::Killed, Some(9)));
}

async fn stop_is_graceful_then_forced(fixture: Fixture) {
    let mut graceful = app("trap 'sleep 0.2; exit 5' TERM; echo up; while :; do sleep 0.02; done");
    graceful.spec.stop_grace = DurationMs::from_secs(20);
    let mut stuck = with_volume(app("trap '' TERM; echo kept > /data/file; echo up; exec sleep 1000"));
    stuck.spec.stop_grace = DurationMs::from_ms(500);
    fixture.host.wait_output(fixture.start(&graceful).await, "up").await;
    fixture.runtime.stop(graceful.id).await;
    assert_eq!(fixture.runtime.exit(graceful.id, 0).await.code, Some(ExitCode(5)));
    fixture.host.wait_output(fixture.start(&stuck).await, "up").await;
    let began = Instant::now();
    let problem = fixture.runtime.stop(stuck.id).await.expect("it did not stop cleanly");
    assert!(problem.contains("killed at the end of its stop_grace, 500ms after SIGTERM"), "{problem}");
    assert!(began.elapsed() >= Duration::from_millis(500) && !fixture.runtime.has_processes(stuck.id));
    // What a killed app has not synced is kept. This one also goes into the background.
    let next = fixture.start(&with_volume(app("cat /data/file; sleep 1000 & sleep 0.5"))).await;
    fixture.runtime.wait(next).await;
    fixture.host.wait_output(next, "F kept").await;
    let exit = fixture.runtime.exit(next, 0).await;
    assert!(exit.detail.contains("exited with 0 while sleep kept running"), "{exit:?}");
}

async fn an_instance_is_confined(fixture: Fixture) {
    let text = "echo caps $(grep CapEff /proc/self/status); grep NoNewPrivs /proc/self/status; \
                touch /scratch && echo scratch is writable; \
                mount -t tmpfs none /tmp || echo no mounts; mknod /dev/disk b 8 0 || echo no devices; \
                busybox unshare -U true || echo no namespaces; \
                touch /proc/sys/x || echo proc is read-only; echo end";
    let id = fixture.start(&app(&format!("{text}; exec sleep 1000"))).await;
    // chown, dac_override, fowner, fsetid, kill, setgid, setuid, setpcap, net_bind_service,
    // sys_chroot, audit_write, setfcap; the usual set is ...a80425fb, net_raw is bit 13 and mknod bit 27.
    let kernel = ["CapEff: 00000000a00405fb", "NoNewPrivs:\t1"];
    let files = ["scratch is writable", "no mounts", "no devices", "no namespaces", "proc is read-only"];
    for output in [fixture.host.wait_output(id, "F end").await, fixture.output(id, text).await] {
        for wanted in kernel.into_iter().chain(files) {
            assert!(output.contains(wanted), "{wanted:?} is not in:\n{output}");
        }
    }
    let on_host = std::fs::read_to_string(format!("/proc/{}/status", fixture.host.pid(id))).expect("it runs");
    assert!(on_host.contains("Seccomp:\t2") && on_host.contains("NoNewPrivs:\t1"), "{on_host}");
    assert!(!exists(&fixture.host.dir.path().join("image/scratch")), "the image itself is untouched");
}

async fn an_instance_is_killed_at_its_memory_limit(fixture: Fixture) {
    let mut app =
        app("dd if=/dev/zero of=/dev/shm/held bs=1M count=56 && echo it fits; exec tail -c 400m /dev/zero");
    app.spec.memory = ByteSize::from_mib(64);
    fixture.runtime.wait(fixture.start(&app).await).await;
    fixture.host.wait_output(app.id, "it fits").await;
    assert_eq!(fixture.runtime.exit(app.id, 0).await.reason, Reason::OomKilled);
}

async fn what_the_image_lacks_is_a_final_error(fixture: Fixture) {
    let mut stranger = app("true");
    stranger.spec.user = Some("mysql".into());
    let mut with_init = command(&["/no/such/program"]);
    with_init.spec.init = true;
    let cases = [
        (command(&["/no/such/program"]), "/no/such/program"),
        (with_init, "/no/such/program"),
        (stranger, "user = \"mysql\" is not in the image's /etc/passwd"),
    ];
    for (app, text) in cases {
        let error = fixture.create(&app).await.expect_err("refused");
        assert!(error.is_final() && error.detail.contains(text), "{error}");
        fixture.runtime.remove(app.id).await.expect("removed");
    }
    assert_eq!(fixture.runtime.list().await, Ok([].into()));
}

async fn exec_has_streams_and_exit_code_and_dies_on_drop(fixture: Fixture) {
    let id = fixture.start(&app("exec sleep 1000")).await;
    let input: Vec<u8> = (0..=255).collect();
    let (mut execution, [mut out, err]) = fixture.spawn(id, "cat; echo oh >&2; exit 4", &input).await;
    assert_eq!(execution.wait().await.expect("it ends"), ExitCode(4));
    drop(execution);
    let mut output = Vec::new();
    io::Read::read_to_end(&mut out, &mut output).expect("read");
    assert_eq!((output, io::read_to_string(err).expect("text")), (input, "oh\n".into()));

    let (execution, [mut out, _err]) = fixture.spawn(id, "sleep 999 & echo; sleep 998", b"").await;
    io::Read::read_exact(&mut out, &mut [0]).expect("it has a child");
    wait_until("it is listed", || fixture.runtime.is_exec_running(id, "test")).await;
    drop(execution);
    wait_until("it is not listed", || !fixture.runtime.is_exec_running(id, "test")).await;
    eventually!(
        "it ends with its child",
        !fixture.output(id, "cat /proc/*/cmdline; true").await.contains("99")
    );

    let command = ["/bin/sh", "-c", "read line; exit $line"].map(str::to_owned);
    let session = Exec { name: "open", command: &command, streams: Streams::Session(None) };
    let mut execution = fixture.runtime.exec(id, session).await.expect("started");
    let mut streams = execution.take_streams().expect("it has streams");
    streams.input.write_all(b"8\n").await.expect("sent");
    let ended = tokio::time::timeout(TIMEOUT * 3, execution.wait()).await;
    assert_eq!(ended.expect("it reads and ends while its input is open").expect("it ends"), ExitCode(8));

    let terminal = Terminal { term: "vt100".into(), size: Size { rows: 11, columns: 77 } };
    let command = ["/bin/sh", "-c", TERMINAL_SCRIPT].map(str::to_owned);
    let session = Exec { name: "session", command: &command, streams: Streams::Session(Some(terminal)) };
    assert_has_terminal(fixture.runtime.exec(id, session).await.expect("started"), "vt100").await;
    let missing = Exec { name: "missing", command: &["nothing".to_owned()], streams: Streams::Session(None) };
    let error = fixture.runtime.exec(id, missing).await.map(drop).expect_err("refused");
    assert_eq!(crate::runtime::Unrunnable::of(&error).map(|why| why.exit_code()), Some(127), "{error}");
}

const TERMINAL_SCRIPT: &str = "echo $TERM $(stty size); read line; until [ \"$(stty size)\" = '12 78' ]; do sleep 0.05; done; echo got $line; exit 6";

/// Talks to [`TERMINAL_SCRIPT`].
async fn assert_has_terminal(mut execution: Box<dyn Execution>, term: &str) {
    let mut streams = execution.take_streams().expect("it has streams");
    let mut output = Vec::new();
    let mut expect = async |wanted: &str| {
        while !String::from_utf8_lossy(&output).contains(wanted) {
            let read = tokio::time::timeout(TIMEOUT * 3, streams.output.read_buf(&mut output)).await;
            assert!(matches!(read, Ok(Ok(1..))), "no {wanted:?} in {:?}", String::from_utf8_lossy(&output));
        }
    };
    expect(&format!("{term} 11 77\r\n")).await;
    streams.resize.as_ref().expect("it has a terminal")(Size { rows: 12, columns: 78 });
    streams.input.write_all(b"hello\n").await.expect("sent");
    expect("got hello\r\n").await;
    assert_eq!(execution.wait().await.expect("it ends"), ExitCode(6));
}

async fn attached_run_waits_for_its_client(fixture: Fixture) {
    let mut app = app(TERMINAL_SCRIPT);
    let attached = Some(Attached::Terminal);
    app.spec.run =
        Some(RunSpec { timeout: DurationMs::from_secs(60), may_start: true, attached, builds_for: None });
    let id = fixture.start(&app).await;
    assert_eq!(fixture.runtime.list().await, Ok([(id, false)].into()));
    let size = Some(Size { rows: 11, columns: 77 });
    assert_has_terminal(fixture.runtime.attach(id, size).await.expect("started"), "xterm").await;
    assert!(fixture.runtime.attach(id, size).await.is_err(), "it has only one");
}

async fn ports_are_listed_and_reached_from_inside(fixture: Fixture) {
    let serve = "echo hello > /tmp/index.html; httpd -p 127.0.0.1:81 -h /tmp; exec httpd -f -p 80 -h /tmp";
    let runtime = &fixture.runtime;
    let id = fixture.start(&app(serve)).await;
    let own = InstanceAddresses { ipv6: Ipv6Addr::LOCALHOST, ipv4: None };
    let ports = || runtime.listening(id, own, Transport::Tcp).expect("it runs");
    wait_until("it listens", || ports().address_of(80).is_ok()).await;
    assert!(ports().address_of(81).is_err_and(|why| why.to_string().contains("only on localhost")));
    let mut stream = runtime.connect(id, (Ipv4Addr::LOCALHOST, 81).into()).await.expect("connected");
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("received");
    assert!(response.ends_with("hello\n"), "{response}");
    assert!(runtime.connect(id, (Ipv4Addr::LOCALHOST, 82).into()).await.is_err());
    assert_eq!(runtime.usage(id).sent, ByteSize::default(), "loopback does not count");
    runtime.kill(id).await;
    assert!(runtime.connect(id, (Ipv4Addr::LOCALHOST, 81).into()).await.is_err());
}

async fn usage_is_measured(fixture: Fixture) {
    let runtime = &fixture.runtime;
    let id = fixture.start(&app("exec sleep 1000")).await;
    wait_until("it is measured", || runtime.usage(id).memory.bytes() > 0).await;
    let before = runtime.usage(id);
    fixture
        .output(id, "dd if=/dev/zero of=/dev/shm/held bs=1M count=8; head -c 524288 /dev/zero > /written")
        .await;
    wait_until("it is measured", || {
        runtime.usage(id).scratch.bytes() >= before.scratch.bytes() + (512 << 10)
    })
    .await;
    let after = runtime.usage(id);
    assert!((8 << 20..32 << 20).contains(&after.memory.bytes()), "{after:?}");
    assert!((512 << 10..1 << 20).contains(&(after.scratch.bytes() - before.scratch.bytes())), "{after:?}");
    assert!(after.cpu_time > before.cpu_time && after.oom_kills == 0, "{after:?}");
    // Interfaces announce themselves when they come up.
    let pair = "link add eth0 type veth peer name eth1\nlink set eth0 up\nlink set eth1 up\n";
    let tools = preflight::check(&fixture.host.data()).expect("the tools are installed");
    tools.ip_in_namespace(runtime.namespace(id).expect("it runs").pid(), pair).await.expect("connected");
    wait_until("traffic counts", || runtime.usage(id).sent.min(runtime.usage(id).received).bytes() > 0).await;
}

async fn program_and_exec_get_the_declared_settings(fixture: Fixture) {
    let text = "echo $(id -u):$(id -g) $(pwd) $HOME $HOSTNAME $(cat /etc/hostname /proc/sys/kernel/hostname)";
    let mut app = with_volume(app(&format!("{text}; exec sleep 1000")));
    app.spec.user = Some("web".into());
    app.spec.working_dir = Some("/srv/shop".into());
    app.spec.hostname = Some("mail.shop".into());
    app.spec.extra_hosts = [("legacy".into(), [192, 0, 2, 7].into())].into();
    std::fs::create_dir(fixture.host.dir.path().join("image/run")).expect("a directory of root");
    app.spec.tmpfs = ["/run", "/data/cache"].map(|path| (path.into(), ByteSize::from_mib(1))).into();
    let id = fixture.start(&app).await;
    let expected = "70:71 /srv/shop /srv mail.shop mail.shop mail.shop\n";
    fixture.host.wait_output(id, expected).await;
    assert_eq!(fixture.output(id, text).await, expected);
    assert_eq!(fixture.output(id, "grep legacy /etc/hosts").await, "192.0.2.7 legacy\n");
    fixture
        .output(id, "touch /run/a /data/b /data/cache/c && ! head -c 2097152 /dev/zero > /run/large")
        .await;
    let kinds = fixture.output(id, "stat -c %u /data; stat -fc %T /data/cache /dev/shm").await;
    assert_eq!(kinds, "70\ntmpfs\ntmpfs\n");
}

/// A module with a test for each case.
macro_rules! conformance {
    ($name:ident, $microvm:expr) => {
        conformance!(
            $name,
            $microvm,
            runs_from_start_to_exit_and_leaves_nothing,
            instances_and_exit_codes_outlive_the_agent,
            stop_is_graceful_then_forced,
            an_instance_is_confined,
            an_instance_is_killed_at_its_memory_limit,
            what_the_image_lacks_is_a_final_error,
            exec_has_streams_and_exit_code_and_dies_on_drop,
            ports_are_listed_and_reached_from_inside,
            attached_run_waits_for_its_client,
            usage_is_measured,
            program_and_exec_get_the_declared_settings
        );
    };
    ($name:ident, $microvm:expr, $($case:ident),+) => {
        mod $name {
            $(#[tokio::test]
            async fn $case() {
                super::$case(super::Fixture::new($microvm).await).await;
            })+
        }
    };
}

conformance!(containers, None);
conformance!(microvms, super::super::microvms::MICROVM);
