//! Gets the private base images of a build from its agent. Buildah pulls public images by itself.
//!
//! The builder names the images before any step runs. It loads them afterwards, because Buildah must not run before that.

use super::io_failure;
use crate::{
    failure::Failure,
    images::{
        agent_link::AgentLink,
        build_engine::{Engine, failure},
        buildah_syntax::with_image_ids,
        built_stages::BuiltStages,
        file_sync::Recipe,
    },
};
use holdfast_api::builds::{AgentCall, BaseImage};
use holdfast_types::registry::without_version;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

/// It has a file for each image that Buildah has pulled by itself, so that most builds need not ask any registry.
const PUBLIC_MARKS: &str = "/cache/public-images";
/// How long an image is taken for public.
const PUBLIC_MARK_AGE: Duration = Duration::from_secs(24 * 3600);
/// Where an image is put together for Buildah.
const FOLDER: &str = "/cache/work/base-image";

/// The images that the builds of one run read, by their names in the Dockerfiles.
#[derive(Default)]
pub(super) struct BaseImages {
    private: BTreeMap<String, BaseImage>,
    public: BTreeSet<String>,
    /// Why the agent does not fetch each of these. Buildah still tries, because it may reach a mirror.
    refused: BTreeMap<String, String>,
}

impl BaseImages {
    /// Names the images of these builds to the agent.
    pub(super) async fn request(agent: &AgentLink, recipes: &[Recipe]) -> Self {
        let mut names = BTreeSet::new();
        for recipe in recipes {
            names.extend(BuiltStages::read(&recipe.dockerfile, &recipe.build).images.into_values());
        }

        let mut images = Self::default();
        for name in names.into_iter().filter(|name| !is_marked_public(name)) {
            match agent.call(AgentCall::BaseImage(name.clone())).await {
                Ok(Some(image)) => _ = images.private.insert(name, image),
                Ok(None) => _ = images.public.insert(name),
                Err(refusal) => _ = images.refused.insert(name, refusal.problem.detail),
            }
        }
        images
    }

    /// Puts the private images into Buildah's store, unless it has them. Each one that is fetched gets a note.
    pub(super) async fn load(&self, agent: &AgentLink, notes: &mut Vec<String>) -> Result<(), Failure> {
        for (name, image) in &self.private {
            let is_stored = Path::new("/cache/storage/overlay-images").join(image.config.hex()).exists();
            if !is_stored {
                notes.push(format!("the agent has fetched the base image {name}"));
                load_image(agent, image).await.map_err(|error| {
                    failure(format!("the base image {name} cannot be fetched: {}", error.problem.detail))
                })?;
            }
        }
        Ok(())
    }

    /// The Dockerfile of a recipe, changed so that Buildah takes each private image from its store.
    pub(super) fn dockerfile_of(&self, recipe: &Recipe) -> String {
        let ids = self.private.iter().map(|(name, image)| (name.as_str(), &image.config)).collect();
        with_image_ids(&recipe.dockerfile, &recipe.build, &ids)
    }

    /// Notes that Buildah has found all other images by itself.
    pub(super) fn mark_public(&self) -> io::Result<()> {
        fs::create_dir_all(PUBLIC_MARKS)?;
        for name in self.public.iter().chain(self.refused.keys()) {
            fs::write(public_mark(name), "\n")?;
        }
        Ok(())
    }

    /// The reason for a failed build, with the agent's refusal if Buildah's error is about a refused image. The next
    /// build asks for all images again.
    pub(super) fn explain(&self, error: &io::Error) -> Failure {
        let _may_be_missing = fs::remove_dir_all(PUBLIC_MARKS);

        let error = error.to_string();
        match self.refused.iter().find(|(name, _)| error.contains(without_version(name))) {
            Some((name, why)) => {
                failure(format!("it does not get the base image {name}: {why}; Buildah reports: {error}"))
            }
            None => failure(error),
        }
    }
}

fn public_mark(name: &str) -> PathBuf {
    Path::new(PUBLIC_MARKS).join(holdfast_oci::digest_of(name.as_bytes()).hex())
}

fn is_marked_public(name: &str) -> bool {
    let modified = fs::symlink_metadata(public_mark(name)).and_then(|mark| mark.modified());
    modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age < PUBLIC_MARK_AGE))
}

/// Buildah's `dir:` format keeps a manifest as it is, and with it the `HEALTHCHECK` and `SHELL` of a Docker image.
async fn load_image(agent: &AgentLink, image: &BaseImage) -> Result<(), Failure> {
    let folder = Path::new(FOLDER);
    fs::create_dir_all(folder).map_err(io_failure)?;
    fs::write(folder.join("manifest.json"), &image.manifest).map_err(io_failure)?;
    for digest in BTreeSet::from_iter(image.layers.iter().chain([&image.config])) {
        agent.download(AgentCall::BaseBlob(digest.clone()), &folder.join(digest.hex())).await?;
    }

    Engine::BUILDAH.run(&["pull", "--quiet", &format!("dir:{FOLDER}")])?;
    fs::remove_dir_all(folder).map_err(io_failure)
}
