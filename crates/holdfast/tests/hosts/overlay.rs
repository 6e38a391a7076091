//! The tunnel between hosts. In the tests that use `start`, host 2 has only an edge, and advertises an
//! unreachable address, as behind NAT.

use crate::apps::large_tempdir;
use crate::hosts::multi_host_cluster::{MultiHostCluster, assert_none_failed};
use holdfast_testkit::{Hosts, Outcome, Traffic, net::Direction, program};
use serde_json::Value;
use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{Ipv6Addr, TcpListener, TcpStream},
    path::Path,
};

/// The name of a host's tunnel, in a shell.
const INTERFACE: &str = "$(ip -brief link | grep -o '^hfw[0-9a-f]*')";

/// A part of the configuration of a host's tunnel.
fn wg(hosts: &Hosts, index: usize, part: &str) -> Outcome<String> {
    hosts.host(index).shell(&format!("wg show {INTERFACE} {part}")).map(|text| text.trim().to_owned())
}

fn start(dir: &Path) -> Outcome<Hosts> {
    let mut hosts = Hosts::new(&program(), dir, 3)?;
    hosts.add_flags(2, &["--roles", "edge", "--advertise", "192.0.2.9"]);
    hosts.start_all()?;
    wait_for_links(&hosts)?;
    Ok(hosts)
}

/// The link from one host to another; null if it is not reported.
fn link(hosts: &Hosts, from: usize, to: usize) -> Value {
    let links = hosts.node(from).ok().and_then(|node| node["links"].as_array().cloned()).unwrap_or_default();
    links.into_iter().find(|link| link["peer"] == Hosts::name(to).as_str()).unwrap_or_default()
}

fn wait_for_links(hosts: &Hosts) -> Outcome {
    hosts.wait("all six links to be up and measured", || {
        let links = hosts.json(&["nodes", "links"]).ok()?;
        let is_good = |link: &&Value| link["error"].is_null() && link["mtu"] == 1420;
        (links.as_array()?.iter().filter(is_good).count() == 6).then_some(())
    })
}

/// The address of a host in the overlay.
fn address(hosts: &Hosts, index: usize) -> Ipv6Addr {
    let identity = std::fs::read_to_string(hosts.data(index).join("node.toml")).expect("an identity");
    let identity: toml::Table = identity.parse().expect("TOML");
    let prefix: Ipv6Addr = identity["prefix"].as_str().and_then(|text| text.parse().ok()).expect("a prefix");
    Ipv6Addr::from_bits(prefix.to_bits() | 1)
}

/// Both ends of a TCP connection through the tunnel.
struct Connection(TcpStream, TcpStream);

impl Connection {
    fn open(hosts: &Hosts, from: usize, to: usize) -> Outcome<Self> {
        let listener = hosts.host(to).inside(|| TcpListener::bind("[::]:0")).expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let target = (address(hosts, to), port).into();
        let connect = || TcpStream::connect_timeout(&target, Hosts::TIMEOUT / 60).ok();
        // Hosts refuse connections from their peers. Holdfast soon removes this rule, but only the handshake needs it.
        let allow = format!(
            "for table in $(nft list tables inet | grep -oE '(hfw|holdfast-).*'); do
                nft insert rule inet $table from_overlay tcp dport {port} accept
            done"
        );
        let client = hosts.wait("a connection through the tunnel", || {
            hosts.host(to).shell(&allow).ok()?;
            hosts.host(from).inside(connect)
        })?;
        let own = client.local_addr().expect("an address");
        assert_eq!(own.ip(), address(hosts, from));
        // An attempt that timed out may have left a connection in the queue.
        let mut accepted = listener.incoming().flatten();
        let server = accepted.find(|server| server.peer_addr().is_ok_and(|peer| peer == own));
        Ok(Self(client, server.expect("the other end")))
    }

    /// Sends several full packets in each direction.
    fn exchange(&self) {
        for (mut from, mut to) in [(&self.0, &self.1), (&self.1, &self.0)] {
            to.set_read_timeout(Some(Hosts::TIMEOUT)).expect("a timeout");
            from.write_all(&[7; 8000]).expect("the connection is open");
            to.read_exact(&mut [0; 8000]).expect("the bytes arrive");
        }
    }
}

/// Kernel WireGuard and recent `wireguard-go` coalesce segments themselves. An old `wireguard-go` needs a TUN
/// device with GRO.
fn assert_receive_offload(hosts: &Hosts, index: usize) -> Outcome {
    if hosts.host(index).shell(&format!("ip -details link show {INTERFACE}"))?.contains(" pi on ") {
        let read = "mount -t sysfs sysfs /sys; cat /sys/class/net/hfw*/tun_flags /sys/class/net/hfw*/gro_flush_timeout";
        // `IFF_TUN` and `IFF_NAPI`.
        assert_eq!(hosts.host(index).shell(&format!("unshare --mount sh -ec '{read}'"))?, "0x11\n100000\n");
    }
    Ok(())
}

pub(super) fn confirm(hosts: &Hosts, act: &[&str]) -> Outcome {
    let explained = hosts.json(&[act, &["--explain"]].concat())?;
    hosts.json(&[act, &["--confirm", explained["token"].as_str().expect("a token")]].concat()).map(drop)
}

#[test]
fn connection_survives_rekey_tunnel_loss_and_new_address() -> Outcome {
    let dir = large_tempdir();
    let mut hosts = start(dir.path())?;
    for to in [0, 2] {
        let service = hosts.host(to).inside(|| TcpListener::bind("[::]:0")).expect("a port");
        let target = (address(&hosts, to), service.local_addr().expect("an address").port()).into();
        let tried = hosts.host(1).inside(|| TcpStream::connect_timeout(&target, Hosts::TIMEOUT));
        assert_eq!(tried.expect_err("a service of another host").kind(), ErrorKind::PermissionDenied);
    }
    let connection = Connection::open(&hosts, 1, 2)?;
    assert_receive_offload(&hosts, 1)?;
    let key = |hosts: &Hosts| wg(hosts, 2, "public-key");
    let peers = |hosts: &Hosts| wg(hosts, 1, "peers").unwrap_or_default();

    let old = key(&hosts)?;
    hosts.run(&["nodes", "rotate-key", "h2"])?;
    let new = hosts.wait("the new key", || key(&hosts).ok().filter(|new| *new != old))?;
    connection.exchange();
    assert!(peers(&hosts).contains(&new) && !peers(&hosts).contains(&old));

    // With the edge paused, nothing repairs the tunnel: its traffic must not take the default route.
    let host = hosts.host(2);
    let peer = address(&hosts, 1);
    host.shell("ip -6 route add default dev eth0")?;
    let paused = host.processes();
    paused.iter().for_each(|process| process.kill(libc::SIGSTOP));
    host.shell(&format!("ip link del {INTERFACE}"))?;
    assert!(
        host.shell("ip route get 2001:db8::1").is_ok()
            && host.shell(&format!("ip route get {peer}")).is_err()
    );
    paused.iter().for_each(|process| process.kill(libc::SIGCONT));
    connection.exchange();

    let gateway = hosts.client().address();
    let renumber = "ip address flush dev eth0; ip address add 10.77.0.99/24 dev eth0";
    hosts.host(1).shell(&format!("{renumber}; ip route add default via {gateway}"))?;
    connection.exchange();
    hosts
        .wait("the new endpoint", || (hosts.node(1).ok()?["endpoint"] == "10.77.0.99:51820").then_some(()))?;

    // After the reboot host 1 has its first address again, and reaches no server.
    hosts.kill_all()?;
    hosts.start(0)?;
    hosts.cut_between(1, 0, Traffic::Control, Direction::Out);
    hosts.start(1)?;
    Connection::open(&hosts, 1, 0)?.exchange();
    Ok(())
}

#[test]
fn links_report_blocked_port_mtu_and_drop_removed_peer() -> Outcome {
    let dir = large_tempdir();
    let hosts = start(dir.path())?;
    for (from, to, longest) in [(0, 1, 1400), (1, 0, 1400), (1, 2, 1000)] {
        let source = hosts.host(from).address();
        hosts.host(to).nft(&format!(
            "add rule inet cut in ip saddr {source} meta l4proto udp ip length > {longest} drop"
        ));
    }
    hosts.cut_between(0, 2, Traffic::Overlay, Direction::Both);
    for expected in
        ["h2: no answer from h0 at 10.77.0.1:51820", "UDP port 51820 is blocked", "h1: MTU black hole"]
    {
        hosts.wait(expected, || hosts.cli(&["nodes"]).ok()?.stderr.contains(expected).then_some(()))?;
    }
    // 1400 bytes less 60 of headers, rounded down to WireGuard's padding.
    for (from, to) in [(0, 1), (1, 0)] {
        hosts.wait("the smaller MTU", || (link(&hosts, from, to)["mtu"] == 1328).then_some(()))?;
    }
    Connection::open(&hosts, 0, 1)?.exchange();

    confirm(&hosts, &["nodes", "disable", "h2"])?;
    confirm(&hosts, &["nodes", "remove", "h2"])?;
    hosts.wait("one peer", || (wg(&hosts, 1, "peers").ok()?.lines().count() == 1).then_some(()))
}

#[test]
fn hosts_find_each_other_at_their_public_addresses() -> Outcome {
    let dir = large_tempdir();
    let mut hosts = Hosts::new(&program(), dir.path(), 2)?;
    // As in two clouds, neither reaches the address that the other announces.
    hosts.add_flags(0, &["--without-agent", "--advertise", "192.0.2.8"]);
    hosts.add_flags(1, &["--roles", "edge", "--advertise", "192.0.2.9"]);
    hosts.start_all()?;
    hosts.wait("both links", || {
        [(0, 1), (1, 0)].iter().all(|(from, to)| link(&hosts, *from, *to)["mtu"].is_u64()).then_some(())
    })?;
    let stored = hosts.data(1).join("edge/overlay/plan.json");
    let address = format!("\"other_addresses\":[\"{}\"", hosts.host(0).address());
    hosts.wait("the address on disk", || {
        std::fs::read_to_string(&stored).ok()?.contains(&address).then_some(())
    })
}

#[test]
fn host_behind_nat_serves_without_agent() -> Outcome {
    let mut fixture = MultiHostCluster::new("1h")?;
    // The client's machine acts as NAT router for host 2, and drops new inbound connections.
    fixture.hosts.client().shell(
        "ip address add 192.168.9.1/24 dev eth0; echo 1 >/proc/sys/net/ipv4/ip_forward
        nft 'add table ip nat
            add chain ip nat out { type nat hook postrouting priority srcnat; }
            add rule ip nat out ip saddr 192.168.9.0/24 masquerade random
            add chain ip nat through { type filter hook forward priority 0; }
            add rule ip nat through ip daddr 192.168.9.0/24 ct state new drop'",
    )?;
    let private = "ip -4 address flush dev eth0; ip address add 192.168.9.2/24 dev eth0";
    fixture.hosts.host(2).shell(&format!("{private}; ip route add default via 192.168.9.1"))?;
    fixture.serve()?;
    fixture.wait_spread()?;
    let router = format!("{}:", fixture.hosts.client().address());
    assert!(wg(&fixture.hosts, 1, "endpoints")?.contains(&router), "it is reached through the router");

    let behind = fixture.ready_on(&[2])?;
    let running = fixture.hosts.running(2);
    let connection = Connection::open(&fixture.hosts, 1, 2)?;
    let is_agent = |process: &holdfast_testkit::Stamp| {
        let line = std::fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
        line.split(|byte| *byte == 0).nth(1) == Some(b"join")
    };
    let agent = fixture.hosts.host(2).processes().into_iter().find(is_agent).expect("the agent runs");
    agent.kill(libc::SIGKILL);
    fixture.hosts.wait("the agent to end", || (!is_agent(&agent)).then_some(()))?;
    assert_none_failed(&fixture.take()?, "before the agent's death");
    connection.exchange();
    fixture.wait_answers_from(1, &behind)?;

    fixture.hosts.start(2)?;
    fixture.wait_linked()?;
    connection.exchange();
    fixture.wait_answers_from(0, &behind)?;
    assert_none_failed(&fixture.take()?, "the agent's restart");
    assert_eq!(fixture.hosts.running(2), running, "nothing was restarted");
    Ok(())
}
