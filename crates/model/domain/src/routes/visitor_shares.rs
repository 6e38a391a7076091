//! Shares the room for visitors in the plan of edges: evenly among orgs, and within an org among its apps.
//!
//! Invariant: the users and tokens of one app take no room that another app needs, unless that app needs more. What one
//! leaves unused goes to the others (max-min fairness).

use holdfast_types::{Name, RoleScope, visit::VisitorId};
use std::collections::BTreeMap;

/// The bytes of a visitor in a plan without its scopes, at most: two ids, a name, a hash, some numbers, and their keys.
const VISITOR_BYTES: usize = 380;

/// One role of a user or a token that opens a route with a login.
#[derive(Clone, Copy, Debug)]
pub struct Claim<'a> {
    pub visitor: VisitorId,
    pub scope: &'a RoleScope,
}

impl<'a> Claim<'a> {
    /// The org and the app whose share it takes, and the length of its names. Roles on a whole org share as one more app.
    fn owner(&self) -> (Option<&'a Name>, Option<&'a Name>, usize) {
        match self.scope {
            RoleScope::Env(org, app, env) => {
                (Some(org), Some(app), org.as_str().len() + app.as_str().len() + env.as_str().len())
            }
            RoleScope::App(org, app) | RoleScope::Previews(org, app) => {
                (Some(org), Some(app), org.as_str().len() + app.as_str().len())
            }
            other => (other.org(), None, other.org().map_or(0, |org| org.as_str().len())),
        }
    }

    /// The room that it takes.
    pub fn bytes(&self) -> usize {
        let (_, _, names) = self.owner();
        VISITOR_BYTES + names
    }
}

/// The claims of one app, the most important first.
#[derive(Default)]
struct Queue<'a> {
    claims: Vec<Claim<'a>>,
    bytes: usize,
}

/// All claims, by org and app.
#[derive(Default)]
pub struct Claims<'a>(BTreeMap<Option<&'a Name>, BTreeMap<Option<&'a Name>, Queue<'a>>>);

impl<'a> Claims<'a> {
    /// Adds a claim behind the others of its app, unless those fill all of the `room` already.
    pub fn add(&mut self, claim: Claim<'a>, room: usize) {
        let (org, app, _) = claim.owner();
        let queue = self.0.entry(org).or_default().entry(app).or_default();
        if queue.bytes < room {
            queue.bytes += claim.bytes();
            queue.claims.push(claim);
        }
    }

    /// The claims that fit into so many bytes.
    pub fn within(self, room: usize) -> Vec<Claim<'a>> {
        let mut orgs = Vec::new();
        for apps in self.0.into_values() {
            let apps: Vec<_> = apps.into_values().map(|queue| (queue.bytes, queue.claims)).collect();
            orgs.push((apps.iter().map(|(bytes, _)| bytes).sum(), apps));
        }

        let mut granted = Vec::new();
        for (org_share, apps) in shares(orgs, room) {
            for (mut left, claims) in shares(apps, org_share) {
                for claim in claims {
                    let Some(rest) = left.checked_sub(claim.bytes()) else { break };
                    left = rest;
                    granted.push(claim);
                }
            }
        }
        granted
    }
}

/// Replaces each demand by its share of the `room`.
fn shares<T>(mut demands: Vec<(usize, T)>, mut room: usize) -> Vec<(usize, T)> {
    demands.sort_by_key(|(demand, _)| *demand);

    let count = demands.len();
    for (index, (demand, _)) in demands.iter_mut().enumerate() {
        *demand = (*demand).min(room / (count - index));
        room -= *demand;
    }
    demands
}
