//! What a manifest would change in an environment: a flat list in the order of the manifest.

use holdfast_api::Difference;
use holdfast_domain::{
    State,
    state::{Environment, Release},
};
use holdfast_types::{
    Name,
    image::Pins,
    manifest::{Health, HealthKind, HttpOptions, Manifest, Placement, Process, Route, RouteMode, Volume},
    plan::RouteMatch,
};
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
    let before = now.map(|(release, scale)| flat(&release.manifest, &release.images, &scale));
    let after = flat(manifest, images, &state.replicas(env, manifest));
    let mut changes = compare(&before.unwrap_or_default(), &after);
    // Applying the previous manifest after a failed deploy starts a new deploy, since instances of the failed one may still
    // exist.
    let failed = |env: &Environment| env.rolling.is_none() && env.is_unsettled();
    if changes.is_empty() && env.is_some_and(failed) {
        changes.push(Difference {
            path: "deploy".into(),
            before: Some("the last one failed".into()),
            after: Some("deployed again".into()),
        });
    }
    changes
}

/// The scale of each process, after the current deploy if there is one.
fn target_scale(state: &State, env: &Environment) -> BTreeMap<Name, u32> {
    let rolling = env.rolling.and_then(|id| state.deploys.get(&id));
    rolling.map_or_else(|| state.wanted(env), |deploy| deploy.scale.clone())
}

/// Paths with their values, in order.
type Flat = Vec<(String, String)>;

/// Removed paths are listed after the last remaining path before them.
fn compare(before: &Flat, after: &Flat) -> Vec<Difference> {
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

fn flat(manifest: &Manifest, images: &Pins, scale: &BTreeMap<Name, u32>) -> Flat {
    // Every field is named, so that a new one cannot be forgotten.
    let Manifest {
        schema: _,
        app: _,
        image: _,
        processes,
        tasks: _,
        routes,
        volumes,
        secrets,
        config,
        deploy,
        network,
    } = manifest;
    let mut leaves = Flat::new();
    let mut put = |path: String, value: String| leaves.push((path, value));
    for (name, reference) in manifest.images() {
        let path = manifest.image_path(name);
        put(path.clone(), reference.to_owned());
        put(format!("{}.digest", path.trim_end_matches(".ref")), images.get(name).pinned.digest.to_string());
    }
    for (name, process) in processes {
        let replicas = scale.get(name).copied().unwrap_or(process.replicas);
        flat_process(&format!("processes.{name}"), process, replicas, &mut put);
    }
    for route in routes {
        flat_route(route, &mut put);
    }
    for volume in volumes {
        flat_volume(volume, &mut put);
    }
    for name in &secrets.required {
        put(format!("secrets.{name}"), "required".into());
    }
    for namespace in &config.namespaces {
        put(format!("config.{namespace}"), "in /run/config".into());
    }
    put("deploy.deadline".into(), deploy.deadline.to_string());
    put("deploy.attempts".into(), deploy.attempts.to_string());
    put("deploy.stable".into(), deploy.stable.to_string());
    put("deploy.strategy".into(), variant_name(&deploy.strategy));
    if !network.ipv4 {
        put("network.ipv4".into(), "false".into());
    }
    for env in &network.allow_from {
        put(format!("network.allow_from.{env}"), "may connect".into());
    }
    leaves
}

fn flat_process(at: &str, process: &Process, replicas: u32, put: &mut impl FnMut(String, String)) {
    let Process { command, args, memory, cpu, replicas: _, ports, health, env, stop_grace, .. } = process;
    let Process { stop_signal, init, shm, open_files, pids_limit, .. } = process;
    if !command.is_empty() {
        put(format!("{at}.command"), command.join(" "));
    }
    if !args.is_empty() {
        put(format!("{at}.args"), args.join(" "));
    }
    put(format!("{at}.memory"), memory.to_string());
    put(format!("{at}.cpu"), cpu.to_string());
    put(format!("{at}.replicas"), replicas.to_string());
    for port in ports {
        put(format!("{at}.ports.{}", port.name), port.port.to_string());
        if let Some(protocol) = port.protocol {
            put(format!("{at}.ports.{}.protocol", port.name), variant_name(&protocol));
        }
    }
    if let Some(health) = health {
        flat_health(&format!("{at}.health"), health, put);
    }
    for (key, value) in env {
        put(format!("{at}.env.{key}"), value.clone());
    }
    put(format!("{at}.stop_grace"), stop_grace.to_string());
    if let Some(signal) = stop_signal {
        put(format!("{at}.stop_signal"), signal.to_string());
    }
    put(format!("{at}.init"), init.to_string());
    if let Some(size) = shm {
        put(format!("{at}.shm"), size.to_string());
    }
    if let Some(count) = open_files {
        put(format!("{at}.open_files"), count.to_string());
    }
    put(format!("{at}.pids_limit"), pids_limit.to_string());
    flat_placement(&format!("{at}.placement"), &process.placement, put);
    if process.unique {
        put(format!("{at}.unique"), true.to_string());
    }
}

fn flat_placement(at: &str, placement: &Placement, put: &mut impl FnMut(String, String)) {
    let Placement { require, prefer, one_per_host, spare_host } = placement;
    for (key, labels) in [("require", require), ("prefer", prefer)] {
        labels.iter().for_each(|(name, value)| put(format!("{at}.{key}.{name}"), value.to_string()));
    }
    for (key, is_set) in [("one_per_host", one_per_host), ("spare_host", spare_host)] {
        if *is_set {
            put(format!("{at}.{key}"), is_set.to_string());
        }
    }
}

/// Rules that too few of the present nodes satisfy.
fn placement_warnings(state: &State, env: Option<&Environment>, manifest: &Manifest) -> Vec<String> {
    let counts = state.replicas(env, manifest);
    let warning = |(name, process): (&Name, &Process)| {
        let (rules, wanted) = (&process.placement, counts[name] as usize);
        let nodes = state.nodes.values().filter(|node| node.takes_instances() && rules.allows(&node.labels));
        match nodes.count() {
            0 if !rules.require.is_empty() => Some(format!(
                "{name} requires {}, which no active node has: the deploy waits for one (holdfast nodes label)",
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

fn flat_health(at: &str, health: &Health, put: &mut impl FnMut(String, String)) {
    let Health {
        kind,
        port,
        path,
        host,
        headers,
        scheme,
        status,
        command,
        interval,
        timeout,
        grace,
        retries,
    } = health;
    put(format!("{at}.type"), variant_name(kind));
    let texts =
        [("port", port.as_ref().map(Name::to_string)), ("path", path.clone()), ("host", host.clone())];
    for (key, text) in texts {
        if let Some(text) = text {
            put(format!("{at}.{key}"), text);
        }
    }
    for (name, value) in headers {
        put(format!("{at}.headers.{name}"), value.clone());
    }
    if *kind == HealthKind::Http {
        put(format!("{at}.scheme"), variant_name(scheme));
        put(format!("{at}.status"), status.to_string());
    }
    if !command.is_empty() {
        put(format!("{at}.command"), command.join(" "));
    }
    put(format!("{at}.interval"), interval.to_string());
    put(format!("{at}.timeout"), timeout.to_string());
    put(format!("{at}.grace"), grace.to_string());
    if let Some(retries) = retries {
        put(format!("{at}.retries"), retries.to_string());
    }
}

/// The name of a value in a manifest.
fn variant_name(value: &impl serde::Serialize) -> String {
    let value = serde_json::to_value(value).unwrap_or_default();
    value.as_str().unwrap_or_default().to_owned()
}

/// A route is identified by its host or port, not by its position.
fn flat_route(route: &Route, put: &mut impl FnMut(String, String)) {
    let at = format!("routes.{}", entry(route));
    put(format!("{at}.process"), route.process.to_string());
    put(format!("{at}.port"), route.port.as_ref().map(Name::to_string).unwrap_or_default());
    if route.mode != Some(RouteMode::Http) {
        return put(format!("{at}.proxy_protocol"), variant_name(&route.proxy_protocol));
    }
    put(format!("{at}.mode"), variant_name(&route.mode));
    let options = |http| serde_json::to_value(http).unwrap_or_default();
    let (declared, default) = (options(route.http), options(HttpOptions::default()));
    for (key, value) in
        declared.as_object().into_iter().flatten().filter(|(key, value)| default[key] != **value)
    {
        put(format!("{at}.http.{key}"), value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    }
}

fn flat_volume(volume: &Volume, put: &mut impl FnMut(String, String)) {
    let Volume { name, process, path, size, backup, owner, snapshot } = volume;
    let backup = backup.as_ref();
    let command = |words: &[String]| (!words.is_empty()).then(|| words.join(" "));
    let fields = [
        ("process", Some(process.to_string())),
        ("path", Some(path.clone())),
        ("size", Some(size.to_string())),
        ("owner", owner.clone()),
        ("snapshot.before", command(&snapshot.before)),
        ("snapshot.after", command(&snapshot.after)),
        ("backup.every", backup.map(|backup| backup.every.to_string())),
        ("backup.keep", backup.map(|backup| backup.keep.to_string())),
        ("backup.verify_every", backup.and_then(|backup| Some(backup.verify_every?.to_string()))),
        ("backup.verify", backup.and_then(|backup| command(&backup.verify))),
        ("backup.rate", backup.and_then(|backup| Some(backup.rate?.to_string()))),
    ];
    for (key, value) in fields {
        value.into_iter().for_each(|value| put(format!("volumes.{name}.{key}"), value));
    }
}

fn entry(route: &Route) -> String {
    match route.key() {
        Some(RouteMatch::Tcp { listen }) => listen.to_string(),
        Some(key) => key.to_string(),
        None => "?".to_owned(),
    }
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
    let Some(env) = env else { return warnings };
    let Some(now) = target(state, env) else { return warnings };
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
    let (before, after) = (state.wanted(env), state.replicas(Some(env), manifest));
    for (name, process) in &manifest.processes {
        let declared = now.manifest.processes.get(name).map(|process| process.replicas);
        match (before.get(name), after[name]) {
            (Some(_), kept) if kept != process.replicas => warnings.push(format!(
                "{name} stays scaled to {kept}: the manifest declares {}, as before",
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

#[cfg(test)]
mod tests {
    use super::*;

    fn leaves(text: &str) -> Flat {
        text.split_whitespace()
            .filter_map(|leaf| leaf.split_once('='))
            .map(|(k, v)| (k.into(), v.into()))
            .collect()
    }

    fn shown(before: &str, after: &str) -> Vec<String> {
        let show = |d: Difference| {
            format!("{}:{}>{}", d.path, d.before.unwrap_or_default(), d.after.unwrap_or_default())
        };
        compare(&leaves(before), &leaves(after)).into_iter().map(show).collect()
    }

    #[test]
    fn diff_omits_unchanged_and_keeps_manifest_order() {
        assert!(shown("a=1 b=2", "a=1 b=2").is_empty());
        assert_eq!(shown("", "b=1 a=2"), ["b:>1", "a:>2"]);
        assert_eq!(shown("a=1 x=9 b=2 y=8", "a=1 b=3 c=4"), ["x:9>", "b:2>3", "c:>4", "y:8>"]);
    }
}
