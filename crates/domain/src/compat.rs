//! Old formats: what each one added, and the old shapes of events. Manifests: [`holdfast_types::compat`].
//!
//! The log has a format, which is raised when every server reads a newer one. Until then a server writes nothing that
//! another cannot read, and folds events as the others do. Other code asks for a [`Feature`], never for a number, and
//! sees releases only in their present shape.

use crate::{codec::as_text, deploys::draft::Draft, event::Event, rejection::Rejection, state::State};
use holdfast_types::{
    Digest, EnvId, ReleaseId,
    compat::{STACKS_FORMAT, manifest_v1},
    image::Pins,
    manifest::Manifest,
    plan::Defaults,
};
use sha2::{Digest as _, Sha256};

/// Something that servers of an older format cannot read, or would fold differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Manifests are stored as JSON, and run under the second defaults.
    JsonManifests,
    /// A deploy begins with numbers of instances that no event sets.
    DeployScale,
    /// Logins at registries.
    RegistryLogins,
    /// Notification channels.
    Channels,
    /// Certificates in the log.
    Certificates,
    /// Labels and drain limits of nodes.
    NodeLabels,
    /// The overlay network.
    Overlay,
    /// Recorded ranges, and IPv4 prefixes of nodes.
    Prefixes,
    /// Events of the scheduler: alerts, and confirmed losses of hosts.
    Scheduler,
    /// Volumes, with their alerts and reasons.
    Volumes,
    /// The alert of full disks, and those after it.
    DiskAlerts,
    /// The end of a grant within one node makes a new plan.
    LocalGrantPlans,
    /// Roles with scopes.
    Scopes,
    Quotas,
    /// Revoked nodes and limited join tokens; a disabled node is no peer.
    NodeAccess,
    /// Recorded addresses of hosts.
    HostAddresses,
    /// Grants of host names.
    HostGrants,
    /// The console's own name.
    ConsoleHost,
    /// A developer's image is pulled with the rights of developers.
    RestrictedImages,
    /// No server gives the org's backup password to nodes.
    BackupPasswords,
    /// An image per process, and what images supply.
    ImageDefaults,
    /// Plans have the names and addresses of processes.
    Services,
    /// Runs of tasks and commands.
    Runs,
    /// `${secrets.NAME}` in a manifest is a reference.
    SecretReferences,
    /// MicroVMs, their requirement, and trust in their volumes.
    Microvms,
    /// Images that are pushed to the cluster.
    PushedImages,
    /// The domain for routes without a host.
    AppDomain,
    /// Environments that expire, and roles on them.
    Previews,
    /// Overlay plans have the other addresses of hosts.
    PeerAddresses,
    /// The time that instances drain requests does not count against the deadline of a deploy.
    DrainTime,
    /// Retention goes on through a restore.
    VolumeHistory,
    /// One store for the backups of the whole cluster.
    ClusterStore,
}

impl Feature {
    /// The first format that has it.
    pub const fn format(self) -> u32 {
        match self {
            Self::JsonManifests | Self::DeployScale | Self::RegistryLogins => 2,
            Self::Channels => 3,
            Self::Certificates | Self::NodeLabels | Self::Overlay | Self::Prefixes | Self::Scheduler => 4,
            Self::Volumes | Self::DiskAlerts | Self::LocalGrantPlans => 5,
            Self::Scopes
            | Self::Quotas
            | Self::NodeAccess
            | Self::HostAddresses
            | Self::HostGrants
            | Self::ConsoleHost
            | Self::RestrictedImages
            | Self::BackupPasswords => 6,
            Self::ImageDefaults | Self::Services | Self::Runs | Self::SecretReferences => STACKS_FORMAT,
            Self::Microvms => 8,
            Self::PushedImages | Self::AppDomain | Self::Previews => 9,
            Self::PeerAddresses | Self::DrainTime | Self::VolumeHistory | Self::ClusterStore => 10,
        }
    }
}

impl State {
    /// Whether every server has a feature.
    pub const fn supports(&self, feature: Feature) -> bool {
        self.format >= feature.format()
    }

    /// Rejects a command that needs a feature which some server lacks.
    ///
    /// # Errors
    /// [`Rejection::NotUpgraded`].
    pub const fn require(&self, feature: Feature) -> Result<(), Rejection> {
        if self.supports(feature) { Ok(()) } else { Err(Rejection::NotUpgraded) }
    }
}

/// The identity of a new release.
pub(crate) struct NewRelease {
    pub(crate) env: EnvId,
    pub(crate) number: u32,
    pub(crate) content: [u8; 32],
}

/// What an event of any format says about the release that it creates.
pub(crate) struct CreatedRelease {
    pub(crate) new: NewRelease,
    pub(crate) declared: Box<Manifest>,
    pub(crate) images: Pins,
    pub(crate) defaults: Defaults,
}

impl CreatedRelease {
    /// Before there were references to secrets, text that looks like one was literal. It is escaped, and the release
    /// loses its address, which the same text has today with another meaning.
    pub(crate) fn with_literal_text(mut self, state: &State) -> Self {
        if !state.supports(Feature::SecretReferences) && self.declared.has_reference_syntax() {
            self.declared.escape_references();
            self.new.content = [0; 32];
        }
        self
    }
}

/// The release that an event creates, in the present shape.
pub(crate) fn created_release(event: &Event) -> Option<CreatedRelease> {
    let (env, number, declared, images, content) = match event.clone() {
        Event::ReleaseCreated { env, number, manifest, image, content, .. }
        | Event::ReleaseDeclared { env, number, manifest, image, content, .. } => {
            (env, number, manifest, image.into(), content)
        }
        Event::ReleasePinned { env, number, manifest, images, content, .. } => {
            (env, number, manifest, images, content)
        }
        _ => return None,
    };
    let defaults =
        if matches!(event, Event::ReleaseCreated { .. }) { Defaults::First } else { Defaults::Second };
    Some(CreatedRelease { new: NewRelease { env, number, content }, declared, images, defaults })
}

/// The environment of [`created_release`], without a copy of the rest.
pub(crate) const fn created_release_env(event: &Event) -> Option<EnvId> {
    match event {
        Event::ReleaseCreated { env, .. }
        | Event::ReleaseDeclared { env, .. }
        | Event::ReleasePinned { env, .. } => Some(*env),
        _ => None,
    }
}

/// The event that creates a release, in the newest shape that every server reads.
pub(crate) fn release_event(
    state: &State,
    release: ReleaseId,
    new: NewRelease,
    draft: &Draft,
) -> Result<Event, Rejection> {
    let NewRelease { env, number, content } = new;
    // A log that never raised its format has the first.
    if state.format.max(1) < draft.declared.need().format {
        return Err(Rejection::NotUpgraded);
    }
    // An older server would not complete the manifest.
    if draft.manifest != draft.declared {
        state.require(Feature::ImageDefaults)?;
    }
    let manifest = Box::new(draft.declared.clone());
    let image = draft.images.main().clone();
    Ok(if state.supports(Feature::ImageDefaults) {
        Event::ReleasePinned { release, env, number, manifest, images: draft.images.clone(), content }
    } else if state.supports(Feature::JsonManifests) {
        Event::ReleaseDeclared { release, env, number, manifest, image, content }
    } else {
        Event::ReleaseCreated { release, env, number, manifest, image, content }
    })
}

/// The address of a release: SHA-256 over its manifest, in the first form that can say it, and its images' digests. So
/// what was declared before there was another form keeps its address.
pub(crate) fn release_content(manifest: &Manifest, images: &Pins) -> [u8; 32] {
    #[derive(serde::Serialize)]
    struct First<'a>(#[serde(with = "manifest_v1")] &'a Manifest, &'a Digest);
    #[derive(serde::Serialize)]
    struct AsText<'a>(#[serde(with = "as_text")] &'a Manifest, &'a Digest);
    let digest = &images.main().digest;
    let bytes = if manifest_v1::fits(manifest) {
        postcard::to_allocvec(&First(manifest, digest))
    } else {
        postcard::to_allocvec(&AsText(manifest, digest))
    };
    let mut hash = Sha256::new_with_prefix(bytes.expect("a manifest has no type that postcard refuses"));
    images.all().skip(1).for_each(|own| hash.update(own.pinned.digest.as_str()));
    hash.finalize().into()
}
