//! Connections that have switched to another protocol, such as WebSocket.

use super::{client_connection::Client, error_pages::Refusal, exchange::Exchange};
use crate::target_ejection::Lost;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use std::time::Duration;

/// The idle timeout is checked so many times within its length.
const CHECKS: u32 = 4;

/// Both connections of a request that was answered with 101.
pub struct Tunnel {
    pub client: OnUpgrade,
    pub backend: OnUpgrade,
    pub exchange: Box<Exchange>,
    pub host_lost: Lost,
}

impl Tunnel {
    /// Copies bytes in both directions until both have ended, one fails, they are idle for too long, the instance's
    /// host is lost, or the visitor is no longer admitted.
    pub async fn run(mut self: Box<Self>, client: &Client) {
        let (Ok(front), Ok(back)) = (self.client.await, self.backend.await) else { return };
        let mut front = TokioIo::new(front);
        let mut back = TokioIo::new(back);
        let step = Duration::from(self.exchange.options.idle_timeout) / CHECKS;
        let idle = async {
            let mut quiet = 0;
            while quiet < CHECKS {
                let before = client.activity();
                tokio::time::sleep(step).await;
                quiet = if client.activity() == before { quiet + 1 } else { 0 };
            }
        };
        let refused = self.exchange.until_refused();
        tokio::select! {
            copied = tokio::io::copy_bidirectional(&mut front, &mut back) => {
                self.exchange.response_bytes = copied.map_or(0, |(_, down)| down);
            }
            () = idle => {}
            () = &mut self.host_lost => {}
            () = refused => self.exchange.note_refusal(Refusal::NoLongerAdmitted),
        }
    }
}
