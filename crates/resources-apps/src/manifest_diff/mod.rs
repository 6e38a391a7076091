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
    manifest::{Manifest, Process, Route},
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
    let now = env.and_then(|env| Some((target(state, env)?, target_scale(state, env))));
    let before = now.map(|(release, scale)| flat(&release.manifest, &release.images, &scale, env));
    let scale = state.replicas(env, manifest);
    let after = flat(manifest, images, &scale, env);
    let mut changes = compare(&before.unwrap_or_default(), &after);
    // Applying the previous manifest after a failed deploy starts a new deploy, since instances of the failed one may still
    // exist. What that undoes is the difference.
    let failed = env.filter(|env| env.rolling.is_none() && env.is_unsettled());
    if let Some(failed) = failed.and_then(|env| state.release_of(env.latest)).filter(|_| changes.is_empty()) {
        changes = compare(&flat(&failed.manifest, &failed.images, &scale, env), &after);
        changes.push(Difference {
            path: "deploy".into(),
            before: Some("the last one failed".into()),
            after: Some("deployed again".into()),
        });
    }
    changes
}

/// The differences between two releases as they are declared, whatever they were scaled to.
pub(crate) fn between(before: &Release, after: &Release) -> Vec<Difference> {
    let values = |release: &Release| flat(&release.manifest, &release.images, &BTreeMap::new(), None);
    compare(&values(before), &values(after))
}

/// The differences as users get them. Of a file they show only the size, because guesses at a password in it could be compared
/// with its hash.
pub(crate) fn without_file_hashes(mut changes: Vec<Difference>) -> Vec<Difference> {
    for change in changes.iter_mut().filter(|change| leaves::is_file_content(&change.path)) {
        change.before = change.before.as_deref().map(leaves::without_hash);
        change.after = change.after.as_deref().map(leaves::without_hash);

        if change.before == change.after
            && let Some(after) = &mut change.after
        {
            after.push_str(", changed");
        }
    }
    changes
}

/// Says what a deploy of this manifest leaves stopped; none if nothing.
fn stop_warning(state: &State, env: &Environment, manifest: &Manifest) -> Option<String> {
    let id = *state.env_names.get(&(env.app, env.name.clone()))?;
    let stopped = manifest.processes.keys().filter(|name| env.stopped.contains(name));
    let stopped: Vec<&str> = stopped.map(Name::as_str).collect();
    let subject = if env.stopped.is_everything() { state.env_label(id) } else { stopped.join(", ") };
    let start = state.start_command(id, &[]);
    (!subject.is_empty())
        .then(|| format!("{subject} will stay stopped, and will run this release after: {start}"))
}

/// The scale of each process, after the current deploy if there is one.
fn target_scale(state: &State, env: &Environment) -> BTreeMap<Name, u32> {
    let rolling = env.rolling.and_then(|id| state.deploys.get(&id));
    rolling.map_or_else(|| state.scale_of(env), |deploy| deploy.scale.clone())
}

/// Removed paths are listed after the last remaining path before them.
pub fn compare(before: &Flat, after: &Flat) -> Vec<Difference> {
    let old: BTreeMap<&String, &String> = before.iter().map(|(path, value)| (path, value)).collect();
    let new: BTreeSet<&String> = after.iter().map(|(path, _)| path).collect();
    let mut changes = Vec::new();
    let mut gone = before.iter().filter(|(path, _)| !new.contains(path)).peekable();
    let positions: BTreeMap<&String, usize> =
        before.iter().enumerate().map(|(index, (path, _))| (path, index)).collect();
    for (path, value) in after {
        while let (Some((lost, was)), Some(here)) = (gone.peek(), positions.get(path)) {
            if positions[lost] > *here {
                break;
            }
            changes.push(Difference { path: lost.clone(), before: Some(was.clone()), after: None });
            gone.next();
        }
        let was = old.get(path).copied();
        if was != Some(value) {
            changes.push(Difference { path: path.clone(), before: was.cloned(), after: Some(value.clone()) });
        }
    }
    changes.extend(gone.map(|(path, was)| Difference {
        path: path.clone(),
        before: Some(was.clone()),
        after: None,
    }));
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
    let mut leaves = leaves::of(&scaled);
    for (name, _) in manifest.images() {
        let path = manifest.image_path(name);
        let index = leaves.iter().position(|(known, _)| *known == path).map_or(0, |index| index + 1);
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
    for (_, process) in manifest.workloads_mut().filter(|(_, it)| it.memory.is_none()) {
        process.default_memory = Some(process.cap());
        process.memory = process.default_memory;
    }
    leaves::of(&manifest)
}

/// Rules that too few of the present nodes satisfy.
fn placement_warnings(state: &State, env: Option<&Environment>, manifest: &Manifest) -> Vec<String> {
    let counts = state.replicas(env, manifest);
    let warning = |(name, process): (&Name, &Process)| {
        let rules = &process.placement;
        let wanted = counts[name] as usize;
        let nodes = state.nodes.values().filter(|node| node.takes_instances() && rules.allows(&node.labels));
        match nodes.count() {
            0 if !rules.require.is_empty() => Some(format!(
                "{name} requires {}, which no active node has: the deploy waits for one (holdfast nodes label NODE KEY=VALUE)",
                holdfast_types::labels_text(&rules.require)
            )),
            hosts if rules.one_per_host && hosts < wanted => Some(format!(
                "{name} needs {wanted} hosts (one_per_host) and has {hosts}: the deploy waits for more"
            )),
            _ => None,
        }
    };
    manifest.processes.iter().filter_map(warning).collect()
}

fn entry(route: &Route) -> String {
    match route.key() {
        Some(RouteMatch::Tcp { listen }) => listen.to_string(),
        Some(key) => key.to_string(),
        None => "?".to_owned(),
    }
}

/// Routes with allowed ranges or a password that an open route to the same port leads around.
pub fn range_warnings(routes: &[Route]) -> Vec<String> {
    let mut warnings = bypass_warnings(routes, "allow_from", |route| route.allow_from.is_some());
    warnings.extend(bypass_warnings(routes, "basic_auth", |route| route.basic_auth.is_some()));
    warnings
}

/// The same for one key of a route, which `has_key` looks for.
fn bypass_warnings(routes: &[Route], key: &str, has_key: fn(&Route) -> bool) -> Vec<String> {
    let is_udp = |route: &Route| matches!(route.key(), Some(RouteMatch::Udp { .. }));
    let warning = |closed: &Route| {
        let process = closed.process.as_ref().filter(|_| has_key(closed))?;
        let has_route_at = |open: &Route| {
            open.host.is_some()
                && routes.iter().any(|it| it.host == open.host && it.path == closed.path && has_key(it))
        };
        let reaches_path = |open: &Route| {
            if closed.http.strip_path {
                open.path.is_root()
            } else {
                open.path.matches(closed.path.as_str()) && !has_route_at(open)
            }
        };
        let open = routes.iter().find(|&open| {
            open.allow_from.is_none()
                && open.basic_auth.is_none()
                && open.leads_to(process)
                && (&open.port, is_udp(open)) == (&closed.port, is_udp(closed))
                && (open.http.strip_path || reaches_path(open))
        })?;
        Some(format!(
            "the route {} has {key}, but all clients reach the same port of {process} through {}",
            closed.key()?,
            open.key()?
        ))
    };
    routes.iter().filter_map(warning).collect()
}

/// The passwords and allowed ranges that are lost when the routes `after` replace those `before`: a route stays without
/// them, or it is removed and a shorter path of its host leads to the same process.
pub fn lost_protection_warnings(before: &[Route], after: &[Route]) -> Vec<String> {
    let is_udp = |route: &Route| matches!(route.key(), Some(RouteMatch::Udp { .. }));
    let mut warnings = Vec::new();
    for old in before {
        let takes_over = |new: &&Route| {
            (&new.host, new.listen, is_udp(new)) == (&old.host, old.listen, is_udp(old))
                && (new.path == old.path || new.path.matches(old.path.as_str()))
        };
        let successor = after.iter().filter(takes_over).max_by_key(|new| new.path.as_str().len());
        let Some(new) = successor.filter(|new| new.path == old.path || new.process == old.process) else {
            continue;
        };
        let route = entry(old);
        if old.basic_auth.is_some() && new.basic_auth.is_none() {
            warnings.push(format!("the route {route} loses basic_auth, so clients will need no password"));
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
    let open = |manifest: &'a Manifest| {
        manifest.databases().filter(|(_, it)| it.copy_to_previews).map(|(name, _)| name)
    };
    open(new).filter(move |name| !old.into_iter().flat_map(open).any(|other| other == *name))
}

/// Who gets the data of a database from now on.
fn copy_warnings(old: Option<&Manifest>, new: &Manifest) -> Vec<String> {
    let opened = opened_to_previews(old, new).map(|name| {
        format!(
            "everyone who can deploy a preview of this app can get all data of {name}, including deleted rows"
        )
    });
    let added = new.databases().filter(|(name, _)| old.is_none_or(|old| !old.processes.contains_key(*name)));
    let copied = added.filter_map(|(name, database)| {
        let from = database.copy_from.as_ref()?;
        Some(format!(
            "this preview gets all data of {name} in {from}, including deleted rows; nothing is masked"
        ))
    });
    opened.chain(copied).collect()
}

/// Warnings for the user before applying.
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
    let now = env.and_then(|env| target(state, env));
    if now.is_none_or(|now| now.manifest.routes != manifest.routes) {
        warnings.extend(range_warnings(&manifest.routes));
    }
    warnings.extend(copy_warnings(now.map(|now| &*now.manifest), manifest));
    let known = now.map(|now| now.manifest.sleep_warnings()).unwrap_or_default();
    warnings.extend(manifest.sleep_warnings().into_iter().filter(|warning| !known.contains(warning)));
    let (Some(env), Some(now)) = (env, now) else { return warnings };
    warnings.extend(lost_protection_warnings(&now.manifest.routes, &manifest.routes));
    warnings.extend(filled_volumes::warnings(&now.manifest, manifest));
    let pairs = manifest.workloads().map(|(name, _)| (now.image_of(name), images.of(name)));
    let moved = pairs.filter(|(old, new)| old.reference == new.reference && old.digest != new.digest);
    for reference in moved.map(|(old, _)| &old.reference).collect::<BTreeSet<_>>() {
        warnings.push(format!(
            "{reference} resolves to a different image than it did for release {}",
            now.number
        ));
    }
    for name in now.manifest.processes.keys().filter(|name| !manifest.processes.contains_key(*name)) {
        warnings.push(format!("process {name} is removed, and its instances stop"));
    }
    let before = state.scale_of(env);
    let after = state.replicas(Some(env), manifest);
    for (name, process) in &manifest.processes {
        let declared = now.manifest.processes.get(name).map(|process| process.replicas);
        match (before.get(name), after[name]) {
            (Some(_), kept) if kept != process.replicas => warnings.push(format!(
                "{name} keeps the {} that you scaled it to, although the file says {}",
                holdfast_types::wait::counted(kept, "instance"),
                process.replicas
            )),
            (Some(scaled), new) if Some(*scaled) != declared && *scaled != new => {
                warnings.push(format!("{name} was scaled to {scaled}; this sets it to {new}"));
            }
            _ => {}
        }
    }
    let kept: BTreeSet<String> = manifest.routes.iter().map(entry).collect();
    for route in now.manifest.routes.iter().filter(|route| !kept.contains(&entry(route))) {
        warnings.push(format!("the route {} is removed", entry(route)));
    }
    warnings
}
