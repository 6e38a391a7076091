//! Tries a backup store while the user who sets it is still there, and remembers what it holds of other clusters.

use super::{
    backup_store::{self, invalid},
    repositories::join_with_limit,
};
use holdfast_api::{ApplyRequest, VolumeProblem};
use holdfast_backup_store::Deletion;
use holdfast_domain::{State, volumes::Volume};
use holdfast_server_http::{Http, Result};
use holdfast_server_storage::backups::{catalog, store_setting::StoreSettings};
use holdfast_types::{ByteSize, DurationMs, NodeId, OrgId, limits, volume::Origin};
use std::{os::unix::fs::MetadataExt as _, path::Path};
use tokio::time::{Instant, timeout_at};

/// How long a store is tried: less than a client waits for the answer.
const CHECK_TIMEOUT: DurationMs = DurationMs::from_secs(20);
/// Repositories of other clusters that are opened, newest first.
const OPENED_REPOSITORIES: usize = 16;
/// File systems that keep their data in this machine. Others, such as NFS and most of FUSE, may keep it elsewhere.
const LOCAL_FILE_SYSTEMS: &[&str] = &[
    "bcachefs",
    "btrfs",
    "exfat",
    "ext2",
    "ext3",
    "ext4",
    "f2fs",
    "fuse.mergerfs",
    "fuseblk",
    "jfs",
    "ntfs",
    "ntfs3",
    "overlay",
    "ramfs",
    "tmpfs",
    "vfat",
    "xfs",
    "zfs",
];
const SKIP: &str =
    "correct the URL or the AWS_… variables; if only the nodes reach the store, add --skip-check";
const SKIP_FOLDER: &str = "create the folder or correct its path, and let the server write to it; \
                           if only the nodes have it, add --skip-check";

/// Tests the new settings of a backup store, and returns warnings.
///
/// What the test learns about the store is recorded in `new`. Without `org`, the store is the cluster's. With `node`,
/// only that node's access key is tested.
pub(super) async fn run(
    http: &Http,
    org: Option<OrgId>,
    old: Option<&StoreSettings>,
    new: &mut StoreSettings,
    node: Option<NodeId>,
) -> Result<Vec<String>> {
    // Only S3 URLs and absolute paths are tested. Any other URL is refused later, when the command is decided.
    if !new.is_s3() && !new.url.starts_with('/') {
        return Ok(Vec::new());
    }
    let deadline = Instant::now() + CHECK_TIMEOUT.into();

    // Test with a copy that lacks the former passwords, so that only the given password can open the store.
    let store = StoreSettings::new(new.url.clone(), new.password.clone(), new.variables.clone());
    let probed_store = match node {
        Some(node) => store_of_node(new, org, node),
        None => store.clone(),
    };
    let hint = if new.is_s3() { SKIP } else { SKIP_FOLDER };
    let deletion = probe(http, &probed_store, deadline).await.map_err(|error| error.with_hint(hint))?;

    let mut warnings = Vec::new();
    if deletion == Deletion::Forbidden {
        warnings.push(
            "the store forbids deleting: old backups stay there, and it grows without limit".to_owned(),
        );
    }
    // A test of one node's key ends here. The remaining checks are about the store as a whole.
    if node.is_some() {
        return Ok(warnings);
    }
    new.keeps_everything = deletion == Deletion::Forbidden;
    warnings.extend(on_own_machine(http, &new.url).await);

    // The cluster's store also holds the backups of the event log, so it keeps those of volumes in a subfolder.
    let is_new_url = old.is_none_or(|old| old.url != new.url);
    let volume_store = if org.is_some() { store.clone() } else { store.of_volumes() };
    if org.is_none() {
        catalog::create_folder(&volume_store).await.map_err(|error| invalid("url", error.to_string()))?;
        if is_new_url {
            warnings.extend(other_logs(http, &store, deadline).await?);
        }
    }

    // Look for backups that this cluster has no record of. If time runs out, go on with those that were read so far.
    let state = http.core.state();
    let mut foreign = ForeignBackups::default();
    let read_in_time = timeout_at(deadline, foreign.read(&state, &volume_store)).await;
    if let Ok(Err(error)) = read_in_time {
        return Err(invalid("url", error.to_string()));
    }

    // A password that opens none of those backups is probably mistyped. The exception is a rotation: a new password for
    // the same store, which already holds this cluster's own backups.
    let is_new_password = old.is_none_or(|old| old.password != new.password);
    let must_open_foreign = is_new_url || (is_new_password && !foreign.has_own_backups);
    let opens_none = foreign.wrong_password_count > 0 && foreign.opened.is_empty();
    if must_open_foreign && opens_none {
        return Err(wrong_password(&new.url, org));
    }

    let foreign_names =
        foreign.opened.iter().map(|repository| format!("{} ({})", repository.label, repository.url));
    if let Some(names) = join_with_limit(foreign_names) {
        warnings.push(format!(
            "the store has backups of volumes that this cluster has no record of: {names}. A deploy starts empty, and \
             does not restore them; see holdfast volumes store list"
        ));
    }

    // Remember the backups that were found, from oldest to newest, so that the newest of each label wins. Backups of
    // volumes that exist now are left out, so setting the store again dismisses the warning about them.
    new.found.clear();
    for ForeignRepository { label, url, size } in foreign.opened.into_iter().rev() {
        let volume_exists = volume_with_label(&state, &label).is_some();
        if !volume_exists {
            new.found.insert(label, (url, size));
        }
    }
    Ok(warnings)
}

/// The part of a store that one node writes its volumes to, with that node's key and without a password.
fn store_of_node(store: &StoreSettings, org: Option<OrgId>, node: NodeId) -> StoreSettings {
    let (url, variables) = match org {
        Some(_) => store.for_node(node),
        None => store.of_volumes().for_node(node),
    };
    StoreSettings::new(url, String::new(), variables)
}

/// Checks that a store can be used, and finds out whether it allows deleting.
async fn probe(http: &Http, store: &StoreSettings, deadline: Instant) -> Result<Deletion> {
    match timeout_at(deadline, catalog::probe(store, http.core.random().u128())).await {
        Ok(Ok(deletion)) => Ok(deletion),
        Ok(Err(error)) => Err(invalid("url", error.to_string())),
        Err(_) => Err(invalid("url", format!("cannot use {}: no answer within {CHECK_TIMEOUT}", store.url))),
    }
}

/// The repositories in a store whose volumes the log does not know.
#[derive(Default)]
struct ForeignBackups {
    /// Those that the password opens and that have backups, newest first.
    opened: Vec<ForeignRepository>,
    /// The number of those that have another password.
    wrong_password_count: usize,
    /// The store also has repositories that the log knows.
    has_own_backups: bool,
}

struct ForeignRepository {
    /// The `ORG/APP/ENV/NAME` of its volume.
    label: String,
    url: String,
    /// The size of the volume in the newest backup.
    size: ByteSize,
}

impl ForeignBackups {
    async fn read(
        &mut self,
        state: &State,
        store: &StoreSettings,
    ) -> std::result::Result<(), catalog::CatalogError> {
        let mut repositories = catalog::repositories(store).await?;
        self.has_own_backups = repositories.iter().any(|(name, _)| state.volumes.get(name.volume).is_some());
        repositories.retain(|(name, _)| state.volumes.get(name.volume).is_none());
        repositories.reverse();
        repositories.truncate(OPENED_REPOSITORIES);

        for (_, url) in repositories {
            match catalog::contents(store, &url).await {
                Ok(contents) if contents.label.len() <= limits::BACKUP_TEXT_CHARS => {
                    if let Some(newest) = contents.backups.last() {
                        self.opened.push(ForeignRepository {
                            label: contents.label.clone(),
                            url,
                            size: newest.size,
                        });
                    }
                }
                Err(holdfast_restic::Error::WrongPassword { .. }) => self.wrong_password_count += 1,
                _ => {}
            }
        }
        Ok(())
    }
}

/// Refuses a store whose backups of other logs all have another key, and warns of those with this key.
async fn other_logs(http: &Http, store: &StoreSettings, deadline: Instant) -> Result<Option<String>> {
    let key =
        catalog::key_of(store).map_err(|error| invalid("password", error.to_string()))?.id().to_string();
    let Ok(listing) = timeout_at(deadline, catalog::logs(store)).await else { return Ok(None) };
    let mut logs = listing.map_err(|error| invalid("url", error.to_string()))?;

    let own_cluster = http.core.cluster_id();
    logs.retain(|(cluster, _)| *cluster != own_cluster);
    if logs.is_empty() {
        return Ok(None);
    }
    if logs.iter().all(|(_, key_id)| *key_id != key) {
        return Err(wrong_password(&store.url, None));
    }

    let warning = "the store has backups of another cluster; to bring that back instead, run holdfast backups recover URL --key-file FILE";
    Ok(Some(warning.to_owned()))
}

fn wrong_password(url: &str, org: Option<OrgId>) -> holdfast_server_http::ApiError {
    let (what, hint) = match org {
        Some(_) => ("password", "give theirs with --password-file FILE, or use another directory or prefix"),
        None => (
            "recovery key",
            "use another directory or prefix; to bring that cluster back: holdfast backups recover URL --key-file FILE",
        ),
    };
    invalid("password", format!("{url} holds backups that this {what} cannot open")).with_hint(hint)
}

/// Says that a store would be lost with this server, if it is a directory on any disk of the server's machine.
pub async fn on_own_machine(http: &Http, url: &str) -> Option<String> {
    let data_dir = http.cluster.as_ref()?.data_dir().to_owned();
    let store_dir = holdfast_backup_store::directory_of(url)?.to_owned();
    let url = url.to_owned();
    tokio::task::spawn_blocking(move || own_machine_warning(&url, &store_dir, &data_dir)).await.ok()?
}

fn own_machine_warning(url: &str, store_dir: &Path, data_dir: &Path) -> Option<String> {
    let data_device = std::fs::metadata(data_dir).ok()?.dev();
    let store_device = std::fs::metadata(store_dir).ok()?.dev();
    if store_device == data_device {
        return Some(format!("{url} is on the server's own disk, and is lost with it"));
    }

    let mounts = std::fs::read_to_string("/proc/self/mounts").ok()?;
    let real_path = std::fs::canonicalize(store_dir).ok()?;
    if !is_on_local_disk(&mounts, &real_path) {
        return None;
    }
    Some(format!(
        "{url} is on another disk of the server's machine, so it does not protect against losing the machine"
    ))
}

/// Whether a path without links is on a file system of this machine. `mounts` has the format of `fstab(5)`.
pub fn is_on_local_disk(mounts: &str, path: &Path) -> bool {
    let above = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let point = fields.next()?.replace("\\040", " ");
        let kind = fields.next()?;
        path.starts_with(&point).then_some((point.len(), kind))
    });
    // Of several mounts at one point, the last hides the others.
    above.max_by_key(|(length, _)| *length).is_some_and(|(_, kind)| LOCAL_FILE_SYSTEMS.contains(&kind))
}

/// The volume that has this `ORG/APP/ENV/NAME` now.
fn volume_with_label<'a>(state: &'a State, label: &str) -> Option<&'a Volume> {
    let (org_name, label_in_org) = label.split_once('/')?;
    let mut volumes = state.volumes.all.values().map(|volume| &**volume);
    volumes.find(|volume| {
        volume.is_current()
            && volume.label == label_in_org
            && state.orgs.get(&volume.org).is_some_and(|org| org.name.as_str() == org_name)
    })
}

/// The command that restores a volume from a foreign repository. Only a harmless label is used, because a node has
/// chosen it and a user pastes the command into a shell.
pub fn restore_command(label: &str, (url, size): &(String, ByteSize)) -> String {
    let is_harmless =
        label.chars().all(|character| character.is_ascii_alphanumeric() || "-_./".contains(character));
    let parts: Vec<&str> = label.split('/').collect();
    match parts[..] {
        [org, app, env, name] if is_harmless => {
            let flags = format!(" --org {org} --app {app} --env {env}");
            format!("holdfast volumes restore {name}{flags} --repository {url} --foreign --size {size}")
        }
        _ => "holdfast volumes store list".to_owned(),
    }
}

/// The volumes of an org that were created empty, although the store has backups under their names.
pub(super) fn problems(state: &State, org: OrgId, store: &StoreSettings) -> Vec<VolumeProblem> {
    let mut problems = Vec::new();
    for (label, repository) in &store.found {
        let Some(volume) = volume_with_label(state, label) else { continue };
        if volume.org == org && volume.origin == Origin::Empty {
            problems.push(VolumeProblem {
                what: format!(
                    "volume {} was created empty, and the store has earlier backups of it",
                    volume.label
                ),
                hint: format!(
                    "{}; to keep it as it is, set the store again",
                    restore_command(label, repository)
                ),
                command: None,
            });
        }
    }
    problems
}

/// Warns of volumes that a manifest would create empty, although the store has backups under their names.
pub(crate) async fn of_apply(http: &Http, state: &State, org: OrgId, request: &ApplyRequest) -> Vec<String> {
    let manifest = &request.manifest;
    if manifest.volumes.is_empty() {
        return Vec::new();
    }
    let Some(org_record) = state.orgs.get(&org) else { return Vec::new() };
    let Ok(Some(store)) = backup_store::open(http, state, org).await else { return Vec::new() };

    let prefix = format!("{}/{}/{}/", org_record.name, manifest.app, request.env);
    let mut warnings = Vec::new();
    for (label, repository) in &store.found {
        let Some(name) = label.strip_prefix(&prefix) else { continue };
        let name_without_replica = name.split('.').next();
        let is_declared =
            manifest.volumes.iter().any(|volume| name_without_replica == Some(volume.name.as_str()));
        if is_declared && volume_with_label(state, label).is_none() {
            let command = restore_command(label, repository);
            warnings.push(format!(
                "volume {name} starts empty, and the store has earlier backups of it; afterwards run {command}"
            ));
        }
    }
    warnings
}
