//! What a node may be and has been given: limits of join tokens, what each host ever ran, and revocation.
//!
//! A revoked node is also disabled and offline, for good. So its instances, routes and volumes are handled as those of
//! any lost host, and `unique_runs_once` and `one_writer` need no rule of their own.

use super::{NodeHealth, decide::find};
use crate::{
    confirmation::Confirmed,
    decide::{Context, Decision, Rejection, at_most, done},
    event::{Envelope, Event, Role, Subject},
    state::{Instance, NodeState, State},
    tokens::{NewToken, create},
};
use holdfast_types::{
    EnvId, Labels, NamespacePath, NodeId, OrgId, ReleaseId, TokenId, labels_text, limits, plan::NodeRole,
    registry::login_name,
};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};

/// Events about the access of nodes. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeEvent {
    /// The node's credential stops working, and it is never active or reachable again.
    Revoked { node: NodeId, confirmed: Confirmed },
    /// The join token that was just created enrols only such a node.
    JoinLimited { token: TokenId, limits: JoinLimits },
}

impl NodeEvent {
    pub(crate) const fn describe(&self) -> (&'static str, Subject) {
        match self {
            Self::Revoked { node, .. } => ("node.revoked", Subject::Node(*node)),
            Self::JoinLimited { token, .. } => ("token.limited", Subject::Token(*token)),
        }
    }
}

/// What a join token fixes. Stored in events: its shape must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinLimits {
    /// The roles that the node may have.
    pub roles: BTreeSet<NodeRole>,
    /// The labels that it gets; `None` if it chooses them.
    pub labels: Option<Labels>,
}

/// What a node was given of one environment, by all instances that were ever placed on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exposure {
    /// The org of the environment.
    pub org: OrgId,
    /// `app/env`; the environment may be deleted.
    pub label: String,
    /// The newest version of its secrets.
    pub secrets: Option<u32>,
    pub namespaces: BTreeSet<NamespacePath>,
    /// The registries of its images.
    pub registries: BTreeSet<String>,
    /// Whether the environment is a preview. Once deleted, those are the first to be merged.
    is_of_preview: bool,
    /// The release that was noted last.
    release: ReleaseId,
}

/// The deleted environments of one org that are known singly for one node. Older ones are merged into one exposure.
pub const DELETED_EXPOSURES_KEPT: usize = 16;
/// The label of the merged exposure.
const MERGED_LABEL: &str = "(environments that were deleted earlier)";

/// Limits of join tokens, and what nodes were given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAccess {
    join_limits: OrdMap<TokenId, JoinLimits>,
    /// Kept until the node is removed; see [`DELETED_EXPOSURES_KEPT`].
    exposures: OrdMap<(NodeId, EnvId), Arc<Exposure>>,
}

impl NodeAccess {
    /// The environments that a node runs or ever ran.
    pub fn exposures(&self, node: NodeId) -> impl Iterator<Item = (EnvId, &Exposure)> {
        let range = (node, EnvId::from_u128(0))..=(node, EnvId::from_u128(u128::MAX));
        self.exposures.range(range).map(|((_, env), exposure)| (*env, &**exposure))
    }

    /// Whether a node runs or ever ran an environment.
    pub(crate) fn has_run(&self, node: NodeId, env: EnvId) -> bool {
        self.exposures.contains_key(&(node, env))
    }

    /// Drops the limits of a join token that is forgotten.
    pub(crate) fn forget_token(&mut self, token: TokenId) {
        self.join_limits.remove(&token);
    }

    pub(super) fn forget_node(&mut self, node: NodeId) {
        for env in self.exposures(node).map(|(env, _)| env).collect::<Vec<_>>() {
            self.exposures.remove(&(node, env));
        }
    }

    /// The labels of a node that joins with this token and asks for these roles and labels.
    pub(super) fn admit(
        &self,
        join: TokenId,
        roles: &BTreeSet<NodeRole>,
        labels: &Labels,
    ) -> Result<Labels, Rejection> {
        let Some(fixed) = self.join_limits.get(&join) else { return Ok(labels.clone()) };
        if !roles.is_subset(&fixed.roles) {
            let names: Vec<_> = fixed.roles.iter().map(|role| format!("{role:?}").to_lowercase()).collect();
            return Err(Rejection::JoinLimit { allowed: format!("only --roles {}", names.join(",")) });
        }
        let Some(given) = &fixed.labels else { return Ok(labels.clone()) };
        let others: Vec<_> = labels.iter().filter(|(name, value)| given.get(*name) != Some(*value)).collect();
        if others.is_empty() {
            Ok(given.clone())
        } else {
            Err(Rejection::JoinLimit { allowed: format!("no label {}", labels_text(others)) })
        }
    }
}

/// Makes a join token with limits.
pub(super) fn create_limited_join(
    new: &NewToken,
    fixed: &JoinLimits,
    context: &Context,
) -> Result<Decision, Rejection> {
    at_most("labels of a node", fixed.labels.as_ref().map_or(0, Labels::len), limits::NODE_LABELS)?;
    let mut decision = create(None, Role::Join, new, context);
    let token = decision.done.token.expect("a new token is named in its decision");
    decision.events.push(Event::Node(NodeEvent::JoinLimited { token, limits: fixed.clone() }));
    Ok(decision)
}

/// Revokes a node, whatever its state: nothing that the node does can prevent this.
pub(super) fn revoke(state: &State, id: NodeId, confirmed: &Confirmed) -> Result<Decision, Rejection> {
    let node = find(state, id)?;
    confirmed.check()?;
    if node.is_revoked {
        return Ok(done(Vec::new(), "already revoked").with_node(id));
    }
    let mut events = vec![Event::Node(NodeEvent::Revoked { node: id, confirmed: confirmed.clone() })];
    if node.state != NodeState::Disabled {
        events.push(Event::NodeDisabled { node: id, confirmed: confirmed.clone() });
    }
    if node.health != NodeHealth::Offline {
        events.push(Event::NodeHealthChanged { node: id, health: NodeHealth::Offline });
    }
    Ok(done(events, format!("revoked node {}", node.name)).with_node(id))
}

impl State {
    /// Whether a node is disabled. A revoked one is.
    pub fn is_disabled(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.state == NodeState::Disabled)
    }

    /// Whether a node is revoked.
    pub fn is_revoked(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.is_revoked)
    }

    pub(crate) fn apply_node_access(&mut self, envelope: &Envelope, event: &NodeEvent) {
        match event {
            NodeEvent::Revoked { node: id, .. } => {
                if let Some(node) = self.nodes.get_mut(id).map(Arc::make_mut) {
                    node.is_revoked = true;
                    node.changed = envelope.id;
                    node.sequence = envelope.sequence;
                }
                self.kill_credentials(*id);
            }
            NodeEvent::JoinLimited { token, limits } => {
                if let Some(found) = self.tokens.get_mut(token) {
                    found.sequence = envelope.sequence;
                }
                self.node_access.join_limits.insert(*token, limits.clone());
            }
        }
    }

    /// Merges the oldest exposures of an org's deleted environments on a node. All that can still be rotated stays listed.
    pub(crate) fn merge_deleted_exposures(&mut self, node: NodeId, org: OrgId) {
        let all = self.node_access.exposures(node);
        let deleted = all.filter(|(env, exposure)| exposure.org == org && !self.envs.contains_key(env));
        let mut deleted: Vec<(EnvId, &Exposure)> = deleted.collect();
        deleted.sort_by_key(|(_, it)| (it.label != MERGED_LABEL, !it.is_of_preview, it.release));
        let deleted: Vec<EnvId> = deleted.into_iter().map(|(env, _)| env).collect();
        let excess = deleted.len().saturating_sub(DELETED_EXPOSURES_KEPT);
        let Some((oldest, others)) = deleted[..excess].split_first() else { return };
        let exposures = &mut self.node_access.exposures;
        for env in others {
            let Some(old) = exposures.remove(&(node, *env)) else { continue };
            let Some(merged) = exposures.get_mut(&(node, *oldest)).map(Arc::make_mut) else { return };
            merged.label = MERGED_LABEL.into();
            merged.secrets = merged.secrets.max(old.secrets);
            merged.namespaces.extend(old.namespaces.iter().cloned());
            merged.registries.extend(old.registries.iter().cloned());
        }
    }

    /// Records which secrets, config namespaces and registry logins a node can fetch because it runs `instance`.
    pub(crate) fn record_exposure(&mut self, instance: &Instance) {
        let key = (instance.node, instance.env);
        let Some(org) = self.org_of(instance.env) else { return };

        // A build has no release. Record it anyway, because its node can fetch the environment's secrets.
        let release = self.releases.get(&instance.release);
        let registry = release.and_then(|release| login_name(&release.image_of(&instance.process).reference));

        let mut exposure = match self.node_access.exposures.get(&key) {
            Some(recorded) => {
                // `secrets` is the version number of the environment's secrets, so a higher one is newer.
                let is_up_to_date = recorded.release == instance.release
                    && recorded.secrets >= instance.secrets
                    && registry.as_ref().is_none_or(|registry| recorded.registries.contains(registry));
                if is_up_to_date {
                    return;
                }
                Exposure::clone(recorded)
            }
            None => Exposure {
                org,
                label: self.env_label(instance.env),
                secrets: None,
                namespaces: BTreeSet::new(),
                registries: BTreeSet::new(),
                is_of_preview: self.is_preview(instance.env),
                release: instance.release,
            },
        };

        exposure.release = instance.release;
        exposure.secrets = exposure.secrets.max(instance.secrets);
        if let Some(release) = release {
            exposure.namespaces.extend(release.manifest.config.namespaces.iter().cloned());
        }
        exposure.registries.extend(registry);
        self.node_access.exposures.insert(key, Arc::new(exposure));
    }
}
