//! Certificates with a real server, a real edge and `pebble`. No instance runs: the edge's 503 page is served over TLS.

use crate::runbooks::page::{Machine, Page};
use crate::support::{
    CliExt, PROGRAM, eventually, find_word, free_addresses, get_page, isolated, new_platform, run, temp_dir,
};
use holdfast_golden::assert_wording;
use holdfast_os::{Clock as _, SystemClock};
use holdfast_testkit::{
    Authority, Cli, Pebble, PebbleOptions, Platform, Process, Role, Target, cluster::TIMEOUT, get_blocking,
    wait_for,
};
use serde_json::Value;
use std::{fs, path::Path, process::Command, time::Duration};

const HOST: &str = "shop.example";

struct Site {
    platform: Platform,
    pebble: Pebble,
    dir: tempfile::TempDir,
}

impl Machine for Site {
    fn program(&self, program: &str) -> Command {
        let mut command = self.platform.program(program);
        command.env("HOLDFAST_SERVER", self.platform.url());
        command
    }
}

impl Site {
    /// No role runs yet.
    fn new() -> Self {
        let dir = temp_dir();
        let platform = new_platform(dir.path());
        let options = PebbleOptions::new(platform.http_port(), platform.tls_port());
        let pebble = Pebble::start(dir.path(), &options).expect("pebble");
        for arguments in [["init", "--layout", "image"], ["new", "--image", "image:v1"]] {
            run(Command::new("umoci").args(arguments).current_dir(platform.dir())).success();
        }
        Self { platform, pebble, dir }
    }

    /// Restarts the server with these flags.
    fn serve(&mut self, flags: &[String]) {
        self.platform.kill_hard(Role::Server);
        self.platform.serve_with(&flags.iter().map(String::as_str).collect::<Vec<_>>());
        self.platform.start_server().expect("a server");
    }

    fn declare(&self) {
        self.write_manifest();
        self.cli("apply --yes --no-wait").success();
    }

    fn write_manifest(&self) {
        let dir = self.platform.dir();
        let process = "memory = '64Mi', ports = [{ name = 'http', port = 80 }]";
        let route = format!("host = '{HOST}', mode = 'http', process = 'web', port = 'http'");
        let image = format!("image.ref = 'oci:{}/image:v1'", dir.display());
        let text = format!(
            "schema = 1\napp = 'shop'\n{image}\nprocesses.web = {{ {process} }}\nroutes = [{{ {route} }}]"
        );
        fs::write(dir.join("holdfast.toml"), text).expect("a manifest");
    }

    fn cli(&self, line: &str) -> Cli {
        self.platform.cli(&line.split(' ').collect::<Vec<_>>()).expect("it runs")
    }

    /// Repeats a command until its output contains `text`.
    fn wait_for_output(&self, line: &str, text: &str) {
        let found = wait_for(text, TIMEOUT, || self.cli(line).combined().contains(text).then_some(()));
        found.unwrap_or_else(|error| panic!("{line}: {error}: {:?}", self.cli(line)));
    }

    fn serves(&self, root: &[u8]) {
        let target = Target::tls(self.platform.tls_port(), HOST, root).expect("a client");
        let answer = wait_for("HTTPS", TIMEOUT, || get_blocking(&target, "/", Duration::from_secs(3)).ok());
        assert_eq!(answer.unwrap_or_else(|error| panic!("{error}: {:?}", self.cli("certs"))).status, 503);
    }

    /// Runs a command without the platform's server, and returns its output.
    fn output(&self, line: &str) -> String {
        run(self.platform.program(PROGRAM).args(line.split(' '))).success().stdout
    }

    fn start(&self, name: &str, line: &str) -> Process {
        let mut command = self.platform.program(PROGRAM);
        command.args(line.split(' ')).args(["--data-dir", name]);
        command.env("HOLDFAST_KILL_AT", format!("{name}.kill"));
        Process::start(self.platform.dir(), name, &mut command).expect("it starts")
    }

    /// Makes the platform's server the third member of a cluster. Returns the other two processes, and the
    /// client flags for the first, which leads.
    fn serve_in_a_cluster(&mut self) -> ([Process; 2], String) {
        let [api_one, api_two, peer_one, peer_two, peer_three] = free_addresses();
        let dir = self.platform.dir();
        let flags = self.pebble.flags().join(" ");
        let steady = holdfast_testkit::cluster::STABLE_LEADER.join(" ");
        let made = self.output(&format!(
            "cluster init --data-dir one --name one --peer {peer_one} --api http://{api_one} {steady}"
        ));
        let token = find_word(&made, "hf_");
        fs::write(self.platform.context(), format!("server = '{}'\ntoken = '{token}'", self.platform.url()))
            .expect("a context");
        let mut one = self.start("one", &format!("server --listen {api_one} {flags}"));
        one.wait_until("a leader", TIMEOUT, || get_page(&api_one, "/health/ready")).expect("it leads");
        let join = |name: &str, data: &Path, peer: &str, api: &str| {
            let secret =
                self.output(&format!("cluster join-token --server http://{api_one} --token {token}"));
            let own = format!("--data-dir {} --name {name} --peer {peer} --api {api}", data.display());
            self.output(&format!("cluster join {peer_one} --secret {} {own}", secret.trim()));
            fs::copy(dir.join("one/master.key"), data.join("master.key")).expect("a master key");
        };
        join("two", &dir.join("two"), &peer_two, &format!("http://{api_two}"));
        let two = self.start("two", &format!("server --listen {api_two} {flags}"));
        join("three", &self.platform.data(Role::Server), &peer_three, &self.platform.url());
        self.serve(&self.pebble.flags());
        let all_vote = || {
            let status = self.cli("cluster status --json").json().ok()?;
            (status["members"].as_array()?.iter().filter(|row| row["votes"] == true).count() == 3)
                .then_some(())
        };
        eventually("three voters", all_vote);
        ([one, two], format!("--server http://{api_one} --token {token}"))
    }

    fn confirmed(&self, line: &str) {
        let explained = self.cli(&format!("{line} --explain --json")).expect_json();
        let token = explained["token"].as_str().expect("a token");
        self.cli(&format!("{line} --confirm {token}")).success();
    }

    fn has_ordered_once(&self) {
        let ca = fs::read_to_string(self.dir.path().join("logs/pebble.log")).expect("the log of pebble");
        let counts = ["Added order", "Issued certificate"].map(|words| ca.matches(words).count());
        assert_eq!(counts, [1, 1], "{ca}");
    }

    fn fingerprint(&self) -> Value {
        self.cli("certs --json").expect_json()[0]["certificate"]["fingerprint"].clone()
    }
}

#[test]
fn runbook_failing_certificate() {
    let mut site = Site::new();
    let mut page = Page::read("certificate-failing");
    // The default CA, which is never contacted for `.example` names.
    site.serve(&["--acme-directory".into(), holdfast_server::acme::LETS_ENCRYPT.into()]);
    site.platform.start_edge().expect("an edge");
    site.declare();
    for line in ["certs", "routes", "status", "apply --yes --no-wait", "doctor"] {
        site.wait_for_output(line, "is not a public name");
    }

    let mut untrusted = site.pebble.flags();
    untrusted.drain(2..4);
    site.serve(&untrusted);
    site.wait_for_output("certs", "--acme-ca-file");
    site.pebble.set_addresses(HOST, &["127.0.0.2"]).expect("another machine");
    site.serve(&site.pebble.flags());
    site.cli("certs renew shop.example").success();
    site.wait_for_output("certs", "127.0.0.2");
    assert!(page.output("look", &site, &[]).contains("missing"));

    site.pebble.set_addresses(HOST, &[]).expect("this machine");
    page.run("renew", &site, &[("NAME", HOST)]);
    site.serves(&site.pebble.root);
    let issued = site.fingerprint();
    let over = page.output("over", &site, &[]);
    assert!(over.contains("valid") && over.contains("Pebble") && over.contains("90d"), "{over}");

    let own = Authority::new().expect("an authority");
    own.write_leaf(&[HOST], site.platform.dir()).expect("a certificate");
    own.write_leaf(&[HOST], site.dir.path()).expect("another");
    for (line, words) in [("--key ../key.pem", "key"), ("--key missing.pem", "missing.pem")] {
        let refused = site.cli(&format!("certs upload --cert cert.pem {line}"));
        assert!(refused.code != 0 && refused.stderr.contains(words), "{refused:?}");
    }
    assert_eq!(site.fingerprint(), issued);
    page.run("upload", &site, &[("CHAIN", "cert.pem"), ("KEY", "key.pem")]);
    site.serves(own.der());
    upload_expiring_certificate(&site);
    site.confirmed("certs delete shop.example");
    site.serves(&site.pebble.root);
    assert_eq!(site.fingerprint(), issued, "it was kept");
}

fn upload_expiring_certificate(site: &Site) {
    let mut params = rcgen::CertificateParams::new([HOST.to_owned()]).expect("a name");
    let tomorrow = Duration::from_millis(SystemClock.now().as_ms() / 1000 * 1000 + 86_400_000);
    params.not_after = rcgen::date_time_ymd(1970, 1, 1) + tomorrow;
    let key = rcgen::KeyPair::generate().expect("a key");
    let both = key.serialize_pem() + &params.self_signed(&key).expect("signed").pem();
    fs::write(site.platform.dir().join("both.pem"), both).expect("written");
    // One file may hold both certificate and key.
    site.cli("certs upload --cert both.pem --key both.pem").success();
    site.wait_for_output("doctor", "shop.example has a certificate that expires in");
    site.wait_for_output("events", "certificate.expiring");
}

#[test]
fn acme_order_completes_after_two_server_kills() {
    let mut site = Site::new();
    site.serve(&site.pebble.flags());
    site.platform.stop_server_at("challenge.offered").expect("armed");
    site.platform.start_edge().expect("an edge");
    site.declare();
    site.platform.wait_server_stopped().expect("edges answer the challenge");
    site.platform.kill_hard(Role::Server);
    site.platform.stop_server_at("certificate.received").expect("armed");
    site.serve(&site.pebble.flags());
    site.platform.wait_server_stopped().expect("the CA has issued, and nothing is stored");
    site.serve(&site.pebble.flags());
    site.serves(&site.pebble.root);
    site.has_ordered_once();
    let server = fs::read_to_string(site.platform.dir().join("logs/server.log")).expect("its log");
    assert!(!server.contains("PRIVATE KEY"));
}

#[test]
fn new_leader_completes_acme_order_with_one_edge_down() {
    let mut site = Site::new();
    let (mut others, at_leader) = site.serve_in_a_cluster();
    // So the edges' server does not lead at first, and has to forward their requests.
    site.confirmed("cluster fence three --reason test");
    site.platform.start_edge().expect("an edge");
    let made = site.cli("nodes join-token --json").expect_json();
    let secret = made["result"]["secret"].as_str().expect("a secret");
    let url = site.platform.url();
    let tls = site.platform.tls_port();
    let http = site.platform.http_port();
    let listen =
        format!("--tls-listen 127.0.0.2:{tls} --http-listen 127.0.0.2:{http} --edge-metrics 127.0.0.2:0");
    let second =
        site.start("second", &format!("edge --name second --join-token {secret} --server {url} {listen}"));
    let both_acknowledged = || {
        let nodes: Value = serde_json::from_str(&site.output(&format!("nodes --json {at_leader}"))).ok()?;
        (nodes.as_array()?.iter().filter(|row| row["edge_acknowledged"].is_u64()).count() == 2).then_some(())
    };
    eventually("two edges", both_acknowledged);
    second.kill_hard();

    for name in ["one.kill", "two.kill"] {
        fs::write(site.platform.dir().join(name), "challenge.offered").expect("armed");
    }
    site.declare();
    let killed =
        eventually("the leader to exit", || others.iter_mut().position(|server| server.ended().is_some()));
    let survivor = ["two.kill", "one.kill"][killed];
    fs::remove_file(site.platform.dir().join(survivor)).expect("the next leader waits for the dead edge");
    site.serves(&site.pebble.root);
    site.has_ordered_once();
}

#[test]
fn console_host_gets_a_certificate_that_stays_on_the_server() {
    let mut site = Site::new();
    site.serve(&[site.pebble.flags(), vec!["--console-host".into(), HOST.into()]].concat());
    site.platform.start_edge().expect("an edge");
    let edge = site.platform.tls_port();
    let url = site.platform.url();
    let own: u16 = url.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    for port in [edge, own] {
        let target = Target::tls(port, HOST, &site.pebble.root).expect("a client");
        let answer = wait_for("HTTPS", TIMEOUT, || get_blocking(&target, "/health/ready", TIMEOUT).ok());
        assert_eq!(answer.unwrap_or_else(|error| panic!("{error}: {:?}", site.cli("certs"))).status, 200);
    }
    site.cli("certs").success().stdout_has(&[HOST, "valid"]);
    site.has_ordered_once();
    let mut search = Command::new("grep");
    run(search.args(["-r", "PRIVATE KEY"]).arg(site.platform.data(Role::Edge))).exits(1);

    // The command line trusts the machine's roots, or the fingerprint.
    fs::write(site.platform.dir().join("hosts"), format!("127.0.0.1 {HOST}\n")).expect("written");
    let by_name = |line: &str| {
        let mut command = site.platform.program("unshare");
        command.args(["-m", "sh", "-c", &format!("mount --bind hosts /etc/hosts && exec {line}")]);
        run(command.env("SSL_CERT_FILE", &site.pebble.root_file)).success();
    };
    let any = "0.0.0.0:1".parse().expect("an address");
    let pinned = holdfast_server::address_of(&site.platform.data(Role::Server), any);
    let (_, pin) = pinned.split_once('#').expect("a fingerprint");
    for address in [format!("{edge}"), format!("{edge}#{pin}"), format!("{own}#{pin}")] {
        by_name(&format!("{PROGRAM} wait ready --timeout 20s --server 'https://{HOST}:{address}'"));
    }

    let login = r#"-H 'content-type: application/json' -d '{"name":"ann","password":"wrong"}'"#;
    by_name(&format!("curl -sk --noproxy '*' --interface 127.0.0.9 {login} https://{HOST}:{edge}/v1/login"));
    site.wait_for_output("audit --json", r#""source":"127.0.0.9""#);
    site.write_manifest();
    assert_wording!("host name of a server", site.cli("apply --yes --no-wait").exits(2).error());
}

#[test]
fn a_server_does_not_start_with_acme_flags_that_cannot_work() {
    let dir = temp_dir();
    for flags in [
        "--acme-directory ca.example",
        "--acme-ca-file missing.pem",
        "--acme-eab-kid one",
        "--acme-eab-key-file missing --acme-eab-kid one",
    ] {
        let mut command = isolated(PROGRAM, dir.path());
        // The address cannot be bound, so the server exits even if it accepts the flags.
        command.args(["server", "--listen", "192.0.2.1:7070"]).args(flags.split(' '));
        run(&mut command).stderr_has(&[flags.split(' ').next().expect("a flag")]);
    }
}
