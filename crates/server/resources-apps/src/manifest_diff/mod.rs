//! What a manifest would change in an environment: a flat list in the order of the manifest.

pub mod filled_volumes;
pub mod leaves;

use holdfast_api::Difference;
use holdfast_domain::{
    State,
    state::{Environment, Release},
};
use holdfast_types::{
    Name,
    image::Pins,
    manifest::{HIDDEN_VALUE, Manifest, Route, RouteMode, is_below_any},
    plan::RouteMatch,
};
use leaves::Flat;
use std::collections::{BTreeMap, BTreeSet};

/// The current release of an environment, or the one that is being deployed.
pub(crate) fn target<'a>(state: &'a State, env: &Environment) -> Option<&'a Release> {
    let deploy = state.deploys.get(&env.target()?)?;
    state.releases.get(&deploy.release).map(AsRef::as_ref)
}

/// The differences to the current manifest and scale.
pub(crate) fn changes(
    state: &State,
    env: Option<&Environment>,
    manifest: &Manifest,
    images: &Pins,
) -> Vec<Difference> {
    let mut before = Flat::default();
    if let Some(current_env) = env
        && let Some(release) = target(state, current_env)
    {
        before = flat(&release.manifest, &release.images, &target_scale(state, current_env), env);
    }
    let scale = state.replicas(env, manifest);
    let after = flat(manifest, images, &scale, env);
    let mut changes = compare(&before, &after);

    // Applying the previous manifest after a failed deploy starts a new deploy, since instances of the failed one may
    // still exist. The plan then shows the difference to the release that failed.
    if changes.is_empty()
        && let Some(failed_env) = env.filter(|env| env.rolling.is_none() && env.is_unsettled())
        && let Some(failed) = state.release_of(failed_env.latest)
    {
        changes = compare(&flat(&failed.manifest, &failed.images, &scale, env), &after);
        changes.push(Difference {
            path: "deploy".into(),
            before: Some("the last one failed".into()),
            after: Some("deployed again".into()),
        });
    }
    if changes.is_empty() && env.is_some_and(|env| !reopening_warnings(state, env, manifest).is_empty()) {
        changes.push(Difference {
            path: "deploy".into(),
            before: Some("a route is more closed than its release says".into()),
            after: Some("deployed again".into()),
        });
    }
    changes
}

/// The differences between two releases as they are declared, whatever they were scaled to.
pub(crate) fn between(before: &Release, after: &Release) -> Vec<Difference> {
    let no_scale = BTreeMap::new();
    let old_values = flat(&before.manifest, &before.images, &no_scale, None);
    let new_values = flat(&after.manifest, &after.images, &no_scale, None);
    compare(&old_values, &new_values)
}

/// The differences as users get them, without the values that the `planned` manifest or any release of `env` hides. Of a
/// file they show only the size, because guesses at a password in it could be compared with its hash.
pub(crate) fn shown(
    state: &State,
    env: Option<&Environment>,
    planned: Option<&Manifest>,
    mut changes: Vec<Difference>,
) -> Vec<Difference> {
    let releases = env.iter().flat_map(|env| &env.releases).filter_map(|id| state.releases.get(id));
    let manifests = releases.map(|release| &*release.manifest).chain(planned);
    let hidden: BTreeSet<String> = manifests.flat_map(Manifest::hidden_paths).collect();

    for change in &mut changes {
        let hide: fn(&str) -> String = if hidden.contains(&change.path) {
            |_| HIDDEN_VALUE.to_owned()
        } else if leaves::is_file_content(&change.path) {
            leaves::without_hash
        } else {
            continue;
        };
        change.before = change.before.as_deref().map(hide);
        change.after = change.after.as_deref().map(hide);

        if change.before == change.after
            && let Some(after) = &mut change.after
        {
            after.push_str(", changed");
        }
    }
    changes
}

/// Warns about the routes that a failed deploy or a rollback has kept closed, and to which this manifest gives other rules.
pub(crate) fn reopening_warnings(state: &State, env: &Environment, manifest: &Manifest) -> Vec<String> {
    // A preview is as closed after an apply as its original demands.
    let id = state.env_names.get(&(env.app, env.name.clone())).filter(|id| !state.is_preview(**id));
    let Some(id) = id else { return Vec::new() };

    let mut warnings = Vec::new();
    for route in state.routes_kept_closed(*id) {
        if !route.is_declared_in(manifest) {
            let name = &route.matches;
            warnings.push(format!(
                "the route {name} loses the login, password or allow_from that it has kept since a failed deploy or a rollback"
            ));
        }
    }
    warnings
}

fn serves_http(route: &Route) -> bool {
    route.mode() == RouteMode::Http && route.process.is_some()
}

/// Warns about what a user would not expect of the logins of the routes `after`, which replace those `before`.
pub fn login_warnings(before: &[Route], after: &[Route]) -> Vec<String> {
    let old_routes: Vec<&Route> = before.iter().filter(|route| serves_http(route)).collect();
    let was_private = !old_routes.is_empty() && old_routes.iter().all(|route| route.login);

    let mut warnings = Vec::new();
    for route in after.iter().filter(|route| serves_http(route)).filter(|route| !before.contains(route)) {
        let name = route_label(route);
        if was_private && !route.login && old_routes.iter().all(|old| old.key() != route.key()) {
            warnings.push(format!("the new route {name} has no login, although all others had one"));
        }
        for answer in &route.while_asleep {
            if route.login && !is_below_any(&answer.path, &route.public_paths) {
                let path = &answer.path;
                warnings.push(format!(
                    "{path} of the route {name} needs a login; for a monitor, add it to public_paths"
                ));
            }
        }
    }
    warnings
}

/// Says what a deploy of this manifest leaves stopped; none if nothing.
fn stop_warning(state: &State, env: &Environment, manifest: &Manifest) -> Option<String> {
    let id = *state.env_names.get(&(env.app, env.name.clone()))?;
    let stopped: Vec<&str> =
        manifest.processes.keys().filter(|name| env.stopped.contains(name)).map(Name::as_str).collect();
    let subject = if env.stopped.is_everything() { state.env_label(id) } else { stopped.join(", ") };
    if subject.is_empty() {
        return None;
    }

    let start = state.start_command(id, &[]);
    Some(format!("{subject} will stay stopped, and will run this release after: {start}"))
}

/// The scale of each process, after the current deploy if there is one.
fn target_scale(state: &State, env: &Environment) -> BTreeMap<Name, u32> {
    let rolling = env.rolling.and_then(|id| state.deploys.get(&id));
    rolling.map_or_else(|| state.scale_of(env), |deploy| deploy.scale.clone())
}

/// Lists the paths whose values differ, in the order of `after`. A removed path is listed where it stood in `before`.
pub fn compare(before: &Flat, after: &Flat) -> Vec<Difference> {
    let old_values: BTreeMap<&String, &String> = before.iter().map(|(path, value)| (path, value)).collect();
    let old_positions: BTreeMap<&String, usize> =
        before.iter().enumerate().map(|(index, (path, _))| (path, index)).collect();
    let new_paths: BTreeSet<&String> = after.iter().map(|(path, _)| path).collect();
    let mut removed = before.iter().filter(|(path, _)| !new_paths.contains(path)).peekable();

    let mut changes = Vec::new();
    for (path, value) in after {
        // The removed paths that stood before this one are listed first.
        if let Some(position) = old_positions.get(path) {
            while let Some((old_path, old_value)) =
                removed.next_if(|(old_path, _)| old_positions[old_path] <= *position)
            {
                changes.push(Difference {
                    path: old_path.clone(),
                    before: Some(old_value.clone()),
                    after: None,
                });
            }
        }

        let old_value = old_values.get(path).copied();
        if old_value != Some(value) {
            changes.push(Difference {
                path: path.clone(),
                before: old_value.cloned(),
                after: Some(value.clone()),
            });
        }
    }

    for (old_path, old_value) in removed {
        changes.push(Difference { path: old_path.clone(), before: Some(old_value.clone()), after: None });
    }
    changes
}

/// The values of a manifest, with the digests of its images and the replicas and memory caps that will run.
fn flat(manifest: &Manifest, images: &Pins, scale: &BTreeMap<Name, u32>, env: Option<&Environment>) -> Flat {
    let mut scaled = manifest.clone();
    for (name, process) in &mut scaled.processes {
        process.replicas = scale.get(name).copied().unwrap_or(process.replicas);
    }
    for (name, process) in scaled.workloads_mut() {
        process.memory = Some(env.map_or(process.cap(), |env| env.cap_of(name, process)));
        process.default_memory = None;
    }

    // The digest of each image follows its reference.
    let mut leaves = leaves::of(&scaled);
    for (name, _) in manifest.images() {
        let path = manifest.image_path(name);
        let index = leaves.iter().position(|(leaf_path, _)| *leaf_path == path).map_or(0, |index| index + 1);
        let digest = images.get(name).pinned.digest.to_string();
        leaves.insert(index, (format!("{}.digest", path.trim_end_matches(".ref")), digest));
    }
    leaves
}

/// What differs between two manifests that would run alike: replicas that were scaled to the new number already, a
/// default that is written down, or the order of a list. Unequal manifests always have a difference.
pub fn declared_changes(before: &Manifest, after: &Manifest) -> Vec<Difference> {
    let changes = compare(&declared_leaves(before), &declared_leaves(after));
    if !changes.is_empty() || before == after {
        return changes;
    }
    vec![Difference {
        path: "manifest".into(),
        before: None,
        after: Some("the same in another order".into()),
    }]
}

/// Every process has `memory` here, because a plan tells by that key whether a process comes or goes.
fn declared_leaves(manifest: &Manifest) -> Flat {
    let mut manifest = manifest.clone();
    for (_, process) in manifest.workloads_mut().filter(|(_, process)| process.memory.is_none()) {
        process.default_memory = Some(process.cap());
        process.memory = process.default_memory;
    }
    leaves::of(&manifest)
}

/// Rules that too few of the present nodes satisfy.
fn placement_warnings(state: &State, env: Option<&Environment>, manifest: &Manifest) -> Vec<String> {
    let counts = state.replicas(env, manifest);
    let mut warnings = Vec::new();
    for (name, process) in &manifest.processes {
        let rules = &process.placement;
        let wanted = counts[name] as usize;
        let hosts =
            state.nodes.values().filter(|node| node.takes_instances() && rules.allows(&node.labels)).count();

        if hosts == 0 && !rules.require.is_empty() {
            warnings.push(format!(
                "{name} requires {}, which no active node has: the deploy waits for one (holdfast nodes label NODE KEY=VALUE)",
                holdfast_types::labels_text(&rules.require)
            ));
        } else if rules.one_per_host && hosts < wanted {
            warnings.push(format!(
                "{name} needs {wanted} hosts (one_per_host) and has {hosts}: the deploy waits for more"
            ));
        }
    }
    warnings
}

fn route_label(route: &Route) -> String {
    match route.key() {
        Some(RouteMatch::Tcp { listen }) => listen.to_string(),
        Some(key) => key.to_string(),
        None => "?".to_owned(),
    }
}

/// Warns about routes with allowed ranges, a password or a login whose port clients can also reach through an open route.
pub fn range_warnings(routes: &[Route]) -> Vec<String> {
    let mut warnings = bypass_warnings(routes, "allow_from", |route| route.allow_from.is_some());
    warnings.extend(bypass_warnings(routes, "basic_auth", |route| route.basic_auth.is_some()));
    warnings.extend(bypass_warnings(routes, "login", |route| route.login));
    warnings
}

/// Warns about the routes whose protection `key` can be bypassed. `has_key` says whether a route has that protection.
fn bypass_warnings(routes: &[Route], key: &str, has_key: fn(&Route) -> bool) -> Vec<String> {
    let mut warnings = Vec::new();
    for closed in routes.iter().filter(|route| has_key(route)) {
        let Some(process) = &closed.process else { continue };
        let bypass = routes.iter().find(|open| {
            let is_unprotected = !open.rules().is_restricted();
            let has_same_port =
                open.leads_to(process) && open.port == closed.port && is_udp(open) == is_udp(closed);
            is_unprotected && has_same_port && reaches_path(routes, open, closed, has_key)
        });

        if let Some(open) = bypass
            && let Some(closed_match) = closed.key()
            && let Some(open_match) = open.key()
        {
            warnings.push(format!(
                "the route {closed_match} has {key}, but all clients reach the same port of {process} through {open_match}"
            ));
        }
    }
    warnings
}

/// Whether a request through the route `open` can arrive at the process with a path that `closed` protects.
fn reaches_path(routes: &[Route], open: &Route, closed: &Route, has_key: fn(&Route) -> bool) -> bool {
    // A route that strips its path passes on any path that follows it.
    if open.http.strip_path {
        return true;
    }
    if closed.http.strip_path {
        return open.path.is_root();
    }

    // The host of the open route may have a protected route of its own for that path.
    let is_protected_there = open.host.is_some()
        && routes.iter().any(|route| route.host == open.host && route.path == closed.path && has_key(route));
    open.path.matches(closed.path.as_str()) && !is_protected_there
}

fn is_udp(route: &Route) -> bool {
    matches!(route.key(), Some(RouteMatch::Udp { .. }))
}

/// Whether the route `new` gets the traffic that `old` got.
fn takes_over(new: &Route, old: &Route) -> bool {
    let has_same_address = new.host == old.host && new.listen == old.listen && is_udp(new) == is_udp(old);
    has_same_address && (new.path == old.path || new.path.matches(old.path.as_str()))
}

/// Warns about logins, passwords and allowed ranges that are lost when the routes `after` replace those `before`. Either a
/// route stays without them, or it is removed and a shorter path of its host leads to the same process.
pub fn lost_protection_warnings(before: &[Route], after: &[Route]) -> Vec<String> {
    let mut warnings = Vec::new();
    for old in before {
        let successor =
            after.iter().filter(|new| takes_over(new, old)).max_by_key(|new| new.path.as_str().len());
        let Some(new) = successor.filter(|new| new.path == old.path || new.process == old.process) else {
            continue;
        };

        let route = route_label(old);
        if old.basic_auth.is_some() && new.basic_auth.is_none() {
            warnings.push(format!("the route {route} loses basic_auth, so clients will need no password"));
        }
        if old.login && !new.login {
            warnings.push(format!("the route {route} loses login, so visitors will not have to log in"));
        }
        if old.allow_from.is_some() && new.allow_from.is_none() {
            warnings.push(format!(
                "the route {route} loses allow_from, so clients will reach it from every address"
            ));
        }
    }
    warnings
}

/// The databases that previews may copy with a new manifest, and not with the old one.
pub(crate) fn opened_to_previews<'a>(
    old: Option<&'a Manifest>,
    new: &'a Manifest,
) -> impl Iterator<Item = &'a Name> {
    let already_open: Vec<&Name> = old.map(open_to_previews).unwrap_or_default();
    open_to_previews(new).into_iter().filter(move |name| !already_open.contains(name))
}

fn open_to_previews(manifest: &Manifest) -> Vec<&Name> {
    manifest.databases().filter(|(_, database)| database.copy_to_previews).map(|(name, _)| name).collect()
}

/// Warns about the databases whose data previews get from now on.
fn copy_warnings(old: Option<&Manifest>, new: &Manifest) -> Vec<String> {
    let mut warnings = Vec::new();
    for name in opened_to_previews(old, new) {
        warnings.push(format!(
            "everyone who can deploy a preview of this app can get all data of {name}, including deleted rows"
        ));
    }
    for (name, database) in new.databases() {
        let is_added = old.is_none_or(|old| !old.processes.contains_key(name));
        if is_added && let Some(from) = &database.copy_from {
            warnings.push(format!(
                "this preview gets all data of {name} in {from}, including deleted rows; nothing is masked"
            ));
        }
    }
    warnings
}

/// Lists the warnings to show before a manifest is applied. `env` is `None` if the environment does not exist yet.
pub(crate) fn warnings(
    state: &State,
    env: Option<&Environment>,
    manifest: &Manifest,
    images: &Pins,
) -> Vec<String> {
    let mut warnings = placement_warnings(state, env, manifest);
    if !state.nodes.values().any(|node| node.takes_instances()) {
        warnings.push("no node accepts instances now: the deploy waits for one".to_owned());
    }
    warnings.extend(env.and_then(|env| stop_warning(state, env, manifest)));

    // The warnings about address ranges, copies and sleep are left out if they already apply to the current release.
    let current = env.and_then(|env| target(state, env));
    let current_manifest = current.map(|release| &*release.manifest);
    if current_manifest.is_none_or(|old| old.routes != manifest.routes) {
        warnings.extend(range_warnings(&manifest.routes));
    }
    warnings.extend(login_warnings(current_manifest.map_or(&[], |old| &old.routes), &manifest.routes));
    warnings.extend(copy_warnings(current_manifest, manifest));
    let old_sleep_warnings = current_manifest.map(Manifest::sleep_warnings).unwrap_or_default();
    warnings.extend(
        manifest.sleep_warnings().into_iter().filter(|warning| !old_sleep_warnings.contains(warning)),
    );

    // The remaining warnings are about what the manifest takes away or replaces.
    let (Some(env), Some(current)) = (env, current) else { return warnings };
    warnings.extend(lost_protection_warnings(&current.manifest.routes, &manifest.routes));
    warnings.extend(reopening_warnings(state, env, manifest));
    warnings.extend(filled_volumes::warnings(&current.manifest, manifest));
    for reference in moved_tags(current, manifest, images) {
        warnings.push(format!(
            "{reference} resolves to a different image than it did for release {}",
            current.number
        ));
    }
    for name in current.manifest.processes.keys().filter(|name| !manifest.processes.contains_key(*name)) {
        warnings.push(format!("process {name} is removed, and its instances stop"));
    }
    warnings.extend(scale_warnings(state, env, &current.manifest, manifest));

    let new_routes: BTreeSet<String> = manifest.routes.iter().map(route_label).collect();
    for route in current.manifest.routes.iter().map(route_label) {
        if !new_routes.contains(&route) {
            warnings.push(format!("the route {route} is removed"));
        }
    }
    warnings
}

/// The image references that a manifest keeps from a release, but that have another digest now.
fn moved_tags<'a>(release: &'a Release, manifest: &Manifest, images: &Pins) -> BTreeSet<&'a String> {
    let mut references = BTreeSet::new();
    for (name, _) in manifest.workloads() {
        let old = release.image_of(name);
        let new = images.of(name);
        if old.reference == new.reference && old.digest != new.digest {
            references.insert(&old.reference);
        }
    }
    references
}

/// Warns about processes that were scaled by hand, both if a new manifest keeps that count and if it replaces it.
fn scale_warnings(state: &State, env: &Environment, old: &Manifest, new: &Manifest) -> Vec<String> {
    let old_counts = state.scale_of(env);
    let new_counts = state.replicas(Some(env), new);

    let mut warnings = Vec::new();
    for (name, process) in &new.processes {
        let Some(&old_count) = old_counts.get(name) else { continue };
        let new_count = new_counts[name];
        let was_scaled = old.processes.get(name).is_none_or(|declared| declared.replicas != old_count);

        if new_count != process.replicas {
            warnings.push(format!(
                "{name} keeps the {} that you scaled it to, although the file says {}",
                holdfast_types::wait::counted(new_count, "instance"),
                process.replicas
            ));
        } else if was_scaled && old_count != new_count {
            warnings.push(format!("{name} was scaled to {old_count}; this sets it to {new_count}"));
        }
    }
    warnings
}
