//! Sends a request to another address of the cluster if it certainly was not sent to the first.
//!
//! Invariants:
//! - a request is sent at most once: only a failure to connect moves it on.
//! - a client stays with the server that it has found, because uploads, sessions and confirmations exist on one only.
//! - addresses are probed side by side, so those that drop packets do not add up their timeouts.

use super::{Client, ClientError, Wire, known_servers::KnownServers};
use crate::{ServerAddress, routes, server_address::is_loopback};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use holdfast_types::limits;
use reqwest::{Request, RequestBuilder, Response, Url, header::HeaderValue};
use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::OnceCell,
    time::{Instant, timeout_at},
};

/// Marks a request that needs the client with a read timeout. It is not sent.
pub(super) const DOWNLOAD: &str = "holdfast-download";

/// The servers that a client may go on to.
pub(super) struct Failover {
    known: KnownServers,
    /// Whether requests ask the cluster to announce its servers.
    learns_servers: bool,
    current: Mutex<Wire>,
    /// Whether any server answered the probes before the first request.
    is_reachable: OnceCell<bool>,
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Client {
    /// Lets requests that cannot be sent go to the `others`. With `learned`, also to the servers that the cluster
    /// announces, which are these until it answers. Clones use the same server.
    #[must_use]
    pub fn with_failover(self, others: &[String], learned: Option<Vec<String>>) -> Self {
        Self { wire: self.wire.with_failover(others, learned), ..self }
    }

    /// A client that stays with the current server.
    #[must_use]
    pub fn without_failover(&self) -> Self {
        Self { wire: self.wire.current(), at_least: self.at_least }
    }

    /// The servers that the cluster has announced, if this client asks for them.
    pub fn learned(&self) -> Option<Vec<String>> {
        let failover = self.wire.failover.as_ref().filter(|failover| failover.learns_servers)?;
        Some(failover.known.learned().borrow().clone())
    }

    /// A client for each server that this one may go on to.
    pub(crate) fn alternatives(&self) -> Vec<Self> {
        let all = self.wire.failover.as_ref().map(|failover| failover.known.all()).unwrap_or_default();
        let wires = all.iter().filter_map(|server| self.wire.for_server(server).ok());
        wires.map(|wire| Self { wire, at_least: self.at_least }).collect()
    }
}

impl Wire {
    /// Adds the addresses to try next, as [`Client::with_failover`] does.
    pub(crate) fn with_failover(self, others: &[String], learned: Option<Vec<String>>) -> Self {
        let failover = Failover {
            learns_servers: learned.is_some(),
            known: KnownServers::new(self.pinned_url(), others.to_vec(), learned.unwrap_or_default(), 0),
            current: Mutex::new(self.current()),
            is_reachable: OnceCell::new(),
        };
        Self { failover: Some(Arc::new(failover)), ..self }
    }

    /// The server in use, without failover.
    pub(crate) fn current(&self) -> Self {
        let Some(failover) = &self.failover else { return self.clone() };
        Self { secret: self.secret.clone(), timeout: self.timeout, ..lock(&failover.current).clone() }
    }

    /// The same settings for another server.
    pub(crate) fn for_server(&self, server: &str) -> Result<Self, ClientError> {
        let other = Self::new(server, self.secret.clone(), self.timeout)?;
        Ok(Self { aged: self.aged.clone(), ahead: Arc::clone(&self.ahead), ..other })
    }

    /// Whether the server has a loopback address.
    pub(super) fn is_loopback(&self) -> bool {
        Url::parse(&self.server).is_ok_and(|url| url.host_str().is_some_and(is_loopback))
    }

    /// The announced addresses that this client can use. URLs with plain HTTP are on a loopback address, and only valid on
    /// the same machine.
    pub(crate) fn usable_urls<'a>(&self, announced: impl Iterator<Item = &'a str>) -> Vec<String> {
        let is_here = self.server.starts_with("http://");
        let addresses = announced.filter_map(|server| server.parse::<ServerAddress>().ok());
        let addresses = addresses.filter(|address| is_here || address.url.starts_with("https://"));
        addresses.take(limits::SERVER_ADDRESSES).map(|address| address.to_string()).collect()
    }

    /// Probes `servers` in order, and returns a connection to the first server that is ready within `wait`.
    ///
    /// If no server is ready, it returns the first server that has answered at all. The probes overlap: the next one
    /// starts as soon as a probe fails, or after a short head start.
    pub(crate) async fn first_ready(&self, servers: &[String], wait: Duration) -> Option<Self> {
        let mut unprobed = servers.iter();
        let mut probes = FuturesUnordered::new();
        let mut deadline = Instant::now() + wait;
        // The first server is preferred, so it gets a longer head start than the others.
        let mut head_start = wait / 5;
        let later_head_start = wait / 50;
        let mut first_unready = None;

        while Instant::now() < deadline {
            if let Some(wire) = unprobed.find_map(|server| self.for_server(server).ok()) {
                probes.push(wire.probe());
            }
            let has_unprobed = !unprobed.as_slice().is_empty();
            let wait_until = if has_unprobed { deadline.min(Instant::now() + head_start) } else { deadline };
            head_start = later_head_start;

            match timeout_at(wait_until, probes.next()).await {
                Ok(Some((wire, Ok(())))) => return Some(wire),
                // This server answers but is not ready. The others get only a little more time.
                Ok(Some((wire, Err(ClientError::Problem(_))))) => {
                    first_unready.get_or_insert(wire);
                    deadline = deadline.min(Instant::now() + wait / 5);
                }
                // A probe has failed, or the head start is over. The next server is probed.
                Ok(Some((_, Err(_)))) | Err(_) => {}
                // Every probe has ended.
                Ok(None) => break,
            }
        }
        first_unready
    }

    async fn probe(self) -> (Self, Result<(), ClientError>) {
        let request = self.http.get(format!("{}{}", self.server, routes::HEALTH_READY.path()));
        let answer = self.send_here(request).await.map(drop);
        (self, answer)
    }

    /// A request that was made for `first`, for this server.
    fn redirect(&self, first: &Self, mut request: Request) -> RequestBuilder {
        if self.server != first.server {
            // Behind a proxy, the URL of a server may have a path.
            let base = Url::parse(&first.server).map_or(0, |url| url.path().trim_end_matches('/').len());
            let path = request.url().path().get(base..).unwrap_or_default();
            let mut url = Url::parse(&format!("{}{path}", self.server)).expect("a server's URL and a path");
            url.set_query(request.url().query());
            *request.url_mut() = url;
        }
        let http = if request.headers_mut().remove(DOWNLOAD).is_some() { &self.streams } else { &self.http };
        RequestBuilder::from_parts(http.clone(), request)
    }
}

impl Failover {
    /// Sends `request` to the server that is currently selected, and fails over to another server if it cannot be sent.
    ///
    /// `first` is the server for which the request was built. The request is redirected from there.
    pub(super) async fn send(&self, first: &Wire, request: RequestBuilder) -> Result<Response, ClientError> {
        let mut request = request.build().map_err(|error| first.classify_error(&error))?;
        if self.learns_servers {
            request.headers_mut().insert(routes::HOLDFAST_SERVERS, HeaderValue::from_static("?"));
        }
        // A request with a streamed body cannot be copied, and so cannot be sent twice.
        let retry_request = request.try_clone();
        let servers = self.known.all();

        // The client's first request probes the servers to select one. The probe is skipped if `first` is on this
        // machine and the request can be retried: if that server is down, the request fails at once.
        let fails_fast = retry_request.is_some() && first.is_loopback();
        let needs_probe = servers.len() > 1 && !fails_fast;
        let is_first_request = !self.is_reachable.initialized();
        let probe = async { if needs_probe { self.select(first, &servers).await } else { true } };
        let is_reachable = *self.is_reachable.get_or_init(|| probe).await;
        let has_probe_just_failed = is_first_request && !is_reachable;

        let wire = first.current();
        let mut result = wire.send_here(wire.redirect(first, request)).await;

        // Retry once on another server, unless the probe above has just shown that no server answers.
        let was_not_sent = matches!(result, Err(ClientError::NotSent { .. }));
        let should_retry = was_not_sent && !has_probe_just_failed;
        if should_retry && let Some(retry_request) = retry_request {
            let failed_server = wire.pinned_url();
            let others: Vec<String> =
                servers.iter().filter(|server| **server != failed_server).cloned().collect();
            let has_switched = self.select(first, &others).await;
            if has_switched {
                let wire = first.current();
                result = wire.send_here(wire.redirect(first, retry_request)).await;
            }
        }

        let response = result?;

        // Remember the servers that the cluster announces, for later failovers.
        if self.learns_servers
            && let Some(announced) = response.headers().get(routes::HOLDFAST_SERVERS)
        {
            let announced_urls = announced.to_str().unwrap_or_default().split(',');
            self.known.learn(first.usable_urls(announced_urls));
        }
        Ok(response)
    }

    /// Switches to one of these servers. Returns whether any answers.
    async fn select(&self, first: &Wire, servers: &[String]) -> bool {
        let wait = first.timeout.min(limits::CLIENT_CONNECT_TIMEOUT.into());
        let Some(wire) = first.first_ready(servers, wait).await else { return false };
        *lock(&self.current) = wire;
        true
    }
}
