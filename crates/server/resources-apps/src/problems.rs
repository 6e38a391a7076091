//! The problems of an org that a caller may see: its environments, routes, certificates and backup store.
//!
//! Invariant: an environment that is degraded, down or unknown has a problem of its own, or is among those that the
//! problem of a host, link, edge or certificate affects.

use crate::{certificates, environments::org_status, git, memory_caps, volumes::backup_store};
use holdfast_api::{
    CertificateFault, CertificateRow, CertificateState, Check, Fault, NodeFault, Passed, ProblemList,
};
use holdfast_domain::{
    Feature, State,
    plan::Difference,
    routes::{coalescing, ports::proxies_have_certificates},
};
use holdfast_server_http::{Permission, Read, Result, status_cache::Freshness};
use holdfast_types::{
    EnvHealth, HostPattern, OrgId, Timestamp,
    env_fault::{ClosureCause, EnvFault, RouteClosure},
    manifest::EnvLabel,
    plan::RouteMatch,
};
use std::{cmp::Reverse, collections::BTreeMap};

/// Adds the problems of an org to a list, which may already hold the problems of the cluster.
pub async fn add(read: &Read, org: OrgId, list: &mut ProblemList) -> Result<()> {
    add_apps(read, org, Freshness::Current, list).await?;
    add_backup_store(read, org, list).await;
    Ok(())
}

/// Adds the problems of the environments, routes and certificates of an org. All of these are known from memory.
pub async fn add_apps(read: &Read, org: OrgId, freshness: Freshness, list: &mut ProblemList) -> Result<()> {
    let status = org_status::cached(read, org, freshness).await?;
    let mut entries = org_status::visible(read, org, &status);
    entries.sort_by_key(|entry| Reverse(entry.summary.health));

    // Only the leader can judge the health of apps, so only it reports that check as done.
    if read.http.core.leads() {
        list.passed.push(Passed::Apps { count: entries.len() as u32 });
    }
    list.problems.extend(memory_caps::problems(read, org).into_iter().map(Into::into));
    list.problems.extend(git::problems(read, org).into_iter().map(Into::into));

    // Failing certificates are added first, so that the routes which they close can be grouped under them.
    let mut grouping = Grouping::new(list);
    let proxies_end_tls =
        read.http.core.heartbeats().with_leases(|observed| proxies_have_certificates(&read.state, observed));
    if !proxies_end_tls {
        let failing = certificates::rows(read, org, certificates::Selection::Failing);
        grouping.add_certificates(&failing, read.http.core.now());
    }
    for entry in entries {
        let label = EnvLabel { app: entry.summary.app.clone(), env: entry.summary.env.clone() };
        grouping.add_environment(&label, &entry.faults);
    }

    list.passed.push(Passed::Certificates);
    add_routes(read, org, list);
    add_channels(read, org, list);
    Ok(())
}

/// Adds the problems of notification channels, for a caller who may list those.
fn add_channels(read: &Read, org: OrgId, list: &mut ProblemList) {
    let state = &read.state;
    let may_list =
        state.org_scope(org).is_some_and(|scope| read.caller.may(state, Permission::ReadServer, &scope));
    // The command line of version 1.0 cannot read a list with these faults.
    if may_list && state.supports(Feature::V1_1) {
        list.problems.extend(channel_faults(state, org).into_iter().map(Into::into));
    }
}

fn channel_faults(state: &State, org: OrgId) -> Vec<Fault> {
    let mut faults = Vec::new();
    let mut has_channel = false;
    for webhook in state.webhooks.all.values() {
        if webhook.org != org || webhook.channel.is_none() || webhook.is_heartbeat() {
            continue;
        }
        has_channel = true;
        if let Some(why) = &webhook.suspended {
            faults.push(Fault::ChannelSuspended { name: webhook.name.clone(), detail: why.to_string() });
        }
    }

    if !has_channel {
        faults.push(Fault::NoChannel);
    }
    faults
}

fn add_routes(read: &Read, org: OrgId, list: &mut ProblemList) {
    let state = &read.state;
    let observed = read.http.core.heartbeats().snapshot();
    let routes: Vec<_> = state.routes.values().filter(|route| read.shows(org, route.env)).collect();
    let covering = routes.iter().filter_map(|route| {
        let detail = coalescing::warning(state, &observed, route)?;
        let env = state.envs.get(&route.env)?;
        let env = EnvLabel { app: state.apps.get(&env.app)?.name.clone(), env: env.name.clone() };
        Some(Fault::CertificateCoversOthers { host: route.matches.host()?, env, detail })
    });
    list.problems.extend(covering.map(Into::into));
    list.passed.push(Passed::Routes { count: routes.len() as u32 });
}

/// Adds the problems of the backup store of an org.
pub async fn add_backup_store(read: &Read, org: OrgId, list: &mut ProblemList) {
    if !read.caller.reaches(&read.state, read.state.org_scope(org)) {
        list.forbidden.push(Check::Volumes);
    } else if let Some(store) = backup_store::row(read, org).await {
        list.passed.push(Passed::Volumes { url: store.url, backups: store.backups as u32 });
        list.problems.extend(store.problems.into_iter().map(|problem| Fault::BackupStore { problem }.into()));
    }
}

/// What several environments can suffer from together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SharedCause {
    Node(String),
    /// The names are sorted.
    Link([String; 2]),
    LinksUnknown,
    NotLeader,
    /// What an edge reports for all routes that it cannot serve.
    Edge(String),
    /// A host has no valid certificate.
    Certificate(HostPattern),
}

impl SharedCause {
    fn of_env_fault(fault: &EnvFault) -> Option<Self> {
        match fault {
            EnvFault::LinkDown { nodes } => Some(Self::Link(nodes.clone())),
            EnvFault::LinksUnknown => Some(Self::LinksUnknown),
            EnvFault::NotLeader => Some(Self::NotLeader),
            _ => fault.node().map(|name| Self::Node(name.to_owned())),
        }
    }

    fn of_cluster_fault(fault: &Fault) -> Option<Self> {
        match fault {
            Fault::Host { name, state: NodeFault::LinkDown { peer, .. } } => {
                let mut nodes = [name.to_string(), peer.to_string()];
                nodes.sort();
                Some(Self::Link(nodes))
            }
            Fault::Host { name, .. } if fault.check() == Check::Nodes => Some(Self::Node(name.to_string())),
            Fault::Infrastructure { fault } => Self::of_env_fault(fault),
            _ => None,
        }
    }
}

/// Makes one problem of one cause, however many environments it affects.
pub struct Grouping<'a> {
    list: &'a mut ProblemList,
    /// The index of each cause in the list.
    causes: BTreeMap<SharedCause, usize>,
}

impl<'a> Grouping<'a> {
    pub fn new(list: &'a mut ProblemList) -> Self {
        let mut causes = BTreeMap::new();
        for (index, row) in list.problems.iter().enumerate() {
            if let Some(cause) = SharedCause::of_cluster_fault(&row.fault) {
                causes.entry(cause).or_insert(index);
            }
        }
        Self { list, causes }
    }

    /// Returns the index of the new problem.
    fn push(&mut self, fault: Fault) -> usize {
        self.list.problems.push(fault.into());
        self.list.problems.len() - 1
    }

    /// A certificate with several names is one problem.
    pub fn add_certificates(&mut self, rows: &[CertificateRow], now: Timestamp) {
        let mut listed = BTreeMap::<&str, usize>::new();
        for row in rows {
            let Some(fault) = certificate_fault(row, now) else { continue };
            let key = match &row.certificate {
                Some(certificate) => certificate.fingerprint.as_str(),
                None => row.name.as_str(),
            };
            let index = *listed.entry(key).or_insert_with(|| self.push(fault));
            self.causes.insert(SharedCause::Certificate(row.name.clone()), index);
        }
    }

    pub fn add_environment(&mut self, env: &EnvLabel, faults: &[Difference]) {
        let has_process_down = faults
            .iter()
            .any(|line| matches!(line.fault, EnvFault::Process { .. }) && line.health == EnvHealth::Down);

        for Difference { health, fault, .. } in faults {
            if let Some(cause) = SharedCause::of_env_fault(fault) {
                self.affect(cause, env, || Fault::Infrastructure { fault: fault.clone() });
                continue;
            }

            let has_listed_cause = match fault {
                EnvFault::RouteClosed { route, causes } => self.add_closed_route(env, route, causes),
                // The process that is down is the cause of a route's fault, and is listed itself.
                _ => has_process_down && fault.route().is_some(),
            };
            if !has_listed_cause {
                self.push(Fault::Environment { env: env.clone(), health: *health, fault: fault.clone() });
            }
        }
    }

    /// Counts a closed route with the problem of its edge or certificate. Returns whether either explains it.
    fn add_closed_route(&mut self, env: &EnvLabel, route: &RouteMatch, closures: &[RouteClosure]) -> bool {
        let certificate_problem =
            route.host().and_then(|host| self.causes.get(&SharedCause::Certificate(host)).copied());

        let mut is_explained = false;
        for RouteClosure { cause, detail } in closures {
            if *cause == ClosureCause::Edge {
                self.affect(SharedCause::Edge(detail.clone()), env, || Fault::RoutesClosed {
                    detail: detail.clone(),
                });
                is_explained = true;
            } else if *cause == ClosureCause::NoCertificate
                && let Some(index) = certificate_problem
            {
                self.add_affected(index, env);
                is_explained = true;
            }
        }
        is_explained
    }

    /// Counts an environment with the problem of a cause, which is added if it is not listed yet.
    fn affect(&mut self, cause: SharedCause, env: &EnvLabel, fault: impl FnOnce() -> Fault) {
        let index = self.causes.get(&cause).copied().unwrap_or_else(|| self.push(fault()));
        self.causes.insert(cause, index);
        self.add_affected(index, env);
    }

    fn add_affected(&mut self, index: usize, env: &EnvLabel) {
        let affects = &mut self.list.problems[index].affects;
        if affects.last() != Some(env) {
            affects.push(env.clone());
        }
    }
}

/// The problem of a certificate, if it has one. A first order that is still under way is none.
fn certificate_fault(row: &CertificateRow, now: Timestamp) -> Option<Fault> {
    let left = row.certificate.as_ref().map_or(now, |certificate| certificate.not_after).since(now);
    let state = match (row.state, &row.error) {
        (CertificateState::Expired, _) => CertificateFault::Expired,
        (CertificateState::Missing, Some(_)) => CertificateFault::Missing,
        (CertificateState::Expiring, _) => CertificateFault::Expiring(left),
        (CertificateState::Valid, Some(_)) if row.last_try.is_some() => CertificateFault::NotRenewed(left),
        _ => return None,
    };

    let mut names = row.certificate.iter().flat_map(|certificate| &certificate.names);
    let name = names.find(|name| name.covers(row.name.as_str())).unwrap_or(&row.name);
    Some(Fault::Certificate { name: name.clone(), state, error: row.error.clone() })
}
