//! Buildah and Podman with settings and a storage of their own, so that tests share no image and leave none behind.

use crate::{Failure, Outcome, Registry};
use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

/// The flag that gives an agent the image that `scripts/builder.sh` has made.
pub(crate) fn image_flag() -> String {
    format!("--builder-image={}", crate::microvm::dir().with_file_name("builder").display())
}

/// The settings of `buildah` and `podman`. Both see the same images.
pub struct Builder {
    dir: PathBuf,
}

impl Builder {
    /// Keeps the settings and the images in `dir/builder`. Podman needs a short path, of at most 35 bytes.
    ///
    /// # Errors
    /// The files cannot be written.
    pub fn new(dir: &Path) -> Outcome<Self> {
        let builder = Self { dir: dir.join("builder") };
        let dir = builder.dir.display();
        // Without `skip_mount_home` a mount stays behind, and the directory cannot be removed.
        let storage = format!(
            "[storage]\ndriver = \"overlay\"\ngraphroot = \"{dir}/storage\"\nrunroot = \"{dir}/run\"\n\
             [storage.options.overlay]\nskip_mount_home = \"true\"\n"
        );
        // The default limits are rejected on machines where root's hard limits are low.
        let containers = format!(
            "[containers]\ndefault_ulimits = [\"nofile=10000:10000\", \"nproc=10000:10000\"]\n\
             [engine]\ncgroup_manager = \"cgroupfs\"\nevents_logger = \"none\"\nlock_type = \"file\"\n\
             tmp_dir = \"{dir}/tmp\"\n[network]\nnetwork_config_dir = \"{dir}/networks\"\n"
        );
        builder.write("storage.conf", &storage)?;
        builder.write("containers.conf", &containers)?;
        builder.write("registries.conf", "")?;
        Ok(builder)
    }

    /// Takes Docker Hub's images from a registry: `busybox:stable` is `library/busybox:stable` there.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn use_mirror(&self, registry: &Registry) -> Outcome {
        let settings = format!(
            "unqualified-search-registries = [\"docker.io\"]\n[[registry]]\nlocation = \"docker.io\"\n\
             mirror = [{{ location = \"{}\", insecure = true }}]\n",
            registry.address()
        );
        self.write("registries.conf", &settings)
    }

    /// The variables for `buildah`, `podman` or `holdfast`, as in `command.envs(builder.env())`. Holdfast then
    /// builds with Buildah.
    pub fn env(&self) -> [(&'static str, OsString); 4] {
        [
            ("CONTAINERS_STORAGE_CONF", self.dir.join("storage.conf").into()),
            ("CONTAINERS_CONF", self.dir.join("containers.conf").into()),
            ("CONTAINERS_REGISTRIES_CONF", self.dir.join("registries.conf").into()),
            ("HOLDFAST_BUILDER", "buildah".into()),
        ]
    }

    fn write(&self, name: &str, text: &str) -> Outcome {
        let written = fs::create_dir_all(&self.dir).and_then(|()| fs::write(self.dir.join(name), text));
        written.map_err(|error| Failure::new(format!("write the builder's {name}"), error))
    }
}
