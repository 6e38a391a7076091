//! The routes of an edge's plan in JSON, so that an edge before [`ROUTE_RULES_FORMAT`] fails closed.
//!
//! Such an edge would ignore the ranges of a route, or refuse the whole plan and go on with its last one. So it reads a
//! stand-in without backends in the place of a route that it does not know. The route is inside, under a key that it
//! ignores. Leaving the route out would pass its requests to a shorter path or to a wildcard.

use super::{Need, ROUTE_RULES_FORMAT, json};
use crate::{
    RouteId,
    manifest::{HttpOptions, RouteMode, RouteRules, is_default},
    plan::{EdgeRoute, RouteMatch},
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::{borrow::Cow, collections::BTreeMap};

/// Whether a route is unknown to edges before [`ROUTE_RULES_FORMAT`].
pub fn needs_new_edge(mode: RouteMode, http: &HttpOptions, rules: &RouteRules) -> bool {
    let mut need = Need::default();
    if !is_default(http) {
        need.add("routes.*.http", "http", &json(http));
    }
    mode == RouteMode::Udp || !is_default(rules) || need.format >= ROUTE_RULES_FORMAT
}

#[derive(Serialize, Deserialize)]
struct Wire<'a> {
    #[serde(flatten)]
    for_all: Cow<'a, EdgeRoute>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    format_10: Option<Cow<'a, EdgeRoute>>,
}

fn wire(route: &EdgeRoute) -> Wire<'_> {
    if !needs_new_edge(route.matches.mode(), &route.http, &route.rules) {
        return Wire { for_all: Cow::Borrowed(route), format_10: None };
    }
    let matches = match &route.matches {
        RouteMatch::Udp { listen } => {
            RouteMatch::Tls { host: format!("udp-{listen}.invalid").parse().expect("a host name") }
        }
        known => known.clone(),
    };
    let stand_in = EdgeRoute::new(route.env, matches, Vec::new());
    Wire { for_all: Cow::Owned(stand_in), format_10: Some(Cow::Borrowed(route)) }
}

pub(crate) fn serialize<S: Serializer>(
    routes: &BTreeMap<RouteId, EdgeRoute>,
    to: S,
) -> Result<S::Ok, S::Error> {
    to.collect_map(routes.iter().map(|(id, route)| (id, wire(route))))
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<RouteId, EdgeRoute>, D::Error> {
    let all: BTreeMap<RouteId, Wire<'static>> = Deserialize::deserialize(from)?;
    Ok(all.into_iter().map(|(id, wire)| (id, wire.format_10.unwrap_or(wire.for_all).into_owned())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        EnvId, InstanceId,
        plan::{Backend, EdgePlan},
    };
    use serde_json::json;

    #[test]
    fn older_edge_reads_no_backend_of_a_route_that_it_does_not_know() {
        let env = EnvId::from_u128(1);
        let backend =
            Backend::new(InstanceId::from_u128(2), env, "[fd00::2]:80".parse().expect("an address"));
        let open = EdgeRoute::new(env, RouteMatch::Tcp { listen: 10_000 }, vec![backend]);
        let rules = serde_json::from_value(json!({ "allow_from": ["192.0.2.0/24"] })).expect("valid");
        for (route, is_known) in [
            (EdgeRoute { http: HttpOptions { access_log: true, ..open.http }, ..open.clone() }, true),
            (EdgeRoute { http: HttpOptions { sticky: true, ..open.http }, ..open.clone() }, false),
            (EdgeRoute { rules, ..open.clone() }, false),
            (EdgeRoute { matches: RouteMatch::Udp { listen: 10_000 }, ..open.clone() }, false),
        ] {
            let id = RouteId::from_u128(3);
            let plan = EdgePlan { routes: [(id, route.clone())].into(), ..EdgePlan::default() };
            let sent = serde_json::to_value(&plan).expect("JSON");
            let read: EdgeRoute =
                serde_json::from_value(sent["routes"][id.to_string()].clone()).expect("a route");
            assert!(!needs_new_edge(read.matches.mode(), &read.http, &read.rules));
            assert_eq!((read == route, read.backends.is_empty()), (is_known, !is_known));
            assert_eq!(serde_json::from_str::<EdgePlan>(&sent.to_string()).expect("a plan"), plan);
        }
    }
}
