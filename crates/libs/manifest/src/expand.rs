//! What only the file has: `[environments]`, `like` and short forms, applied in that order.
//!
//! They are replaced in the tree, where every value keeps its position, so errors point at what the user wrote. A value
//! of an unexpected type is left as it is, for serde to refuse.

use crate::{
    build::{Build, Builds},
    error::Report,
    spans::Value,
    tree::{
        as_written, elements, entries, get, insert, insert_text, number_at, retain, table, take, text_at,
        wrap,
    },
};
use holdfast_types::{Name, limits, manifest::schema};
use serde::{Deserialize as _, de::IntoDeserializer as _};
use std::{collections::BTreeMap, io, path::PathBuf};
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

/// Reads the file that a `source` names, or says why it cannot.
pub type ReadFile<'a> = &'a dyn Fn(&str) -> Result<String, SourceError>;

/// The `source` of a file cannot be replaced by its content.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The value is not a string.
    #[error("expected a path in quotes, relative to the manifest")]
    NotAPath,
    /// The file has a `content` too.
    #[error("a file has `source` or `content`; remove one of them")]
    HasContent,
    /// Nothing is at the path.
    #[error("no such file in {}", folder.display())]
    NotFound {
        /// The folder in which the path begins.
        folder: PathBuf,
    },
    /// The system refuses, or the path is no regular file, or the file is too large.
    #[error("cannot be read: {0}")]
    Unreadable(io::Error),
    /// The file is not text.
    #[error("is not UTF-8; put binary files into the image")]
    NotUtf8,
    /// The file does not fit beside the earlier ones.
    #[error("the files of a manifest are at most {} KiB together", limits::MANIFEST_BYTES >> 10)]
    TooLarge,
    /// The manifest is pasted text, which has no files.
    #[error("pasted text reads no files; write `content`, or {advice}")]
    Pasted {
        /// What the user can do instead.
        advice: &'static str,
    },
}

/// The keys of a process that `like` does not take.
pub const NOT_INHERITED: [&str; 8] =
    ["command", "args", "ports", "replicas", "health", "unique", "hostname", "aliases"];
/// The keys that an environment cannot change.
pub const NOT_PER_ENVIRONMENT: [&str; 3] = ["schema", "app", "environments"];
/// The size of a `tmpfs` that names none.
pub const TMPFS_SIZE: &str = "64Mi";
/// The `sleep_after` of a preview that names none.
const PREVIEW_SLEEP_AFTER: &str = "15m";
/// What a `backup` keeps that has none of these keys: `BackupPolicy::DEFAULT_COUNTS`, as a file would have them.
const DEFAULT_RETENTION: [(&str, &str); 5] =
    [("keep", "12"), ("keep_hourly", "24"), ("keep_daily", "7"), ("keep_weekly", "4"), ("keep_monthly", "6")];
/// Environments in a file.
const ENVIRONMENTS_MAX: usize = 32;
/// Processes and tasks for which `like` copies anything: more than a valid manifest has.
const WORKLOADS_MAX: usize = 160;
/// The tables whose entries run something.
const WORKLOADS: [&str; 2] = ["processes", "tasks"];
/// The key of a task that names the process whose volumes it gets.
const VOLUMES_FROM: &str = "volumes_from";

/// Removes `[environments]`, and returns what each one changes.
pub(super) fn take_environments<'a>(
    root: &mut Value<'a>,
    report: &mut Report<'_>,
) -> BTreeMap<String, Value<'a>> {
    let mut overlays = BTreeMap::new();
    let Some(all) = take(root, "environments") else { return overlays };
    let Some(table) = all.get_ref().as_table().filter(|table| table.len() <= ENVIRONMENTS_MAX) else {
        report.add_problem(
            &all.span(),
            format!("expected up to {ENVIRONMENTS_MAX} tables, as in [environments.staging]"),
        );
        return overlays;
    };

    for (name, mut overlay) in table.clone() {
        if let Err(error) = name.get_ref().parse::<Name>() {
            report.add_problem(&name.span(), error.to_string());
        }
        for fixed in NOT_PER_ENVIRONMENT.iter().filter_map(|key| take(&mut overlay, key)) {
            report.add_problem(&fixed.span(), "cannot differ between environments; remove it".to_owned());
        }
        if overlay.get_ref().is_table() {
            overlays.insert(name.get_ref().to_string(), overlay);
        } else {
            report.add_problem(&overlay.span(), "expected a table with the keys that differ".to_owned());
        }
    }
    overlays
}

/// Expands a parsed manifest into the full form that serde can deserialize. Returns the expanded tree, and the image
/// builds that the manifest declares.
///
/// This merges the environment's `overlay`, copies the keys that `like` inherits, and replaces all short forms.
pub(super) fn expand<'a>(
    mut root: Value<'a>,
    overlay: Option<Value<'a>>,
    read: ReadFile<'_>,
    report: &mut Report<'_>,
) -> (Value<'a>, Builds) {
    if let Some(overlay) = overlay {
        merge(&mut root, overlay);
    }
    remove_if_false(&mut root, "sleep_after");
    expand_login(&mut root, report);

    // A task gets the volumes of the process that it is `like`. Look those processes up before `inherit`, which removes
    // the `like` keys.
    let sources = volume_sources(&root);
    inherit(&mut root, report);
    for (task, source) in sources {
        pass_volumes(&mut root, &task, &source, report);
    }
    // `volumes_from = false` only prevents the step above, and is not part of the full form.
    for task in entries(get(&mut root, "tasks")) {
        remove_if_false(task, VOLUMES_FROM);
    }

    crate::databases::expand(&mut root, report);
    for volume in elements(get(&mut root, "volumes")) {
        crate::volume_sizes::expand(volume, crate::VOLUME_SIZE);
        expand_retention(volume);
    }

    let mut builds = Builds::default();
    if let Some(image) = get(&mut root, "image") {
        expand_image(image, &mut builds, report);
        // `image = "name"` is short for `image = { ref = "name" }`.
        if image.get_ref().is_str() {
            wrap(image, "ref");
        }
    }

    // The contents of files are read into the manifest, so all files together must fit into its size limit.
    let mut file_bytes_left = limits::MANIFEST_BYTES;
    for kind in WORKLOADS {
        for workload in entries(get(&mut root, kind)) {
            if let Some(image) = get(workload, "image") {
                expand_image(image, &mut builds, report);
            }
            expand_ports(workload);
            expand_health(workload);
            expand_texts(workload, report.text);
            expand_tmpfs(workload, report);
            for file in elements(get(workload, "files")) {
                read_source(file, read, &mut file_bytes_left, report);
            }
        }
    }
    (root, builds)
}

/// Passes `login` from the top of the manifest to each HTTP route that leads to a process and has no `login` of its own.
fn expand_login(root: &mut Value<'_>, report: &mut Report<'_>) {
    let Some(login) = take(root, "login") else { return };
    if !login.get_ref().is_bool() {
        report.add_problem(&login.span(), "expected true or false".to_owned());
        return;
    }

    for route in elements(get(root, "routes")) {
        let has_own_rule = ["login", "redirect_to"].iter().any(|key| route.get_ref().get(*key).is_some());
        if is_http(route) && !has_own_rule {
            insert(route, "login", login.clone());
        }
    }
}

/// Removes a key whose value is `false`, which means the same as no value.
fn remove_if_false(table: &mut Value<'_>, name: &str) {
    retain(table, |key, value| key.get_ref() != name || value.get_ref().as_bool() != Some(false));
}

/// Replaces a table with `build` by the reference that stands for the build.
fn expand_image(image: &mut Value<'_>, builds: &mut Builds, report: &mut Report<'_>) {
    let Some(mut build) = take(image, "build") else { return };
    if let Some((key, _)) = table(image).and_then(|others| others.iter().next()) {
        report.add_problem(
            &key.span(),
            "an image that is built has no other key; remove this or `build`".to_owned(),
        );
    }

    if build.get_ref().is_str() {
        wrap(&mut build, "context");
    }
    for value in entries(get(&mut build, "args")) {
        as_written(value, report.text);
    }

    // After an error, a default build or the reference "invalid" stands in, so that the other checks can still run.
    let span = build.span();
    let build = Build::deserialize(build.into_deserializer()).unwrap_or_else(|error| {
        report.add_serde_error(&error.span().unwrap_or(span.clone()), error.message());
        Build::default()
    });
    let reference = builds.add(build).unwrap_or_else(|problem| {
        report.add_problem(&span, problem.to_string());
        "invalid".to_owned()
    });
    *image.get_mut() = DeValue::String(reference.into());
}

/// The tree of a preview: without what is meant for production, then with `[environments.preview]` and its own overlay.
pub(super) fn preview<'a>(
    mut root: Value<'a>,
    overlays: &mut BTreeMap<String, Value<'a>>,
    env: &str,
) -> Value<'a> {
    remove_production_keys(&mut root);
    if get(&mut root, "sleep_after").is_none() {
        insert_text(&mut root, "sleep_after", PREVIEW_SLEEP_AFTER);
    }

    for name in ["preview", env] {
        if let Some(overlay) = overlays.remove(name) {
            merge(&mut root, overlay);
        }
    }

    // A time zone stays only if an overlay has given the task a schedule again.
    for task in entries(get(&mut root, "tasks")) {
        if task.get_ref().get("schedule").is_none() {
            take(task, "timezone");
        }
    }
    root
}

/// Removes the keys that a preview environment must not inherit from the production manifest. These are host names,
/// public ports, backups, schedules, and access to or from other apps.
fn remove_production_keys(root: &mut Value<'_>) {
    // A preview gets generated host names, which work only for HTTP routes that lead to a process. Drop all other
    // routes.
    if let Some(DeValue::Array(routes)) = get(root, "routes").map(Value::get_mut) {
        let usable =
            routes.iter().filter(|route| is_http(route) && route.get_ref().get("redirect_to").is_none());
        *routes = usable.cloned().collect();
    }
    for route in elements(get(root, "routes")) {
        take(route, "host");
    }

    for volume in elements(get(root, "volumes")) {
        take(volume, "backup");
    }
    for database in entries(get(root, "databases")) {
        take(database, "backup");
    }
    for task in entries(get(root, "tasks")) {
        take(task, "schedule");
    }
    if let Some(config) = get(root, "config") {
        take(config, "namespaces");
    }
    if let Some(network) = get(root, "network") {
        take(network, "allow_from");
    }

    // A preview that sleeps when idle runs on one host, so remove the placement rules that need several hosts.
    for kind in WORKLOADS {
        for placement in entries(get(root, kind)).filter_map(|workload| get(workload, "placement")) {
            take(placement, "one_per_host");
            take(placement, "spare_host");
        }
    }
}

/// Whether the mode of a route is `http`, as written or by default.
fn is_http(route: &Value<'_>) -> bool {
    if let Some(mode) = text_at(route, "mode") {
        return mode == "http";
    }
    let has_no_header = matches!(text_at(route, "proxy_protocol"), None | Some("off"));
    has_no_header && route.get_ref().get("listen").is_none()
}

/// Tables are merged key by key; anything else is replaced.
fn merge<'a>(base: &mut Value<'a>, over: Value<'a>) {
    let (DeValue::Table(table), DeValue::Table(changes)) = (base.get_mut(), over.get_ref()) else {
        *base = over;
        return;
    };
    for (key, value) in changes.clone() {
        match table.get_mut(&key) {
            Some(existing) => merge(existing, value),
            None => drop(table.insert(key, value)),
        }
    }
}

/// The process whose volumes a task is to see.
struct VolumeSource {
    name: String,
    /// Whether a `volumes_from` names it, and not only a `like`.
    is_explicit: bool,
}

/// The source of each task that has one, by the name of the task.
fn volume_sources(root: &Value<'_>) -> BTreeMap<String, VolumeSource> {
    let mut sources = BTreeMap::new();
    let tasks = root.get_ref().get("tasks").and_then(|tasks| tasks.get_ref().as_table());
    if let Some(tasks) = tasks
        && tasks.len() <= WORKLOADS_MAX
    {
        for (name, task) in tasks {
            if let Some(source) = volume_source(root, task) {
                sources.insert(name.get_ref().to_string(), source);
            }
        }
    }
    sources
}

/// Follows the `like` of a task through other tasks, up to a `volumes_from` or the first process.
fn volume_source(root: &Value<'_>, task: &Value<'_>) -> Option<VolumeSource> {
    let tasks = root.get_ref().get("tasks")?;
    let mut like = match task.get_ref().get(VOLUMES_FROM) {
        Some(named) => return explicit_source(named),
        None => text_at(task, "like")?,
    };
    // A cycle ends here, and is reported with the other errors of `like`.
    for _ in 0..WORKLOADS_MAX {
        let Some(other) = tasks.get_ref().get(like) else {
            return Some(VolumeSource { name: like.to_owned(), is_explicit: false });
        };
        if let Some(named) = other.get_ref().get(VOLUMES_FROM) {
            return explicit_source(named);
        }
        like = text_at(other, "like")?;
    }
    None
}

/// The source that the value of a `volumes_from` names; none for `false`.
fn explicit_source(named: &Value<'_>) -> Option<VolumeSource> {
    Some(VolumeSource { name: named.get_ref().as_str()?.to_owned(), is_explicit: true })
}

/// Gives a task access to the volumes of the process `source`, so that the task's writes to those paths are kept.
///
/// For a shared volume, the task gets a copy of the process's mounts. For a volume that only the process mounts, the
/// task gets `volumes_from`, which stops the process while the task runs.
fn pass_volumes(root: &mut Value<'_>, task_name: &str, source: &VolumeSource, report: &mut Report<'_>) {
    let process = source.name.as_str();

    // An exclusive volume names its `process`, and a shared volume has a list of `mounts`.
    let mut has_exclusive = false;
    let mut has_shared = false;
    for volume in elements(get(root, "volumes")) {
        has_exclusive |= text_at(volume, "process") == Some(process);

        let Some(DeValue::Array(mounts)) = get(volume, "mounts").map(Value::get_mut) else { continue };
        let mounts_of_process = mounts.iter().filter(|mount| text_at(mount, "process") == Some(process));
        let mut copies: Vec<Value<'_>> = mounts_of_process.take(limits::PROCESS_VOLUMES).cloned().collect();
        if copies.is_empty() {
            continue;
        }
        has_shared = true;

        let task_has_mount = mounts.iter().any(|mount| text_at(mount, "process") == Some(task_name));
        if !task_has_mount {
            for copy in &mut copies {
                insert_text(copy, "process", task_name);
            }
            *mounts = mounts.iter().cloned().chain(copies).collect();
        }
    }

    let Some(task) = get(root, "tasks").and_then(|tasks| get(tasks, task_name)) else { return };

    // A scheduled task would stop the process for every run, so the user must ask for that explicitly.
    let is_scheduled = task.get_ref().get("schedule").is_some();
    let lacks_explicit_choice = is_scheduled && !source.is_explicit;
    if has_exclusive && lacks_explicit_choice {
        let problem = format!(
            "{task_name} is like {process}, which has a volume; write volumes_from = \"{process}\" to stop {process} for \
             each run and use its volumes, or volumes_from = false to run without them"
        );
        report.add_problem(&task.span(), problem);
    } else if has_exclusive && task.get_ref().get(VOLUMES_FROM).is_none() {
        insert_text(task, VOLUMES_FROM, process);
    } else if !has_exclusive && has_shared {
        // All volumes are shared and the task now mounts them itself, so the process need not be stopped.
        take(task, VOLUMES_FROM);
    }
}

/// Replaces each `like` by what it stands for.
fn inherit(root: &mut Value<'_>, report: &mut Report<'_>) {
    let tables = WORKLOADS.iter().filter_map(|kind| root.get_ref().get(*kind)?.get_ref().as_table());
    let declared: BTreeMap<String, Value<'_>> =
        tables.flatten().map(|(name, workload)| (name.get_ref().to_string(), workload.clone())).collect();

    for kind in WORKLOADS {
        let Some(workloads) = get(root, kind).and_then(table) else { continue };
        for (name, workload) in workloads.iter_mut() {
            inherit_into(name.get_ref(), workload, &declared, report);
        }
    }
}

/// Follows the chain of `like` that begins at one process or task, and adds what it inherits from each link.
fn inherit_into<'a>(
    name: &str,
    workload: &mut Value<'a>,
    declared: &BTreeMap<String, Value<'a>>,
    report: &mut Report<'_>,
) {
    let mut like = take(workload, "like");
    if declared.len() > WORKLOADS_MAX {
        return;
    }

    let mut chain = vec![name.to_owned()];
    while let Some(link) = like {
        let mut inherited = match ancestor(declared, &link, &mut chain) {
            Ok(inherited) => inherited,
            Err(Some(problem)) => return report.add_problem(&link.span(), problem),
            Err(None) => return,
        };
        like = take(&mut inherited, "like");
        keep_inherited(&mut inherited, name);

        let mut merged = Value::new(workload.span(), inherited.into_inner());
        merge(&mut merged, workload.clone());
        *workload = merged;
    }
}

/// The process or task that a `like` names, which joins the chain. The error is empty if another chain reports it.
fn ancestor<'a>(
    declared: &BTreeMap<String, Value<'a>>,
    link: &Value<'_>,
    chain: &mut Vec<String>,
) -> Result<Value<'a>, Option<String>> {
    let Some(name) = link.get_ref().as_str() else {
        return Err(Some("expected the name of a process or a task, in quotes".to_owned()));
    };
    let Some(ancestor) = declared.get(name) else {
        let others: Vec<&str> =
            declared.keys().filter(|other| chain.last() != Some(*other)).map(String::as_str).collect();
        let available = if others.is_empty() { "none".to_owned() } else { others.join(", ") };
        return Err(Some(format!("no process or task {name:?}; available: {available}")));
    };

    if chain.iter().any(|seen| seen == name) {
        // Each member of a cycle finds it. Only the one whose name sorts first reports it.
        let is_first = chain[0] == name && chain.iter().all(|other| other.as_str() >= name);
        return Err(is_first.then(|| format!("cycle: {} -> {name}; remove one `like`", chain.join(" -> "))));
    }

    chain.push(name.to_owned());
    Ok(ancestor.clone())
}

/// Removes from a process or a task the keys that `heir` does not inherit.
fn keep_inherited(workload: &mut Value<'_>, heir: &str) {
    retain(workload, |key, _| {
        let key: &str = key.get_ref();
        !NOT_INHERITED.contains(&key) && !schema::is_task_key(key)
    });

    // The heir must not depend on itself, as a migration would that is like the process which waits for it.
    for key in ["depends_on", "needs_only_started"] {
        if let Some(DeValue::Array(names)) = get(workload, key).map(Value::get_mut) {
            *names = names.iter().filter(|name| name.get_ref().as_str() != Some(heir)).cloned().collect();
        }
    }
}

/// A `backup` may leave out all rules for what it keeps.
fn expand_retention(volume: &mut Value<'_>) {
    let Some(backup) = get(volume, "backup") else { return };
    if DEFAULT_RETENTION.iter().any(|(key, _)| backup.get_ref().get(*key).is_some()) {
        return;
    }
    for (key, count) in DEFAULT_RETENTION {
        let count = DeValue::parse(count).expect("a number").into_inner();
        insert(backup, key, Value::new(backup.span(), count));
    }
}

/// A port may be only its number, which is also the default of its name.
fn expand_ports(workload: &mut Value<'_>) {
    for port in elements(get(workload, "ports")) {
        if port.get_ref().is_integer() {
            wrap(port, "port");
        }
        if let Some(number) = number_at(port, "port")
            && port.get_ref().get("name").is_none()
        {
            insert_text(port, "name", &number.to_string());
        }
    }
}

/// `health = false`; and the port of a check may be a number, or absent if there is only one.
fn expand_health(workload: &mut Value<'_>) {
    let mut ports = Vec::new();
    for port in elements(get(workload, "ports")) {
        if let Some(name) = text_at(port, "name") {
            ports.push((number_at(port, "port"), name.to_owned()));
        }
    }

    let Some(health) = get(workload, "health") else { return };
    if health.get_ref().as_bool() == Some(false) {
        *health.get_mut() = DeValue::String("none".into());
        return wrap(health, "type");
    }

    let number = number_at(health, "port");
    let needs_port = !matches!(text_at(health, "type"), Some("exec" | "none"));
    if let Some(port) = get(health, "port") {
        let Some(number) = number else { return };
        let name = match ports.iter().find(|(declared, _)| *declared == Some(number)) {
            Some((_, name)) => name.clone(),
            None => number.to_string(),
        };
        *port.get_mut() = DeValue::String(name.into());
    } else if needs_port && let [(_, only_name)] = &ports[..] {
        insert_text(health, "port", only_name);
    }
}

/// Turns numbers and booleans in `env`, and a number in `user`, into the text that the file has for them.
fn expand_texts(workload: &mut Value<'_>, text: &str) {
    for value in entries(get(workload, "env")) {
        as_written(value, text);
    }
    if let Some(user) = get(workload, "user")
        && user.get_ref().is_integer()
    {
        as_written(user, text);
    }
}

/// `tmpfs` may be a list of paths.
fn expand_tmpfs(workload: &mut Value<'_>, report: &mut Report<'_>) {
    let Some(tmpfs) = get(workload, "tmpfs").filter(|tmpfs| tmpfs.get_ref().is_array()) else { return };
    let mut sizes = DeTable::new();
    for element in elements(Some(&mut *tmpfs)) {
        let span = element.span();
        // In Compose, options follow a colon.
        if let DeValue::String(path) = element.get_ref()
            && !path.contains(':')
        {
            let size = Value::new(span.clone(), DeValue::String(TMPFS_SIZE.into()));
            sizes.insert(Spanned::new(span, path.clone()), size);
        } else {
            report.add_problem(
                &span,
                "expected a path in quotes; with sizes: tmpfs = { \"/tmp\" = \"64Mi\" }".to_owned(),
            );
        }
    }
    *tmpfs.get_mut() = DeValue::Table(sizes);
}

/// Replaces the `source` of a file by its `content`. `room` is the number of bytes that files may still take.
fn read_source(file: &mut Value<'_>, read: ReadFile<'_>, room: &mut usize, report: &mut Report<'_>) {
    let Some(source) = take(file, "source") else { return };
    let result = match source.get_ref().as_str() {
        None => Err(SourceError::NotAPath),
        Some(_) if file.get_ref().get("content").is_some() => Err(SourceError::HasContent),
        Some(_) if report.is_full() => Ok(String::new()),
        Some(path) => read_within(read, path, *room),
    };

    let content = result.unwrap_or_else(|problem| {
        report.add_problem(&source.span(), problem.to_string());
        String::new()
    });
    *room -= content.len();
    insert(file, "content", Value::new(source.span(), DeValue::String(content.into())));
}

fn read_within(read: ReadFile<'_>, path: &str, room: usize) -> Result<String, SourceError> {
    let text = read(path)?;
    if text.len() > room {
        return Err(SourceError::TooLarge);
    }
    Ok(text)
}
