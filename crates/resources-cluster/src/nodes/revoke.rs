//! Revokes a node whose host is no longer trusted, and lists what that host knew.
//!
//! The confirmation is bound to the node's name and id alone. All that the node can change is in the facts, which bind
//! nothing and have no size limit.

use holdfast_api::ActRequest;
use holdfast_domain::{
    Command, NodeCommand, State,
    state::{Exposure, MemberState, Node},
};
use holdfast_server_http::{ActionPreview, GuardedAction, Result, Write, missing, proof};
use holdfast_types::{EnvId, NodeId, OrgId, plan::NodeRole};
use serde::Serialize;
use serde_json::json;
use std::{collections::BTreeSet, net::SocketAddr};

/// What revoking a node does not take from a server on the same host.
const SERVER_KEEPS: &str = "it stays one, and has the log, the master key and the key of the cluster's CA: rotate \
    every secret, in a new cluster";

/// One thing that a host knew or has.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct ExposedItem {
    kind: &'static str,
    name: String,
    note: String,
}

/// `POST /v1/nodes/{node}/revoke`
pub(crate) async fn revoke(write: Write<ActRequest>, node: NodeId) -> Result<GuardedAction> {
    let state = &write.state;
    let found = state.nodes.get(&node).ok_or_else(|| missing(format_args!("node {node}")))?;
    let name = &found.name;
    let known: BTreeSet<ExposedItem> = (state.node_access.exposures(node))
        .flat_map(|(env, exposure)| of_environment(state, env, exposure))
        .chain(of_volumes(state, node))
        .chain(of_edge(state, found))
        .chain([of_server(state, node, found)])
        .collect();
    let preview = ActionPreview {
        will: vec![
            format!("The credential of {name} stops working, and the other hosts drop it from their network."),
            "Its instances leave the routes and are replaced where there is room. Deploys do not wait for it."
                .to_owned(),
            "Its unique processes wait for `holdfast nodes confirm-lost NODE`, and its processes with volumes wait for \
             `holdfast volumes restore NAME --to NODE`."
                .to_owned(),
            "The host is not told. It keeps what it runs and the secrets that it knew, so you must rotate them.".to_owned(),
            format!("If {name} is also a server, {SERVER_KEEPS}."),
        ],
        touches: vec![format!("Only the node {name} ({node}) is revoked.")],
        irreversible: vec![format!("{name} cannot be activated again. Its machine can join as a new node.")],
        invariants: vec![
            proof("unique_runs_once", "its unique processes wait for holdfast nodes confirm-lost NODE"),
            proof(
                "one_writer",
                "its processes with volumes wait for holdfast volumes restore NAME --to NODE",
            ),
        ],
        facts: json!(known),
        state: json!({}),
        ..ActionPreview::default()
    };
    let command = move |confirmed| Command::Node(NodeCommand::Revoke { node, confirmed });
    Ok(GuardedAction::new(format!("nodes revoke {name}"), Ok(preview), command))
}

fn known(state: &State, kind: &'static str, org: OrgId, name: &str, note: impl Into<String>) -> ExposedItem {
    let org = state.orgs.get(&org).map_or_else(|| org.to_string(), |org| org.name.to_string());
    ExposedItem { kind, name: format!("{org}/{name}"), note: note.into() }
}

fn of_environment(state: &State, env: EnvId, exposure: &Exposure) -> Vec<ExposedItem> {
    let Exposure { org, label, .. } = exposure;
    let mut rows = vec![known(state, "environment", *org, label, "its images and variables")];
    if let Some(newest) = exposure.secrets {
        let versions =
            state.secrets.bundles.get(&env).into_iter().flat_map(|it| it.versions.range(..=newest));
        let names: BTreeSet<String> =
            versions.flat_map(|(_, version)| version.values.keys().map(ToString::to_string)).collect();
        let note = format!("rotate those of versions up to {newest}: {}", Vec::from_iter(names).join(", "));
        rows.push(known(state, "secrets", *org, label, note.trim_end_matches([':', ' '])));
    }
    for path in &exposure.namespaces {
        let note = "rotate its secrets, inherited ones too";
        rows.push(known(state, "configuration", *org, path.as_str(), note));
    }
    for registry in &exposure.registries {
        let note = match state.logins.get(*org, registry) {
            Some(login) => format!("rotate the password of {}", login.username),
            None => "there is no login now; rotate earlier ones".to_owned(),
        };
        rows.push(known(state, "registry login", *org, registry, note));
    }
    rows
}

/// Of the volumes that are or were on the node. The state keeps the last ones of every org.
fn of_volumes(state: &State, node: NodeId) -> Vec<ExposedItem> {
    let mut rows = Vec::new();
    for volume in state.volumes.all.values().filter(|volume| volume.node == node) {
        let note = if volume.is_current() {
            "its data and backups; restore it on another node"
        } else {
            "its data and backups, of an earlier volume"
        };
        rows.push(known(state, "volume", volume.org, &volume.label, note));
        if let Some(store) = state.volumes.store_of(volume.org) {
            let note = format!("rotate the credentials of {}", store.url);
            rows.push(known(state, "backup store", volume.org, "volumes", note));
        }
    }
    rows
}

/// Every edge serves every route, and a certificate that no route uses now may have been served before.
fn of_edge(state: &State, node: &Node) -> Vec<ExposedItem> {
    let all = state.certificates.all().filter(|_| node.roles.contains(&NodeRole::Edge));
    let note = "replace the certificate, and have its CA revoke the old one";
    all.map(|((org, host), _)| known(state, "certificate key", *org, host.as_str(), note)).collect()
}

/// The log does not know which machine a server runs on; only a name or an address can match.
fn of_server(state: &State, id: NodeId, node: &Node) -> ExposedItem {
    let address = state.overlay.announced(id).map(|announced| announced.endpoint.ip());
    let is_there = |member: &&MemberState| {
        member.name == node.name
            || member.peer.parse::<SocketAddr>().is_ok_and(|peer| Some(peer.ip()) == address)
    };
    let member = state.members.values().filter(|member| member.is_present()).find(is_there);
    let name = member.map_or_else(|| "if one runs there".to_owned(), |member| member.name.to_string());
    ExposedItem { kind: "server", name, note: SERVER_KEEPS.to_owned() }
}
