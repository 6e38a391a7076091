//! Images that are pushed to the cluster: which exist, their tags, who may deploy them, and how long they are kept. Their
//! content is beside the log, on the servers.
//!
//! Invariants:
//! - An image runs only in the app for which it was pushed.
//! - A tag is deployed only within the scopes of the user who set it. So a token for previews cannot put its image where
//!   production looks for one.
//! - A tag is moved only by a role that covers those scopes, with two exceptions: a tag of previews blocks no other role,
//!   and a tag that `prod` may not deploy blocks no role that may deploy there.
//! - A role on only previews pulls what such a role has pushed, and what a preview has a release of.
//! - No image is removed that an environment runs, or is about to run.

use crate::{
    decide::{Context, Decision, Rejection, applied, at_most, conflict, done, missing},
    event::{Actor, Envelope, Event, Subject},
    state::{Release, State, Volume, WRITERS},
};
use holdfast_types::{
    ByteSize, Digest, DurationMs, EnvId, Name, NodeId, OrgId, ReleaseId, RoleScope, Timestamp,
    manifest::DeployPolicy, plan::PinnedImage, registry::Repository,
};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// How long an image or a blob is kept that nothing needs: time to finish a push, and to deploy it.
pub const PUSH_GRACE: DurationMs = DurationMs::from_secs(2 * 3600);
/// How long the tags of an app that does not exist are kept.
const TAGS_WITHOUT_APP: DurationMs = DurationMs::from_secs(7 * 24 * 3600);
/// Images of one app.
const IMAGES: usize = 4096;
/// Images of one org, whose developers can make up names of apps.
const IMAGES_OF_ORG: usize = 4 * IMAGES;
/// Tags of one app. Beyond them the scope with the most loses its oldest.
const TAGS: usize = 1024;
/// The default environment. Roles that may not deploy to it must not keep it from getting its next image.
pub(crate) const PRODUCTION: &str = "prod";

/// A pushed manifest or index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Push {
    pub digest: Digest,
    /// The size of its blobs.
    pub size: ByteSize,
    /// The manifests of an index.
    pub children: Vec<Digest>,
    /// The tag of the image, and where the pusher may deploy.
    pub tag: Option<(String, Vec<RoleScope>)>,
    /// Whether the build of a preview has pushed it. Such a build has the rights of a role on only previews.
    pub is_for_preview: bool,
}

/// Events of pushed images. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ImageEvent {
    /// The servers have all of it.
    Pushed { org: OrgId, app: Name, push: Push },
    /// Nothing needs them any more. Their tags go with them.
    Removed { org: OrgId, app: Name, digests: Vec<Digest> },
}

impl ImageEvent {
    pub(crate) const fn describe(&self) -> (&'static str, Subject) {
        match self {
            Self::Pushed { org, .. } => ("image.pushed", Subject::Org(*org)),
            Self::Removed { org, .. } => ("image.removed", Subject::Org(*org)),
        }
    }

    /// The app whose images the event is about.
    pub fn repository(&self, state: &State) -> Option<Repository> {
        let (Self::Pushed { org, app, .. } | Self::Removed { org, app, .. }) = self;
        Some(Repository { org: state.orgs.get(org)?.name.clone(), app: app.clone() })
    }
}

/// Commands about pushed images.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImageCommand {
    /// Records an image that the servers have.
    Push(Repository, Push),
    /// The platform removes what [`State::expired_images`] names.
    Prune(Repository),
    /// Removes the image with this tag or digest, and the images of an index.
    Remove(Repository, String),
}

/// The rule that forbids a push or a deploy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImageRefusal {
    #[error("the images of {of} run only in that app; push the image to {own}")]
    OfOtherApp { of: Repository, own: Repository },
    #[error(
        "the servers no longer have {reference}; build and apply it again, and raise deploy.keep_images to keep more releases"
    )]
    Removed { reference: String },
    #[error("the tag {tag} was set by a role on {scopes}, which yours does not cover; push another tag")]
    TagTaken { tag: String, scopes: String },
    #[error(
        "the tag {tag} was set by a role on only {scopes}; if you trust that image here, deploy {reference}"
    )]
    TagOutOfScope { tag: String, scopes: String, reference: String },
}

impl ImageRefusal {
    /// The problem code on the wire.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Removed { .. } => "image_not_found",
            Self::OfOtherApp { .. } | Self::TagTaken { .. } | Self::TagOutOfScope { .. } => "forbidden",
        }
    }
}

/// The images of one app.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppImages {
    /// Both manifests and indexes are images here.
    pub images: OrdMap<Digest, Image>,
    pub tags: OrdMap<String, Tag>,
}

/// A manifest or an index on the servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// The size of its blobs.
    pub size: ByteSize,
    /// The actor who pushed the image last.
    pub by: Actor,
    pub at: Timestamp,
    children: Vec<Digest>,
    /// Whether a role on only previews has pushed it, and so has shown that it has all of its content.
    is_of_previews: bool,
}

/// The pushed images of an app that an actor may pull.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pullable {
    /// Every image of the app.
    All,
    /// Only these manifests and indexes, because the actor may deploy only to previews.
    Only(BTreeSet<Digest>),
}

impl Pullable {
    /// Whether the actor may pull the manifest or the index with this digest.
    pub fn contains(&self, digest: &Digest) -> bool {
        match self {
            Self::All => true,
            Self::Only(digests) => digests.contains(digest),
        }
    }
}

/// A name for an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tag {
    pub digest: Digest,
    scopes: Vec<RoleScope>,
    at: Timestamp,
}

impl Tag {
    fn scopes_text(&self) -> String {
        self.scopes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    }
}

impl AppImages {
    /// The image with this tag or digest.
    pub fn find(&self, reference: &str) -> Option<&Digest> {
        match self.tags.get(reference) {
            Some(tag) => Some(&tag.digest),
            None => self.images.get_key_value(reference).map(|(digest, _)| digest),
        }
    }

    /// Removes the oldest tag of the scopes that have the most.
    fn evict_tag(&mut self) {
        let mut tags: Vec<(&String, &Tag)> = self.tags.iter().collect();
        tags.sort_by_key(|&(name, tag)| (&tag.scopes, tag.at, name));

        let groups = tags.chunk_by(|(_, a), (_, b)| a.scopes == b.scopes);
        if let Some([(oldest, _), ..]) = groups.max_by_key(|group| group.len()) {
            let name = String::clone(oldest);
            self.tags.remove(&name);
        }
    }

    /// The index that the reference of an image names, if it has that image.
    fn index_of(&self, image: &PinnedImage) -> Option<&Digest> {
        let named = self.find(Repository::of(&image.reference)?.1)?;
        self.images.get(named)?.children.contains(&image.digest).then_some(named)
    }
}

/// Decides a command that pushes, removes or prunes images in an app's repository.
pub(crate) fn decide(
    state: &State,
    command: &ImageCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    let (ImageCommand::Push(repository, _)
    | ImageCommand::Prune(repository)
    | ImageCommand::Remove(repository, _)) = command;
    let Some(&org) = state.org_names.get(&repository.org) else {
        return Err(missing(format!("org {}", repository.org)));
    };
    let app = repository.app.clone();
    let stored = state.images.get(repository).cloned().unwrap_or_default();

    let mut events = Vec::new();
    match command {
        ImageCommand::Push(_, push) => {
            if !stored.images.contains_key(&push.digest) {
                check_image_count(state, repository, push, context.actor)?;
            }

            let pullable = if push.is_for_preview {
                state.images_of_previews(repository)
            } else {
                state.pullable_images(context.actor, repository)
            };

            // An index may only list manifests that exist and that the pusher is allowed to pull.
            for child in &push.children {
                if !stored.images.contains_key(child) || !pullable.contains(child) {
                    return Err(missing(format!("manifest {child}")));
                }
            }

            // Record the push if it changes the repository, or if it gives the pusher access to an existing image.
            let is_new = check_push(&stored, push, context.now)?;
            let becomes_pullable = !pullable.contains(&push.digest);
            if is_new || becomes_pullable {
                events.push(Event::Image(ImageEvent::Pushed { org, app, push: push.clone() }));
            }
        }
        ImageCommand::Remove(_, name) => {
            let digest =
                stored.find(name).ok_or_else(|| missing(format!("image {name:.200} of {repository}")))?;
            let mut digests = stored.images[digest].children.clone();
            digests.push(digest.clone());

            // Refuse only if the image is in use now. An image that is merely kept for rollbacks may be removed.
            let earlier_releases_to_keep = 0;
            let in_use = state.needed_images(repository, |_env| earlier_releases_to_keep);
            let using_envs = digests.iter().filter_map(|digest| in_use.get(digest));
            if let Some(env) = using_envs.flatten().next() {
                return Err(conflict(format!("image {name}"), format!("in use by {env}"), "be removed"));
            }
            events.push(Event::Image(ImageEvent::Removed { org, app, digests }));
        }
        ImageCommand::Prune(_) => {
            let digests = state.expired_images(repository, context.now);
            if !digests.is_empty() {
                events.push(Event::Image(ImageEvent::Removed { org, app, digests }));
            }
        }
    }
    Ok(done(events, format!("images of {repository}")))
}

/// Rejects one more image if the app or its org has all that the pusher may add.
fn check_image_count(
    state: &State,
    repository: &Repository,
    push: &Push,
    actor: Actor,
) -> Result<(), Rejection> {
    let divisor = if push.is_for_preview { 2 } else { state.image_share(actor, repository) as usize };

    let app_count = state.images.get(repository).map_or(0, |stored| stored.images.len());
    at_most("images of an app", app_count + 1, IMAGES / divisor)?;

    let org_count: usize = state
        .images
        .iter()
        .filter(|(other, _)| other.org == repository.org)
        .map(|(_, stored)| stored.images.len())
        .sum();
    at_most("images of an org", org_count + 1, IMAGES_OF_ORG / divisor)
}

/// Checks a push, and returns whether it is new. One that repeats a recent one writes nothing.
fn check_push(stored: &AppImages, push: &Push, now: Timestamp) -> Result<bool, Rejection> {
    let image = stored.images.get(&push.digest);
    let is_recent = image.is_some_and(|image| now.since(image.at).as_ms() < PUSH_GRACE.as_ms() / 2);
    let Some((name, scopes)) = &push.tag else { return Ok(!is_recent) };
    let Some(tag) = stored.tags.get(name) else { return Ok(true) };

    // A preview must not block the name that production pushes next, such as that of the same commit.
    let mut protected = tag.scopes.iter().filter(|scope| !matches!(scope, RoleScope::Previews(..)));
    let is_covered = protected.all(|scope| scopes.iter().any(|own| own.contains(scope)));
    // Nor must staging. Production could neither deploy such a tag nor replace it.
    let is_outranked = scopes.iter().any(covers_production) && !tag.scopes.iter().any(covers_production);
    if !is_covered && !is_outranked {
        return Err(ImageRefusal::TagTaken { tag: name.clone(), scopes: tag.scopes_text() }.into());
    }
    Ok(!is_recent || tag.digest != push.digest || tag.scopes != *scopes)
}

/// Whether a scope that overlaps an app contains the app's `prod`.
fn covers_production(scope: &RoleScope) -> bool {
    match scope {
        RoleScope::Org(_) | RoleScope::App(..) => true,
        RoleScope::Env(_, _, env) => env.as_str() == PRODUCTION,
        _ => false,
    }
}

/// Checks the images that a deploy takes from the built-in registry.
///
/// Each image must belong to the deployed app and must still exist. If a new image is named by a tag, the user who
/// pushed that tag must have been allowed to deploy to this environment.
pub(crate) fn check_deploy(before: &State, events: &[Event], context: &Context) -> Result<(), Rejection> {
    let started = events.iter().find_map(|event| match event {
        Event::DeployStarted { env, release, .. } => Some((*env, *release)),
        _ => None,
    });
    let Some((env, release_id)) = started else { return Ok(()) };

    let after = applied(before, events, context);
    let Some(release) = after.releases.get(&release_id) else { return Ok(()) };
    let Some(env_scope) = after.env_scope(env) else { return Ok(()) };
    for pinned in pinned_images_of(release) {
        check_in_scope(before, env, &env_scope, pinned)?;
    }
    Ok(())
}

/// Checks one image as a deploy to `env` does.
///
/// # Errors
/// The image was pushed, and that environment may not run it.
pub fn check_pushed(state: &State, env: EnvId, pinned: &PinnedImage) -> Result<(), ImageRefusal> {
    match state.env_scope(env) {
        Some(env_scope) => check_in_scope(state, env, &env_scope, pinned),
        None => Ok(()),
    }
}

/// `env_scope` is that of `env`, which `state` lacks if the deploy creates it.
fn check_in_scope(
    state: &State,
    env: EnvId,
    env_scope: &RoleScope,
    pinned: &PinnedImage,
) -> Result<(), ImageRefusal> {
    let (RoleScope::Env(org, app, _) | RoleScope::Preview(org, app, _)) = env_scope else {
        return Ok(());
    };
    let app_repository = Repository { org: org.clone(), app: app.clone() };

    let Some((repository, name)) = Repository::of(&pinned.reference) else { return Ok(()) };
    if repository != app_repository {
        return Err(ImageRefusal::OfOtherApp { of: repository, own: app_repository });
    }

    let reference = app_repository.reference(&pinned.digest);
    let stored = match state.images.get(&app_repository) {
        Some(stored) if stored.images.contains_key(&pinned.digest) => stored,
        _ => return Err(ImageRefusal::Removed { reference }),
    };

    // A tag records the scopes to which its pusher was allowed to deploy.
    let Some(tag) = stored.tags.get(name) else { return Ok(()) };
    let is_in_scope = tag.scopes.iter().any(|scope| scope.contains(env_scope));

    // An image stays allowed if an earlier release of the environment already has it.
    if !is_in_scope && state.images_of_env(env).all(|earlier| earlier != pinned) {
        return Err(ImageRefusal::TagOutOfScope {
            tag: name.to_owned(),
            scopes: tag.scopes_text(),
            reference,
        });
    }
    Ok(())
}

fn pinned_images_of(release: &Arc<Release>) -> impl Iterator<Item = &PinnedImage> {
    release.images.all().map(|image| &image.pinned)
}

impl State {
    /// The images of an app that releases need, each with the environments that do.
    pub fn released_images(&self, repository: &Repository) -> BTreeMap<&Digest, BTreeSet<&Name>> {
        self.needed_images(repository, |env| self.images_kept(env))
    }

    /// By what an actor's limits for images are divided. A role on only previews leaves half of them to production. So
    /// does any role that may not deploy to `prod`, if the app has that environment.
    pub fn image_share(&self, actor: Actor, repository: &Repository) -> u64 {
        let app = repository.scope();
        let own = self.deploy_scopes(actor, &app);
        let has_production =
            self.envs_of_repository(repository).any(|id| self.envs[&id].name.as_str() == PRODUCTION);
        let is_beside_production =
            has_production && !own.is_empty() && !own.into_iter().any(covers_production);
        if is_beside_production || self.deploys_only_previews(actor, &app) { 2 } else { 1 }
    }

    /// Whether an actor may deploy to previews within an org or an app, and to nothing else there.
    pub fn deploys_only_previews(&self, actor: Actor, within: &RoleScope) -> bool {
        let own = self.deploy_scopes(actor, within);
        !own.is_empty() && own.iter().all(|held| matches!(held, RoleScope::Previews(..)))
    }

    /// The scopes of the roles by which an actor may deploy within an org or an app.
    fn deploy_scopes(&self, actor: Actor, within: &RoleScope) -> Vec<&RoleScope> {
        let mut scopes = Vec::new();
        for (held, role) in self.roles_of(actor) {
            if held.overlaps(within) && WRITERS.contains(&role) && !matches!(held, RoleScope::Namespace(..)) {
                scopes.push(held);
            }
        }
        scopes
    }

    /// The pushed images of an app that an actor may pull, provided that it may deploy to some part of the app.
    pub fn pullable_images(&self, actor: Actor, repository: &Repository) -> Pullable {
        if !self.deploys_only_previews(actor, &repository.scope()) {
            return Pullable::All;
        }
        self.images_of_previews(repository)
    }

    /// The pushed images of an app that a role on only previews may pull.
    pub fn images_of_previews(&self, repository: &Repository) -> Pullable {
        let mut digests = BTreeSet::new();
        let Some(stored) = self.images.get(repository) else { return Pullable::Only(digests) };
        for (digest, image) in &stored.images {
            if image.is_of_previews {
                digests.insert(digest.clone());
            }
        }

        for env in self.envs_of_repository(repository).filter(|env| self.is_preview(*env)) {
            for image in self.images_of_env(env) {
                if Repository::of(&image.reference).is_some() {
                    digests.insert(image.digest.clone());
                    digests.extend(stored.index_of(image).cloned());
                }
            }
        }
        Pullable::Only(digests)
    }

    /// Whether environments of an org have or had a release with this image, and the actor may deploy to none of them. A
    /// preview that a push has given the image does not count, because the push may have had a grant that has ended since.
    pub fn is_image_of_others(&self, actor: Actor, org: OrgId, digest: &Digest) -> bool {
        let mut is_released = false;
        for env in self.envs.keys().copied().filter(|env| self.org_of(*env) == Some(org)) {
            let record = &self.envs[&env];
            let may_deploy = self.may_deploy(actor, env);
            if !may_deploy && record.forgotten_images.has_digest(digest) {
                is_released = true;
            }

            for release in record.releases.iter().filter_map(|id| self.releases.get(id)) {
                if pinned_images_of(release).all(|image| image.digest != *digest) {
                    continue;
                }
                if !may_deploy {
                    is_released = true;
                } else if !self.was_push_token(release.author) {
                    return false;
                }
            }
        }
        is_released
    }

    /// The images of all kept releases of an environment.
    fn images_of_env(&self, env: EnvId) -> impl Iterator<Item = &PinnedImage> {
        let releases = self.envs.get(&env).into_iter().flat_map(|env| &env.releases);
        releases.filter_map(|id| self.releases.get(id)).flat_map(pinned_images_of)
    }

    /// Returns the images that an app still needs, each with the names of the environments that need it.
    ///
    /// Besides the images in use, these are the images of each environment's most recent successful releases.
    /// `releases_to_keep` returns how many of those releases count for an environment.
    fn needed_images(
        &self,
        repository: &Repository,
        releases_to_keep: impl Fn(EnvId) -> usize,
    ) -> BTreeMap<&Digest, BTreeSet<&Name>> {
        let stored = self.images.get(repository);

        let mut needed = BTreeMap::<_, BTreeSet<_>>::new();
        for id in self.envs_of_repository(repository) {
            let env_name = &self.envs[&id].name;

            let mut images: Vec<&PinnedImage> = Vec::new();
            for release in self.needed_releases(id, releases_to_keep(id)) {
                if let Some(release) = self.releases.get(&release) {
                    images.extend(pinned_images_of(release));
                }
            }

            // A database's image is needed for as long as its volume or a backup of it exists.
            for (_, volume) in self.volumes.of_env(id) {
                let has_data = !volume.is_gone() || !volume.report.backups.is_empty();
                if has_data && let Some(database) = &volume.database {
                    images.push(&database.image);
                }
            }

            for image in images {
                needed.entry(&image.digest).or_default().insert(env_name);
                // Keep the multi-platform index that lists the image too, so that the release can be applied again.
                if let Some(index) = stored.and_then(|stored| stored.index_of(image)) {
                    needed.entry(index).or_default().insert(env_name);
                }
            }
        }
        needed
    }

    /// The releases that an environment uses, and the last `keep` that served. Some may be listed twice.
    fn needed_releases(&self, id: EnvId, keep: usize) -> Vec<ReleaseId> {
        let env = &self.envs[&id];
        let deleted = self.kept_env(id);

        // Failed deploys do not displace the releases that have worked.
        let mut releases = Vec::new();
        let promoted = deleted.map_or(&env.promoted, |deleted| &deleted.promoted);
        for release in promoted.iter().rev() {
            if releases.len() < keep && !releases.contains(release) {
                releases.push(*release);
            }
        }

        for deploy in [env.serving, env.rolling, env.latest] {
            if let Some(deploy) = deploy.and_then(|id| self.deploys.get(&id)) {
                releases.push(deploy.release);
            }
        }
        releases.extend(self.instances_of(id).map(|(_, instance)| instance.release));
        releases.extend(env.volume_releases.values());
        releases.extend(deleted.and_then(|deleted| deleted.release));
        releases
    }

    /// Lists the images of an app that may be removed.
    ///
    /// An image is kept if a release needs it, if it has one of the newest tags, or if it was pushed recently.
    pub fn expired_images(&self, repository: &Repository, now: Timestamp) -> Vec<Digest> {
        let Some(stored) = self.images.get(repository) else { return Vec::new() };
        let mut to_keep: Vec<&Digest> = self.released_images(repository).into_keys().collect();

        // The environment with the highest `keep_images` setting decides how many tags are kept.
        let highest_setting = self.envs_of_repository(repository).map(|env| self.images_kept(env)).max();
        let has_envs = highest_setting.is_some();
        let tags_per_scope = highest_setting.unwrap_or(DeployPolicy::default().keep_images as usize);

        // If the app has no environments, its tags expire after a while.
        let mut tags: Vec<&Tag> = stored.tags.values().collect();
        if !has_envs {
            tags.retain(|tag| now.since(tag.at) < TAGS_WITHOUT_APP);
        }

        // The newest tags are kept for each scope separately, so that previews do not displace the tags of production.
        tags.sort_by_key(|tag| (&tag.scopes, std::cmp::Reverse(tag.at)));
        for scope_tags in tags.chunk_by(|a, b| a.scopes == b.scopes) {
            to_keep.extend(scope_tags.iter().take(tags_per_scope).map(|tag| &tag.digest));
        }

        for (digest, image) in &stored.images {
            if now.since(image.at) < PUSH_GRACE {
                to_keep.push(digest);
            }
        }

        // An image can be an index of other images. Keep those too, recursively.
        let mut needed = BTreeSet::new();
        while let Some(digest) = to_keep.pop() {
            let is_new = needed.insert(digest);
            if is_new && let Some(image) = stored.images.get(digest) {
                to_keep.extend(&image.children);
            }
        }
        stored.images.keys().filter(|digest| !needed.contains(digest)).cloned().collect()
    }

    /// The images of an app that a node may pull: of its instances, and of its volumes, whose backups are verified in them.
    pub fn images_of_node(&self, node: NodeId, repository: &Repository) -> BTreeSet<&Digest> {
        let mut images: Vec<&PinnedImage> = Vec::new();
        for (_, instance) in self.instances_on(node) {
            if let Some(release) = self.releases.get(&instance.release) {
                images.push(release.image_of(&instance.process));
                images.extend(release.images.layers_of(&instance.process));
            }
        }
        for (_, volume) in self.volumes.on_node(node) {
            images.extend(self.verifying_image(volume));
            if let Some(database) = &volume.database {
                images.push(&database.image);
            }
        }

        images.retain(|image| {
            Repository::of(&image.reference).is_some_and(|(source, _)| source == *repository)
        });
        images.into_iter().map(|image| &image.digest).collect()
    }

    /// The image in which the backups of a volume are verified: that of its first user.
    fn verifying_image(&self, volume: &Volume) -> Option<&PinnedImage> {
        let release_id = self.envs.get(&volume.env)?.volume_releases.get(&volume.name)?;
        let release = self.releases.get(release_id)?;
        let (user, _) = release.declared_volume(&volume.name)?.users().next()?;
        Some(release.image_of(user))
    }

    /// Also deleted ones whose instances still stop, or that are kept for an undelete.
    fn envs_of_repository<'a>(&'a self, repository: &Repository) -> impl Iterator<Item = EnvId> + use<'a> {
        let org = self.org_names.get(&repository.org).copied();
        let name = repository.app.clone();
        self.envs
            .iter()
            .filter(move |(_, env)| {
                self.apps.get(&env.app).is_some_and(|app| Some(app.org) == org && app.name == name)
            })
            .map(|(id, _)| *id)
    }

    /// Of how many releases that served an environment keeps the pushed images. The environment must exist.
    pub(crate) fn images_kept(&self, env: EnvId) -> usize {
        let before_deletion = self.kept_env(env).and_then(|deleted| self.releases.get(&deleted.release?));
        let release = self.release_of(self.envs[&env].serving).or(before_deletion);
        release.map_or(DeployPolicy::default(), |release| release.manifest.deploy).keep_images as usize
    }

    /// Records that images were pushed to an app's repository or removed from it.
    pub(crate) fn apply_image(&mut self, envelope: &Envelope, event: &ImageEvent) {
        let Some(repository) = event.repository(self) else { return };
        // Take the repository's record out of the map. It is put back below, unless it ends up empty.
        let mut stored = self.images.remove(&repository).unwrap_or_default();

        match event {
            ImageEvent::Pushed { push, .. } => {
                let Push { digest, size, children, tag, is_for_preview } = push.clone();
                if let Some((name, scopes)) = tag {
                    stored.tags.insert(name, Tag { digest: digest.clone(), scopes, at: envelope.at });
                }

                // Once an image has been pushed for previews, it stays marked that way.
                let is_of_previews = is_for_preview
                    || self.deploys_only_previews(envelope.actor, &repository.scope())
                    || stored.images.get(&digest).is_some_and(|image| image.is_of_previews);
                let image = Image { size, by: envelope.actor, at: envelope.at, children, is_of_previews };
                stored.images.insert(digest, image);

                if stored.tags.len() > TAGS {
                    stored.evict_tag();
                }
            }
            ImageEvent::Removed { digests, .. } => {
                for digest in digests {
                    stored.images.remove(digest);
                }
                stored.tags = stored
                    .tags
                    .into_iter()
                    .filter(|(_, tag)| stored.images.contains_key(&tag.digest))
                    .collect();
            }
        }

        let (ImageEvent::Pushed { org, .. } | ImageEvent::Removed { org, .. }) = event;
        if let Some(org) = self.orgs.get_mut(org) {
            org.sequence = envelope.sequence;
        }
        if !stored.images.is_empty() {
            self.images.insert(repository, stored);
        }
    }
}
