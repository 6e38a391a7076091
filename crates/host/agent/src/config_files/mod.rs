//! Configuration of instances: for each namespace that the plan names, files below `/run/config` that follow it.
//!
//! ```text
//!   server ──▶ client of a namespace ──▶ cached document on disk
//!                        │
//!                        ▼ for each set of namespaces that instances use
//!                  directory of the set, mounted read-only into these instances   (tree.rs)
//! ```
//! A server is needed only for updates: after a reboot instances start with the cached documents.

mod tree;

use crate::{control_link::ControlLink, runtime::StartError};
use holdfast_agent_host::{
    cleanup::remove_tree, paths::AgentPaths, start_and_reconcile_limits::AGENT_RECONCILE, started::Started,
};
use holdfast_client::{Client, Config, Document, Platform, Settings, Source};
use holdfast_types::{
    Name, NamespacePath, NodeId, limits,
    plan::{InstanceSpec, NodePlan, Reason},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{Mutex, watch},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The directory that is mounted into an instance, if it uses configuration.
pub(crate) fn mount_source(dir: &Path, spec: &InstanceSpec) -> Option<PathBuf> {
    if spec.config.is_empty() { None } else { Some(set_dir(dir, spec)) }
}

fn set_dir(dir: &Path, spec: &InstanceSpec) -> PathBuf {
    dir.join("mounts").join(tree::set_name(&spec.org, &spec.config))
}

/// Keeps the configuration files of all instances up to date.
pub(crate) struct ConfigFiles {
    dir: PathBuf,
    /// All instances of a node are one client in staged rollouts.
    node: NodeId,
    link: Arc<dyn ControlLink>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    clients: BTreeMap<(Name, NamespacePath), FollowedNamespace>,
    sets: BTreeMap<PathBuf, Set>,
    tasks: JoinSet<()>,
}

/// A client of a namespace. It ends when this is dropped.
struct FollowedNamespace {
    config: Config,
    _end: DropGuard,
}

/// A directory with the files of some namespaces. Its updates end when this is dropped.
struct Set {
    namespaces: Vec<WrittenNamespace>,
    _end: DropGuard,
}

#[derive(Clone)]
struct WrittenNamespace {
    path: NamespacePath,
    config: Config,
    /// Whether its files exist.
    is_written: watch::Receiver<bool>,
}

impl ConfigFiles {
    pub(crate) fn new(dir: PathBuf, node: NodeId, link: Arc<dyn ControlLink>) -> Self {
        Self { dir, node, link, state: Mutex::default() }
    }

    /// Waits until all configuration files of an instance exist.
    ///
    /// # Errors
    /// They do not: no server has sent the configuration yet, or it cannot be written.
    pub(crate) async fn ready(&self, spec: &InstanceSpec) -> Result<(), StartError> {
        if spec.config.is_empty() {
            return Ok(());
        }
        let namespaces = self.follow_set(&mut *self.state.lock().await, spec).await;
        for WrittenNamespace { path, config, mut is_written } in namespaces {
            let written =
                timeout(limits::CONFIG_RESPONSE_TIMEOUT.into(), is_written.wait_for(|written| *written))
                    .await;
            if !matches!(written, Ok(Ok(_))) {
                let snapshot = config.snapshot();
                let why = match (&snapshot.trouble, snapshot.source) {
                    (Some(trouble), Source::Nothing) => trouble.to_string(),
                    (None, Source::Nothing) => "no server has sent it yet".to_owned(),
                    _ => "its files cannot be written; see the agent's log".to_owned(),
                };
                let text = format!("configuration {path} is not available yet: {why}");
                return Err(StartError::new(Reason::ConfigMissing, &text));
            }
        }
        Ok(())
    }

    /// Follows all configuration that the current plan names.
    pub(crate) async fn run(&self, mut plans: watch::Receiver<Option<Arc<NodePlan>>>, paths: &AgentPaths) {
        loop {
            let plan = plans.borrow_and_update().clone();
            self.apply(plan.as_deref(), paths).await;
            loop {
                match timeout(AGENT_RECONCILE.into(), plans.changed()).await {
                    Ok(Ok(())) => break,
                    // The agent is ending, and this task with it.
                    Ok(Err(_)) => return std::future::pending().await,
                    Err(_) => {
                        while let Some(ended) = self.state.lock().await.tasks.try_join_next() {
                            ended.expect("updating configuration files does not panic");
                        }
                    }
                }
            }
        }
    }

    /// Starts to keep the configuration files of the planned instances up to date. Removes the files that neither a
    /// planned nor an existing instance uses.
    async fn apply(&self, plan: Option<&NodePlan>, paths: &AgentPaths) {
        let planned = plan.into_iter().flat_map(|plan| plan.instances.values().map(|planned| &planned.spec));
        let mut specs: Vec<InstanceSpec> = planned.filter(|spec| !spec.config.is_empty()).cloned().collect();
        let mut state = self.state.lock().await;
        for spec in &specs {
            // `follow_set` starts the updates as a side effect, so its result is not needed.
            let _ = self.follow_set(&mut state, spec).await;
        }

        // Instances that have left the plan may still run. If they cannot be listed, it is not safe to remove anything.
        let paths = paths.clone();
        let Ok(Some(existing)) = holdfast_os::blocking(move || existing_specs(&paths)).await else { return };
        specs.extend(existing.into_iter().filter(|spec| !spec.config.is_empty()));

        let mut used_clients = BTreeSet::new();
        let mut used_dirs = BTreeSet::new();
        for spec in &specs {
            for namespace in &spec.config {
                used_clients.insert((spec.org.clone(), namespace.clone()));
            }
            used_dirs.insert(set_dir(&self.dir, spec));
        }
        state.sets.retain(|dir, _| used_dirs.contains(dir));
        state.clients.retain(|client, _| used_clients.contains(client));

        let mounts = self.dir.join("mounts");
        if let Ok(Err(error)) = holdfast_os::blocking(move || remove_others(&mounts, &used_dirs)).await {
            tracing::warn!(%error, "unused configuration files cannot be removed; retrying with the next plan");
        }
    }

    /// Keeps the directory of an instance up to date from now on.
    async fn follow_set(&self, state: &mut State, spec: &InstanceSpec) -> Vec<WrittenNamespace> {
        let dir = set_dir(&self.dir, spec);
        if let Some(set) = state.sets.get(&dir) {
            return set.namespaces.clone();
        }

        let end = CancellationToken::new();
        let mut namespaces = Vec::new();
        for path in &spec.config {
            let Some(config) = self.follow(state, &spec.org, path).await else { continue };
            let (written, is_written) = watch::channel(false);
            let updates = write_updates(dir.clone(), path.clone(), config.clone(), written);
            let until = end.clone();
            state.tasks.spawn(async move { until.run_until_cancelled(updates).await.unwrap_or_default() });
            namespaces.push(WrittenNamespace { path: path.clone(), config, is_written });
        }
        state.sets.insert(dir, Set { namespaces: namespaces.clone(), _end: end.drop_guard() });
        namespaces
    }

    async fn follow(&self, state: &mut State, org: &Name, namespace: &NamespacePath) -> Option<Config> {
        let key = (org.clone(), namespace.clone());
        if let Some(followed) = state.clients.get(&key) {
            return Some(followed.config.clone());
        }

        let settings = Settings {
            cache: Some(self.dir.join("copies")),
            client: self.node.to_string().parse().ok(),
            ..Settings::new(org.clone(), namespace.clone())
        };
        let servers = self.link.config(org, namespace);
        let opened =
            holdfast_os::blocking(move || Client::open(settings, servers, Platform::default())).await;
        let (client, config) = opened.ok()?.expect("only a bootstrap file can be invalid, and there is none");

        let end = CancellationToken::new();
        state.tasks.spawn(client.run(end.clone()));
        state.clients.insert(key, FollowedNamespace { config: config.clone(), _end: end.drop_guard() });
        Some(config)
    }
}

/// What the instances on this machine were started with; `None` if they cannot be listed. Blocks.
fn existing_specs(paths: &AgentPaths) -> Option<Vec<InstanceSpec>> {
    let ids = paths.on_disk().ok()?;
    let started = ids.iter().filter_map(|id| Started::read(&paths.instance(*id)));
    Some(started.map(|started| started.spec).collect())
}

/// A problem that was reported to the servers. Dropping this withdraws it. Sets that share a namespace share its client:
/// one that still fails reports again.
struct ReportedProblem(Config);

impl Drop for ReportedProblem {
    fn drop(&mut self) {
        self.0.report_error(None);
    }
}

/// Writes each new version of a namespace into `dir`, and sets `is_written` after the first one. Failures are reported
/// to the servers.
async fn write_updates(
    dir: PathBuf,
    namespace: NamespacePath,
    config: Config,
    is_written: watch::Sender<bool>,
) {
    let mut last_written = None;
    // While writes fail, this holds a guard. Dropping the guard withdraws the reported failure.
    let mut problem = None;
    loop {
        let new_version = config.wait_until(|snapshot: &holdfast_client::Snapshot| {
            let has_content = snapshot.source != Source::Nothing;
            let is_on_disk = last_written.as_ref().is_some_and(|last| Arc::ptr_eq(last, &snapshot.document));
            has_content && !is_on_disk
        });
        let Some(snapshot) = new_version.await else { return };

        let set_path = dir.clone();
        let path = namespace.clone();
        let document = snapshot.document.clone();
        let source = snapshot.source;
        let began = Instant::now();
        match holdfast_os::blocking(move || write_document(&set_path, &path, &document, source)).await {
            Ok(Ok(())) => {
                last_written = Some(snapshot.document);
                problem = None;
                is_written.send_replace(true);
                // Pause for as long as the write took, so that frequent changes cannot keep the disk busy.
                sleep(began.elapsed()).await;
            }
            Ok(Err(error)) => {
                tracing::warn!(%namespace, %error, "cannot update the configuration files of instances; retrying");
                config.report_error(Some(&format!("its files cannot be written: {error}")));
                problem.get_or_insert_with(|| ReportedProblem(config.clone()));
                sleep(Duration::from(limits::CONFIG_RESPONSE_TIMEOUT)).await;
            }
            // The blocking task has not run to its end.
            Err(_) => return,
        }
    }
}

/// Writes one version of a namespace into the directory of a set. Blocks.
fn write_document(
    dir: &Path,
    namespace: &NamespacePath,
    document: &Document,
    source: Source,
) -> std::io::Result<()> {
    // The files can be newer than the cached document if the agent ended between writing both.
    if source != Source::Live
        && tree::written_event(dir, namespace).is_some_and(|event| event > document.event)
    {
        return Ok(());
    }
    fs::create_dir_all(dir.parent().expect("a set is in a directory"))?;
    tree::write(dir, namespace, document)
}

/// Removes the directories of unused sets.
fn remove_others(dir: &Path, used: &BTreeSet<PathBuf>) -> std::io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    for entry in entries {
        let path = entry?.path();
        if !used.contains(&path) {
            remove_tree(&path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;
    use async_trait::async_trait;
    use futures_util::{StreamExt as _, stream};
    use holdfast_api::{ClientError, ClientHeartbeat, ConfigNewsPage, WatchQuery};
    use holdfast_client::{News, Server};
    use holdfast_types::EventId;

    /// A server without news, which receives the reports of its client.
    #[derive(Debug)]
    struct TestServer(watch::Sender<Option<String>>);

    #[async_trait]
    impl Server for TestServer {
        fn name(&self) -> String {
            "test".into()
        }

        async fn page(&self, _query: &WatchQuery) -> Result<ConfigNewsPage, ClientError> {
            Ok(fixtures::config_page(vec![fixtures::config_news(1, Vec::new())], EventId::new(1)))
        }

        async fn stream(&self, _query: &WatchQuery) -> Result<News, ClientError> {
            Ok(stream::pending().boxed())
        }

        async fn send_heartbeat(&self, word: &ClientHeartbeat) -> Result<(), ClientError> {
            self.0.send_replace(word.trouble.clone());
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn write_errors_are_reported_while_they_last() {
        let dir = tempfile::tempdir().expect("a directory");
        let (sender, mut problem) = watch::channel(None);
        let namespace: NamespacePath = "shop/prod".parse().expect("a namespace");
        let org = "main".parse().expect("a name");
        let settings = Settings { client: "node".parse().ok(), ..Settings::new(org, namespace.clone()) };
        let opened = Client::open(settings, vec![Arc::new(TestServer(sender))], Platform::default());
        let (client, config) = opened.expect("opened");
        let running = tokio::spawn(client.run(CancellationToken::new()));
        // A file is where the directories of sets are to be.
        let mounts = dir.path().join("mounts");
        fs::write(&mounts, "").expect("written");
        let (written_tx, mut written) = watch::channel(false);
        let writing = tokio::spawn(write_updates(mounts.join("set"), namespace, config, written_tx));
        let trouble = problem.wait_for(Option::is_some).await.expect("it runs").clone();
        assert!(trouble.is_some_and(|text| text.starts_with("its files cannot be written: ")));
        fs::remove_file(&mounts).expect("it was there");
        written.wait_for(|written| *written).await.expect("it is tried again");
        problem.wait_for(Option::is_none).await.expect("it runs");
        writing.abort();
        running.abort();
    }
}
