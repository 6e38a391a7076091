//! Tries a backup store while the user who sets it is still there, and remembers what it holds of other clusters.

use super::{
    backup_store::{self, invalid},
    repositories::listed,
};
use holdfast_api::{ApplyRequest, VolumeProblem};
use holdfast_domain::{State, volumes::Volume};
use holdfast_server_http::{Http, Result};
use holdfast_server_storage::backups::{catalog, store_setting::Store};
use holdfast_store::Deletion;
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

/// Tries the store of an org or, with `None`, of the cluster, and returns warnings. With `node`, tries that node's key.
pub(super) async fn run(
    http: &Http,
    org: Option<OrgId>,
    old: Option<&Store>,
    new: &mut Store,
    node: Option<NodeId>,
) -> Result<Vec<String>> {
    // The domain refuses other URLs.
    if !new.is_s3() && !new.url.starts_with('/') {
        return Ok(Vec::new());
    }
    let deadline = Instant::now() + CHECK_TIMEOUT.into();
    // Former passwords do not count: the one that is given must be right.
    let plain = Store::new(new.url.clone(), new.password.clone(), new.variables.clone());
    let (volumes, tried) = match org {
        Some(_) => (plain.clone(), new.clone()),
        None => (plain.of_volumes(), new.of_volumes()),
    };
    let tried = node.map_or(plain.clone(), |node| {
        let (url, variables) = tried.for_node(node);
        Store::new(url, String::new(), variables)
    });
    let probed = timeout_at(deadline, catalog::probe(&tried, http.core.random().u128())).await;
    let late = || format!("cannot use {}: no answer within {CHECK_TIMEOUT}", tried.url);
    let hint = if new.is_s3() { SKIP } else { SKIP_FOLDER };
    let deletion = probed
        .map_or_else(|_| Err(late()), |probed| probed.map_err(|error| error.to_string()))
        .map_err(|why| invalid("url", why).with_hint(hint))?;
    let mut warnings = Vec::new();
    if deletion == Deletion::Forbidden {
        warnings.push(
            "the store forbids deleting: old backups stay there, and it grows without limit".to_owned(),
        );
    }
    if node.is_some() {
        return Ok(warnings);
    }
    new.keeps_everything = deletion == Deletion::Forbidden;
    warnings.extend(on_own_machine(http, &new.url).await);
    let is_new_url = old.is_none_or(|old| old.url != new.url);
    let is_new_password = old.is_none_or(|old| old.password != new.password);
    if org.is_none() {
        catalog::create_folder(&volumes).await.map_err(|why| invalid("url", why.to_string()))?;
        if is_new_url {
            warnings.extend(other_logs(http, &plain, deadline).await?);
        }
    }
    let state = http.core.state();
    let mut others = ForeignBackups::default();
    let read = timeout_at(deadline, others.read(&state, &volumes)).await;
    read.unwrap_or(Ok(())).map_err(|why| invalid("url", why))?;
    // Beside this cluster's own repositories, a new password is a rotation.
    if others.closed > 0 && others.opened.is_empty() && (is_new_url || (is_new_password && !others.has_own)) {
        return Err(wrong_password(&new.url, org));
    }
    warnings.extend(listed(others.opened.iter().map(|(label, url, _)| format!("{label} ({url})"))).map(|names| {
        format!(
            "the store has backups of volumes that this cluster has no record of: {names}. A deploy starts empty, and \
             does not restore them; see holdfast volumes store list"
        )
    }));
    // Oldest first, so that the newest repository of a name counts. Setting a store again dismisses existing volumes.
    let opened = others.opened.into_iter().rev().filter(|(label, ..)| named(&state, label).is_none());
    new.found = opened.map(|(label, url, size)| (label, (url, size))).collect();
    Ok(warnings)
}

/// What a store has of volumes that the log does not know.
#[derive(Default)]
struct ForeignBackups {
    /// Label, URL and size of the repositories with backups, newest first.
    opened: Vec<(String, String, ByteSize)>,
    /// The number of those that have another password.
    closed: usize,
    /// The store also has repositories that the log knows.
    has_own: bool,
}

impl ForeignBackups {
    async fn read(&mut self, state: &State, store: &Store) -> std::result::Result<(), String> {
        let mut all = catalog::repositories(store).await.map_err(|error| error.to_string())?;
        self.has_own = all.iter().any(|(name, _)| state.volumes.get(name.volume).is_some());
        all.retain(|(name, _)| state.volumes.get(name.volume).is_none());
        all.reverse();
        all.truncate(OPENED_REPOSITORIES);
        for (_, url) in all {
            match catalog::contents(store, &url).await {
                Ok(found) if found.label.len() <= limits::BACKUP_TEXT_CHARS => {
                    self.opened.extend(found.backups.last().map(|it| (found.label.clone(), url, it.size)));
                }
                Err(holdfast_restic::Error::WrongPassword { .. }) => self.closed += 1,
                _ => {}
            }
        }
        Ok(())
    }
}

/// Refuses a store whose backups of other logs all have another key, and warns of those with this key.
async fn other_logs(http: &Http, store: &Store, deadline: Instant) -> Result<Option<String>> {
    let key = catalog::key_of(store).map_err(|why| invalid("password", why.to_string()))?.id().to_string();
    let logs = timeout_at(deadline, catalog::logs(store)).await.unwrap_or_else(|_| Ok(Vec::new()));
    let mut logs = logs.map_err(|why| invalid("url", why.to_string()))?;
    let own = http.core.cluster_id();
    logs.retain(|(cluster, _)| *cluster != own);
    if !logs.is_empty() && logs.iter().all(|(_, id)| *id != key) {
        return Err(wrong_password(&store.url, None));
    }
    let warning = "the store has backups of another cluster; to bring that back instead, run holdfast backups recover URL --key-file FILE";
    Ok((!logs.is_empty()).then(|| warning.to_owned()))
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
    let store_dir = holdfast_store::directory_of(url)?.to_owned();
    let url = url.to_owned();
    let work = move || {
        let [own, other] = [&data_dir, &store_dir].map(|dir| std::fs::metadata(dir).ok().map(|it| it.dev()));
        if own? == other? {
            return Some(format!("{url} is on the server's own disk, and is lost with it"));
        }
        let mounts = std::fs::read_to_string("/proc/self/mounts").ok()?;
        is_on_local_disk(&mounts, &std::fs::canonicalize(&store_dir).ok()?).then(|| {
            format!("{url} is on another disk of the server's machine, so it does not protect against losing the machine")
        })
    };
    tokio::task::spawn_blocking(work).await.ok()?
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
fn named<'a>(state: &'a State, label: &str) -> Option<&'a Volume> {
    let (org, label) = label.split_once('/')?;
    let is_of_org = |it: &Volume| state.orgs.get(&it.org).is_some_and(|own| own.name.as_str() == org);
    let mut all = state.volumes.all.values().map(|volume| &**volume);
    all.find(|it| it.is_current() && it.label == label && is_of_org(it))
}

/// The command that restores what was found of a volume. A node has chosen the label, and a user pastes this into a shell.
pub fn restore_command(label: &str, (url, size): &(String, ByteSize)) -> String {
    let parts: Vec<&str> = label.split('/').collect();
    match parts[..] {
        [org, app, env, name]
            if label.chars().all(|it| it.is_ascii_alphanumeric() || "-_./".contains(it)) =>
        {
            let of = format!(" --org {org} --app {app} --env {env}");
            format!("holdfast volumes restore {name}{of} --repository {url} --foreign --size {size}")
        }
        _ => "holdfast volumes store list".to_owned(),
    }
}

/// The volumes of an org that were created empty, although the store has backups under their names.
pub(super) fn problems(state: &State, org: OrgId, store: &Store) -> Vec<VolumeProblem> {
    let problem = |(label, found): (&String, &(String, ByteSize))| {
        let volume = named(state, label).filter(|it| it.org == org && it.origin == Origin::Empty)?;
        Some(VolumeProblem {
            what: format!(
                "volume {} was created empty, and the store has earlier backups of it",
                volume.label
            ),
            hint: format!("{}; to keep it as it is, set the store again", restore_command(label, found)),
            command: None,
        })
    };
    store.found.iter().filter_map(problem).collect()
}

/// Warns of volumes that a manifest would create empty, although the store has backups under their names.
pub(crate) async fn of_apply(http: &Http, state: &State, org: OrgId, request: &ApplyRequest) -> Vec<String> {
    let Some(own) = state.orgs.get(&org).filter(|_| !request.manifest.volumes.is_empty()) else {
        return Vec::new();
    };
    let Ok(Some(store)) = backup_store::open(http, state, org).await else { return Vec::new() };
    let prefix = format!("{}/{}/{}/", own.name, request.manifest.app, request.env);
    let warning = |(label, found): (&String, &(String, ByteSize))| {
        let name = label.strip_prefix(&prefix).filter(|_| named(state, label).is_none())?;
        request.manifest.volumes.iter().find(|it| name.split('.').next() == Some(it.name.as_str()))?;
        let command = restore_command(label, found);
        Some(format!(
            "volume {name} starts empty, and the store has earlier backups of it; afterwards run {command}"
        ))
    };
    store.found.iter().filter_map(warning).collect()
}
