//! The root file system of builds: the builder's image, with this very program on top.

use holdfast_agent_host::{
    blocking::blocking,
    cleanup::remove_tree,
    command::{self, ToolError},
};
use holdfast_agent_images::{Access, ImageError, ImageStore, UnpackedImage};
use holdfast_oci::{Login, Platform, Registries, RegistryAccess, ResolveError, Trust};
use holdfast_types::build::COMMAND;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::sync::Mutex;

/// Why the builder's image cannot be created.
#[derive(Debug, thiserror::Error)]
pub(super) enum BuilderImageError {
    /// The base image was not found in its registry.
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    /// The base image cannot be pulled.
    #[error(transparent)]
    Pull(#[from] ImageError),
    /// The directory of the builder's own layer cannot be emptied or created.
    #[error("{0}")]
    Directory(io::Error),
    /// The files cannot be copied into the builder's own layer.
    #[error(transparent)]
    Copy(#[from] ToolError),
}

/// The image, which an agent makes for its first build.
pub(super) struct BuilderImage {
    dir: PathBuf,
    cached: Arc<Mutex<Option<Arc<UnpackedImage>>>>,
}

impl BuilderImage {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self { dir, cached: Arc::default() }
    }

    /// Returns the builder's image, and creates it on the first call. `source` is an image reference, or the absolute
    /// path of a root file system.
    pub(super) async fn get(
        &self,
        source: &str,
        registries: &Registries,
        images: &ImageStore,
    ) -> Result<Arc<UnpackedImage>, BuilderImageError> {
        let mut cached_image = Arc::clone(&self.cached).lock_owned().await;
        if let Some(image) = &*cached_image {
            return Ok(Arc::clone(image));
        }

        let root = self.dir.join("root");
        let mut image = UnpackedImage::of_directory(root.clone());
        let is_local_path = source.starts_with('/');
        if !is_local_path {
            // Pull the base image, and put its layers below the builder's own layer.
            let access = RegistryAccess { registries, trust: Trust::Trusted, login: Login::Machine };
            let resolved = holdfast_oci::resolve(source, None, &Platform::host(), access).await?;
            let no_login = std::future::ready(None);
            let base = images.ensure_as(&resolved.pinned, Access::MACHINE, no_login).await?;
            image.layers.splice(..0, base.layers.iter().cloned());
            image.pinned_layers.clone_from(&base.pinned_layers);
            image.config.env.clone_from(&base.config.env);
        }

        // The lock moves into the blocking thread, because that thread keeps copying even if the build is cancelled.
        let dir = self.dir.clone();
        let local_root = is_local_path.then(|| source.to_owned());
        blocking(move || {
            make_layer(&dir, &root, local_root.as_deref())?;
            let image = Arc::new(image);
            *cached_image = Some(Arc::clone(&image));
            Ok(image)
        })
        .await
    }
}

/// The layers of a container must be on one file system, and must not change when a package is upgraded. So `root` gets
/// hard links to the package's files and to this program, or copies of them.
fn make_layer(dir: &Path, root: &Path, files: Option<&str>) -> Result<(), BuilderImageError> {
    remove_tree(dir).map_err(BuilderImageError::Directory)?;
    fs::create_dir_all(root).map_err(BuilderImageError::Directory)?;

    let root = root.to_string_lossy();
    if let Some(files) = files {
        link_or_copy("--archive", &format!("{files}/."), &root)?;
    }
    link_or_copy(
        "--dereference",
        &format!("/proc/{}/exe", std::process::id()),
        &format!("{root}{}", COMMAND[0]),
    )
}

/// Runs `cp` with an option. It copies only if it cannot make hard links.
fn link_or_copy(option: &str, from: &str, to: &str) -> Result<(), BuilderImageError> {
    if command::run_blocking("cp".as_ref(), &[option, "--link", from, to]).is_err() {
        command::run_blocking("cp".as_ref(), &[option, "--remove-destination", from, to])?;
    }
    Ok(())
}
