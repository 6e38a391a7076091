//! Carries the logins, passwords and allowed ranges of an environment's routes over to another manifest.
//!
//! A rollback goes back to older code, and must not open what was closed since.

use crate::state::{Route, State};
use holdfast_types::{
    EnvId,
    manifest::{Manifest, Route as Declared},
    plan::RouteMatch,
};

impl State {
    /// A copy of a manifest whose routes keep out every client that the present routes of an environment keep out.
    pub fn with_kept_restrictions(&self, env: EnvId, manifest: &Manifest) -> Manifest {
        let mut kept = manifest.clone();
        for (_, current) in self.routes_of(env).filter(|(_, route)| route.rules.is_restricted()) {
            self.keep_restrictions(current, &mut kept.routes);
        }
        kept
    }

    fn keep_restrictions(&self, current: &Route, routes: &mut Vec<Declared>) {
        if let Some(same) = routes.iter_mut().find(|route| route.key().as_ref() == Some(&current.matches)) {
            return restrict(same, current);
        }

        // Without the route, its clients take a wider one. Or the older release has the process at another address.
        let is_wider = |route: &Declared| route.key().is_some_and(|key| key.covers(&current.matches));
        let is_new = |route: &Declared| route.key().is_some_and(|key| !self.route_keys.contains_key(&key));
        let successors = routes.iter().enumerate().filter(|(_, route)| {
            let is_same_kind = route.process == current.process && route.mode() == current.matches.mode();
            is_same_kind && (is_wider(route) || is_new(route))
        });
        let successors: Vec<usize> = successors.map(|(index, _)| index).collect();

        for index in successors {
            let mut narrower = routes[index].clone();
            if let RouteMatch::Http { host, path } = &current.matches {
                if is_wider(&narrower) {
                    narrower.host = Some(host.clone());
                }
                if narrower.path.matches(path.as_str()) {
                    narrower = Declared { path: path.clone(), http: current.http, ..narrower };
                } else if !path.matches(narrower.path.as_str()) {
                    continue;
                }
            }

            match routes.iter_mut().find(|route| route.key() == narrower.key()) {
                Some(existing) => restrict(existing, current),
                None => {
                    narrower.while_asleep.clone_from(&current.rules.while_asleep);
                    narrower.set_restrictions(current.rules.clone());
                    routes.push(narrower);
                }
            }
        }
    }
}

fn restrict(declared: &mut Declared, current: &Route) {
    // A redirect shows nothing.
    if declared.process.is_some() {
        let mut rules = declared.rules();
        rules.keep_restrictions_of(&current.rules);
        declared.set_restrictions(rules);
    }
}
