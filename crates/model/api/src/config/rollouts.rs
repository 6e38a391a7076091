//! Staged rollouts of configuration releases, and the release that each client has.
//!
//! Stages are text: `canary-1,canary-2;10%:10m;50%:30m`. A stage has named clients and a percentage of all clients. It
//! lasts for its bake time, or until it is promoted. After the last stage all clients have the release.

use crate::{ByWhom, ConditionBody, EditBody};
use holdfast_types::{ClientId, ConfigKey, DurationMs, EventId, NamespacePath, Stages, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Set the default rollout stages of a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StagesRequest {
    /// The stages. An empty string releases to all clients at once; `null` inherits the stages.
    pub stages: Option<Stages>,
}

/// Publish a change in stages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StagedPublishRequest {
    /// The stages. An empty string releases to all clients at once.
    pub stages: Stages,
}

/// Write values atomically without review, and roll them out in stages.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StagedWriteRequest {
    /// The edits that are rolled out in stages.
    pub edits: Vec<EditBody>,
    /// A note for the history.
    #[serde(default)]
    pub note: String,
    /// The stages. An empty string releases to all clients at once.
    pub stages: Stages,
    /// Preconditions on keys that are not written. If one fails, nothing is written.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub only_if: Vec<ConditionBody>,
}

/// An action on a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RolloutAct {
    /// Advance one stage; after the last stage, release to all clients.
    Promote,
    /// Release to all clients, skipping the remaining stages.
    Finish,
    /// The rollout stops advancing by itself.
    Pause,
    /// The rollout advances by itself again.
    Resume,
    /// Restore the previous values for all clients at once, as a new release.
    Abort,
}

/// Advance, pause or end a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RolloutRequest {
    /// The action to take on the rollout.
    pub act: RolloutAct,
    /// The release that the caller expects to be rolling out.
    pub release: u32,
    /// The expected stage, counted from 1. Required to promote, so that concurrent requests advance only one stage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stage: Option<u8>,
    /// The reason. Required to pause.
    #[serde(default)]
    pub why: String,
}

/// One stage of a rollout, which gives the release to more clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StageRow {
    /// Named clients that get the release.
    pub clients: Vec<ClientId>,
    /// The percentage of clients that get the release.
    pub percent: u8,
    /// The bake time; if absent, the stage lasts until it is promoted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bake: Option<DurationMs>,
}

/// A staged rollout of a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutRow {
    /// The release being rolled out.
    pub release: u32,
    /// The release that the other clients have.
    pub older: u32,
    /// All stages of the rollout, in order.
    pub stages: Vec<StageRow>,
    /// The current stage, counted from 1.
    pub stage: u8,
    /// The time at which the rollout entered this stage, or was resumed.
    pub since: Timestamp,
    /// The time at which the rollout advances if clients are healthy; absent if it must be promoted manually.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Timestamp>,
    /// The reason why the rollout is paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
    /// The user or token that published the release.
    pub by: ByWhom,
    /// The keys that the release changes.
    pub keys: Vec<ConfigKey>,
    /// The event that started the rollout.
    pub begun: EventId,
}

/// The default stages of a namespace, and its current rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RolloutAnswer {
    /// The default stages, own or inherited. If empty, all clients get releases at once.
    pub stages: Stages,
    /// The current rollout, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutRow>,
}

/// A client's heartbeat, sent on every status change and every 30 seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClientHeartbeat {
    /// The client id: unique in the namespace and stable across restarts.
    pub client: ClientId,
    /// The event of the last update that it applied.
    pub event: EventId,
    /// The namespace release of that update.
    pub release: u32,
    /// The client's current problem; absent if it is healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// Whether more heartbeats follow. If set, a client that goes silent counts as unhealthy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stays: bool,
}

/// The response to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClientHeard {
    /// The release that this client should have now.
    pub release: u32,
}

/// A client with a recent heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClientRow {
    /// The id under which the client reports.
    pub client: ClientId,
    /// The namespace that the client reads.
    pub namespace: NamespacePath,
    /// The number of the release that the client runs.
    pub release: u32,
    /// The release that it should run.
    pub wanted: u32,
    /// The event of the last update that it applied.
    pub event: EventId,
    /// The client's problem, if it is unhealthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// The age of the client's last heartbeat, in milliseconds.
    pub age_ms: u64,
}

impl ClientRow {
    /// One line per release: how many of these clients run it, and how many of them are unhealthy.
    pub fn totals(rows: &[Self]) -> Vec<String> {
        let mut totals = BTreeMap::<(&NamespacePath, u32), (usize, usize)>::new();
        for row in rows {
            let (all, unhealthy) = totals.entry((&row.namespace, row.release)).or_default();
            *all += 1;
            *unhealthy += usize::from(row.trouble.is_some());
        }
        let lines = totals.into_iter().map(|((namespace, release), (all, unhealthy))| {
            let clients = if all == 1 { "client" } else { "clients" };
            let unhealthy = if unhealthy == 0 { String::new() } else { format!(", {unhealthy} unhealthy") };
            format!("release {release} of {namespace}: {all} {clients}{unhealthy}")
        });
        lines.collect()
    }
}
