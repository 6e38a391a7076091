//! Lets other machines reach a server that was started alone, without a restart (docs/decisions/0117-one-command-joins.md).
//!
//! The addresses are stored in the member's settings, and the listeners follow those.

use super::Cluster;
use crate::{peer::host_of, settings::Settings};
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
    change: tokio::sync::Mutex<()>,
}

/// The addresses of this machine.
struct Addresses {
    /// Those of its default routes.
    routed: Vec<IpAddr>,
    all: BTreeSet<IpAddr>,
}

impl Cluster {
    /// Records what the server knows from its command line, which lets it be opened to others later.
    pub fn introduce(&self, name: Name, listen: SocketAddr, options: String) {
        let _once =
            self.0.local.set(StartOptions { name, listen, options, change: tokio::sync::Mutex::new(()) });
    }

    /// The fingerprint for clients on other machines, if this server listens on loopback and was opened to them.
    pub fn opened_pin(&self) -> Option<Fingerprint> {
        self.settings().api_listen?;
        self.identity().fingerprint().ok().map(Fingerprint)
    }

    /// Makes this leader reachable for nodes and servers, at `advertise` or else where it is already or where its
    /// default route begins. Returns its peer address once the log has it.
    ///
    /// # Errors
    /// Why not, and what to do.
    pub async fn open_to_others(&self, core: &Core, advertise: Option<IpAddr>) -> Result<String, String> {
        let local = self.0.local.get().ok_or("this server cannot change its addresses")?;
        let _turn = local.change.lock().await;
        let addresses =
            Addresses { routed: holdfast_rt::own_addresses(), all: holdfast_rt::host_addresses() };
        let before = self.settings();
        let after = Arc::new(opened(&before, local, advertise, &addresses)?);
        if after.peer != before.peer && self.log().status().members.len() > 1 {
            return Err(format!(
                "the other servers know the leader as {}: leave out --advertise",
                before.peer
            ));
        }
        if after != before {
            let changed = [(after.listen, before.listen), (after.api_listen, before.api_listen)];
            for address in changed.into_iter().filter(|(new, old)| new != old).filter_map(|(new, _)| new) {
                let bound = TcpListener::bind(address).await.map(drop);
                bound.map_err(|error| format!("cannot listen on {address}: {error}"))?;
            }
            let stored = Arc::clone(&after);
            let dir = self.data_dir().to_owned();
            let saved = tokio::task::spawn_blocking(move || stored.save(&dir)).await;
            saved.expect("saving does not panic").map_err(|error| holdfast_egress::error_chain(&error))?;
            if let Some(address) = after.listen {
                core.heartbeats().reserve_port(address.port());
            }
            self.0.settings.send_replace(Arc::clone(&after));
            tracing::info!(api = %after.api, peer = %after.peer, "listening for other machines");
        }
        // A member that is admitted before the founder would never learn where that is.
        let is_recorded = || {
            let own = self.log().status().members.remove(&self.node_id());
            own.is_some_and(|own| own.peer == after.peer) && !core.state().members.is_empty()
        };
        let deadline = tokio::time::Instant::now() + Duration::from(RECORD_TIMEOUT);
        while !is_recorded() {
            if tokio::time::Instant::now() > deadline {
                return Err("the log has not recorded the address of this server yet: try again".to_owned());
            }
            tokio::time::sleep(RECORD_POLL_INTERVAL).await;
        }
        Ok(after.peer.clone())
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
        let is_loopback = self.0.local.get().is_some_and(|local| local.listen.ip().is_loopback());
        if let Some(serve_api) = serve_api.filter(|_| is_loopback) {
            parts.spawn(self.clone().serve_opened_api(serve_api, stop.clone()));
        }
    }

    async fn serve_members_once_opened(self, shutdown: CancellationToken) {
        let mut settings = self.0.settings.subscribe();
        let port = async {
            let address = settings.wait_for(|it| it.listen.is_some()).await.ok().and_then(|it| it.listen);
            Some(bind(address?).await)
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

/// The settings with addresses for other machines. Those that it has stay, unless `advertise` is given.
fn opened(
    before: &Settings,
    local: &StartOptions,
    advertise: Option<IpAddr>,
    own: &Addresses,
) -> Result<Settings, String> {
    let listen = local.listen;
    let mut after = before.clone();
    let is_loopback = listen.ip().is_loopback();
    if advertise.is_none() && !before.peer.is_empty() && !(is_loopback && before.api.is_empty()) {
        return Ok(after);
    }
    let known = host_of(&before.peer).parse::<IpAddr>().ok().into_iter().chain([listen.ip()]);
    if let Some(ip) = advertise
        && !is_routable(&ip)
    {
        return Err(format!(
            "other machines cannot reach {ip}; pass another address of this server to --advertise"
        ));
    }
    let ip = advertise.or_else(|| known.chain(own.routed.iter().copied()).find(is_routable));
    let ip = ip.ok_or("pass --advertise with the address at which other machines reach this server")?;
    // An address that this machine does not have leads here through NAT.
    let routed = own.routed.iter().copied().find(|routed| routed.is_ipv4() == ip.is_ipv4());
    let bound = Some(ip).filter(|ip| own.all.contains(ip)).or(routed);
    let bound =
        bound.ok_or_else(|| format!("{ip} is no address of this server, and it has no default route"))?;
    let check = |flag: &str, listener: SocketAddr| {
        let is_wildcard = listener.ip().is_unspecified() && (listener.is_ipv6() || ip.is_ipv4());
        let why =
            || format!("this server listens on {listener}, not on {ip}: restart it with another {flag}");
        (is_wildcard || listener.ip() == bound).then_some(()).ok_or_else(why)
    };
    if advertise.is_some() || before.peer.is_empty() {
        // On all addresses, because a server that cannot bind this port does not start.
        let any =
            if ip.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
        let peers = before.listen.unwrap_or(SocketAddr::new(any, peer_port(listen)));
        check("`listen` in member.toml", peers)?;
        after.listen = Some(peers);
        after.peer = SocketAddr::new(ip, peers.port()).to_string();
    }
    if is_loopback {
        after.api_listen = Some(SocketAddr::new(bound, listen.port()));
    } else {
        check("--listen", listen)?;
    }
    if advertise.is_some() || before.api.is_empty() || is_loopback {
        after.api = format!("https://{}", SocketAddr::new(ip, listen.port()));
    }
    if after.name.is_empty() {
        after.name = local.name.to_string();
    }
    Ok(after)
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
        let local =
            StartOptions { name, listen, options: String::new(), change: tokio::sync::Mutex::new(()) };
        opened(before, &local, advertise.map(ip), &own)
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
