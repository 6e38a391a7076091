//! What stays on the machine of a server that is removed, and what still points at that machine.
//!
//! The removal destroys none of this, so it only says so. Switching the machine off would.

use super::pin;
use holdfast_domain::State;
use holdfast_resources_apps::volumes::store_check;
use holdfast_server_cluster::Cluster;
use holdfast_server_core::LISTED_NAMES_MAX;
use holdfast_server_http::Http;
use holdfast_types::NodeId;
use std::collections::BTreeSet;

/// The sentences for the explanation of removing the server `leaving`, after which `remaining` vote.
pub(super) async fn remarks(
    http: &Http,
    cluster: &Cluster,
    leaving: NodeId,
    remaining: &[NodeId],
) -> Vec<String> {
    let members = cluster.log().status().members;
    let Some(name) = members.get(&leaving).map(|member| &member.name) else { return Vec::new() };
    let state = http.core.state();
    let mut remarks = Vec::new();

    if state.nodes.values().any(|node| node.name.as_str() == name) {
        remarks.push(format!(
            "The node {name} stays in the cluster, with its instances and volumes. Before you switch the machine off, \
             run: holdfast nodes drain {name} --move-data"
        ));
    }

    // Only the leader writes the backups of the log, and it can look at no other disks than its own.
    if leaving == cluster.node_id() {
        for folder in backup_destinations(cluster, &state).iter().take(LISTED_NAMES_MAX) {
            if store_check::on_own_machine(http, folder).await.is_some() {
                remarks.push(format!(
                    "The backups in {folder} are on a disk of {name}, and do not move. Copy that folder to the same \
                     path on the next leader's machine, or further backups will fail."
                ));
            }
        }
    }

    let founder = state.members.iter().min_by_key(|(_, member)| member.admitted);
    if founder.is_some_and(|(node, _)| *node == leaving) {
        remarks.push(format!(
            "The first owner's token is saved on {name}, and is the only way in if no admin can log in. To keep \
             another, run: holdfast tokens create rescue --role owner --expires-in 3650d"
        ));
    }

    remarks.push(format!(
        "Refused and denied requests are recorded only in the audit journal of {name}. To keep them, first run: \
         holdfast audit --all --json"
    ));

    let mut other_urls = remaining.iter().flat_map(|node| cluster.api_addresses_of(*node, pin(http)));
    if let Some(url) = other_urls.next() {
        remarks.push(format!("If a script or a CI job has the address of {name}, change that to {url}"));
    }
    remarks
}

/// The folders and buckets that get backups: the stores, and the destination of this server's `--backup-to`.
fn backup_destinations(cluster: &Cluster, state: &State) -> BTreeSet<String> {
    let mut destinations = BTreeSet::new();
    for store in state.volumes.stores.values().chain(&state.volumes.cluster_store) {
        destinations.insert(store.url.clone());
    }

    if let Some(report) = cluster.report().backup
        && !destinations.iter().any(|store| report.place.starts_with(store))
    {
        destinations.insert(report.place);
    }
    destinations
}
