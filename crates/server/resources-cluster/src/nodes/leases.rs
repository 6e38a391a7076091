//! Renewals of leases. Nothing is written to the log.
//!
//! A ping stands for the last whole lease of its role. The server records that lease again, so both kinds of renewal have
//! the same effect.

use crate::nodes::plans;
use axum::{
    extract,
    response::{IntoResponse, Response},
};
use holdfast_api::{
    Code, LeaseAnswer,
    graphs::{HostUsage, Measurements, Traffic},
    renewals::{Ping, PingAnswer, RenewalAnswer, SourcesUpdate},
    routes,
};
use holdfast_domain::{Feature, State, hosts::InstanceSources, upgrades::Process};
use holdfast_server_core::heartbeats::LogRef;
use holdfast_server_http::{
    Caller, Http, RawRequest, Result, Versioned,
    known_leases::{KNOWN_LEASE_BYTES_MAX, KnownLease},
    node_roles, refused,
    shared_plans::DeltaSupport,
};
use holdfast_types::{
    ByteSize, HostPattern, NodeId, Timestamp,
    plan::{Lease, NodeRole},
    upgrade::Installation,
};
use std::sync::Arc;

/// What the body of a whole renewal has besides the lease.
#[derive(Default, serde::Deserialize)]
struct Extras {
    host: Option<HostUsage>,
    traffic: Option<Traffic>,
    installation: Option<Installation>,
}

/// A lease that was recorded.
struct Renewed {
    state: Arc<State>,
    now: Timestamp,
}

/// `POST /v1/node/lease`: renews the lease of a node's role, and records its measurements.
pub(crate) async fn renew(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    request: RawRequest,
) -> Result<Response> {
    let node = caller.node()?;
    match request.parts.headers.get(routes::HOLDFAST_LEASE) {
        Some(id) => {
            Ok(renew_by_ping(&http, node, id.to_str().unwrap_or_default(), &request).await?.into_response())
        }
        None => Ok(renew_whole(&http, node, &request).await?.into_response()),
    }
}

async fn renew_whole(http: &Http, node: NodeId, request: &RawRequest) -> Result<Versioned<RenewalAnswer>> {
    let lease: Lease = request.json()?;
    // The extras are parsed separately, so that invalid ones do not cost the node its lease.
    let Extras { host, traffic, installation } = serde_json::from_slice(&request.body).unwrap_or_default();
    let renewed = record(http, node, &lease, &Measurements { host, traffic }, installation.as_ref()).await?;

    let answer = lasting_answer(http, &renewed.state, node, &lease);
    let known = Box::new(KnownLease { id: new_lease_id(http), lease, installation, answer });
    let deltas = DeltaSupport::of(&request.parts.headers);
    let mut whole = whole_answer(http, &renewed, node, &known, &deltas);

    // Nodes of version 1.0 send no pings.
    if deltas != DeltaSupport::Unsupported && request.body.len() <= KNOWN_LEASE_BYTES_MAX {
        http.known_leases.keep(&renewed.state, node, known);
    } else {
        whole.lease_id = None;
    }
    Ok(Versioned::new(renewed.state.head, whole))
}

async fn renew_by_ping(
    http: &Http,
    node: NodeId,
    id: &str,
    request: &RawRequest,
) -> Result<Versioned<PingAnswer>> {
    let ping: Ping = request.json()?;
    let is_too_large = request.body.len() > KNOWN_LEASE_BYTES_MAX;
    let known = if is_too_large { None } else { http.known_leases.take(node, ping.role, id) };
    let Some(mut known) = known else {
        return Ok(Versioned::new(http.core.state().head, PingAnswer::UnknownLease));
    };

    ping.apply_to(&mut known.lease);
    let renewed = record(http, node, &known.lease, &ping.measurements, known.installation.as_ref()).await?;
    let Renewed { state, now } = &renewed;

    let answer = lasting_answer(http, state, node, &known.lease);
    let ping_answer = if answer == known.answer && !lacks_sources(&known) {
        let renew_in = http.core.heartbeats().renew_in(state, node, ping.role, *now);
        PingAnswer::Unchanged { server_time: *now, renew_in }
    } else {
        // The id changes with the answer. So a node that misses this response is not told later that nothing has changed.
        known.id = new_lease_id(http);
        known.answer = answer;
        let deltas = DeltaSupport::of(&request.parts.headers);
        PingAnswer::Changed(Box::new(whole_answer(http, &renewed, node, &known, &deltas)))
    };

    http.known_leases.keep(state, node, known);
    Ok(Versioned::new(state.head, ping_answer))
}

fn new_lease_id(http: &Http) -> String {
    format!("{:016x}", http.core.random().u128() as u64)
}

/// Checks a lease, and records it with its measurements and the node's version.
async fn record(
    http: &Http,
    node: NodeId,
    lease: &Lease,
    measurements: &Measurements,
    installation: Option<&Installation>,
) -> Result<Renewed> {
    // A lease without `held` identifies the node's plan only by its generation.
    let held_plan = lease.held.clone().unwrap_or(lease.generation.into());
    let held_plan = plans::validate_plan_id(held_plan)?;
    node_roles::check_role(&http.core.state(), node, lease.role)?;
    let state = plans::state_for_plan(http, &held_plan).await?;

    let now = http.core.heartbeat_time();
    if lease.held.as_ref().is_some_and(|held| http.core.is_state_behind(&state, held)) {
        return Err(refused(Code::Unavailable, "this server has not caught up with its log yet"));
    }
    let identity = http.core.cluster_id();
    http.core.heartbeats().record_lease(node, lease, now, LogRef { state: &state, identity: &identity });

    if let Some(host) = measurements.host
        && host.memory_size_bytes > 0
    {
        let memory_mib = host.memory_size_bytes / (1024 * 1024);
        http.core.heartbeats().record_machine_memory(node, ByteSize::from_mib(memory_mib));
    }
    http.graphs.record(&http.core, &state, node, lease, measurements);
    if lease.role == NodeRole::Edge
        && let Some(traffic) = &measurements.traffic
    {
        http.failed_requests.record(&state, traffic);
    }

    if let Some(cluster) = &http.cluster
        && let Some(installation) = installation
    {
        cluster.versions().record(Process::Node(node, lease.role), installation.clone());
    }
    Ok(Renewed { state, now })
}

/// The parts of the answer that stay the same at rest: all but the times and the list of instance sources.
fn lasting_answer(http: &Http, state: &State, node: NodeId, lease: &Lease) -> LeaseAnswer {
    let identity = http.core.cluster_id();
    let mut answer = LeaseAnswer {
        generation: plans::newest_generation(state, node, lease.role).unwrap_or_default(),
        server_time: Timestamp::ZERO,
        installer: state.upgrades.installer_plan(Process::Node(node, lease.role), &identity),
        cluster: identity,
        servers: http.api_addresses(),
        renew_in: None,
        reserved: None,
        server_names: None,
        console_host: None,
        instance_sources: None,
        instance_sources_digest: None,
        wants_answers: lease.role == NodeRole::Edge && state.supports(Feature::V1_1),
        wants_data: lease.role == NodeRole::Agent && state.supports(Feature::V1_2),
        purged: lease.layers.iter().map(|layer| layer.env).filter(|env| state.is_purged(*env)).collect(),
    };

    if lease.role == NodeRole::Edge {
        let heartbeats = http.core.heartbeats();
        answer.reserved = heartbeats.reserved_on(state, node);
        answer.server_names = Some(heartbeats.with_leases(|observed| observed.server_names.clone()));
        answer.console_host = state.certificates.console.as_ref().and_then(HostPattern::exact);
        answer.instance_sources_digest =
            Some(heartbeats.instance_sources(state).digest(&lease.ports.addresses));
    }
    answer
}

/// Whether the lease is that of an edge whose list of the networks that instances connect from is outdated.
fn lacks_sources(known: &KnownLease) -> bool {
    known.lease.role == NodeRole::Edge
        && known.answer.instance_sources_digest != known.lease.instance_sources_digest
}

fn whole_answer(
    http: &Http,
    renewed: &Renewed,
    node: NodeId,
    known: &KnownLease,
    deltas: &DeltaSupport,
) -> RenewalAnswer {
    let Renewed { state, now } = renewed;
    let heartbeats = http.core.heartbeats();
    let renew_in = heartbeats.renew_in(state, node, known.lease.role, *now);
    let mut answer = LeaseAnswer { server_time: *now, renew_in, ..known.answer.clone() };

    let mut sources_update = None;
    if lacks_sources(known) {
        let sources = heartbeats.instance_sources(state);
        let addresses = &known.lease.ports.addresses;
        match deltas {
            DeltaSupport::Supported { base } => {
                let shared = http.shared_plans.instance_sources(&sources).update_from(base.as_ref());
                sources_update = Some(SourcesUpdate { shared, own: InstanceSources::own_part(addresses) });
            }
            DeltaSupport::Unsupported => answer.instance_sources = Some(sources.list(addresses)),
        }
    }
    RenewalAnswer { answer, lease_id: Some(known.id.clone()), sources_update }
}
