//! Makes a data directory from the cluster's backup store and its recovery key, when all else is lost.
//!
//! ```text
//!   log ─► master keys ─► newest backup of each volume ─► images ─► old nodes go ─► this machine is a node ─► restores
//! ```
//! All is decided before the server first runs, so no planner sees a name without its volume. The agent fills the volumes
//! when it starts. A recovery only reads the store.

use crate::server::{OWNER_FILE, with_core};
use holdfast_api::{Code, Enrolled, Problem, StoredVolume};
use holdfast_backup::{Files, Key, NewIdentity, To};
use holdfast_domain::{
    Actor, Addressing, Command, Confirmation, Confirmed, Done, NewToken, NodeCommand, Role, State,
    TokenCommand,
    volumes::{StoredCopies, Volume, VolumeCommand, VolumeRecovery},
};
use holdfast_os::{Clock as _, OsRandom, Random as _, RealDisk, SystemClock};
use holdfast_resources_apps::volumes::{backup_store, store_check::restore_command};
use holdfast_server_cluster::Settings;
use holdfast_server_core::{CommandResult, Core, Secret};
use holdfast_server_http::{ApiError, Result, refused};
use holdfast_server_storage::{
    backups::{
        catalog, images,
        store_setting::{self, StoreSettings},
    },
    images::{ImageStore, PushedImages},
};
use holdfast_types::{
    EventId, Name, NodeId, Timestamp, VolumeId, limits,
    network::{IpPrefix, Ranges},
    plan::{Capacity, NodeRole},
    volume::{Backup, Origin, RepositoryName},
};
use serde::Serialize;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

/// Master keys that are written to the key file, whose size is limited.
const MASTER_KEYS: usize = 64;

/// The cluster's backup store, opened with its recovery key.
pub struct Recovery {
    store: StoreSettings,
    key: Key,
}

/// A cluster whose log the key opens.
#[derive(Clone, Debug, Serialize)]
pub struct StoredCluster {
    /// The id of the cluster.
    pub cluster: String,
    /// When its newest full backup was made. The archive may go further.
    pub newest: Timestamp,
}

/// The machine that takes the place of all nodes.
#[derive(Clone, Debug)]
pub struct Host {
    /// The name of its node.
    pub name: Name,
    /// What it can give to instances.
    pub capacity: Capacity,
    /// The networks that it uses, each with its interface.
    pub networks: BTreeMap<IpPrefix, String>,
    /// Volumes without a usable backup start empty, instead of ending the recovery.
    pub allow_empty: bool,
    /// The old cluster still runs, and this one is only a trial.
    pub is_rehearsal: bool,
}

/// What a recovery has made.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Recovered {
    /// The new cluster.
    pub cluster: String,
    /// The old one.
    pub from: String,
    /// The last event of the old one.
    pub event: EventId,
    /// The time of that event.
    pub at: Timestamp,
    /// The volumes that are restored, each with its backup if that is known.
    pub volumes: Vec<(String, Option<Backup>)>,
    /// For each of them by its label: the copy that it gets, for people.
    pub copies: BTreeMap<String, String>,
    /// What did not come back, or waits for the operator.
    pub warnings: Vec<String>,
    /// The identity of this machine's node.
    #[serde(skip)]
    pub node: Option<Enrolled>,
}

impl Recovered {
    /// Notes what a volume is about to be restored from, and what that leaves out.
    fn note_volume(&mut self, state: &State, id: VolumeId, node: NodeId, stored: &StoredCopies) {
        // The command that follows is refused for the same reason as this plan.
        let (Some(volume), Ok(plan)) = (state.volumes.get(id), VolumeRecovery::plan(state, id, node, stored))
        else {
            return;
        };
        let label = &volume.label;
        self.copies.insert(label.clone(), plan.copy);

        let mut parts = label.split('/');
        let scope =
            format!(" --app {} --env {}", parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        for passed in plan.passed_over {
            self.warnings.push(format!("volume {label}: {passed}{scope}"));
        }
        if let Some(time) = plan.wal_broken_after {
            let warning = format!("volume {label}: its archived WAL is missing or damaged after {time}");
            self.warnings.push(format!("{warning}, so later commits are lost"));
        }
    }
}

impl Recovery {
    /// `variables` are the `AWS_…` settings of a bucket. The store is not asked yet.
    ///
    /// # Errors
    /// The text is no key.
    pub fn new(
        url: &str,
        key: &str,
        variables: BTreeMap<String, String>,
    ) -> std::result::Result<Self, Box<Problem>> {
        let store =
            StoreSettings::new(url.trim_end_matches('/').to_owned(), key.trim().to_owned(), variables);
        let key =
            catalog::key_of(&store).map_err(|error| Problem::new(Code::InvalidValue, error.to_string()))?;
        Ok(Self { store, key })
    }

    /// The clusters in the store, the one with the newest backup last.
    ///
    /// # Errors
    /// The store fails, has no backups, or has none with this key.
    pub async fn clusters(&self) -> std::result::Result<Vec<StoredCluster>, Box<Problem>> {
        self.find_clusters().await.map_err(|error| error.problem)
    }

    /// The repositories of volumes in the store.
    ///
    /// # Errors
    /// The store fails.
    pub async fn volumes(&self) -> std::result::Result<Vec<StoredVolume>, Box<Problem>> {
        let store = self.store.of_volumes();
        let mut rows = Vec::new();
        for (_, url) in catalog::repositories(&store).await.map_err(|why| failed(why).problem)? {
            rows.push(catalog::describe(&store, url).await);
        }
        Ok(rows)
    }

    /// Makes the empty directory `dir` that of a server, from the backups of `cluster`, or of the only one. Without a
    /// `host`, nodes and volumes stay as they are.
    ///
    /// # Errors
    /// Something cannot be read or written, or a volume has no backup. The directory is then of no use.
    pub async fn run(
        &self,
        cluster: Option<&str>,
        host: Option<Host>,
        dir: &Path,
    ) -> std::result::Result<Recovered, Box<Problem>> {
        self.recover(cluster, host, dir).await.map_err(|error| error.problem)
    }

    fn log_of(&self, cluster: &str) -> Result<holdfast_backup::BackupDestination> {
        let location = catalog::location(&self.store).map_err(failed)?;
        Ok(holdfast_backup::BackupDestination::from(location)
            .within(&catalog::log_folder(cluster, &self.key)))
    }

    fn failure(&self, error: &dyn std::error::Error) -> ApiError {
        failed(catalog::redacted(&self.store, error))
    }

    async fn find_clusters(&self) -> Result<Vec<StoredCluster>> {
        let logs = catalog::logs(&self.store).await.map_err(failed)?;
        let own_key_id = self.key.id().to_string();

        let mut clusters = Vec::new();
        for (cluster, _) in logs.iter().filter(|(_, key_id)| *key_id == own_key_id) {
            let listed = holdfast_backup::list(&self.log_of(cluster)?).await;
            let backups = listed.map_err(|error| self.failure(&error))?;
            if let Some(newest) = backups.last() {
                clusters.push(StoredCluster { cluster: cluster.clone(), newest: newest.id.time() });
            }
        }
        clusters.sort_by_key(|cluster| cluster.newest);

        let url = &self.store.url;
        if !logs.is_empty() && logs.iter().all(|(_, key_id)| *key_id != own_key_id) {
            let error = refused(Code::InvalidValue, format!("this recovery key opens no backup in {url}"));
            return Err(error.with_hint("give the key that holdfast backups enable printed for this store"));
        }
        if clusters.is_empty() {
            let error = refused(Code::NotFound, format!("{url} has no backup of a cluster"));
            return Err(error.with_hint("give the URL that holdfast backups enable was given"));
        }
        Ok(clusters)
    }

    /// The only cluster whose id has this prefix. Of several, the newest is not chosen automatically: it may be a
    /// copy that was turned off long ago.
    async fn choose(&self, prefix: Option<&str>) -> Result<String> {
        let clusters = self.find_clusters().await?;
        let prefix = prefix.unwrap_or_default();
        let matching: Vec<_> = clusters.iter().filter(|stored| stored.cluster.starts_with(prefix)).collect();
        if let [only] = matching[..] {
            return Ok(only.cluster.clone());
        }

        let names: Vec<String> = clusters
            .iter()
            .map(|stored| format!("{} (backed up at {})", stored.cluster, stored.newest))
            .collect();
        let error =
            refused(Code::Conflict, format!("name one of the clusters in the store: {}", names.join(", ")));
        Err(error.with_hint("the same command with --cluster ID"))
    }

    async fn recover(&self, cluster: Option<&str>, host: Option<Host>, dir: &Path) -> Result<Recovered> {
        let cluster = self.choose(cluster).await?;
        let log = self.log_of(&cluster)?;
        let identity = NewIdentity {
            cluster: format!("{:032x}", OsRandom.u128()),
            node: NodeId::from_parts(SystemClock.now(), OsRandom.u128()),
        };
        let disk = Arc::new(RealDisk);
        let into = dir.join("log");
        let restored =
            holdfast_backup::restore(&log, &self.key, None, disk, &into, To::Last, &identity, |_| None);
        let event = restored.await.map_err(|error| self.failure(&error))?.head.event;
        let keys = holdfast_backup::master_keys(&log, &self.key, &cluster).await;
        let mut keys = keys.map_err(|error| self.failure(&error))?;
        keys.truncate(MASTER_KEYS);
        write(dir, "master.key", &(keys.join("\n") + "\n"))?;
        let files = Files::open(log, self.key.clone()).await.map_err(|error| self.failure(&error))?;
        let recovered = Recovered { cluster: identity.cluster, from: cluster, event, ..Recovered::default() };
        let moved = with_core(dir, async |core| self.move_in(core, &files, host, dir, recovered).await).await;
        moved.map_err(|error| self.failure(&error))?
    }

    /// Adapts a restored cluster to this machine, and returns `recovered` with the details and warnings filled in.
    ///
    /// It updates the backup store's settings, restores the images, and creates a new owner token. If `host` is given,
    /// this machine also replaces the old nodes and takes over their volumes.
    async fn move_in(
        &self,
        core: &Core,
        files: &Files,
        host: Option<Host>,
        dir: &Path,
        mut recovered: Recovered,
    ) -> Result<Recovered> {
        let state = core.state();
        recovered.at = state.at;

        // Mark the log with its format, so that older servers refuse it.
        holdfast_log::wal::raise_version(&RealDisk, &dir.join("log"), state.format)
            .map_err(|error| failed(error.to_string()))?;

        if host.as_ref().is_some_and(|host| host.is_rehearsal) {
            submit(core, Command::Volume(VolumeCommand::Rehearse { of: recovered.from.clone() })).await?;
        }

        // Update the cluster's own backup store, which belongs to no org. It may be mounted elsewhere now, or have a
        // new access key.
        let org = None;
        let stored_setting = store_setting::decrypt(core, &state, org).await?;
        let mut setting = stored_setting.unwrap_or_else(|| self.store.clone());
        setting.url = self.store.url.clone();
        setting.variables = self.store.variables.clone();
        let set_store = backup_store::command(core, org, &setting).await?;
        submit(core, set_store).await?;

        let volumes = match &host {
            Some(host) => find_backups(core, host, &mut recovered.warnings).await?,
            None => Vec::new(),
        };

        let pushed = PushedImages { store: ImageStore::open(dir.join("registry")), cluster: None };
        let lost_images = images::restore(&state, files, &pushed)
            .await
            .map_err(|error| failed(catalog::redact(&self.store, error.to_string())))?;
        for image in lost_images {
            let warning = format!("the store lacks the image {image}; holdfast apply builds it again");
            recovered.warnings.push(warning);
        }

        if let Some(host) = host {
            move_volumes_to(core, host, volumes, &mut recovered).await?;
        }
        recovered.warnings.extend(steps_left(&state));

        // Create a token with which the operator can log in to the recovered cluster.
        let (secret, token) = new_token(core, "recovered-owner");
        let org = state.first_org.ok_or_else(|| failed("the log has no org".to_owned()))?;
        submit(core, Command::Token(TokenCommand::Create { org, role: Role::Owner, token })).await?;
        write(dir, OWNER_FILE, secret.reveal())?;

        // If the old cluster had members, note where the recovery happened, so that they are not added again.
        if state.members.values().any(|member| member.is_present()) {
            let settings = Settings { recovered_at: Some(recovered.event.get()), ..Settings::default() };
            settings.save(dir).map_err(|error| self.failure(&error))?;
        }
        Ok(recovered)
    }
}

/// What stays off in a recovered cluster until its operator acts.
fn steps_left(state: &State) -> Vec<String> {
    let mut steps = Vec::new();
    for (env_id, connection) in &state.git {
        if let Some(env) = state.envs.get(env_id)
            && !connection.is_paused
        {
            let app = &state.apps[&env.app].name;
            steps.push(format!(
                "pushes to {} are not deployed until you run: holdfast git resume --app {app} --env {}",
                state.env_label(*env_id),
                env.name
            ));
        }
    }

    if state.format < limits::EVENT_FORMAT {
        steps.push(format!(
            "this is a backup of Holdfast {}, so newer features are off until you run: holdfast upgrade finalise",
            state.required_version()
        ));
    }
    steps
}

/// Makes this machine the only node, and has it restore the volumes from their backups.
async fn move_volumes_to(
    core: &Core,
    host: Host,
    volumes: Vec<(VolumeId, StoredCopies)>,
    recovered: &mut Recovered,
) -> Result<()> {
    let warnings = later_volumes(core, &recovered.from).await?;
    recovered.warnings.extend(warnings);

    let enrolled = replace_nodes(core, host).await?;
    let node = enrolled.node;
    for (volume, stored) in volumes {
        recovered.note_volume(&core.state(), volume, node, &stored);
        let recover = VolumeCommand::Recover { volume, node, stored, confirmed: confirmed(core) };
        submit(core, Command::Volume(recover)).await?;
    }

    let state = core.state();
    recovered.volumes = state
        .volumes
        .on_node(node)
        .map(|(_, volume)| (volume.label.clone(), volume.source.clone()))
        .collect();
    recovered.node = Some(enrolled);
    Ok(())
}

/// Finds the backups of every current volume. Fails if a volume has none, unless the host allows empty volumes.
async fn find_backups(
    core: &Core,
    host: &Host,
    warnings: &mut Vec<String>,
) -> Result<Vec<(VolumeId, StoredCopies)>> {
    let state = core.state();
    let mut restorable = Vec::new();
    let mut unrestorable = Vec::new();

    for org in state.orgs.keys() {
        let volumes: Vec<_> = state
            .volumes
            .all
            .iter()
            .filter(|(_, volume)| volume.org == *org && volume.is_current())
            .collect();
        let Some(store) = store_setting::decrypt(core, &state, Some(*org)).await? else { continue };
        if volumes.is_empty() {
            continue;
        }

        let repositories = catalog::repositories(&store).await;
        for (id, volume) in volumes {
            let copies = match &repositories {
                Ok(repositories) => backups_of(&store, repositories, *id, volume, warnings).await,
                Err(error) => Err(error.to_string()),
            };
            match copies {
                Ok(copies) => restorable.push((*id, copies)),
                // A disposable volume starts empty, and needs no warning.
                Err(_) if state.is_disposable(volume.env, &volume.name) => {}
                Err(why) => unrestorable.push(format!("volume {}: {why}", volume.label)),
            }
        }
    }

    if !unrestorable.is_empty() && !host.allow_empty {
        let error =
            refused(Code::Conflict, format!("not every volume can be restored: {}", unrestorable.join("; ")));
        return Err(
            error.with_hint("the same command with --allow-empty, to start their apps without the data")
        );
    }
    warnings.extend(unrestorable.into_iter().map(|why| format!("{why}; it starts empty")));
    Ok(restorable)
}

/// Reads the backups of the volume `id` from the newest generation of its repositories that has any.
///
/// `repositories` holds the name and the URL of each repository in `store`. Having no backup is an error, unless the
/// volume was itself restored and has not been backed up since.
async fn backups_of(
    store: &StoreSettings,
    repositories: &[(RepositoryName, String)],
    id: VolumeId,
    volume: &Volume,
    warnings: &mut Vec<String>,
) -> std::result::Result<StoredCopies, String> {
    let mut copies = StoredCopies::default();
    let mut generation = None;
    for (name, url) in repositories.iter().rev() {
        // Any node can write into its own folder, so only the store's root and the folder of the volume's node count.
        let trusted_urls = [format!("{}/{name}", store.url), format!("{}/{}/{name}", store.url, volume.node)];
        if name.volume != id || !trusted_urls.contains(url) {
            continue;
        }

        // Older generations are not needed once backups have been found.
        if !copies.backups.is_empty() && generation != Some(name.generation) {
            break;
        }

        let contents = match catalog::contents(store, url).await {
            Ok(contents) => contents,
            Err(holdfast_restic::Error::NoRepository { .. }) => continue,
            Err(error) => return Err(catalog::redacted(store, &error)),
        };
        if contents.damaged > 0 {
            warnings.push(format!("{} snapshots in {url} are damaged, and may be newer", contents.damaged));
        }
        generation = Some(name.generation);

        // One generation has two repositories if the node got its own access key during that generation. The
        // repository with the newest backup must come last in `copies.backups`.
        let newest_here = contents.backups.last().map(|backup| backup.at);
        let newest_so_far = copies.backups.last().map(|backup| backup.at);
        let insert_at = if newest_here < newest_so_far { 0 } else { copies.backups.len() };
        copies.backups.splice(insert_at..insert_at, contents.backups);
        copies.damaged.extend(contents.failed);
        copies.wal.extend(contents.wal);
    }

    let was_restored = volume.source.is_some() || matches!(volume.origin, Origin::Backup { .. });
    let may_have_no_backup = was_restored && volume.report.backups.is_empty();
    if copies.backups.is_empty() && !may_have_no_backup {
        return Err(format!("{} has no backup of it", store.url));
    }
    Ok(copies)
}

/// Returns a warning for each volume that `cluster` created or restored after the end of the recovered log.
///
/// Such volumes are not restored automatically. Only their snapshots tell which app they belong to, and snapshots
/// cannot be trusted because any node can write them.
async fn later_volumes(core: &Core, cluster: &str) -> Result<Vec<String>> {
    let state = core.state();
    let mut listed_stores = BTreeSet::new();
    let mut warnings = Vec::new();

    for org in state.orgs.keys() {
        let Some(store) = store_setting::decrypt(core, &state, Some(*org)).await? else { continue };
        // Several orgs may share one store.
        let is_new_store = listed_stores.insert(store.url.clone());
        if !is_new_store {
            continue;
        }

        for (name, url) in catalog::repositories(&store).await.unwrap_or_default() {
            let is_in_log = state.volumes.get(name.volume).is_some_and(|volume| !volume.is_pending);
            if is_in_log {
                continue;
            }
            let Ok(contents) = catalog::contents(&store, &url).await else { continue };
            let Some(newest) = contents.backups.last() else { continue };
            if contents.cluster != cluster {
                continue;
            }
            warnings.push(format!(
                "volume {:?} was created or restored after the end of the log, so its backup of {} is not restored; \
                 apply its manifest, then: {}",
                contents.label,
                newest.at,
                restore_command(&contents.label, &(url, newest.size))
            ));
        }
    }
    Ok(warnings)
}

/// Revokes all nodes of the recovered cluster, and enrols this machine as a new node.
///
/// If the cluster had exactly one agent, the new node inherits that agent's labels.
async fn replace_nodes(core: &Core, host: Host) -> Result<Enrolled> {
    let state = core.state();
    for node in state.nodes.keys().copied() {
        submit(core, Command::Node(NodeCommand::Revoke { node, confirmed: confirmed(core) })).await?;
        submit(core, Command::Volume(VolumeCommand::AbandonNode { node, confirmed: confirmed(core) }))
            .await?;
    }

    let agents: Vec<_> = state.nodes.values().filter(|node| node.roles.contains(&NodeRole::Agent)).collect();
    let labels = match agents[..] {
        [only_agent] => only_agent.labels.clone(),
        _ => Default::default(),
    };

    // Enrol in the usual way, with a join token that is created for this purpose.
    let (_, token) = new_token(core, "join");
    let created = submit(core, Command::Node(NodeCommand::CreateJoin { token })).await?;
    let credential = Secret::make(core.random());
    let enrol = NodeCommand::Enrol {
        join: created.token.expect("a new token is named in its decision"),
        name: host.name,
        roles: [NodeRole::Agent, NodeRole::Edge].into(),
        capacity: host.capacity,
        labels,
        addressing: Addressing { ranges: Ranges::default(), host_networks: Some(host.networks) },
        credential: credential.hash(),
    };

    let enrolled = submit(core, Command::Node(enrol)).await?;
    let node = enrolled.node.expect("a new node is named in its decision");
    let prefix = core.state().nodes[&node].prefix;
    Ok(Enrolled { node, credential: credential.reveal().to_owned(), cluster: core.cluster_id(), prefix })
}

/// Has a command decided, and waits until the state shows it.
async fn submit(core: &Core, command: Command) -> Result<Done> {
    match core.submit(command, Actor::System, None).await {
        CommandResult::Executed { done, event, .. } => {
            core.wait_for(event).await.map(|()| done).map_err(|late| failed(late.to_string()))
        }
        other => Err(failed(other.failure().unwrap_or_default())),
    }
}

fn new_token(core: &Core, name: &str) -> (Secret, NewToken) {
    let secret = Secret::make(core.random());
    let token = NewToken { name: name.parse().expect("a valid name"), hash: secret.hash(), expires: None };
    (secret, token)
}

fn confirmed(core: &Core) -> Confirmed {
    Confirmed {
        actor: Actor::System,
        kind: Confirmation::Offline,
        acknowledged: Vec::new(),
        reason: "the cluster was recovered from its backup store".to_owned(),
        at: core.now(),
    }
}

fn write(dir: &Path, name: &str, text: &str) -> Result<()> {
    holdfast_os::replace_file(&RealDisk, &dir.join(name), text.as_bytes())
        .map_err(|error| failed(holdfast_egress::error_chain(&error)))
}

fn failed(why: impl ToString) -> ApiError {
    refused(Code::Internal, why.to_string())
        .with_hint("check the URL, the AWS_… variables and the disk, then the same command")
}
