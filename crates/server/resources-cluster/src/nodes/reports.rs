//! Reports of nodes: heartbeats, and state changes of their instances.

use crate::nodes::plans;
use axum::extract::State;
use holdfast_api::{
    Code, LeaseAnswer, ReportAnswer, ReportRequest, graphs::Measurements, upgrades::VersionReport,
};
use holdfast_domain::{Command, Feature, InstanceCommand, upgrades::Process};
use holdfast_server_core::heartbeats::LogRef;
use holdfast_server_http::{
    Caller, Http, RawRequest, Result, Versioned,
    node_roles::{self, check_agent},
    refused, submission,
};
use holdfast_types::{
    ByteSize, HostPattern, InstanceId, limits,
    plan::{Change, Lease, NodeRole, Transition},
    run::RunEnd,
};
use std::collections::BTreeMap;

/// `POST /v1/node/lease`: renews the lease of a node role and records its measurements. Nothing is written to the log.
pub(crate) async fn lease(
    State(http): State<Http>,
    caller: Caller,
    request: RawRequest,
) -> Result<Versioned<LeaseAnswer>> {
    let node = caller.node()?;
    let lease: Lease = request.json()?;

    // A lease without `held` identifies the node's plan only by its generation.
    let held_plan = lease.held.clone().unwrap_or(lease.generation.into());
    let held_plan = plans::validate_plan_id(held_plan)?;
    node_roles::check_role(&http.core.state(), node, lease.role)?;
    let state = plans::state_for_plan(&http, &held_plan).await?;

    let now = http.core.heartbeat_time();
    if lease.held.as_ref().is_some_and(|held| http.core.is_state_behind(&state, held)) {
        return Err(refused(Code::Unavailable, "this server has not caught up with its log yet"));
    }
    let identity = http.core.cluster_id();
    http.core.heartbeats().record_lease(node, &lease, now, LogRef { state: &state, identity: &identity });

    // The same body also carries measurements. They are parsed separately, so that invalid ones do not cost the node
    // its lease.
    let measurements: Measurements = serde_json::from_slice(&request.body).unwrap_or_default();
    if let Some(host) = measurements.host
        && host.memory_size_bytes > 0
    {
        let memory_mib = host.memory_size_bytes / (1024 * 1024);
        http.core.heartbeats().record_machine_memory(node, ByteSize::from_mib(memory_mib));
    }
    http.graphs.record(&http.core, &state, node, &lease, &measurements);
    if lease.role == NodeRole::Edge
        && let Some(traffic) = &measurements.traffic
    {
        http.failed_requests.record(&state, traffic);
    }

    let process = Process::Node(node, lease.role);
    let version: VersionReport = serde_json::from_slice(&request.body).unwrap_or_default();
    if let Some(cluster) = &http.cluster
        && let Some(installation) = version.installation
    {
        cluster.versions().record(process, installation);
    }

    let mut answer = LeaseAnswer {
        generation: plans::newest_generation(&state, node, lease.role).unwrap_or_default(),
        server_time: now,
        installer: state.upgrades.installer_plan(process, &identity),
        cluster: identity,
        servers: http.api_addresses(),
        renew_in: http.core.heartbeats().renew_in(&state, node, lease.role, now),
        reserved: None,
        server_names: None,
        console_host: None,
        instance_sources: None,
        instance_sources_digest: None,
        wants_answers: lease.role == NodeRole::Edge && state.supports(Feature::V1_1),
    };

    if lease.role == NodeRole::Edge {
        let heartbeats = http.core.heartbeats();
        answer.reserved = heartbeats.reserved_on(&state, node);
        answer.server_names = Some(heartbeats.with_leases(|observed| observed.server_names.clone()));
        answer.console_host = state.certificates.console.as_ref().and_then(HostPattern::exact);

        // The edge sends a digest of the source addresses that it knows for instances. The full list is sent back only
        // if that digest is outdated.
        let sources = heartbeats.instance_sources(&state);
        answer.instance_sources_digest = Some(sources.digest(&lease.ports.addresses));
        if answer.instance_sources_digest != lease.instance_sources_digest {
            answer.instance_sources = Some(sources.list(&lease.ports.addresses));
        }
    }

    Ok(Versioned::new(state.head, answer))
}

/// `POST /v1/node/report`: what is accepted is durable or outdated.
pub(crate) async fn report(
    State(http): State<Http>,
    caller: Caller,
    request: RawRequest,
) -> Result<Versioned<ReportAnswer>> {
    let node = caller.node()?;
    let ReportRequest { mut transitions } = request.json()?;
    if transitions.len() > limits::REPORT_BATCH {
        let detail = format!(
            "too many transitions in one report: {} (maximum {})",
            transitions.len(),
            limits::REPORT_BATCH
        );
        return Err(refused(Code::TooMany, detail));
    }
    check_agent(&http, node)?;

    transitions.iter_mut().for_each(shorten);
    let accepted = highest(&transitions);
    http.graphs.record_kills(&http.core, &http.core.state(), node, &transitions);
    let command = Command::Instance(InstanceCommand::Report { node, transitions });
    let event = submission::decide(&http, caller.actor(), None, command).await?;
    Ok(Versioned::new(event, ReportAnswer { accepted }))
}

fn highest(transitions: &[Transition]) -> BTreeMap<InstanceId, u64> {
    let mut highest = BTreeMap::new();
    for transition in transitions {
        let sequence: &mut u64 = highest.entry(transition.instance).or_default();
        *sequence = (*sequence).max(transition.sequence);
    }
    highest
}

/// Limits the length of a detail, since it stays in the log.
fn shorten(transition: &mut Transition) {
    let is_end = matches!(transition.change, Change::Ended(_));
    let chars_max = if is_end { limits::RUN_END_CHARS } else { limits::DETAIL_CHARS };
    match &mut transition.change {
        Change::Waiting { detail, .. }
        | Change::Unready { detail }
        | Change::Crashed { detail, .. }
        | Change::Failed { detail, .. }
        | Change::Ended(RunEnd { detail, .. }) => {
            if let Some((end, _)) = detail.char_indices().nth(chars_max) {
                detail.truncate(end);
            }
        }
        Change::Preparing | Change::Booting | Change::Ready | Change::Stopped | Change::Collected => {}
        Change::Restarting | Change::Finished => {}
    }
}
