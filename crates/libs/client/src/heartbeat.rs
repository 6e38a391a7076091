//! Heartbeats: a client reports its release and its health. Staged releases depend on them.

use crate::{
    follow::CONFIG_CACHE_WRITE_INTERVAL,
    server::Server,
    snapshot::{Snapshot, Source},
};
use holdfast_api::ClientHeartbeat;
use holdfast_types::{ClientId, DurationMs, limits};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

/// The timeout of an exiting client's last heartbeat.
const CONFIG_LAST_HEARTBEAT_TIMEOUT: DurationMs = DurationMs::from_secs(2);

/// Sends heartbeats on changes and at intervals.
pub(crate) struct Heartbeat {
    /// Clients without a name send none.
    pub(crate) client: Option<ClientId>,
    /// The delay before the first heartbeat, unless something is wrong.
    pub(crate) first_delay: DurationMs,
    /// Whether servers should expect further heartbeats.
    pub(crate) promises_more_heartbeats: bool,
    pub(crate) servers: Vec<Arc<dyn Server>>,
    pub(crate) snapshot: watch::Receiver<Snapshot>,
    pub(crate) app_error: watch::Receiver<Option<String>>,
    /// What a server has heard last, or may have.
    pub(crate) last_sent: Option<ClientHeartbeat>,
}

impl Heartbeat {
    /// Sends heartbeats until the future is dropped.
    pub(crate) async fn run(&mut self) {
        if self.client.is_none() || !self.is_live().await {
            return std::future::pending().await;
        }
        // The heartbeat before a restart is valid until then.
        drop(timeout(self.first_delay.into(), self.app_error.wait_for(Option::is_some)).await);
        while self.is_live().await {
            let release = self.send_heartbeat(limits::CONFIG_RESPONSE_TIMEOUT.into()).await;
            // Limits the rate.
            sleep(CONFIG_CACHE_WRITE_INTERVAL.into()).await;
            let another = self.snapshot.wait_for(|snapshot| snapshot.document.release != release);
            tokio::select! {
                _ = another => {}
                Ok(()) = self.app_error.changed() => {}
                () = sleep(limits::CONFIG_HEARTBEAT_INTERVAL.into()) => {}
            }
        }
        std::future::pending().await
    }

    /// Sends a last heartbeat with any problem, unless already reported, so that the client is not reported missing.
    /// The timeout is short because the program is exiting.
    pub(crate) async fn end(&mut self) {
        self.promises_more_heartbeats = false;
        let trouble = self.app_error.borrow().as_deref().map(short);
        let is_reported = match &self.last_sent {
            Some(heartbeat) => !heartbeat.stays && heartbeat.trouble == trouble,
            // The heartbeat before a restart is still valid.
            None => trouble.is_none(),
        };
        if !is_reported {
            // A server that does not respond must leave time for the others.
            let each = Duration::from(CONFIG_LAST_HEARTBEAT_TIMEOUT) / self.servers.len().max(1) as u32;
            self.send_heartbeat(each).await;
        }
    }

    /// Waits until the client is connected. False: the client has ended.
    async fn is_live(&mut self) -> bool {
        self.snapshot.wait_for(|snapshot| snapshot.source == Source::Live).await.is_ok()
    }

    /// Sends a heartbeat to the first server that accepts it, each within this time, and returns the reported
    /// release.
    async fn send_heartbeat(&mut self, time_limit: Duration) -> u32 {
        let document = self.snapshot.borrow().document.clone();
        let event = document.event;
        let release = document.release;
        let trouble = self.app_error.borrow_and_update().as_deref().map(short);
        let Some(client) = self.client.clone() else { return release };
        let heartbeat =
            ClientHeartbeat { client, event, release, trouble, stays: self.promises_more_heartbeats };
        if self.promises_more_heartbeats {
            // From now on servers may expect heartbeats, even if no answer arrives.
            self.last_sent.get_or_insert_with(|| heartbeat.clone());
        }
        for index in 0..self.servers.len() {
            if let Ok(Ok(())) = timeout(time_limit, self.servers[index].send_heartbeat(&heartbeat)).await {
                self.last_sent = Some(heartbeat);
                self.servers.rotate_left(index);
                break;
            }
        }
        release
    }
}

/// Truncates a text to the length that servers accept.
fn short(text: &str) -> String {
    text[..text.floor_char_boundary(limits::CONFIG_CLIENT_ERROR_BYTES)].to_owned()
}
