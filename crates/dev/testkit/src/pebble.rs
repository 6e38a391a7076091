//! Debian's `pebble`, a real ACME server, with `pebble-challtestsrv` as its DNS server.

use crate::{Authority, Failure, Outcome, Process, Target, free_ports, get_blocking};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use serde_json::{Value, json};
use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

/// How long a start or an answer may take.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How a [`Pebble`] behaves.
#[derive(Clone, Debug)]
pub struct PebbleOptions {
    /// The port at which it validates HTTP-01.
    pub http_port: u16,
    /// The port at which it validates TLS-ALPN-01.
    pub tls_port: u16,
    /// The lifetime of its certificates, in whole seconds.
    pub lifetime: Duration,
    /// The percentage of valid nonces that it rejects.
    pub refused_nonces: u8,
    /// The percentage of orders that reuse a valid authorization.
    pub reused_authorizations: u8,
    /// If set, accounts need a binding with this key identifier and key (base64url).
    pub external_account: Option<(String, String)>,
}

impl PebbleOptions {
    /// Validates every order at these ports, issues 90-day certificates, and rejects no nonces.
    pub fn new(http_port: u16, tls_port: u16) -> Self {
        let lifetime = Duration::from_secs(90 * 86_400);
        Self {
            http_port,
            tls_port,
            lifetime,
            refused_nonces: 0,
            reused_authorizations: 0,
            external_account: None,
        }
    }
}

/// A running ACME server, killed when dropped. Every name resolves to 127.0.0.1 by default.
pub struct Pebble {
    /// The URL of its directory, for `--acme-directory`.
    pub directory: String,
    /// The address in that URL.
    pub address: SocketAddr,
    /// The PEM file of the CA that signed its API's certificate, for `--acme-ca-file`.
    pub ca_file: PathBuf,
    /// Pebble's DNS server, for `--acme-resolver`.
    pub resolver: SocketAddr,
    /// A script that sets TXT records in its DNS server, for `--acme-dns-command`.
    pub dns_command: PathBuf,
    /// The root of the certificates that it issues, in PEM. It is new at each start.
    pub root_file: PathBuf,
    /// The same root in DER, for [`Target::tls`].
    pub root: Vec<u8>,
    /// Holds its files; `cert.pem` and `key.pem` are those of its API.
    pub folder: PathBuf,
    dns_management: u16,
    server: Option<Process>,
    _dns: Process,
}

impl Pebble {
    /// Starts it on free ports, with its files in `dir/pebble` and its logs in `dir/logs`.
    ///
    /// # Errors
    /// It is not installed, or does not start.
    pub fn start(dir: &Path, options: &PebbleOptions) -> Outcome<Self> {
        let [api, management, dns, dns_management] = free_ports()?;
        let folder = dir.join("pebble");
        fs::create_dir_all(&folder).map_err(|error| Failure::new(folder.display(), error))?;
        let authority = Authority::new()?;
        authority.write_leaf(&["localhost", "127.0.0.1"], &folder)?;
        let dns_server = start_dns(dir, dns, dns_management)?;

        let mut command = Command::new("pebble");
        command.arg("-config").arg(write_config(&folder, options, api, management)?);
        command.args(["-dnsserver", &local(dns).to_string()]).env("PEBBLE_VA_NOSLEEP", "1");
        command.env("PEBBLE_WFE_NONCEREJECT", options.refused_nonces.to_string());
        command.env("PEBBLE_AUTHZREUSE", options.reused_authorizations.to_string());
        let mut server = Process::start(dir, "pebble", &mut command)?;
        let get = |port, path| {
            let target = Target::tls(port, "localhost", authority.der()).ok()?;
            // On a thread of its own, so that asynchronous tests can call this too.
            let answer =
                std::thread::scope(|scope| scope.spawn(|| get_blocking(&target, path, TIMEOUT)).join());
            answer.ok()?.ok().filter(|answer| answer.status == 200).map(|answer| answer.body)
        };
        server.wait_until("its directory", TIMEOUT, || get(api, "/dir"))?;
        let root = server.wait_until("its root", TIMEOUT, || get(management, "/roots/0"))?;
        Ok(Self {
            directory: format!("https://{}/dir", local(api)),
            address: local(api),
            ca_file: write(&folder, "api-ca.pem", authority.pem().as_bytes())?,
            resolver: local(dns),
            dns_command: write_dns_command(&folder, dns_management)?,
            root_file: write(&folder, "root.pem", &root)?,
            root: CertificateDer::from_pem_slice(&root)
                .map_err(|error| Failure::new("root", error))?
                .to_vec(),
            folder,
            dns_management,
            server: Some(server),
            _dns: dns_server,
        })
    }

    /// The server flags for using this CA, except `--acme-dns-command`.
    pub fn flags(&self) -> Vec<String> {
        let ca_file = self.ca_file.display().to_string();
        let resolver = self.resolver.to_string();
        ["--acme-directory", &self.directory, "--acme-ca-file", &ca_file, "--acme-resolver", &resolver]
            .map(str::to_owned)
            .into()
    }

    /// Stops the ACME server, which loses all its state. The DNS server keeps running.
    pub fn stop(&mut self) {
        self.server = None;
    }

    /// Sets the A and AAAA records of a name. Without an IPv4 address it resolves to 127.0.0.1.
    ///
    /// # Errors
    /// The DNS server rejects the request.
    pub fn set_addresses(&self, name: &str, addresses: &[&str]) -> Outcome {
        let (six, four): (Vec<&str>, Vec<&str>) = addresses.iter().partition(|address| address.contains(':'));
        for (kind, addresses) in [("a", four), ("aaaa", six)] {
            self.manage_dns(&format!("clear-{kind}"), &json!({ "host": name }))?;
            if !addresses.is_empty() {
                self.manage_dns(&format!("add-{kind}"), &json!({ "host": name, "addresses": addresses }))?;
            }
        }
        Ok(())
    }

    /// Calls the management API of `pebble-challtestsrv`, as in
    /// `manage_dns("set-default-ipv4", &json!({ "ip": "" }))`.
    ///
    /// # Errors
    /// It does not answer with 200.
    pub fn manage_dns(&self, action: &str, body: &Value) -> Outcome {
        let body = body.to_string();
        let mut answer = String::new();
        let result = TcpStream::connect(local(self.dns_management)).and_then(|mut stream| {
            stream.set_read_timeout(Some(TIMEOUT))?;
            write!(stream, "POST /{action} HTTP/1.0\r\ncontent-length: {}\r\n\r\n{body}", body.len())?;
            stream.read_to_string(&mut answer)
        });
        result.map_err(|error| Failure::new(action, error))?;
        if answer.split(' ').nth(1) == Some("200") { Ok(()) } else { Err(Failure::new(action, answer)) }
    }
}

fn local(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

fn start_dns(dir: &Path, port: u16, management: u16) -> Outcome<Process> {
    let mut command = Command::new("pebble-challtestsrv");
    command.args(["-http01", "", "-https01", "", "-tlsalpn01", "", "-defaultIPv6", ""]);
    command.args(["-dns01", &local(port).to_string(), "-management", &local(management).to_string()]);
    let mut process = Process::start(dir, "pebble-dns", &mut command)?;
    for port in [port, management] {
        process.wait_until("its listeners", TIMEOUT, || TcpStream::connect(local(port)).ok())?;
    }
    Ok(process)
}

fn write(folder: &Path, name: &str, content: &[u8]) -> Outcome<PathBuf> {
    let path = folder.join(name);
    fs::write(&path, content).map_err(|error| Failure::new(format!("write {}", path.display()), error))?;
    Ok(path)
}

fn write_config(folder: &Path, options: &PebbleOptions, api: u16, management: u16) -> Outcome<PathBuf> {
    let keys: std::collections::BTreeMap<_, _> = options.external_account.clone().into_iter().collect();
    let config = json!({ "pebble": {
        "listenAddress": local(api),
        "managementListenAddress": local(management),
        "certificate": folder.join("cert.pem"),
        "privateKey": folder.join("key.pem"),
        "httpPort": options.http_port,
        "tlsPort": options.tls_port,
        "certificateValidityPeriod": options.lifetime.as_secs(),
        "externalAccountBindingRequired": !keys.is_empty(),
        "externalAccountMACKeys": keys,
    }});
    write(folder, "config.json", config.to_string().as_bytes())
}

fn write_dns_command(folder: &Path, management: u16) -> Outcome<PathBuf> {
    let script = format!(
        r#"#!/bin/sh
[ "$1" = present ] && action=set-txt || action=clear-txt
exec curl -fsS --noproxy '*' -d "{{\"host\": \"$2\", \"value\": \"$3\"}}" "http://127.0.0.1:{management}/$action"
"#
    );
    let path = write(folder, "dns-command", script.as_bytes())?;
    let executable = fs::set_permissions(&path, fs::Permissions::from_mode(0o755));
    executable.map_err(|error| Failure::new(path.display(), error))?;
    Ok(path)
}
