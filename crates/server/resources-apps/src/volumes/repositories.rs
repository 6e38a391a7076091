//! Which repository a volume is backed up to, and what its node is given for it.
//!
//! Invariant `backup_password_has_one_node`: new backups go to a repository whose password only the volume's node was
//! given. All of it follows from the state, so nothing is stored for a repository.

use super::to_api::node_name;
use holdfast_api::{Code, VolumeProblem};
use holdfast_domain::{State, volumes::Volume};
use holdfast_server_core::LISTED_NAMES_MAX;
use holdfast_server_http::{Result, refused};
use holdfast_server_storage::backups::store_setting::StoreSettings;
use holdfast_types::{
    NodeId, OrgId, VolumeId, hex,
    volume::{EarlierRepository, Origin, RepositoryAccess, RepositoryName},
};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::Semaphore;

/// Derived passwords that are kept in memory.
const CACHED_PASSWORDS: usize = 1 << 16;

/// The earlier repositories of a volume that its node is given: the newest ones.
const EARLIER_REPOSITORIES: usize = 16;

/// Derived passwords by the hash of their inputs. Agents ask for each one every minute.
static PASSWORDS: Mutex<BTreeMap<[u8; 32], String>> = Mutex::new(BTreeMap::new());
/// One derivation runs at a time, since each takes much memory.
static DERIVING: Semaphore = Semaphore::const_new(1);

/// What the node of an active volume is given.
pub(super) async fn access(
    state: &State,
    store: &StoreSettings,
    id: VolumeId,
    volume: &Volume,
) -> Result<RepositoryAccess> {
    let (url, variables) = store.for_node(volume.node);
    let name = current_repository(store, &password_loan_counts(state, volume.org), id);
    let repository = format!("{url}/{name}");
    let password = derive(&store.password, name).await?;
    let source_passwords = source_passwords(state, store, volume).await?;
    let recorded = volume.report.backups.iter().map(|backup| backup.id.clone()).collect();
    let earlier = earlier(state, store, id, &repository).await?;
    Ok(RepositoryAccess { repository, password, variables, source_passwords, recorded, earlier })
}

/// The other repositories in the history of a volume. None of them gets a new backup.
async fn earlier(
    state: &State,
    store: &StoreSettings,
    id: VolumeId,
    own: &str,
) -> Result<Vec<EarlierRepository>> {
    let expired_backups = state.expired_earlier_backups(id);
    let mut repositories = Vec::<EarlierRepository>::new();
    for (owner, backup) in state.backup_history(id).into_iter().rev() {
        let url = backup.repository.clone();
        let is_listed = url == own || repositories.iter().any(|repository| repository.url == url);
        if is_listed || repositories.len() >= EARLIER_REPOSITORIES {
            continue;
        }
        let Some(name) = RepositoryName::of(&url).filter(|name| name.volume == owner) else { continue };

        let expired = expired_backups
            .iter()
            .filter(|(_, expired)| expired.repository == url)
            .map(|(_, expired)| expired.id.clone())
            .collect();
        let passwords = passwords_of(store, name).await?;
        repositories.push(EarlierRepository { url, passwords, expired });
    }
    Ok(repositories)
}

/// The passwords of a repository under the org's password and its former ones.
async fn passwords_of(store: &StoreSettings, name: RepositoryName) -> Result<Vec<String>> {
    let mut passwords = vec![derive(&store.password, name).await?];
    for former in &store.former_passwords {
        passwords.push(derive(former, name).await?);
    }
    Ok(passwords)
}

/// The repository for new backups of a volume.
fn current_repository(
    store: &StoreSettings,
    lent: &BTreeMap<VolumeId, u32>,
    volume: VolumeId,
) -> RepositoryName {
    RepositoryName { volume, generation: store.generation + lent.get(&volume).copied().unwrap_or(0) }
}

/// For each volume of an org, how often another node was given one of its passwords for a restore. No count ever falls,
/// since a volume takes over the count of the restores that are forgotten.
fn password_loan_counts(state: &State, org: OrgId) -> BTreeMap<VolumeId, u32> {
    let lenders =
        state.volumes.all.iter().filter(|(_, volume)| volume.org == org && volume.forgotten_loans > 0);
    let mut counts: BTreeMap<VolumeId, u32> =
        lenders.map(|(id, volume)| (*id, volume.forgotten_loans)).collect();
    for reader in state.volumes.all.values().filter(|volume| volume.org == org) {
        for name in reader.origin.repositories().into_iter().filter_map(RepositoryName::of) {
            if state.volumes.get(name.volume).is_some_and(|owner| owner.node != reader.node) {
                *counts.entry(name.volume).or_insert(0) += 1;
            }
        }
    }
    counts
}

/// The passwords that the repositories of a restore may have, until the volume is filled.
async fn source_passwords(state: &State, store: &StoreSettings, volume: &Volume) -> Result<Vec<String>> {
    let Origin::Backup { repository, id, sequels, .. } = &volume.origin else { return Ok(Vec::new()) };
    let Some(name) = RepositoryName::of(repository) else { return Ok(Vec::new()) };

    // Either an operator has named the repository, or a node has reported it. In the second case it must belong to the
    // volume that has the backup.
    let is_named_by_operator = volume.as_of.is_none();
    let owner = state.volumes.get(name.volume);
    let owner_has_backup =
        owner.is_some_and(|owner| owner.report.backups.iter().any(|backup| backup.id == *id));
    if volume.ready.is_some() || !(is_named_by_operator || owner_has_backup) {
        return Ok(Vec::new());
    }

    // The log has checked that each sequel is in the repository of a promoted standby.
    let mut passwords = passwords_of(store, name).await?;
    for name in sequels.iter().filter_map(|sequel| RepositoryName::of(&sequel.repository)) {
        passwords.extend(passwords_of(store, name).await?);
    }
    Ok(passwords)
}

/// The password of a repository: see [`RepositoryName`].
async fn derive(org_password: &str, name: RepositoryName) -> Result<String> {
    let org_password = org_password.to_owned();
    let salt = name.salt();
    let key: [u8; 32] = Sha256::new_with_prefix(salt).chain_update(&org_password).finalize().into();
    if let Some(password) = cached_password(&key) {
        return Ok(password);
    }

    // Another request may have derived the same password during the wait.
    let turn = DERIVING.acquire().await.expect("it is never closed");
    if let Some(password) = cached_password(&key) {
        return Ok(password);
    }

    // The thread keeps the turn and stores the result, even if the request is cancelled.
    let derivation = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        let password = scrypt_password(&org_password, &salt);
        cache_password(key, password.clone());
        password
    });
    derivation
        .await
        .map_err(|error| refused(Code::Internal, format!("cannot derive a backup password: {error}")))
}

fn scrypt_password(org_password: &str, salt: &[u8]) -> String {
    let (log_n, r, p) = RepositoryName::SCRYPT;
    let params = scrypt::Params::new(log_n, r, p).expect("the parameters are valid");
    let mut bytes = [0u8; 64];
    scrypt::scrypt(org_password.as_bytes(), salt, &params, &mut bytes).expect("the length is valid");
    hex::encode(bytes)
}

fn cached_password(key: &[u8; 32]) -> Option<String> {
    PASSWORDS.lock().get(key).cloned()
}

fn cache_password(key: [u8; 32], password: String) {
    let mut passwords = PASSWORDS.lock();
    if passwords.len() >= CACHED_PASSWORDS {
        passwords.pop_first();
    }
    passwords.insert(key, password);
}

/// Lists the ways in which one node could read or destroy the backups that other nodes have made for an org.
pub(super) fn problems(state: &State, org: OrgId, store: &StoreSettings) -> Vec<VolumeProblem> {
    // Another node that restores a backup is lent the password of the volume's repository, and the volume then gets a
    // new password. Find the volumes whose newest backup still has a former password.
    let loan_counts = password_loan_counts(state, org);
    let mut with_former_password = Vec::new();
    let mut nodes = BTreeSet::<NodeId>::new();
    for (id, volume) in state.volumes.all.iter().filter(|(_, volume)| volume.org == org && !volume.is_gone())
    {
        nodes.insert(volume.node);
        let newest_repository =
            volume.report.backups.last().and_then(|backup| RepositoryName::of(&backup.repository));
        let has_former_password =
            newest_repository.is_some_and(|name| name != current_repository(store, &loan_counts, *id));
        if volume.is_current() && has_former_password {
            with_former_password.push(volume.label.clone());
        }
    }

    let mut problems = Vec::new();
    if let Some(labels) = join_with_limit(with_former_password.into_iter()) {
        let what =
            format!("the newest backup of {labels} opens with a former password, which other nodes may have");
        problems.push(VolumeProblem::new(what, "holdfast volumes backup NAME, once its node is online"));
    }

    // Nodes without a key of their own share their access to the store, which matters only if there are several nodes.
    let without_own_key = nodes.into_iter().filter(|node| store.key_of(*node).is_none());
    if state.nodes.len() > 1
        && let Some(names) = join_with_limit(without_own_key.map(|node| node_name(state, node)))
    {
        let cause = if store.is_s3() { "the store's access key" } else { "the store's directory" };
        let hint = if store.is_s3() {
            let set = format!("holdfast volumes store set {}", store.url);
            format!("{set} --node NODE, with a key that writes only below URL/NODE_ID")
        } else {
            "holdfast volumes store set s3://BUCKET/PREFIX --replace".to_owned()
        };
        let what = format!("any node with {cause} can delete or overwrite the backups of volumes on {names}");
        problems.push(VolumeProblem::new(what, &hint));
    }
    problems
}

/// The first names, and the number of the others; `None` if there are none.
pub(super) fn join_with_limit(mut names: impl Iterator<Item = String>) -> Option<String> {
    let first: Vec<String> = names.by_ref().take(LISTED_NAMES_MAX).collect();
    match names.count() {
        0 if first.is_empty() => None,
        0 => Some(first.join(", ")),
        more => Some(format!("{} and {more} more", first.join(", "))),
    }
}
