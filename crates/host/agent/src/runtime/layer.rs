//! The writable layer of a container, and its adopted volumes (docs/internals/layers.md). The init of a guest does the same.

use super::{StartError, bind_mounts::Bind, files::HostIds, folders, oci_spec};
use holdfast_agent_host::{id_ranges, paths::InstancePaths};
use holdfast_agent_images::{UnpackedImage, rootfs};
use holdfast_guest::shared::{
    layer::{
        Finding, Folder, Keep, Layer,
        adopted::{Adopted, Transfer},
    },
    volume_root::{Owner, explain},
};
use holdfast_types::{
    VolumeId,
    layer::DataKind,
    plan::{InstanceSpec, Reason},
    registry::Repository,
    volume::Mount,
};
use std::{
    collections::BTreeMap,
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The image of a guest's layer, in the file system that a container would have as its layer.
pub(crate) const GUEST_IMAGE: &str = "guest/scratch";
/// A file there that exists once that image is made.
pub(crate) const GUEST_MARK: &str = "guest-layer";

/// For each volume that has not been filled yet, the layers of earlier instances that fill it: for a container their
/// directories, and for a guest their images.
pub(crate) type Sources = BTreeMap<VolumeId, Vec<PathBuf>>;

/// How the volume of a mount holds adopted data, if it does.
pub(super) fn adopted(mount: &Mount, spec: &InstanceSpec, image: &UnpackedImage) -> Option<Adopted> {
    let data = mount.adopted.as_deref()?;
    let shows_image = match data.kind {
        DataKind::Database | DataKind::Uploads => true,
        // A ready-made server copies itself into its `VOLUME`, and updates itself there. An app's own code has to be new.
        DataKind::ImageVolume => {
            Repository::of(&spec.image.reference).is_some()
                || Path::new(oci_spec::working_dir(spec, &image.config)).starts_with(&data.dir)
        }
        DataKind::Declared => false,
    };
    Some(Adopted { dir: data.dir.clone().into(), files: data.files.clone(), shows_image })
}

/// The paths at which an instance has something else than its layer.
fn mounts(spec: &InstanceSpec) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = spec.volumes.iter().map(|mount| mount.path.clone().into()).collect();
    let adopted = spec.volumes.iter().filter_map(|mount| mount.adopted.as_ref());
    paths.extend(adopted.flat_map(|data| data.paths()).map(PathBuf::from));
    paths.extend(spec.tmpfs.keys().map(PathBuf::from));
    paths.extend(spec.files.iter().map(|file| PathBuf::from(&file.path)));
    paths.extend(folders::mounted(spec).map(|folder| PathBuf::from(&folder.path)));
    paths
}

fn open_image(paths: &InstancePaths, image: &UnpackedImage) -> io::Result<Folder> {
    Folder::open(&rootfs::view(paths, &image.layers)?.root)
}

/// The data in the layer of a container; `None` if that is not mounted.
pub(super) fn find_data(
    paths: &InstancePaths,
    spec: &InstanceSpec,
    image: Option<&UnpackedImage>,
) -> Option<Vec<Finding>> {
    let layer = Layer::open(&paths.disk).ok().filter(|_| paths.scratch.exists())?;
    Some(layer.find_data(|| open_image(paths, image?).ok(), &mounts(spec)))
}

/// A container, with the volumes that it may write.
pub(crate) struct Adoptions<'a> {
    pub(crate) paths: &'a InstancePaths,
    pub(crate) spec: &'a InstanceSpec,
    pub(crate) image: &'a UnpackedImage,
    pub(crate) volumes: &'a [Bind],
}

impl Adoptions<'_> {
    /// Calls `step` with the index, the adoption and the directory of each adopted volume.
    fn each(
        &self,
        mut step: impl FnMut(usize, &Adopted, &Folder) -> io::Result<()>,
    ) -> Result<(), StartError> {
        for (index, bind) in self.volumes.iter().enumerate() {
            let Some(adopted) = adopted(&bind.mount, self.spec, self.image) else { continue };
            let done = Folder::open(&bind.source).and_then(|volume| step(index, &adopted, &volume));
            done.map_err(|error| {
                StartError::new(Reason::VolumeUnavailable, &explain(&bind.mount.path, &error))
            })?;
        }
        Ok(())
    }

    /// Calls `copy` with a transfer into an adopted volume, and with the container's own layer.
    fn with_transfer(
        &self,
        adopted: &Adopted,
        volume: &Folder,
        copy: impl FnOnce(&Transfer<'_>, &Layer) -> io::Result<()>,
    ) -> io::Result<()> {
        // Which large id a layer has meant is not stored. It is nearly always that of the app's user, who owns the volume.
        let owner = volume.file().metadata()?.uid();
        let id_inside = move |id| id_ranges::id_inside(id).unwrap_or(owner);
        let image = open_image(self.paths, self.image)?;
        copy(
            &Transfer { adopted, volume, image: &image, id_inside: &id_inside },
            &Layer::open(&self.paths.disk)?,
        )
    }

    /// Copies into an adopted volume what `sources` have for it, and then what the container's own layer has.
    fn transfer(&self, adopted: &Adopted, volume: &Folder, sources: &[PathBuf]) -> io::Result<()> {
        let layers = sources.iter().map(|dir| Layer::open(dir)).collect::<io::Result<Vec<_>>>()?;
        self.with_transfer(adopted, volume, |transfer, own| {
            transfer.fill(&layers)?;
            transfer.collect(own)
        })
    }

    /// Copies to the adopted volumes the files that the running program has renamed over their links. Blocks.
    pub(crate) fn mirror(&self) -> Result<(), StartError> {
        self.each(|_, adopted, volume| {
            if adopted.files.is_empty() {
                return Ok(());
            }
            self.with_transfer(adopted, volume, |transfer, own| transfer.mirror(own))
        })
    }

    /// Fills the adopted volumes, and prepares the layer for a run. The root is not mounted yet. Blocks.
    pub(super) fn begin_run(
        &self,
        keep: Keep,
        sources: &Sources,
        image_root: &Path,
    ) -> Result<(), StartError> {
        self.each(|index, adopted, volume| {
            let sources = sources.get(&self.volumes[index].mount.volume).map(Vec::as_slice);
            self.transfer(adopted, volume, sources.unwrap_or_default())
        })?;

        let begun = Layer::open(&self.paths.disk)
            .and_then(|layer| layer.begin_run(keep, image_root, &mounts(self.spec)));
        begun.map_err(|error| StartError::io("its files", &error))
    }

    /// Lets the app find adopted data where it was, and the files of its image beside it. `staged` are the same volumes, each
    /// adopted one as a mount that only this container gets. Blocks.
    pub(super) fn show(&self, staged: &[Bind], image_root: &Path, ids: HostIds) -> Result<(), StartError> {
        self.each(|index, adopted, volume| {
            let Bind { source, mount } = &staged[index];
            adopted.link(
                &self.paths.root,
                mount.path.as_ref(),
                volume,
                Owner { uid: ids.uid, gid: ids.gid },
            )?;

            let image = Folder::open(image_root)?;
            if adopted.needs_image_files(&image)? {
                adopted.show_image_files(
                    &image,
                    &Folder::open(&self.paths.root)?,
                    volume,
                    &Folder::open(source)?,
                )?;
            }
            Ok(())
        })
    }

    /// Leaves in the adopted volumes all the data of a program that has ended, and nothing else. `others` are the images of
    /// the instances that may have these volumes too. Blocks.
    pub(crate) fn end_run(&self, others: &[Arc<UnpackedImage>]) -> Result<(), StartError> {
        self.each(|_, adopted, volume| {
            self.transfer(adopted, volume, &[])?;
            let others =
                others.iter().map(|image| open_image(self.paths, image)).collect::<io::Result<Vec<_>>>()?;
            adopted.remove_placeholders(&open_image(self.paths, self.image)?, &others, volume)
        })
    }
}
