//! Closes the routes of a preview at least as far as those of production, and of the environments whose data it has.
//!
//! The rules come from the routes that those environments have, and not from the manifest, which a branch can change.

use crate::{
    decide::Rejection,
    previews::{NEVER_A_PREVIEW, PreviewRefusal},
    state::{Route, State},
    volumes::{Restore, Source},
};
use holdfast_types::{
    EnvId, Name, OrgId, PathPrefix,
    manifest::{BasicAuth, EnvLabel, Manifest, Route as Declared, RouteMode, RouteRules, ValidationError},
    plan::RouteMatch,
    volume::Origin,
};
use std::collections::BTreeSet;

/// The user name and the secret of the password that a preview gets if its original has none.
const USER: &str = "preview";
const SECRET: &str = "PREVIEW_PASSWORD";

/// Adds to the routes of a preview the restrictions that they lack. Returns a note if there were any.
pub(super) fn close(
    state: &State,
    org: OrgId,
    label: &EnvLabel,
    manifest: &mut Manifest,
) -> Result<Option<String>, Rejection> {
    let declared = manifest.routes.clone();
    let preview = state.env_of(org, label);
    let env_named = |env: &Name| state.env_of(org, &EnvLabel { app: label.app.clone(), env: env.clone() });

    let copied_from = manifest.databases().filter_map(|(_, database)| database.copy_from.as_ref());
    let mut data_sources: BTreeSet<EnvId> = copied_from.filter_map(env_named).collect();
    data_sources.extend(preview.into_iter().flat_map(|env| sources_of_volumes(state, env)));

    let production: Name = NEVER_A_PREVIEW.parse().expect("a valid name");
    let connected = preview.and_then(|env| state.envs[&env].parent.as_ref());
    let originals: BTreeSet<EnvId> =
        connected.into_iter().chain([&production]).filter_map(env_named).collect();
    for original in originals.union(&data_sources) {
        close_like(state, *original, manifest);
    }

    let has_copied_data =
        !data_sources.is_empty() || preview.is_some_and(|env| has_restored_data(state, env));
    if has_copied_data {
        close_all(state, &data_sources, manifest)?;
    }
    Ok((manifest.routes != declared).then(|| note(label, manifest, has_copied_data)))
}

impl State {
    /// Refuses to restore the data of another environment into a preview that is open to everyone.
    pub(crate) fn check_restore_into_preview(&self, restore: &Restore) -> Result<(), Rejection> {
        let source = restore.of.and_then(|id| self.volumes.get(id));
        let is_foreign = source.is_some_and(|volume| volume.env != restore.env)
            || matches!(restore.from, Source::Repository { .. });
        if is_foreign && self.is_preview(restore.env) && is_open(self, restore.env) {
            return Err(PreviewRefusal::Open(self.env_label(restore.env)).into());
        }
        Ok(())
    }
}

fn is_open(state: &State, env: EnvId) -> bool {
    state.routes_of(env).any(|(_, route)| route.process.is_some() && !route.rules.is_restricted())
}

/// The other environments from whose volumes those of a preview were filled.
fn sources_of_volumes(state: &State, env: EnvId) -> Vec<EnvId> {
    let mut sources = Vec::new();
    for (_, volume) in state.volumes.of_env(env) {
        if let Origin::Copy { volume: source } | Origin::Snapshot { volume: source, .. } = volume.origin {
            sources
                .extend(state.volumes.get(source).map(|source| source.env).filter(|source| *source != env));
        }
    }
    sources
}

/// Whether a preview may have copied data whose source is no longer known. A move or a restore hides where the data of a
/// volume began, so a preview that is closed then stays closed.
fn has_restored_data(state: &State, env: EnvId) -> bool {
    !is_open(state, env) && state.volumes.of_env(env).any(|(_, volume)| volume.origin != Origin::Empty)
}

/// Gives each route the restrictions that the environment `original` has on the way to the same process and path.
fn close_like(state: &State, original: EnvId, manifest: &mut Manifest) {
    let Some(release) = state.envs.get(&original).and_then(|env| state.release_of(env.target())) else {
        return;
    };
    let routes: Vec<&Route> =
        state.routes_of(original).map(|(_, route)| route).filter(|route| route.process.is_some()).collect();

    for index in 0..manifest.routes.len() {
        let Some(process) = manifest.routes[index].process.clone() else { continue };
        let is_known = release.manifest.processes.contains_key(&process);
        let is_http = manifest.routes[index].mode() == RouteMode::Http;

        let mut models =
            if is_known { leading_to(&routes, &process) } else { models_of_new(&routes, manifest) };
        if is_known && is_http && models.is_empty() {
            // No visitor of the original reaches this process.
            restrict(&mut manifest.routes[index], &own_password());
        }
        models.retain(|model| path_of(model).is_some() == is_http);

        if let Some(rules) = required_rules(&models, &manifest.routes[index].path) {
            restrict(&mut manifest.routes[index], rules);
        }
        for model in models.iter().filter(|model| model.rules.is_restricted()) {
            close_path_below(&mut manifest.routes, index, model);
        }
    }
}

fn leading_to<'a>(routes: &[&'a Route], process: &Name) -> Vec<&'a Route> {
    routes.iter().copied().filter(|route| route.leads_to(process)).collect()
}

/// The routes that count for a process which the original lacks. It may be a renamed one, so the routes of processes that
/// the preview lacks come first.
fn models_of_new<'a>(routes: &[&'a Route], manifest: &Manifest) -> Vec<&'a Route> {
    let mut orphans = routes.to_vec();
    orphans.retain(|route| route.process.as_ref().is_some_and(|name| !manifest.processes.contains_key(name)));
    if orphans.is_empty() { routes.to_vec() } else { orphans }
}

/// The rules that keep visitors from a path, unless one of the hosts of `models` serves it to everyone.
fn required_rules<'a>(models: &[&'a Route], path: &PathPrefix) -> Option<&'a RouteRules> {
    let mut matching = models.to_vec();
    matching.retain(|model| path_of(model).is_none_or(|prefix| prefix.matches(path.as_str())));

    // On each host the longest path answers. If none has this path, it is as closed as all others are.
    let mut answering = matching.clone();
    answering.retain(|model| !matching.iter().any(|other| is_nearer(other, model)));
    let deciding = if answering.is_empty() { models } else { &answering };

    let first = deciding.first()?;
    deciding.iter().all(|model| model.rules.is_restricted()).then_some(&first.rules)
}

fn is_nearer(route: &Route, other: &Route) -> bool {
    route.matches != other.matches && other.matches.covers(&route.matches)
}

fn path_of(route: &Route) -> Option<&PathPrefix> {
    if let RouteMatch::Http { path, .. } = &route.matches { Some(path) } else { None }
}

/// Closes the path of `model` if the route at `index` would serve it, by a further route for that path.
fn close_path_below(routes: &mut Vec<Declared>, index: usize, model: &Route) {
    let wider = &routes[index];
    let Some(path) = path_of(model).filter(|path| **path != wider.path && wider.path.matches(path.as_str()))
    else {
        return;
    };
    let has_nearer_route = routes.iter().any(|other| {
        let is_same_site = other.process == wider.process && other.host == wider.host;
        is_same_site
            && other.path.as_str().len() > wider.path.as_str().len()
            && other.path.matches(path.as_str())
    });
    if has_nearer_route {
        return;
    }

    // A further route would strip more of the path.
    if wider.http.strip_path {
        return restrict(&mut routes[index], &model.rules);
    }
    let mut added = Declared { path: path.clone(), while_asleep: Vec::new(), ..wider.clone() };
    added.public_paths.retain(|public| path.matches(public.as_str()) && public != path);
    restrict(&mut added, &model.rules);
    routes.push(added);
}

/// Closes each route that is open, unless it has the restrictions that one of the `sources` of the data has.
fn close_all(state: &State, sources: &BTreeSet<EnvId>, manifest: &mut Manifest) -> Result<(), Rejection> {
    let source_routes = sources.iter().flat_map(|env| state.routes_of(*env));
    let accepted: Vec<&RouteRules> =
        source_routes.map(|(_, route)| &route.rules).filter(|rules| rules.is_restricted()).collect();

    for (index, route) in manifest.routes.iter_mut().enumerate().filter(|(_, route)| route.process.is_some())
    {
        if route.mode() == RouteMode::Http {
            if !accepted.iter().any(|rules| restricted(route.rules(), rules) == route.rules()) {
                restrict(route, &own_password());
            }
        } else if route.allow_from.is_none() {
            let problem =
                "a preview with copied data is closed to strangers; give this route allow_from, or remove it";
            return Err(
                ValidationError { path: format!("routes[{index}]"), problem: problem.to_owned() }.into()
            );
        }
    }
    Ok(())
}

fn own_password() -> RouteRules {
    let basic_auth = BasicAuth { user: USER.to_owned(), secret: SECRET.parse().expect("a valid name") };
    RouteRules { basic_auth: Some(basic_auth), ..RouteRules::default() }
}

fn restrict(route: &mut Declared, required: &RouteRules) {
    route.set_restrictions(restricted(route.rules(), required));
}

/// The rules of a route, changed as little as possible so that they admit no more than `required`.
pub(super) fn restricted(mut rules: RouteRules, required: &RouteRules) -> RouteRules {
    if let Some(allowed) = &required.allow_from {
        let is_within =
            |own: &BTreeSet<_>| own.iter().all(|range| allowed.iter().any(|it| it.covers(*range)));
        rules.allow_from = rules.allow_from.filter(is_within).or_else(|| Some(allowed.clone()));
    }
    rules.add_login_of(required);

    // A login for every path is as good as a password.
    let has_full_login = rules.login && rules.public_paths.is_empty();
    if rules.basic_auth.is_none() && !has_full_login {
        rules.basic_auth.clone_from(&required.basic_auth);
    }
    rules
}

fn note(label: &EnvLabel, manifest: &Manifest, has_copied_data: bool) -> String {
    let mut note = if has_copied_data {
        "this preview has copied data, so it is closed to strangers".to_owned()
    } else {
        "this preview is closed to visitors wherever production is".to_owned()
    };

    if let Some(BasicAuth { user, secret }) =
        manifest.routes.iter().find_map(|route| route.basic_auth.as_ref())
    {
        let EnvLabel { app, env } = label;
        note += &format!(
            ". The user name is {user}, and this prints the password: holdfast secrets show {secret} --app {app} --env {env}"
        );
    }
    note
}
