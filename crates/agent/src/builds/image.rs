//! The root file system of builds: the builder's image, with this very program on top.

use holdfast_agent_host::{blocking::blocking, cleanup::remove_tree, command};
use holdfast_agent_images::{Access, ImageStore, UnpackedImage};
use holdfast_oci::{Login, Platform, Registries, RegistryAccess, Trust};
use holdfast_types::build::COMMAND;
use std::{
    error::Error,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::sync::Mutex;

/// The image, which an agent makes for its first build.
pub(super) struct BuilderImage {
    dir: PathBuf,
    made: Arc<Mutex<Option<Arc<UnpackedImage>>>>,
}

impl BuilderImage {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self { dir, made: Arc::default() }
    }

    /// `source` is a reference, or the absolute path of a root file system.
    pub(super) async fn get(
        &self,
        source: &str,
        registries: &Registries,
        images: &ImageStore,
    ) -> Result<Arc<UnpackedImage>, String> {
        let mut made = Arc::clone(&self.made).lock_owned().await;
        if let Some(image) = &*made {
            return Ok(Arc::clone(image));
        }

        let root = self.dir.join("root");
        let mut image = UnpackedImage::of_directory(root.clone());
        let files = source.starts_with('/').then(|| source.to_owned());
        if files.is_none() {
            let access = RegistryAccess { registries, trust: Trust::Trusted, login: Login::Machine };
            let resolved = holdfast_oci::resolve(source, None, &Platform::host(), access).await;
            let pinned = resolved.map_err(|error| error.to_string())?.pinned;
            let base = images.ensure_as(&pinned, Access::MACHINE, std::future::ready(None)).await;
            let base = base.map_err(|error| error.to_string())?;
            image.layers.splice(..0, base.layers.iter().cloned());
            image.pinned_layers.clone_from(&base.pinned_layers);
            image.config.env.clone_from(&base.config.env);
        }

        // The thread takes the lock with it, because the copy goes on if the build is stopped.
        let dir = self.dir.clone();
        blocking(move || {
            make_layer(&dir, &root, files.as_deref()).map_err(|error| error.to_string())?;
            Ok(Arc::clone(made.insert(Arc::new(image))))
        })
        .await
    }
}

/// The layers of a container must be on one file system, and must not change when a package is upgraded. So `root` gets
/// hard links to the package's files and to this program, or copies of them.
fn make_layer(dir: &Path, root: &Path, files: Option<&str>) -> Result<(), Box<dyn Error>> {
    remove_tree(dir)?;
    fs::create_dir_all(root)?;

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
fn link_or_copy(option: &str, from: &str, to: &str) -> Result<(), Box<dyn Error>> {
    if command::run_blocking("cp".as_ref(), &[option, "--link", from, to]).is_err() {
        command::run_blocking("cp".as_ref(), &[option, "--remove-destination", from, to])?;
    }
    Ok(())
}
