//! How the release of an environment was built. The next build keeps its files, its commands and its versions.
//!
//! The log does not record that. The configuration of each built image does, so it also holds after a rollback, and for
//! the images of version 1.0.

use holdfast_types::{Digest, Name, manifest::Manifest, registry::Repository};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

/// The start of the labels that Holdfast gives to images.
pub const LABEL_PREFIX: &str = "holdfast.";
/// The variables in which official base images name the version of their language.
const VERSION_VARIABLES: [&str; 2] = ["NODE_VERSION", "PYTHON_VERSION"];
/// The most that is kept of one image, as JSON. An image with more was not built from a template.
const IMAGE_BYTES_MAX: usize = 8 << 10;

/// What a release says about the way in which it was built.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BuiltRelease {
    /// The command of each process and task. It is empty for one that runs the command of its image.
    pub commands: BTreeMap<Name, Vec<String>>,
    /// The names of its databases.
    pub databases: BTreeSet<Name>,
    /// The image of each process and task that runs one which was built for the app.
    pub images: BTreeMap<Name, BuiltImage>,
    /// Whether the servers lack one of those images, as after the restore of a backup without images.
    pub lacks_image: bool,
}

/// What the configuration of an image says about the way in which it was built.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BuiltImage {
    /// The words of its `CMD`.
    pub command: Vec<String>,
    /// The versions that its base image declares, by their variables, as in `NODE_VERSION`.
    pub versions: BTreeMap<String, String>,
    /// Its labels that begin with `holdfast.`.
    pub labels: BTreeMap<String, String>,
}

impl BuiltRelease {
    /// Describes the release that has this declared manifest. `fetch` returns a manifest or a blob of the app's
    /// repository, or `None` if the servers lack it.
    ///
    /// # Errors
    /// Those of `fetch`.
    pub async fn read<Error, Fetching>(
        manifest: &Manifest,
        repository: &Repository,
        fetch: impl Fn(Digest) -> Fetching,
    ) -> Result<Self, Error>
    where
        Fetching: Future<Output = Result<Option<Vec<u8>>, Error>>,
    {
        let mut release = Self::default();
        release.databases.extend(manifest.databases().map(|(name, _)| name.clone()));

        let mut digests = Vec::new();
        for (name, workload) in manifest.workloads() {
            release.commands.insert(name.clone(), workload.command.clone());
            let reference = workload.image.as_ref().unwrap_or(&manifest.image.reference);
            if let Some(digest) = built_digest(reference, repository) {
                digests.push((name.clone(), digest));
            }
        }

        // Most processes share one image, which is read once.
        let mut images = BTreeMap::new();
        for (name, digest) in digests {
            let image = match images.entry(digest.clone()) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(BuiltImage::read(digest, &fetch).await?),
            };
            match image {
                Some(image) => drop(release.images.insert(name, image.clone())),
                None => release.lacks_image = true,
            }
        }
        Ok(release)
    }

    /// Forgets all commands, which may hold what the author of a fork's pull request must not read.
    pub fn hide_commands(&mut self) {
        self.commands.values_mut().for_each(Vec::clear);
    }

    /// The image of `web`, or else the first one.
    pub fn main_image(&self) -> Option<&BuiltImage> {
        let of_web = self.images.iter().find(|(name, _)| name.as_str() == "web");
        of_web.or(self.images.first_key_value()).map(|(_, image)| image)
    }
}

/// The digest in a reference that a build has left in a manifest. An image that a user has pushed has a tag.
fn built_digest(reference: &str, own: &Repository) -> Option<Digest> {
    let (repository, version) = Repository::of(reference)?;
    if repository == *own { version.parse().ok() } else { None }
}

impl BuiltImage {
    /// Returns `None` if the servers lack the image.
    async fn read<Error, Fetching>(
        digest: Digest,
        fetch: impl Fn(Digest) -> Fetching,
    ) -> Result<Option<Self>, Error>
    where
        Fetching: Future<Output = Result<Option<Vec<u8>>, Error>>,
    {
        let Some(manifest) = fetch(digest).await? else { return Ok(None) };
        let manifest: Value = serde_json::from_slice(&manifest).unwrap_or_default();

        // No build makes an index, which has no configuration.
        let Some(config) = manifest["config"]["digest"].as_str().and_then(|text| text.parse().ok()) else {
            return Ok(Some(Self::default()));
        };
        Ok(fetch(config).await?.map(|bytes| Self::parse(&bytes)))
    }

    /// Reads the configuration of an image, in the format of the OCI Image Specification.
    fn parse(bytes: &[u8]) -> Self {
        let document: Value = serde_json::from_slice(bytes).unwrap_or_default();
        let config = &document["config"];
        let mut image = Self { command: texts(&config["Cmd"]), ..Self::default() };

        for variable in texts(&config["Env"]) {
            if let Some((name, value)) = variable.split_once('=')
                && VERSION_VARIABLES.contains(&name)
            {
                image.versions.insert(name.to_owned(), value.to_owned());
            }
        }

        // Any Dockerfile can write these labels, and templates write some of them into the next one.
        for (name, value) in config["Labels"].as_object().into_iter().flatten() {
            if name.starts_with(LABEL_PREFIX)
                && let Some(value) = value.as_str()
                && !value.contains(char::is_control)
            {
                image.labels.insert(name.clone(), value.to_owned());
            }
        }

        let is_small = serde_json::to_vec(&image).is_ok_and(|json| json.len() <= IMAGE_BYTES_MAX);
        if is_small { image } else { Self::default() }
    }
}

fn texts(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use serde_json::json;

    fn digest(number: u8) -> Digest {
        Digest::from_sha256([number; 32])
    }

    fn read(blobs: &BTreeMap<Digest, Value>) -> BuiltRelease {
        let repository =
            Repository { org: "main".parse().expect("a name"), app: "shop".parse().expect("a name") };
        let manifest = json!({
            "schema": 1,
            "app": "shop",
            "image": { "ref": repository.reference(&digest(1)) },
            "processes": {
                "cache": { "image": "redis:8" },
                "other": { "image": format!("holdfast.internal/main/bank@{}", digest(1)) },
                "web": {},
                "worker": { "command": ["work"] },
            },
        });
        let manifest: Manifest = serde_json::from_value(manifest).expect("a manifest");

        let reading = BuiltRelease::read(&manifest, &repository, |digest| {
            std::future::ready(Ok::<_, ()>(blobs.get(&digest).map(|blob| blob.to_string().into_bytes())))
        });
        reading.now_or_never().expect("nothing waits").expect("nothing fails")
    }

    #[test]
    fn only_own_images_are_read_and_only_for_their_versions_labels_and_command() {
        let config = json!({ "config": {
            "Cmd": ["node", "app.js"],
            "Env": ["NODE_VERSION=22.1.0", "TOKEN=private"],
            "Labels": { "holdfast.files": "package.json", "holdfast.version": "two\nlines", "author": "private" },
        } });
        let release =
            read(&[(digest(1), json!({ "config": { "digest": digest(2) } })), (digest(2), config)].into());

        assert_eq!(release.images.keys().map(Name::as_str).collect::<Vec<_>>(), ["web", "worker"]);
        assert_eq!(
            serde_json::to_value(release.main_image()).expect("JSON"),
            json!({
                "command": ["node", "app.js"],
                "versions": { "NODE_VERSION": "22.1.0" },
                "labels": { "holdfast.files": "package.json" },
            })
        );
        assert!(!release.lacks_image);
    }

    #[test]
    fn missing_image_is_reported() {
        let release = read(&BTreeMap::new());
        assert!(release.lacks_image && release.images.is_empty());
        assert_eq!(release.commands.len(), 4);
    }
}
