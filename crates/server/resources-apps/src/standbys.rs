//! The standbys of databases: whether a cluster can have one, and a user's promotion.

use crate::{
    deploy_command::{existing_env, existing_env_id},
    manifest_diff,
    volumes::{VolumeRef, to_api::node_name},
};
use holdfast_api::{ActRequest, ApplyRequest, Code, Failover, Override};
use holdfast_domain::{
    Command, State,
    plan::{PairView, PlannedPromotion},
    volumes::{Volume, VolumeCommand, standby::PromotionKind},
};
use holdfast_server_http::{
    ActionPreview, GuardedAction, Http, Result, Write, bound, proof, refused, submission::would_be_refused,
};
use holdfast_types::OrgId;
use serde_json::json;

const NO_COMMIT_IS_LOST: &str = "no_commit_is_lost";
const ONE_PRIMARY_ACKNOWLEDGES: &str = "one_primary_acknowledges";
const KEEPS_UNLOGGED_ROWS: &str = "switchover_keeps_unlogged_rows";
const KEEPS_LOGICAL_SLOTS: &str = "switchover_keeps_logical_slots";

/// Refuses a manifest that gives a database a standby which could not take over.
///
/// A standby that the environment has already is not checked again, so that a fault of the cluster holds up no deploy.
pub(crate) fn check(http: &Http, org: OrgId, request: &ApplyRequest) -> Result<()> {
    let state = http.core.state();
    let manifest = &request.manifest;
    let is_preview = match existing_env_id(&state, org, request) {
        Some(env) => state.is_preview(env),
        None => request.expires.is_some(),
    };
    if is_preview {
        return Ok(());
    }

    let current = existing_env(&state, org, request).and_then(|env| manifest_diff::target(&state, env));
    for (name, database) in manifest.databases() {
        let before =
            current.and_then(|release| release.manifest.processes.get(name)?.database.as_ref()?.standby);
        if database.standby.is_none() || before.is_some() {
            continue;
        }
        if let Some((why, remedy)) = obstacle(http, &state) {
            let detail = format!("the database {name} cannot have a standby, because {why}");
            let hint = format!("{remedy}, or take standby out of [databases.{name}]");
            return Err(refused(Code::Conflict, detail).with_hint(hint));
        }
    }
    Ok(())
}

/// Why this cluster would not promote a standby after the loss of a host, as a clause, and what an operator can do.
fn obstacle(http: &Http, state: &State) -> Option<(&'static str, &'static str)> {
    const NO_MAJORITY: (&str, &str) = (
        "the control plane would not go on without one of its hosts, and commits would then wait",
        "add machines until three of them are voting servers",
    );

    let Some(cluster) = &http.cluster else { return Some(NO_MAJORITY) };
    if cluster.settings().failover == Failover::Operator {
        return Some((
            "the control plane waits for an operator when its leader is lost",
            "run the servers with automatic failover",
        ));
    }

    // Servers whose log is in PostgreSQL need no majority.
    let status = cluster.log().status();
    if cluster.database().is_some() && status.members.len() < 2 {
        return Some((NO_MAJORITY.0, "add a second server"));
    }
    if cluster.database().is_none() && status.stable_voters.len() < 3 {
        return Some(NO_MAJORITY);
    }

    if state.nodes.values().filter(|node| node.takes_instances()).count() < 2 {
        return Some(("only one host runs apps", "add a host"));
    }
    None
}

/// `POST …/volumes/{volume}/promote`: begins to make the standby of a database its primary, once the user has confirmed.
pub(crate) async fn promote(write: Write<ActRequest>, volume: VolumeRef) -> Result<GuardedAction> {
    let state = &write.state;
    let VolumeRef { id, record, .. } = volume;
    let (observed, now) = write.http.core.observed();
    let Some(pair) = PairView::of(state, &observed, id, now) else {
        let name = record.short_name();
        let hint = if state.is_preview(record.env) {
            "previews get no standby, so try this in another environment".to_owned()
        } else {
            format!("add standby = \"automatic\" to [databases.{name}], and apply the manifest")
        };
        return Err(refused(Code::Conflict, format!("{name} has no standby")).with_hint(hint));
    };

    let planned = pair.plan_promotion().map_err(|rejection| would_be_refused(&rejection))?;
    let preview = preview_promotion(state, &record, &planned);
    Ok(GuardedAction::new(format!("db promote {}", record.label), Ok(preview), move |confirmed| {
        Command::Volume(VolumeCommand::Pair(planned.command(confirmed)))
    }))
}

fn preview_promotion(state: &State, primary: &Volume, planned: &PlannedPromotion) -> ActionPreview {
    let name = primary.short_name();
    let from = node_name(state, primary.node);
    let to = node_name(state, planned.to);
    let mut preview = ActionPreview {
        will: vec![format!("This makes the standby on {to} the primary of {name}.")],
        touches: vec![format!("Only the database {} is affected.", primary.label)],
        irreversible: vec![format!("The data on {from} is fenced, and never used again.")],
        invariants: vec![
            proof(
                NO_COMMIT_IS_LOST,
                format!("the log has the proof that commits wait for the standby on {to}"),
            ),
            proof(
                ONE_PRIMARY_ACKNOWLEDGES,
                "the standby stops confirming commits before it is promoted".to_owned(),
            ),
        ],
        facts: json!({ "database": name, "from": from, "to": to, "kind": planned.kind }),
        state: bound(&planned.content),
        ..ActionPreview::default()
    };

    if state.standby_mode(primary).is_some() {
        preview.will.push("A new standby is copied afresh.".to_owned());
    }
    match planned.kind {
        PromotionKind::Switchover => {
            preview.will.push(format!(
                "The primary on {from} first ends the sessions of its clients, which connect again."
            ));
        }
        PromotionKind::Failover => {
            preview.will.push(format!(
                "The primary on {from} does not serve. If it still runs, it can acknowledge no commit."
            ));
            preview
                .irreversible
                .push("Unlogged tables and sequences are reset, as after a crash.".to_owned());
        }
    }
    if planned.kind == PromotionKind::Switchover && planned.has_unlogged_rows {
        preview.irreversible.push("It has unlogged rows or sequences, which are reset.".to_owned());
        let type_this = "empty unlogged tables".to_owned();
        preview.overrides.push(Override { invariant: KEEPS_UNLOGGED_ROWS.to_owned(), type_this });
    }
    if planned.has_logical_slots {
        let loss = "Its logical replication slots are dropped, with their unread changes.";
        preview.irreversible.push(loss.to_owned());
        if planned.kind == PromotionKind::Switchover {
            let type_this = "drop replication slots".to_owned();
            preview.overrides.push(Override { invariant: KEEPS_LOGICAL_SLOTS.to_owned(), type_this });
        }
    }
    preview
}
