//! What a build needs besides being a run: the builder's image, a cache, and an agent that speaks to the servers for it.

mod base_images;
mod cache;
mod cache_records;
mod image;
mod server_calls;
mod session;

pub(crate) use cache::Cache;
pub(crate) use session::ServeError;

use crate::runtime::{Runtime, StartError};
use holdfast_agent_host::blocking::blocking;
use holdfast_agent_images::{ImageStore, UnpackedImage};
use holdfast_api::{NodeClient, builds::HostSettings};
use holdfast_oci::Registries;
use holdfast_types::{
    ByteSize, InstanceId,
    build::BuildLimits,
    plan::{InstanceSpec, Reason},
};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// The certificate authorities of Debian and Ubuntu.
const HOST_AUTHORITIES: &str = "/etc/ssl/certs/ca-certificates.crt";

/// How a host builds images.
#[derive(Clone, Debug)]
pub struct BuildConfig {
    /// The reference of the image with Buildah and Git, or the absolute path of its root file system.
    pub image: String,
    /// What each build gets.
    pub limits: BuildLimits,
    /// The most that the cache and the working files of one environment take.
    pub cache: ByteSize,
}

/// The builds of one agent.
pub(crate) struct Builds {
    config: Option<BuildConfig>,
    registries: Registries,
    client: Option<NodeClient>,
    image: image::BuilderImage,
    caches: Arc<cache::Caches>,
}

impl Builds {
    /// Removes what the builds of an earlier agent have left open.
    pub(crate) fn open(
        data_dir: &Path,
        config: Option<BuildConfig>,
        registries: Registries,
        client: Option<NodeClient>,
    ) -> Self {
        let dir: PathBuf = data_dir.join("builds");
        let image = image::BuilderImage::new(dir.join("builder"));
        Self { config, registries, client, image, caches: cache::Caches::open(dir) }
    }

    /// What this host gives to a build; none if it may not build, or lacks loop devices or the package with the builder.
    pub(crate) fn limits(&self) -> Option<BuildLimits> {
        let config = self.config.as_ref()?;
        if !holdfast_volume_pool::cache_disk::is_supported() {
            return None;
        }

        let is_package_missing = config.image.starts_with('/') && !Path::new(&config.image).exists();
        if is_package_missing { None } else { Some(config.limits) }
    }

    /// The image and the cache for a build.
    pub(crate) async fn prepare(
        &self,
        id: InstanceId,
        spec: &InstanceSpec,
        images: &ImageStore,
    ) -> Result<(Arc<UnpackedImage>, Cache), StartError> {
        // All errors here have final reasons, because a user waits for the build.
        let Some(config) = &self.config else {
            return Err(StartError::new(Reason::ImageNotFound, &"its host builds no more"));
        };

        let image = self.image.get(&config.image, &self.registries, images).await;
        let image = image.map_err(|error| cannot_build("the builder's image cannot be used", &error))?;

        let turn = self.caches.wait_for_turn(spec.env_id).await;
        let refusal = match &self.client {
            Some(client) => base_images::check_cache(client, id, self.caches.record(spec.env_id).await).await,
            None => None,
        };
        let cache = self.caches.take(turn, spec, config.cache, refusal).await;
        let cache = cache.map_err(|error| cannot_build("the build has no room for its files", &error))?;
        Ok((image, cache))
    }

    /// Serves a builder until it has left, and returns why it has failed if it said so.
    ///
    /// # Errors
    /// The builder could not be reached.
    pub(crate) async fn serve(
        &self,
        id: InstanceId,
        runtime: &dyn Runtime,
        cache: &Cache,
    ) -> Result<Option<String>, ServeError> {
        let (registries, registry_authorities) = self.registries.for_buildah();
        let host_authorities = tokio::fs::read_to_string(HOST_AUTHORITIES).await.unwrap_or_default();
        let authorities = host_authorities + &registry_authorities;
        let client = self.client.as_ref().ok_or(ServeError::NoServer)?;
        let settings = HostSettings { authorities, registries, discarded_cache: cache.why_empty() };

        let limit = self.config.as_ref().map_or(ByteSize::from_mib(0), |config| config.cache);
        let base_images = base_images::BaseImages::new(id, client, &self.registries, cache, limit);
        session::serve(id, runtime, client, settings, base_images).await
    }

    /// Deletes caches that are old or take too much, and all that are not in use if the disk is short.
    pub(crate) async fn evict(&self, pressure: Option<Reason>) {
        let caches = Arc::clone(&self.caches);
        blocking(move || caches.evict(pressure)).await;
    }
}

fn cannot_build(what: &str, error: &dyn std::fmt::Display) -> StartError {
    StartError::new(Reason::ImageInvalid, &format!("{what}: {error}"))
}
