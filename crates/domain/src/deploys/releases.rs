//! Releases: `created → available → promoted → superseded | rolled back`, and back to promoted.

use crate::{
    codec::as_text,
    event::{Actor, Envelope, Event},
    state::State,
};
use holdfast_types::{
    DurationMs, EnvId, Name, ReleaseId, Timestamp,
    manifest::{self, Manifest},
    plan::{Defaults, PinnedImage, registry_of},
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Where a release is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReleaseState {
    /// Recorded in the log.
    Created,
    /// Its image is pinned; it can be deployed.
    Available,
    /// It serves.
    Promoted,
    /// A later one serves.
    Superseded,
    /// An earlier one serves again.
    RolledBack,
}

/// The legal changes; nothing else ever happens to a release.
pub(crate) const TRANSITIONS: &[(ReleaseState, ReleaseState)] = &[
    (ReleaseState::Created, ReleaseState::Available),
    (ReleaseState::Available, ReleaseState::Promoted),
    (ReleaseState::Promoted, ReleaseState::Superseded),
    (ReleaseState::Promoted, ReleaseState::RolledBack),
    (ReleaseState::Superseded, ReleaseState::Promoted),
    (ReleaseState::RolledBack, ReleaseState::Promoted),
];

/// One canonical manifest with its image pinned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// Whose it is.
    pub env: EnvId,
    /// 1, 2, 3, … within the environment.
    pub number: u32,
    /// What was declared.
    #[serde(with = "as_text")]
    pub manifest: Box<Manifest>,
    /// The defaults for what the manifest leaves out.
    pub defaults: Defaults,
    /// What runs.
    pub image: PinnedImage,
    /// Whether nodes pull the image with the rights of the org's developers: its author does not operate the cluster.
    pub is_restricted: bool,
    /// SHA-256 of manifest and image: equal content is one release.
    pub content: [u8; 32],
    /// Where it is in its life.
    pub state: ReleaseState,
    /// When it was created.
    pub created: Timestamp,
    /// Events so far.
    pub sequence: u64,
}

/// What a release runs: a manifest and its pinned image.
#[derive(Clone, Copy)]
pub(crate) struct ReleaseSpec<'a> {
    pub(crate) manifest: &'a Manifest,
    pub(crate) image: &'a PinnedImage,
}

impl Release {
    pub(crate) fn spec(&self) -> ReleaseSpec<'_> {
        ReleaseSpec { manifest: &self.manifest, image: &self.image }
    }

    /// How long an instance of a process must have been ready before a deploy relies on it. One without ports or a
    /// check has already run that long when it becomes ready.
    pub fn settling(&self, process: &Name) -> DurationMs {
        let policy = &self.manifest.deploy;
        let has_no_probe = |process: &manifest::Process| process.health.is_none() && process.ports.is_empty();
        match self.defaults {
            Defaults::Second if self.manifest.processes.get(process).is_some_and(has_no_probe) => {
                DurationMs::from_ms(0)
            }
            _ => policy.settling(),
        }
    }

    pub(crate) fn go(&mut self, to: ReleaseState) {
        if TRANSITIONS.contains(&(self.state, to)) {
            self.state = to;
        }
    }
}

/// Promoted releases an environment remembers the order of.
const PROMOTED_KEPT: usize = 64;

impl State {
    pub(crate) fn apply_release(&mut self, envelope: &Envelope, id: ReleaseId) {
        let to = match envelope.event.clone() {
            Event::ReleaseCreated { env, number, manifest, image, content, .. }
            | Event::ReleaseDeclared { env, number, manifest, image, content, .. } => {
                let is_first = matches!(envelope.event, Event::ReleaseCreated { .. });
                let is_restricted = self.restricts(envelope.actor, env, &image);
                let made = Release {
                    env,
                    number,
                    manifest,
                    defaults: if is_first { Defaults::First } else { Defaults::Second },
                    image,
                    is_restricted,
                    content,
                    state: ReleaseState::Created,
                    created: envelope.at,
                    sequence: envelope.sequence,
                };
                self.releases.insert(id, Arc::new(made));
                return self.with_env(env, envelope, |env| env.releases.push(id));
            }
            Event::ReleaseAvailable { .. } => ReleaseState::Available,
            Event::ReleasePromoted { .. } => ReleaseState::Promoted,
            Event::ReleaseSuperseded { .. } => ReleaseState::Superseded,
            Event::ReleaseRolledBack { .. } => ReleaseState::RolledBack,
            _ => return,
        };
        let Some(release) = self.releases.get_mut(&id).map(Arc::make_mut) else { return };
        release.go(to);
        release.sequence = envelope.sequence;
        if to == ReleaseState::Promoted {
            let env = release.env;
            self.name_registry(id);
            self.with_env(env, envelope, |env| {
                env.promoted.push(id);
                if env.promoted.len() > PROMOTED_KEPT {
                    env.promoted.remove(0);
                }
            });
        }
    }

    /// Whether a new release is restricted. An operator who keeps a developer's image, to attach a volume for example,
    /// does not vouch for it. Releases before format 6 run from the cache as they did.
    fn restricts(&self, actor: Actor, env: EnvId, image: &PinnedImage) -> bool {
        let is_operator = actor == Actor::System || self.operates_cluster(actor);
        let earlier = self.envs.get(&env).into_iter().flat_map(|env| &env.releases);
        let mut earlier = earlier.filter_map(|id| self.releases.get(id));
        self.format >= 6
            && (!is_operator || earlier.any(|known| known.is_restricted && known.image == *image))
    }

    /// Allows the registry of a release to be inside a private network, for all users of its org.
    pub(crate) fn name_registry(&mut self, release: ReleaseId) {
        let Some(release) = self.releases.get(&release) else { return };
        if let Some(named) = self.org_of(release.env).zip(registry_of(&release.image.reference)) {
            self.registries.insert(named);
        }
    }
}
