//! Closes the routes of previews in the same decision that closes those of their original.
//!
//! No release of the preview is made for that, so a route gets no sibling for a closed path, and no password is generated.
//! The whole route is closed instead, and admits nobody until it has its password. The next apply puts both right.

use super::{CopyKind, preview_routes::restricted};
use crate::{
    decide::{Context, Decision, applied},
    event::Event,
    state::State,
};
use holdfast_types::{AppId, EnvId, manifest::Manifest};
use std::collections::BTreeSet;

/// Adds the events that keep each preview as closed as its terms demand, after a change of the rules of its app's routes.
pub(crate) fn close_previews(state: &State, decision: &mut Decision, context: &Context) {
    let changed_routes = decision.events.iter().filter_map(|event| match event {
        Event::RouteRulesSet { route, .. } => Some(*route),
        _ => None,
    });
    let changed_routes: Vec<_> = changed_routes.collect();
    if changed_routes.is_empty() || state.previews.is_empty() {
        return;
    }

    let after = applied(state, &decision.events, context);
    let app_of = |env: &EnvId| after.envs.get(env).map(|env| env.app);
    let apps: BTreeSet<AppId> =
        changed_routes.iter().filter_map(|route| app_of(&after.routes.get(route)?.env)).collect();

    for preview in after.previews.keys().filter(|env| app_of(env).is_some_and(|app| apps.contains(&app))) {
        if let Some(manifest) = closed_manifest(&after, *preview) {
            decision.events.extend(closing_events(&after, *preview, &manifest));
        }
    }
}

fn closed_manifest(state: &State, preview: EnvId) -> Option<Manifest> {
    let env = state.envs.get(&preview)?;
    let kind = CopyKind::Preview(state.org_of(preview)?, &env.name);
    Some(state.copy_terms(kind, &state.release_of(env.target())?.manifest).ok()?.manifest)
}

fn closing_events(state: &State, preview: EnvId, manifest: &Manifest) -> Vec<Event> {
    let mut events = Vec::new();
    for (id, route) in state.routes_of(preview).filter(|(_, route)| route.process.is_some()) {
        let mut rules = route.rules.clone();
        for declared in manifest.routes.iter().filter(|declared| declared.process == route.process) {
            let Some(key) = declared.key() else { continue };
            let stands_in = !state.route_keys.contains_key(&key) && route.matches.covers(&key);
            if key == route.matches || stands_in {
                rules = restricted(rules, &declared.rules());
            }
        }

        if rules != route.rules {
            events.push(Event::RouteRulesSet { route: id, rules });
        }
    }
    events
}
