//! The WireGuard interface: the kernel's, or else a detached `wireguard-go`, which ends when its interface is deleted.
//! Both are configured with `wg`.

use super::{keys::KeyPair, tun};
use crate::veth;
use holdfast_agent_host::{
    command::{self, ToolError},
    detached, preflight,
};
use holdfast_types::DurationMs;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    fs::File,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::{process::Child, time::Instant};

/// The persistent keepalive of every peer. NAT gateways forget idle UDP flows after 30 s.
const OVERLAY_KEEPALIVE: DurationMs = DurationMs::from_secs(15);
/// How long `wireguard-go` may take to start.
const OVERLAY_START_TIMEOUT: DurationMs = DurationMs::from_secs(10);

fn find(tool: &'static str, package: &'static str) -> Result<PathBuf, ToolError> {
    preflight::find(tool, package).map_err(|error| ToolError::new("overlay", &error))
}

/// Runs `wg`.
pub(super) async fn wg(args: &[&str], input: &str) -> Result<String, ToolError> {
    command::run(&find("wg", "wireguard-tools")?, args, input).await
}

/// Runs `nft`.
pub(super) async fn nft(args: &[&str], input: &str) -> Result<String, ToolError> {
    command::run(&find("nft", "nftables")?, args, input).await
}

/// Runs `ip`.
pub(super) async fn ip(args: &[&str], input: &str) -> Result<String, ToolError> {
    command::run(&find("ip", "iproute2")?, args, input).await
}

/// Creates the interface. `log` gets the error output of `wireguard-go`.
pub(super) async fn create(name: &str, port: u16, log: &Path) -> Result<(), ToolError> {
    // Checked first: `wireguard-go` stays down if it cannot bind when its interface comes up.
    if let Err(error) = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)) {
        let why = format!("{error}; choose another with --overlay-port");
        return Err(ToolError::new(&format!("UDP port {port}"), &why));
    }
    let Err(refusal) = ip(&["link", "add", name, "type", "wireguard"], "").await else {
        tracing::info!(interface = name, "created the tunnel with the kernel's WireGuard");
        return Ok(());
    };

    let mut child = start(name, log, None).await?;
    if tun::has_packet_header(name).inspect_err(warn_about_gro).unwrap_or(false) {
        let _ended_already = child.kill().await;
        // `wg` deletes a stale socket, and could hit the new one instead.
        let _missing = std::fs::remove_file(format!("/var/run/wireguard/{name}.sock"));
        let device = tun::create(name).inspect_err(warn_about_gro).ok();
        child = start(name, log, device).await?;
    }
    tracing::info!(interface = name, kernel = refusal.output, "created the tunnel with wireguard-go");
    // Reaps it if it ends while this process runs.
    tokio::spawn(async move { child.wait().await });
    Ok(())
}

fn warn_about_gro(error: &std::io::Error) {
    tracing::warn!(%error, "the tunnel has no GRO, and is slower");
}

/// Starts `wireguard-go`, and waits until it responds. It uses the given TUN `device`, or creates its own.
async fn start(name: &str, log: &Path, device: Option<File>) -> Result<Child, ToolError> {
    let mut command = detached::command(find("wireguard-go", "wireguard-go")?);
    // If the log file cannot be created, for example on a full disk, start the process without it.
    let output = File::create(log).map_or_else(|_| Stdio::null(), Stdio::from);
    command.args(["--foreground", name]).env("WG_PROCESS_FOREGROUND", "1").current_dir("/");
    match device {
        Some(device) => command.env("WG_TUN_FD", "0").stdin(device),
        None => command.stdin(Stdio::null()),
    };
    command.stdout(output).stderr(Stdio::null());
    let mut child = command.spawn().map_err(|error| ToolError::new("wireguard-go", &error))?;

    let deadline = Instant::now() + OVERLAY_START_TIMEOUT.into();
    loop {
        if veth::exists(name) && wg(&["show", name, "listen-port"], "").await.is_ok() {
            return Ok(child);
        }

        let is_running = matches!(child.try_wait(), Ok(None));
        if !is_running || Instant::now() > deadline {
            let _ended_already = child.kill().await;
            let output = std::fs::read_to_string(log).unwrap_or_default();
            let message = format!("did not start (it needs root and /dev/net/tun): {output}");
            return Err(ToolError::new("wireguard-go", &message));
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// A peer as the interface has it, or should have it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Peer {
    pub(super) endpoint: Option<SocketAddr>,
    pub(super) prefixes: BTreeSet<String>,
    /// Bytes received from it.
    pub(super) received: u64,
    /// Whether a handshake with it was ever completed.
    pub(super) has_handshake: bool,
}

/// The configuration of an interface.
#[derive(Clone, Debug, Default)]
pub(super) struct Device {
    key: String,
    /// The UDP port. Setting it again opens a new socket.
    pub(super) port: Option<u16>,
    /// By public key.
    pub(super) peers: BTreeMap<String, Peer>,
}

impl Device {
    /// Reads it from an interface.
    pub(super) async fn read(name: &str) -> Result<Self, ToolError> {
        Ok(Self::parse(&wg(&["show", name, "dump"], "").await?))
    }

    fn parse(dump: &str) -> Self {
        let mut device = Self::default();
        for line in dump.lines() {
            match line.split('\t').collect::<Vec<_>>()[..] {
                [_private, key, port, _mark] => (device.key, device.port) = (key.into(), port.parse().ok()),
                [key, _, endpoint, prefixes, handshake, received, ..] => {
                    let prefixes = prefixes.split(',').map(str::to_owned).collect();
                    let endpoint = endpoint.parse().ok();
                    let received = received.parse().unwrap_or(0);
                    let has_handshake = handshake != "0";
                    device.peers.insert(key.into(), Peer { endpoint, prefixes, received, has_handshake });
                }
                _ => {}
            }
        }
        device
    }

    /// Removes a peer whose first handshake was lost, as when the peer did not know this node yet. Adding it again
    /// sends another one at once; WireGuard itself would wait 5 s.
    pub(super) async fn restart_handshake(&mut self, name: &str, key: &str) -> Result<(), ToolError> {
        if self.peers.get(key).is_some_and(|peer| !peer.has_handshake) {
            wg(&["set", name, "peer", key, "remove"], "").await?;
            self.peers.remove(key);
        }
        Ok(())
    }

    /// Changes what differs from `wanted`. `reset`: the keys of peers that get the wanted endpoint, not the learnt one.
    pub(super) async fn configure(
        &self,
        name: &str,
        key: &KeyPair,
        port: u16,
        wanted: &BTreeMap<String, Peer>,
        reset: &BTreeSet<String>,
    ) -> Result<(), ToolError> {
        let removed = self.peers.keys().filter(|key| !wanted.contains_key(*key));
        let removals: Vec<&str> = removed.flat_map(|key| ["peer", key, "remove"]).collect();
        if !removals.is_empty() {
            wg(&[&["set", name], &removals[..]].concat(), "").await?;
        }
        let mut interface = String::new();
        if self.key != key.public.to_string() {
            let _ = writeln!(interface, "PrivateKey={}", key.private);
        }
        if self.port != Some(port) {
            let _ = writeln!(interface, "ListenPort={port}");
        }
        let peers = self.peer_changes(wanted, reset);
        if !(interface.is_empty() && peers.is_empty()) {
            wg(&["addconf", name, "/dev/stdin"], &format!("[Interface]\n{interface}{peers}")).await?;
        }
        Ok(())
    }

    /// The sections for new and changed peers. An endpoint that WireGuard has learnt is kept, also when the peer has a
    /// new key: behind NAT it is the only one that works.
    fn peer_changes(&self, wanted: &BTreeMap<String, Peer>, reset: &BTreeSet<String>) -> String {
        let mut text = String::new();
        for (key, peer) in wanted {
            let current = self.peers.get(key);
            let is_reset = reset.contains(key);
            if !is_reset && current.is_some_and(|current| current.prefixes == peer.prefixes) {
                continue;
            }

            // A peer with a new key is recognised by its prefixes.
            let predecessor =
                current.or_else(|| self.peers.values().find(|old| old.prefixes == peer.prefixes));
            let learnt = if is_reset { None } else { predecessor.and_then(|old| old.endpoint) };

            let prefixes = peer.prefixes.iter().map(String::as_str).collect::<Vec<_>>().join(",");
            let keepalive = OVERLAY_KEEPALIVE.as_ms() / 1000;
            let _ = writeln!(text, "[Peer]\nPublicKey={key}\nAllowedIPs={prefixes}");
            if let Some(endpoint) = learnt.or(peer.endpoint) {
                let _ = writeln!(text, "Endpoint={endpoint}");
            }
            let _ = writeln!(text, "PersistentKeepalive={keepalive}");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learnt_endpoint_is_kept_unless_the_peer_is_reset() {
        let dump =
            "private\town\t51820\toff\nold\t(none)\t192.0.2.1:4000\tfd02::/64,10.2.0.0/20\t0\t92\t148\t15\n";
        let device = Device::parse(dump);
        assert_eq!((device.port, device.peers["old"].received), (Some(51820), 92));
        let changes = |key: &str, reset: &[&str]| {
            let peer = Peer { endpoint: "10.0.0.2:51820".parse().ok(), ..device.peers["old"].clone() };
            let reset = reset.iter().map(|key| (*key).to_owned()).collect();
            device.peer_changes(&[(key.to_owned(), peer)].into(), &reset)
        };
        assert_eq!(changes("old", &[]), "");
        assert!(changes("rotated", &[]).contains("Endpoint=192.0.2.1:4000\nPersistentKeepalive=15\n"));
        assert!(changes("old", &["old"]).contains("Endpoint=10.0.0.2:51820\n"));
    }
}
