//! `POST /v1/cluster/adopt`: takes over nodes that have plans of another log.
//!
//! The leader does it, since nodes report their plans to it. It is one event, and all later plans follow the plans that
//! the event names.

use super::{Executor, RecordedIn, forward_to_executor};
use crate::nodes::{
    foreign_nodes::{self, ADOPT_NODES, ForeignNodes},
    plans::ADOPT_DRAIN_TIMEOUT,
};
use axum::{extract, response::Response};
use holdfast_api::{ActDone, ApartRow, ClusterActRequest, Code};
use holdfast_domain::{
    ClusterCommand, Command, State,
    state::{AdoptedLog, InstanceState},
};
use holdfast_server_core::LISTED_NAMES_MAX;
use holdfast_server_http::{
    ActionPreview, ApiError, Caller, Finished, Http, RawRequest, Reason, Result, Versioned,
    guarded_action::{self, already_done},
    proof, refused, write,
};
use holdfast_types::{Generation, InstanceId, plan::NodeRole};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// Handles `cluster adopt`, which takes over all nodes that still follow a plan from another log, for example after a
/// restore from a backup. Without a confirmation, the request only gets a preview.
pub(crate) async fn adopt(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    request: RawRequest,
) -> Result<Response> {
    let body: ClusterActRequest = request.json()?;
    if let Some(cluster) = &http.cluster
        && let Some(answer) =
            forward_to_executor(&http, cluster, &request, Executor::Leader, RecordedIn::Log).await?
    {
        return Ok(answer);
    }
    if body.node.is_some() {
        return Err(refused(Code::InvalidRequest, "adoption applies to all nodes; do not name one"));
    }

    let (submission, earlier_result) = write::begin(&http, &caller, &request)?;
    if let Some(executed) = earlier_result {
        return Ok(already_done(&executed));
    }

    let state = http.core.state();
    let plan = Plan::of(&state, http.core.cluster_id(), foreign_nodes::list(&http.core));
    let preview =
        if plan.foreign.rows.is_empty() { Err(nothing_to_adopt()) } else { Ok(plan.preview(&state)) };

    let task_http = http.clone();
    let act = "cluster adopt".to_owned();
    guarded_action::run(&http, &caller, request, act, preview, move |confirmed| async move {
        let Plan { identity, adopted_logs, absent_instances, .. } = plan;
        let command = Command::Cluster(ClusterCommand::Adopt {
            cluster: identity,
            taken: adopted_logs,
            absent: absent_instances,
            confirmed,
        });
        let event = match submission.submit(&task_http, command).await {
            Ok(executed) => executed.event,
            Err(refused) => return Finished::refused(refused),
        };

        let summary = "adopted: nodes receive this log's plans on their next request";
        let epoch = task_http.core.head().epoch;
        let done = ActDone { epoch: Some(epoch), event: Some(event), ..ActDone::executed(summary) };
        Finished::in_log(Versioned::new(event, done))
    })
    .await
}

fn nothing_to_adopt() -> ApiError {
    let detail = "there is nothing to adopt: no node has reported a plan from another log";
    let hint = "nodes report their plan when they connect; holdfast nodes list shows which have connected";
    refused(Code::Conflict, detail).with_hint(hint)
}

/// What an adoption would write, and the nodes that it is explained with.
pub struct Plan {
    identity: String,
    adopted_logs: Vec<AdoptedLog>,
    /// Ready according to this log, but not running.
    absent_instances: Vec<InstanceId>,
    pub foreign: ForeignNodes,
}

impl Plan {
    /// Plans the adoption of the nodes in `foreign` by this log, whose name is `identity`.
    pub fn of(state: &State, identity: String, mut foreign: ForeignNodes) -> Self {
        // The preview lists only the first nodes in detail, so the nodes that may stop instances are sorted first.
        foreign.rows.sort_by_key(|row| {
            let may_stop_instances = !row.stops.is_empty() || foreign.silent_agents.contains(&row.node);
            std::cmp::Reverse(may_stop_instances)
        });

        // For each adopted log, find the newest plan that any node holds.
        let mut adopted_logs: BTreeMap<String, AdoptedLog> = BTreeMap::new();
        for row in &foreign.rows {
            // The `cluster` of a plan names its log. If it is empty, this log or an older copy of it made the plan.
            let held_plan = &row.holds;
            let cluster =
                if held_plan.cluster.is_empty() { identity.clone() } else { held_plan.cluster.clone() };
            let generation = held_plan.generation;
            let epoch = held_plan.epoch;
            let log =
                adopted_logs.entry(cluster.clone()).or_insert(AdoptedLog { cluster, generation, epoch });
            if generation > log.generation {
                log.generation = generation;
                log.epoch = epoch;
            }
        }

        // `starts` lists the instances that an agent should run but does not. Those that this log considers ready are
        // absent.
        let mut absent_instances = Vec::new();
        for id in foreign.rows.iter().flat_map(|row| &row.starts) {
            if let Some(instance) = state.instances.get(id)
                && instance.state == InstanceState::Ready
            {
                absent_instances.push(*id);
            }
        }

        Self { identity, adopted_logs: adopted_logs.into_values().collect(), absent_instances, foreign }
    }

    /// The highest generation that is taken over.
    pub fn highest_generation(&self) -> Generation {
        self.adopted_logs.iter().map(|log| log.generation).max().unwrap_or_default()
    }

    /// Builds the preview of the adoption, which the user must confirm.
    pub fn preview(&self, state: &State) -> ActionPreview {
        let Self { identity, adopted_logs, foreign, .. } = self;
        let nodes = join_names(foreign.rows.iter().map(node_label));
        let touches = vec![
            format!("These nodes replace their current plan with the plan of log {identity}: {nodes}."),
            "Connections to stopped instances are closed after the grace period.".to_owned(),
        ];

        let log_names = join_names(adopted_logs.iter().map(|log| format!("log {}", log.cluster)));
        let irreversible = vec![
            "Stopped instances are removed from their nodes, and this log cannot restart them.".to_owned(),
            format!("From then on these nodes refuse plans of {log_names}."),
        ];

        let highest_generation = self.highest_generation();
        let invariants = vec![
            proof(
                "generation_never_falls",
                format!(
                    "plan generations continue above {highest_generation}, the highest on any of these nodes"
                ),
            ),
            proof(
                "partial_view_removes_nothing",
                "only instances that agents report are stopped; nodes that have not reported are listed",
            ),
        ];

        let listed_rows = foreign.rows.iter().take(LISTED_NAMES_MAX);
        let plans: BTreeMap<String, String> =
            listed_rows.map(|row| (node_label(row), row.holds.to_string())).collect();

        ActionPreview {
            will: self.describe_effects(state),
            touches,
            irreversible,
            invariants,
            facts: self.facts(),
            state: json!({
                "the log": format!("{identity} in epoch {}", state.epoch_of(state.head)),
                "the plans held": plans,
                "what all of them hold and would change": self.changes_fingerprint(),
            }),
            reason: Reason::Required,
            ..ActionPreview::default()
        }
    }

    /// The facts about each node. The token is bound to their fingerprint only.
    fn facts(&self) -> Value {
        let rows = &self.foreign.rows;
        let mut facts = Vec::new();
        for row in rows.iter().take(ADOPT_NODES) {
            facts.push(json!({
                "node": row.name,
                "role": role(row.role),
                "holds": row.holds.to_string(),
                "this log has": row.here.to_string(),
                "stops": row.stops.len(),
                "starts": row.starts.len(),
                "keeps": row.keeps.len(),
            }));
        }

        let unlisted = &rows[facts.len()..];
        if !unlisted.is_empty() {
            let Totals { stops, starts, keeps } = Totals::of(unlisted);
            let node = format!("and {} more", unlisted.len());
            facts.push(json!({ "node": node, "stops": stops, "starts": starts, "keeps": keeps }));
        }
        json!(facts)
    }

    /// Lists what the adoption will do to plans, agents and edges, as sentences for the preview.
    fn describe_effects(&self, state: &State) -> Vec<String> {
        let Self { adopted_logs, foreign, .. } = self;
        let plans = join_names(
            adopted_logs.iter().map(|log| format!("plans up to {} of log {}", log.generation, log.cluster)),
        );
        let mut will = vec![format!(
            "This takes over {plans}. New plans start above generation {}.",
            self.highest_generation()
        )];
        self.describe_agents(state, &mut will);
        will.extend(foreign.unknown_volumes.iter().cloned());

        let edges: Vec<_> =
            foreign.rows.iter().filter(|row| row.role == NodeRole::Edge).map(|row| &row.name).collect();
        if !edges.is_empty() {
            will.push(format!(
                "The edges on {} serve only the {} routes of this log. Agents wait up to {} for edges to \
                 drain instances before stopping them.",
                join_names(edges),
                state.routes.len(),
                ADOPT_DRAIN_TIMEOUT,
            ));
        }

        if !foreign.unreported_nodes.is_empty() {
            will.push(format!(
                "These nodes have not reported yet: {}. Their plans from these logs, up to the same \
                 generations, are adopted when they connect.",
                join_names(&foreign.unreported_nodes)
            ));
        }
        will
    }

    /// Adds sentences to `will` about the instances that agents will stop, start and keep. The first agents get their
    /// own sentences, and one more sentence sums up the remaining agents.
    fn describe_agents(&self, state: &State, will: &mut Vec<String>) {
        let ForeignNodes { rows, silent_agents, .. } = &self.foreign;
        let agents: Vec<&ApartRow> = rows.iter().filter(|row| row.role == NodeRole::Agent).collect();
        let (listed, unlisted) = agents.split_at(agents.len().min(LISTED_NAMES_MAX));

        for row in listed {
            let changes = [("stops and removes", &row.stops), ("starts", &row.starts), ("keeps", &row.keeps)];
            for (verb, ids) in changes {
                if !ids.is_empty() {
                    let instances = join_names(ids.iter().map(|id| instance_label(state, id)));
                    will.push(format!("{} {verb} {}: {instances}", row.name, ids.len()));
                }
            }
            if silent_agents.contains(&row.node) {
                will.push(format!(
                    "{} stops all instances that this log does not know. Its agent has not reported which they are.",
                    row.name
                ));
            }
        }

        if !unlisted.is_empty() {
            let Totals { stops, starts, keeps } = Totals::of(unlisted.iter().copied());
            let silent_count = unlisted.iter().filter(|row| silent_agents.contains(&row.node)).count();
            will.push(format!(
                "{} more agents stop and remove {stops} instances, start {starts} and keep {keeps}. Of \
                 these agents, {silent_count} have not reported their instances.",
                unlisted.len(),
            ));
        }
    }

    /// A fingerprint of the plans and changes of all nodes.
    fn changes_fingerprint(&self) -> String {
        let rows =
            self.foreign.rows.iter().map(|row| (&row.node, row.role, &row.holds, &row.stops, &row.starts));
        let all = (&self.identity, rows.collect::<Vec<_>>());
        let text = serde_json::to_vec(&all).expect("names and ids can be written as JSON");
        Sha256::digest(&text)[..16].iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

const fn role(role: NodeRole) -> &'static str {
    match role {
        NodeRole::Agent => "agent",
        NodeRole::Edge => "edge",
    }
}

/// The number of instances that are stopped, started and kept.
#[derive(Default)]
struct Totals {
    stops: usize,
    starts: usize,
    keeps: usize,
}

impl Totals {
    fn of<'a>(rows: impl IntoIterator<Item = &'a ApartRow>) -> Self {
        let mut totals = Self::default();
        for row in rows {
            totals.stops += row.stops.len();
            totals.starts += row.starts.len();
            totals.keeps += row.keeps.len();
        }
        totals
    }
}

fn instance_label(state: &State, id: &InstanceId) -> String {
    match state.instances.get(id) {
        Some(instance) => format!("{id} ({}/{})", state.env_label(instance.env), instance.process),
        None => format!("{id} (not known to this log)"),
    }
}

fn node_label(row: &ApartRow) -> String {
    format!("{} of {}", role(row.role), row.name)
}

/// The first few, and the number of the others.
fn join_names<T: std::fmt::Display>(all: impl IntoIterator<Item = T>) -> String {
    let all: Vec<String> = all.into_iter().map(|each| each.to_string()).collect();
    let more = all.len().saturating_sub(LISTED_NAMES_MAX);
    let first = all[..all.len() - more].join(", ");
    if more == 0 { first } else { format!("{first} and {more} more") }
}
