//! The traffic of routes for the graphs of servers. It reads the counters of the metrics, so requests pay nothing for it.

use crate::routing_table::{Route, Table};
use holdfast_api::graphs::{RouteTraffic, Traffic};
use holdfast_types::{RouteId, manifest::RouteMode};
use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

/// Routes with traffic in one lease, which must stay below the size of a request.
const LEASE_ROUTES_MAX: usize = 4096;

/// The counters as they were last reported.
#[derive(Debug, Default)]
pub struct Reported {
    at_ms: u64,
    totals: BTreeMap<RouteId, RouteTraffic>,
}

impl Reported {
    /// The traffic since the last call. `now_ms` counts from the start of the edge, as the counters do.
    pub fn advance(&mut self, table: &Table, now_ms: u64) -> Traffic {
        let totals = table.routes().into_iter().map(|route| (route.id, total(route))).collect();
        let before = std::mem::replace(self, Self { at_ms: now_ms, totals });
        let routes = self.totals.iter().map(|(id, total)| (*id, since(total, before.totals.get(id))));
        let routes = routes.filter(|(_, new)| new.requests > 0).take(LEASE_ROUTES_MAX).collect();
        Traffic { interval_ms: now_ms.saturating_sub(before.at_ms), routes }
    }
}

fn total(route: &Route) -> RouteTraffic {
    let counters = &route.counters;
    if route.matches.mode() == RouteMode::Http {
        let classes = counters.responses.each_ref().map(|count| count.load(Relaxed));
        let latency = counters.latency.counts().collect();
        let errors = classes[4] + counters.unanswered.load(Relaxed);
        return RouteTraffic { requests: classes.iter().sum(), errors, latency };
    }
    let errors = counters.closed.load(Relaxed);
    RouteTraffic { requests: counters.carried.load(Relaxed) + errors, errors, latency: Vec::new() }
}

fn since(total: &RouteTraffic, before: Option<&RouteTraffic>) -> RouteTraffic {
    let Some(before) = before else { return total.clone() };
    let buckets = total.latency.iter().zip(&before.latency);
    RouteTraffic {
        requests: total.requests.saturating_sub(before.requests),
        errors: total.errors.saturating_sub(before.errors),
        latency: buckets.map(|(total, before)| total.saturating_sub(*before)).collect(),
    }
}
