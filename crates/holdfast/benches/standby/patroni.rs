//! The peer: Patroni on two hosts, etcd on all three, and HAProxy beside the client.

use crate::{CLIENT, PRIMARY, STANDBY};
use holdfast_testkit::{Failure, Hosts, Outcome, Process, image::run};
use holdfast_types::limits::MOVE_PORT;
use serde_json::{Value, json};
use std::{fs, net::Ipv6Addr, path::PathBuf, process::Command};

/// `scripts/setup.sh long` installs Patroni and PostgreSQL here.
const TOOLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools");
/// The firewall in the tunnel admits only few ports, so PostgreSQL borrows that of moves.
const POSTGRES_PORT: u16 = MOVE_PORT;
const API_PORT: u16 = 8008;
const PROXY_PORT: u16 = 5000;

/// Its processes end when it is dropped.
pub struct Patroni {
    processes: Vec<Process>,
}

impl Patroni {
    /// Starts the peer on hosts whose tunnel is up, and waits for its synchronous standby.
    pub fn start(hosts: &Hosts) -> Outcome<Self> {
        let mut peer = Self { processes: Vec::new() };
        for host in 0..hosts.count() {
            peer.processes.push(start_etcd(hosts, host)?);
        }

        for host in [PRIMARY, STANDBY] {
            peer.processes.push(start_member(hosts, host)?);
            let role = if host == PRIMARY { "primary" } else { "synchronous" };
            let url = format!("http://{}:{API_PORT}/{role}", hosts.host(host).address());
            hosts.wait(&url, || curl(hosts, &url, None).ok())?;
        }

        peer.processes.push(start_proxy(hosts)?);
        let url = Self::url();
        hosts.wait("HAProxy", || run(hosts.program(CLIENT, "psql").args([&url, "-c", "select 1"])).ok())?;
        Ok(peer)
    }

    /// The URL of the primary through HAProxy, for the client's host.
    pub fn url() -> String {
        format!("postgresql://postgres@127.0.0.1:{PROXY_PORT}/postgres")
    }

    /// The URL of the first primary in the tunnel, without a proxy.
    pub fn direct_url(hosts: &Hosts) -> Outcome<String> {
        Ok(format!("postgresql://postgres@[{}]:{POSTGRES_PORT}/postgres", tunnel_address(hosts, PRIMARY)?))
    }

    /// Lets the etcd on this host lead.
    pub fn hand_over_etcd(hosts: &Hosts, to: usize) -> Outcome {
        let status = |host| -> Option<Value> {
            let text =
                curl(hosts, &(etcd_url(hosts, host, 2379) + "/v3/maintenance/status"), Some(&json!({})));
            serde_json::from_str(&text.ok()?).ok()
        };

        hosts.wait("the leader of etcd", || {
            let target = status(to)?;
            let id = &target["header"]["member_id"];
            if target["leader"] == *id {
                return Some(());
            }
            // Only the leader accepts this.
            for host in 0..hosts.count() {
                let url = etcd_url(hosts, host, 2379) + "/v3/maintenance/transfer-leadership";
                drop(curl(hosts, &url, Some(&json!({ "targetID": id }))));
            }
            None
        })
    }

    /// Lets the standby take over from the primary.
    pub fn switch_over(hosts: &Hosts) -> Outcome {
        let url = format!("http://{}:{API_PORT}/switchover", hosts.host(PRIMARY).address());
        let request = json!({ "leader": Hosts::name(PRIMARY), "candidate": Hosts::name(STANDBY) });
        curl(hosts, &url, Some(&request)).map(drop)
    }
}

fn curl(hosts: &Hosts, url: &str, body: Option<&Value>) -> Outcome<String> {
    let mut command = hosts.program(CLIENT, "curl");
    command.args(["--silent", "--show-error", "--fail", "--max-time", "60", url]);
    if let Some(body) = body {
        command.args(["--data", &body.to_string()]);
    }
    run(&mut command)
}

fn tunnel_address(hosts: &Hosts, host: usize) -> Outcome<Ipv6Addr> {
    hosts.wait("the tunnel", || hosts.tunnel_address(host))
}

fn etcd_url(hosts: &Hosts, host: usize, port: u16) -> String {
    format!("http://{}:{port}", hosts.host(host).address())
}

fn start_etcd(hosts: &Hosts, host: usize) -> Outcome<Process> {
    let mut members = Vec::new();
    for member in 0..hosts.count() {
        members.push(format!("{}={}", Hosts::name(member), etcd_url(hosts, member, 2380)));
    }
    let for_clients = etcd_url(hosts, host, 2379);
    let for_peers = etcd_url(hosts, host, 2380);

    let mut etcd = hosts.program(host, "etcd");
    etcd.args(["--name", &Hosts::name(host), "--initial-cluster", &members.join(",")]);
    etcd.args(["--listen-client-urls", &for_clients, "--advertise-client-urls", &for_clients]);
    etcd.args(["--listen-peer-urls", &for_peers, "--initial-advertise-peer-urls", &for_peers]);
    etcd.arg("--data-dir").arg(hosts.data(host).join("etcd"));
    Process::start(hosts.dir(), &format!("etcd{host}"), &mut etcd)
}

/// The three times are the lowest that Patroni accepts. PostgreSQL gets the memory and the WAL that it has under Holdfast.
fn member_config(hosts: &Hosts, host: usize, data: PathBuf) -> Outcome<Value> {
    let api = format!("{}:{API_PORT}", hosts.host(host).address());
    let etcd: Vec<String> =
        (0..hosts.count()).map(|it| format!("{}:2379", hosts.host(it).address())).collect();
    Ok(json!({
        "scope": "bench",
        "name": Hosts::name(host),
        "restapi": { "listen": api, "connect_address": api },
        "etcd3": { "hosts": etcd },
        "watchdog": { "mode": "off" },
        "bootstrap": { "dcs": { "ttl": 20, "loop_wait": 1, "retry_timeout": 3, "synchronous_mode": true } },
        "postgresql": {
            "listen": format!("*:{POSTGRES_PORT}"),
            "connect_address": format!("[{}]:{POSTGRES_PORT}", tunnel_address(hosts, host)?),
            "bin_dir": format!("{TOOLS}/postgresql/bin"),
            "data_dir": data.join("postgres"),
            "pgpass": data.join("pgpass"),
            "authentication": { "superuser": { "username": "postgres" }, "replication": { "username": "replicator" } },
            "pg_hba": ["host all all all trust", "host replication all all trust"],
            "parameters": { "unix_socket_directories": "", "shared_buffers": "128MB", "max_wal_size": "256MB" },
        },
    }))
}

fn start_member(hosts: &Hosts, host: usize) -> Outcome<Process> {
    let data = hosts.data(host).join("patroni");
    run(Command::new("install").args(["--directory", "--owner=postgres"]).arg(&data))?;
    run(Command::new("chmod").arg("a+x").arg(hosts.dir()).arg(hosts.data(host)))?;
    let config = data.join("patroni.yml");
    let text = member_config(hosts, host, data)?.to_string();
    fs::write(&config, text).map_err(|error| Failure::new("configure Patroni", error))?;

    let mut patroni = hosts.program(host, "setpriv");
    patroni.args(["--reuid=postgres", "--regid=postgres", "--clear-groups"]);
    patroni.arg(format!("{TOOLS}/patroni/bin/patroni")).arg(config);
    Process::start(hosts.dir(), &format!("patroni{host}"), &mut patroni)
}

/// It checks both members ten times a second, and breaks the connections to one that is no longer the primary.
fn start_proxy(hosts: &Hosts) -> Outcome<Process> {
    let mut text = format!(
        "listen primary
    bind 127.0.0.1:{PROXY_PORT}
    timeout connect 1s
    timeout check 1s
    timeout client 30m
    timeout server 30m
    option httpchk GET /primary
    default-server check port {API_PORT} inter 100ms rise 1 fall 3 on-marked-down shutdown-sessions
"
    );
    for host in [PRIMARY, STANDBY] {
        let tunnel = tunnel_address(hosts, host)?;
        text +=
            &format!("    server h{host} [{tunnel}]:{POSTGRES_PORT} addr {}\n", hosts.host(host).address());
    }

    let config = hosts.dir().join("haproxy.cfg");
    fs::write(&config, text).map_err(|error| Failure::new("configure HAProxy", error))?;
    Process::start(hosts.dir(), "haproxy", hosts.program(CLIENT, "haproxy").args(["-db", "-f"]).arg(config))
}
