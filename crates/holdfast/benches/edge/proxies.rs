//! The backend and the proxies, configured alike: same routes, certificate and headers, no logs.

use crate::front_door::{self, PRIVATE_SITE};
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use holdfast_api::{ClientError, LeaseAnswer};
use holdfast_testkit::{Authority, Platform, Process, Role, Stamp, Target, free_ports, get_blocking};
use holdfast_types::{
    Digest, EnvId, Generation, InstanceId, RouteId,
    plan::{self, CertifiedKey, EdgePlan, EdgeRoute, Lease, RouteMatch},
    plan_lineage::PlanVersion,
};
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// The name of the `tls` route, and the host for `wrk`.
pub const HOST: &str = "localhost";
/// The name of the HTTP route.
pub const SITE: &str = "site.test";
/// So few that a process may open ten times as many connections.
pub const FEW_SLOTS: usize = 1000;
const START: Duration = Duration::from_secs(30);

/// The earlier program to compare with, if one is named.
pub fn before() -> Option<PathBuf> {
    std::env::var_os("HOLDFAST_BEFORE").map(PathBuf::from)
}

/// A command pinned to the last core for a proxy, otherwise to the first.
pub fn pinned(program: &str, is_proxy: bool) -> Command {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut command = Command::new("taskset");
    command.args(["-c", &if is_proxy { cores - 1 } else { 0 }.to_string(), program]);
    command
}

/// nginx as one process, with these lines in its `http` block.
fn nginx(dir: &Path, is_proxy: bool, http: &str) -> Command {
    let config = format!(
        "daemon off; master_process off; user root; pid nginx.pid; events {{ worker_connections 4096; }}
         http {{ access_log off; keepalive_requests 100000000; ssl_protocols TLSv1.3; sendfile on;
                 ssl_certificate cert.pem; ssl_certificate_key key.pem; {http} }}"
    );
    fs::write(dir.join("nginx.conf"), config).expect("a file");
    let mut command = pinned("/usr/sbin/nginx", is_proxy);
    command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(dir);
    command
}

fn folder(dir: &Path, name: &str, authority: &Authority) -> PathBuf {
    let dir = dir.join(name);
    fs::create_dir_all(&dir).expect("a directory");
    authority.write_leaf(&[HOST, SITE, PRIVATE_SITE], &dir).expect("a certificate");
    fs::set_permissions(dir.join("key.pem"), fs::Permissions::from_mode(0o600)).expect("a file");
    dir
}

/// nginx, which serves 2 bytes at `/`, 1 MB at `/megabyte`, and 100 KB at `/page.html`.
pub struct Backend {
    pub plain: u16,
    tls: u16,
    _process: Process,
}

impl Backend {
    pub fn start(dir: &Path, authority: &Authority) -> Self {
        let dir = folder(dir, "backend", authority);
        let [plain, tls] = free_ports().expect("ports");
        fs::write(dir.join("megabyte"), vec![b'x'; 1_000_000]).expect("a file");
        fs::write(dir.join("page.html"), front_door::page()).expect("a file");
        let server = format!(
            "server {{ listen 127.0.0.1:{plain}; listen 127.0.0.1:{tls} ssl; root .; location = / {{ return 200 ok; }} }}"
        );
        let mut process =
            Process::start(&dir, "nginx", &mut nginx(&dir, false, &server)).expect("nginx starts");
        process
            .wait_until("an answer", START, || get_blocking(&Target::plain(plain), "/", START).ok())
            .expect("nginx");
        Self { plain, tls, _process: process }
    }
}

#[derive(Clone, Copy)]
pub enum Kind {
    Holdfast,
    Haproxy,
    Nginx,
    /// The program that `HOLDFAST_BEFORE` names.
    Before,
    /// An edge with [`FEW_SLOTS`].
    Small,
    /// Caddy, with oauth2-proxy for its login.
    Caddy,
}

impl Kind {
    pub fn name(self) -> &'static str {
        ["holdfast", "haproxy", "nginx", "before", "small", "caddy"][self as usize]
    }
}

/// A running proxy and its ports.
pub struct Proxy {
    pub kind: Kind,
    pub by_name: u16,
    pub tcp: u16,
    pub https: u16,
    /// The file with the certificate of its CA, in DER.
    pub authority: PathBuf,
    process: Process,
    /// The oauth2-proxy beside Caddy. Its CPU time counts as that of the proxy.
    helper: Option<Process>,
}

impl Proxy {
    pub fn start(kind: Kind, dir: &Path, backend: &Backend, authority: &Authority) -> Self {
        let dir = folder(dir, kind.name(), authority);
        let [mut by_name, tcp, https] = free_ports().expect("ports");
        let mut helper = None;
        let mut command = match kind {
            Kind::Caddy => {
                helper = Some(front_door::start_oauth2_proxy(&dir, tcp));
                front_door::caddy(&dir, backend.plain, tcp, https)
            }
            Kind::Holdfast | Kind::Before | Kind::Small => {
                by_name = https;
                holdfast(kind, &dir, backend, tcp, https)
            }
            Kind::Haproxy => haproxy(&dir, backend, [by_name, tcp, https]),
            Kind::Nginx => nginx(&dir, true, &nginx_proxy(backend, https)),
        };
        let mut process = Process::start(&dir, kind.name(), &mut command).expect("the proxy starts");
        let target = Target::tls(https, SITE, authority.der()).expect("a client");
        let answer = || get_blocking(&target, "/", START).ok().filter(|answer| answer.status == 200);
        process.wait_until("an answer", START, answer).expect("the proxy serves");
        fs::write(dir.join("ca.der"), authority.der()).expect("a file");
        Self { kind, by_name, tcp, https, authority: dir.join("ca.der"), process, helper }
    }

    /// Stops it with SIGTERM; the edge must exit with 0.
    pub fn stop(self) {
        let status = self.process.terminate(START).expect("it stops");
        assert!(status.success() || matches!(self.kind, Kind::Haproxy | Kind::Nginx), "{status}");
    }

    fn proc(&self, file: &str) -> String {
        assert!(Stamp::of(self.process.pid()).is_some_and(Stamp::runs), "{}", self.process.log_tail());
        fs::read_to_string(format!("/proc/{}/{file}", self.process.pid())).expect("it runs")
    }

    /// The proxy's CPU time so far, user plus system.
    pub fn cpu_micros(&self) -> f64 {
        let processes = self.helper.iter().chain([&self.process]);
        processes
            .map(|process| Stamp::of(process.pid()).expect("it runs").cpu_time().as_micros() as f64)
            .sum()
    }

    /// The proxy's anonymous memory in MB. Excludes the pages of the binary, which all roles share.
    pub fn megabytes(&self) -> f64 {
        let sums = self.proc("smaps_rollup");
        let line = sums.lines().find_map(|line| line.strip_prefix("Anonymous:")).expect("a line");
        line.trim().trim_end_matches(" kB").parse::<f64>().expect("a number") * 1024.0 / 1e6
    }
}

fn nginx_proxy(backend: &Backend, https: u16) -> String {
    format!(
        r#"upstream app {{ server 127.0.0.1:{}; keepalive 256; keepalive_requests 100000000; }}
        server {{ listen 127.0.0.1:{https} ssl http2; server_name {SITE}; location / {{
            proxy_pass http://app; proxy_http_version 1.1; proxy_set_header Connection ""; proxy_set_header Host $host;
            proxy_set_header Forwarded 'for=$remote_addr;host="$host";proto=https';
            proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto https;
            proxy_set_header X-Forwarded-Host $host; proxy_set_header X-Forwarded-Port {https};
            proxy_set_header X-Request-Id $request_id;
        }} }}"#,
        backend.plain
    )
}

fn haproxy(dir: &Path, Backend { plain, tls, .. }: &Backend, [by_name, tcp, https]: [u16; 3]) -> Command {
    let both = ["cert.pem", "key.pem"].map(|name| fs::read_to_string(dir.join(name)).expect("a file"));
    fs::write(dir.join("both.pem"), both.concat()).expect("a file");
    let config = format!(
        r#"global
  nbthread 1
  maxconn 10100
  no strict-limits
defaults
  timeout connect 2s
  timeout client 75s
  timeout server 75s
listen by_name
  bind 127.0.0.1:{by_name}
  tcp-request inspect-delay 5s
  tcp-request content accept if {{ req.ssl_sni -i {HOST} }}
  tcp-request content reject
  server app 127.0.0.1:{tls}
listen by_port
  bind 127.0.0.1:{tcp}
  server app 127.0.0.1:{plain}
listen https
  mode http
  bind 127.0.0.1:{https} ssl crt both.pem alpn h2,http/1.1
  http-reuse always
  http-request set-header Forwarded 'for=%[src];host="%[hdr(host)]";proto=https'
  http-request set-header X-Forwarded-For %[src]
  http-request set-header X-Forwarded-Proto https
  http-request set-header X-Forwarded-Host %[hdr(host)]
  http-request set-header X-Forwarded-Port {https}
  http-request set-header X-Request-Id %[rand]
  server app 127.0.0.1:{plain}
"#
    );
    fs::write(dir.join("haproxy.cfg"), config).expect("a file");
    let mut command = pinned(&holdfast_testkit::bench::peer("haproxy"), true);
    command.args(["-db", "-f", "haproxy.cfg"]).current_dir(dir);
    command
}

/// An enrolled `holdfast edge` without a running server, with a stored plan that routes to the backend.
fn holdfast(kind: Kind, dir: &Path, backend: &Backend, tcp: u16, https: u16) -> Command {
    let program = before().filter(|_| matches!(kind, Kind::Before)).unwrap_or_else(holdfast_testkit::program);
    // With a lower limit the edge would close idle connections early.
    let slots = if matches!(kind, Kind::Small) { FEW_SLOTS } else { 12_000 }.to_string();
    let mut platform = Platform::new(&program, dir).expect("a platform");
    platform
        .start_server()
        .and_then(|()| platform.start_edge())
        .and_then(|()| platform.stop())
        .expect("enrolled");
    let data = dir.join("planned");
    fs::create_dir_all(&data)
        .and_then(|()| fs::copy(platform.data(Role::Edge).join("node.toml"), data.join("node.toml")))
        .expect("a copy");
    let env = EnvId::from_u128(1);
    let to = |matches, port| {
        EdgeRoute::new(
            env,
            matches,
            vec![plan::Backend::new(InstanceId::from_u128(1), env, ([127, 0, 0, 1], port).into())],
        )
    };
    let routes = [
        to(RouteMatch::Tls { host: HOST.parse().expect("a name") }, backend.tls),
        to(RouteMatch::Tcp { listen: tcp }, backend.plain),
        to(RouteMatch::Http { host: SITE.parse().expect("a name"), path: Default::default() }, backend.plain),
    ];
    let [chain, key] =
        ["cert.pem", "key.pem"].map(|name| fs::read_to_string(dir.join(name)).expect("a file"));
    let fingerprint: Digest = format!("sha256:{}", "0".repeat(64)).parse().expect("a digest");
    let mut plan = EdgePlan {
        generation: Generation::new(1),
        routes: (1..).map(RouteId::from_u128).zip(routes).collect(),
        certificates: [(SITE.parse().expect("a name"), fingerprint.clone())].into(),
        ..EdgePlan::default()
    };
    if !matches!(kind, Kind::Before) {
        front_door::add_to_plan(&mut plan);
    }
    store(&data, Fixed(plan, CertifiedKey { fingerprint, chain, key }));
    let mut command = pinned(&program.to_string_lossy(), true);
    command
        .args(["edge", "--max-connections", slots.as_str(), "--tcp-address", "127.0.0.1", "--data-dir"])
        .arg(data);
    command.args(["--http-listen", "127.0.0.1:0", "--edge-metrics", "127.0.0.1:0", "--tls-listen"]);
    command.arg(format!("127.0.0.1:{https}")).env("HOLDFAST_CONFIG", platform.context());
    command
}

/// Runs an edge in this process until it has stored the plan and its certificate.
fn store(data: &Path, link: Fixed) {
    let listen_tcp_address = [127, 0, 0, 1].into();
    let config = holdfast_edge::Config {
        listen_tls: None,
        listen_http: None,
        metrics: None,
        listen_tcp_address,
        ..holdfast_edge::Config::new(data)
    };
    let line = format!("\nholdfast_edge_certificates {}\n", link.0.certificates.len());
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let edge = holdfast_edge::Edge::start(config, Arc::new(holdfast_os::RealDisk), Some(Arc::new(link)))
            .expect("an edge");
        let handle = edge.handle();
        let stop = CancellationToken::new();
        let running = tokio::spawn(edge.run(stop.clone()));
        let has_it = || handle.metrics().contains(&line).then_some(());
        holdfast_testkit::wait_for("the certificate", START, has_it).expect("stored");
        stop.cancel();
        running.await.expect("it stops");
    });
}

/// A stand-in for the control plane, which would not route to a backend outside of an instance.
struct Fixed(EdgePlan, CertifiedKey);

impl holdfast_edge::ControlLink for Fixed {
    fn plans(&self, _: PlanVersion) -> BoxFuture<'_, Result<holdfast_edge::Plans, ClientError>> {
        async { Ok(stream::iter([Ok(self.0.clone())]).chain(stream::pending()).boxed()) }.boxed()
    }

    fn renew(
        &self,
        _: Lease,
        _: Option<holdfast_api::graphs::Traffic>,
    ) -> BoxFuture<'_, Result<LeaseAnswer, ClientError>> {
        std::future::pending().boxed()
    }

    fn renew_ticket(&self, _: String) -> BoxFuture<'_, Result<String, ClientError>> {
        std::future::pending().boxed()
    }

    fn certificates(&self, _: Vec<Digest>) -> BoxFuture<'_, Result<Vec<CertifiedKey>, ClientError>> {
        async { Ok(vec![self.1.clone()]) }.boxed()
    }
}
