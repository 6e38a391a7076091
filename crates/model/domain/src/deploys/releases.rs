//! Releases: `created → available → promoted → superseded | rolled back`, and back to promoted.

use super::DeployFailure;
use crate::{
    codec::as_text,
    event::{Actor, Envelope, Event},
    feature_gates::Feature,
    routes::backends::routed,
    state::State,
    volumes::{VolumeNames, mounts::mounted},
};
use holdfast_types::{
    DurationMs, EnvId, Name, ReleaseId, SecretKey, Timestamp,
    database::DatabaseServer,
    git::Privilege,
    image::Pins,
    manifest::{self, Manifest, Process},
    plan::{PinnedImage, RoutedPort, registry_of},
    registry::Repository,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReleaseState {
    /// Recorded in the log.
    Created,
    /// The images are pinned, so the release can be deployed.
    Available,
    /// The release serves.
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

/// One canonical manifest with its images pinned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    pub env: EnvId,
    /// 1, 2, 3, … within the environment.
    pub number: u32,
    /// The newest commit that was deployed as this release.
    pub commit: Option<holdfast_types::git::Commit>,
    /// What runs: the declared manifest, with what its images supply and the volumes that its environment has adopted.
    #[serde(with = "as_text")]
    pub manifest: Box<Manifest>,
    /// The declared manifest, if that differs.
    #[serde(with = "as_text")]
    pub(crate) declared: Option<Box<Manifest>>,
    /// [`Manifest::secret_names`], which planners need for each instance.
    pub secret_names: BTreeMap<Name, BTreeSet<SecretKey>>,
    /// The names that its volumes have now, if other releases have renamed them.
    pub volume_names: VolumeNames,
    /// The image of each process and task.
    #[serde(with = "as_text")]
    pub images: Pins,
    /// The images that nodes pull with the rights of the org's developers: no operator of the cluster chose them.
    pub restricted: Vec<PinnedImage>,
    /// SHA-256 of manifest and images: equal content is one release.
    pub content: [u8; 32],
    pub state: ReleaseState,
    pub author: Actor,
    /// Why a deploy of it has failed, if one has since it last served.
    pub failure: Option<DeployFailure>,
    pub created: Timestamp,
    /// The number of events about this release so far.
    pub sequence: u64,
}

/// What a release runs: a manifest and its pinned images.
#[derive(Clone, Copy)]
pub(crate) struct ReleaseSpec<'a> {
    pub(crate) manifest: &'a Manifest,
    pub(crate) images: &'a Pins,
}

impl Release {
    pub(crate) fn spec(&self) -> ReleaseSpec<'_> {
        ReleaseSpec { manifest: &self.manifest, images: &self.images }
    }

    /// The manifest as it was applied. Changed releases start from this one, since another image may supply other
    /// defaults.
    pub fn declared(&self) -> &Manifest {
        self.declared.as_ref().unwrap_or(&self.manifest)
    }

    /// Whether a deploy of this manifest with these images keeps the instances that a process has of this release.
    pub fn has_same_spec(&self, state: &State, manifest: &Manifest, images: &Pins, process: &Name) -> bool {
        has_same_spec(state, self.spec(), ReleaseSpec { manifest, images }, process)
    }

    /// The image of a process or task.
    pub fn image_of(&self, workload: &Name) -> &PinnedImage {
        self.images.of(workload)
    }

    /// Whether nodes pull the image of a process or task with the rights of the org's developers.
    pub fn is_restricted(&self, workload: &Name) -> bool {
        self.restricted.contains(self.image_of(workload))
    }

    /// What runs the database of this name; `None` if the release has no such database.
    pub fn database_server(&self, name: &Name) -> Option<DatabaseServer> {
        let process = self.manifest.processes.get(name)?;
        Some(DatabaseServer {
            database: process.database.clone()?,
            image: self.image_of(name).clone(),
            restricted_pull: self.is_restricted(name),
            memory: process.cap(),
            runtime: process.runtime,
        })
    }

    /// How long an instance of a process must have been ready before a deploy relies on it. One without ports or a
    /// check has already run that long when it becomes ready.
    pub fn settling(&self, process: &Name) -> DurationMs {
        let has_settled = self
            .manifest
            .processes
            .get(process)
            .is_some_and(|process| process.probe().is_none() && process.ports.is_empty());
        if has_settled { DurationMs::from_ms(0) } else { self.manifest.deploy.settling() }
    }

    pub(crate) fn transition_to(&mut self, to: ReleaseState) {
        if TRANSITIONS.contains(&(self.state, to)) {
            self.state = to;
        }
    }
}

impl State {
    pub(crate) fn apply_release(&mut self, envelope: &Envelope, id: ReleaseId) {
        let to = match envelope.event {
            Event::ReleaseCreated { .. } => return self.add_release(envelope, id),
            Event::ReleaseAvailable { .. } => ReleaseState::Available,
            Event::ReleasePromoted { .. } => ReleaseState::Promoted,
            Event::ReleaseSuperseded { .. } => ReleaseState::Superseded,
            Event::ReleaseRolledBack { .. } => ReleaseState::RolledBack,
            _ => return,
        };
        let Some(release) = self.releases.get_mut(&id).map(Arc::make_mut) else { return };
        release.transition_to(to);
        release.sequence = envelope.sequence;
        if to == ReleaseState::Promoted {
            let env = release.env;
            release.failure = None;
            self.with_env(env, envelope, |env| {
                env.promoted.retain(|other| *other != id);
                env.promoted.push(id);
            });
        }
    }

    /// Stores the release of a `ReleaseCreated` event, and forgets the oldest releases of its environment.
    fn add_release(&mut self, envelope: &Envelope, id: ReleaseId) {
        let Event::ReleaseCreated { env, number, manifest: declared, images, content, .. } =
            envelope.event.clone()
        else {
            return;
        };

        // Complete the manifest with the defaults of its images. Keep the original too, but only if it differs.
        let (manifest, original_manifest) = match declared.with_image_defaults(&images) {
            Ok(completed) if completed != *declared => (Box::new(completed), Some(declared)),
            _ => (declared, None),
        };

        // `developer_images` are pulled with a developer's rights only. All images of a Git push are among them,
        // because no operator has chosen them.
        let is_git_push = self.is_push_under_user_identity(envelope, env);
        let developer_images = if is_git_push {
            images.all().map(|image| image.pinned.clone()).collect()
        } else {
            self.restricted_images(envelope.actor, env, &images)
        };

        let mut release = Release {
            env,
            number,
            commit: None,
            secret_names: manifest.secret_names(),
            volume_names: VolumeNames::default(),
            manifest,
            declared: original_manifest,
            restricted: developer_images,
            images,
            content,
            state: ReleaseState::Created,
            author: envelope.actor,
            failure: None,
            created: envelope.at,
            sequence: envelope.sequence,
        };

        // Save memory by sharing identical file contents with earlier releases.
        let earlier_files = self.kept_releases_of(env).flat_map(|earlier| earlier.file_texts()).collect();
        release.share_files(earlier_files);

        self.releases.insert(id, Arc::new(release));
        self.complete_release(id);
        self.with_env(env, envelope, |env| env.releases.push(id));
        self.forget_old_releases(env);
    }

    /// The images of a new release that are restricted. An operator who keeps a developer's image, to attach a volume
    /// for example, does not vouch for it.
    pub fn restricted_images(&self, author: Actor, env: EnvId, images: &Pins) -> Vec<PinnedImage> {
        images
            .all()
            .map(|image| &image.pinned)
            .filter(|image| self.is_image_restricted(author, env, image))
            .cloned()
            .collect()
    }

    fn is_image_restricted(&self, author: Actor, env: EnvId, image: &PinnedImage) -> bool {
        let lender = self.lender(author, &Privilege::of_image(&image.reference));
        let is_operator = author == Actor::System || self.operates_cluster(lender);
        // Any developer of the app may have pushed it.
        let is_pushed = Repository::of(&image.reference).is_some();
        if !is_operator || is_pushed {
            return true;
        }

        let was_restricted =
            self.envs.get(&env).is_some_and(|env| env.forgotten_images.was_restricted(image));
        was_restricted || self.kept_releases_of(env).any(|release| release.restricted.contains(image))
    }

    /// The releases that an environment keeps, oldest first.
    fn kept_releases_of(&self, env: EnvId) -> impl Iterator<Item = &Arc<Release>> {
        let ids = self.envs.get(&env).into_iter().flat_map(|env| &env.releases);
        ids.filter_map(|id| self.releases.get(id))
    }

    /// Allows the registries of a release to be inside a private network, for all users of its org.
    pub(crate) fn allow_private_registries_of(&mut self, release: ReleaseId) {
        let Some(release) = self.releases.get(&release) else { return };
        let Some(org) = self.org_of(release.env) else { return };
        for registry in release.images.all().filter_map(|image| registry_of(&image.pinned.reference)) {
            self.registries.insert((org, registry));
        }
    }
}

/// Whether an instance of a process under one manifest and image is as good as one under another: all that makes its
/// specification is equal. Numbers of instances, placement, order, aliases, policies of deploys and other processes
/// do not matter.
pub(crate) fn has_same_spec(state: &State, old: ReleaseSpec<'_>, new: ReleaseSpec<'_>, name: &Name) -> bool {
    let Some(old_process) = old.manifest.processes.get(name) else { return false };
    let Some(new_process) = new.manifest.processes.get(name) else { return false };

    // A restart of a database ends all its connections, and edges find its port without one.
    let ignores_routes = state.supports(Feature::V1_1)
        && new_process.database.is_some()
        && has_only_plain_routes(old.manifest, name)
        && has_only_plain_routes(new.manifest, name);

    old.images.of(name) == new.images.of(name)
        && old.manifest.config == new.manifest.config
        && (ignores_routes || routed(old.manifest, name) == routed(new.manifest, name))
        && mounted(old.manifest, name) == mounted(new.manifest, name)
        && old.manifest.when_idle(name) == new.manifest.when_idle(name)
        && is_same_process(old_process, new_process)
}

/// Whether two processes are equal, apart from the settings that a running instance does not depend on.
fn is_same_process(old: &Process, new: &Process) -> bool {
    let database = match (&old.database, &new.database) {
        (Some(old_database), Some(new_database)) => Some(manifest::Database {
            copy_from: new_database.copy_from.clone(),
            copy_to_previews: new_database.copy_to_previews,
            standby: new_database.standby,
            ..old_database.clone()
        }),
        _ => None,
    };

    let old_with_new_settings = Process {
        keep_awake: new.keep_awake,
        replicas: new.replicas,
        placement: new.placement.clone(),
        depends_on: new.depends_on.clone(),
        needs_only_started: new.needs_only_started.clone(),
        aliases: new.aliases.clone(),
        disposable: new.disposable.clone(),
        hidden: new.hidden.clone(),
        sandbox: manifest::Sandbox { networks: new.sandbox.networks.clone(), ..old.sandbox.clone() },
        image: new.image.clone(),
        pull: new.pull,
        database,
        ..old.clone()
    };
    old_with_new_settings == *new
}

/// Whether the routes to a process only pass bytes over TCP. Edges speak to an instance as its own release has declared.
fn has_only_plain_routes(manifest: &Manifest, process: &Name) -> bool {
    let ports = routed(manifest, process);
    ports.values().all(|port| RoutedPort { host: None, ..port.clone() } == RoutedPort::default())
}
