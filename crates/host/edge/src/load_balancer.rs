//! Chooses among the backends of a route, and connects to them.

use crate::{
    backend_connect::{dial, is_local},
    routing_table::{Route, RouteBackend},
    state::EdgeState,
    sticky_sessions::Affinity,
    target_ejection::{Admission, Target},
};
use std::{
    collections::VecDeque,
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
};
use tokio::{
    net::TcpStream,
    time::{Instant, timeout_at},
};

/// Each backend of a route once: in turn those that are healthy or on trial, then the ejected ones, then those of
/// silent hosts.
pub struct Candidates<'a> {
    shared: &'a EdgeState,
    backends: &'a [RouteBackend],
    /// Indexes into `backends`, modulo its length.
    turns: std::ops::Range<usize>,
    avoided: Option<&'a Arc<Target>>,
    postponed: VecDeque<&'a RouteBackend>,
    silent: VecDeque<&'a RouteBackend>,
}

impl<'a> Candidates<'a> {
    /// Begins one backend after the one with which the previous caller began.
    pub fn new(shared: &'a EdgeState, route: &'a Route) -> Self {
        let backends = &route.backends[..];
        let start = route.counters.next.fetch_add(1, Relaxed) % backends.len().max(1);
        let turns = start..start + backends.len();
        Self { shared, backends, turns, avoided: None, postponed: VecDeque::new(), silent: VecDeque::new() }
    }

    /// Begins with the backend of a sticky client instead.
    pub fn prefer(&mut self, affinity: Affinity) {
        let start = affinity.first(self.backends);
        self.turns = start..start + self.backends.len();
    }

    /// Treats a target like an ejected one.
    pub fn avoid(&mut self, target: &'a Arc<Target>) {
        self.avoided = Some(target);
    }
}

impl<'a> Iterator for Candidates<'a> {
    type Item = &'a RouteBackend;

    fn next(&mut self) -> Option<Self::Item> {
        for turn in self.turns.by_ref() {
            let backend = &self.backends[turn % self.backends.len()];
            let target = &backend.target;
            if target.host.is_silent() {
                self.silent.push_back(backend);
                continue;
            }
            let is_postponed = self.avoided.is_some_and(|avoided| Arc::ptr_eq(avoided, target))
                || (target.is_ejected() && target.admit(self.shared.active.now_ms()) == Admission::Ejected);
            if !is_postponed {
                return Some(backend);
            }
            self.postponed.push_back(backend);
        }
        self.postponed.pop_front().or_else(|| self.silent.pop_front())
    }
}

/// Connects to a target, and ejects the target if that fails. Gives up if the target's host stops answering.
///
/// `sends_first` says that the caller will send data before the backend does, which lets [`dial`] save a packet.
pub async fn connect(
    shared: &EdgeState,
    deadline: Instant,
    route: &Route,
    target: &Target,
    sends_first: bool,
) -> Option<TcpStream> {
    let now = Instant::now();
    if now >= deadline {
        return None;
    }

    let attempt_deadline = deadline.min(now + shared.config.connect_wait);
    let result = tokio::select! {
        biased;
        result = timeout_at(attempt_deadline, dial(target.address, sends_first)) => result,
        _ = target.host.falls_silent(now) => return None,
    };
    let error = match result {
        Ok(Ok(stream)) => {
            let is_readmitted = target.record_accepted();
            if is_readmitted {
                tracing::info!(instance = %target.counters.instance, address = %target.address, "backend re-admitted");
            }
            return Some(stream);
        }
        Ok(Err(error)) => error,
        Err(_) => io::Error::from(io::ErrorKind::TimedOut),
    };

    // An error on this machine, such as a lack of file descriptors, says nothing about the backend.
    if is_local(&error) {
        tracing::error!(address = %target.address, %error, "cannot make connections");
        return None;
    }

    let is_newly_ejected = target.record_refused(shared.active.now_ms());
    if is_newly_ejected {
        shared.active.ejections.fetch_add(1, Relaxed);
        tracing::warn!(
            route = %route.id, instance = %target.counters.instance, address = %target.address, %error,
            "backend ejected"
        );
    }
    None
}
