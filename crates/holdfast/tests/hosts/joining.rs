//! `holdfast join`, and the checks of external access: `holdfast dns` and `holdfast doctor`.

use crate::support::{CliExt as _, line_with};
use crate::{apps::large_tempdir, hosts::multi_host_cluster::MultiHostCluster};
use holdfast_golden::assert_wording;
use holdfast_testkit::{Cli, Hosts, Manifest, Outcome, Process, Traffic, net::Direction};
use std::{fs, path::Path, process::Command};

const BINARY: &str = env!("CARGO_BIN_EXE_holdfast");
const HOST: &str = "demo.example";
/// The IPv6 addresses of host 0 and of the client.
const SIX: [&str; 2] = ["2001:db8:77::1", "2001:db8:77::99"];

/// `holdfast join --foreground` on host 1, after `prefix`.
fn join(hosts: &Hosts, prefix: &[&str], arguments: &[&str]) -> Command {
    let mut command = hosts.program(1, "env");
    command.args(prefix).args([BINARY, "join", "--foreground"]).args(arguments);
    command
}

/// Runs a join that must be refused, and returns its message.
#[track_caller]
fn refusal(hosts: &Hosts, prefix: &[&str], arguments: &[&str]) -> String {
    let mut command = join(hosts, &[&["timeout", "60"], prefix].concat(), arguments);
    let output = Cli::run(&mut command, "").expect("it runs");
    assert!(![0, 124].contains(&output.code), "{output:?}");
    output.error()
}

/// Starts a join, and waits until it logs that the node is ready.
fn start_join(hosts: &Hosts, log: &str, arguments: &[&str]) -> Outcome<Process> {
    let mut process = Process::start(hosts.dir(), log, &mut join(hosts, &[], arguments))?;
    let log = process.log().to_owned();
    process.wait_until("the node to be ready", Hosts::TIMEOUT, || {
        fs::read_to_string(&log).ok()?.contains("node h1 is ready: agent, edge").then_some(())
    })?;
    Ok(process)
}

#[test]
fn printed_join_command_works_and_reports_bad_input() -> Outcome {
    let dir = large_tempdir();
    let mut hosts = Hosts::new(Path::new(BINARY), dir.path(), 2)?;
    hosts.start(0)?;
    let printed = hosts.run(&["nodes", "join-token"])?.stdout;
    let command =
        printed.lines().find_map(|line| line.strip_prefix("sudo holdfast join ")).expect("a command");
    let [url, "--token", token] = command.split(' ').collect::<Vec<_>>()[..] else { panic!("{printed}") };
    assert_eq!(url, hosts.url());
    let base = [url, "--token", token, "--data-dir", "h1"];
    let with = |more: &[&'static str]| [&base[..], more].concat();

    let short = hosts.json(&["nodes", "join-token", "--expires-in", "1s"])?;
    let short = short["result"]["secret"].as_str().expect("a token");
    assert_wording!("wrong clock", refusal(&hosts, &["faketime", "-f", "+10m"], &base));
    let unreachable = refusal(&hosts, &[], &["https://10.77.0.1:1", "--token", token, "--timeout", "1s"]);
    assert!(unreachable.contains("cannot reach"), "{unreachable}");
    // The wait for the server has outlasted the short token.
    assert_wording!("expired token", refusal(&hosts, &[], &[url, "--token", short]));
    let taken = refusal(&hosts, &[], &with(&["--name", "h0"]));
    assert!(taken.contains("h0"), "{taken}");
    assert_wording!("name taken", taken);
    let pending = hosts.data(1).join("joining.toml");
    let identity = hosts.data(1).join("node.toml");
    let begun = fs::read(&pending).expect("the credential is stored before it is sent");

    // None of these has spent the token.
    let flags = with(&["--name", "h1", "--zone", "north", "--label", "disk=ssd", "--reserve-memory", "64Mi"]);
    let first = start_join(&hosts, "first", &[&flags[..], &["--edge", SIX[0]]].concat())?;
    let outside = "its traffic with other hosts is not encrypted, because its agent has --edge";
    wait_doctor(
        &hosts,
        &[&format!("attention  overlay   h1 has no overlay: {outside}"), "with --advertise IP"],
    )?;
    assert!(hosts.cli(&["nodes"])?.stderr.contains(&format!("h1: {outside}")));
    let node = hosts.node(1)?;
    let other = hosts.node(0)?;
    assert_eq!(node["labels"], serde_json::json!({ "disk": "ssd", "zone": "north" }));
    let memory = |node: &serde_json::Value| {
        serde_json::from_value::<holdfast_types::ByteSize>(node["capacity"]["memory"].clone())
            .expect("a size")
            .bytes()
    };
    assert_eq!(memory(&other) - memory(&node), 64 << 20);
    for part in ["cmdline", "environ"] {
        let text = fs::read(format!("/proc/{}/{part}", first.pid())).expect("it runs");
        assert!(!String::from_utf8_lossy(&text).contains(token), "the token is in its {part}");
    }
    first.terminate(Hosts::TIMEOUT)?;
    assert_wording!("used token", refusal(&hosts, &[], &[url, "--token", token, "--name", "h2"]));

    // Simulate a crash after the server enrolled the node, but before the node stored the response.
    fs::remove_file(&identity).and_then(|()| fs::write(&pending, begun)).expect("restored");
    let _second = start_join(&hosts, "second", &flags)?;
    assert_eq!(hosts.node(1)?["id"], node["id"]);
    hosts.wait("both hosts to be listed as ready", || {
        (hosts.cli(&["nodes"]).ok()?.stdout.matches(" ready ").count() == 2).then_some(())
    })?;

    wait_doctor(&hosts, &["ok         overlay   2 links between hosts, all up"])?;
    hosts.cli(&["doctor"])?.stdout_has(&["7070: Holdfast serves the API here"]);
    hosts.cut(1, Traffic::Overlay, Direction::Both);
    wait_doctor(&hosts, &["attention  overlay   h0 to h1: "]).map(drop)
}

/// Waits until `holdfast doctor`, run on the client's machine, prints all `parts`. Returns its output.
fn wait_doctor(hosts: &Hosts, parts: &[&str]) -> Outcome<String> {
    let saved = fs::read_to_string(hosts.dir().join("context-h0.toml")).expect("the owner's context");
    let saved: toml::Table = saved.parse().expect("TOML");
    let value = |key: &str| saved[key].as_str().expect("text");
    let server = value("server").replace("127.0.0.1", &hosts.host(0).address().to_string());
    let mut last = String::new();
    let output = hosts.wait(&format!("the doctor to print {parts:?}"), || {
        let mut command = hosts.program(hosts.count(), BINARY);
        command.args(["doctor", "--server", &server, "--resolver", &resolver(hosts)]);
        last = Cli::run(command.env("HOLDFAST_TOKEN", value("token")), "").ok()?.stdout;
        parts.iter().all(|part| last.contains(part)).then(|| last.clone())
    });
    output.inspect_err(|_| eprintln!("{last}"))
}

fn resolver(hosts: &Hosts) -> String {
    format!("{}:53", hosts.client().address())
}

/// A DNS server on the client's machine, with the lines of a zone file.
fn name_server(hosts: &Hosts, zone: &str) -> Outcome<Process> {
    let mut command = hosts.program(hosts.count(), "dnsmasq");
    command.args(["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/example/"]);
    for line in zone.lines() {
        let [name, _, "IN", _, address] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        command.arg(format!("--host-record={},{address}", name.trim_end_matches('.')));
    }
    let mut process = Process::start(hosts.dir(), "dnsmasq", &mut command)?;
    process.wait_until("its listener", Hosts::TIMEOUT, || {
        (!hosts.client().shell("ss -Hlun sport = :53").ok()?.trim().is_empty()).then_some(())
    })?;
    Ok(process)
}

/// Starts host 0 with IPv4 and IPv6, and applies the app.
fn dual_stack() -> Outcome<MultiHostCluster> {
    let mut fixture = MultiHostCluster::new("10s")?;
    let hosts = &mut fixture.hosts;
    let [own, client] = SIX;
    hosts.client().shell(&format!("ip address add {client}/64 dev eth0 nodad"))?;
    hosts
        .host(0)
        .shell(&format!("ip address add {own}/64 dev eth0 nodad; ip route add default via {client}"))?;
    hosts.add_flags(0, &["--tls-listen", "[::]:443", "--acme-resolver", &resolver(hosts)]);
    hosts.start(0)?;
    hosts.wait_ready(0)?;
    apply(hosts, "")?;
    Ok(fixture)
}

fn apply(hosts: &Hosts, more: &str) -> Outcome {
    let image = format!("oci:{}:v1", hosts.dir().join("image").display());
    let manifest = Manifest { image: &image, host: HOST, tcp: 10080, replicas: 1 }.text();
    hosts.apply(&format!("{manifest}\n{more}"), &["--no-wait"])?.executed().map(drop)
}

/// Rules that drop these incoming packets, these outgoing ones, and both.
fn cuts(incoming: &str, outgoing: &str) -> [String; 3] {
    let incoming = format!("add rule inet cut in {incoming} drop");
    let outgoing = format!("add rule inet cut out {outgoing} drop");
    let both = format!("{incoming}; {outgoing}");
    [incoming, outgoing, both]
}

/// Waits until `holdfast dns` prints this zone.
fn wait_zone(hosts: &Hosts, zone: &str) -> Outcome {
    hosts.wait(&format!("the records {zone}"), || (hosts.cli(&["dns"]).ok()?.stdout == zone).then_some(()))
}

#[test]
fn fm_l1_doctor_reports_unreachable_address_family() -> Outcome {
    let fixture = dual_stack()?;
    let hosts = &fixture.hosts;
    let [own, client] = SIX;
    let four = format!("{HOST}. 60 IN A 10.77.0.1\n");
    let six = format!("{HOST}. 60 IN AAAA {own}\n");
    wait_zone(hosts, &format!("{four}{six}"))?;
    let record = serde_json::json!({ "name": HOST, "ttl": 60, "type": "AAAA", "address": own });
    assert_eq!(hosts.json(&["dns"])?[1], record);
    let dns = name_server(hosts, &format!("{four}{six}"))?;
    let reached =
        |address: &str| format!("edge h0 at {address}:443 is reachable from here and from the server");
    let by_four = reached("10.77.0.1");
    let by_six = reached(&format!("[{own}]"));
    let output = wait_doctor(
        hosts,
        &[&by_four, &by_six, &format!("ok         dns       {HOST} resolves to 10.77.0.1, {own}")],
    )?;
    assert!(!output.contains("cannot connect"), "{output}");

    hosts
        .host(0)
        .nft(&format!("add rule inet cut in ip6 saddr {client} tcp dport 443 reject with tcp reset"));
    let blocked = format!("IPv6 clients cannot connect through edge h0 at [{own}]:443");
    wait_doctor(
        hosts,
        &[&by_four, &blocked, "the server reaches it, so a firewall or NAT in between blocks it"],
    )?;
    hosts.heal();
    for cut in
        cuts(&format!("ip6 saddr {client} tcp dport 443"), &format!("ip6 daddr {client} tcp sport 443"))
    {
        hosts.host(0).nft(&cut);
        wait_doctor(hosts, &[&by_four, &blocked])?;
        hosts.heal();
    }

    apply(hosts, "[network]\nipv4 = false")?;
    wait_zone(hosts, &six)?;
    assert_wording!("name without IPv4", line_with(&hosts.cli(&["dns"])?.stderr, "ipv4 = false"));
    wait_doctor(hosts, &["has an A record for 10.77.0.1, although its environment sets ipv4 = false"])?;
    dns.kill_hard();
    let _dns = name_server(hosts, &six)?;
    wait_doctor(
        hosts,
        &[&by_six, &format!("{HOST} resolves to {own}\n"), "IPv4-only clients cannot connect"],
    )?;

    // Recovery: IPv4 is enabled again, and the doctor reports the missing A record.
    apply(hosts, "[network]\nipv4 = true")?;
    wait_zone(hosts, &format!("{four}{six}"))?;
    wait_doctor(hosts, &["has no A record for 10.77.0.1: IPv4-only clients cannot connect"]).map(drop)
}

#[test]
fn fm_l2_doctor_reports_wrong_and_missing_dns_records() -> Outcome {
    let mut fixture = dual_stack()?;
    fixture.hosts.add_flags(1, &["--roles", "edge", "--public-address", "10.77.0.2"]);
    fixture.hosts.start(1)?;
    let hosts = &fixture.hosts;
    let record = |kind: &str, address: &str| format!("{HOST}. 60 IN {kind} {address}\n");
    let zone = [record("A", "10.77.0.1"), record("A", "10.77.0.2"), record("AAAA", SIX[0])].concat();
    wait_zone(hosts, &zone)?;

    wait_doctor(hosts, &[&format!("attention  dns       {HOST} gets no answer from DNS")])?;
    let [(_, tls), ..] = fixture.routes(0)?;
    hosts.wait("an answer by address", || (hosts.get(&tls, "/").ok()?.status == 200).then_some(()))?;

    assert_eq!(hosts.node(0)?["instances"], serde_json::json!({ "demo/prod/web": 1 }));

    let dns = name_server(hosts, "")?;
    wait_doctor(hosts, &[&format!("{HOST} has no A or AAAA record: no client can connect")])?;
    dns.kill_hard();
    let dns = name_server(hosts, &[record("A", "10.77.0.1"), record("A", "192.0.2.7")].concat())?;
    let wrong = [
        "resolves to 192.0.2.7, which is not an edge of this cluster: IPv4 clients that try it \
         cannot connect",
        "has no A record for 10.77.0.2: that edge gets none of its clients",
        "IPv6-only clients cannot connect",
    ];
    wait_doctor(hosts, &wrong)?;
    dns.kill_hard();

    let _dns = name_server(hosts, &zone)?;
    let right = format!("ok         dns       {HOST} resolves to 10.77.0.1, 10.77.0.2, {}", SIX[0]);
    wait_doctor(hosts, &[&right, "edge h1 at 10.77.0.2:443 is reachable from here and from the server"])?;
    for cut in cuts("udp sport 53", "udp dport 53") {
        hosts.host(0).nft(&cut);
        wait_doctor(hosts, &[&format!("{HOST} (seen from the server) gets no answer from DNS")])?;
        hosts.heal();
    }
    Ok(())
}
