//! The one list of problems, which `holdfast doctor` and the console's overview print
//! (docs/internals/status.md).
//!
//! Invariant: the list shows a caller only what the operations for servers, hosts, backups and apps would show.

pub(crate) mod hosts;
pub mod servers;

use crate::{cluster, recovery, upgrades};
use holdfast_api::{Check, Fault, Passed, ProblemList};
use holdfast_domain::view;
use holdfast_server_http::{Permission, Read, Result};
use holdfast_types::{OrgId, RoleScope};
use std::{cmp::Reverse, collections::BTreeSet};

/// Problems in one list. The least urgent ones are left out and counted.
pub const PROBLEMS_MAX: usize = 2000;

/// `GET /v1/orgs/{org}/problems`
pub(crate) async fn of_org(read: Read, org: OrgId) -> Result<ProblemList> {
    let mut list = cluster_problems(&read).await;
    holdfast_resources_apps::problems::add(&read, org, &mut list).await?;
    Ok(finished(list))
}

/// `GET /v1/cluster/problems`
pub(crate) async fn of_cluster(read: Read, (): ()) -> Result<ProblemList> {
    Ok(finished(cluster_problems(&read).await))
}

/// Runs the health checks of the cluster. Checks that the caller may not see are listed as forbidden instead.
async fn cluster_problems(read: &Read) -> ProblemList {
    let may_read = read.caller.may(&read.state, Permission::Read, &RoleScope::Cluster);
    let may_read_server = read.caller.may(&read.state, Permission::ReadServer, &RoleScope::Cluster);
    let mut list = ProblemList::default();

    if may_read {
        add_servers(read, &mut list).await;
    } else {
        list.forbidden.extend([Check::Members, Check::Views]);
    }

    if may_read_server {
        hosts::add(read, &mut list);
        add_recovery(read, &mut list).await;
    } else {
        list.forbidden.extend([Check::Recovery, Check::Nodes]);
    }
    list
}

/// Checks the servers, their versions and their views.
pub(crate) async fn add_servers(read: &Read, list: &mut ProblemList) {
    // These two run concurrently, because each waits for answers from the other servers.
    let (status, versions) = tokio::join!(cluster::status_of(&read.http), version_faults(read));
    if read.caller.may(&read.state, Permission::ReadServer, &RoleScope::Cluster) {
        list.problems.extend(versions.into_iter().map(Into::into));
    }

    match status {
        Ok(status) => servers::add(&status, list),
        Err(error) => list.problems.push(Fault::unchecked(Check::Members, &error.problem).into()),
    }
    add_views(read, list);
}

/// Only the leader knows the versions of nodes.
async fn version_faults(read: &Read) -> Vec<Fault> {
    let Some(cluster) = &read.http.cluster else { return Vec::new() };
    if !read.http.core.leads() {
        return Vec::new();
    }

    let survey = cluster.survey(&read.state).await;
    let faults = upgrades::faults(&read.state, &survey, cluster.versions().newest());
    faults.into_iter().map(|state| Fault::Version { state }).collect()
}

fn add_views(read: &Read, list: &mut ProblemList) {
    read.http.core.with_views(|views| {
        for name in view::NAMES {
            if let Some(quarantine) = views.quarantined(name) {
                let fault =
                    Fault::ViewQuarantined { name: name.to_owned(), detail: quarantine.fault.to_string() };
                list.problems.push(fault.into());
            }
        }

        let slowest = view::NAMES.iter().filter_map(|name| views.checkpoint(name)).min();
        let behind = slowest.map_or(0, |checkpoint| read.state.head.get().saturating_sub(checkpoint.get()));
        list.passed.push(Passed::Views { count: view::NAMES.len() as u32, behind });
    });
}

/// Checks what the loss of a machine would cost.
pub(crate) async fn add_recovery(read: &Read, list: &mut ProblemList) {
    // Only the leader knows how far backups are. Another server lists that it does not lead.
    if !read.http.core.leads() {
        return;
    }
    let status = recovery::status(read).await;
    let mut losses = Some(status.losses.clone());
    for problem in status.problems {
        list.problems.push(Fault::Unrecoverable { problem, losses: losses.take() }.into());
    }
    list.passed.push(Passed::Recovery { losses: status.losses });
}

/// Sorts and bounds the list. A check with a problem has not passed.
pub fn finished(mut list: ProblemList) -> ProblemList {
    let failed: BTreeSet<Check> = list.problems.iter().map(|row| row.fault.check()).collect();
    // An entry for microVMs speaks only of some hosts.
    list.passed.retain(|passed| passed.check() == Check::Microvms || !failed.contains(&passed.check()));
    list.problems.sort_by_key(|row| Reverse(row.severity));
    list.omitted = list.problems.len().saturating_sub(PROBLEMS_MAX) as u32;
    list.problems.truncate(PROBLEMS_MAX);
    list
}
