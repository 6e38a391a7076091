//! Members of the cluster: `admitted → removed`, and never back.

use crate::{
    event::{Envelope, Event},
    network::overlay::OverlayEvent,
    state::State,
};
use holdfast_types::{EventId, Name, NodeId};
use serde::{Deserialize, Serialize};

/// A node that has, or had, a copy of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberState {
    /// The name is unique among present members.
    pub name: Name,
    /// Other members reach this one at this `host:port`.
    pub peer: String,
    /// The URL where people reach its API; empty if they cannot.
    pub api: String,
    /// Whether it is a voter rather than a learner.
    pub votes: bool,
    pub admitted: EventId,
    /// The event that removed it, after which it is remembered so that its id is never used again.
    pub removed: Option<EventId>,
    /// The number of events about this member so far.
    pub sequence: u64,
}

impl MemberState {
    /// Whether it was admitted and not removed.
    pub const fn is_present(&self) -> bool {
        self.removed.is_none()
    }
}

impl State {
    pub(crate) fn apply_cluster(&mut self, envelope: &Envelope) {
        self.cluster_sequence = envelope.sequence;
        match &envelope.event {
            Event::ClusterCreated { cluster } => self.cluster.clone_from(cluster),
            Event::DomainSet { domain } => self.app_domain = Some(domain.clone()),
            Event::RequestHorizonMoved { to } => self.requests.move_horizon(*to),
            Event::FormatRaised { format } => {
                self.format = self.format.max(*format);

                // Routes get the defaults of the new version.
                if !self.routes.is_empty() {
                    self.edge_generation = self.generation_of(envelope.id);
                }
                self.confine_previews(envelope);
            }
            Event::PrefixesAssigned { ranges, ipv4 } => self.apply_prefixes(envelope, *ranges, ipv4),
            Event::Overlay(OverlayEvent::AddressesChanged { hosts }) => self.apply_addresses(envelope, hosts),
            Event::BackupStepRecorded { note } => self.backups.apply(note, envelope),
            Event::Upgrade(event) => self.upgrades.apply(event, envelope),
            Event::ClockCorrected { to, horizon, spent, .. } => {
                self.apply_corrected(envelope, *to, *horizon, spent);
            }
            Event::ClusterAdopted { taken, absent, .. } => self.apply_adopted(envelope, taken, absent),
            _ => {}
        }
    }

    pub(crate) fn apply_member(&mut self, envelope: &Envelope, id: NodeId) {
        match envelope.event.clone() {
            Event::MemberAdmitted { name, peer, api, votes, join, .. } => {
                let admitted = envelope.id;
                let sequence = envelope.sequence;
                let made = MemberState { name, peer, api, votes, admitted, removed: None, sequence };
                self.members.insert(id, made);
                join.into_iter().for_each(|join| self.invalidate_token(join));
            }
            Event::MemberRemoved { .. } => {
                if let Some(member) = self.members.get_mut(&id) {
                    member.removed = member.removed.or(Some(envelope.id));
                    member.sequence = envelope.sequence;
                }
            }
            _ => {}
        }
    }
}
