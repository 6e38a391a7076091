//! The release that an apply asks for: its manifest, completed by the environment and the images.

use super::releases::ReleaseSpec;
use crate::{rejection::Rejection, state::State};
use holdfast_types::{
    Name, OrgId,
    image::{Pins, ResolvedImage},
    manifest::Manifest,
};
use std::sync::Arc;

/// The first format of events with an image per process, and with what images supply.
pub(crate) const FORMAT: u32 = 7;

/// A release before it is decided.
#[derive(Clone, Debug)]
pub struct Draft {
    /// The manifest that is stored.
    pub declared: Manifest,
    /// The manifest that runs: with what its images supply.
    pub manifest: Manifest,
    /// Its images.
    pub images: Pins,
}

impl Draft {
    pub(crate) fn spec(&self) -> ReleaseSpec<'_> {
        ReleaseSpec { manifest: &self.manifest, images: &self.images }
    }
}

impl State {
    /// The release that a manifest with these images would be in an environment.
    ///
    /// # Errors
    /// The manifest is invalid, or leaves out what its images do not supply.
    pub fn draft(
        &self,
        org: OrgId,
        env: &Name,
        manifest: &Manifest,
        images: &Pins,
    ) -> Result<Draft, Rejection> {
        let declared = self.with_ceilings(org, env, manifest);
        declared.check()?;
        let app = self.app_names.get(&(org, declared.app.clone()));
        let env = app.and_then(|app| self.envs.get(self.env_names.get(&(*app, env.clone()))?));
        let releases = env.iter().flat_map(|env| &env.releases).filter_map(|id| self.releases.get(id));
        let earlier = releases.flat_map(|release| release.images.all());
        let unchecked: Vec<_> = earlier.filter(|it| it.defaults.health.is_none()).collect();
        let images = Pins::new(&declared, |name, _| {
            let mut image = ResolvedImage::clone(images.get(name));
            // An image that was deployed before its check was read stays without it: else a change to one process
            // would replace the others.
            if self.format < FORMAT || unchecked.iter().any(|it| it.pinned.digest == image.pinned.digest) {
                image.defaults.health = None;
            }
            Arc::new(image)
        });
        Ok(Draft { manifest: declared.with_image_defaults(&images)?, declared, images })
    }
}
