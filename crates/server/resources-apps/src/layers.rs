//! The writable layers that hosts keep of instances that have ended. Their files are relayed like those of volumes.

use crate::volumes::copy::Copy;
use axum::{extract, http::request::Parts, response::Response};
use holdfast_api::{
    KeptLayerRow, Page,
    volume_copy::{CopyAsk, CopyOf, Direction, LayerQuery, LayerRead},
};
use holdfast_domain::{Feature, State};
use holdfast_server_http::{
    Caller, FromPath as _, Http, PathParams, Query, Read, Result, Stopping, instance_access,
    lookup::EnvironmentRef, missing,
};
use holdfast_types::{EnvId, InstanceId, NodeId, layer::LAYER_KEPT};

/// `GET …/layers`
pub(crate) async fn list(read: Read, env: EnvironmentRef) -> Result<Page<KeptLayerRow>> {
    let observed = read.http.core.heartbeats().snapshot();
    let mut rows = Vec::new();
    for (id, status) in &observed.nodes {
        let (Some(node), Some(agent)) = (read.state.nodes.get(id), &status.agent) else { continue };
        for layer in agent.layers.iter().filter(|layer| layer.env == env.id) {
            let row = KeptLayerRow {
                instance: layer.instance,
                process: layer.process.clone(),
                release: layer.release,
                node: node.name.clone(),
                size: layer.size,
                ended: layer.ended,
                kept_until: layer.ended.plus(LAYER_KEPT),
            };
            rows.push((layer.instance.to_string(), row));
        }
    }
    rows.sort_by(|one, other| one.0.cmp(&other.0));
    Ok(read.page(rows))
}

/// `POST …/layers/{id}/copy-out`
pub(crate) async fn copy_out(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    stopping: Stopping,
    path: PathParams,
    Query(query): Query<LayerQuery>,
    parts: Parts,
) -> Result<Response> {
    let state = http.core.state();
    let env = EnvironmentRef::find(&state, &caller, &path)?;
    let text = &path["id"];
    let found = text.parse().ok().and_then(|id| Some((id, locate(&state, env.id, id, &query)?)));
    let Some((instance, (node, release))) = found else {
        return Err(missing(format_args!("a layer of {text}")));
    };

    // The instance may have written there all that it could read. For a release that is forgotten, all others stand.
    let known: Vec<_> = env.record.releases.iter().filter_map(|id| state.releases.get(id)).collect();
    let is_forgotten = known.iter().all(|other| other.number != release);
    for checked in known.into_iter().filter(|other| is_forgotten || other.number == release) {
        instance_access::check_session(&http, &caller, checked).await?;
    }

    let LayerQuery { path, before_reset, list, .. } = query;
    let ask = CopyAsk {
        ask: http.log_relay.number(),
        of: CopyOf::Layer(LayerRead { instance, env: env.id, release, before_reset, list }),
        direction: Direction::Out,
        path,
        keep_owners: false,
        source: None,
        server: None,
    };
    Copy { node, node_name: state.nodes[&node].name.to_string(), ask }
        .relay_out(http, caller, stopping, parts)
        .await
}

/// The node and the release of an instance's layer. Only the leader has the leases that list kept layers, so the client names
/// those of an instance that has ended, and the agent checks them.
fn locate(state: &State, env: EnvId, id: InstanceId, query: &LayerQuery) -> Option<(NodeId, u32)> {
    if let Some((node, release)) = query.node.as_ref().zip(query.release) {
        return Some((*state.node_names.get(node)?, release));
    }

    // An agent of version 1.1 cannot read such a request. One that lists layers is newer.
    let instance =
        state.instances.get(&id).filter(|instance| instance.env == env && state.supports(Feature::V1_2))?;
    state.nodes.get(&instance.node)?;
    Some((instance.node, state.releases.get(&instance.release)?.number))
}
