//! Revokes a node whose host is no longer trusted, and lists what that host knew.
//!
//! The confirmation is bound to the node's name and id alone. All that the node can change is in the facts, which bind
//! nothing and have no size limit.

use holdfast_api::ActRequest;
use holdfast_domain::{
    Command, NodeCommand, State,
    state::{Exposure, Node},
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

/// `POST /v1/nodes/{node}/revoke`: revokes the credential of a node. The preview lists the secrets that the node had
/// access to, so that the user can rotate them.
pub(crate) async fn revoke(write: Write<ActRequest>, node: NodeId) -> Result<GuardedAction> {
    let state = &write.state;
    let record = state.nodes.get(&node).ok_or_else(|| missing(format_args!("node {node}")))?;
    let name = &record.name;

    let mut exposed = BTreeSet::new();
    for (env, exposure) in state.node_access.exposures(node) {
        exposed.extend(exposed_by_environment(state, env, exposure));
    }
    exposed.extend(exposed_by_volumes(state, node));
    exposed.extend(exposed_by_edge(state, record));
    exposed.insert(exposed_by_server(state, node, record));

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
        facts: json!(exposed),
        state: json!({}),
        ..ActionPreview::default()
    };

    Ok(GuardedAction::new(format!("nodes revoke {name}"), Ok(preview), move |confirmed| {
        Command::Node(NodeCommand::Revoke { node, confirmed })
    }))
}

fn exposed_item(
    state: &State,
    kind: &'static str,
    org: OrgId,
    name: &str,
    note: impl Into<String>,
) -> ExposedItem {
    let org = state.orgs.get(&org).map_or_else(|| org.to_string(), |org| org.name.to_string());
    ExposedItem { kind, name: format!("{org}/{name}"), note: note.into() }
}

/// Lists what a node could read because it ran an environment: images, secrets, configuration and registry logins.
fn exposed_by_environment(state: &State, env: EnvId, exposure: &Exposure) -> Vec<ExposedItem> {
    let Exposure { org, label, .. } = exposure;
    let mut rows = vec![exposed_item(state, "environment", *org, label, "its images and variables")];

    // The node may have seen all versions of the secrets up to the newest that it was given.
    if let Some(newest_version) = exposure.secrets {
        let mut names = BTreeSet::new();
        if let Some(bundle) = state.secrets.bundles.get(&env) {
            for (_, version) in bundle.versions.range(..=newest_version) {
                names.extend(version.values.keys().map(ToString::to_string));
            }
        }
        let name_list = Vec::from_iter(names).join(", ");
        let note = format!("rotate those of versions up to {newest_version}: {name_list}");

        // Without any names, the note would end in a dangling colon.
        let note = note.trim_end_matches([':', ' ']);
        rows.push(exposed_item(state, "secrets", *org, label, note));
    }

    for path in &exposure.namespaces {
        let note = "rotate its secrets, inherited ones too";
        rows.push(exposed_item(state, "configuration", *org, path.as_str(), note));
    }
    for registry in &exposure.registries {
        let note = match state.logins.get(*org, registry) {
            Some(login) => format!("rotate the password of {}", login.username),
            None => "there is no login now; rotate earlier ones".to_owned(),
        };
        rows.push(exposed_item(state, "registry login", *org, registry, note));
    }
    rows
}

/// Of the volumes that are or were on the node. The state keeps the last ones of every org.
fn exposed_by_volumes(state: &State, node: NodeId) -> Vec<ExposedItem> {
    let mut rows = Vec::new();
    for volume in state.volumes.all.values().filter(|volume| volume.node == node) {
        let note = if volume.is_current() {
            "its data and backups; restore it on another node"
        } else {
            "its data and backups, of an earlier volume"
        };
        rows.push(exposed_item(state, "volume", volume.org, &volume.label, note));
        if let Some(store) = state.volumes.store_of(volume.org) {
            let note = format!("rotate the credentials of {}", store.url);
            rows.push(exposed_item(state, "backup store", volume.org, "volumes", note));
        }
    }
    rows
}

/// Every edge serves every route, and a certificate that no route uses now may have been served before.
fn exposed_by_edge(state: &State, node: &Node) -> Vec<ExposedItem> {
    if !node.roles.contains(&NodeRole::Edge) {
        return Vec::new();
    }

    let note = "replace the certificate, and have its CA revoke the old one";
    let certificates = state.certificates.all();
    certificates
        .map(|((org, host), _)| exposed_item(state, "certificate key", *org, host.as_str(), note))
        .collect()
}

/// The log does not know which machine a server runs on; only a name or an address can match.
fn exposed_by_server(state: &State, id: NodeId, node: &Node) -> ExposedItem {
    let address = state.overlay.announced(id).map(|announced| announced.endpoint.ip());
    let member = state.members.values().find(|member| {
        let has_same_address = member.peer.parse::<SocketAddr>().is_ok_and(|peer| Some(peer.ip()) == address);
        member.is_present() && (member.name == node.name || has_same_address)
    });

    let name = match member {
        Some(member) => member.name.to_string(),
        None => "if one runs there".to_owned(),
    };
    ExposedItem { kind: "server", name, note: SERVER_KEEPS.to_owned() }
}
