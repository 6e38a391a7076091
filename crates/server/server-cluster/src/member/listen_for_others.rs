//! Lets other machines reach a server that was started alone, without a restart (docs/internals/consensus.md).
//!
//! The addresses are stored in the member's settings, and the listeners follow those.

use super::Cluster;
use crate::{
    peer::host_of,
    settings::{Settings, SettingsError},
};
use futures_util::future::BoxFuture;
use holdfast_api::Fingerprint;
use holdfast_server_core::Core;
use holdfast_types::{DurationMs, Name, network::is_routable};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{net::TcpListener, task::JoinSet};
use tokio_util::sync::CancellationToken;

/// How long the log may take to record the new addresses.
const RECORD_TIMEOUT: DurationMs = DurationMs::from_secs(10);
/// The interval in which that is checked.
const RECORD_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The pause before a port is tried again: after a boot its address may come late.
const BIND_RETRY: Duration = Duration::from_secs(1);

/// Serves the API on a port until the token is cancelled.
pub type ServeApi = Box<dyn Fn(TcpListener, CancellationToken) -> BoxFuture<'static, ()> + Send + Sync>;

/// What a server knows from its command line.
#[derive(Debug)]
pub(crate) struct StartOptions {
    /// The server has this name unless its settings have one.
    name: Name,
    /// Where its API listens.
    listen: SocketAddr,
    /// The options that it passes on to joining servers, as TOML.
    pub(super) options: String,
    /// Held while the settings change.
    change_lock: tokio::sync::Mutex<()>,
}

/// The addresses of this machine.
struct Addresses {
    /// Those of its default routes.
    routed: Vec<IpAddr>,
    all: BTreeSet<IpAddr>,
}

/// Why a server cannot be made reachable for other machines.
#[derive(Debug, thiserror::Error)]
pub enum OpenToOthersError {
    /// The server was started without the options that this needs.
    #[error("this server cannot change its addresses")]
    FixedAddresses,
    /// Other servers depend on the current peer address.
    #[error("the other servers know the leader as {peer}: leave out --advertise")]
    PeerAddressInUse {
        /// The current peer address.
        peer: String,
    },
    /// The advertised address is not routable.
    #[error("other machines cannot reach {0}; pass another address of this server to --advertise")]
    NotRoutable(IpAddr),
    /// No address was advertised, and the machine has no routable one.
    #[error("pass --advertise with the address at which other machines reach this server")]
    NoAddress,
    /// The advertised address leads to no interface of this machine.
    #[error("{0} is no address of this server, and it has no default route")]
    ForeignAddress(IpAddr),
    /// A configured listener does not serve the advertised address.
    #[error("this server listens on {listener}, not on {ip}: restart it with another {flag}")]
    ListensElsewhere {
        /// The configured listener.
        listener: SocketAddr,
        /// The advertised address.
        ip: IpAddr,
        /// Where the listener is configured.
        flag: &'static str,
    },
    /// A new listener cannot be bound.
    #[error("cannot listen on {address}: {error}")]
    Bind {
        /// The address of the listener.
        address: SocketAddr,
        /// The cause.
        error: std::io::Error,
    },
    /// The new settings cannot be stored.
    #[error("{}", holdfast_egress::error_chain(.0))]
    Save(SettingsError),
    /// The settings are stored, but the log does not have the address yet.
    #[error("the log has not recorded the address of this server yet: try again")]
    NotRecorded,
}

impl Cluster {
    /// Records what the server knows from its command line, which lets it be opened to others later.
    pub fn introduce(&self, name: Name, listen: SocketAddr, options: String) {
        let _once = self.0.start_options.set(StartOptions {
            name,
            listen,
            options,
            change_lock: tokio::sync::Mutex::new(()),
        });
    }

    /// The fingerprint for clients on other machines, if this server listens on loopback and was opened to them.
    pub fn opened_pin(&self) -> Option<Fingerprint> {
        self.settings().api_listen?;
        self.identity().fingerprint().ok().map(Fingerprint)
    }

    /// Makes this server, which must be the leader, listen on addresses that other machines can reach.
    ///
    /// Returns the address for other servers, once that address is recorded in the log. `advertise` is the IP address
    /// to use. Without it, the server keeps its current address, or else uses the source address of its default route.
    ///
    /// # Errors
    /// See [`OpenToOthersError`].
    pub async fn open_to_others(
        &self,
        core: &Core,
        advertise: Option<IpAddr>,
    ) -> Result<String, OpenToOthersError> {
        let start_options = self.0.start_options.get().ok_or(OpenToOthersError::FixedAddresses)?;
        let _change_guard = start_options.change_lock.lock().await;

        let addresses =
            Addresses { routed: holdfast_os::own_addresses(), all: holdfast_os::host_addresses() };
        let before = self.settings();
        let after = Arc::new(reachable_settings(&before, start_options, advertise, &addresses)?);
        if after.peer != before.peer && self.log().status().members.len() > 1 {
            return Err(OpenToOthersError::PeerAddressInUse { peer: before.peer.clone() });
        }

        if after != before {
            check_can_bind(after.listen, before.listen).await?;
            check_can_bind(after.api_listen, before.api_listen).await?;

            let to_store = Arc::clone(&after);
            let dir = self.data_dir().to_owned();
            let saved = tokio::task::spawn_blocking(move || to_store.save(&dir)).await;
            saved.expect("saving does not panic").map_err(OpenToOthersError::Save)?;

            if let Some(address) = after.listen {
                core.heartbeats().reserve_port(address.port());
            }
            self.0.settings.send_replace(Arc::clone(&after));
            tracing::info!(api = %after.api, peer = %after.peer, "listening for other machines");
        }

        // Wait until the log has the peer address, because a joining server learns it from there.
        let deadline = tokio::time::Instant::now() + Duration::from(RECORD_TIMEOUT);
        while !self.is_peer_address_recorded(core, &after.peer) {
            if tokio::time::Instant::now() > deadline {
                return Err(OpenToOthersError::NotRecorded);
            }
            tokio::time::sleep(RECORD_POLL_INTERVAL).await;
        }
        Ok(after.peer.clone())
    }

    fn is_peer_address_recorded(&self, core: &Core, peer: &str) -> bool {
        let own = self.log().status().members.remove(&self.node_id());
        own.is_some_and(|own| own.peer == peer) && !core.state().members.is_empty()
    }

    /// Starts the listeners that wait for [`Self::open_to_others`]. That of the API is one of the `parts`.
    pub fn spawn_listeners(
        &self,
        parts: &mut JoinSet<()>,
        serve_api: Option<ServeApi>,
        stop: &CancellationToken,
        stop_peers: &CancellationToken,
    ) {
        if self.settings().listen.is_none() {
            tokio::spawn(self.clone().serve_members_once_opened(stop_peers.clone()));
        }
        let is_loopback =
            self.0.start_options.get().is_some_and(|start_options| start_options.listen.ip().is_loopback());
        if is_loopback && let Some(serve_api) = serve_api {
            parts.spawn(self.clone().serve_opened_api(serve_api, stop.clone()));
        }
    }

    async fn serve_members_once_opened(self, shutdown: CancellationToken) {
        let mut settings = self.0.settings.subscribe();
        let port = async {
            let address = settings.wait_for(|settings| settings.listen.is_some()).await.ok()?.listen?;
            Some(bind(address).await)
        };
        if let Some(Some(port)) = shutdown.run_until_cancelled(port).await {
            self.serve(port, shutdown.clone()).await;
        }
    }

    async fn serve_opened_api(self, serve_api: ServeApi, shutdown: CancellationToken) {
        let mut settings = self.0.settings.subscribe();
        while !shutdown.is_cancelled() {
            let address = settings.borrow_and_update().api_listen;
            let stop = shutdown.child_token();
            let serve = async {
                let Some(address) = address else { return };
                if let Some(port) = stop.run_until_cancelled(bind(address)).await {
                    serve_api(port, stop.clone()).await;
                }
            };
            let change = async {
                let _changed_or_stopped = stop.run_until_cancelled(settings.changed()).await;
                stop.cancel();
            };
            tokio::join!(serve, change);
        }
    }
}

/// Tries until it works. The server of this machine's apps runs meanwhile.
async fn bind(address: SocketAddr) -> TcpListener {
    let mut is_logged = false;
    loop {
        match TcpListener::bind(address).await {
            Ok(port) => return port,
            Err(error) if !is_logged => {
                tracing::warn!(%address, %error, "cannot listen for other machines yet")
            }
            Err(_) => {}
        }
        is_logged = true;
        tokio::time::sleep(BIND_RETRY).await;
    }
}

/// Tries to bind the `new` address of a listener, unless it has that one already.
async fn check_can_bind(new: Option<SocketAddr>, old: Option<SocketAddr>) -> Result<(), OpenToOthersError> {
    if new != old
        && let Some(address) = new
        && let Err(error) = TcpListener::bind(address).await
    {
        return Err(OpenToOthersError::Bind { address, error });
    }
    Ok(())
}

/// Returns a copy of the settings `before`, with API and peer addresses that other machines can reach.
///
/// Addresses that are already set are kept, unless `advertise` gives a new IP address.
fn reachable_settings(
    before: &Settings,
    start_options: &StartOptions,
    advertise: Option<IpAddr>,
    own: &Addresses,
) -> Result<Settings, OpenToOthersError> {
    let listen = start_options.listen;
    let mut after = before.clone();

    // An empty `api` or `peer` means that the server announces no such address yet.
    let is_loopback = listen.ip().is_loopback();
    let has_api_url = !before.api.is_empty();
    let has_peer_address = !before.peer.is_empty();
    let is_api_reachable = !is_loopback || has_api_url;
    let is_open_already = has_peer_address && is_api_reachable;
    if advertise.is_none() && is_open_already {
        return Ok(after);
    }

    let ip = match advertise {
        Some(ip) if is_routable(&ip) => ip,
        Some(ip) => return Err(OpenToOthersError::NotRoutable(ip)),
        None => first_routable(before, listen, own).ok_or(OpenToOthersError::NoAddress)?,
    };
    let local_ip = own.local_address_for(ip).ok_or(OpenToOthersError::ForeignAddress(ip))?;

    if advertise.is_some() || !has_peer_address {
        // By default the peer listener binds the wildcard address, so that the server can still start after the
        // machine's IP address has changed.
        let wildcard =
            if ip.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
        let peer_listener = before.listen.unwrap_or(SocketAddr::new(wildcard, peer_port(listen)));
        check_listener("`listen` in member.toml", peer_listener, ip, local_ip)?;
        after.listen = Some(peer_listener);
        after.peer = SocketAddr::new(ip, peer_listener.port()).to_string();
    }

    // An API that listens on loopback gets a second listener.
    if is_loopback {
        after.api_listen = Some(SocketAddr::new(local_ip, listen.port()));
    } else {
        check_listener("--listen", listen, ip, local_ip)?;
    }
    let needs_new_api_url = advertise.is_some() || !has_api_url || is_loopback;
    if needs_new_api_url {
        after.api = format!("https://{}", SocketAddr::new(ip, listen.port()));
    }

    if after.name.is_empty() {
        after.name = start_options.name.to_string();
    }
    Ok(after)
}

/// The address to advertise by default: the peer address, that of the API, or where a default route begins.
fn first_routable(settings: &Settings, listen: SocketAddr, own: &Addresses) -> Option<IpAddr> {
    let mut candidates = Vec::new();
    if let Ok(peer) = host_of(&settings.peer).parse::<IpAddr>() {
        candidates.push(peer);
    }
    candidates.push(listen.ip());
    candidates.extend(&own.routed);
    candidates.into_iter().find(is_routable)
}

/// Fails unless the listener receives the connections to `ip`, which arrive at `local_ip`.
fn check_listener(
    flag: &'static str,
    listener: SocketAddr,
    ip: IpAddr,
    local_ip: IpAddr,
) -> Result<(), OpenToOthersError> {
    let is_wildcard = listener.ip().is_unspecified() && (listener.is_ipv6() || ip.is_ipv4());
    if is_wildcard || listener.ip() == local_ip {
        return Ok(());
    }
    Err(OpenToOthersError::ListensElsewhere { listener, ip, flag })
}

impl Addresses {
    /// The address of this machine at which connections to `ip` arrive.
    fn local_address_for(&self, ip: IpAddr) -> Option<IpAddr> {
        if self.all.contains(&ip) {
            return Some(ip);
        }

        // An address that this machine does not have leads here through NAT.
        self.routed.iter().copied().find(|routed| routed.is_ipv4() == ip.is_ipv4())
    }
}

/// The port for other members of a server whose API listens here: the next one.
pub const fn peer_port(listen: SocketAddr) -> u16 {
    listen.port().saturating_add(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(before: &Settings, listen: &str, advertise: Option<&str>) -> Result<Settings, String> {
        let ip = |text: &str| text.parse::<IpAddr>().expect("an address");
        let own = Addresses { routed: vec![ip("192.0.2.1")], all: [ip("192.0.2.1"), ip("10.0.0.1")].into() };
        let name = "one".parse().expect("a name");
        let listen = listen.parse().expect("an address");
        let start_options =
            StartOptions { name, listen, options: String::new(), change_lock: tokio::sync::Mutex::new(()) };
        reachable_settings(before, &start_options, advertise.map(ip), &own).map_err(|error| error.to_string())
    }

    #[test]
    fn server_opens_the_address_that_leads_to_it() {
        for (listen, advertise, expected) in [
            ("127.0.0.1:7070", None, "192.0.2.1:7071 https://192.0.2.1:7070 Some(192.0.2.1:7070)"),
            ("127.0.0.1:7070", Some("10.0.0.1"), "10.0.0.1:7071 https://10.0.0.1:7070 Some(10.0.0.1:7070)"),
            (
                "127.0.0.1:80",
                Some("198.51.100.9"),
                "198.51.100.9:81 https://198.51.100.9:80 Some(192.0.2.1:80)",
            ),
            ("0.0.0.0:7070", None, "192.0.2.1:7071 https://192.0.2.1:7070 None"),
            ("10.0.0.1:7070", None, "10.0.0.1:7071 https://10.0.0.1:7070 None"),
        ] {
            let after = open(&Settings::default(), listen, advertise).expect(listen);
            assert_eq!(format!("{} {} {:?}", after.peer, after.api, after.api_listen), expected);
            assert_eq!(open(&after, listen, None).as_ref(), Ok(&after), "the next token changes nothing");
        }
    }

    #[test]
    fn rejects_an_address_that_cannot_lead_to_the_server() {
        for (listen, advertise) in [
            ("127.0.0.1:7070", "127.0.0.1"),
            ("127.0.0.1:7070", "2001:db8::1"),
            ("10.0.0.1:7070", "192.0.2.1"),
        ] {
            assert!(open(&Settings::default(), listen, Some(advertise)).is_err(), "{listen} {advertise}");
        }
    }
}
